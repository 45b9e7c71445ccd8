//! Publishers and subscribers that use the Mercure hub during faults, and record what they see.

use fastrand::Rng;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::CancellationToken;

use super::history::{HubHistory, Update};
use super::load::ATTEMPT_TIMEOUT;
use crate::cluster::hub;
use crate::cluster::{Client, POLL_INTERVAL, Subscriber, Subscription, with_timeout};

const PUBLISHERS: usize = 2;

/// Updates per publisher and round (one injected fault).
const UPDATES_MAX: usize = 1_000;

/// Retention limit: large enough for a round, small enough that a long run doesn't fill the disks.
pub(super) const HISTORY_UPDATES: usize = PUBLISHERS * UPDATES_MAX + 1;

/// Updates after which a subscriber moves to another node.
const UPDATES_PER_STREAM: usize = 10;

const LAST: &str = "last";

/// Runs in the background.
pub(super) struct HubLoad {
    publisher: Publisher,
    publishers: JoinSet<Vec<Update>>,
    subscribers: Vec<(String, Subscriber)>,
    stop: CancellationToken,
}

impl HubLoad {
    pub(super) fn start(client: &Client, nodes: &[String], rng: &mut Rng, topic: &str) -> Self {
        // `repl=events` opts in to the broker's control events, so the second one also resumes from their ids.
        let paths = [hub::history_of(topic), format!("{}?match={topic}&last_event_id=earliest&repl=events", hub::PATH)];
        let subscribers = paths.map(|path| {
            let mut subscription = Subscription::new(nodes.iter().map(String::as_str), &path);
            subscription.messages_per_stream = Some(UPDATES_PER_STREAM);
            rng.shuffle(&mut subscription.nodes);
            (path, Subscriber::start(client, subscription))
        });
        let mut publisher =
            || Publisher { client: client.clone(), nodes: nodes.to_vec(), topic: topic.to_owned(), rng: rng.fork() };
        let stop = CancellationToken::new();
        let publishers = (0..PUBLISHERS).map(|number| publisher().run(number, stop.clone())).collect();
        Self { publisher: publisher(), publishers, subscribers: subscribers.into(), stop }
    }

    /// Publishes a last update, and waits until all subscribers and nodes have it.
    pub(super) async fn stop(mut self) -> HubHistory {
        self.stop.cancel();
        let mut history = HubHistory { publishers: self.publishers.join_all().await, ..HubHistory::default() };
        history.publishers.push(vec![self.publisher.publish(LAST.to_owned()).await]);
        // Only a stream shows what the hub of a node stores.
        let Publisher { client, nodes, topic, .. } = &self.publisher;
        let path = hub::history_of(topic);
        let replays = nodes.iter().map(|node| (format!("{node}{path}"), Subscriber::of(client, node, &path)));
        for (name, subscriber) in self.subscribers.into_iter().chain(replays) {
            history.subscribers.insert(name, hub::read_until(&subscriber, LAST).await);
        }
        history
    }
}

struct Publisher {
    client: Client,
    nodes: Vec<String>,
    topic: String,
    rng: Rng,
}

impl Publisher {
    async fn run(mut self, number: usize, stop: CancellationToken) -> Vec<Update> {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut updates = Vec::new();
        while updates.len() < UPDATES_MAX && !stop.is_cancelled() {
            ticks.tick().await;
            updates.push(self.publish(format!("{number}-{}", updates.len())).await);
        }
        updates
    }

    /// Retries on random nodes, with the same idempotency key, until the update is acknowledged.
    async fn publish(&mut self, data: String) -> Update {
        let Self { client, nodes, topic, rng } = self;
        let mut attempts = interval(POLL_INTERVAL);
        let acknowledged = async {
            loop {
                attempts.tick().await;
                let node = rng.choice(&*nodes).expect("a node");
                let request = hub::publish_request(client, node, &[("topic", topic), ("data", &data)]);
                let request = request.header("Idempotency-Key", format!("{topic}-{data}"));
                if let Ok(Ok(response)) = timeout(ATTEMPT_TIMEOUT, client.try_send(request)).await
                    && !matches!(response.status, 503 | 504)
                {
                    return response.expect(200).text;
                }
            }
        };
        Update { id: with_timeout("an acknowledgement of the hub", acknowledged).await, data }
    }
}
