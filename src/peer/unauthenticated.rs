//! Limits peer connections that are not authenticated yet.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// Maximum concurrent handshakes. A node needs a few milliseconds to authenticate.
const UNAUTHENTICATED_MAX: usize = 64;

/// The unauthenticated connections, oldest first. When there are too many, the oldest is closed. Real nodes
/// authenticate quickly, so this almost only affects connections that never authenticate.
#[derive(Debug, Default)]
pub(super) struct UnauthenticatedPeers(Mutex<VecDeque<CancellationToken>>);

/// A connection's place among the unauthenticated connections, which is released on drop.
#[derive(Debug)]
pub(super) struct UnauthenticatedPeer {
    peers: Arc<UnauthenticatedPeers>,
    evicted: CancellationToken,
}

impl UnauthenticatedPeers {
    pub(super) fn add(self: &Arc<Self>) -> UnauthenticatedPeer {
        let evicted = CancellationToken::new();
        let mut queue = self.0.lock();
        if queue.len() >= UNAUTHENTICATED_MAX
            && let Some(oldest) = queue.pop_front()
        {
            oldest.cancel();
        }
        queue.push_back(evicted.clone());
        UnauthenticatedPeer { peers: Arc::clone(self), evicted }
    }
}

impl UnauthenticatedPeer {
    /// Runs the handshake. `None` if the connection was evicted by another one.
    pub(super) async fn authenticate<T>(self, handshake: impl Future<Output = T>) -> Option<T> {
        self.evicted.run_until_cancelled(handshake).await
    }
}

impl Drop for UnauthenticatedPeer {
    fn drop(&mut self) {
        // An evicted connection has already been removed from the queue.
        if !self.evicted.is_cancelled() {
            let mut queue = self.peers.0.lock();
            self.evicted.cancel();
            queue.retain(|other| !other.is_cancelled());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test]
    async fn the_newest_unauthenticated_connection_evicts_the_oldest() {
        let peers = Arc::new(UnauthenticatedPeers::default());
        let mut queue: VecDeque<_> = (0..UNAUTHENTICATED_MAX).map(|_| peers.add()).collect();
        let oldest = queue.pop_front().expect("one");
        let second = queue.pop_front().expect("one");
        assert_eq!(second.authenticate(ready(2)).await, Some(2));

        queue.push_back(peers.add());
        assert!(!oldest.evicted.is_cancelled(), "the second one had left");

        queue.push_back(peers.add());
        assert_eq!(oldest.authenticate(pending::<()>()).await, None);
        assert_eq!(peers.0.lock().len(), UNAUTHENTICATED_MAX);
        assert!(queue.iter().all(|other| !other.evicted.is_cancelled()), "nobody else left");

        drop(queue);
        assert!(peers.0.lock().is_empty());
    }
}
