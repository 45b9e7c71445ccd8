//! The internals that this repository's own tests use. They change without notice.

use std::time::Duration;

pub use crate::consensus::ClusterNode;
pub use crate::rpc::{CallError, Channel, Connection, Endpoint, LastContact, Peer, Refusal, Target};
pub use crate::storage::{
    Change, Export, KEY_BYTES_MAX, Log, LogOptions, LogState, Row, Store, StoreError, VALUE_BYTES_MAX,
};
pub use crate::text::Input;
pub use crate::tls::MutualTls;

/// The program's exit codes, and what each means.
pub const EXIT_CODES: &[(u8, &str)] = crate::cli::EXIT_CODES;

/// Parses a duration as a setting does.
pub fn duration(text: &str) -> Option<Duration> {
    crate::config::duration(text).ok()
}
