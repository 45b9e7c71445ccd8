//! When other nodes were last heard from.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::time::Instant;
use uuid::Uuid;

use crate::domain::NodeId;

/// When something was last received from each node: on any connection, whichever side has opened it. So a node that is too
/// busy to answer some calls can be told apart from one that is gone. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct LastContact(Arc<Mutex<Contacts>>);

#[derive(Debug, Default)]
struct Contacts {
    nodes: BTreeMap<NodeId, Instant>,
    other_cluster: Option<(Uuid, Instant)>,
}

impl LastContact {
    #[must_use]
    pub fn last(&self, node: NodeId) -> Option<Instant> {
        self.lock().nodes.get(&node).copied()
    }

    /// Forgets nodes that have left.
    pub fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.lock().nodes.retain(|node, _| is_member(*node));
    }

    /// The other cluster whose node has last called this one as a member, with the same secret, and when.
    pub(crate) fn other_cluster(&self) -> Option<(Uuid, Instant)> {
        self.lock().other_cluster
    }

    pub(super) fn record_other_cluster(&self, cluster: Uuid) {
        self.lock().other_cluster = Some((cluster, Instant::now()));
    }

    /// A recorder for a connection to `node`. Nothing is recorded for one that has no id yet.
    pub(super) fn recorder(&self, node: Option<NodeId>) -> ContactRecorder {
        ContactRecorder { nodes: self.clone(), node }
    }

    fn lock(&self) -> MutexGuard<'_, Contacts> {
        self.0.lock().expect("nothing panics under this lock")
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
            self.nodes.lock().nodes.insert(node, Instant::now());
        }
    }
}
