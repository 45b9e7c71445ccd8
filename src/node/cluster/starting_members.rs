//! Finds out which unresponsive nodes are still starting, so that the health report can tell them from nodes that are
//! down.

use std::sync::Arc;

use futures_util::future::join_all;
use uuid::Uuid;

use super::observer::Observer;
use super::wire::Discovered;
use crate::consensus::Peers;
use crate::control::Member;
use crate::control::timing::{POLL_INTERVAL, POLL_TIMEOUT};
use crate::health::StartPhase;
use crate::node::{Bootstrap, ticker};

/// Sends discovery requests to silent members. A starting node responds to no other request of a member.
pub(in crate::node) struct StartingMemberWatcher {
    pub(in crate::node) cluster: Uuid,
    pub(in crate::node) observer: Arc<Observer>,
    pub(in crate::node) bootstrap: Bootstrap,
    /// Connections whose handshake has no node id, so that a starting node's answers don't make it count as a running
    /// member.
    pub(in crate::node) peers: Peers,
}

impl StartingMemberWatcher {
    pub(in crate::node) async fn run(self) {
        let mut ticks = ticker(POLL_INTERVAL);
        loop {
            ticks.tick().await;
            let cluster = self.observer.next_state().await;
            let silent = cluster.others().filter(|member| !member.responds());
            join_all(silent.map(|member| self.probe_start_phase(member))).await;
        }
    }

    async fn probe_start_phase(&self, member: &Member) {
        let reply =
            self.bootstrap.send_discovery_request(&self.peers, &member.addresses.peer, None, POLL_TIMEOUT).await;
        let phase = if let Ok(Discovered::Member { cluster, starting: Some(starting) }) = reply
            && cluster == *self.cluster.as_bytes()
            && starting.node == member.id
        {
            Some(if starting.lacks_space { StartPhase::WaitingForSpace } else { StartPhase::Loading })
        } else {
            None
        };
        self.observer.record_start_phase(member.id, phase);
    }
}
