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
pub(super) struct RefusalLog {
    throttle: Arc<LogThrottle>,
    /// The URL of this node's client port.
    client_url: Arc<str>,
}

impl RefusalLog {
    pub(super) fn new(client_url: &str) -> Self {
        Self { throttle: Arc::new(LogThrottle::new(INTERVAL)), client_url: client_url.into() }
    }

    pub(super) fn warn(&self, address: SocketAddr, error: &HandshakeError) {
        if !self.throttle.allow() {
            return;
        }

        // An HTTP client causes one of these, depending on which of the two sides use TLS.
        let may_be_client =
            matches!(error, HandshakeError::Foreign | HandshakeError::TlsExpected | HandshakeError::Tls(_));
        let error = with_causes(error);
        if may_be_client {
            warn!(peer = %address, error, "refused a peer connection: if it is a client, point it at {}", self.client_url);
        } else {
            warn!(peer = %address, error, "refused a peer connection");
        }
    }
}
