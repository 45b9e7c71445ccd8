//! Links with nodes of 0.9.0, which authenticate their traffic with the secret, but can't encrypt it.
//!
//! Such a node ignores a caller's offer to encrypt, and makes none itself. The proofs cover the offer and the answer, so a
//! man in the middle who removes either can't pass a newer node off as one of 0.9.0.
//!
//! Delete this file once no upgrade starts from 0.9.0. A node that doesn't agree to encrypt must then be refused.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::domain::NodeId;

/// The nodes that declined to encrypt when they were last called. Clones share the same data.
#[derive(Clone, Debug, Default)]
pub struct ClearTextPeers(Arc<Mutex<BTreeSet<NodeId>>>);

impl ClearTextPeers {
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.0.lock().contains(&node)
    }

    /// Records the answer of an authenticated node to an offer to encrypt.
    pub(super) fn record(&self, node: NodeId, has_agreed: bool) {
        if has_agreed {
            self.0.lock().remove(&node);
        } else {
            self.0.lock().insert(node);
        }
    }
}
