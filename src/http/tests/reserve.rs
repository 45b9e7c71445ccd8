//! The part of the cluster that only backends may fill.

use futures_util::future::join_all;
use serde_json::json;

use super::access::{new_token, options, patterns, sign, token_of};
use super::*;
use crate::api::cluster::ClusterBody;
use crate::auth::UnsignedToken;

fn backend() -> String {
    sign(&UnsignedToken { publish: patterns(&["t:*"]), manage: patterns(&["t:*"]), service: true, ..new_token() })
}

fn message() -> Value {
    json!({ "value": "x".repeat(996) })
}

async fn start(adjust: impl FnOnce(&mut NodeSettings)) -> Api {
    Api::with_node(options(), |node| {
        node.new_topics.auto_create = true;
        adjust(node);
    })
    .await
}

/// Sends 30 publishes at once. Returns how many were stored, and checks the error of the others.
async fn burst(api: &Api, token: &str, topic: impl Fn(usize) -> String, error: &str) -> usize {
    let publish = async |number| api.post_as(token, &format!("/topics/{}", topic(number)), &message()).await.code();
    let codes = join_all((0..30).map(publish)).await;
    assert!(codes.iter().all(|code| code.is_empty() || code == error), "{codes:?}");
    codes.iter().filter(|code| code.is_empty()).count()
}

#[tokio::test]
async fn users_leave_a_tenth_of_the_bytes_to_backends_but_may_still_replace_messages() {
    let api = start(|node| node.total_bytes_max = Some(20_000)).await;
    let eve = token_of("eve", &["t:*"]);
    api.post_as(&backend(), "/topics", &json!({ "name": "t:ring", "retention": { "maxMessages": 1 } })).await;
    assert_eq!(api.post_as(&eve, "/topics/t:ring", &message()).await.code(), "");

    let mut stored = burst(&api, &eve, |_| "t:a".to_owned(), "storage-full").await;
    while api.post_as(&eve, "/topics/t:a", &message()).await.status.is_success() {
        stored += 1;
    }
    assert_eq!(stored, 17);

    for (token, topic) in [(&backend(), "t:a"), (&eve, "t:ring"), (&backend(), "t:b")] {
        assert_eq!(api.post_as(token, &format!("/topics/{topic}"), &message()).await.code(), "", "{topic}");
    }
}

#[tokio::test]
async fn users_leave_a_tenth_of_the_topics_to_backends() {
    let api = start(|node| node.quotas.topics = 20).await;
    let eve = token_of("eve", &["t:*"]);
    api.post_as(&backend(), "/topics/t:first", &message()).await;

    assert!(burst(&api, &eve, |number| format!("t:{number}"), "topics-full").await <= 17);
    for topic in ["t:a", "t:b"] {
        assert_eq!(api.post_as(&backend(), &format!("/topics/{topic}"), &message()).await.code(), "");
    }
    assert_eq!(api.post_as(&eve, "/topics/t:first", &message()).await.code(), "");
}

#[tokio::test]
async fn users_leave_some_disk_space_to_backends() {
    let api = start(|_| {}).await;
    let node = &api.app().node;
    let disk = async || loop {
        match node.disk_capacity().disk_of(node.cluster().node) {
            Some(disk) => break disk,
            None => tokio::task::yield_now().await,
        }
    };
    let free = disk().await.watermark() * 5 / 4;
    node.disk_capacity().simulated_free_bytes.set(free).expect("unset");
    while disk().await.free != free {
        tokio::task::yield_now().await;
    }

    let eve = token_of("eve", &["t:*"]);
    while api.post_as(&eve, "/topics/t:a", &message()).await.code() != "storage-full" {}
    assert_eq!(api.post_as(&backend(), "/topics/t:a", &message()).await.code(), "");
}

#[tokio::test]
async fn the_metrics_port_names_no_topic_or_user() {
    let api = start(|node| node.quotas.topics = 1).await;
    api.post_as(&backend(), "/topics", &json!({ "name": "t:ada", "presence": true, "presenceLog": "t:ada" })).await;
    api.post_as(&token_of("eve", &["t:*"]), "/topics/t:ada", &message()).await;

    let node = &api.app().node;
    let text = |body| serde_json::to_string(&body).expect("JSON");
    assert!(text(ClusterBody::new(node, true)).contains("\"cause\""));
    assert!(!text(ClusterBody::for_monitors(node)).contains("\"cause\""));
}

#[tokio::test]
async fn concurrent_publishes_that_replace_one_another_are_not_refused_near_the_limit() {
    let api = start(|node| node.total_bytes_max = Some(2_500)).await;
    api.post_as(&backend(), "/topics", &json!({ "name": "t:ring", "retention": { "maxMessages": 1 } })).await;
    assert_eq!(burst(&api, &backend(), |_| "t:ring".to_owned(), "").await, 30);
}
