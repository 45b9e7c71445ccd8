//! What one user's rights let them do to another, and what a service is exempt from.

use serde_json::json;

use super::access::{SECRET, new_token, patterns, sign, token, token_of, with_token_rules};
use super::*;
use crate::auth::{TokenRules, UnsignedToken};
use crate::http::{RateLimiter, StreamLimit};

pub(super) fn with_inboxes() -> Options {
    with_token_rules(TokenRules { inboxes: true, ..TokenRules::default() })
}

impl Api {
    pub(super) async fn post_as(&self, token: &str, path: &str, body: &Value) -> TestResponse {
        self.send_as(token, json(Method::POST, path, body.to_string())).await
    }
}

#[tokio::test]
async fn only_a_user_with_the_manage_permission_can_close_an_inbox() {
    let (api, end) = (Api::with(with_inboxes()).await, json!({ "value": 1, "end": true }));
    for writer in [token_of("eve", &[]), token_of("backend", &["**"])] {
        assert_eq!(api.post_as(&writer, "/topics/inbox:ada", &end).await.code(), "forbidden");
        let batch = ndjson("/topics/inbox:ada", format!("{{\"value\":0}}\n{end}"));
        assert_eq!(api.send_as(&writer, batch).await.code(), "forbidden");
    }
    let manager = token(&[], &[], &["inbox:*"], false);
    assert_eq!(api.post_as(&manager, "/topics/inbox:ada", &end).await.at("/seq"), 1);
    assert_eq!(api.get_as(&manager, "/topics/inbox:ada").await.at("/endPermission"), "manage");
}

#[tokio::test]
async fn a_topic_or_its_policy_can_require_the_manage_permission_for_closing_it() {
    let api = Api::with_auth(&["open", "patched", "bulk:1"]).await;
    let manager = token(&["**"], &[], &["**"], true);
    let backend = sign(&UnsignedToken { publish: patterns(&["**"]), service: true, ..new_token() });
    let change = async |method, path, body: Value| api.send_as(&manager, json(method, path, body.to_string())).await;
    change(Method::PATCH, "/topics/open", json!({ "endPermission": "publish" })).await;

    let reserved = || json!({ "endPermission": "manage" });
    assert_eq!(change(Method::PATCH, "/topics/patched", reserved()).await.at("/endPermission"), "manage");
    assert_eq!(change(Method::PATCH, "/topics?match=bulk:*", reserved()).await.at("/topics"), 1);
    change(Method::POST, "/topics", json!({ "name": "created", "endPermission": "manage" })).await;
    change(Method::PUT, "/policies/new:*", json!({ "autoCreate": true, "endPermission": "manage" })).await;
    assert_eq!(api.get_as(&manager, "/policies").await.at("/policies/0/endPermission"), "manage");
    let conflict = change(Method::POST, "/topics", json!({ "name": "created", "endPermission": "publish" })).await;
    assert_eq!(conflict.at("/existing/endPermission"), "manage");

    let (plain, end) = (json!({ "value": 1 }), json!({ "value": 1, "end": true }));
    assert_eq!(api.post_as(&backend, "/topics/open", &end).await.code(), "");
    for path in ["patched", "bulk:1", "created", "new:1"].map(|topic| format!("/topics/{topic}")) {
        let mut codes = Vec::new();
        for (token, body) in [(&backend, &end), (&backend, &plain), (&backend, &end), (&manager, &end)] {
            codes.push(api.post_as(token, &path, body).await.code());
        }
        assert_eq!(codes, ["forbidden", "", "forbidden", ""], "{path}");
    }
}

#[tokio::test]
async fn each_sender_has_its_own_idempotency_keys_in_an_inbox() {
    let api = Api::with(with_inboxes()).await;
    let mut results = Vec::new();
    for (sender, value) in [("eve", 1), ("bob", 1), ("cy", 2), ("bob", 1), ("bob", 2)] {
        let response =
            api.post_as(&token_of(sender, &[]), "/topics/inbox:ada", &json!({ "value": value, "key": "k" })).await;
        results.push(response.status.as_u16());
    }
    assert_eq!(results, [201, 201, 201, 200, 422]);
    for (worker, status) in [("one", 201), ("two", 200)] {
        let response =
            api.post_as(&token_of(worker, &["**"]), "/topics/inbox:ada", &json!({ "value": 3, "key": "k" })).await;
        assert_eq!(response.status, status);
    }
}

#[tokio::test]
async fn writing_to_inboxes_does_not_reveal_them_and_creating_them_is_rate_limited() {
    let api = Api::with(Options { creation_rates: RateLimiter::for_creations(2), ..with_inboxes() }).await;
    let (eve, message) = (token_of("eve", &[]), json!({ "value": 1 }));
    for (inbox, code) in [("ada", ""), ("eve", ""), ("bob", "creation-rate"), ("ada", "")] {
        assert_eq!(api.post_as(&eve, &format!("/topics/inbox:{inbox}"), &message).await.code(), code);
    }
    for (inbox, seq) in [("/topics/inbox:ada", 0), ("/topics/inbox:eve", 2)] {
        assert_eq!(api.post_as(&eve, inbox, &message).await.at("/seq"), seq);
    }
    let listed = api.get_as(&eve, "/topics").await;
    assert_eq!((listed.at("/topics/0/name"), listed.at("/topics/1")), (json!("inbox:eve"), Value::Null));
    for path in ["/topics/inbox:ada", "/topics/inbox:bob"] {
        assert_eq!(api.get_as(&eve, path).await.code(), "forbidden", "whether it exists or not");
    }
    assert_eq!(api.get_as(&token_of("backend", &["inbox:*"]), "/topics/inbox:ada").await.at("/messages"), 3);
}

#[tokio::test]
async fn per_user_limit_errors_name_their_setting_and_service_tokens_are_exempt() {
    let limits = || Options {
        creation_rates: RateLimiter::for_creations(1),
        publish_rates: RateLimiter::for_publishes(1),
        stream_limit: StreamLimit::new(1),
        ..with_token_rules(TokenRules::default())
    };
    let all = UnsignedToken {
        publish: patterns(&["**"]),
        subscribe: patterns(&["**"]),
        manage: patterns(&["**"]),
        ..new_token()
    };
    for is_service in [false, true] {
        let (api, token) = (Api::with(limits()).await, sign(&UnsignedToken { service: is_service, ..all.clone() }));
        let mut responses = Vec::new();
        for topic in ["a", "b"] {
            responses.push(api.post_as(&token, "/topics", &json!({ "name": topic })).await.text().to_owned());
            let batch = ndjson("/topics/a", "{\"value\":1}\n".repeat(10));
            responses.push(api.send_as(&token, batch).await.text().to_owned());
        }
        let _first = api.get_raw("/sse?topic=a", Some(&token)).await;
        responses.push(next(&mut api.get_raw("/sse?topic=a", Some(&token)).await.into_body()).await);
        for setting in ["--max-creation-rate", "--max-publish-rate", "--max-streams-per-subject"] {
            assert_eq!(responses.concat().contains(setting), !is_service, "{setting} in {responses:?}");
        }
        assert_eq!(api.app().metrics.recent_refusals().len(), if is_service { 0 } else { 3 });
    }
}

#[tokio::test]
async fn a_token_with_an_unknown_claim_is_refused_and_the_error_names_the_claim() {
    let claims = json!({ "exp": new_token().expires_at.as_millis() / 1_000, "repl": { "servce": true } });
    let key = jsonwebtoken::EncodingKey::from_secret(SECRET).expect("a key");
    let token = jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).expect("a token");
    let refusal = Api::with_auth(&[]).await.get_as(&token, "/topics").await;
    assert!(refusal.code() == "invalid-token" && refusal.text().contains("`servce`"), "{}", refusal.text());
}
