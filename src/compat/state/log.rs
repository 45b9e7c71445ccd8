//! Commands, entries and outcomes with the variants that they were released with. Their serde form is their encoding in the log and
//! between nodes, by which they are converted to today's.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::TopicInfo;
use crate::domain::{
    Expiry, LogIndex, NewMessage, NodeId, Pattern, RevocationTarget, SettingsChange, TicketId, Timestamp, TopicName,
    TopicPolicy, TopicSettings, UserId,
};
use crate::state::log::{self, codec};
use crate::state::{
    CodecError, DedupWindow, EncodedCommand, Event, FormatVersion, Machine, PresenceEntry, Published, Quotas, Ticket,
};

/// A change of the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Creates a topic. An existing one stays as it is.
    CreateTopic {
        name: TopicName,
        /// The requested settings. An existing topic must match them.
        settings: SettingsChange,
        /// For settings that the request leaves out.
        default: TopicSettings,
    },
    /// Changes the settings of a topic, and evicts messages beyond the new limits.
    ChangeTopic {
        name: TopicName,
        change: SettingsChange,
    },
    /// Deletes a topic with its messages and idempotency keys.
    DeleteTopic {
        name: TopicName,
    },
    /// Publishes messages in order, all or none of them.
    Publish {
        topic: TopicName,
        messages: Vec<NewMessage>,
        /// Settings to create the topic with if it doesn't exist. With `None`, a missing topic is an error.
        create: Option<TopicSettings>,
    },
    /// Allocates the id of a new node.
    AllotNode,
    /// Does nothing itself, but its entry carries a new timestamp, so that old messages expire.
    Tick,
    /// Records a [hash of the state](crate::state::DigestCheckpoint) on each node, to compare the nodes at this entry.
    Mark,
    /// Creates a ticket, or replaces the one with this id.
    CreateTicket {
        id: TicketId,
        ticket: Ticket,
        expires_at: Timestamp,
    },
    /// Revokes access that was granted before.
    Revoke {
        /// The token, subject or ticket to revoke.
        whom: RevocationTarget,
        /// When everything it revokes has expired anyway, so that the revocation can be forgotten.
        until: Timestamp,
    },
    /// Updates presence: which users have begun and stopped reading topics through a node.
    Attend {
        node: NodeId,
        /// Users who are new there, or whose data has changed.
        joined: Vec<PresenceEntry>,
        left: Vec<(TopicName, UserId)>,
    },
    /// Clears the presence of all users who read through a node.
    Dismiss {
        node: NodeId,
    },
    /// Creates or replaces a policy. Existing topics stay as they are.
    SetPolicy {
        pattern: Pattern,
        policy: TopicPolicy,
    },
    DeletePolicy {
        pattern: Pattern,
    },
    /// As [`Self::CreateTopic`], with the expiry in the request instead of a policy's.
    CreateTopicWithExpiry {
        name: TopicName,
        settings: SettingsChange,
        default: TopicSettings,
        expiry: Expiry,
    },
    /// As [`Self::ChangeTopic`], and changes the expiry.
    ChangeTopicWithExpiry {
        name: TopicName,
        change: SettingsChange,
        expiry: Expiry,
    },
}

impl Command {
    /// Reports which users have begun and stopped reading topics through a node.
    #[must_use]
    pub fn update_presence(node: NodeId, joined: Vec<PresenceEntry>, left: Vec<(TopicName, UserId)>) -> Self {
        Self::Attend { node, joined, left }
    }

    /// Clears the presence of all users who read through a node.
    #[must_use]
    pub fn clear_node_presence(node: NodeId) -> Self {
        Self::Dismiss { node }
    }

    #[must_use]
    pub fn encode(&self) -> EncodedCommand {
        log::Command::from(self).encode()
    }

    /// The lowest format version that supports this command.
    #[must_use]
    pub fn format(&self) -> FormatVersion {
        log::Command::from(self).format()
    }
}

impl From<&Command> for log::Command {
    fn from(command: &Command) -> Self {
        Self::take(&codec::encode_unversioned(command)).expect("the log can hold every released command").0
    }
}

/// A log entry: commands that are applied together, plus all non-deterministic inputs, set by the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The leader's clock. The state machine's clock advances to it, unless a previous leader's clock was ahead.
    pub time: Timestamp,
    /// How long idempotency keys are remembered.
    pub key_window: DedupWindow,
    pub quotas: Quotas,
    pub commands: Vec<Command>,
}

impl Entry {
    /// Encodes an entry of commands as their nodes encoded them.
    #[must_use]
    pub fn join(time: Timestamp, dedup_window: DedupWindow, quotas: Quotas, commands: &[EncodedCommand]) -> Bytes {
        log::Entry::join(time, dedup_window, quotas, commands)
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        let commands: Vec<EncodedCommand> = self.commands.iter().map(Command::encode).collect();
        Self::join(self.time, self.key_window, self.quotas, &commands)
    }

    /// # Errors
    /// The bytes are damaged, have an unknown version, or hold a command that [`Command`] lacks.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let log::Entry { time, key_window, quotas, commands } = log::Entry::decode(bytes)?;
        let released = |command: &log::Command| codec::decode(command.format().get(), command.encode().as_bytes());
        Ok(Self { time, key_window, quotas, commands: commands.iter().map(released).collect::<Result<_, _>>()? })
    }
}

impl Machine {
    /// Applies a committed entry. Returns the outcomes of its commands, in order, and appends the events in log order.
    pub fn apply(&mut self, index: LogIndex, entry: Entry, events: &mut Vec<Event>) -> Vec<Outcome> {
        let Entry { time, key_window, quotas, commands } = entry;
        let entry = log::Entry { time, key_window, quotas, commands: commands.iter().map(Into::into).collect() };
        self.apply_entry(index, entry, events).into_iter().map(released_outcome).collect()
    }
}

/// The version that the bytes of outcomes start with.
const VERSION: u8 = 4;

/// The result of a command, the same on every node.
pub type Outcome = Result<Reply, Refusal>;

/// The command succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    TopicCreated(TopicInfo),
    /// The topic existed already, with matching settings.
    TopicExists(TopicInfo),
    TopicChanged(TopicInfo),
    TopicDeleted,
    /// One for each message, in order.
    Published(Vec<Published>),
    /// The id that was allocated for a new node.
    NodeAllotted(NodeId),
    /// A no-op that only advances the state machine's clock was applied.
    Ticked,
    /// The state was hashed. See [`Machine::digest_checkpoint`](crate::state::Machine::digest_checkpoint).
    Marked {
        entry: LogIndex,
    },
    /// The ticket is valid on each node that has applied this entry.
    TicketCreated,
    /// The revocation is in force on each node that has applied this entry.
    Revoked,
    /// A node's presence was updated.
    Attended {
        /// Users who were skipped because a limit was reached.
        passed_over: u64,
    },
    /// A node's presence was cleared.
    Dismissed {
        /// Members who left topics because of it.
        members: u64,
    },
    /// A policy was created or replaced.
    PolicySet {
        is_new: bool,
    },
    PolicyDeleted,
}

/// Why a command was refused. It has changed nothing.
#[derive(Clone, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    #[error("the topic does not exist")]
    TopicNotFound,
    #[error("the topic exists with other settings")]
    TopicExists { existing: TopicSettings },
    /// Nothing of the batch was stored.
    #[error("the idempotency key of message {line} was used for another message")]
    KeyReused {
        /// The index of the message in the batch.
        line: usize,
    },
    #[error("there are too many tickets")]
    TicketsFull,
    #[error("there are too many revocations")]
    RevocationsFull,
    #[error("the token was revoked")]
    Revoked,
    #[error("there are too many topics")]
    TopicsFull,
    #[error("the subject has too many tickets")]
    SubjectTicketsFull,
    /// A final message has closed the topic.
    #[error("the topic has ended")]
    TopicEnded,
    #[error("there is no policy for this pattern")]
    PolicyNotFound,
    #[error("there are too many policies")]
    PoliciesFull,
}

/// Encodes an outcome for the node that forwarded the command.
#[must_use]
pub fn encode_outcome(outcome: &Outcome) -> Vec<u8> {
    codec::encode(VERSION, outcome)
}

/// # Errors
/// The bytes are damaged or have an unknown version.
pub fn decode_outcome(bytes: &[u8]) -> Result<Outcome, CodecError> {
    codec::decode(VERSION, bytes)
}

pub(in crate::compat) fn released_outcome(outcome: log::Outcome) -> Outcome {
    match outcome {
        Ok(log::Reply::TopicCreated(info)) => Ok(Reply::TopicCreated(info.into())),
        Ok(log::Reply::TopicExists(info)) => Ok(Reply::TopicExists(info.into())),
        Ok(log::Reply::TopicChanged(info)) => Ok(Reply::TopicChanged(info.into())),
        Ok(log::Reply::TopicDeleted) => Ok(Reply::TopicDeleted),
        Ok(log::Reply::Published(published)) => Ok(Reply::Published(published)),
        Ok(log::Reply::NodeAllotted(node)) => Ok(Reply::NodeAllotted(node)),
        Ok(log::Reply::Done) => Ok(Reply::Ticked),
        Ok(log::Reply::Marked { entry }) => Ok(Reply::Marked { entry }),
        Ok(log::Reply::TicketCreated) => Ok(Reply::TicketCreated),
        Ok(log::Reply::Revoked) => Ok(Reply::Revoked),
        Ok(log::Reply::PresenceUpdated { passed_over }) => Ok(Reply::Attended { passed_over }),
        Ok(log::Reply::PresenceCleared { members }) => Ok(Reply::Dismissed { members }),
        Ok(log::Reply::PolicySet { is_new }) => Ok(Reply::PolicySet { is_new }),
        Ok(log::Reply::PolicyDeleted) => Ok(Reply::PolicyDeleted),
        Err(log::Refusal::TopicNotFound) => Err(Refusal::TopicNotFound),
        Err(log::Refusal::TopicExists { existing }) => Err(Refusal::TopicExists { existing: (&existing).into() }),
        Err(log::Refusal::KeyReused { line } | log::Refusal::WriterSeqReused { line }) => {
            Err(Refusal::KeyReused { line })
        }
        Err(log::Refusal::TicketsFull) => Err(Refusal::TicketsFull),
        Err(log::Refusal::RevocationsFull) => Err(Refusal::RevocationsFull),
        Err(log::Refusal::Revoked) => Err(Refusal::Revoked),
        Err(log::Refusal::TopicsFull) => Err(Refusal::TopicsFull),
        Err(log::Refusal::SubjectTicketsFull) => Err(Refusal::SubjectTicketsFull),
        Err(log::Refusal::TopicEnded) => Err(Refusal::TopicEnded),
        Err(log::Refusal::PolicyNotFound) => Err(Refusal::PolicyNotFound),
        Err(log::Refusal::PoliciesFull) => Err(Refusal::PoliciesFull),
        Err(log::Refusal::Item(_)) => Ok(Reply::Published(Vec::new())),
    }
}

impl From<Refusal> for log::Refusal {
    fn from(refusal: Refusal) -> Self {
        codec::decode_unversioned(&codec::encode_unversioned(&refusal)).expect("nodes read every released refusal")
    }
}
