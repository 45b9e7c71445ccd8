//! Keeps what a poll or stream hands over to its client's next request, which may reach another node. The contents are
//! opaque here.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Node;
use crate::domain::NodeId;
use crate::rpc::Channel;

/// Most handovers are taken within a round trip, so the limit matters only for abandoned ones.
const HANDOVERS_MAX: usize = 4_096;

const TAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks a node for the handover of a series of requests, which it then forgets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TakeHandover {
    pub(crate) series: u64,
}

/// Two generations of handovers by series. The older one is dropped when the newer one is full.
#[derive(Debug, Default)]
pub(super) struct Handovers(Mutex<[BTreeMap<u64, String>; 2]>);

impl Node {
    /// Returns the keeper, which is this node.
    pub(crate) fn keep_handover(&self, series: u64, handover: String) -> NodeId {
        let [newer, older] = &mut *self.inner.handovers.0.lock();
        if newer.len() >= HANDOVERS_MAX / 2 {
            *older = std::mem::take(newer);
        }
        newer.insert(series, handover);
        self.inner.consensus.node()
    }

    /// Takes a handover from the node that has kept it.
    pub(crate) async fn take_handover(&self, keeper: NodeId, series: u64) -> Option<String> {
        let consensus = &self.inner.consensus;
        if keeper == consensus.node() {
            return self.take_local_handover(series);
        }
        let peer = consensus.peers().connect(&consensus.member_address(keeper)?, Some(keeper), Channel::Status);
        peer.ask(&TakeHandover { series }, TAKE_TIMEOUT).await.ok()?
    }

    pub(crate) fn take_local_handover(&self, series: u64) -> Option<String> {
        self.inner.handovers.0.lock().iter_mut().find_map(|generation| generation.remove(&series))
    }
}
