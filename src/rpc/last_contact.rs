//! When other nodes were last heard from.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};
use uuid::Uuid;

use crate::domain::NodeId;

/// How long evidence of another cluster is kept. While that cluster exists, the evidence is renewed every second, when
/// nodes call their members and their `--join` addresses.
const SIGHTING_TTL: Duration = Duration::from_secs(10);

/// Evidence of another cluster that has the same secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Sighting {
    /// The node with this id in the other cluster has called this node as if it were a member there.
    Call(NodeId),
    /// The other cluster has answered at this `--join` address.
    Seed(String),
    /// Like `Seed`, but this node's cluster once had other members, so a new cluster may just be reusing one of their
    /// addresses.
    ReusedSeed(String),
}

/// When each node was last heard from, on any connection in either direction. This distinguishes a node that is too
/// busy to answer some calls from one that is gone. Clones share the same data.
#[derive(Clone, Debug, Default)]
pub struct LastContact(Arc<Mutex<Contacts>>);

#[derive(Debug, Default)]
struct Contacts {
    nodes: BTreeMap<NodeId, Instant>,
    sightings: BTreeMap<(Sighting, Uuid), Instant>,
}

impl LastContact {
    #[must_use]
    pub fn last(&self, node: NodeId) -> Option<Instant> {
        self.0.lock().nodes.get(&node).copied()
    }

    /// Forgets nodes that have left.
    pub fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.0.lock().nodes.retain(|node, _| is_member(*node));
    }

    /// The recent sightings, each with the other cluster's id, sorted in the order of [`Sighting`]'s variants.
    pub(crate) fn sightings(&self) -> Vec<(Sighting, Uuid)> {
        let sightings = &mut self.0.lock().sightings;
        sightings.retain(|_, at| at.elapsed() < SIGHTING_TTL);
        sightings.keys().cloned().collect()
    }

    pub(crate) fn record_sighting(&self, sighting: Sighting, cluster: Uuid) {
        self.0.lock().sightings.insert((sighting, cluster), Instant::now());
    }

    /// Creates the recorder for a connection to `node`. It records nothing if the node's id is unknown.
    pub(super) fn recorder(&self, node: Option<NodeId>) -> ContactRecorder {
        ContactRecorder { nodes: self.clone(), node }
    }
}

/// Records when something is received over a connection.
#[derive(Debug, Default)]
pub(super) struct ContactRecorder {
    nodes: LastContact,
    node: Option<NodeId>,
}

impl ContactRecorder {
    pub(super) fn record(&self) {
        if let Some(node) = self.node {
            self.nodes.0.lock().nodes.insert(node, Instant::now());
        }
    }
}
