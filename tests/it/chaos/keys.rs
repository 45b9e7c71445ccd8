//! Idempotency keys under a [limit on their number](KeyLimit): a repeat gets the first id as long as its key must be kept.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::history::{History, Message, Seen};
use super::scene::{Actor, pass};
use super::situation::Situation;
use super::testbed::Testbed;
use super::topics;
use super::world::{KeyLimit, Retention};
use crate::cluster::{wait_until, with_timeout};
use crate::erasure::files_with;

/// Each topic keeps at least so many of its newest keys, under either limit.
pub(super) const KEPT: u64 = 500;

/// For [`KeyLimit::AllTopics`]. A world has fewer than 16 topics with many keys.
pub(super) const TOTAL: u64 = 16 * KEPT;

const TOPICS: u64 = 4;
const PAUSE: Duration = Duration::from_millis(300);
const BATCH_KEYS_MAX: u64 = 40;

pub(super) struct Keys(Actor<QuietKeys>);

/// Nothing is published to its topics, so their oldest keys stay the oldest.
pub(super) struct QuietKeys {
    caller: Caller,
    /// No topic keeps more, once the leader has seen to it.
    kept_max: u64,
    topics: Vec<Topic>,
}

/// Each of its messages has a key.
struct Topic {
    name: String,
    last_seq: u64,
    /// By seq, those that were sent just once: no late request can store them again.
    keys: BTreeMap<u64, String>,
}

impl Keys {
    pub(super) fn start(caller: Caller, limit: KeyLimit) -> Self {
        Self(Actor::start(|stop| publish_and_repeat(caller, limit, stop)))
    }

    /// If the nodes erase, waits until they have swept the last evicted keys out of the rows that they share with kept ones.
    pub(super) async fn stop(self, testbed: &Testbed) -> QuietKeys {
        let quiet = self.0.stop("the last keys").await;
        for topic in quiet.topics.iter().filter(|_| testbed.world.erase_within.is_some()) {
            let Some((_, evicted)) = topic.keys.range(..=topic.last_seq - quiet.kept_max).next_back() else { continue };
            for node in &testbed.cluster.nodes {
                let is_swept = async || {
                    pass(PAUSE / 3).await;
                    files_with(&node.data_dir().join("state/segments"), evicted).is_empty().then_some(())
                };
                wait_until("evicted keys are swept out", is_swept).await;
            }
            testbed.journal.count(Situation::RestartAfterSweep);
        }
        quiet
    }
}

impl QuietKeys {
    pub(super) async fn check(mut self) {
        for topic in &mut self.topics {
            with_timeout("the oldest key is repeated", topic.repeat_oldest_kept(&mut self.caller)).await;
        }
    }
}

async fn publish_and_repeat(mut caller: Caller, limit: KeyLimit, stop: CancellationToken) -> QuietKeys {
    let kept_max = match limit {
        KeyLimit::EachTopic => KEPT,
        // Its share, and what deleted topics have left over.
        KeyLimit::AllTopics => TOTAL / TOPICS + 100,
    };
    let mut topics = Vec::new();
    for number in 0..TOPICS {
        let mut topic = Topic { name: format!("keyed:{number}"), last_seq: 0, keys: BTreeMap::new() };
        // Keys outlive their messages.
        topics::create(&mut caller, &topic.name, Some(Retention::Messages(10))).await;
        while topic.last_seq <= kept_max {
            topic.publish(&mut caller, KEPT / 2).await;
        }
        topics.push(topic);
    }
    while stop.run_until_cancelled(pass(PAUSE)).await.is_some() {
        let (topic, count) = (caller.rng.choice(&mut topics).expect("a topic"), caller.rng.u64(1..=BATCH_KEYS_MAX));
        topic.repeat_oldest_kept(&mut caller).await;
        topic.repeat_first_from(&mut caller, 0).await;
        topic.publish(&mut caller, count).await;
    }
    QuietKeys { caller, kept_max, topics }
}

impl Topic {
    async fn publish(&mut self, caller: &mut Caller, count: u64) {
        let keys: Vec<String> = (0..count).map(|index| format!("<{} {} {index}>", self.name, self.last_seq)).collect();
        let unknown_outcomes = caller.unknown_outcomes;
        let seqs = self.send(caller, &keys).await;
        if caller.unknown_outcomes == unknown_outcomes {
            self.keys.extend(seqs.into_iter().zip(keys));
        }
    }

    async fn repeat_oldest_kept(&mut self, caller: &mut Caller) {
        self.repeat_first_from(caller, self.last_seq - KEPT + 1).await;
    }

    async fn repeat_first_from(&mut self, caller: &mut Caller, from: u64) {
        let Some((first, key)) = self.keys.extract_if(from.., |_, _| true).next() else { return };
        let again = self.send(caller, std::slice::from_ref(&key)).await[0];
        let journal = &caller.scene.journal;
        journal.count_if(again == first && self.last_seq - first == KEPT - 1, Situation::OldestKeyRepeated);
        journal.count_if(is_displaced(first, again), Situation::KeyEvicted);
        if again != first && !is_displaced(first, again) {
            journal.breach(Breach::KeyForgotten { key, seqs: [first, again] });
        }
    }

    /// Returns the seqs of their messages.
    async fn send(&mut self, caller: &mut Caller, keys: &[String]) -> Vec<u64> {
        let lines: Vec<String> = keys.iter().map(|key| json!({ "key": key, "value": 1 }).to_string()).collect();
        let call = Call::post_as(&format!("/topics/{}", self.name), "application/x-ndjson", lines.join("\n"));
        let stored = caller.insist(&call, &[200, 201]).await.json();
        let seq = |message: &Value| message["seq"].as_u64().expect("a number");
        let seqs: Vec<u64> = stored["messages"].as_array().expect("a list").iter().map(seq).collect();
        self.last_seq = seqs.iter().copied().fold(self.last_seq, u64::max);
        seqs
    }
}

/// The keys of other publishers that were stored again after their topic could forget them.
pub(super) fn displaced(history: &History) -> BTreeSet<String> {
    let stored = history.nodes.values().take(1).flat_map(|state| state.topics.values().flatten());
    let seen = history.subscribers.iter().flat_map(|subscriber| &subscriber.seen).filter_map(|seen| match seen {
        Seen::Message(message) => Some(message),
        Seen::Gap { .. } => None,
    });
    let mut seqs = BTreeMap::<&String, BTreeSet<u64>>::new();
    for Message { key, seq, .. } in history.acknowledged().map(|(_, message)| message).chain(stored).chain(seen) {
        seqs.entry(key).or_default().insert(*seq);
    }
    let are_far_apart = |seqs: &BTreeSet<u64>| seqs.iter().is_sorted_by(|one, next| is_displaced(**one, **next));
    seqs.into_iter().filter(|(_, seqs)| seqs.len() > 1 && are_far_apart(seqs)).map(|(key, _)| key.clone()).collect()
}

/// Whether enough messages lie between two seqs of a topic to push the key of the first one out.
fn is_displaced(first: u64, again: u64) -> bool {
    again > first + KEPT
}
