//! Topics that come and go: they are deleted, they expire, or they end because their writer has died.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::scene::{Actor, pass};
use super::testbed::Testbed;
use super::topics;
use crate::cluster::wait_until;

/// Matches the topics that are deleted.
pub(super) const DOOMED: &str = "doomed:*";

const PAUSE: Duration = Duration::from_millis(300);

/// For how many turns a topic lives before it is deleted.
const LIFE_TURNS: usize = 3;

/// In one of so many turns, a writer abandons a topic.
const ABANDONED_ONE_IN: usize = 10;

pub(super) struct Churn(Actor<Record>);

#[derive(Default)]
struct Record {
    deleted: Deletions,
    abandoned: Vec<String>,
}

/// When each topic was deleted. Only those that no request with an unknown outcome can bring back.
pub(super) type Deletions = BTreeMap<String, Instant>;

impl Churn {
    pub(super) fn start(caller: Caller) -> Self {
        Self(Actor::start(|stop| churn(caller, stop)))
    }

    /// Waits until all topics have expired or ended, on all nodes.
    pub(super) async fn stop(self, testbed: &Testbed) -> Deletions {
        let Record { deleted, abandoned } = self.0.stop("the last deletion").await;
        let (client, urls) = (&testbed.cluster.client, testbed.cluster.urls());
        for url in &urls {
            let is_empty = async || testbed.topics(url, "expiring:*").await.is_empty().then_some(());
            wait_until("idle topics expire", is_empty).await;
        }
        for topic in abandoned {
            let mut histories = Vec::new();
            for url in &urls {
                let has_end = |history: &Vec<Value>| history.iter().any(|message| message["end"] == true);
                let history = async || client.history(url, &topic).await.filter(has_end);
                histories.push(wait_until("an abandoned topic ends", history).await);
            }
            let ends = histories[0].iter().filter(|message| message["headers"]["repl.end"] == "idle").count();
            if ends != 1 || histories.iter().any(|history| *history != histories[0]) {
                testbed.journal.breach(Breach::WrongEnd { topic });
            }
        }
        deleted
    }
}

async fn churn(mut caller: Caller, stop: CancellationToken) -> Record {
    let (mut record, mut doomed) = (Record::default(), VecDeque::new());
    let publish = |topic: &str, end: bool| Call::post(&format!("/topics/{topic}"), &json!({ "value": 1, "end": end }));
    for number in (0_usize..).take_while(|_| !stop.is_cancelled()) {
        let (topic, unknown_outcomes) = (format!("doomed:{number}"), caller.unknown_outcomes);
        topics::create(&mut caller, &topic, None).await;
        doomed.push_back((topic.clone(), caller.unknown_outcomes == unknown_outcomes));
        caller.insist(&publish(&topic, false), &[201]).await;
        if doomed.len() > LIFE_TURNS
            && let Some((topic, is_certain)) = doomed.pop_front()
        {
            caller.insist(&Call::delete(&format!("/topics/{topic}")), &[204, 404]).await;
            record.deleted.extend(is_certain.then(|| (topic, Instant::now())));
        }

        let policy = json!({ "autoCreate": true, "expireAfterSeconds": caller.rng.u64(1..4) });
        caller.insist(&Call::put("/policies/expiring:*", &policy), &[200, 201]).await;
        caller.insist(&publish(&format!("expiring:{number}"), true), &[201, 409]).await;

        if number.is_multiple_of(ABANDONED_ONE_IN) {
            let topic = format!("abandoned:{number}");
            caller.insist(&Call::post("/topics", &json!({ "name": topic, "endAfterSeconds": 1 })), &[200, 201]).await;
            // On a busy machine the end may come first.
            caller.insist(&publish(&topic, false), &[201, 409]).await;
            record.abandoned.push(topic);
        }
        pass(PAUSE).await;
    }
    record
}
