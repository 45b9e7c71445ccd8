//! `POST /messages`.

use serde_json::json;

use super::access::token;
use super::*;
use crate::http::RateLimiter;

fn lines(lines: impl IntoIterator<Item = Value>) -> String {
    lines.into_iter().map(|line| format!("{line}\r\n")).collect()
}

fn to(topic: &str) -> Value {
    json!({ "topic": topic, "value": 1 })
}

/// The code of a problem, its line and its topic.
fn refusal(response: &TestResponse) -> Value {
    json!([response.code(), response.at("/line"), response.at("/topic")])
}

#[tokio::test]
async fn a_multi_topic_batch_is_stored_at_consecutive_positions_and_its_retry_is_deduplicated() {
    let api = Api::with_topics(&["a", "b"]).await;
    let body =
        lines([("a", "k"), ("b", "k"), ("a", "l")].map(
            |(topic, key)| json!({ "topic": topic, "value": key, "key": key, "type": "t", "headers": { "h": "v" } }),
        ));
    let first = api.post_lines("/messages", format!("\u{feff}{body}")).await;
    assert_eq!(first.status, StatusCode::CREATED, "{}", first.text());
    let results = |response: &TestResponse| -> Vec<Value> {
        let position = |id: &Value| crate::domain::Cursor::parse(id.as_str().unwrap()).unwrap().position.get();
        let result = |one: &Value| json!([one["topic"], position(&one["id"]), one["seq"], one["repeated"]]);
        response.json()["messages"].as_array().unwrap().iter().map(result).collect()
    };
    let expected = |again| [json!(["a", 1, 1, again]), json!(["b", 2, 1, again]), json!(["a", 3, 2, again])];
    assert_eq!(results(&first), expected(false));
    let retry = api.post_lines("/messages?ageMs=5", body.clone()).await;
    assert_eq!((retry.status, results(&retry)), (StatusCode::OK, expected(true).into()));
    assert_eq!(api.post_lines("/messages?ageMs=600001", body).await.code(), "key-forgotten");

    let stored = api.get("/topics/b/messages").await;
    assert_eq!([stored.at("/messages/0/type"), stored.at("/messages/0/headers/h")], ["t", "v"]);
    let single = api.post("/topics/b", r#"{"value":"k","key":"k","type":"t","headers":{"h":"v"}}"#).await;
    assert_eq!(single.status, StatusCode::OK, "both routes have the same keys");
}

#[tokio::test]
async fn the_first_invalid_line_determines_the_error_and_nothing_is_stored() {
    let api = Api::with_topics(&["a", "keyed", "ended"]).await;
    api.put("/policies/new%3A*", r#"{"autoCreate":true}"#).await;
    api.post("/topics", r#"{"name":"small","retention":{"maxBytes":10}}"#).await;
    api.post("/topics/keyed", r#"{"value":0,"key":"k"}"#).await;
    api.post("/topics/ended", r#"{"value":0,"end":true}"#).await;
    let before = api.get("/cursor").await.json();
    for (bad, code) in [
        (to("missing"), "topic-not-found"),
        (to("ended"), "topic-ended"),
        (to("$mercure"), "invalid-topic-name"),
        (json!({ "topic": "keyed", "value": 1, "key": "k" }), "key-reused"),
        (json!({ "topic": "small", "value": "more than ten bytes" }), "too-large"),
        (json!({ "topic": "a", "value": "x".repeat(70_000) }), "too-large"),
        (json!({ "topic": "a", "values": 1 }), "invalid-body"),
        (json!({ "value": 1 }), "invalid-body"),
    ] {
        let body = format!("\n{}", lines([to("a"), to("new:1"), bad.clone(), to("also-missing")]));
        assert_eq!(refusal(&api.post_lines("/messages", body).await), json!([code, 4, bad["topic"]]));
    }
    let after_end = lines([json!({ "topic": "a", "value": 1, "end": true }), to("keyed"), to("a")]);
    assert_eq!(refusal(&api.post_lines("/messages", after_end).await), json!(["invalid-body", 3, "a"]));
    assert_eq!(api.post_lines("/messages", lines(vec![to("a"); 1_001])).await.at("/maxLines"), 1_000);
    assert_eq!(api.post("/messages", to("a").to_string()).await.code(), "unsupported-media-type");
    assert_eq!(api.get("/cursor").await.json(), before);
    assert_eq!(api.get("/topics/new:1").await.code(), "topic-not-found");
}

#[tokio::test]
async fn each_line_of_a_batch_needs_the_same_permissions_as_a_single_publish() {
    let api = Api::with_auth(&["mine", "readable", "secret", "inbox:bob"]).await;
    let token = token(&["mine", "missing", "inbox:bob"], &["readable"], &[], false);
    for (line, code) in [
        (to("readable"), "forbidden"),
        (to("secret"), "topic-not-found"),
        (json!({ "topic": "inbox:bob", "value": 1, "end": true }), "forbidden"),
    ] {
        let response = api.send_as(&token, ndjson("/messages", lines([to("mine"), to("missing"), line.clone()]))).await;
        assert_eq!(refusal(&response), json!([code, 3, line["topic"]]));
    }
    assert_eq!(api.post_lines("/messages", lines([to("mine")])).await.code(), "unauthenticated");
    assert_eq!(api.send_as(&token, ndjson("/messages", lines([to("mine")]))).await.at("/messages/0/seq"), 1);
}

#[tokio::test]
async fn rate_limits_count_lines_and_new_topics() {
    let (publish_rates, creation_rates) = (RateLimiter::for_publishes(1), RateLimiter::for_creations(2));
    let api = Api::with(Options { publish_rates, creation_rates, ..Options::default() }).await;
    api.put("/policies/**", r#"{"autoCreate":true}"#).await;
    let publish = async |client: u8, topics: &[&str]| {
        let mut request = ndjson("/messages", lines(topics.iter().map(|topic| to(topic))));
        request.extensions_mut().insert(remote([192, 0, 2, client]));
        api.send(request).await
    };
    assert_eq!(refusal(&publish(1, &["a", "a", "b", "c"]).await), json!(["too-large", 4, "c"]));
    assert_eq!(publish(1, &["a"]).await.status, StatusCode::CREATED);
    assert_eq!(refusal(&publish(1, &["b", "c"]).await), json!(["creation-rate", 2, "c"]));
    assert_eq!(publish(1, &["a", "b"]).await.status, StatusCode::CREATED, "a refusal uses up no creations");
    assert_eq!(publish(2, &["a"; 200]).await.status, StatusCode::CREATED);
    assert_eq!(publish(2, &["a"]).await.code(), "publish-rate");
}

#[tokio::test]
async fn a_batch_that_exceeds_the_rate_limit_burst_is_charged_only_for_the_messages_that_it_stores() {
    let api = Api::with(Options { publish_rates: RateLimiter::for_publishes(1), ..Options::default() }).await;
    api.post("/topics", r#"{"name":"t"}"#).await;
    // The status of 1,000 lines, and the minutes until the next batch may follow.
    let check = async |client: u8, path: &str, line: &dyn Fn(usize) -> Value| {
        let publish = async || {
            let mut request = ndjson(path, lines((0..1_000).map(line)));
            request.extensions_mut().insert(remote([192, 0, 2, client]));
            api.send(request).await
        };
        let status = publish().await.status.as_u16();
        (status, publish().await.header("retry-after").parse::<u64>().unwrap_or_default() / 60)
    };
    let keyed = |key: usize| json!({ "value": 1, "key": key.to_string() });
    assert!(matches!(check(1, "/topics/t", &keyed).await, (201, 15..=16)));
    assert!(matches!(check(2, "/messages", &|_| to("t")).await, (201, 15..=16)));
    assert_eq!(check(3, "/topics/t", &keyed).await, (200, 0));
    assert_eq!(check(4, "/topics/missing", &keyed).await, (404, 0));
    assert_eq!(check(5, "/messages", &|_| to("missing")).await, (404, 0));
}

#[tokio::test]
async fn a_rate_limited_retry_of_a_batch_is_told_that_the_first_attempt_may_be_stored() {
    let api = Api::with(Options { publish_rates: RateLimiter::for_publishes(1), ..Options::default() }).await;
    api.post("/topics", r#"{"name":"t"}"#).await;
    let publish = async || {
        let mut request =
            ndjson("/topics/t", lines((0..1_000).map(|key| json!({ "value": 1, "key": key.to_string() }))));
        request.extensions_mut().insert(remote([192, 0, 2, 1]));
        api.send(request).await
    };
    assert_eq!(publish().await.status, StatusCode::CREATED);
    let retry = publish().await;
    assert!(retry.code() == "publish-rate" && retry.text().contains("an earlier one may have"), "{}", retry.text());
}

#[tokio::test]
async fn the_total_storage_limit_applies_to_the_sum_of_the_lines_of_a_batch_for_each_topic() {
    let api = Api::with_node(Options::default(), |node| node.total_bytes_max = Some(25_000)).await;
    let large = |topic| json!({ "topic": topic, "value": "x".repeat(10_000) });
    for (topic, count) in [("short", 1), ("long", 3)] {
        api.post("/topics", json!({ "name": topic, "retention": { "maxMessages": count } }).to_string()).await;
    }
    assert_eq!(api.post_lines("/messages", lines([large("long"), to("long"), to("long")])).await.code(), "");
    assert_eq!(api.post_lines("/messages", lines(vec![large("long"); 3])).await.code(), "storage-full");
    assert_eq!(api.post_lines("/messages", lines(vec![large("short"); 3])).await.code(), "");
}
