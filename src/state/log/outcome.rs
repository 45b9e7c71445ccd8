//! Results of commands: replies for clients, and events for subscribers.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::encoding::settings_in_outcome;
use crate::domain::{LogIndex, Message, NodeId, Position, Seq, Timestamp, TopicName, TopicSettings, UserId};
use crate::state::topics::TopicInfo;
use crate::state::{ItemRefusal, RosterChange};

/// The result of a command, the same on every node. It is sent to the node that has forwarded the command, which may be
/// older. So a new variant goes to the end of its enum, and only a command of a new format may have it as its result.
pub(crate) type Outcome = Result<Reply, Refusal>;

/// The command succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    TopicCreated(TopicInfo),
    /// The topic existed already, with matching settings.
    TopicExists(TopicInfo),
    TopicChanged(TopicInfo),
    TopicDeleted,
    /// The result for each message, in order.
    Published(Vec<Published>),
    /// The id that was allocated for a new node.
    NodeIdAllocated(NodeId),
    /// The command has nothing to report.
    Done,
    /// A [digest of the state](crate::state::Machine::recorded_digest) was recorded, so that nodes can be compared.
    DigestRecorded {
        entry: LogIndex,
    },
    /// The ticket is valid on each node that has applied this entry.
    TicketCreated,
    /// The revocation is in force on each node that has applied this entry.
    Revoked,
    /// A node's presence was updated.
    PresenceUpdated {
        /// The number of joins that were skipped because a limit on members was reached.
        skipped: u64,
    },
    /// A node's presence was cleared.
    PresenceCleared {
        /// The number of members who left their topics because they were connected only to that node.
        members: u64,
    },
    /// A policy was created or replaced.
    PolicySet {
        is_new: bool,
    },
    PolicyDeleted,
}

/// The fields that the cluster assigns to a [`crate::domain::NewMessage`] to make it a [`Message`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Published {
    pub(crate) position: Position,
    /// The sequence number within the topic.
    pub(crate) seq: Seq,
    pub(crate) created_at: Timestamp,
    /// A duplicate: the idempotency key was known. Nothing was stored; the other fields are those of the first message.
    pub(crate) repeated: bool,
}

impl Published {
    pub(in crate::state) fn of(message: &Message) -> Self {
        let Message { position, seq, created_at, .. } = *message;
        Self { position, seq, created_at, repeated: false }
    }
}

/// Why a command was refused. It has changed nothing.
#[derive(Clone, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    #[error("the topic does not exist")]
    TopicNotFound,
    #[error("the topic exists with other settings")]
    TopicExists {
        #[serde(with = "settings_in_outcome")]
        existing: TopicSettings,
    },
    /// An idempotency key was reused with different content. No message of the batch was stored.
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
    /// A batch for many topics was refused as a whole. Holds the index of the first refused item and the reason, or
    /// `None` if the outcome came from another node.
    #[error("a line was refused")]
    Item(Option<(usize, ItemRefusal)>),
    /// A writer seq is not above the topic's highest. No message of the batch was stored.
    #[error("the topic already has a message with the number of message {line}, or a higher one")]
    WriterSeqReused {
        /// The index of the message in the batch.
        line: usize,
    },
}

/// A change of the state that subscribers are notified of. A `position` field holds the position of the cluster's
/// newest message at that time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    TopicCreated {
        name: TopicName,
        position: Position,
    },
    TopicDeleted {
        name: TopicName,
        position: Position,
    },
    /// The last message of a topic has expired, or a change of its retention has evicted it.
    TopicEmptied {
        name: TopicName,
        position: Position,
    },
    Published(Arc<Message>),
    /// The roster of a topic (its members: the users who read it) has changed.
    Presence {
        topic: TopicName,
        position: Position,
        /// This event's number among all presence events of the cluster, comparable with
        /// [`crate::state::Roster::version`].
        version: u64,
        change: Arc<RosterChange>,
    },
    /// A user has come online or gone offline, which means that they are now a member of some topic, or of none.
    Status {
        user: UserId,
        position: Position,
        /// This event's number among all presence events of the cluster, comparable with
        /// [`crate::state::Roster::version`].
        version: u64,
        /// Since when the user is online. `None` if offline.
        since: Option<Timestamp>,
    },
}

impl Event {
    /// The position of the message, or the last one assigned before the event.
    pub(crate) fn position(&self) -> Position {
        match self {
            Self::TopicCreated { position, .. }
            | Self::TopicDeleted { position, .. }
            | Self::TopicEmptied { position, .. }
            | Self::Presence { position, .. }
            | Self::Status { position, .. } => *position,
            Self::Published(message) => message.position,
        }
    }
}
