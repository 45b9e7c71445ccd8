//! The commands that nodes propose to the Raft log.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::FormatVersion;
use super::codec::{self, CodecError};
use crate::domain::{
    DefaultSettings, Epoch, NewMessage, NodeId, Pattern, Position, RevocationTarget, SettingsChange, TicketId,
    Timestamp, TopicName, TopicPolicy, UserId, WriterSeq,
};
use crate::state::{BatchItem, Limits, OutboxRow, PresenceEntry, Ticket, TopicMessages};

/// What a command, and each of its messages, usually adds to the payload: names, keys and settings. Reserving it saves
/// the encoding from growing its buffer several times.
const ENCODING_BYTES_USUAL: usize = 96;

/// A change of the state. [`super::encoding`] defines how it is serialized.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    /// Creates a topic. An existing one stays as it is.
    CreateTopic {
        name: TopicName,
        /// The requested settings. An existing topic must match them.
        settings: SettingsChange,
        /// The values of the settings that neither the request nor the policy specifies.
        default: DefaultSettings,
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
    /// Creates or replaces a policy. Existing topics stay as they are.
    SetPolicy {
        pattern: Pattern,
        policy: TopicPolicy,
    },
    DeletePolicy {
        pattern: Pattern,
    },

    /// Publishes messages in order, all or none of them.
    Publish {
        topic: TopicName,
        messages: Vec<NewMessage>,
        /// Settings to create the topic with if it doesn't exist. With `None`, a missing topic is an error.
        create: Option<DefaultSettings>,
    },
    /// Publishes messages that have writer seqs, all or none of them. A topic accepts only a writer seq above the
    /// highest that it has stored.
    PublishWithWriterSeq {
        topic: TopicName,
        messages: Vec<NewMessage>,
        create: Option<DefaultSettings>,
        /// The writer seq of the first message.
        first: WriterSeq,
    },
    /// Publishes messages to any topics, in order, all or none of them.
    PublishItems(Vec<BatchItem>),
    /// Publishes the next batch of the outbox.
    PublishOutboxBatch {
        after_batch: u64,
        rows: Vec<(OutboxRow, BatchItem)>,
    },
    /// Advances the webhook's cursor: the webhook no longer needs the messages up to `to`. The position never
    /// decreases.
    AdvanceWebhookCursor {
        epoch: Epoch,
        to: Position,
    },
    /// Says which topics keep their evicted messages for the webhook. Without patterns, it frees the backlog.
    SetWebhookTopics(BTreeSet<Pattern>),

    /// Creates a ticket, or replaces the one with this id.
    CreateTicket {
        id: TicketId,
        ticket: Ticket,
        expires_at: Timestamp,
    },
    /// Revokes a token, a ticket, or all tokens that were issued to a subject so far.
    Revoke {
        /// The token, subject or ticket to revoke.
        target: RevocationTarget,
        /// When the revocation can be deleted, because all credentials that it revokes have expired by then.
        until: Timestamp,
    },
    /// Forgets a revocation, if there is one. The tickets that it has deleted stay deleted.
    LiftRevocation(RevocationTarget),

    /// Reports which users have begun and stopped reading topics through a node.
    UpdatePresence {
        node: NodeId,
        /// Users who are new on this node, or whose data has changed.
        joined: Vec<PresenceEntry>,
        left: Vec<(TopicName, UserId)>,
    },
    /// Reports users who have subscribed to topics that don't exist yet, but will have presence enabled when they are
    /// created.
    JoinMissingTopics {
        node: NodeId,
        joined: Vec<PresenceEntry>,
    },
    /// Clears the presence of all users who read through a node.
    ClearPresence {
        node: NodeId,
    },

    /// Allocates the id of a new node.
    AllocateNodeId,
    /// Does nothing itself, but its entry carries a new timestamp, so that old messages expire.
    Tick,
    /// Records a [hash of the state](crate::state::Digest) on each node, to compare the nodes at this entry.
    RecordDigest,
    /// Raises the data format to a version, but at least to 9, which enables that version's rules.
    Upgrade(FormatVersion),
    /// Evicts some idempotency keys if all topics together have more than `total_max`.
    EvictIdempotencyKeys {
        total_max: u64,
    },
    /// Sets the cluster's limits on members, tickets, revocations and hub subscriptions to the leader's settings.
    SetLimits(Limits),
}

/// Gives each kind of command a name. The compiler requires a new command to be listed, and the simulation and the
/// comparison of builds then require it to be sent.
macro_rules! names {
    ($($name:ident)*) => {
        impl Command {
            pub(crate) const NAMES: &[&str] = &[$(stringify!($name)),*];

            pub(crate) fn name(&self) -> &'static str {
                match self {
                    $(Self::$name { .. } => stringify!($name),)*
                }
            }
        }
    };
}

names! {
    CreateTopic ChangeTopic DeleteTopic SetPolicy DeletePolicy Publish PublishWithWriterSeq PublishItems
    PublishOutboxBatch AdvanceWebhookCursor SetWebhookTopics CreateTicket Revoke LiftRevocation UpdatePresence
    JoinMissingTopics ClearPresence AllocateNodeId Tick RecordDigest Upgrade EvictIdempotencyKeys SetLimits
}

impl Command {
    pub(crate) fn encode(&self) -> EncodedCommand {
        let messages = self.topic_messages().into_iter().flat_map(|(_, messages)| messages);
        let message_bytes: usize = messages.map(|message| message.size_bytes() + ENCODING_BYTES_USUAL).sum();

        let mut bytes = Vec::with_capacity(ENCODING_BYTES_USUAL + message_bytes);
        bytes.push(self.format().get());
        EncodedCommand(self.append_to(bytes).into())
    }

    /// Whether the command may be sent again after an unknown outcome.
    pub(crate) fn is_idempotent(&self) -> bool {
        match self {
            Self::Publish { .. } | Self::PublishWithWriterSeq { .. } | Self::PublishItems(_) => self
                .topic_messages()
                .into_iter()
                .flat_map(|(_, messages)| messages)
                .all(|message| message.key.is_some()),
            // Revoking a subject invalidates all tokens issued until then, so a retry would also revoke those issued
            // between the attempts.
            Self::Revoke { target, .. } => !matches!(target, RevocationTarget::Subject(_)),
            Self::CreateTopic { .. }
            | Self::PublishOutboxBatch { .. }
            | Self::AdvanceWebhookCursor { .. }
            | Self::CreateTicket { .. }
            | Self::UpdatePresence { .. }
            | Self::JoinMissingTopics { .. }
            | Self::Tick
            | Self::RecordDigest => true,
            // A retry could undo what another command has done meanwhile, or do more than was asked.
            Self::ChangeTopic { .. }
            | Self::DeleteTopic { .. }
            | Self::SetPolicy { .. }
            | Self::DeletePolicy { .. }
            | Self::LiftRevocation(_)
            | Self::ClearPresence { .. }
            | Self::AllocateNodeId => false,
            // Instead of retrying these commands, the leader checks again whether they are needed.
            Self::Upgrade(_) | Self::EvictIdempotencyKeys { .. } | Self::SetLimits(_) | Self::SetWebhookTopics(_) => {
                false
            }
        }
    }

    /// The messages of a publish, which rely on idempotency keys for deduplication. Empty for all other commands.
    pub(crate) fn topic_messages(&self) -> Vec<TopicMessages<'_>> {
        if let Self::Publish { topic, messages, .. } | Self::PublishWithWriterSeq { topic, messages, .. } = self {
            vec![(topic, messages)]
        } else if let Self::PublishItems(items) = self {
            items.iter().map(BatchItem::topic_messages).collect()
        } else {
            Vec::new()
        }
    }
}

/// An encoded command that is known to be valid. The leader can put commands of several nodes into one entry without
/// encoding them again, and no node can put bytes into the log that would stop all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodedCommand(Bytes);

impl EncodedCommand {
    /// Checks that bytes from another node are a valid command.
    ///
    /// # Errors
    /// The bytes are not a command that this program knows.
    pub(crate) fn parse(bytes: Bytes) -> Result<Self, CodecError> {
        let (found, body) = FormatVersion::take(&bytes)?;
        let (command, rest) = Command::take(body)?;
        codec::expect_end(rest)?;

        let expected = command.format();
        if found == expected {
            Ok(Self(bytes))
        } else {
            Err(CodecError::Version { found: found.get(), expected: expected.get() })
        }
    }

    /// The encoded command, including its version byte. [`Self::parse`] accepts these bytes.
    pub(crate) fn as_bytes(&self) -> &Bytes {
        &self.0
    }

    /// The format version, and the bytes after it: an entry has one version for all of its commands.
    pub(super) fn format_and_body(&self) -> (FormatVersion, &[u8]) {
        FormatVersion::take(&self.0).expect("it was encoded or checked")
    }
}
