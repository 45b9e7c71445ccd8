//! Creation of topics on any node.

use reqwest::Method;
use serde_json::json;

use crate::support::cluster::{Cluster, STABLE_LEADER, Subscriber, wait_until};

#[tokio::test]
async fn a_topic_can_be_created_on_a_follower() {
    // After an election, the first create may be retried, and return 200 instead of 201.
    let mut cluster = Cluster::with(3, &STABLE_LEADER).await;
    let leader = cluster.leader().await;
    for follower in (0..3).filter(|node| *node != leader) {
        let topic = format!("of-node-{follower}");
        let created = cluster.client.create(cluster.url(follower), &topic).await.expect(201);
        assert_eq!(created.json()["name"], topic.as_str());
        cluster.client.get(cluster.url(follower), &format!("/topics/{topic}")).await.expect(200);
        cluster.client.create(cluster.url(follower), &topic).await.expect(200);
        cluster.client.create(cluster.url(leader), &topic).await.expect(200);
    }
}

#[tokio::test]
async fn any_node_streams_a_topic_that_was_just_created() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    // The follower may not have applied the creation yet. A 404 would stop an EventSource for good.
    for number in 0..30 {
        let topic = format!("new-{number}");
        cluster.client.ensure_topic(cluster.url(leader), &topic).await;
        let url = format!("{}/topics/{topic}/sse", cluster.url(follower));
        let stream = cluster.client.request(Method::GET, &url).send().await.expect("a response");
        assert_eq!(stream.status(), 200, "{topic}");
    }
}

#[tokio::test]
async fn creating_an_existing_topic_does_not_disturb_its_subscribers() {
    let cluster = Cluster::of(1).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.ensure_topic(node, "orders").await;
    let subscriber = Subscriber::live(client, node, "/topics/orders/sse").await;

    client.create(node, "orders").await.expect(200);
    let other = json!({ "name": "orders", "retention": { "maxMessages": 7 } });
    client.post(node, "/topics", &other).await.expect(409);
    let message = client.publish(node, "orders", json!("still here")).await;

    subscriber.assert_receives(&[message]).await;
    assert_eq!(subscriber.streams(), 1);
}

#[tokio::test]
async fn a_topic_that_nobody_publishes_to_expires_on_all_nodes() {
    // A topic doesn't expire while it remembers an idempotency key.
    let cluster = Cluster::with(3, &[["--key-max-age", "1s"], STABLE_LEADER].concat()).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    let topic_defaults = json!({ "autoCreate": true, "expireAfterSeconds": 1 });
    client
        .send_with_retries(client.request(Method::PUT, &format!("{node}/policies/answers:*")).json(&topic_defaults))
        .await
        .expect(201);
    let subscriber = Subscriber::live(client, cluster.url(1), "/sse?match=answers:*").await;
    let first = client.publish(cluster.url(2), "answers:1", json!("first")).await;
    for node in cluster.urls() {
        wait_until("the topic has expired", async || {
            (client.get(&node, "/topics/answers:1").await.status == 404).then_some(())
        })
        .await;
    }
    let next = client.publish(cluster.url(2), "answers:1", json!("next")).await;
    subscriber.assert_receives(&[first, next]).await;
}
