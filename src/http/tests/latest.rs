//! Streams of the latest values.

use std::collections::BTreeMap;
use std::ops::Range;

use futures_util::FutureExt;
use serde_json::json;
use tokio::time::{advance, pause, resume};

use super::*;
use crate::domain::TopicName;
use crate::state::{Command, TOMBSTONES_MAX};

/// A client that keeps the latest value of each topic, as protocol.md describes it.
struct Reader<'a> {
    api: &'a Api,
    body: Body,
    unread: String,
    id: String,
    values: BTreeMap<String, u64>,
    /// The topics that weren't sent again since `repl.reset`.
    unconfirmed: Vec<String>,
}

impl<'a> Reader<'a> {
    fn new(api: &'a Api) -> Self {
        let (unread, id) = Default::default();
        Self { api, body: Body::empty(), unread, id, values: BTreeMap::new(), unconfirmed: Vec::new() }
    }

    async fn connect(&mut self) {
        let after = if self.id.is_empty() { "now" } else { &self.id };
        let path = format!("/sse?match=c:*&topic=named&tail=latest&after={after}");
        self.body = self.api.get_raw(&path, None).await.into_body();
        self.unread.clear();
    }

    /// Handles the next event, and describes it.
    async fn next(&mut self) -> String {
        while !self.unread.contains("\n\n") {
            self.unread += &next(&mut self.body).await;
        }
        let event: String = self.unread.drain(..self.unread.find("\n\n").expect("an event") + 2).collect();
        let field = |name| event.lines().find_map(|line| line.strip_prefix(name));
        let data: Value = serde_json::from_str(field("data: ").expect("data")).expect("JSON");
        let topic = data["topic"].as_str().unwrap_or_default().to_owned();
        field("id: ").expect("an id").clone_into(&mut self.id);

        match field("event: ") {
            None => {
                let value = data["value"].as_u64().expect("a number");
                let before = self.values.insert(topic.clone(), value);
                assert!(before <= Some(value), "{topic} went from {before:?} back to {value}");
                self.unconfirmed.retain(|other| *other != topic);
                return format!("{topic}={value}");
            }
            Some("repl.topic") => {
                self.values.remove(&topic);
                return format!("-{topic}");
            }
            Some("repl.reset") => self.unconfirmed = self.values.keys().cloned().collect(),
            Some("repl.ready") => {
                for topic in self.unconfirmed.drain(..) {
                    self.values.remove(&topic);
                }
            }
            Some(other) => assert_eq!(other, "repl.cursor"),
        }
        field("event: repl.").unwrap_or_default().to_owned()
    }

    /// Reconnects, and describes the events before `repl.ready`.
    async fn catch_up(&mut self) -> Vec<String> {
        self.connect().await;
        let mut events = Vec::new();
        loop {
            match self.next().await {
                event if event == "ready" => return events,
                event => events.push(event),
            }
        }
    }
}

async fn start() -> Api {
    let api = Api::start().await;
    assert_eq!(api.put("/policies/**", r#"{"autoCreate":true}"#).await.code(), "");
    api
}

async fn publish(api: &Api, topics: impl IntoIterator<Item = impl Into<String>>, value: u64) {
    let lines: Vec<_> =
        topics.into_iter().map(|topic| json!({ "topic": topic.into(), "value": value }).to_string()).collect();
    for batch in lines.chunks(1_000) {
        assert_eq!(api.post_lines("/messages", batch.join("\n")).await.code(), "");
    }
}

fn couriers(numbers: Range<usize>) -> impl Iterator<Item = String> {
    numbers.map(|number| format!("c:{number:04}"))
}

/// Lets a second pass, in which no stream is read.
async fn stall() {
    pause();
    advance(Duration::from_secs(1)).await;
    resume();
}

#[tokio::test]
async fn a_stream_starts_with_the_newest_messages_and_a_reader_that_keeps_up_gets_every_later_one() {
    let api = start().await;
    for value in 1..=3 {
        publish(&api, ["named", "c:b", "c:a", "other"], value).await;
    }
    api.checkpoint().await;
    let mut reader = Reader::new(&api);
    assert_eq!(reader.catch_up().await, ["reset", "c:a=3", "c:b=3", "named=3"]);

    // A reader that doesn't ask for more would count as slow if the publishes took long.
    assert!(reader.next().now_or_never().is_none());
    publish(&api, ["c:a"], 4).await;
    publish(&api, ["c:a"], 5).await;
    assert_eq!([reader.next().await, reader.next().await], ["c:a=4", "c:a=5"]);
}

#[tokio::test]
async fn a_reconnect_sends_only_the_changes() {
    let api = start().await;
    publish(&api, ["c:changed", "c:deleted", "c:recreated", "c:same"], 1).await;
    let mut reader = Reader::new(&api);
    reader.catch_up().await;
    assert_eq!(reader.catch_up().await, [""; 0]);

    api.delete("/topics/c:deleted").await;
    api.delete("/topics/c:recreated").await;
    publish(&api, ["c:changed"], 2).await;
    publish(&api, ["c:changed", "c:recreated"], 3).await;
    assert_eq!(reader.catch_up().await, ["c:changed=3", "-c:deleted", "-c:recreated", "c:recreated=3"]);
}

#[tokio::test]
async fn only_readers_of_the_latest_values_are_told_that_a_topic_has_lost_its_last_message() {
    let api = start().await;
    publish(&api, ["c:expiring", "c:limited"], 1).await;
    let (mut live, mut offline) = (Reader::new(&api), Reader::new(&api));
    live.catch_up().await;
    offline.catch_up().await;
    let mut ordinary = api.get_raw("/sse?match=c:*", None).await.into_body();
    read_until(&mut ordinary, "repl.ready").await;

    api.patch("/topics/c:limited", r#"{"retention":{"maxMessages":0}}"#).await;
    assert_eq!(live.next().await, "-c:limited");
    api.patch("/topics/c:expiring", r#"{"retention":{"maxAgeSeconds":1}}"#).await;
    while live.next().await != "-c:expiring" {}
    assert_eq!(offline.catch_up().await, ["-c:expiring", "-c:limited"]);

    publish(&api, ["c:other"], 2).await;
    assert!(!read_until(&mut ordinary, "c:other").await.contains("repl.topic"));
}

#[tokio::test]
async fn a_reader_that_falls_behind_skips_to_the_newest_values_and_then_gets_every_message_again() {
    let api = start().await;
    publish(&api, ["c:a", "c:b"], 0).await;
    let mut reader = Reader::new(&api);
    reader.catch_up().await;
    publish(&api, ["c:a"], 1).await;
    assert_eq!(reader.next().await, "c:a=1");

    for value in 2..=9 {
        publish(&api, ["c:b", "c:a"], value).await;
    }
    stall().await;
    assert_eq!([reader.next().await, reader.next().await], ["c:a=9", "c:b=9"]);

    assert!(reader.next().now_or_never().is_none());
    publish(&api, ["c:a", "c:a"], 10).await;
    assert_eq!([reader.next().await, reader.next().await], ["c:a=10"; 2]);
}

#[tokio::test]
async fn a_small_round_is_sent_without_yielding_so_that_no_topic_changes_meanwhile() {
    let api = start().await;
    publish(&api, couriers(0..500), 1).await;
    let mut reader = Reader::new(&api);
    reader.connect().await;
    assert_eq!(reader.next().await, "reset");

    while reader.next().now_or_never().is_some() {}
    assert_eq!(reader.values.len(), 500);
}

#[tokio::test]
async fn the_time_that_a_stream_waits_for_the_node_does_not_make_its_reader_skip_messages() {
    let api = start().await;
    publish(&api, ["c:a"], 0).await;
    let mut reader = Reader::new(&api);
    reader.connect().await;
    assert_eq!([reader.next().await, reader.next().await], ["reset", "c:a=0"]);

    // The reader asks for more, and the stream yields at the end of its round. It isn't run again for a second.
    assert!(reader.next().now_or_never().is_none());
    publish(&api, ["c:a"], 1).await;
    publish(&api, ["c:a"], 2).await;
    stall().await;
    assert_eq!([reader.next().await, reader.next().await, reader.next().await], ["ready", "c:a=1", "c:a=2"]);
}

#[tokio::test]
async fn every_topic_gets_its_turn_although_all_keep_changing_and_connections_keep_breaking() {
    let api = start().await;
    let mut reader = Reader::new(&api);
    for value in 0..5 {
        publish(&api, couriers(0..100), value).await;
        reader.connect().await;
        for _ in 0..41 {
            while !reader.next().await.contains('=') {}
        }
    }

    // 205 messages make two complete rounds, of which the second began on the third connection.
    assert_eq!(reader.values.len(), 100);
    assert_eq!(reader.values.values().min(), Some(&2));
}

#[tokio::test]
async fn a_topic_that_changes_before_its_turn_is_sent_once_with_its_newest_value() {
    let api = start().await;
    publish(&api, couriers(0..40), 1).await;
    let mut reader = Reader::new(&api);
    reader.connect().await;
    assert_eq!([reader.next().await, reader.next().await], ["reset", "c:0000=1"]);

    publish(&api, ["c:0000", "c:0039"], 2).await;
    publish(&api, ["c:0039"], 3).await;
    let mut events = Vec::new();
    for _ in 0..41 {
        events.push(reader.next().await);
    }
    publish(&api, ["named"], 4).await;
    events.push(reader.next().await);

    events.retain(|event| !event.ends_with("=1") && event != "ready");
    assert_eq!(events, ["c:0039=3", "c:0000=2", "named=4"]);
}

#[tokio::test]
async fn a_large_value_is_read_only_when_the_connection_has_taken_the_previous_one() {
    let api = start().await;
    for topic in ["c:a", "c:b"] {
        api.post(&format!("/topics/{topic}"), json!({ "value": "x".repeat(6_000) }).to_string()).await;
    }
    let mut body = api.get_raw("/sse?match=c:*&tail=latest", None).await.into_body();
    let mut text = read_until(&mut body, "c:a").await;

    publish(&api, ["c:b"], 2).await;
    text += &read_until(&mut body, r#""value":2"#).await;
    assert_eq!(text.matches(r#""topic":"c:b""#).count(), 1);
}

#[tokio::test]
async fn a_deletion_is_never_reported_after_the_value_of_the_recreated_topic() {
    let api = start().await;
    publish(&api, couriers(0..40), 1).await;
    let mut reader = Reader::new(&api);
    reader.connect().await;
    while reader.next().await != "c:0000=1" {}

    api.delete("/topics/c:0038").await;
    publish(&api, ["c:0038"], 2).await;
    let mut events = Vec::new();
    while !reader.values.contains_key("c:0039") {
        events.push(reader.next().await);
    }
    events.extend(reader.catch_up().await);

    // A slow test gets `repl.ready` before the second round.
    while !reader.values.contains_key("c:0038") {
        events.push(reader.next().await);
    }
    events.retain(|event| event.contains("c:0038"));
    assert_eq!(events, ["-c:0038", "c:0038=2"]);
}

#[tokio::test]
async fn a_round_covers_more_topics_than_it_holds_in_memory() {
    let api = start().await;
    let mut reader = Reader::new(&api);
    for (value, events) in [(1, 2_502), (2, 2_501)] {
        publish(&api, couriers(0..2_500).chain(["named".to_owned()]), value).await;
        assert_eq!(reader.catch_up().await.len(), events);
        assert_eq!(reader.values.values().filter(|found| **found == value).count(), 2_501);
    }
}

#[tokio::test]
async fn a_reader_starts_over_if_the_node_has_forgotten_a_deletion_that_it_has_missed() {
    let api = start().await;
    publish(&api, ["c:deleted", "c:kept"], 1).await;
    let mut reader = Reader::new(&api);
    reader.catch_up().await;

    api.delete("/topics/c:deleted").await;
    let others: Vec<_> = (0..TOMBSTONES_MAX + 1_000).map(|number| format!("other:{number}")).collect();
    publish(&api, &others, 1).await;
    let delete = |name: &String| Command::DeleteTopic { name: TopicName::parse(name).expect("a name") };
    api.apply(others.iter().map(delete)).await;
    publish(&api, ["other"], 1).await;

    assert_eq!(reader.catch_up().await, ["reset", "c:kept=1"]);
    assert_eq!(reader.values.keys().collect::<Vec<_>>(), ["c:kept"]);
    assert_eq!(reader.catch_up().await, [""; 0]);
}

#[tokio::test]
async fn a_reader_starts_over_if_its_id_is_from_another_cluster_or_ahead_of_this_one() {
    let api = start().await;
    publish(&api, ["c:a"], 1).await;
    let mut reader = Reader::new(&api);
    for id in ["00000000-1".to_owned(), format!("{}-99.98", api.app().node.epoch())] {
        reader.id = id;
        assert_eq!(reader.catch_up().await, ["reset", "c:a=1"]);
    }
}

#[tokio::test]
async fn a_node_that_lags_behind_what_the_reader_has_seen_sends_nothing_until_it_has_caught_up() {
    let api = start().await;
    publish(&api, ["c:a", "c:a"], 1).await;
    let mut reader = Reader::new(&api);
    // On another node, this reader was sent position 3 during a round.
    reader.id = format!("{}-3.2", api.app().node.epoch());
    reader.connect().await;
    for _ in 0..10 {
        assert_eq!(reader.next().now_or_never(), None);
    }

    publish(&api, ["c:a"], 2).await;
    assert_eq!([reader.next().await, reader.next().await], ["c:a=2", "ready"]);
}

#[tokio::test]
async fn an_ordinary_stream_gets_an_error_or_a_gap_for_an_id_from_within_a_round() {
    let api = start().await;
    publish(&api, ["c:b", "c:a"], 1).await;
    let mut reader = Reader::new(&api);
    reader.connect().await;
    assert_eq!([reader.next().await, reader.next().await], ["reset", "c:a=1"]);

    assert_eq!(api.get(&format!("/sse?match=c:*&after={}", reader.id)).await.code(), "invalid-cursor");
    let mut body = api.get_raw(&format!("/sse?match=c:*&lastEventId={}", reader.id), None).await.into_body();
    assert!(read_until(&mut body, "repl.ready").await.contains("repl.gap"));
}

#[tokio::test]
async fn a_round_has_only_readable_topics_and_ends_at_a_revocation() {
    let api = Api::with_auth(&[]).await;
    let root = access::token(&["**"], &[], &["**"], true);
    let names: Vec<_> = couriers(0..40).chain(["a:secret".to_owned()]).collect();
    for name in &names {
        api.send_as(&root, json(Method::POST, "/topics", json!({ "name": name }).to_string())).await;
        api.send_as(&root, json(Method::POST, &format!("/topics/{name}"), r#"{"value":1}"#)).await;
    }
    let mut token = access::new_token();

    token.subscribe = access::patterns(&["c:*"]);

    let mut body = api.get_raw("/sse?match=**&tail=latest", Some(&access::sign(&token))).await.into_body();
    assert!(!read_until(&mut body, "c:0000").await.contains("secret"));
    api.send_as(&root, json(Method::POST, "/revocations", r#"{"subject":"ada"}"#)).await;
    let rest = read_to_end(body).await;
    assert!(rest.starts_with("event: repl.auth") && !rest.contains("c:00"), "{rest}");
}

#[tokio::test]
async fn a_poll_ends_after_its_round_and_the_stream_of_an_ended_topic_after_the_final_message() {
    let api = start().await;
    publish(&api, ["c:a"], 1).await;
    api.post("/topics/c:a", r#"{"value":2,"end":true}"#).await;
    for (path, last) in [("/sse?topic=c:a&wait=0s&", "repl.poll"), ("/topics/c:a/sse?", "repl.ready")] {
        let text = read_to_end(api.get_raw(&format!("{path}tail=latest&format=value"), None).await.into_body()).await;
        assert!(!text.contains("data: 1") && text.contains("data: 2") && text.contains(last), "{text}");
    }
}

#[tokio::test]
async fn options_that_contradict_the_latest_values_are_rejected() {
    let api = Api::with_topics(&["a"]).await;
    for path in ["/sse?topic=a&after=earliest", "/sse?presence=a", "/topics/a/sse?format=raw"] {
        assert_eq!(api.get(&format!("{path}&tail=latest")).await.code(), "invalid-query", "{path}");
    }
    assert_eq!(api.get("/sse?topic=a&latest=true").await.code(), "invalid-query");
}
