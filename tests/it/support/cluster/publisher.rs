//! A publisher that keeps publishing through faults: it sends each message to random nodes until one acknowledges it.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::interval;

use super::client::{Client, Message};
use super::wait::{POLL_INTERVAL, with_timeout};

/// Publishes in a background task until it is stopped.
#[derive(Debug)]
pub(crate) struct Publisher {
    nodes: Arc<Mutex<Vec<String>>>,
    stop: watch::Sender<bool>,
    count: watch::Receiver<usize>,
    running: JoinHandle<Vec<Message>>,
}

impl Publisher {
    pub(crate) fn start(client: &Client, nodes: Vec<String>, topic: &str) -> Self {
        let nodes = Arc::new(Mutex::new(nodes));
        let (stop, stopped) = watch::channel(false);
        let (counter, count) = watch::channel(0);
        let running = tokio::spawn(run(client.clone(), Arc::clone(&nodes), topic.to_owned(), stopped, counter));
        Self { nodes, stop, count, running }
    }

    /// Publishes through these nodes from now on.
    pub(crate) fn set_nodes(&self, nodes: Vec<String>) {
        *self.nodes.lock() = nodes;
    }

    /// Waits until `more` further messages are acknowledged.
    pub(crate) async fn wait_for_acks(&mut self, more: usize) {
        let target = *self.count.borrow() + more;
        with_timeout("more messages", self.count.wait_for(|count| *count >= target))
            .await
            .expect("the task is running");
    }

    /// Stops the publishers of a topic. Returns all messages that were acknowledged, in order.
    pub(crate) async fn stop_all(publishers: Vec<Self>) -> Vec<Message> {
        let mut acknowledged = Vec::new();
        for publisher in publishers {
            publisher.stop.send_replace(true);
            acknowledged.extend(with_timeout("the last acknowledgement", publisher.running).await.expect("no panic"));
        }
        acknowledged.sort_by_key(|message| message.seq);
        acknowledged
    }
}

async fn run(
    client: Client,
    nodes: Arc<Mutex<Vec<String>>>,
    topic: String,
    stopped: watch::Receiver<bool>,
    counter: watch::Sender<usize>,
) -> Vec<Message> {
    let mut acknowledged: Vec<Message> = Vec::new();
    while !*stopped.borrow() {
        let key = format!("{:032x}", fastrand::u128(..));
        let value = json!(acknowledged.len());

        let mut attempts = interval(POLL_INTERVAL);
        let message = loop {
            attempts.tick().await;
            let node = fastrand::choice(&*nodes.lock()).cloned().expect("a node");
            let request = client.publish_request(&node, &topic, &value).header("Idempotency-Key", &key);
            match client.try_send(request).await {
                Ok(response) if matches!(response.status, 200 | 201) => {
                    break serde_json::from_value(response.json()).expect("a message");
                }
                Ok(response) => assert!(matches!(response.status, 503 | 504), "{response:?}"),
                // The connection broke, so the message may or may not be stored. The key makes a retry safe.
                Err(_) => {}
            }
        };

        acknowledged.push(message);
        counter.send_modify(|count| *count += 1);
    }
    acknowledged
}
