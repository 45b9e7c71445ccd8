//! The topics whose messages the checker follows.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::history::Message;
use super::situation::Situation;
use super::world::{Retention, World};
use crate::cluster;

/// Matches all of them.
pub(super) const PATTERN: &str = "chaos:*";

/// No message of a world is larger.
pub(super) const MESSAGE_BYTES_MAX: u64 = 8 * 1024;

#[derive(Clone, Debug)]
pub(super) struct Topics {
    /// Without eviction.
    pub(super) unbounded: Vec<String>,
    pub(super) bounded: Vec<(String, Retention)>,
}

impl Topics {
    pub(super) fn of(world: &World) -> Self {
        let named = |(number, retention): (usize, &Retention)| (format!("chaos:bounded-{number}"), *retention);
        let unbounded = (0..2).map(|number| format!("chaos:{number}")).collect();
        Self { unbounded, bounded: world.retentions.iter().enumerate().map(named).collect() }
    }

    /// The bounded ones first.
    pub(super) fn all(&self) -> Vec<String> {
        self.bounded.iter().map(|(name, _)| name).chain(&self.unbounded).cloned().collect()
    }

    pub(super) fn bounded_names(&self) -> BTreeSet<String> {
        self.bounded.iter().map(|(name, _)| name.clone()).collect()
    }

    pub(super) fn retention(&self, topic: &str) -> Option<Retention> {
        self.bounded.iter().find_map(|(name, retention)| (name == topic).then_some(*retention))
    }

    pub(super) async fn create(&self, caller: &mut Caller) {
        for topic in self.all() {
            create(caller, &topic, self.retention(&topic)).await;
        }
    }

    /// Each topic keeps what its retention allows, no more and no less. Call it when all have aged and nothing is published.
    pub(super) async fn check_retention(&self, caller: &mut Caller) {
        for (name, retention) in &self.bounded {
            let topic = caller.insist(&Call::get(&format!("/topics/{name}")), &[200]).await.json();
            let [messages, bytes, next] = ["messages", "bytes", "nextSeq"].map(|field| topic[field].as_u64().unwrap());
            let is_right = match *retention {
                Retention::Messages(max) => messages == max.min(next - 1),
                Retention::Bytes(max) => bytes <= max && (messages == next - 1 || bytes + MESSAGE_BYTES_MAX > max),
                Retention::Seconds(_) => messages == 0,
            };
            if !is_right {
                caller.scene.journal.breach(Breach::WrongRetention { topic: topic.to_string() });
            }
        }
    }
}

/// Creates a topic that evicts by this limit alone, or never.
pub(super) async fn create(caller: &mut Caller, name: &str, retention: Option<Retention>) {
    let mut limits = json!({ "maxMessages": 1_000_000, "maxBytes": 1 << 30 });
    match retention {
        Some(Retention::Messages(max)) => limits["maxMessages"] = max.into(),
        Some(Retention::Bytes(max)) => limits["maxBytes"] = max.into(),
        Some(Retention::Seconds(max)) => limits["maxAgeSeconds"] = max.into(),
        None => {}
    }
    caller.insist(&Call::post("/topics", &json!({ "name": name, "retention": limits })), &[200, 201]).await;
}

/// Lowers the limit of a topic by thousands of messages, which nodes then evict by the sums of whole blocks.
pub(super) async fn evict_in_blocks(caller: &mut Caller) {
    // With its empty headers.
    const MESSAGE_BYTES: usize = "1{}".len();
    create(caller, "long", None).await;
    let lines = vec![r#"{"value":1}"#; 1000].join("\n");
    for _ in 0..7 {
        caller.insist(&Call::post_as("/topics/long", "application/x-ndjson", lines.clone()), &[201]).await;
    }
    let kept = caller.rng.usize(..2500);
    let change = Call::patch("/topics/long", &json!({ "retention": { "maxBytes": (kept + 1) * MESSAGE_BYTES - 1 } }));
    let topic = caller.insist(&change, &[200]).await.json();
    if topic["messages"] != kept || topic["bytes"] != kept * MESSAGE_BYTES {
        caller.scene.journal.breach(Breach::WrongRetention { topic: topic.to_string() });
    }
    caller.scene.journal.count(Situation::EvictionInBlocks);
}

/// Converts a message for the checker.
pub(super) fn to_history(message: &cluster::Message) -> Message {
    let cluster::Message { id, topic, seq, value, .. } = message;
    Message { topic: topic.clone(), id: id.clone(), position: position(id), seq: *seq, key: text(&value["key"]) }
}

/// Ids are opaque to clients, but the checker needs the position in them.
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
