//! Tests of the checker: each kind of anomaly is planted in a correct history.

use std::collections::{BTreeMap, BTreeSet};

use super::checker::{Anomaly, check};
use super::history::{
    Attempt, FaultWindow, History, HubHistory, LogicalTime, Message, Outcome, Presence, PresenceChange, PresenceEvent,
    Seen, StoredState, Subscriber, Update,
};

/// Builds a message. `position` is its place in the cluster-wide order, and `seq` its place in its topic.
fn message(topic: &str, position: u64, seq: u64) -> Message {
    Message { topic: topic.to_owned(), id: id(position), position, seq, key: key(position) }
}

fn id(position: u64) -> String {
    format!("e-{position}")
}

fn key(position: u64) -> String {
    format!("key-{position:02}")
}

fn reader() -> String {
    "reader".to_owned()
}

fn silent_gap(positions: &[u64]) -> Anomaly {
    Anomaly::SilentGap { subscriber: reader(), missing: positions.iter().copied().map(id).collect() }
}

/// Builds an attempt through the first node.
fn attempt(message: &Message, begun: LogicalTime, outcome: Outcome) -> Attempt {
    Attempt { key: message.key.clone(), node: "one".to_owned(), begun, ended: begun + 1, outcome }
}

/// Builds a correct history with two nodes, two topics whose messages alternate, and one subscriber of both.
fn correct() -> History {
    let messages: Vec<Message> = (1..=10)
        .map(|position| message(if position % 2 == 0 { "a" } else { "b" }, position, position.div_ceil(2)))
        .collect();
    let of = |topic: &str| messages.iter().filter(|message| message.topic == topic).cloned().collect::<Vec<_>>();
    let topics = BTreeMap::from(["a", "b"].map(|topic| (topic.to_owned(), of(topic))));

    let seen: Vec<Seen> = messages.iter().cloned().map(Seen::Message).collect();
    let subscriber = Subscriber { name: reader(), topics: topics.keys().cloned().collect(), seen };
    let acknowledged =
        |message: &Message| attempt(message, message.position * 10, Outcome::Acknowledged(message.clone()));
    let state = StoredState { topics, digest: "same".to_owned() };

    History {
        attempts: messages.iter().map(acknowledged).collect(),
        nodes: BTreeMap::from(["one", "two"].map(|node| (node.to_owned(), state.clone()))),
        subscribers: vec![subscriber],
        ..History::default()
    }
}

/// Asserts which anomalies are found after a change to a correct history.
#[track_caller]
fn check_tampered(tamper: impl FnOnce(&mut History), expected: &[Anomaly]) {
    let mut history = correct();
    tamper(&mut history);
    assert_eq!(check(&history), expected);
}

fn stored_on<'a>(history: &'a mut History, node: &str, topic: &str) -> &'a mut Vec<Message> {
    history.nodes.get_mut(node).and_then(|state| state.topics.get_mut(topic)).expect("the node has the topic")
}

fn on_both(history: &mut History, topic: &str, tamper: impl Fn(&mut Vec<Message>)) {
    for node in ["one", "two"] {
        tamper(stored_on(history, node, topic));
    }
}

fn seen(history: &mut History) -> &mut Vec<Seen> {
    &mut history.subscribers[0].seen
}

fn both(anomaly: impl Fn(String) -> Anomaly) -> [Anomaly; 2] {
    ["one", "two"].map(|node| anomaly(node.to_owned()))
}

#[test]
fn a_correct_history_has_no_anomalies() {
    check_tampered(|_| {}, &[]);
    assert_eq!(check(&History::default()), []);
}

#[test]
fn nodes_that_keep_different_messages_have_diverged() {
    let nodes = || ["one".to_owned(), "two".to_owned()];
    let diverged = Anomaly::Diverged { nodes: nodes(), topic: "b".to_owned() };
    let lost = |position| Anomaly::Lost { node: "two".to_owned(), key: key(position) };
    check_tampered(|history| drop(stored_on(history, "two", "b").pop()), &[diverged.clone(), lost(9)]);

    let renamed = |history: &mut History| stored_on(history, "two", "b")[2].topic = "c".to_owned();
    check_tampered(renamed, &[diverged.clone(), lost(5)]);

    let swapped = Anomaly::OutOfOrder { node: "two".to_owned(), topic: "b".to_owned(), id: id(1) };
    let back = Anomaly::OutOfOrder { node: "two".to_owned(), topic: "b".to_owned(), id: id(5) };
    check_tampered(|history| stored_on(history, "two", "b").swap(0, 1), &[diverged, swapped, back]);

    let digest = |history: &mut History| history.nodes.get_mut("two").expect("a node").digest = "other".to_owned();
    check_tampered(digest, &[Anomaly::DigestsDiffer { nodes: nodes() }]);
}

#[test]
fn a_message_that_is_stored_twice_is_a_duplicate() {
    let again = |history: &mut History| {
        let repeated = Message { key: key(2), ..message("a", 11, 6) };
        on_both(history, "a", |messages| messages.push(repeated.clone()));
        seen(history).push(Seen::Message(repeated));
    };
    check_tampered(again, &both(|node| Anomaly::Duplicated { node, key: key(2) }));
}

#[test]
fn a_stored_message_that_was_never_published_or_was_refused_is_a_phantom() {
    let phantom = both(|node| Anomaly::Phantom { node, key: key(3) });
    check_tampered(|history| drop(history.attempts.remove(2)), &phantom);
    check_tampered(|history| history.attempts[2].outcome = Outcome::Refused, &phantom);
    check_tampered(|history| history.attempts[2].outcome = Outcome::Unknown, &[]);
}

#[test]
fn an_acknowledged_message_that_is_missing_or_misplaced_is_lost() {
    let published = |outcome: fn(Message) -> Outcome| {
        move |history: &mut History| {
            let gone = message("a", 11, 6);
            history.attempts.push(attempt(&gone, 110, outcome(gone.clone())));
        }
    };
    check_tampered(published(Outcome::Acknowledged), &both(|node| Anomaly::Lost { node, key: key(11) }));
    check_tampered(published(|_| Outcome::Unknown), &[]);
    check_tampered(published(|_| Outcome::Refused), &[]);

    let elsewhere = |history: &mut History| {
        history.attempts[3].outcome = Outcome::Acknowledged(message("a", 4, 3));
    };
    check_tampered(elsewhere, &both(|node| Anomaly::Lost { node, key: key(4) }));
}

#[test]
fn messages_evicted_by_retention_do_not_count_as_lost_but_a_missing_retained_message_does() {
    let evict = |history: &mut History| {
        // `bounded` has the topics whose oldest messages retention may evict.
        history.bounded.insert("a".to_owned());
        on_both(history, "a", |messages| drop(messages.drain(..2)));
    };
    check_tampered(evict, &[]);

    let remove_one = |history: &mut History| {
        evict(history);
        on_both(history, "a", |messages| drop(messages.remove(1)));
        seen(history).remove(7);
    };
    let out_of_order = both(|node| Anomaly::OutOfOrder { node, topic: "a".to_owned(), id: id(10) });
    let lost = both(|node| Anomaly::Lost { node, key: key(8) });
    check_tampered(remove_one, &[out_of_order[0].clone(), lost[0].clone(), out_of_order[1].clone(), lost[1].clone()]);

    let unbounded = |history: &mut History| {
        evict(history);
        history.bounded.clear();
        seen(history).retain(|seen| matches!(seen, Seen::Message(message) if ![2, 4].contains(&message.position)));
    };
    let lost = ["one", "two"].map(|node| [2, 4].map(|at| Anomaly::Lost { node: node.to_owned(), key: key(at) }));
    check_tampered(unbounded, lost.as_flattened());
}

#[test]
fn a_deleted_topic_that_still_exists_is_found() {
    let delete = |history: &mut History| history.deleted = BTreeSet::from(["a".to_owned()]);
    check_tampered(delete, &both(|node| Anomaly::Resurrected { node, topic: "a".to_owned() }));

    let gone = |history: &mut History| {
        delete(history);
        history.nodes.values_mut().for_each(|state| drop(state.topics.remove("a")));
        history.subscribers.clear();
    };
    check_tampered(gone, &[]);
}

#[test]
fn an_idempotency_key_acknowledged_with_two_different_message_ids_is_detected() {
    let again = |position: u64| {
        move |history: &mut History| {
            let acknowledged = Message { key: key(4), ..message("a", position, position / 2) };
            history.attempts.push(attempt(&acknowledged, 200, Outcome::Acknowledged(acknowledged.clone())));
        }
    };
    check_tampered(again(4), &[]);
    let [one, two] = both(|node| Anomaly::Lost { node, key: key(4) });
    check_tampered(again(6), &[one, two, Anomaly::ConflictingAcks { key: key(4), ids: [id(4), id(6)] }]);
}

#[test]
fn a_message_stored_after_one_whose_publish_began_after_its_ack_violates_real_time_order() {
    let late = |history: &mut History| {
        history.attempts[6].begun = 200;
        history.attempts[6].ended = 201;
    };
    check_tampered(late, &[Anomaly::RealTimeOrder { key: key(10), overtaken_by: key(7) }]);

    // Concurrent publishes may be ordered either way.
    let together = |history: &mut History| {
        late(history);
        history.attempts[6].begun = 70;
    };
    check_tampered(together, &[]);
}

#[test]
fn an_acknowledgement_from_an_isolated_node_is_detected() {
    let isolate = |node: &'static str, begun, ended| {
        move |history: &mut History| {
            history.partition_windows.push(FaultWindow { node: node.to_owned(), begun, ended });
        }
    };
    check_tampered(
        isolate("one", 35, 55),
        &[4, 5].map(|position| Anomaly::AckedWhileIsolated { node: "one".to_owned(), key: key(position) }),
    );
    check_tampered(isolate("two", 35, 55), &[]);

    // An ack is no anomaly if its publish began before the partition, or ended after it.
    check_tampered(isolate("one", 40, 51), &[]);
}

#[test]
fn a_message_missing_from_a_stream_is_a_silent_gap() {
    check_tampered(|history| drop(seen(history).remove(4)), &[silent_gap(&[5])]);
    check_tampered(|history| drop(seen(history).drain(..3)), &[silent_gap(&[1, 2, 3])]);
    check_tampered(|history| seen(history).truncate(8), &[silent_gap(&[9, 10])]);
    check_tampered(|history| seen(history).clear(), &[silent_gap(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10])]);
}

#[test]
fn a_subscriber_may_miss_a_final_message_whose_publish_had_an_unknown_outcome() {
    let unknown_and_unseen = |index: usize| {
        move |history: &mut History| {
            history.attempts[index].outcome = Outcome::Unknown;
            seen(history).remove(index);
        }
    };
    check_tampered(unknown_and_unseen(9), &[]);
    check_tampered(unknown_and_unseen(8), &[silent_gap(&[9])]);
}

fn gap(topics: &[&str]) -> Seen {
    Seen::Gap { topics: topics.iter().map(|&topic| topic.to_owned()).collect() }
}

#[test]
fn missing_messages_need_a_gap_event_for_their_topic_before_any_later_message() {
    // This closure replaces the messages 5 and 6 with a gap.
    let announce = |topics: &'static [&str]| {
        move |history: &mut History| {
            history.bounded = ["a", "b"].map(str::to_owned).into();
            drop(seen(history).splice(4..6, [gap(topics)]));
        }
    };
    check_tampered(announce(&["a", "b"]), &[]);
    check_tampered(announce(&["b"]), &[silent_gap(&[6])]);

    let unbounded = |history: &mut History| {
        announce(&["a", "b"])(history);
        history.bounded.remove("a");
    };
    check_tampered(unbounded, &[Anomaly::FalseGap { subscriber: reader(), topic: "a".to_owned() }, silent_gap(&[6])]);

    let late = |history: &mut History| {
        announce(&["a", "b"])(history);
        seen(history).swap(4, 5);
    };
    check_tampered(late, &[silent_gap(&[5, 6])]);
}

#[test]
fn each_range_of_missing_messages_needs_its_own_gap_event() {
    let two_holes = |history: &mut History| {
        history.bounded.insert("a".to_owned());
        seen(history).remove(7);
        seen(history)[3] = gap(&["a"]);
    };
    check_tampered(two_holes, &[silent_gap(&[8])]);

    let two_gaps = |history: &mut History| {
        two_holes(history);
        seen(history).insert(6, gap(&["a"]));
    };
    check_tampered(two_gaps, &[]);
}

#[test]
fn a_publish_with_an_unknown_outcome_during_a_graceful_shutdown_is_an_anomaly() {
    let stop = |begun, ended| {
        move |history: &mut History| {
            history.unanswered.push(attempt(&message("a", 2, 1), 200, Outcome::Unknown));
            history.stop_windows.push(FaultWindow { node: "two".to_owned(), begun, ended });
        }
    };
    let anomaly = Anomaly::UnknownAtStop { stopped: "two".to_owned(), node: "one".to_owned(), key: key(2) };
    check_tampered(stop(190, 210), &[anomaly]);
    check_tampered(stop(210, 220), &[]);
}

#[test]
fn a_message_that_is_sent_twice_is_a_duplicate_delivery() {
    let anomaly = |position| Anomaly::DuplicateDelivery { subscriber: reader(), id: id(position) };
    let again = |from: usize, to: usize| {
        move |history: &mut History| {
            let repeated = seen(history)[from].clone();
            seen(history).insert(to, repeated);
        }
    };
    check_tampered(again(3, 4), &[anomaly(4)]);
    check_tampered(again(0, 10), &[anomaly(1)]);
}

#[test]
fn a_message_that_arrives_late_is_out_of_order() {
    let late = Anomaly::Reordered { subscriber: reader(), id: id(3) };
    check_tampered(|history| seen(history).swap(2, 3), &[silent_gap(&[3]), late]);
}

#[test]
fn a_delivered_message_that_is_not_stored_or_not_subscribed_to_is_an_anomaly() {
    let unknown = |position| Anomaly::Unknown { subscriber: reader(), id: id(position) };
    check_tampered(|history| seen(history).push(Seen::Message(message("a", 11, 6))), &[unknown(11)]);

    let other_value = |history: &mut History| {
        let Seen::Message(message) = &mut seen(history)[1] else { panic!("a message") };
        message.key = "another".to_owned();
    };
    check_tampered(other_value, &[unknown(2), silent_gap(&[2])]);

    // The subscriber gets messages of a topic that it didn't subscribe to.
    let narrow = |history: &mut History| assert!(history.subscribers[0].topics.remove("b"));
    check_tampered(narrow, &[1, 3, 5, 7, 9].map(unknown));
}

#[test]
fn lost_duplicated_and_reordered_mercure_updates_are_found() {
    let update = |number| Update { id: id(number), data: key(number) };
    let hub = |published: [u64; 3], received: &[Update]| {
        let subscribers = BTreeMap::from([(reader(), received.to_vec())]);
        move |history: &mut History| {
            history.hub = HubHistory { publishers: vec![published.map(update).into()], subscribers };
        }
    };

    let all = [1, 2, 3];
    check_tampered(hub(all, &all.map(update)), &[]);
    check_tampered(hub(all, &[1, 3].map(update)), &[silent_gap(&[2])]);
    check_tampered(
        hub(all, &[1, 2, 2, 3].map(update)),
        &[Anomaly::DuplicateDelivery { subscriber: reader(), id: id(2) }],
    );
    let stored_twice = [update(1), update(2), update(3), Update { id: id(4), ..update(3) }];
    check_tampered(hub(all, &stored_twice), &[Anomaly::Unknown { subscriber: reader(), id: id(4) }]);
    check_tampered(hub(all, &[1, 3, 2].map(update)), &[Anomaly::Reordered { subscriber: reader(), id: id(2) }]);
    check_tampered(hub([1, 3, 2], &all.map(update)), &[Anomaly::RealTimeOrder { key: key(3), overtaken_by: key(2) }]);
}

#[test]
fn a_multi_topic_batch_that_is_stored_partly_or_not_contiguously_is_found() {
    let batch = |positions: [u64; 3]| move |history: &mut History| history.batches = vec![positions.map(key).into()];
    check_tampered(batch([3, 4, 5]), &[]);
    // No message of this batch is stored, which is allowed.
    check_tampered(batch([11, 12, 13]), &[]);
    check_tampered(batch([9, 10, 11]), &both(|node| Anomaly::PartialBatch { node, missing: vec![key(11)] }));
    for positions in [[3, 4, 6], [4, 3, 5]] {
        check_tampered(batch(positions), &both(|node| Anomaly::ScatteredBatch { node, positions: positions.into() }));
    }
}

/// Like [`check_tampered`], but for the presence of the first node. Ada stays in `b`, and Bob in `a`.
#[track_caller]
fn check_tampered_presence(tamper: impl FnOnce(&mut Presence), expected: &[Anomaly]) {
    use PresenceEvent::{Joined, Left};
    let log = [
        ("a", "ada", Joined, 1, true),
        ("a", "bob", Joined, 2, true),
        ("b", "ada", Joined, 1, true),
        ("a", "ada", Left, 1, true),
        ("a", "bob", Left, 0, false),
        ("a", "bob", Joined, 1, true),
    ];
    let log = log.map(|(topic, user, event, members, online)| PresenceChange {
        topic: topic.to_owned(),
        user: user.to_owned(),
        event,
        members,
        online,
    });

    let members = [("a", "bob"), ("b", "ada")].map(|(topic, user)| (topic.to_owned(), user.to_owned()));
    let mut presence = Presence { log: log.into(), members: members.into() };
    tamper(&mut presence);
    check_tampered(|history| history.presence = BTreeMap::from([("one".to_owned(), presence)]), expected);
}

#[test]
fn joins_and_leaves_that_do_not_alternate_are_found() {
    let twice = |change| [Anomaly::NotAlternating { node: "one".to_owned(), change }];
    check_tampered_presence(|_| {}, &[]);
    check_tampered_presence(|presence| drop(presence.log.remove(4)), &twice(4));
    check_tampered_presence(|presence| presence.log.insert(4, presence.log[3].clone()), &twice(4));
}

#[test]
fn a_wrong_count_or_online_status_in_a_presence_log_is_found() {
    let miscounted = |change| [Anomaly::Miscounted { node: "one".to_owned(), change }];
    check_tampered_presence(|presence| presence.log[1].members = 1, &miscounted(1));
    check_tampered_presence(|presence| presence.log[3].online = false, &miscounted(3));
    check_tampered_presence(|presence| presence.log[4].online = true, &miscounted(4));
}

#[test]
fn members_that_differ_from_the_replayed_presence_log_are_found() {
    let differ = [Anomaly::MembersDiffer { node: "one".to_owned(), topic: "a".to_owned(), user: "bob".to_owned() }];
    check_tampered_presence(|presence| drop(presence.log.pop()), &differ);
    check_tampered_presence(|presence| drop(presence.members.pop_first()), &differ);
}
