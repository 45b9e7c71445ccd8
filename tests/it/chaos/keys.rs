//! Workload: idempotency keys under a [count limit](KeyLimit). A retry must get the original message as long as its key
//! has to be kept.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::{Request, WorkloadClient};
use super::coverage::CoveragePoint;
use super::history::{History, Message, Seen};
use super::scenario::{KeyLimit, Retention};
use super::testbed::Testbed;
use super::topics;
use super::violation::Violation;
use super::worker::Worker;
use crate::support::cluster::{wait_until, with_timeout};
use crate::support::files::files_with;

/// Each topic keeps at least this many of its newest keys, under either limit.
pub(super) const KEPT: u64 = 500;

/// The limit for [`KeyLimit::AllTopics`]. A scenario has fewer than 16 topics with many keys.
pub(super) const TOTAL: u64 = 16 * KEPT;

const TOPICS: u64 = 4;
const PAUSE: Duration = Duration::from_millis(300);
const BATCH_KEYS_MAX: u64 = 40;

pub(super) struct Keys(Worker<StoppedKeys>);

/// The workload after it has stopped. Nothing more is published to its topics, so no further keys are evicted.
pub(super) struct StoppedKeys {
    client: WorkloadClient,
    /// The most keys that a topic keeps once the leader has enforced the limit.
    kept_max: u64,
    topics: Vec<Topic>,
}

/// A topic in which every message has a key.
struct Topic {
    name: String,
    last_seq: u64,
    /// The keys that were sent only once, by seq. Keys that were retried are left out, because a delayed attempt could
    /// store them again.
    keys: BTreeMap<u64, String>,
}

impl Keys {
    pub(super) fn start(client: WorkloadClient, limit: KeyLimit) -> Self {
        Self(Worker::start(|stop| publish_and_repeat(client, limit, stop)))
    }

    /// Stops publishing. With `--erase-within`, also waits until the nodes have erased the evicted keys from their
    /// disks, which rewrites the rows that also hold the retained keys.
    pub(super) async fn stop(self, testbed: &Testbed) -> StoppedKeys {
        let stopped = self.0.stop("the last keys").await;
        if testbed.scenario.erase_within.is_none() {
            return stopped;
        }

        for topic in &stopped.topics {
            let Some((_, evicted)) = topic.keys.range(..=topic.last_seq - stopped.kept_max).next_back() else {
                continue;
            };
            for node in &testbed.cluster.nodes {
                let is_swept = async || {
                    sleep(PAUSE / 3).await;
                    files_with(&node.data_dir().join("state/segments"), evicted).is_empty().then_some(())
                };
                wait_until("evicted keys are swept out", is_swept).await;
            }
            testbed.recorder.cover(CoveragePoint::RestartAfterSweep);
        }
        stopped
    }
}

impl StoppedKeys {
    pub(super) async fn check(mut self) {
        for topic in &mut self.topics {
            with_timeout("the oldest key is repeated", topic.repeat_oldest_kept(&mut self.client)).await;
        }
    }
}

async fn publish_and_repeat(mut client: WorkloadClient, limit: KeyLimit, stop: CancellationToken) -> StoppedKeys {
    let kept_max = match limit {
        KeyLimit::EachTopic => KEPT,
        // A topic may keep its share of the total limit, plus a margin for the shares of deleted topics.
        KeyLimit::AllTopics => TOTAL / TOPICS + 100,
    };

    // Fill each topic beyond its limit of keys.
    let mut topics = Vec::new();
    for number in 0..TOPICS {
        let mut topic = Topic { name: format!("keyed:{number}"), last_seq: 0, keys: BTreeMap::new() };
        // A short retention is enough, because a topic remembers keys after it has evicted their messages.
        topics::create(&mut client, &topic.name, Some(Retention::Messages(10))).await;
        while topic.last_seq <= kept_max {
            topic.publish(&mut client, KEPT / 2).await;
        }
        topics.push(topic);
    }

    while stop.run_until_cancelled(sleep(PAUSE)).await.is_some() {
        let topic = client.rng.choice(&mut topics).expect("a topic");
        let count = client.rng.u64(1..=BATCH_KEYS_MAX);
        topic.repeat_oldest_kept(&mut client).await;
        topic.repeat_first_from(&mut client, 0).await;
        topic.publish(&mut client, count).await;
    }
    StoppedKeys { client, kept_max, topics }
}

impl Topic {
    async fn publish(&mut self, client: &mut WorkloadClient, count: u64) {
        let keys: Vec<String> = (0..count).map(|index| format!("<{} {} {index}>", self.name, self.last_seq)).collect();
        let unknown_outcomes = client.unknown_outcomes;
        let seqs = self.send(client, &keys).await;
        if client.unknown_outcomes == unknown_outcomes {
            self.keys.extend(seqs.into_iter().zip(keys));
        }
    }

    /// Repeats the publish of the oldest key that the topic still has to remember.
    async fn repeat_oldest_kept(&mut self, client: &mut WorkloadClient) {
        self.repeat_first_from(client, self.last_seq - KEPT + 1).await;
    }

    /// Repeats the publish of the first key whose seq is at least `from`, and checks that it is deduplicated.
    async fn repeat_first_from(&mut self, client: &mut WorkloadClient, from: u64) {
        let Some((first, key)) = self.keys.extract_if(from.., |_, _| true).next() else { return };
        let retry_seq = self.send(client, std::slice::from_ref(&key)).await[0];

        let recorder = &client.context.recorder;
        recorder.cover_if(retry_seq == first && self.last_seq - first == KEPT - 1, CoveragePoint::OldestKeyRepeated);
        recorder.cover_if(is_displaced(first, retry_seq), CoveragePoint::KeyEvicted);
        if retry_seq != first && !is_displaced(first, retry_seq) {
            recorder.report(Violation::KeyForgotten { key, seqs: [first, retry_seq] });
        }
    }

    /// Publishes one message per key, and returns their seqs.
    async fn send(&mut self, client: &mut WorkloadClient, keys: &[String]) -> Vec<u64> {
        let lines: Vec<String> = keys.iter().map(|key| json!({ "key": key, "value": 1 }).to_string()).collect();
        let request =
            Request::post_with_type(&format!("/topics/{}", self.name), "application/x-ndjson", lines.join("\n"));
        let stored = client.retry_until_status(&request, &[200, 201]).await.json();

        let seq = |message: &Value| message["seq"].as_u64().expect("a number");
        let seqs: Vec<u64> = stored["messages"].as_array().expect("a list").iter().map(seq).collect();
        self.last_seq = seqs.iter().copied().fold(self.last_seq, u64::max);
        seqs
    }
}

/// Returns the idempotency keys of other workloads whose messages were stored twice for a valid reason: so many
/// messages came between the attempts that the topic had evicted the key.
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

/// Whether enough messages lie between two seqs of a topic to evict the key of the first.
fn is_displaced(first: u64, retry_seq: u64) -> bool {
    retry_seq > first + KEPT
}
