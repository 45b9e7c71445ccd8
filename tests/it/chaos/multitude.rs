//! Thousands of topics, most of them quiet. In each round a few get messages or are deleted, and then a reader
//! [visits](super::visit) from an earlier round. One more reader follows all of it, or a whole [crowd] does.
//!
//! A topic is named `many:NUMBER:KIND`, and the policy of its kind says how it loses messages.

use std::time::Duration;

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::crowd;
use super::scene::{Actor, pass};
use super::situation::Situation;
use super::testbed::Testbed;
use super::topics::{position, text};
use super::visit::{GAP_TOPICS_MAX, Published, ROUNDS, Visit};
use super::world::one_of;
use crate::cluster::{wait_until, with_timeout};

/// The kind of each topic, by its number. Neighbours share a page of the table of topics, and a row of the index.
const KINDS: [&str; 8] = ["kept", "last", "kept", "aging", "kept", "last", "doomed", "idle"];

/// What visits read.
pub(super) const SELECTIONS: [&str; 6] = ["*", "kept", "last", "aging", "doomed", "idle"];

const PAUSE: Duration = Duration::from_millis(500);
pub(super) const REQUEST_LINES_MAX: usize = 1000;

/// A round stirs so many new topics, and half of those of the round before.
const STIRRED: usize = 12;
const DELETED_MAX: usize = 3;

/// This round stirs more topics of each kind than a gap can name.
const BUSY_ROUND: u64 = 3;

/// This one adds half as many topics again, which all expire at once. In a large multitude, that merges all earlier tombstones.
const WAVE_ROUND: u64 = 7;
const WAVE: &str = "many:wave-*";

/// After brief faults, all rounds up to the wave may still be to come.
const ROUNDS_TIME_MAX: Duration = Duration::from_secs(5 * 60);

const LAST_TO_EXPIRE: &str = "many:final:aging";

/// What a recent cursor has missed is little, and old enough to expire.
const RECENT_ROUNDS: usize = 6;

pub(super) struct Multitude {
    rounds: Actor<QuietMultitude>,
    followers: Vec<Actor<Visit>>,
}

/// All that it has published.
pub(super) struct QuietMultitude {
    caller: Caller,
    published: Vec<Published>,
    /// The id of the last message of each round.
    cursors: Vec<String>,
}

impl Multitude {
    /// Returns when all topics exist.
    pub(super) async fn start(mut caller: Caller) -> Self {
        let policies = [
            ("kept", json!({ "retention": { "maxMessages": 1_000_000 } })),
            ("last", json!({ "retention": { "maxMessages": 1 } })),
            ("aging", json!({ "retention": { "maxAgeSeconds": 1 } })),
            ("doomed", json!({})),
            ("idle", json!({ "expireAfterSeconds": 1 })),
        ];
        for (kind, mut policy) in policies {
            policy["autoCreate"] = true.into();
            let call = Call::put(&format!("/policies/many:*:{kind}"), &policy);
            with_timeout("a policy is set", caller.insist(&call, &[200, 201])).await;
        }
        let mut all = QuietMultitude { caller, published: Vec::new(), cursors: Vec::new() };
        let cursor = with_timeout("a first message", all.publish(&[ROUNDS.to_owned()], 0)).await;
        let mut followers = vec![Actor::start(|_| Visit::new("*", &cursor).read(all.caller.fork(), u64::MAX))];
        if all.caller.scene.world.crowd {
            followers.extend(crowd::followers(&mut all.caller, &cursor));
        }
        for topics in Vec::from_iter((0..all.caller.scene.world.multitude).map(name)).chunks(REQUEST_LINES_MAX) {
            with_timeout("topics are created", all.publish(topics, 0)).await;
        }
        with_timeout("the first round ends", all.end_round(0)).await;
        Self { rounds: Actor::start(|stop| all.run(stop)), followers }
    }

    /// Ends with a round that no fault and no flood disturbs, so that each world has losses of every kind among quiet topics.
    pub(super) async fn stop(self, testbed: &Testbed) -> QuietMultitude {
        let mut quiet = self.rounds.stop_within(ROUNDS_TIME_MAX, "the rounds end").await;
        for url in testbed.cluster.urls() {
            let has_expired = async || {
                pass(PAUSE / 5).await;
                testbed.topics(&url, WAVE).await.is_empty().then_some(())
            };
            wait_until("the wave of topics expires", has_expired).await;
        }
        with_timeout("the last round", quiet.last_round()).await;
        for follower in self.followers {
            quiet.judge(&follower.stop("a follower of the multitude catches up").await);
        }
        testbed.journal.count_if(testbed.world.crowd, Situation::PatternCrowd);
        quiet
    }
}

impl QuietMultitude {
    /// Visits each selection from before the last round, while little has happened since, and then from the first.
    pub(super) async fn check(mut self) {
        for round in [self.cursors.len() - 2, 0] {
            for kind in SELECTIONS {
                with_timeout("a visit", self.visit(kind, round, u64::MAX)).await;
            }
        }
    }

    async fn run(mut self, stop: CancellationToken) -> Self {
        let (count, mut stirred) = (self.caller.scene.world.multitude, Vec::new());
        for round in (1..).take_while(|round| *round <= WAVE_ROUND || !stop.is_cancelled()) {
            let rng = &mut self.caller.rng;
            let new = if round == BUSY_ROUND { REQUEST_LINES_MAX } else { STIRRED };
            stirred.retain(|_| rng.bool());
            stirred.truncate(STIRRED);
            stirred.extend((0..new).map(|_| name(rng.usize(..count))));
            self.stir(&stirred).await;
            if round == WAVE_ROUND {
                let wave: Vec<String> = (0..count / 2).map(|number| format!("many:wave-{number}:idle")).collect();
                self.stir(&wave).await;
            }
            self.end_round(round).await;
            pass(PAUSE).await;

            let (rng, rounds) = (&mut self.caller.rng, self.cursors.len() - 1);
            let first = if rng.u8(..4) == 0 { 0 } else { rounds.saturating_sub(RECENT_ROUNDS) };
            let (kind, from) = (if rng.bool() { "*" } else { one_of(rng, &SELECTIONS) }, rng.usize(first..rounds));
            self.visit(kind, from, round).await;
        }
        self
    }

    async fn last_round(&mut self) {
        self.end_round(0).await;
        let count = self.caller.scene.world.multitude;
        let stirred: Vec<String> = (0..4 * STIRRED).map(|_| name(self.caller.rng.usize(..count))).collect();
        self.stir(&[&stirred[..], &stirred[..STIRRED], &[LAST_TO_EXPIRE.to_owned()]].concat()).await;
        self.end_round(u64::MAX).await;
        let topic = Call::get(&format!("/topics/{LAST_TO_EXPIRE}"));
        while self.caller.insist(&topic, &[200, 404]).await.json()["messages"] != 0 {
            pass(PAUSE / 5).await;
        }
        self.visit("*", self.cursors.len() - 2, u64::MAX).await;
    }

    /// Publishes to each topic. Then deletes some of the doomed ones, and creates some of those again without a message.
    async fn stir(&mut self, topics: &[String]) {
        for topics in topics.chunks(REQUEST_LINES_MAX) {
            self.publish(topics, 0).await;
        }
        for topic in topics.iter().filter(|topic| topic.ends_with(":doomed")).take(DELETED_MAX) {
            self.caller.insist(&Call::delete(&format!("/topics/{topic}")), &[204, 404]).await;
            if self.caller.rng.bool() {
                self.caller.insist(&Call::post("/topics", &json!({ "name": topic })), &[200, 201]).await;
            }
        }
    }

    async fn end_round(&mut self, round: u64) {
        let cursor = self.publish(&[ROUNDS.to_owned()], round).await;
        self.cursors.push(cursor);
    }

    /// Without keys, which would keep the topics from expiring. Returns the last id.
    async fn publish(&mut self, topics: &[String], value: u64) -> String {
        let lines: Vec<String> =
            topics.iter().map(|topic| format!(r#"{{"topic":"{topic}","value":{value}}}"#)).collect();
        let call = Call::post_as("/messages", "application/x-ndjson", lines.join("\n"));
        let stored = self.caller.insist(&call, &[201]).await.json();
        let id = |message: &Value| text(&message["id"]);
        let mut ids: Vec<String> = stored["messages"].as_array().expect("a list").iter().map(id).collect();
        self.published.extend(ids.iter().map(|id| position(id)).zip(topics.iter().cloned()));
        self.caller.scene.journal.count_acknowledged(topics.len());
        ids.pop().expect("a line")
    }

    /// `from`: the index of a cursor.
    async fn visit(&mut self, kind: &'static str, from: usize, round: u64) {
        let visit = Visit::new(kind, &self.cursors[from]).read(self.caller.fork(), round).await;
        self.judge(&visit);
        let (scene, (newest, _)) = (&self.caller.scene, self.published.last().expect("a message"));
        // A node then looks at the topics that were active, and not at all that match.
        let has_missed_little = 20 * (newest - position(&self.cursors[from])) < scene.world.multitude as u64;
        for topics in visit.gaps() {
            scene.journal.count_if(kind == "*" && has_missed_little, Situation::GapAmongQuietTopics);
            scene.journal.count_if(topics.len() == GAP_TOPICS_MAX, Situation::GapOfTooManyTopics);
            scene.journal.count_if(topics.is_empty(), Situation::GapOfForgottenTopics);
        }
    }

    fn judge(&self, visit: &Visit) {
        let violations = visit.check(&self.published, self.caller.unknown_outcomes == 0);
        violations.into_iter().for_each(|violation| self.caller.scene.journal.breach(Breach::Guarantee(violation)));
    }
}

pub(super) fn name(number: usize) -> String {
    format!("many:{number}:{}", KINDS[number % KINDS.len()])
}
