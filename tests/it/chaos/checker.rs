//! Checks a [`History`] for violations of the guarantees. It is a pure function that knows nothing about faults.
//!
//! It compares three records of the same messages: the responses to publishers, what each node stores, and what each
//! subscriber received. An acknowledged message must be in all of them exactly once, with one id and at one place in
//! the order. One with an unknown outcome may be missing, and a refused one must be.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{
    Attempt, History, HubHistory, LogicalTime, Message, Outcome, PartitionWindow, Presence, PresenceEvent, Seen,
    StoredState, Subscriber,
};

/// A broken guarantee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Violation {
    /// Two nodes store different messages of a topic.
    Diverged {
        nodes: [String; 2],
        topic: String,
    },
    /// Two nodes have different state digests, which also cover idempotency keys, settings and tombstones.
    DigestsDiffer {
        nodes: [String; 2],
    },
    /// A deleted topic exists.
    Resurrected {
        node: String,
        topic: String,
    },
    /// A topic's cluster-wide positions don't increase, or its own sequence numbers aren't consecutive.
    OutOfOrder {
        node: String,
        topic: String,
        id: String,
    },
    /// A stored message was never published, or was refused each time.
    Phantom {
        node: String,
        key: String,
    },
    Duplicated {
        node: String,
        key: String,
    },
    /// An acknowledged message is not stored, or differs from what was acknowledged.
    Lost {
        node: String,
        key: String,
    },
    /// Two publishes with the same idempotency key returned different messages.
    ConflictingAcks {
        key: String,
        ids: [String; 2],
    },
    /// A message is ordered after another, although it was acknowledged before that publish began.
    RealTimeOrder {
        key: String,
        overtaken_by: String,
    },
    /// A node acknowledged a message while it was cut off from all others.
    AckedWhileIsolated {
        node: String,
        key: String,
    },
    /// While a node was being stopped, a publisher was left without an outcome.
    UnknownAtStop {
        stopped: String,
        node: String,
        key: String,
    },
    /// A gap names a topic that has evicted nothing.
    FalseGap {
        subscriber: String,
        topic: String,
    },
    /// A subscriber missed messages of its topics without a gap event.
    SilentGap {
        subscriber: String,
        missing: Vec<String>,
    },
    DuplicateDelivery {
        subscriber: String,
        id: String,
    },
    /// A subscriber received a message after one that follows it.
    Reordered {
        subscriber: String,
        id: String,
    },
    /// A subscriber received a message that no node stores.
    Unknown {
        subscriber: String,
        id: String,
    },
    /// Only some lines of a request to many topics are stored.
    PartialBatch {
        node: String,
        missing: Vec<String>,
    },
    /// The lines of a request to many topics are not at consecutive positions, in their order.
    ScatteredBatch {
        node: String,
        positions: Vec<u64>,
    },
    /// At this index of a presence log, a member joins, or a user leaves who is none.
    NotAlternating {
        node: String,
        change: usize,
    },
    /// The change at this index has a number of members, or an `online`, that doesn't follow from the log up to it.
    Miscounted {
        node: String,
        change: usize,
    },
    /// A user is a member according to either the presence log or the node, but not both.
    MembersDiffer {
        node: String,
        topic: String,
        user: String,
    },
}

/// Returns all violations; none if the guarantees were kept.
pub(crate) fn check(history: &History) -> Vec<Violation> {
    let mut violations = check_agreement(history);
    for (node, state) in &history.nodes {
        violations.extend(check_deletions(history, node, state));
        violations.extend(check_order(node, state));
        violations.extend(check_keys(history, node, state));
        violations.extend(check_batches(history, node, state));
    }
    violations.extend(history.presence.iter().flat_map(|(node, presence)| check_presence(node, presence)));
    violations.extend(check_responses(history));
    violations.extend(check_real_time(history));
    violations.extend(check_partitions(history));
    violations.extend(check_stops(history));
    violations.extend(check_hub(&history.hub));
    if let Some(state) = history.nodes.values().next() {
        let delivered = deliverable(history, state);
        violations.extend(history.subscribers.iter().flat_map(|one| check_subscriber(history, one, &delivered)));
    }
    violations
}

/// All nodes store the same messages and have the same state digest.
fn check_agreement(history: &History) -> Vec<Violation> {
    let mut nodes = history.nodes.iter();
    let Some((first, expected)) = nodes.next() else { return Vec::new() };
    let differ = |(other, state): (&String, &StoredState)| {
        let nodes = || [first.clone(), other.clone()];
        let names: BTreeSet<&String> = expected.topics.keys().chain(state.topics.keys()).collect();
        let differing = names.into_iter().filter(|name| expected.topics.get(*name) != state.topics.get(*name));
        let diverged = differing.map(|topic| Violation::Diverged { nodes: nodes(), topic: topic.clone() });
        let digests = (expected.digest != state.digest).then(|| Violation::DigestsDiffer { nodes: nodes() });
        diverged.chain(digests).collect::<Vec<_>>()
    };
    nodes.flat_map(differ).collect()
}

fn check_deletions(history: &History, node: &str, state: &StoredState) -> Vec<Violation> {
    let resurrected = history.deleted.iter().filter(|topic| state.topics.contains_key(*topic));
    resurrected.map(|topic| Violation::Resurrected { node: node.to_owned(), topic: topic.clone() }).collect()
}

fn check_order(node: &str, state: &StoredState) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (topic, messages) in &state.topics {
        for pair in messages.windows(2) {
            let (one, next) = (&pair[0], &pair[1]);
            if next.position <= one.position || next.seq != one.seq + 1 {
                violations.push(Violation::OutOfOrder {
                    node: node.to_owned(),
                    topic: topic.clone(),
                    id: next.id.clone(),
                });
            }
        }
    }
    violations
}

/// The message of a key is stored exactly once if it was acknowledged, and otherwise at most once.
fn check_keys(history: &History, node: &str, state: &StoredState) -> Vec<Violation> {
    let node = || node.to_owned();
    let possible = history.attempts.iter().filter(|attempt| attempt.outcome != Outcome::Refused);
    let possible: BTreeSet<&String> = possible.map(|attempt| &attempt.key).collect();
    let mut violations = Vec::new();
    let (mut keys, mut stored) = (BTreeSet::new(), BTreeMap::new());
    for message in state.topics.values().flatten() {
        if !possible.contains(&message.key) {
            violations.push(Violation::Phantom { node: node(), key: message.key.clone() });
        }
        stored.insert((&message.key, message.position), message);
        if !keys.insert(&message.key) && !history.forgettable.contains(&message.key) {
            violations.push(Violation::Duplicated { node: node(), key: message.key.clone() });
        }
    }
    let must_exist =
        |message: &Message| !history.deleted.contains(&message.topic) && !is_evicted(history, state, message);
    let is_stored = |message: &Message| stored.get(&(&message.key, message.position)) == Some(&message);
    let lost = history.acknowledged().filter(|(_, acknowledged)| !is_stored(acknowledged) && must_exist(acknowledged));
    let lost: BTreeSet<&String> = lost.map(|(_, acknowledged)| &acknowledged.key).collect();
    violations.extend(lost.into_iter().map(|key| Violation::Lost { node: node(), key: key.clone() }));
    violations
}

/// Whether a message is older than all that retention has left of its topic.
fn is_evicted(history: &History, state: &StoredState, message: &Message) -> bool {
    let kept = state.topics.get(&message.topic).filter(|_| history.bounded.contains(&message.topic));
    kept.is_some_and(|kept| kept.first().is_none_or(|oldest| message.seq < oldest.seq))
}

/// All lines of a request to many topics are stored, next to each other, or none is.
fn check_batches(history: &History, node: &str, state: &StoredState) -> Vec<Violation> {
    let stored: BTreeMap<&String, u64> = state.topics.values().flatten().map(|one| (&one.key, one.position)).collect();
    let violation = |keys: &Vec<String>| {
        let positions: Vec<u64> = keys.iter().filter_map(|key| stored.get(key).copied()).collect();
        let missing: Vec<String> = keys.iter().filter(|key| !stored.contains_key(key)).cloned().collect();
        if !positions.is_empty() && !missing.is_empty() {
            return Some(Violation::PartialBatch { node: node.to_owned(), missing });
        }
        let is_scattered = positions.windows(2).any(|pair| pair[1] != pair[0] + 1);
        is_scattered.then(|| Violation::ScatteredBatch { node: node.to_owned(), positions })
    };
    let batches = history.batches.iter().filter(|keys| !keys.iter().any(|key| history.forgettable.contains(key)));
    batches.filter_map(violation).collect()
}

/// Replays a presence log: each change fits those before it, and together they give the members.
fn check_presence(node: &str, presence: &Presence) -> Vec<Violation> {
    let node = || node.to_owned();
    let (mut members, mut violations) = (BTreeSet::new(), Vec::new());
    for (index, change) in presence.log.iter().enumerate() {
        let member = (change.topic.clone(), change.user.clone());
        let alternates = match change.event {
            PresenceEvent::Joined => members.insert(member),
            PresenceEvent::Left => members.remove(&member),
        };
        if !alternates {
            violations.push(Violation::NotAlternating { node: node(), change: index });
        }
        let count = members.iter().filter(|(topic, _)| *topic == change.topic).count();
        if change.members != count || change.online != members.iter().any(|(_, user)| *user == change.user) {
            violations.push(Violation::Miscounted { node: node(), change: index });
        }
    }
    let differing = members.symmetric_difference(&presence.members).cloned();
    violations.extend(differing.map(|(topic, user)| Violation::MembersDiffer { node: node(), topic, user }));
    violations
}

/// All responses for an idempotency key name the same message.
fn check_responses(history: &History) -> Vec<Violation> {
    let mut first = BTreeMap::new();
    let mut violations = Vec::new();
    for (_, acknowledged) in history.acknowledged() {
        let before = *first.entry(&acknowledged.key).or_insert(acknowledged);
        if before != acknowledged && !history.forgettable.contains(&acknowledged.key) {
            violations.push(Violation::ConflictingAcks {
                key: acknowledged.key.clone(),
                ids: [before.id.clone(), acknowledged.id.clone()],
            });
        }
    }
    violations
}

/// A message that was acknowledged before the publish of another began is ordered before it (linearizability).
fn check_real_time(history: &History) -> Vec<Violation> {
    let mut begun: BTreeMap<&String, LogicalTime> = BTreeMap::new();
    for attempt in &history.attempts {
        let first = begun.entry(&attempt.key).or_insert(attempt.begun);
        *first = attempt.begun.min(*first);
    }
    let mut acknowledged: BTreeMap<&String, (LogicalTime, &Message)> = BTreeMap::new();
    for (attempt, message) in history.acknowledged() {
        let first = acknowledged.entry(&attempt.key).or_insert((attempt.ended, message));
        first.0 = attempt.ended.min(first.0);
    }
    let mut by_end: Vec<(LogicalTime, &Message)> = acknowledged.values().copied().collect();
    by_end.sort_unstable_by_key(|(ended, _)| *ended);
    let mut by_begin: Vec<(LogicalTime, &Message)> =
        acknowledged.iter().map(|(key, (_, message))| (begun[key], *message)).collect();
    by_begin.sort_unstable_by_key(|(begun, _)| *begun);

    let mut ended = by_end.into_iter().peekable();
    let mut last: Option<&Message> = None;
    let mut violations = Vec::new();
    for (begun, message) in by_begin {
        while let Some((_, before)) = ended.next_if(|(ended, _)| *ended < begun) {
            last = last.filter(|last| last.position > before.position).or(Some(before));
        }
        if let Some(last) = last.filter(|last| last.position > message.position) {
            violations.push(Violation::RealTimeOrder { key: last.key.clone(), overtaken_by: message.key.clone() });
        }
    }
    violations
}

/// An isolated node acknowledges nothing.
fn check_partitions(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for partition in &history.partition_windows {
        let is_during_partition = |begun, ended| partition.begun < begun && ended < partition.ended;
        let alone = history
            .acknowledged()
            .filter(|(attempt, _)| attempt.node == partition.node && is_during_partition(attempt.begun, attempt.ended));
        let violation = |key: &String| Violation::AckedWhileIsolated { node: partition.node.clone(), key: key.clone() };
        violations.extend(alone.map(|(attempt, _)| violation(&attempt.key)));
    }
    violations
}

/// A planned stop leaves no outcome unknown, on any node.
fn check_stops(history: &History) -> Vec<Violation> {
    let during = |stop: &PartitionWindow| {
        let unanswered = history.unanswered.iter().filter(|attempt| stop.overlaps(attempt));
        let violation = |Attempt { node, key, .. }: &Attempt| Violation::UnknownAtStop {
            stopped: stop.node.clone(),
            node: node.clone(),
            key: key.clone(),
        };
        unanswered.map(violation).collect::<Vec<_>>()
    };
    history.stop_windows.iter().flat_map(during).collect()
}

/// What subscribers should receive, by topic and position: stored messages, and those that were evicted. If the outcome of
/// such a one was unknown, or its key was forgotten, only subscribers can tell of it.
fn deliverable<'a>(history: &'a History, state: &'a StoredState) -> BTreeMap<&'a str, BTreeMap<u64, &'a Message>> {
    let unknown = history.attempts.iter().filter(|attempt| attempt.outcome == Outcome::Unknown);
    let unknown: BTreeSet<&String> = unknown.map(|attempt| &attempt.key).chain(&history.forgettable).collect();
    let seen = history.subscribers.iter().flat_map(|subscriber| &subscriber.seen).filter_map(|seen| match seen {
        Seen::Message(message) => unknown.contains(&message.key).then_some(message),
        Seen::Gap { .. } => None,
    });
    let acknowledged = history.acknowledged().map(|(_, acknowledged)| acknowledged);
    let evicted = seen.chain(acknowledged).filter(|message| is_evicted(history, state, message));
    let mut topics: BTreeMap<&str, BTreeMap<u64, &Message>> = BTreeMap::new();
    for message in evicted.chain(state.topics.values().flatten()) {
        topics.entry(&message.topic).or_default().insert(message.position, message);
    }
    topics
}

/// A hole in a topic needs a gap that names it: after the last message of that topic, and before any later message.
fn check_subscriber(
    history: &History,
    subscriber: &Subscriber,
    topics: &BTreeMap<&str, BTreeMap<u64, &Message>>,
) -> Vec<Violation> {
    let name = || subscriber.name.clone();
    let own = subscriber.topics.iter().filter_map(|topic| topics.get(topic.as_str()));
    let mut expected: Vec<&Message> = own.flat_map(BTreeMap::values).copied().collect();
    expected.sort_unstable_by_key(|message| message.position);
    let indexes: BTreeMap<u64, usize> = expected.iter().enumerate().map(|(index, one)| (one.position, index)).collect();

    let mut violations = Vec::new();
    let gap = |from: usize, to: usize, announced: &BTreeSet<&String>| {
        let silent = expected[from..to].iter().filter(|message| !announced.contains(&message.topic));
        let missing: Vec<String> = silent.map(|message| message.id.clone()).collect();
        (!missing.is_empty()).then(|| Violation::SilentGap { subscriber: name(), missing })
    };
    let (mut next, mut announced, mut received) = (0, BTreeSet::new(), BTreeSet::new());
    for seen in &subscriber.seen {
        let message = match seen {
            Seen::Gap { topics } => {
                announced.extend(topics.intersection(&history.bounded));
                let false_gap = |topic: &String| Violation::FalseGap { subscriber: name(), topic: topic.clone() };
                violations.extend(topics.difference(&history.bounded).map(false_gap));
                continue;
            }
            Seen::Message(message) => message,
        };
        let index = indexes.get(&message.position).copied().filter(|index| expected[*index] == message);
        match index {
            None => violations.push(Violation::Unknown { subscriber: name(), id: message.id.clone() }),
            Some(index) if index >= next => {
                violations.extend(gap(next, index, &announced));
                announced.remove(&message.topic);
                next = index + 1;
            }
            Some(_) if received.contains(&message.position) => {
                violations.push(Violation::DuplicateDelivery { subscriber: name(), id: message.id.clone() });
            }
            Some(_) => violations.push(Violation::Reordered { subscriber: name(), id: message.id.clone() }),
        }
        received.insert(message.position);
    }
    // A subscriber stops at the last acknowledged message. One whose outcome was unknown may be stored later still.
    let acknowledged = history.acknowledged().filter_map(|(_, message)| indexes.get(&message.position));
    let end = acknowledged.max().map_or(0, |last| last + 1);
    violations.extend(gap(next, end.max(next), &announced));
    violations
}

/// Each subscriber of the Mercure hub receives each update once, in id order, which preserves each publisher's order.
fn check_hub(history: &HubHistory) -> Vec<Violation> {
    let pairs = history.publishers.iter().flat_map(|updates| updates.windows(2));
    let mut violations: Vec<Violation> = pairs
        .filter(|pair| pair[1].id <= pair[0].id)
        .map(|pair| Violation::RealTimeOrder { key: pair[0].data.clone(), overtaken_by: pair[1].data.clone() })
        .collect();
    let acknowledged: BTreeSet<_> = history.publishers.iter().flatten().collect();
    for (name, updates) in &history.subscribers {
        let mut received = BTreeSet::new();
        for update in updates {
            let (subscriber, id) = (name.clone(), update.id.clone());
            if !acknowledged.contains(update) {
                // Also the copy of an update that was stored twice: only one of its ids was acknowledged.
                violations.push(Violation::Unknown { subscriber, id });
            } else if !received.insert(update) {
                violations.push(Violation::DuplicateDelivery { subscriber, id });
            } else if received.last() != Some(&update) {
                violations.push(Violation::Reordered { subscriber, id });
            }
        }
        let missing: Vec<String> = acknowledged.difference(&received).map(|update| update.id.clone()).collect();
        if !missing.is_empty() {
            violations.push(Violation::SilentGap { subscriber: name.clone(), missing });
        }
    }
    violations
}
