//! `POST /publishes`.

use serde_json::json;

use super::access::token;
use super::*;
use crate::http::RateLimiter;

fn publishes(lines: &[Value]) -> Request<Body> {
    ndjson("/publishes", lines.iter().map(|line| format!("{line}\n")).collect::<String>())
}

fn to(topic: &str) -> Value {
    json!({ "topic": topic, "messages": [{ "value": 1 }] })
}

/// For each line, the code of its problem or the seqs of its messages.
fn outcomes(response: &TestResponse) -> Value {
    assert_eq!(response.status, StatusCode::OK, "{}", response.text());
    let outcome = |result: &Value| match result["messages"].as_array() {
        Some(messages) => messages.iter().map(|message| message["seq"].clone()).collect(),
        None => result["problem"]["code"].clone(),
    };
    response.json()["results"].as_array().unwrap().iter().map(outcome).collect()
}

#[tokio::test]
async fn a_rejected_line_stores_nothing_and_does_not_affect_the_others() {
    let api =
        Api::with_topics(&["first", "last", "keyed", "ended", "large", "invalid", "empty", "early-end", "long"]).await;
    api.post("/topics/keyed", r#"{"value":0,"key":"k"}"#).await;
    api.post("/topics/ended", r#"{"value":0,"end":true}"#).await;
    let after_valid = |topic: &str, message: Value| json!({ "topic": topic, "messages": [{ "value": 1 }, message] });

    let (lines, expected): (Vec<_>, Vec<_>) = [
        (after_valid("first", json!({ "value": 2 })), json!([1, 2])),
        (to("missing"), json!("topic-not-found")),
        (to("ended"), json!("topic-ended")),
        (to("$mercure"), json!("invalid-topic-name")),
        (to("first"), json!("invalid-body")),
        (after_valid("keyed", json!({ "value": 1, "key": "k" })), json!("key-reused")),
        (after_valid("large", json!({ "value": "x".repeat(70_000) })), json!("too-large")),
        (after_valid("invalid", json!({ "values": 1 })), json!("invalid-body")),
        (to("invalid"), json!("invalid-body")),
        (json!({ "topic": "empty", "messages": [] }), json!("invalid-body")),
        (
            json!({ "topic": "early-end", "messages": [{ "value": 1, "end": true }, { "value": 2 }] }),
            json!("invalid-body"),
        ),
        (json!("text"), json!("invalid-body")),
        (to("last"), json!([1])),
        (json!({ "topic": "long", "messages": vec![json!({ "value": "x".repeat(40_000) }); 2] }), json!([1, 2])),
    ]
    .into_iter()
    .unzip();
    let response = api.send(publishes(&lines)).await;

    assert_eq!(outcomes(&response), json!(expected));
    assert_eq!(response.at("/results/7/problem/line"), 8);
    for (topic, count) in [("first", 2), ("keyed", 1), ("large", 0), ("invalid", 0), ("early-end", 0), ("last", 1)] {
        assert_eq!(api.get(&format!("/topics/{topic}")).await.at("/messages"), count, "{topic}");
    }
}

#[tokio::test]
async fn each_line_has_its_own_age_and_writer_seq_and_the_keys_of_the_topics_route() {
    let api = Api::with_topics(&["retried", "late", "taken", "free"]).await;
    api.post("/topics/retried", r#"{"value":1,"key":"k"}"#).await;
    api.post("/topics/taken?writerSeq=1", r#"{"value":0}"#).await;
    let messages = json!([{ "value": 1, "key": "k" }]);

    let response = api
        .send(publishes(&[
            json!({ "topic": "retried", "messages": messages, "ageMs": 5 }),
            json!({ "topic": "late", "messages": messages, "ageMs": 600_001 }),
            json!({ "topic": "taken", "messages": messages, "writerSeq": 1 }),
            json!({ "topic": "free", "messages": messages, "writerSeq": 1 }),
        ]))
        .await;

    assert_eq!(outcomes(&response), json!([[1], "key-forgotten", "writer-seq-reused", [1]]));
    assert_eq!(response.at("/results/0/messages/0/repeated"), true);
    assert_eq!(api.post("/topics/free?writerSeq=1", r#"{"value":2}"#).await.code(), "writer-seq-reused");
}

#[tokio::test]
async fn each_line_needs_permission_and_hides_whether_a_forbidden_topic_exists() {
    let api = Api::with_auth(&["mine", "readable", "secret", "room"]).await;
    let token = token(&["mine", "room"], &["readable"], &[], false);
    let end = json!({ "topic": "room", "messages": [{ "value": 1, "end": true }] });

    let response = api.send_as(&token, publishes(&[to("mine"), to("readable"), to("secret"), to("absent"), end])).await;

    assert_eq!(outcomes(&response), json!([[1], "forbidden", "topic-not-found", "topic-not-found", "forbidden"]));
    assert_eq!(response.at("/results/2"), response.at("/results/3"));
    assert_eq!(api.send(publishes(&[to("mine")])).await.code(), "unauthenticated");
}

#[tokio::test]
async fn only_the_lines_beyond_a_rate_limit_have_to_wait() {
    let api = Api::with(Options { creation_rates: RateLimiter::for_creations(2), ..Options::default() }).await;
    api.post("/topics", r#"{"name":"old"}"#).await;
    api.put("/policies/**", r#"{"autoCreate":true}"#).await;
    let mut request = publishes(&["a", "b", "c", "old"].map(to));
    request.extensions_mut().insert(remote([192, 0, 2, 1]));

    let response = api.send(request).await;

    assert_eq!(outcomes(&response), json!([[1], [1], "creation-rate", [1]]));
    assert!(response.at("/results/2/retryAfter").as_u64() > Some(0), "{}", response.text());
}

#[tokio::test]
async fn a_request_has_at_most_a_thousand_messages_in_all_its_lines() {
    let api = Api::with_topics(&["a", "b"]).await;
    let line = |topic: &str, count| json!({ "topic": topic, "messages": vec![json!({ "value": 1 }); count] });

    assert_eq!(api.send(publishes(&[line("a", 500), line("b", 501)])).await.code(), "too-large");
    assert_eq!(api.send(publishes(&[line("a", 500), line("b", 500)])).await.at("/results/0/messages/499/seq"), 500);
}

#[tokio::test]
async fn the_age_in_the_query_applies_to_each_line_that_has_none() {
    let api = Api::with_topics(&["old", "new"]).await;
    let message = json!([{ "value": 1, "key": "k" }]);
    let old = json!({ "topic": "old", "messages": message });
    let new = json!({ "topic": "new", "messages": message, "ageMs": 0 });

    let response = api.send(ndjson("/publishes?ageMs=999999999", format!("{old}\n{new}"))).await;
    assert_eq!(outcomes(&response), json!(["key-forgotten", [1]]));
}

#[tokio::test]
async fn the_lines_of_a_request_stay_within_the_limit_on_all_topics_together() {
    let api = Api::with_node(Options::default(), |node| {
        node.new_topics.auto_create = true;
        node.total_bytes_max = Some(3_500);
    })
    .await;
    let line = |number| json!({ "topic": format!("t:{number}"), "messages": [{ "value": "x".repeat(996) }] });

    let outcomes = outcomes(&api.send(publishes(&Vec::from_iter((0..10).map(line)))).await);
    let count = |outcome: Value| outcomes.as_array().unwrap().iter().filter(|other| **other == outcome).count();
    assert_eq!([count(json!([1])), count(json!("storage-full"))], [3, 7]);
}
