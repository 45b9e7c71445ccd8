//! Workload: topic churn. Topics are deleted, expire, or end because their writer has abandoned them.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::{Request, WorkloadClient};
use super::testbed::Testbed;
use super::topics;
use super::violation::Violation;
use super::worker::Worker;
use crate::support::cluster::wait_until;

/// Matches the topics that are deleted.
pub(super) const DELETED_PATTERN: &str = "deleted:*";

const PAUSE: Duration = Duration::from_millis(300);

/// How many iterations a topic exists before it is deleted.
const LIFETIME_ITERATIONS: usize = 3;

/// A writer abandons a topic in one of this many iterations.
const ABANDONED_ONE_IN: usize = 10;

pub(super) struct Churn(Worker<Record>);

#[derive(Default)]
struct Record {
    deleted: Deletions,
    abandoned: Vec<String>,
}

/// When each topic was deleted. A topic is left out if a request with an unknown outcome could still create it again.
pub(super) type Deletions = BTreeMap<String, Instant>;

impl Churn {
    pub(super) fn start(client: WorkloadClient) -> Self {
        Self(Worker::start(|stop| churn(client, stop)))
    }

    /// Stops the workload, and waits until all its topics have expired or ended on all nodes.
    pub(super) async fn stop(self, testbed: &Testbed) -> Deletions {
        let Record { deleted, abandoned } = self.0.stop("the last deletion").await;
        let client = &testbed.cluster.client;
        let urls = testbed.cluster.urls();

        for url in &urls {
            let is_empty = async || testbed.topics(url, "expiring:*").await.is_empty().then_some(());
            wait_until("idle topics expire", is_empty).await;
        }

        // Each abandoned topic must end exactly once, and in the same way on all nodes.
        for topic in abandoned {
            let mut histories = Vec::new();
            for url in &urls {
                let has_end = |history: &Vec<Value>| history.iter().any(|message| message["end"] == true);
                let history = async || client.history(url, &topic).await.filter(has_end);
                histories.push(wait_until("an abandoned topic ends", history).await);
            }

            let ends = histories[0].iter().filter(|message| message["headers"]["repl.end"] == "idle").count();
            if ends != 1 || histories.iter().any(|history| *history != histories[0]) {
                testbed.recorder.report(Violation::WrongEnd { topic });
            }
        }
        deleted
    }
}

async fn churn(mut client: WorkloadClient, stop: CancellationToken) -> Record {
    let mut record = Record::default();
    let mut to_delete = VecDeque::new();
    let publish =
        |topic: &str, end: bool| Request::post(&format!("/topics/{topic}"), &json!({ "value": 1, "end": end }));

    for number in (0_usize..).take_while(|_| !stop.is_cancelled()) {
        let topic = format!("deleted:{number}");
        let unknown_outcomes = client.unknown_outcomes;
        topics::create(&mut client, &topic, None).await;
        to_delete.push_back((topic.clone(), client.unknown_outcomes == unknown_outcomes));
        client.retry_until_status(&publish(&topic, false), &[201]).await;
        if to_delete.len() > LIFETIME_ITERATIONS
            && let Some((topic, is_certain)) = to_delete.pop_front()
        {
            client.retry_until_status(&Request::delete(&format!("/topics/{topic}")), &[204, 404]).await;
            if is_certain {
                record.deleted.insert(topic, Instant::now());
            }
        }

        let policy = json!({ "autoCreate": true, "expireAfterSeconds": client.rng.u64(1..4) });
        client.retry_until_status(&Request::put("/policies/expiring:*", &policy), &[200, 201]).await;
        client.retry_until_status(&publish(&format!("expiring:{number}"), true), &[201, 409]).await;

        if number.is_multiple_of(ABANDONED_ONE_IN) {
            let topic = format!("abandoned:{number}");
            let create = Request::post("/topics", &json!({ "name": topic, "endAfterSeconds": 1 }));
            client.retry_until_status(&create, &[200, 201]).await;
            // On a busy machine, the topic may be closed as abandoned before this publish arrives, which results in
            // 409.
            client.retry_until_status(&publish(&topic, false), &[201, 409]).await;
            record.abandoned.push(topic);
        }

        sleep(PAUSE).await;
    }
    record
}
