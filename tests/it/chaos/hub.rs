//! Publishers and subscribers of the Mercure hub.

use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::caller::{Call, Caller};
use super::event_source::EventSource;
use super::history::{HubHistory, Update};
use super::scene::{Actor, pass};
use crate::cluster::{hub, with_timeout};

const PUBLISHERS: usize = 2;

/// Between two updates of a publisher.
const PAUSE: Duration = Duration::from_millis(200);

/// Updates after which a subscriber moves to another node.
const UPDATES_PER_STREAM: usize = 10;

const TOPIC: &str = "chaos";
const LAST: &str = "last";

pub(super) struct Hub {
    caller: Caller,
    publishers: Vec<Actor<Vec<Update>>>,
    subscribers: Vec<(String, Actor<Vec<Update>>)>,
}

impl Hub {
    pub(super) fn start(mut caller: Caller) -> Self {
        // `repl=events` opts in to the broker's control events, so the second one also resumes from their ids.
        let paths = [hub::history_of(TOPIC), format!("{}?match={TOPIC}&last_event_id=earliest&repl=events", hub::PATH)];
        let subscribers = paths.map(|path| {
            let subscriber = subscribe(caller.fork(), &path, UPDATES_PER_STREAM);
            (path, subscriber)
        });
        let start = |number| Actor::start(|stop| publish_until(caller.fork(), number, stop));
        Self { publishers: (0..PUBLISHERS).map(start).collect(), subscribers: subscribers.into(), caller }
    }

    /// Publishes a last update, and waits until all subscribers and nodes have it.
    pub(super) async fn stop(mut self) -> HubHistory {
        let mut history = HubHistory::default();
        for publisher in self.publishers {
            history.publishers.push(publisher.stop("an acknowledgement of the hub").await);
        }
        let last = with_timeout("the last update", publish(&mut self.caller, LAST.to_owned())).await;
        history.publishers.push(vec![last]);
        // Only a stream shows what the hub of a node stores.
        for node in self.caller.scene.nodes.clone() {
            let mut caller = self.caller.fork();
            caller.scene.nodes = vec![node.clone()];
            self.subscribers.push((node, subscribe(caller, &hub::history_of(TOPIC), usize::MAX)));
        }
        for (name, subscriber) in self.subscribers {
            let updates = subscriber.stop(&format!("{name} has the last update of the hub")).await;
            history.subscribers.insert(name, updates);
        }
        history
    }
}

/// Ends with the last update.
fn subscribe(mut caller: Caller, path: &str, updates_per_stream: usize) -> Actor<Vec<Update>> {
    caller.token = None;
    let mut source = EventSource::new(caller, path);
    Actor::start(|_| async move {
        let mut updates: Vec<Update> = Vec::new();
        while updates.last().is_none_or(|update| update.data != LAST) {
            let event = source.next().await.expect("the hub takes anonymous subscribers");
            if event.kind == "message" {
                updates.push(Update { id: event.id, data: event.data });
                if updates.len().is_multiple_of(updates_per_stream) {
                    source.leave();
                }
            }
        }
        updates
    })
}

async fn publish_until(mut caller: Caller, number: usize, stop: CancellationToken) -> Vec<Update> {
    let mut updates = Vec::new();
    while stop.run_until_cancelled(pass(PAUSE)).await.is_some() {
        updates.push(publish(&mut caller, format!("{number}-{}", updates.len())).await);
    }
    updates
}

async fn publish(caller: &mut Caller, data: String) -> Update {
    caller.token = Some(hub::token());
    let call = Call::post_as(hub::PATH, "application/x-www-form-urlencoded", format!("topic={TOPIC}&data={data}"));
    Update { id: caller.insist(&call.header("idempotency-key", &data), &[200]).await.text, data }
}
