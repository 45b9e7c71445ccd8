//! The header `repl.sender`, and the idempotency keys of each sender.

use serde_json::json;

use super::access::{new_token, options, patterns, sign, token, token_of};
use super::*;
use crate::auth::UnsignedToken;

async fn api() -> Api {
    let api = Api::with_node(options(), |node| node.sender_patterns = patterns(&["chat:*"])).await;
    api.create_as_root(&["chat:1", "news"]).await
}

#[tokio::test]
async fn messages_of_inboxes_and_named_topics_say_who_sent_them() {
    let api = api().await;
    let (eve, reader) = (token_of(r#"e"ve"#, &["**"]), token(&[], &["**"], &[], false));
    for (topic, sender) in [("chat:1", json!(r#"e"ve"#)), ("inbox:ada", json!(r#"e"ve"#)), ("news", Value::Null)] {
        let path = format!("/topics/{topic}");
        let single = api.send_as(&eve, json(Method::POST, &path, r#"{"value":1,"headers":{"a":"b"}}"#)).await;
        assert_eq!([single.at("/headers/a"), single.at("/headers/repl.sender")], [json!("b"), sender.clone()]);
        api.send_as(&eve, ndjson(&path, r#"{"value":2}"#)).await;
        api.send_as(&eve, ndjson("/messages", json!({ "topic": topic, "value": 3 }).to_string())).await;
        let line = json!({ "topic": topic, "messages": [{ "value": 4 }] });
        api.send_as(&eve, ndjson("/publishes", line.to_string())).await;
        let stored = api.get_as(&reader, &format!("{path}/messages")).await.json();
        let senders = stored["messages"].as_array().unwrap().iter().map(|one| &one["headers"]["repl.sender"]);
        assert_eq!(senders.collect::<Vec<_>>(), [&sender; 4], "{topic}");
    }
}

#[tokio::test]
async fn a_publisher_cannot_forge_the_sender_header() {
    let (api, eve) = (api().await, token_of("eve", &["**"]));
    let nameless = sign(&UnsignedToken { subject: None, publish: patterns(&["**"]), ..new_token() });
    for name in ["repl.sender", r"repl\u002esender", "Repl.Sender"] {
        let body = format!(r#"{{"value":1,"headers":{{"{name}":"bob","a":"b","{name}":"bob"}}}}"#);
        for (token, headers) in
            [(&eve, r#""headers":{"a":"b","repl.sender":"eve"}"#), (&nameless, r#""headers":{"a":"b"}"#)]
        {
            let response = api.send_as(token, json(Method::POST, "/topics/chat:1", body.clone())).await;
            assert!(response.text().contains(headers), "{}", response.text());
        }
    }
}

#[tokio::test]
async fn each_sender_has_their_own_idempotency_keys() {
    let api = api().await;
    for (user, status) in [("ada", 201), ("bob", 201), ("ada", 200)] {
        let request = json(Method::POST, "/topics/chat:1", r#"{"value":"hello","key":"1"}"#);
        let response = api.send_as(&token_of(user, &["chat:*"]), request).await;
        assert_eq!((response.status.as_u16(), response.at("/headers/repl.sender")), (status, json!(user)));
    }
}

#[tokio::test]
async fn users_have_their_own_idempotency_keys_in_every_topic_and_backends_share_theirs() {
    let api = api().await;
    let senders = [("ada", "news", false), ("bob", "news", false), ("ada", "news", true)];
    let workers = [("worker-1", "**", false), ("worker-2", "**", true)];

    for (subject, right, is_repeat) in senders.into_iter().chain(workers) {
        let before = api.app().node.cursor();
        let token = token_of(subject, &[right]);
        let single = json(Method::POST, "/topics/news", r#"{"value":1,"key":"single"}"#);
        let line = json!({ "topic": "news", "value": 1, "key": "line" });
        let shared = json!({ "topic": "news", "messages": [{ "value": 1, "key": "shared" }] });
        for request in [single, ndjson("/messages", line.to_string()), ndjson("/publishes", shared.to_string())] {
            assert!(api.send_as(&token, request).await.status.is_success());
        }

        let stored = api.app().node.cursor().position.get() - before.position.get();
        assert_eq!(stored, if is_repeat { 0 } else { 3 }, "{subject}");
    }
}
