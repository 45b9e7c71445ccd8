//! Old names in [`crate::client`].

use crate::client::{Client, ClientError, Server, StatusStream};

#[deprecated(note = "renamed to `Idempotent`")]
pub use crate::client::Idempotent as Twice;

#[deprecated(note = "renamed to `StatusEvent`")]
pub use crate::client::StatusEvent as Told;

#[deprecated(note = "renamed to `StatusStream`")]
pub type Feed<'a> = StatusStream<'a>;

impl Client {
    #[deprecated(note = "renamed to `with_retry_callback`")]
    #[must_use]
    pub fn telling(self, on_retry: fn(&ClientError)) -> Self {
        self.with_retry_callback(on_retry)
    }

    #[deprecated(note = "renamed to `add_servers`")]
    pub fn learn(&self, others: impl IntoIterator<Item = Server>) {
        self.add_servers(others);
    }
}
