//! Logs rejected handshakes.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};
use tracing::warn;

use crate::rpc::HandshakeError;
use crate::text::with_causes;

/// Refused callers are logged at most this often: anyone can try a thousand times a second.
const INTERVAL: Duration = Duration::from_secs(5);

/// A rate-limited log of refused connections. It holds the time of the last log line, which all clones share.
#[derive(Clone, Debug, Default)]
pub(super) struct RefusalLog(Arc<Mutex<Option<Instant>>>);

impl RefusalLog {
    pub(super) fn warn(&self, address: SocketAddr, error: &HandshakeError) {
        let mut logged = self.0.lock();
        if logged.is_none_or(|at| at.elapsed() > INTERVAL) {
            *logged = Some(Instant::now());
            warn!(peer = %address, error = with_causes(error), "refused a peer connection");
        }
    }
}
