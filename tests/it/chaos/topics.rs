//! The topics whose messages the checker follows.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::client::{Request, WorkloadClient};
use super::coverage::CoveragePoint;
use super::history::Message;
use super::scenario::{Retention, Scenario};
use super::violation::Violation;
use crate::support::cluster;

/// Matches all topics of [`Topics`].
pub(super) const PATTERN: &str = "chaos:*";

/// An upper bound on the size of any message of a scenario.
pub(super) const MESSAGE_BYTES_MAX: u64 = 8 * 1024;

#[derive(Clone, Debug)]
pub(super) struct Topics {
    /// The topics that never evict.
    pub(super) unbounded: Vec<String>,
    pub(super) bounded: Vec<(String, Retention)>,
}

impl Topics {
    pub(super) fn of(scenario: &Scenario) -> Self {
        let named = |(number, retention): (usize, &Retention)| (format!("chaos:bounded-{number}"), *retention);
        let unbounded = (0..2).map(|number| format!("chaos:{number}")).collect();
        Self { unbounded, bounded: scenario.retentions.iter().enumerate().map(named).collect() }
    }

    /// All topics, with the bounded ones first.
    pub(super) fn all(&self) -> Vec<String> {
        self.bounded.iter().map(|(name, _)| name).chain(&self.unbounded).cloned().collect()
    }

    pub(super) fn bounded_names(&self) -> BTreeSet<String> {
        self.bounded.iter().map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn retention(&self, topic: &str) -> Option<Retention> {
        self.bounded.iter().find_map(|(name, retention)| (name == topic).then_some(*retention))
    }

    pub(super) async fn create(&self, client: &mut WorkloadClient) {
        for topic in self.all() {
            create(client, &topic, self.retention(&topic)).await;
        }
    }

    /// Checks that each topic keeps exactly what its retention allows. Call it after publishing has stopped and old
    /// messages have expired.
    pub(super) async fn check_retention(&self, client: &mut WorkloadClient) {
        for (name, retention) in &self.bounded {
            let topic = client.retry_until_status(&Request::get(&format!("/topics/{name}")), &[200]).await.json();
            let [messages, bytes, next] = ["messages", "bytes", "nextSeq"].map(|field| topic[field].as_u64().unwrap());
            let is_right = match *retention {
                Retention::Messages(max) => messages == max.min(next - 1),
                Retention::Bytes(max) => bytes <= max && (messages == next - 1 || bytes + MESSAGE_BYTES_MAX > max),
                Retention::Seconds(_) => messages == 0,
            };
            if !is_right {
                client.context.recorder.report(Violation::WrongRetention { topic: topic.to_string() });
            }
        }
    }
}

/// Creates a topic that evicts by this limit only, or never.
pub(super) async fn create(client: &mut WorkloadClient, name: &str, retention: Option<Retention>) {
    let mut limits = json!({ "maxMessages": 1_000_000, "maxBytes": 1 << 30 });
    match retention {
        Some(Retention::Messages(max)) => limits["maxMessages"] = max.into(),
        Some(Retention::Bytes(max)) => limits["maxBytes"] = max.into(),
        Some(Retention::Seconds(max)) => limits["maxAgeSeconds"] = max.into(),
        None => {}
    }

    let request = Request::post("/topics", &json!({ "name": name, "retention": limits }));
    client.retry_until_status(&request, &[200, 201]).await;
}

/// Lowers the retention limit of a topic by thousands of messages. Nodes evict that many messages in whole blocks,
/// which is a different code path from evicting one at a time.
pub(super) async fn evict_in_blocks(client: &mut WorkloadClient) {
    // The size of a message includes its empty headers.
    const MESSAGE_BYTES: usize = "1{}".len();

    create(client, "long", None).await;
    let lines = vec![r#"{"value":1}"#; 1000].join("\n");
    let publish = Request::post_with_type("/topics/long", "application/x-ndjson", lines);
    for _ in 0..7 {
        client.retry_until_status(&publish, &[201]).await;
    }

    let kept = client.rng.usize(..2500);
    let change =
        Request::patch("/topics/long", &json!({ "retention": { "maxBytes": (kept + 1) * MESSAGE_BYTES - 1 } }));
    let topic = client.retry_until_status(&change, &[200]).await.json();
    if topic["messages"] != kept || topic["bytes"] != kept * MESSAGE_BYTES {
        client.context.recorder.report(Violation::WrongRetention { topic: topic.to_string() });
    }
    client.context.recorder.cover(CoveragePoint::EvictionInBlocks);
}

/// Converts a message for the checker.
pub(super) fn to_history(message: &cluster::Message) -> Message {
    let cluster::Message { id, topic, seq, value, .. } = message;
    Message { topic: topic.clone(), id: id.clone(), position: position(id), seq: *seq, key: text(&value["key"]) }
}

/// Extracts the position from an id. Ids are opaque to clients, but the checker needs the order.
pub(super) fn position(id: &str) -> u64 {
    id.rsplit_once('-').and_then(|(_, number)| number.parse().ok()).expect("an id")
}

#[track_caller]
pub(super) fn text(value: &Value) -> String {
    value.as_str().expect("a string").to_owned()
}

#[track_caller]
pub(super) fn texts<T: FromIterator<String>>(list: &Value) -> T {
    list.as_array().expect("a list").iter().map(text).collect()
}
