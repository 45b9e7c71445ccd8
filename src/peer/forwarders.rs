//! Tracks the newest connection on which each node forwards writes.
//!
//! A node opens a new connection when it has given up the previous one, and then retries its writes. A request that still arrives on
//! the previous connection may therefore be a copy of a write that is already acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::domain::NodeId;
use crate::rpc::{Channel, PeerHello};

/// For each node, the flag of its newest [`Registration`], which is set when a newer connection supersedes that one.
#[derive(Debug, Default)]
pub(super) struct Forwarders(Mutex<BTreeMap<NodeId, Weak<AtomicBool>>>);

/// Tells a connection whether its node has opened a newer one.
#[derive(Debug)]
pub(super) struct Registration(Arc<AtomicBool>);

impl Forwarders {
    /// Makes a connection the newest one of its node. Returns `None` if the connection isn't for forwarded writes.
    pub(super) fn register(&self, hello: &PeerHello) -> Option<Registration> {
        if hello.channel != Channel::Forward {
            return None;
        }

        let mut newest = self.0.lock();
        newest.retain(|_, flag| flag.strong_count() > 0);

        let flag = Arc::default();
        let previous = newest.insert(hello.from?, Arc::downgrade(&flag));
        if let Some(previous) = previous.as_ref().and_then(Weak::upgrade) {
            previous.store(true, Ordering::Release);
        }
        Some(Registration(flag))
    }
}

impl Registration {
    pub(super) fn is_superseded(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}
