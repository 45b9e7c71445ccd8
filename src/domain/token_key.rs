//! The key that has verified a token.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A handle to a verification key, which tells whether the key has since been removed from the node. Clones share their
/// state.
#[derive(Clone, Debug)]
pub(crate) struct TokenKey(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    id: u64,
    is_removed: AtomicBool,
}

impl TokenKey {
    pub(crate) fn new(id: u64) -> Self {
        Self(Arc::new(Shared { id, is_removed: AtomicBool::new(false) }))
    }

    /// A hash of the key: the same on every node.
    pub(crate) fn id(&self) -> u64 {
        self.0.id
    }

    pub(crate) fn is_removed(&self) -> bool {
        self.0.is_removed.load(Ordering::SeqCst)
    }

    pub(crate) fn remove(&self) {
        self.0.is_removed.store(true, Ordering::SeqCst);
    }
}
