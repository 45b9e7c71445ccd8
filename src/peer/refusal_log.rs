//! Logs rejected handshakes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tracing::warn;

use crate::log_throttle::LogThrottle;
use crate::rpc::HandshakeError;
use crate::text::with_causes;

/// Refused callers are logged at most this often: anyone can try a thousand times a second.
const INTERVAL: Duration = Duration::from_secs(5);

/// A rate-limited log of refused connections. All clones share the limit.
#[derive(Clone, Debug)]
pub(super) struct RefusalLog(Arc<LogThrottle>);

impl Default for RefusalLog {
    fn default() -> Self {
        Self(Arc::new(LogThrottle::new(INTERVAL)))
    }
}

impl RefusalLog {
    pub(super) fn warn(&self, address: SocketAddr, error: &HandshakeError) {
        if self.0.allow() {
            warn!(peer = %address, error = with_causes(error), "refused a peer connection");
        }
    }
}
