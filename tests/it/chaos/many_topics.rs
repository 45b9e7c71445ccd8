//! Workload: thousands of topics, most of them idle. In each round a few get messages or are deleted, and then a
//! [pattern reader](super::pattern_reader) resumes from an earlier round. One more reader, or [many](pattern_fanout),
//! subscribe throughout.
//!
//! A topic is named `many:NUMBER:KIND`, and the policy for its kind determines how it loses messages.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::{Request, WorkloadClient};
use super::coverage::CoveragePoint;
use super::pattern_fanout;
use super::pattern_reader::{GAP_TOPICS_MAX, PatternReader, Published, ROUNDS};
use super::scenario::one_of;
use super::testbed::Testbed;
use super::topics::{position, text};
use super::violation::Violation;
use super::worker::Worker;
use crate::support::cluster::{wait_until, with_timeout};

/// The kinds of topics, which are assigned in turn by topic number. The kinds alternate so that they are mixed within
/// each of the node's internal pages of topics.
const KINDS: [&str; 8] = ["kept", "last", "kept", "aging", "kept", "last", "deleted", "idle"];

/// The kinds that readers select.
pub(super) const SELECTIONS: [&str; 6] = ["*", "kept", "last", "aging", "deleted", "idle"];

const PAUSE: Duration = Duration::from_millis(500);
pub(super) const REQUEST_LINES_MAX: usize = 1000;

/// A round updates this many new topics, and half of those that the previous round updated.
const UPDATED: usize = 12;
const DELETED_MAX: usize = 3;

/// The number of the round that updates more topics of each kind than a gap event can list.
const BUSY_ROUND: u64 = 3;

/// The number of the round that adds a wave of 50% more topics, which all expire at once. With 24,000 topics, these are
/// so many deletions that the nodes forget the names of all topics that were deleted earlier.
const WAVE_ROUND: u64 = 7;
const WAVE: &str = "many:wave-*";

/// How long the workload may take to stop. If the faults were short, it may still have to run all rounds up to
/// [`WAVE_ROUND`].
const ROUNDS_TIME_MAX: Duration = Duration::from_secs(5 * 60);

const LAST_TO_EXPIRE: &str = "many:final:aging";

/// How many rounds back a recent cursor is. A reader that resumes from there has missed few messages, but some of them
/// have already expired.
const RECENT_ROUNDS: usize = 6;

pub(super) struct ManyTopicsWorkload {
    rounds: Worker<RoundWriter>,
    readers: Vec<Worker<PatternReader>>,
}

/// Publishes the rounds, and remembers every message.
pub(super) struct RoundWriter {
    client: WorkloadClient,
    published: Vec<Published>,
    /// The id of the last message of each round.
    cursors: Vec<String>,
}

impl ManyTopicsWorkload {
    /// Starts the workload, and returns once all its topics exist.
    pub(super) async fn start(mut client: WorkloadClient) -> Self {
        let policies = [
            ("kept", json!({ "retention": { "maxMessages": 1_000_000 } })),
            ("last", json!({ "retention": { "maxMessages": 1 } })),
            ("aging", json!({ "retention": { "maxAgeSeconds": 1 } })),
            ("deleted", json!({})),
            ("idle", json!({ "expireAfterSeconds": 1 })),
        ];
        for (kind, mut policy) in policies {
            policy["autoCreate"] = true.into();
            let request = Request::put(&format!("/policies/many:*:{kind}"), &policy);
            with_timeout("a policy is set", client.retry_until_status(&request, &[200, 201])).await;
        }

        let mut writer = RoundWriter { client, published: Vec::new(), cursors: Vec::new() };
        let cursor = with_timeout("a first message", writer.publish(&[ROUNDS.to_owned()], 0)).await;
        let mut readers =
            vec![Worker::start(|_| PatternReader::new("*", &cursor).read(writer.client.fork(), u64::MAX))];
        if writer.client.context.scenario.pattern_fanout {
            readers.extend(pattern_fanout::readers(&mut writer.client, &cursor));
        }

        let names: Vec<String> = (0..writer.client.context.scenario.extra_topics).map(name).collect();
        for topics in names.chunks(REQUEST_LINES_MAX) {
            with_timeout("topics are created", writer.publish(topics, 0)).await;
        }
        with_timeout("the first round ends", writer.end_round(0)).await;

        Self { rounds: Worker::start(|stop| writer.run(stop)), readers }
    }

    /// Stops the workload after one more round without faults or floods. That round ensures that in every scenario,
    /// messages are lost in each possible way while most topics are idle.
    pub(super) async fn stop(self, testbed: &Testbed) -> RoundWriter {
        let mut writer = self.rounds.stop_within(ROUNDS_TIME_MAX, "the rounds end").await;
        for url in testbed.cluster.urls() {
            let has_expired = async || {
                sleep(PAUSE / 5).await;
                testbed.topics(&url, WAVE).await.is_empty().then_some(())
            };
            wait_until("the wave of topics expires", has_expired).await;
        }

        with_timeout("the last round", writer.last_round()).await;
        for reader in self.readers {
            writer.check_reader(&reader.stop("a pattern reader catches up").await);
        }
        testbed.recorder.cover_if(testbed.scenario.pattern_fanout, CoveragePoint::PatternFanout);
        writer
    }
}

impl RoundWriter {
    /// Checks two resumes for each of [`SELECTIONS`]: one from just before the last round, which has missed few
    /// messages, and one from the first round.
    pub(super) async fn check(mut self) {
        for round in [self.cursors.len() - 2, 0] {
            for kind in SELECTIONS {
                with_timeout("a pattern reader resumes", self.resume(kind, round, u64::MAX)).await;
            }
        }
    }

    async fn run(mut self, stop: CancellationToken) -> Self {
        let count = self.client.context.scenario.extra_topics;
        let mut updated = Vec::new();
        for round in (1..).take_while(|round| *round <= WAVE_ROUND || !stop.is_cancelled()) {
            let rng = &mut self.client.rng;
            let new = if round == BUSY_ROUND { REQUEST_LINES_MAX } else { UPDATED };
            updated.retain(|_| rng.bool());
            updated.truncate(UPDATED);
            updated.extend((0..new).map(|_| name(rng.usize(..count))));
            self.update(&updated).await;

            if round == WAVE_ROUND {
                let wave: Vec<String> = (0..count / 2).map(|number| format!("many:wave-{number}:idle")).collect();
                self.update(&wave).await;
            }

            self.end_round(round).await;
            sleep(PAUSE).await;

            // Resume from a recent round, and sometimes from any round.
            let rng = &mut self.client.rng;
            let rounds = self.cursors.len() - 1;
            let first = if rng.u8(..4) == 0 { 0 } else { rounds.saturating_sub(RECENT_ROUNDS) };
            let kind = if rng.bool() { "*" } else { one_of(rng, &SELECTIONS) };
            let from = rng.usize(first..rounds);
            self.resume(kind, from, round).await;
        }
        self
    }

    async fn last_round(&mut self) {
        self.end_round(0).await;
        let count = self.client.context.scenario.extra_topics;
        let updated: Vec<String> = (0..4 * UPDATED).map(|_| name(self.client.rng.usize(..count))).collect();
        self.update(&[&updated[..], &updated[..UPDATED], &[LAST_TO_EXPIRE.to_owned()]].concat()).await;
        self.end_round(u64::MAX).await;

        let topic = Request::get(&format!("/topics/{LAST_TO_EXPIRE}"));
        while self.client.retry_until_status(&topic, &[200, 404]).await.json()["messages"] != 0 {
            sleep(PAUSE / 5).await;
        }

        self.resume("*", self.cursors.len() - 2, u64::MAX).await;
    }

    /// Publishes to each topic. Then deletes some topics of the kind `deleted`, and recreates some of those without a
    /// message.
    async fn update(&mut self, topics: &[String]) {
        for topics in topics.chunks(REQUEST_LINES_MAX) {
            self.publish(topics, 0).await;
        }

        for topic in topics.iter().filter(|topic| topic.ends_with(":deleted")).take(DELETED_MAX) {
            self.client.retry_until_status(&Request::delete(&format!("/topics/{topic}")), &[204, 404]).await;
            if self.client.rng.bool() {
                self.client.retry_until_status(&Request::post("/topics", &json!({ "name": topic })), &[200, 201]).await;
            }
        }
    }

    async fn end_round(&mut self, round: u64) {
        let cursor = self.publish(&[ROUNDS.to_owned()], round).await;
        self.cursors.push(cursor);
    }

    /// Publishes without idempotency keys, which would keep the topics from expiring. Returns the last id.
    async fn publish(&mut self, topics: &[String], value: u64) -> String {
        let lines: Vec<String> =
            topics.iter().map(|topic| format!(r#"{{"topic":"{topic}","value":{value}}}"#)).collect();
        let request = Request::post_with_type("/messages", "application/x-ndjson", lines.join("\n"));
        let stored = self.client.retry_until_status(&request, &[201]).await.json();

        let id = |message: &Value| text(&message["id"]);
        let mut ids: Vec<String> = stored["messages"].as_array().expect("a list").iter().map(id).collect();
        self.published.extend(ids.iter().map(|id| position(id)).zip(topics.iter().cloned()));
        self.client.context.recorder.count_acknowledged(topics.len());
        ids.pop().expect("a line")
    }

    /// Resumes from the cursor with the index `from`, reads to the end of `round`, and checks the result.
    async fn resume(&mut self, kind: &'static str, from: usize, round: u64) {
        let reader = PatternReader::new(kind, &self.cursors[from]).read(self.client.fork(), round).await;
        self.check_reader(&reader);

        let context = &self.client.context;
        let (newest, _) = self.published.last().expect("a message");
        // If a reader has missed little, a node examines only the recently active topics, not all that match.
        let has_missed_little = 20 * (newest - position(&self.cursors[from])) < context.scenario.extra_topics as u64;
        for topics in reader.gaps() {
            context.recorder.cover_if(kind == "*" && has_missed_little, CoveragePoint::GapAmongIdleTopics);
            context.recorder.cover_if(topics.len() == GAP_TOPICS_MAX, CoveragePoint::GapOfTooManyTopics);
            context.recorder.cover_if(topics.is_empty(), CoveragePoint::GapOfForgottenTopics);
        }
    }

    fn check_reader(&self, reader: &PatternReader) {
        for anomaly in reader.check(&self.published, self.client.unknown_outcomes == 0) {
            self.client.context.recorder.report(Violation::Anomaly(anomaly));
        }
    }
}

pub(super) fn name(number: usize) -> String {
    format!("many:{number}:{}", KINDS[number % KINDS.len()])
}
