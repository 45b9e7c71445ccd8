//! Old names in [`crate::rpc`].

use crate::rpc::{
    CONNECT_TIMEOUT, CallError, Connection, HANDSHAKE_TIMEOUT, HEARTBEAT_INTERVAL, IDLE_TIMEOUT, Pending, Replier,
    ResponseTooLarge, WRITE_TIMEOUT,
};

#[deprecated(note = "renamed to `Channel`")]
pub use crate::rpc::Channel as Lane;
#[deprecated(note = "renamed to `HEARTBEAT_INTERVAL`")]
pub const PULSE: std::time::Duration = HEARTBEAT_INTERVAL;

impl Connection {
    #[deprecated(note = "renamed to `may_advertise`")]
    #[must_use]
    pub fn may_be_at(&self, address: &str) -> bool {
        self.may_advertise(address)
    }
}

#[deprecated(note = "renamed to `CONNECT_TIMEOUT`")]
pub const CONNECT_MAX: std::time::Duration = CONNECT_TIMEOUT;
#[deprecated(note = "renamed to `HANDSHAKE_TIMEOUT`")]
pub const HANDSHAKE_MAX: std::time::Duration = HANDSHAKE_TIMEOUT;
#[deprecated(note = "renamed to `IDLE_TIMEOUT`")]
pub const SILENCE_MAX: std::time::Duration = IDLE_TIMEOUT;
#[deprecated(note = "renamed to `WRITE_TIMEOUT`")]
pub const STALL_MAX: std::time::Duration = WRITE_TIMEOUT;

#[deprecated(note = "renamed to `ResponseTooLarge`")]
pub type AnswerTooLarge = ResponseTooLarge;

impl Replier {
    /// # Errors
    /// As [`Self::respond`].
    #[deprecated(note = "renamed to `respond`")]
    pub fn answer(self, payload: bytes::Bytes) -> Result<(), ResponseTooLarge> {
        self.respond(payload)
    }
}

impl Pending {
    /// # Errors
    /// As [`Self::response`].
    #[deprecated(note = "renamed to `response`")]
    pub async fn answer(self) -> Result<bytes::Bytes, CallError> {
        self.response().await
    }
}
