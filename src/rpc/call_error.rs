//! Errors of RPC calls between nodes.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;

use super::frame::PAYLOAD_BYTES_MAX;
use super::handshake::HandshakeError;
use super::link::LinkError;
use super::refusal::Refusal;

/// Why a call failed, grouped by whether it may have run. Cheap to clone: one broken connection fails many calls.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum CallError {
    /// No byte of the call was sent, so it is safe to retry, here or elsewhere.
    #[error("the call was not sent")]
    NotSent(#[source] NotSent),
    /// The peer refuses this node, and will until its configuration changes. The call was not sent.
    #[error("the peer refuses this node")]
    Refused(#[source] Refusal),
    /// The call may or may not have been executed.
    #[error("the call got no response; it may have been executed")]
    Unanswered(#[source] Unanswered),
    /// The payload is larger than [`PAYLOAD_BYTES_MAX`]. The call was not sent.
    #[error("a payload of {bytes} bytes exceeds the limit of {PAYLOAD_BYTES_MAX}")]
    TooLarge { bytes: usize },
}

/// Why a call was not sent.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum NotSent {
    /// The connection could not be made.
    #[error("no connection")]
    Connect(#[source] Arc<ConnectError>),
    /// The connection ended while the call was queued.
    #[error("the connection was lost")]
    Lost(#[source] Arc<LinkError>),
    /// The call timed out in the queue, because the connection is still being made or too many calls are in flight.
    #[error("not sent within {} ms", waited.as_millis())]
    Expired { waited: Duration },
}

/// Why a call was not answered.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum Unanswered {
    #[error("the connection was lost")]
    Lost(#[source] Arc<LinkError>),
    #[error("no response within {} ms", waited.as_millis())]
    Expired { waited: Duration },
    #[error("the peer dropped the call")]
    Dropped,
}

/// Why there is no connection.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The address has no listener, or can't be reached or resolved.
    #[error("can't connect")]
    Socket(#[source] io::Error),
    /// Connecting took longer than [`super::CONNECT_TIMEOUT`].
    #[error("can't connect within {} ms", super::CONNECT_TIMEOUT.as_millis())]
    Timeout,
    #[error("connected, but the handshake failed")]
    Handshake(#[from] HandshakeError),
}

impl From<Arc<ConnectError>> for CallError {
    fn from(error: Arc<ConnectError>) -> Self {
        match *error {
            ConnectError::Handshake(HandshakeError::Refused(refusal)) => Self::Refused(refusal),
            ConnectError::Handshake(_) | ConnectError::Socket(_) | ConnectError::Timeout => {
                Self::NotSent(NotSent::Connect(error))
            }
        }
    }
}
