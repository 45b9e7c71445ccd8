//! Publishes through any node: readable there once acknowledged, and stored exactly once.

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Message, STABLE_LEADER};

#[tokio::test]
async fn a_publish_to_a_follower_is_readable_there_at_once_and_stored_on_all_nodes() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    cluster.client.ensure_topic(cluster.url(leader), "orders").await;
    let mut published = Vec::new();
    for value in 0..20 {
        for follower in (0..3).filter(|node| *node != leader) {
            let message = cluster.client.publish(cluster.url(follower), "orders", value.into()).await;
            let messages = cluster.client.messages(cluster.url(follower), "orders").await.expect("a page");
            assert_eq!(messages.last(), Some(&message), "it is read where it was written");
            published.push(message);
        }
    }
    cluster.wait_until_replicated("orders", &published).await;
}

#[tokio::test]
async fn a_publish_retried_with_its_idempotency_key_is_stored_once() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let publish = |cluster: &Cluster, node: usize, value: Value| {
        let request = client.publish_request(cluster.url(node), "orders", &value).header("Idempotency-Key", "order-1");
        client.send_with_retries(request)
    };
    let first = publish(&cluster, 0, json!("paid")).await;
    assert!(matches!(first.status, 200 | 201), "{first:?}");
    for node in 0..3 {
        assert_eq!(publish(&cluster, node, json!("paid")).await.expect(200).text, first.text);
        let other = publish(&cluster, node, json!("unpaid")).await.expect(422);
        assert_eq!(other.code().as_deref(), Some("key-reused"));
    }
    let leader = cluster.leader().await;
    cluster.nodes[leader].kill();
    let after = publish(&cluster, (leader + 1) % 3, json!("paid")).await.expect(200);
    assert_eq!(after.text, first.text, "through a change of leader too");
    cluster.nodes[leader].start().await;
    let stored: Message = serde_json::from_value(first.json()).expect("a message");
    cluster.wait_until_replicated("orders", &[stored]).await;
}

#[tokio::test]
async fn a_lagging_node_refuses_a_retry_whose_idempotency_key_was_evicted() {
    let mut cluster = Cluster::with(3, &[&["--key-max-count", "1"], &STABLE_LEADER[..]].concat()).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    client.ensure_topic(cluster.url(leader), "orders").await;
    let publish = |node: usize, key: &str| {
        client.publish_request(cluster.url(node), "orders", &json!(1)).header("Idempotency-Key", key)
    };
    client.send(publish(follower, "first")).await.expect(201);
    cluster.nodes[follower].suspend().await;
    client.send(publish(leader, "second")).await.expect(201);
    // `ageMs` is the time since the first attempt.
    let again = publish(follower, "first").query(&[("ageMs", 60_000)]);
    let again = tokio::spawn({
        let client = client.clone();
        async move { client.send(again).await }
    });
    cluster.nodes[follower].signal(Signal::CONT);
    assert_eq!(again.await.expect("no panic").expect(410).code().as_deref(), Some("key-forgotten"));
}
