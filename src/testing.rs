//! The internals that this repository's own tests use. They change without notice.

use std::io;
use std::time::Duration;

use bytes::Bytes;

pub use crate::consensus::ClusterNode;
use crate::consensus::decode_commands;
use crate::domain::{Headers, JsonText, LogIndex, NewMessage, NodeId, TopicName};
use crate::node::wire::Propose;
pub use crate::rpc::{CallError, Channel, Connection, Endpoint, LastContact, Peer, Refusal, Target};
use crate::state::{BatchItem, Command, OutboxRow};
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

/// The names of all kinds of commands.
pub const COMMAND_NAMES: &[&str] = Command::NAMES;

/// The names of the commands in an entry of the log.
///
/// # Errors
/// The entry can't be decoded.
pub fn command_names(index: LogIndex, entry: &Bytes) -> io::Result<Vec<&'static str>> {
    Ok(decode_commands(index.get(), entry)?.iter().map(Command::name).collect())
}

/// A command that no request causes, so that a test has to send it to the leader as a follower would.
#[derive(Debug)]
pub struct InternalCommand(Command);

impl InternalCommand {
    /// What the leader writes when something expires in an idle cluster.
    pub fn tick() -> Self {
        Self(Command::Tick)
    }

    /// What the leader writes when a node has been lost for long.
    pub fn clear_presence(node: NodeId) -> Self {
        Self(Command::ClearPresence { node })
    }

    /// What the leader writes when the outbox has a row for each of these topics.
    pub fn outbox_batch(after_batch: u64, topics: &[&str]) -> Self {
        let row = |(id, topic): (u32, &&str)| {
            let value = JsonText::parse(&id.to_string()).expect("a number is JSON");
            let message = NewMessage::new(value, Headers::default(), None, None);
            let topic = TopicName::parse(topic).expect("the test names a valid topic");
            (OutboxRow { id: id.into(), key: id.into() }, BatchItem { topic, message, create: None })
        };
        Self(Command::PublishOutboxBatch { after_batch, rows: (1..).zip(topics).map(row).collect() })
    }

    /// Returns whether the leader of `term` has applied the command.
    pub async fn send(&self, leader: &Peer, term: u64, timeout: Duration) -> bool {
        let request = Propose { commands: vec![self.0.encode().as_bytes().clone()], traces: Vec::new(), term };
        matches!(leader.ask(&request, timeout).await, Ok(Ok(_)))
    }
}
