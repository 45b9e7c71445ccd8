//! Checks a [`History`] for anomalies. The checker is a pure function that knows nothing about faults.
//!
//! It compares three records of the same messages: the responses to publishers, what each node stores, and what each
//! subscriber received. An acknowledged message must be in all of them exactly once, with one id and at one place in
//! the order. A message with an unknown outcome may be missing, and a refused message must be missing.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{
    History, HubHistory, LogicalTime, Message, Outcome, Presence, PresenceEvent, Seen, StoredState, Subscriber,
};

/// Evidence in a history that a guarantee was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Anomaly {
    /// Two nodes store different messages of a topic.
    Diverged { nodes: [String; 2], topic: String },
    /// Two nodes have different state digests, which also cover idempotency keys, settings and tombstones.
    DigestsDiffer { nodes: [String; 2] },
    /// A deleted topic exists.
    Resurrected { node: String, topic: String },
    /// A topic's cluster-wide positions don't increase, or its own sequence numbers aren't consecutive.
    OutOfOrder { node: String, topic: String, id: String },
    /// A stored message was never published, or every attempt to publish it was refused.
    Phantom { node: String, key: String },
    /// A node stores two messages with the same idempotency key.
    Duplicated { node: String, key: String },
    /// An acknowledged message is not stored, or differs from what was acknowledged.
    Lost { node: String, key: String },
    /// Two publishes with the same idempotency key returned different messages.
    ConflictingAcks { key: String, ids: [String; 2] },
    /// A message is ordered after another one, although it was acknowledged before the other's publish began.
    RealTimeOrder { key: String, overtaken_by: String },
    /// A node acknowledged a message while it was cut off from all others.
    AckedWhileIsolated { node: String, key: String },
    /// While a node was being stopped, a publisher was left without an outcome.
    UnknownAtStop { stopped: String, node: String, key: String },
    /// A gap event names a topic that has evicted no messages.
    FalseGap { subscriber: String, topic: String },
    /// A subscriber missed messages of its topics without a gap event.
    SilentGap { subscriber: String, missing: Vec<String> },
    /// A subscriber received a message twice.
    DuplicateDelivery { subscriber: String, id: String },
    /// A subscriber received a message after one that follows it.
    Reordered { subscriber: String, id: String },
    /// A subscriber received a message that no node stores.
    Unknown { subscriber: String, id: String },
    /// Only some messages of a multi-topic batch are stored.
    PartialBatch { node: String, missing: Vec<String> },
    /// The messages of a multi-topic batch are not at consecutive positions, in the order of the request.
    ScatteredBatch { node: String, positions: Vec<u64> },
    /// At this index of a presence log, a user joins who is already a member, or leaves without being one.
    NotAlternating { node: String, change: usize },
    /// The member count or the `online` flag at this index doesn't follow from the preceding log.
    Miscounted { node: String, change: usize },
    /// A user is a member according to either the presence log or the node, but not both.
    MembersDiffer { node: String, topic: String, user: String },
}

/// Returns all anomalies. The result is empty if the guarantees held.
pub(crate) fn check(history: &History) -> Vec<Anomaly> {
    let mut anomalies = check_agreement(history);
    for (node, state) in &history.nodes {
        anomalies.extend(check_deletions(history, node, state));
        anomalies.extend(check_order(node, state));
        anomalies.extend(check_keys(history, node, state));
        anomalies.extend(check_batches(history, node, state));
    }

    anomalies.extend(history.presence.iter().flat_map(|(node, presence)| check_presence(node, presence)));
    anomalies.extend(check_responses(history));
    anomalies.extend(check_real_time(history));
    anomalies.extend(check_partitions(history));
    anomalies.extend(check_stops(history));
    anomalies.extend(check_hub(&history.hub));

    if let Some(state) = history.nodes.values().next() {
        let deliverable = deliverable_messages(history, state);
        for subscriber in &history.subscribers {
            anomalies.extend(check_subscriber(history, subscriber, &deliverable));
        }
    }

    anomalies
}

/// Checks that all nodes store the same messages and have the same state digest.
fn check_agreement(history: &History) -> Vec<Anomaly> {
    let mut nodes = history.nodes.iter();
    let Some((first, expected)) = nodes.next() else { return Vec::new() };

    let mut anomalies = Vec::new();
    for (other, state) in nodes {
        let pair = || [first.clone(), other.clone()];
        let topics: BTreeSet<&String> = expected.topics.keys().chain(state.topics.keys()).collect();
        for topic in topics {
            if expected.topics.get(topic) != state.topics.get(topic) {
                anomalies.push(Anomaly::Diverged { nodes: pair(), topic: topic.clone() });
            }
        }

        if expected.digest != state.digest {
            anomalies.push(Anomaly::DigestsDiffer { nodes: pair() });
        }
    }
    anomalies
}

/// Checks that a node has none of the deleted topics.
fn check_deletions(history: &History, node: &str, state: &StoredState) -> Vec<Anomaly> {
    let resurrected = history.deleted.iter().filter(|topic| state.topics.contains_key(*topic));
    resurrected.map(|topic| Anomaly::Resurrected { node: node.to_owned(), topic: topic.clone() }).collect()
}

/// Checks that positions increase within each topic, and that seqs are consecutive.
fn check_order(node: &str, state: &StoredState) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    for (topic, messages) in &state.topics {
        for pair in messages.windows(2) {
            let previous = &pair[0];
            let next = &pair[1];
            if next.position <= previous.position || next.seq != previous.seq + 1 {
                anomalies.push(Anomaly::OutOfOrder {
                    node: node.to_owned(),
                    topic: topic.clone(),
                    id: next.id.clone(),
                });
            }
        }
    }
    anomalies
}

/// Checks that the message of each key is stored exactly once if it was acknowledged, and otherwise at most once.
fn check_keys(history: &History, node: &str, state: &StoredState) -> Vec<Anomaly> {
    let node = || node.to_owned();
    let not_refused = history.attempts.iter().filter(|attempt| attempt.outcome != Outcome::Refused);
    let possible_keys: BTreeSet<&String> = not_refused.map(|attempt| &attempt.key).collect();

    // Each stored message must have been published, and only once.
    let mut anomalies = Vec::new();
    let mut keys = BTreeSet::new();
    let mut stored = BTreeMap::new();
    for message in state.topics.values().flatten() {
        if !possible_keys.contains(&message.key) {
            anomalies.push(Anomaly::Phantom { node: node(), key: message.key.clone() });
        }
        stored.insert((&message.key, message.position), message);
        if !keys.insert(&message.key) && !history.forgettable.contains(&message.key) {
            anomalies.push(Anomaly::Duplicated { node: node(), key: message.key.clone() });
        }
    }

    // Each acknowledged message must be stored, unless it was deleted or evicted since.
    let must_exist =
        |message: &Message| !history.deleted.contains(&message.topic) && !is_evicted(history, state, message);
    let is_stored = |message: &Message| stored.get(&(&message.key, message.position)) == Some(&message);
    let lost = history.acknowledged().filter(|(_, acknowledged)| !is_stored(acknowledged) && must_exist(acknowledged));
    let lost_keys: BTreeSet<&String> = lost.map(|(_, acknowledged)| &acknowledged.key).collect();
    anomalies.extend(lost_keys.into_iter().map(|key| Anomaly::Lost { node: node(), key: key.clone() }));
    anomalies
}

/// Whether a message is older than everything that its topic still retains.
fn is_evicted(history: &History, state: &StoredState, message: &Message) -> bool {
    if !history.bounded.contains(&message.topic) {
        return false;
    }

    let Some(retained) = state.topics.get(&message.topic) else { return false };
    retained.first().is_none_or(|oldest| message.seq < oldest.seq)
}

/// Checks that a multi-topic batch is stored either at consecutive positions, or not at all.
fn check_batches(history: &History, node: &str, state: &StoredState) -> Vec<Anomaly> {
    let stored: BTreeMap<&String, u64> =
        state.topics.values().flatten().map(|message| (&message.key, message.position)).collect();
    let anomaly = |keys: &Vec<String>| {
        let positions: Vec<u64> = keys.iter().filter_map(|key| stored.get(key).copied()).collect();
        let missing: Vec<String> = keys.iter().filter(|key| !stored.contains_key(key)).cloned().collect();
        if !positions.is_empty() && !missing.is_empty() {
            return Some(Anomaly::PartialBatch { node: node.to_owned(), missing });
        }

        let is_scattered = positions.windows(2).any(|pair| pair[1] != pair[0] + 1);
        is_scattered.then(|| Anomaly::ScatteredBatch { node: node.to_owned(), positions })
    };

    // If a topic has forgotten a batch's idempotency keys, a retry may store the batch again, so it isn't checked.
    let batches = history.batches.iter().filter(|keys| !keys.iter().any(|key| history.forgettable.contains(key)));
    batches.filter_map(anomaly).collect()
}

/// Replays a presence log. Each change must be consistent with the earlier ones, and the result must match the members.
fn check_presence(node: &str, presence: &Presence) -> Vec<Anomaly> {
    let node = || node.to_owned();
    let mut members = BTreeSet::new();
    let mut anomalies = Vec::new();

    for (index, change) in presence.log.iter().enumerate() {
        let member = (change.topic.clone(), change.user.clone());
        let alternates = match change.event {
            PresenceEvent::Joined => members.insert(member),
            PresenceEvent::Left => members.remove(&member),
        };
        if !alternates {
            anomalies.push(Anomaly::NotAlternating { node: node(), change: index });
        }

        let count = members.iter().filter(|(topic, _)| *topic == change.topic).count();
        let is_online = members.iter().any(|(_, user)| *user == change.user);
        if change.members != count || change.online != is_online {
            anomalies.push(Anomaly::Miscounted { node: node(), change: index });
        }
    }

    let differing = members.symmetric_difference(&presence.members).cloned();
    anomalies.extend(differing.map(|(topic, user)| Anomaly::MembersDiffer { node: node(), topic, user }));
    anomalies
}

/// Checks that all responses for an idempotency key name the same message.
fn check_responses(history: &History) -> Vec<Anomaly> {
    let mut first = BTreeMap::new();
    let mut anomalies = Vec::new();
    for (_, acknowledged) in history.acknowledged() {
        let before = *first.entry(&acknowledged.key).or_insert(acknowledged);
        if before != acknowledged && !history.forgettable.contains(&acknowledged.key) {
            anomalies.push(Anomaly::ConflictingAcks {
                key: acknowledged.key.clone(),
                ids: [before.id.clone(), acknowledged.id.clone()],
            });
        }
    }
    anomalies
}

/// Checks linearizability: a message that was acknowledged before another's publish began is ordered before that one.
fn check_real_time(history: &History) -> Vec<Anomaly> {
    // With retries, a publish lasts from the start of its first attempt to its first acknowledgement.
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

    // Visit the publishes by start time. `last` is the highest message among those that had ended by then.
    let mut ended = by_end.into_iter().peekable();
    let mut last: Option<&Message> = None;
    let mut anomalies = Vec::new();
    for (begun, message) in by_begin {
        while let Some((_, before)) = ended.next_if(|(ended, _)| *ended < begun) {
            if last.is_none_or(|last| last.position <= before.position) {
                last = Some(before);
            }
        }
        if let Some(last) = last
            && last.position > message.position
        {
            anomalies.push(Anomaly::RealTimeOrder { key: last.key.clone(), overtaken_by: message.key.clone() });
        }
    }
    anomalies
}

/// Checks that an isolated node acknowledges nothing.
fn check_partitions(history: &History) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    for partition in &history.partition_windows {
        for (attempt, _) in history.acknowledged() {
            let is_during_partition = partition.begun < attempt.begun && attempt.ended < partition.ended;
            if attempt.node == partition.node && is_during_partition {
                anomalies.push(Anomaly::AckedWhileIsolated { node: partition.node.clone(), key: attempt.key.clone() });
            }
        }
    }
    anomalies
}

/// Checks that a planned stop leaves no outcome unknown, on any node.
fn check_stops(history: &History) -> Vec<Anomaly> {
    let mut anomalies = Vec::new();
    for stop in &history.stop_windows {
        for attempt in history.unanswered.iter().filter(|attempt| stop.overlaps(attempt)) {
            anomalies.push(Anomaly::UnknownAtStop {
                stopped: stop.node.clone(),
                node: attempt.node.clone(),
                key: attempt.key.clone(),
            });
        }
    }
    anomalies
}

/// The messages that subscribers should receive, by topic and position: the stored ones and the evicted ones. An
/// evicted message may never have been acknowledged, or may be a second copy from a late retry. Such a message is known
/// only because a subscriber received it.
fn deliverable_messages<'a>(
    history: &'a History,
    state: &'a StoredState,
) -> BTreeMap<&'a str, BTreeMap<u64, &'a Message>> {
    let unknown = history.attempts.iter().filter(|attempt| attempt.outcome == Outcome::Unknown);
    let uncertain_keys: BTreeSet<&String> = unknown.map(|attempt| &attempt.key).chain(&history.forgettable).collect();
    let seen = history.subscribers.iter().flat_map(|subscriber| &subscriber.seen).filter_map(|seen| match seen {
        Seen::Message(message) => uncertain_keys.contains(&message.key).then_some(message),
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

/// Checks that a subscriber receives the messages of its topics once each and in order.
///
/// Missing messages need a gap event that names their topic. The event must come after the last delivered message of
/// that topic, and before any later message.
fn check_subscriber(
    history: &History,
    subscriber: &Subscriber,
    topics: &BTreeMap<&str, BTreeMap<u64, &Message>>,
) -> Vec<Anomaly> {
    let name = || subscriber.name.clone();
    let subscribed = subscriber.topics.iter().filter_map(|topic| topics.get(topic.as_str()));
    let mut expected: Vec<&Message> = subscribed.flat_map(BTreeMap::values).copied().collect();
    expected.sort_unstable_by_key(|message| message.position);
    let indexes: BTreeMap<u64, usize> =
        expected.iter().enumerate().map(|(index, message)| (message.position, index)).collect();

    let find_silent_gap = |from: usize, to: usize, announced: &BTreeSet<&String>| {
        let silent = expected[from..to].iter().filter(|message| !announced.contains(&message.topic));
        let missing: Vec<String> = silent.map(|message| message.id.clone()).collect();
        (!missing.is_empty()).then(|| Anomaly::SilentGap { subscriber: name(), missing })
    };

    // `next` is the index of the next expected message, and `announced` holds the topics with a pending gap event.
    let mut anomalies = Vec::new();
    let mut next = 0;
    let mut announced = BTreeSet::new();
    let mut received = BTreeSet::new();
    for seen in &subscriber.seen {
        let message = match seen {
            Seen::Gap { topics } => {
                announced.extend(topics.intersection(&history.bounded));
                let false_gap = |topic: &String| Anomaly::FalseGap { subscriber: name(), topic: topic.clone() };
                anomalies.extend(topics.difference(&history.bounded).map(false_gap));
                continue;
            }
            Seen::Message(message) => message,
        };

        let index = indexes.get(&message.position).copied().filter(|index| expected[*index] == message);
        match index {
            None => anomalies.push(Anomaly::Unknown { subscriber: name(), id: message.id.clone() }),
            Some(index) if index >= next => {
                anomalies.extend(find_silent_gap(next, index, &announced));
                announced.remove(&message.topic);
                next = index + 1;
            }
            Some(_) if received.contains(&message.position) => {
                anomalies.push(Anomaly::DuplicateDelivery { subscriber: name(), id: message.id.clone() });
            }
            Some(_) => anomalies.push(Anomaly::Reordered { subscriber: name(), id: message.id.clone() }),
        }
        received.insert(message.position);
    }

    // A subscriber stops at the last acknowledged message. A message with an unknown outcome may be stored after that.
    let acknowledged = history.acknowledged().filter_map(|(_, message)| indexes.get(&message.position));
    let end = acknowledged.max().map_or(0, |last| last + 1);
    anomalies.extend(find_silent_gap(next, end.max(next), &announced));
    anomalies
}

/// Checks that each subscriber of the Mercure hub receives each update once, and in the order of the ids.
fn check_hub(history: &HubHistory) -> Vec<Anomaly> {
    // The ids must preserve each publisher's order.
    let pairs = history.publishers.iter().flat_map(|updates| updates.windows(2));
    let mut anomalies: Vec<Anomaly> = pairs
        .filter(|pair| pair[1].id <= pair[0].id)
        .map(|pair| Anomaly::RealTimeOrder { key: pair[0].data.clone(), overtaken_by: pair[1].data.clone() })
        .collect();

    let acknowledged: BTreeSet<_> = history.publishers.iter().flatten().collect();
    for (name, updates) in &history.subscribers {
        let mut received = BTreeSet::new();
        for update in updates {
            let subscriber = name.clone();
            let id = update.id.clone();
            if !acknowledged.contains(update) {
                // If an update was stored twice, its second copy is reported here, since only one id was acknowledged.
                anomalies.push(Anomaly::Unknown { subscriber, id });
            } else if !received.insert(update) {
                anomalies.push(Anomaly::DuplicateDelivery { subscriber, id });
            } else if received.last() != Some(&update) {
                anomalies.push(Anomaly::Reordered { subscriber, id });
            }
        }

        let missing: Vec<String> = acknowledged.difference(&received).map(|update| update.id.clone()).collect();
        if !missing.is_empty() {
            anomalies.push(Anomaly::SilentGap { subscriber: name.clone(), missing });
        }
    }
    anomalies
}
