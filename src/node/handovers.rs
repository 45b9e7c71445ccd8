//! Keeps what a poll or stream hands over to its client's next request, which may reach another node. The contents are
//! opaque here.
//!
//! Each handover gets a new random id, which only its response names. Nothing else finds it for another request.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Node;
use crate::domain::NodeId;
use crate::rpc::Channel;

/// Most handovers are taken within a round trip, so the limit matters only for abandoned ones.
const HANDOVERS_MAX: usize = 4_096;

const TAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a handover is kept.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HandoverAddress {
    pub(crate) keeper: NodeId,
    pub(crate) id: u64,
}

/// As it stands in a URL or a cookie.
impl fmt::Display for HandoverAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.keeper, self.id)
    }
}

impl HandoverAddress {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (keeper, id) = text.split_once('.')?;
        Some(Self { keeper: NodeId::new(keeper.parse().ok()?), id: id.parse().ok()? })
    }
}

/// Asks a node for a handover, which it then forgets.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TakeHandover {
    pub(crate) id: u64,
}

/// Two generations of handovers by id. The older one is dropped when the newer one is full.
#[derive(Debug, Default)]
pub(super) struct Handovers(Mutex<[BTreeMap<u64, Entry>; 2]>);

#[derive(Debug)]
struct Entry {
    contents: String,
    label: Option<u64>,
}

impl Node {
    /// Keeps a handover under a new id. With a `label`, it can be [withdrawn](Self::withdraw_handover).
    pub(crate) fn keep_handover(&self, contents: String, label: Option<u64>) -> HandoverAddress {
        let id = getrandom::u64().expect("the operating system has random bytes");

        let [newer, older] = &mut *self.inner.handovers.0.lock();
        if newer.len() >= HANDOVERS_MAX / 2 {
            *older = std::mem::take(newer);
        }
        newer.insert(id, Entry { contents, label });
        HandoverAddress { keeper: self.inner.consensus.node(), id }
    }

    /// Takes a handover from the node that has kept it.
    pub(crate) async fn take_handover(&self, HandoverAddress { keeper, id }: HandoverAddress) -> Option<String> {
        let consensus = &self.inner.consensus;
        if keeper == consensus.node() {
            return self.take_local_handover(id);
        }
        let peer = consensus.peers().connect(&consensus.member_address(keeper)?, Some(keeper), Channel::Status);
        peer.ask(&TakeHandover { id }, TAKE_TIMEOUT).await.ok()?
    }

    pub(crate) fn take_local_handover(&self, id: u64) -> Option<String> {
        let mut generations = self.inner.handovers.0.lock();
        generations.iter_mut().find_map(|generation| generation.remove(&id)).map(|entry| entry.contents)
    }

    /// Removes a handover with this label that no request has taken.
    pub(crate) fn withdraw_handover(&self, label: u64) -> Option<String> {
        let mut generations = self.inner.handovers.0.lock();
        let has_label = |_: &u64, entry: &mut Entry| entry.label == Some(label);
        let (_, entry) = generations.iter_mut().find_map(|generation| generation.extract_if(.., has_label).next())?;
        Some(entry.contents)
    }
}
