//! Messages that are lost while history is being read. The tests choose the moment, by holding up the store's reader.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::mpsc;

use futures_util::FutureExt;
use serde_json::json;
use tokio::runtime::Builder;

use super::*;
use crate::domain::{DefaultSettings, Headers, JsonText, NewMessage, TopicName};
use crate::state::Command;

/// Lets `read` come as far as the store, where it waits until `meanwhile` is done.
pub(super) async fn interrupt<T>(read: impl Future<Output = T>, meanwhile: impl Future<Output = ()>) -> T {
    let readers = Builder::new_current_thread().enable_time().max_blocking_threads(1).build().expect("a runtime");
    let (release, released) = mpsc::channel::<()>();
    readers.spawn_blocking(move || released.recv());
    let mut read = pin!(tokio::task::unconstrained(read));
    {
        let _context = readers.enter();
        assert!(read.as_mut().now_or_never().is_none(), "it waits for the store");
    }
    meanwhile.await;
    drop(release);
    let result = read.await;
    readers.shutdown_background();
    result
}

impl Api {
    /// 100 messages for each topic, in turns of ten. Each turn is a row of the store, and four messages are a page.
    async fn with_stored(topics: &[&str]) -> Self {
        let api = Self::with_topics(topics).await;
        for first in (1..=100).step_by(10) {
            for topic in topics {
                let line = |seq| format!("{}\n", json!({ "value": [topic, seq, "x".repeat(15_000)] }));
                let lines: String = (first..first + 10).map(line).collect();
                assert_eq!(api.post_lines(&format!("/topics/{topic}"), lines).await.code(), "");
            }
        }
        api.checkpoint().await;
        api
    }

    pub(super) async fn apply(&self, commands: impl Iterator<Item = Command>) {
        let commands = commands.map(|command| command.encode()).collect();
        self.app().node.consensus().propose(commands).await.expect("applied");
    }

    pub(super) async fn checkpoint(&self) {
        self.app().node.backup().await.expect("a checkpoint");
    }

    async fn keep(&self, topic: &str, messages: u64) {
        let change = json!({ "retention": { "maxMessages": messages } }).to_string();
        assert_eq!(self.patch(&format!("/topics/{topic}"), change).await.code(), "");
    }

    /// A stream that has sent its first page.
    async fn replaying(&self, query: &str) -> (Body, String) {
        let mut body = self.get_raw(&format!("/sse?{query}&after=earliest"), None).await.into_body();
        let text = read_until(&mut body, "\n\n").await;
        (body, text)
    }
}

fn publish(topic: &str) -> Command {
    let messages = vec![NewMessage::new(JsonText::parse("1").expect("JSON"), Headers::default(), None, None)];
    let topic = TopicName::parse(topic).expect("a name");
    Command::Publish { topic, messages, create: Some(DefaultSettings::default()) }
}

fn delete(topic: &str) -> Command {
    Command::DeleteTopic { name: TopicName::parse(topic).expect("a name") }
}

/// A member of each event of this type.
fn members(stream: &str, kind: Option<&str>, member: &str) -> Vec<Value> {
    let field = |event: &str, name| event.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    let events = stream.split("\n\n").filter(|event| field(event, "event: ").as_deref() == kind);
    events
        .filter_map(|event| Some(serde_json::from_str::<Value>(&field(event, "data: ")?).ok()?[member].take()))
        .collect()
}

/// For each topic, the runs of messages without a hole, and the gaps that name it: `1-4 gap 11-100`.
fn runs(stream: &str) -> BTreeMap<String, String> {
    let mut topics: BTreeMap<String, Vec<Option<(u64, u64)>>> = BTreeMap::new();
    for data in stream.lines().filter_map(|line| line.strip_prefix("data: ")) {
        let data: Value = serde_json::from_str(data).expect("JSON");
        let mut runs_of = |topic: &Value, seq: Option<u64>| {
            let runs = topics.entry(topic.as_str().expect("a name").to_owned()).or_default();
            match (runs.last_mut(), seq) {
                (Some(Some((_, last))), Some(seq)) if *last + 1 == seq => *last = seq,
                _ => runs.push(seq.map(|seq| (seq, seq))),
            }
        };
        data["topics"].as_array().into_iter().flatten().for_each(|topic| runs_of(topic, None));
        if let Some([topic, seq, _]) = data.get("value").unwrap_or(&data).as_array().map(Vec::as_slice) {
            runs_of(topic, seq.as_u64());
        }
    }
    let text = |run: &Option<(u64, u64)>| run.map_or("gap".to_owned(), |(first, last)| format!("{first}-{last}"));
    topics.into_iter().map(|(topic, runs)| (topic, runs.iter().map(text).collect::<Vec<_>>().join(" "))).collect()
}

#[tokio::test]
async fn messages_that_are_evicted_while_a_replay_continues_after_a_gap_cause_a_second_gap() {
    let api = Api::with_stored(&["a", "b", "c"]).await;
    let mut streams = Vec::new();
    for query in ["topic=a", "topic=b&topic=none&format=value", "match=c&format=text"] {
        streams.push(api.replaying(query).await);
    }
    for (topic, (mut body, mut text)) in ["a", "b", "c"].into_iter().zip(streams) {
        api.keep(topic, 90).await;
        text += &interrupt(next(&mut body), api.keep(topic, 50)).await;
        text += &read_until(&mut body, "repl.ready").await;
        assert_eq!(runs(&text)[topic], "1-4 gap 11-14 gap 51-100");
    }
}

#[tokio::test]
async fn deleting_a_topic_during_a_replay_reports_a_gap_only_for_that_topic() {
    let api = Api::with_stored(&["a", "b"]).await;
    let (mut body, mut text) = api.replaying("match=*").await;
    api.keep("a", 95).await;
    let recreate = async {
        assert_eq!(api.delete("/topics/a").await.code(), "");
        assert_eq!(api.post("/topics", r#"{"name":"a"}"#).await.code(), "");
    };
    text += &interrupt(next(&mut body), recreate).await;
    text += &read_until(&mut body, "repl.ready").await;
    let runs = runs(&text);
    assert_eq!([&runs["a"], &runs["b"]], ["1-4 gap 6-9 gap", "1-100"]);
}

#[tokio::test]
async fn a_gap_names_recently_deleted_topics_and_a_second_gap_without_names_covers_older_deletions() {
    let api = Api::with_topics(&["first"]).await;
    let cursor = api.post("/topics/first", r#"{"value":1}"#).await.at("/id");
    let come_and_go = |name: String| [publish(&name), delete(&name)];
    // More than have a tombstone.
    let others = (0..11_000).map(|number| format!("b:{number}"));
    let names = ["a:old".to_owned()].into_iter().chain(others).chain(["a:new".to_owned()]);
    api.apply(names.flat_map(come_and_go)).await;

    let path = format!("/sse?match=a:*&after={}", cursor.as_str().expect("a cursor"));
    let text = read_until(&mut api.get_raw(&path, None).await.into_body(), "repl.ready").await;
    let data = text.lines().filter_map(|line| serde_json::from_str::<Value>(line.strip_prefix("data: ")?).ok());
    let gaps: Vec<Value> = data.filter_map(|data| data.get("reason").and(data.get("topics")).cloned()).collect();
    assert_eq!(gaps, [json!(["a:new"]), json!([])], "{text}");
}

#[tokio::test]
async fn a_resumed_stream_reports_every_deleted_topic_before_it_is_ready() {
    let api = Api::with_topics(&["first"]).await;
    let cursor = api.post("/topics/first", r#"{"value":1}"#).await.at("/id");
    // The topics that the gap doesn't name are more than one batch of deletions.
    let names: Vec<_> = (0..250).map(|number| format!("t{number}")).collect();
    api.apply(names.iter().flat_map(|name| [publish(name), delete(name)])).await;

    let path = format!("/sse?topic={}&after={}", names.join("&topic="), cursor.as_str().expect("a cursor"));
    let text = read_until(&mut api.get_raw(&path, None).await.into_body(), "repl.ready").await;
    assert_eq!(members(&text, Some("repl.topic"), "topic").len(), names.len());
}

#[tokio::test]
#[ignore = "slow"]
async fn a_replay_of_many_topics_holds_few_of_them_in_memory_and_misses_none() {
    const TOPICS: usize = 20_000;
    let api = Api::with_topics(&["first"]).await;
    let cursor = api.post("/topics/first", r#"{"value":1}"#).await.at("/id").as_str().expect("an id").to_owned();
    // Not in the order of their names. The last ones are deleted: more than a gap names.
    let mut rooms: Vec<_> = (0..TOPICS).map(|number| format!("room:{}", number * 7 % TOPICS)).collect();
    api.apply(rooms.iter().map(|room| publish(room))).await;
    let deleted = rooms.split_off(TOPICS / 2);
    api.apply(deleted.iter().map(|room| delete(room)).chain([publish("first")])).await;
    // The first stream allocates the cache of frames.
    drop(api.replaying("topic=first").await);

    for start in [&format!("after={cursor}"), "after=1h", "after=earliest", "tail=1"] {
        let mut body = api.get_raw(&format!("/sse?match=room:*&{start}"), None).await.into_body();
        let mut text = String::with_capacity(8 << 20);
        let memory = allocation_counter::measure(|| {
            let mut piece = String::new();
            while !piece.contains("createdAt") {
                piece = tokio::task::unconstrained(next(&mut body)).now_or_never().unwrap_or_default();
                text += &piece;
            }
        });
        assert!(memory.bytes_current < 100_000 && memory.bytes_max < 700_000, "{start}: {memory:?}");
        text += &read_until(&mut body, "repl.ready").await;
        assert!(members(&text, None, "topic") == rooms, "{start}: other messages");
        let (gaps, deletions) =
            (members(&text, Some("repl.gap"), "topics"), members(&text, Some("repl.topic"), "topic"));
        let named: Vec<_> = gaps.iter().map(|topics| topics.as_array().expect("names").len()).collect();
        let is_told = start.ends_with("1h") || start.ends_with(&cursor);
        assert_eq!((named, deletions.len()), if is_told { (vec![100], deleted.len()) } else { (vec![], 0) }, "{start}");
    }

    let (mut body, mut text) = api.replaying("match=room:*").await;
    let lost = rooms.remove(9_000);
    api.keep(&lost, 0).await;
    text += &read_until(&mut body, "repl.ready").await;
    assert!(members(&text, None, "topic") == rooms);
    assert_eq!(members(&text, Some("repl.gap"), "topics"), [json!([lost])]);
}

#[tokio::test]
async fn a_history_page_is_read_again_if_its_messages_are_deleted_while_it_loads() {
    let api = Api::with_stored(&["a"]).await;
    let evict = async |kept| {
        api.keep("a", kept).await;
        api.checkpoint().await;
    };
    let (mut body, mut text) = api.replaying("topic=a").await;
    text += &interrupt(next(&mut body), evict(50)).await;
    text += &read_until(&mut body, "repl.ready").await;
    assert_eq!(runs(&text)["a"], "1-4 gap 51-100");

    let page = interrupt(api.get("/topics/a/messages?limit=2"), evict(10)).await;
    assert_eq!([page.at("/messages/0/seq"), page.at("/messages/1/seq")], [91, 92]);
}

/// A topic with an event in 20 parts, of which the first ends within a CRLF, and with another message among them.
async fn with_parts() -> (Api, String) {
    let api = Api::with_topics(&["a"]).await;
    let part = |number: usize| {
        let value = ["a\r", "\nb"].get(number - 1).unwrap_or(&"c");
        format!("{}\n", json!({ "value": value, "type": "tool", "headers": { "repl.part": format!("{number}/20") } }))
    };
    assert_eq!(api.post_lines("/topics/a", (1..=10).map(part).collect::<String>()).await.code(), "");
    let between = api.post("/topics/a", r#"{"value":"between"}"#).await.at("/id").as_str().expect("an id").to_owned();
    assert_eq!(api.post_lines("/topics/a", (11..=20).map(part).collect::<String>()).await.code(), "");
    assert_eq!(api.post("/topics/a", r#"{"value":"last","end":true}"#).await.code(), "");
    api.checkpoint().await;
    (api, between)
}

#[tokio::test]
async fn a_raw_stream_that_resumes_inside_a_split_event_gets_the_whole_event_or_a_gap() {
    let (api, between) = with_parts().await;
    let read = async || {
        let body = api.get_raw(&format!("/topics/a/sse?format=raw&after={between}"), None).await.into_body();
        let text = axum::body::to_bytes(body, usize::MAX).await.expect("a whole body");
        let text = String::from_utf8_lossy(&text);
        text.lines().filter(|line| line.starts_with(['d', 'e'])).collect::<Vec<_>>().join("|")
    };
    assert_eq!(read().await, format!("event: tool|data: a|data: b{}|data: last", "c".repeat(18)));
    api.keep("a", 21).await;
    let cut = read().await;
    assert!(cut.starts_with("event: error|") && cut.contains(r#""reason":"gap""#) && !cut.contains("last"), "{cut}");
}

#[tokio::test]
async fn a_raw_stream_fails_if_parts_of_a_split_event_expire_while_it_sends_them() {
    let (api, _) = with_parts().await;
    let mut body = api.get_raw("/topics/a/sse?format=raw", None).await.into_body();
    read_until(&mut body, "data: bc").await;
    api.keep("a", 2).await;
    assert!(axum::body::to_bytes(body, usize::MAX).await.is_err());
}

#[tokio::test]
async fn a_raw_stream_reports_a_gap_instead_of_beginning_an_event_that_lacks_a_part() {
    let api = Api::with_topics(&["a"]).await;
    for part in ["1/3", "3/3"] {
        let message = json!({ "value": "half", "headers": { "repl.part": part } });
        assert_eq!(api.post("/topics/a", message.to_string()).await.code(), "");
    }
    let text = read_to_end(api.get_raw("/topics/a/sse?format=raw", None).await.into_body()).await;
    assert!(text.contains(r#""reason":"gap""#) && !text.contains("half"), "{text}");
}
