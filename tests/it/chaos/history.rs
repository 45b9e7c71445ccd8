//! The record of a run: what publishers and subscribers received, and what the nodes store in the end.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::Deserialize;

/// The input of the checker. It is complete once publishers have stopped and all nodes have caught up.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// The publish attempts, in any order.
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) nodes: BTreeMap<String, StoredState>,
    pub(crate) subscribers: Vec<Subscriber>,
    /// Topics whose oldest messages may have been evicted.
    pub(crate) bounded: BTreeSet<String>,
    /// Topics whose deletion was acknowledged, and that were not created again.
    pub(crate) deleted: BTreeSet<String>,
    pub(crate) partition_windows: Vec<FaultWindow>,
    /// The periods from a SIGTERM to the node's exit during which no other node had a fault.
    pub(crate) stop_windows: Vec<FaultWindow>,
    /// Attempts whose outcome a node should have reported, but didn't: it responded with 504 before the timeout, or it
    /// stored the message and closed the connection. These are anomalies during a planned stop.
    pub(crate) unanswered: Vec<Attempt>,
    /// Idempotency keys that a topic may have forgotten before a retry arrived, so that their messages may be stored
    /// twice.
    pub(crate) forgettable: BTreeSet<String>,
    pub(crate) hub: HubHistory,
    /// The keys of each multi-topic batch, in the order of its lines. Each line has attempts of its own.
    pub(crate) batches: Vec<Vec<String>>,
    /// The presence state of each node.
    pub(crate) presence: BTreeMap<String, Presence>,
}

/// A complete presence log and the members of its topics, as one node had them at one moment. The users are members of
/// no other topics.
#[derive(Clone, Debug, Default)]
pub(crate) struct Presence {
    pub(crate) log: Vec<PresenceChange>,
    /// Pairs of a topic and a user.
    pub(crate) members: BTreeSet<(String, String)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct PresenceChange {
    pub(crate) topic: String,
    pub(crate) user: String,
    pub(crate) event: PresenceEvent,
    /// The number of the topic's members afterwards.
    pub(crate) members: usize,
    /// Whether the user is a member of any topic afterwards.
    pub(crate) online: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PresenceEvent {
    Joined,
    Left,
}

/// One topic of the Mercure hub. All publishes were retried until acknowledged, and none was evicted.
#[derive(Clone, Debug, Default)]
pub(crate) struct HubHistory {
    /// The updates of each publisher, in the order in which it sent them.
    pub(crate) publishers: Vec<Vec<Update>>,
    /// What each subscriber received over all its streams, by name.
    pub(crate) subscribers: BTreeMap<String, Vec<Update>>,
}

/// A Mercure update, as acknowledged to a publisher or received by a subscriber.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Update {
    pub(crate) id: String,
    pub(crate) data: String,
}

/// One publish request. Retries have the same idempotency key.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    pub(crate) key: String,
    pub(crate) node: String,
    pub(crate) begun: LogicalTime,
    pub(crate) ended: LogicalTime,
    pub(crate) outcome: Outcome,
}

/// What the response says about the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The request was acknowledged with this message.
    Acknowledged(Message),
    /// The request definitely stored nothing.
    Refused,
    /// The request is indeterminate: it got no response, or a 504.
    Unknown,
}

/// A message, as stored by a node, acknowledged to a publisher, or received by a subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub(crate) topic: String,
    pub(crate) id: String,
    /// The number in the id, which is the message's place in the cluster-wide order.
    pub(crate) position: u64,
    /// The message's number within its topic.
    pub(crate) seq: u64,
    pub(crate) key: String,
}

/// What a node stores.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredState {
    pub(crate) topics: BTreeMap<String, Vec<Message>>,
    /// A checksum of the node's whole state.
    pub(crate) digest: String,
}

/// A subscriber that reads these topics from their first message.
#[derive(Clone, Debug)]
pub(crate) struct Subscriber {
    pub(crate) name: String,
    pub(crate) topics: BTreeSet<String>,
    pub(crate) seen: Vec<Seen>,
}

/// An event that a subscriber received on any of its streams.
#[derive(Clone, Debug)]
pub(crate) enum Seen {
    Message(Message),
    /// A `repl.gap` event: the next messages of these topics are missing.
    Gap {
        topics: BTreeSet<String>,
    },
}

/// The period from `begun` to `ended` in which a node was partitioned from all others, or was stopping.
#[derive(Clone, Debug)]
pub(crate) struct FaultWindow {
    pub(crate) node: String,
    pub(crate) begun: LogicalTime,
    pub(crate) ended: LogicalTime,
}

impl FaultWindow {
    pub(crate) fn overlaps(&self, attempt: &Attempt) -> bool {
        attempt.begun < self.ended && self.begun < attempt.ended
    }
}

/// A logical timestamp.
pub(crate) type LogicalTime = u64;

/// A logical clock that all recorders share. Each reading is greater than all earlier ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Clock(Arc<AtomicU64>);

impl Clock {
    pub(crate) fn now(&self) -> LogicalTime {
        self.0.fetch_add(1, Ordering::SeqCst)
    }
}

impl History {
    /// All acknowledged attempts. There may be several for a key.
    pub(crate) fn acknowledged(&self) -> impl Iterator<Item = (&Attempt, &Message)> {
        self.attempts.iter().filter_map(|attempt| match &attempt.outcome {
            Outcome::Acknowledged(message) => Some((attempt, message)),
            Outcome::Refused | Outcome::Unknown => None,
        })
    }
}

/// Prints one line per record, for `grep`.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for attempt in &self.attempts {
            writeln!(f, "{attempt:?}")?;
        }
        for (node, state) in &self.nodes {
            for message in state.topics.values().flatten() {
                writeln!(f, "{node} stores {message:?}")?;
            }
        }
        for Subscriber { name, seen, .. } in &self.subscribers {
            for event in seen {
                writeln!(f, "{name} saw {event:?}")?;
            }
        }

        // Print the remaining fields, without those that are printed above.
        let (attempts, nodes, subscribers) = Default::default();
        writeln!(f, "{:#?}", Self { attempts, nodes, subscribers, ..self.clone() })
    }
}
