//! Keeps a node that has lost its keys, or was never given them, from serving protected data.
//!
//! A member of an open cluster may restart without credentials while others already require them, so that tokens can
//! be turned on one node at a time. Only a node's own past counts, and the nodes that it joins.

use std::collections::BTreeSet;
use std::path::Path;

use futures_util::future::join_all;
use uuid::Uuid;

use super::NodeError;
use super::cluster::join::ask;
use super::cluster::wire::GetStatus;
use crate::consensus::Peers;
use crate::control::report::HealthReport;
use crate::control::timing::POLL_TIMEOUT;
use crate::rpc::{Channel, Endpoint};
use crate::storage::DataDir;

/// What keeps clients from a node's topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protection {
    /// The API requires credentials.
    Credentials,
    /// Nothing does, and the operator hasn't asked for that.
    Missing,
    /// The node is `--insecure`, or serves only the Mercure hub.
    Waived,
}

impl Protection {
    /// # Errors
    /// The node lacks credentials, but has required them with this data directory.
    pub(crate) fn check_data_dir(self, dir: &Path) -> Result<(), NodeError> {
        if self == Self::Missing && DataDir::is_protected(dir) {
            return Err(NodeError::ProtectedData { dir: dir.to_owned() });
        }
        Ok(())
    }

    /// Whether a new node may join `cluster`. Returns `false` if its `leader` doesn't say what it requires.
    ///
    /// # Errors
    /// The node lacks credentials, but the leader or one of the `seeds` requires them.
    pub(super) async fn may_join(
        self,
        peers: &Peers,
        cluster: Uuid,
        leader: &str,
        seeds: &BTreeSet<String>,
    ) -> Result<bool, NodeError> {
        if self != Self::Missing {
            return Ok(true);
        }

        // Only callers that name the cluster get a node's status.
        let peers = &Peers::new(Endpoint { cluster: Some(cluster), ..peers.local().clone() });
        let addresses: BTreeSet<&str> = seeds.iter().map(String::as_str).chain([leader]).collect();
        let answers = join_all(addresses.iter().map(|address| requires_credentials(peers, address))).await;

        let mut has_leader_answered = false;
        for (address, answer) in addresses.into_iter().zip(answers) {
            if answer == Some(true) {
                return Err(NodeError::ProtectedCluster { peer: address.to_owned() });
            }
            has_leader_answered |= address == leader && answer.is_some();
        }
        Ok(has_leader_answered)
    }
}

async fn requires_credentials(peers: &Peers, address: &str) -> Option<bool> {
    let status = ask(peers, address, Channel::Status, &GetStatus::default(), POLL_TIMEOUT).await.ok()?;
    Some(HealthReport::join(&status.report, None, None)?.access?.requires_credentials)
}
