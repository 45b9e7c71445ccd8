//! What users and guests may do in a topic that they share, and what a token gains from the rights of guests.

use serde_json::json;

use super::access::{SECRET, new_token, patterns, sign, token_of};
use super::*;
use crate::auth::{KeySet, Rights, TokenRules, TokenVerifier, UnsignedToken};
use crate::http::RateLimiter;

/// Everyone may read and publish to `*:public`.
fn with_guests() -> Options {
    let anonymous =
        Rights { subscribe: patterns(&["*:public"]), publish: patterns(&["*:public"]), ..Rights::default() };
    let verifier = TokenVerifier::new(KeySet::secret(SECRET).expect("a secret"), TokenRules::default(), anonymous);
    Options { auth: Some(Arc::new(verifier)), ..Options::default() }
}

async fn start(options: Options) -> Api {
    Api::with_node(options, |node| node.new_topics.auto_create = true).await
}

fn writer() -> UnsignedToken {
    UnsignedToken { publish: patterns(&["room:*"]), ..new_token() }
}

#[tokio::test]
async fn only_a_manager_or_a_backend_ends_a_topic_and_only_a_backend_names_a_sender() {
    let api = start(with_guests()).await;
    for (topic, token, may_end, may_name) in [
        ("room:1", Some(writer()), false, false),
        ("room:2", Some(UnsignedToken { publish: patterns(&["**"]), ..writer() }), false, false),
        ("room:3", Some(UnsignedToken { manage: patterns(&["room:3"]), ..writer() }), true, false),
        ("room:4", Some(UnsignedToken { service: true, ..writer() }), true, true),
        ("room:5", Some(UnsignedToken { admin: true, ..writer() }), true, true),
        ("room:6", Some(UnsignedToken { subject: None, ..writer() }), false, false),
        ("a:public", None, false, false),
        ("b:public", Some(UnsignedToken { service: true, ..writer() }), false, false),
    ] {
        let token = token.as_ref().map(sign);
        let send = async |request| api.send(with_token(request, token.as_deref())).await;
        let path = format!("/topics/{topic}");

        let posing = json!({ "value": 1, "headers": { "Repl.Sender": "eve", "a": "b" } });
        let stored = send(json(Method::POST, &path, posing.to_string())).await.at("/headers");
        assert_eq!(stored, if may_name { posing["headers"].clone() } else { json!({ "a": "b" }) }, "{topic}");

        let line = json!({ "topic": topic, "value": 1, "end": true, "key": "end" });
        let single = json(Method::POST, &path, r#"{"value":1,"end":true,"key":"end"}"#);
        for request in [single, ndjson("/messages", line.to_string())] {
            assert_eq!(send(request).await.status.is_success(), may_end, "{topic}");
        }
    }
}

#[tokio::test]
async fn a_token_has_the_rights_of_guests_and_keeps_its_quota_there() {
    let publish_rates = RateLimiter::default().with_daily_quota(Some(1_500));
    let api = start(Options { publish_rates, ..with_guests() }).await;
    let message = json!({ "value": "x".repeat(1_000) });
    let without_subject = sign(&UnsignedToken { subject: None, token: Some("id".to_owned()), ..new_token() });

    for token in [token_of("ada", &[]), without_subject] {
        assert_eq!(api.post_as(&token, "/topics/a:public", &message).await.code(), "");
        assert_eq!(api.post_as(&token, "/topics/a:public", &message).await.code(), "quota-exceeded");
        assert_eq!(api.get_as(&token, "/topics").await.at("/topics/0/name"), "a:public");
        let mut stream = api.get_raw("/sse?match=**&after=earliest", Some(&token)).await.into_body();
        assert!(read_until(&mut stream, "event: repl.ready\n").await.contains("a:public"));
    }
    assert_eq!(api.get_as("invalid", "/topics/a:public").await.code(), "invalid-token");
}
