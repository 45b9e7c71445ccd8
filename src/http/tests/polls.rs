//! Long polling.

use serde_json::json;

use super::*;

/// A client that polls.
struct Poller<'a> {
    api: &'a Api,
    query: &'a str,
    cursor: String,
    token: String,
}

impl<'a> Poller<'a> {
    async fn start(api: &'a Api, query: &'a str) -> Self {
        let mut poller = Self { api, query, cursor: "now".to_owned(), token: String::new() };
        poller.poll("0s").await;
        poller
    }

    async fn open(&self, wait: &str) -> Body {
        let Self { api, query, cursor, token } = self;
        api.get_raw(&format!("/sse?{query}&after={cursor}&wait={wait}&poll={token}"), None).await.into_body()
    }

    async fn finish(&mut self, body: Body) -> String {
        let text = read_to_end(body).await;
        let (events, end) = text.split_once("event: repl.poll\nid: ").expect("the poll is complete");
        let (cursor, data) = end.split_once("\ndata: ").expect("an event");
        cursor.clone_into(&mut self.cursor);
        let data: Value = serde_json::from_str(data).expect("JSON");
        data["next"].as_str().expect("a token").clone_into(&mut self.token);
        events.to_owned()
    }

    async fn poll(&mut self, wait: &str) -> String {
        let body = self.open(wait).await;
        self.finish(body).await
    }
}

/// A poll that waits for all of its time has heartbeats, one of which would be its last line.
fn has_waited(events: &str) -> bool {
    events.ends_with("\n:\n")
}

#[tokio::test]
async fn a_poll_ends_once_it_has_delivered_a_message_or_a_gap() {
    let api = Api::with_topics(&["news"]).await;
    api.post("/topics", r#"{"name":"volatile","retention":{"maxMessages":0}}"#).await;
    let mut poller = Poller::start(&api, "topic=news&topic=volatile").await;
    let mut open = poller.open("50s").await;
    read_until(&mut open, "repl.ready").await;
    api.post("/topics/news", r#"{"value":"live"}"#).await;
    let events = poller.finish(open).await;
    assert!(events.contains("live") && !has_waited(&events), "{events}");
    for (topic, expected) in [("/topics/news", "between"), ("/topics/volatile", "repl.gap")] {
        api.post(topic, r#"{"value":"between"}"#).await;
        let events = poller.poll("50").await;
        assert!(events.contains(expected) && !events.contains("live") && !has_waited(&events), "{events}");
    }
    api.check_metric("repl_http_polls_total 4").await;
}

#[tokio::test]
async fn a_poll_that_reaches_the_replay_limit_is_complete_and_the_next_one_continues() {
    let api = Api::with(Options { replay_bytes_max: 50_000, ..Options::default() }).await;
    api.post("/topics", r#"{"name":"news"}"#).await;
    let mut poller = Poller::start(&api, "topic=news").await;
    // Each message is a page.
    api.post_lines("/topics/news", format!("{}\n", json!({ "value": "x".repeat(40_000) })).repeat(3)).await;

    let polls = [poller.poll("0s").await, poller.poll("0s").await];
    assert_eq!(polls.map(|events| events.matches("createdAt").count()), [2, 1]);
}

#[tokio::test]
async fn a_wait_parameter_that_is_not_a_duration_is_ignored() {
    let api = Api::start().await;
    for wait in ["true", "", "-1", "%ff"] {
        let response = api.get_raw(&format!("/sse?topic=news&wait={wait}"), None).await;
        read_until(&mut response.into_body(), "repl.ready").await;
    }
    api.check_metric("repl_http_polls_total 0").await;
}

#[tokio::test]
async fn deleting_a_topic_ends_the_current_long_poll_but_the_next_poll_waits() {
    let api = Api::with_topics(&["news"]).await;
    let mut poller = Poller::start(&api, "topic=news").await;
    api.delete("/topics/news").await;
    let events = poller.poll("50s").await;
    assert!(events.contains("repl.topic") && !has_waited(&events), "{events}");
    let open = poller.open("50s").await;
    tokio::time::pause();
    assert!(has_waited(&poller.finish(open).await));
}

#[tokio::test]
async fn a_repeated_deletion_does_not_end_a_poll_for_the_latest_values() {
    let api = Api::with_topics(&["news"]).await;
    api.post("/topics/news", r#"{"value":1}"#).await;
    let mut poller = Poller::start(&api, "topic=news&tail=latest").await;
    api.delete("/topics/news").await;
    let events = poller.poll("50s").await;
    assert!(events.contains("repl.topic") && !has_waited(&events), "{events}");

    let open = poller.open("50s").await;
    tokio::time::pause();
    let events = poller.finish(open).await;
    assert!(has_waited(&events), "{events}");
}

#[tokio::test]
async fn a_value_that_is_lost_between_two_polls_for_the_latest_values_ends_only_the_next_one() {
    let api = Api::with_topics(&["news"]).await;
    api.post("/topics/news", r#"{"value":1}"#).await;
    let mut poller = Poller::start(&api, "topic=news&tail=latest").await;
    api.patch("/topics/news", r#"{"retention":{"maxMessages":0}}"#).await;
    let events = poller.poll("50s").await;
    assert!(events.contains("repl.topic") && !has_waited(&events), "{events}");

    let open = poller.open("50s").await;
    tokio::time::pause();
    let events = poller.finish(open).await;
    assert!(has_waited(&events), "{events}");
}

#[tokio::test]
async fn a_poll_for_the_latest_values_waits_while_the_cluster_has_never_had_a_message() {
    let api = Api::with_topics(&["news"]).await;
    let mut poller = Poller::start(&api, "topic=news&tail=latest").await;

    let open = poller.open("50s").await;
    tokio::time::pause();
    let events = poller.finish(open).await;
    assert!(has_waited(&events), "{events}");
}

#[tokio::test]
async fn a_poll_has_only_the_changes_of_presence_since_the_last_one() {
    let api = Api::start().await;
    api.post("/topics", r#"{"name":"room","presence":true}"#).await;
    let [mut waiting, mut away] =
        [Poller::start(&api, "presence=room").await, Poller::start(&api, "presence=room").await];
    let mut open = waiting.open("50s").await;
    read_until(&mut open, "repl.ready").await;
    let _ada = api.get_raw("/sse?topic=room&as=ada", None).await;
    for events in [waiting.finish(open).await, away.poll("50s").await] {
        assert!(
            events.contains(r#""joined":[{"id":"ada""#) && !events.contains("members") && !has_waited(&events),
            "{events}"
        );
    }
    assert!(!waiting.poll("0s").await.contains("repl.presence"));
    waiting.token.clear();
    assert!(waiting.poll("0s").await.contains(r#""members":[{"id":"ada""#));
}

#[tokio::test]
async fn the_connection_history_of_a_user_lists_consecutive_polls_as_one_stream() {
    let api = Api::with_topics(&["news"]).await;
    let mut poller = Poller::start(&api, "topic=news&as=ada").await;
    let first = api.post("/topics/news", r#"{"value":0}"#).await.at("/id");
    for value in 1..=6 {
        api.post("/topics/news", json!({ "value": value }).to_string()).await;
        if value > 3 {
            poller.token.clear();
        }
        poller.poll("0s").await;
    }
    let user = api.get(&format!("/users/ada?message={}", first.as_str().expect("an id"))).await;
    assert_eq!(user.at("/history").as_array().map(Vec::len), Some(2), "{}", user.text());
    assert_eq!(user.at("/verdict/outcome"), "sent");
}

#[tokio::test]
async fn the_connection_history_of_a_user_lists_polls_as_one_stream_although_another_node_has_served_some() {
    let api = Api::with_topics(&["news"]).await;
    let mut poller = Poller::start(&api, "topic=news&as=ada").await;
    // The client has got this message from another node.
    let received = api.post("/topics/news", r#"{"value":0}"#).await.at("/id");
    received.as_str().expect("an id").clone_into(&mut poller.cursor);
    poller.poll("0s").await;

    let user = api.get("/users/ada").await;
    assert_eq!(user.at("/history").as_array().map(Vec::len), Some(2), "{}", user.text());
}
