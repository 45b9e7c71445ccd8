//! Workload: publishers and subscribers of the Mercure hub.

use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::{Request, WorkloadClient};
use super::event_source::EventSource;
use super::history::{HubHistory, Update};
use super::worker::Worker;
use crate::support::cluster::{hub, with_timeout};

const PUBLISHERS: usize = 2;

/// The pause between two updates of a publisher.
const PAUSE: Duration = Duration::from_millis(200);

/// A subscriber reconnects to another node after this many updates.
const UPDATES_PER_STREAM: usize = 10;

const TOPIC: &str = "chaos";
const LAST: &str = "last";

pub(super) struct Hub {
    client: WorkloadClient,
    publishers: Vec<Worker<Vec<Update>>>,
    subscribers: Vec<(String, Worker<Vec<Update>>)>,
}

impl Hub {
    pub(super) fn start(mut client: WorkloadClient) -> Self {
        // `repl=events` opts in to the broker's control events, so the second subscriber also resumes from their ids.
        let paths = [hub::history_of(TOPIC), format!("{}?match={TOPIC}&last_event_id=earliest&repl=events", hub::PATH)];
        let subscribers = paths.map(|path| {
            let subscriber = subscribe(client.fork(), &path, UPDATES_PER_STREAM);
            (path, subscriber)
        });

        let start = |number| Worker::start(|stop| publish_until(client.fork(), number, stop));
        Self { publishers: (0..PUBLISHERS).map(start).collect(), subscribers: subscribers.into(), client }
    }

    /// Publishes a last update, and waits until all subscribers and nodes have it.
    pub(super) async fn stop(mut self) -> HubHistory {
        let mut history = HubHistory::default();
        for publisher in self.publishers {
            history.publishers.push(publisher.stop("an acknowledgement of the hub").await);
        }

        let last = with_timeout("the last update", publish(&mut self.client, LAST.to_owned())).await;
        history.publishers.push(vec![last]);

        // The hub has no API that lists stored updates, so each node's updates are read through a stream.
        for node in self.client.context.nodes.clone() {
            let mut client = self.client.fork();
            client.context.nodes = vec![node.clone()];
            self.subscribers.push((node, subscribe(client, &hub::history_of(TOPIC), usize::MAX)));
        }

        for (name, subscriber) in self.subscribers {
            let updates = subscriber.stop(&format!("{name} has the last update of the hub")).await;
            history.subscribers.insert(name, updates);
        }
        history
    }
}

/// Starts a subscriber that reads until it has the last update.
fn subscribe(mut client: WorkloadClient, path: &str, updates_per_stream: usize) -> Worker<Vec<Update>> {
    client.token = None;
    let mut source = EventSource::new(client, path);
    Worker::start(|_| async move {
        let mut updates: Vec<Update> = Vec::new();
        while updates.last().is_none_or(|update| update.data != LAST) {
            let event = source.next().await.expect("the hub takes anonymous subscribers");
            if event.kind == "message" {
                updates.push(Update { id: event.id, data: event.data });
                if updates.len().is_multiple_of(updates_per_stream) {
                    source.disconnect();
                }
            }
        }
        updates
    })
}

async fn publish_until(mut client: WorkloadClient, number: usize, stop: CancellationToken) -> Vec<Update> {
    let mut updates = Vec::new();
    while stop.run_until_cancelled(sleep(PAUSE)).await.is_some() {
        updates.push(publish(&mut client, format!("{number}-{}", updates.len())).await);
    }
    updates
}

async fn publish(client: &mut WorkloadClient, data: String) -> Update {
    client.token = Some(hub::token());
    let request =
        Request::post_with_type(hub::PATH, "application/x-www-form-urlencoded", format!("topic={TOPIC}&data={data}"));
    let response = client.retry_until_status(&request.header("idempotency-key", &data), &[200]).await;
    Update { id: response.text, data }
}
