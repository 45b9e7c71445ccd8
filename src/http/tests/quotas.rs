//! The daily quotas of a user.

use futures_util::future::join_all;
use serde_json::json;

use super::access::{new_token, patterns, sign, token, token_of};
use super::isolation::with_inboxes;
use super::*;
use crate::api::cluster::ClusterBody;
use crate::auth::UnsignedToken;
use crate::http::RateLimiter;

/// A user may store two [`message`]s, and create two topics.
async fn with_quotas() -> Api {
    let quota = |per_day| RateLimiter::default().with_daily_quota(Some(per_day));
    Api::with(Options { publish_rates: quota(2_500), creation_rates: quota(2), ..with_inboxes() }).await
}

fn message(key: &str) -> Value {
    json!({ "value": "x".repeat(1_000), "key": key })
}

#[tokio::test]
async fn failed_duplicate_and_unretained_publishes_do_not_count_against_a_quota() {
    let api = with_quotas().await;
    let volatile = json!({ "name": "volatile", "retention": { "maxMessages": 0 } });
    api.post_as(&token(&[], &[], &["**"], false), "/topics", &volatile).await;
    let eve = token_of("eve", &["missing", "volatile"]);
    for (topic, key, code) in [
        ("inbox:ada", "a", ""),
        ("missing", "b", "topic-not-found"),
        ("inbox:bob", "b", ""),
        ("inbox:ada", "c", "quota-exceeded"),
        ("inbox:ada", "a", ""),
        ("volatile", "d", ""),
    ] {
        assert_eq!(api.post_as(&eve, &format!("/topics/{topic}"), &message(key)).await.code(), code, "{topic} {key}");
    }
    assert_eq!(api.post_as(&token_of("bob", &[]), "/topics/inbox:ada", &message("a")).await.code(), "");
}

#[tokio::test]
async fn explicit_and_automatic_topic_creation_both_count_against_the_daily_topic_quota() {
    let api = with_quotas().await;
    let ada = token(&[], &[], &["own:*"], false);
    let line = |topic: &str| format!("{}\n", json!({ "topic": topic, "value": 1 }));
    assert_eq!(api.post_as(&ada, "/topics", &json!({ "name": "own:1" })).await.code(), "");
    assert_eq!(api.send_as(&ada, ndjson("/messages", line("inbox:1").repeat(2))).await.code(), "");
    for rejected in [
        api.post_as(&ada, "/topics", &json!({ "name": "own:2" })).await,
        api.post_as(&ada, "/topics/inbox:2", &message("a")).await,
        api.send_as(&ada, ndjson("/messages", line("inbox:2"))).await,
    ] {
        assert_eq!(rejected.at("/setting"), "max-daily-topics-per-user");
    }
}

#[tokio::test]
async fn concurrent_writes_are_charged_once_for_the_topic_that_they_create() {
    for (creation_rates, code) in [
        (RateLimiter::default().with_daily_quota(Some(1)), "quota-exceeded"),
        (RateLimiter::for_creations(1), "creation-rate"),
    ] {
        let api = Api::with(Options { creation_rates, ..with_inboxes() }).await;
        let ada = token(&[], &[], &["inbox:*"], false);
        let ways = || {
            [
                json(Method::POST, "/topics/inbox:1", r#"{"value":1}"#),
                json(Method::POST, "/topics", r#"{"name":"inbox:1"}"#),
                ndjson("/messages", r#"{"topic":"inbox:1","value":1}"#),
            ]
        };
        for response in join_all(ways().into_iter().chain(ways()).map(|request| api.send_as(&ada, request))).await {
            assert_eq!(response.code(), "");
        }
        assert_eq!(api.post_as(&ada, "/topics", &json!({ "name": "inbox:2" })).await.code(), code);
    }
}

#[tokio::test]
async fn concurrent_duplicates_are_charged_once() {
    let api = with_quotas().await;
    let eve = token_of("eve", &[]);
    api.post_as(&eve, "/topics/inbox:ada", &json!({ "value": 1 })).await;
    let publish = async |key: &str| api.post_as(&eve, "/topics/inbox:ada", &message(key)).await;
    join_all([publish("a"), publish("a")]).await;
    assert_eq!(publish("b").await.code(), "");
    assert_eq!(publish("c").await.code(), "quota-exceeded");
}

#[tokio::test]
async fn backends_have_no_quotas() {
    let api = with_quotas().await;
    let writer = || UnsignedToken { publish: patterns(&["inbox:*"]), ..new_token() };
    for (name, backend) in [
        ("service", sign(&UnsignedToken { service: true, ..writer() })),
        ("nameless", sign(&UnsignedToken { subject: None, ..writer() })),
        ("wildcard", token_of("worker", &["**"])),
    ] {
        for number in 0..3 {
            assert_eq!(api.post_as(&backend, &format!("/topics/inbox:{name}{number}"), &message("a")).await.code(), "");
        }
    }
}

#[tokio::test]
async fn only_operators_see_which_users_filled_the_storage_of_the_cluster() {
    let api = Api::with_node(with_inboxes(), |node| node.total_bytes_max = Some(1_200)).await;
    api.post_as(&token_of("mallory", &[]), "/topics/inbox:ada", &message("a")).await;
    let cause = r#"users who stored the most: "mallory" (1.0 KiB); topics that grew most: "inbox:ada" (1.0 KiB)"#;
    let for_operators = api.get_as(&token(&[], &[], &[], true), "/cluster").await;
    assert_eq!(for_operators.at("/health/findings/0/cause"), cause);
    let for_users = api.get_as(&token_of("bob", &[]), "/cluster").await.json();
    for body in [for_users, json!(ClusterBody::for_monitors(&api.app().node))].map(|body| body.to_string()) {
        assert!(body.contains("total_limit") && !body.contains("mallory"), "{body}");
    }
}
