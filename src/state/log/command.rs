//! The commands that nodes propose to the Raft log.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError};
use crate::domain::{
    AddedTopicChange, Epoch, Expiry, NewMessage, NodeId, Pattern, Position, RevocationTarget, SettingsChange, TicketId,
    Timestamp, TopicName, TopicPolicy, TopicSettings, UserId,
};
use crate::state::{FormatVersion, Line, OutboxRow, PresenceEntry, Ticket};

/// A change of the state. It is released, and gets no more variants.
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
        EncodedCommand(codec::encode(self.format().get(), self).into())
    }

    /// The lowest format version that supports this command.
    #[must_use]
    pub fn format(&self) -> FormatVersion {
        match self {
            Self::Publish { topic: name, .. } | Self::CreateTopic { name, .. } | Self::ChangeTopic { name, .. }
                if name.is_hub() =>
            {
                if *name == TopicName::hub() {
                    FormatVersion::HUB
                } else {
                    FormatVersion::ADDED
                }
            }
            // Final messages, which close a topic, came in the same version as policies.
            Self::Publish { messages, .. } if messages.iter().any(|message| message.end) => FormatVersion::POLICIES,
            Self::CreateTopic { .. }
            | Self::ChangeTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::Publish { .. }
            | Self::AllotNode
            | Self::Tick
            | Self::Mark
            | Self::CreateTicket { .. }
            | Self::Revoke { .. }
            | Self::Attend { .. }
            | Self::Dismiss { .. } => FormatVersion::FIRST,
            Self::SetPolicy { .. }
            | Self::DeletePolicy { .. }
            | Self::CreateTopicWithExpiry { .. }
            | Self::ChangeTopicWithExpiry { .. } => FormatVersion::POLICIES,
        }
    }
}

/// The commands that came after [`Command`] was released. New variants go to the end, and need a [`FormatVersion`] that no
/// release reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AddedCommand {
    /// Only raises the format version of the state, and so puts its rules into force.
    Upgrade,
    /// Forgets some idempotency keys, if all topics together have more than this.
    ForgetKeys { total_max: u64 },
    /// Creates or changes a topic or a policy, with settings that its command lacks.
    WithSettings(Box<Command>, AddedTopicChange),
    /// Forgets a revocation, if there is one. The tickets that it has deleted stay deleted.
    Lift(RevocationTarget),
    /// Publishes messages to any topics, in order, all or none of them.
    PublishLines(Vec<Line>),
    /// Publishes the next batch of the outbox.
    Feed { after_batch: u64, rows: Vec<(OutboxRow, Line)> },
    /// Records that the webhook needs no message up to this position any more, and knows this epoch. It never moves back.
    Advance { epoch: Epoch, to: Position },
}

impl AddedCommand {
    /// Comes first, in place of the variant of a [`Command`].
    const TAG: u8 = 15;

    pub(crate) fn encode(&self) -> EncodedCommand {
        EncodedCommand(codec::append(vec![FormatVersion::ADDED.get(), Self::TAG], self).into())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AnyCommand {
    Released(Command),
    Added(AddedCommand),
}

impl AnyCommand {
    /// Reads a command, and returns the bytes after it.
    pub(in crate::state) fn take(bytes: &[u8]) -> Result<(Self, &[u8]), CodecError> {
        match bytes.split_first() {
            Some((&AddedCommand::TAG, rest)) => codec::take(rest).map(|(command, rest)| (Self::Added(command), rest)),
            _ => codec::take(bytes).map(|(command, rest)| (Self::Released(command), rest)),
        }
    }

    pub(in crate::state) fn format(&self) -> FormatVersion {
        match self {
            Self::Released(command) => command.format(),
            Self::Added(_) => FormatVersion::ADDED,
        }
    }
}

/// An encoded [`Command`] that is known to be valid. The leader can put commands of several nodes into one entry without
/// encoding them again, and no node can put bytes into the log that would stop all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncodedCommand(Bytes);

impl EncodedCommand {
    /// Checks bytes from another node.
    ///
    /// # Errors
    /// They are not a command, or one that this program doesn't know.
    pub fn parse(bytes: Bytes) -> Result<Self, CodecError> {
        let (found, body) = FormatVersion::take(&bytes)?;
        let (command, rest) = AnyCommand::take(body)?;
        codec::end(rest)?;
        let expected = command.format();
        if found == expected {
            Ok(Self(bytes))
        } else {
            Err(CodecError::Version { found: found.get(), expected: expected.get() })
        }
    }

    /// The bytes that [`Self::parse`] takes.
    #[must_use]
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    pub(crate) fn format(&self) -> FormatVersion {
        self.parts().0
    }

    /// The format version, and the bytes after it: an entry has one version for all of its commands.
    pub(in crate::state) fn parts(&self) -> (FormatVersion, &[u8]) {
        FormatVersion::take(&self.0).expect("it was encoded or checked")
    }
}
