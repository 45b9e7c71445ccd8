//! Live streams: every message once and in order, whatever other subscribers do.

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Message, Observation, StalledSubscriber, Subscriber, Subscription};

/// Publishes `count` messages concurrently.
async fn burst(cluster: &Cluster, node: usize, topic: &str, count: u64) -> Vec<Message> {
    let publish = |value: u64| tokio::spawn(cluster.client.publish(cluster.url(node), topic, value.into()));
    let publishes: Vec<_> = (0..count).map(publish).collect();
    let mut messages = Vec::new();
    for publish in publishes {
        messages.push(publish.await.expect("published"));
    }
    messages.sort_unstable_by_key(|message| message.seq);
    messages
}

#[tokio::test]
async fn bursts_arrive_complete_and_in_order() {
    let cluster = Cluster::of(1).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.ensure_topic_with_retention(node, "orders", 5_000).await;
    let subscriber = Subscriber::live(client, node, "/topics/orders/sse").await;
    let by_pattern = Subscriber::live(client, node, "/sse?match=*").await;
    let mut messages = Vec::new();
    for count in [1, 63, 64, 65, 1_000] {
        messages.extend(burst(&cluster, 0, "orders", count).await);
        subscriber.assert_receives(&messages).await;
        by_pattern.assert_receives(&messages).await;
    }
}

#[tokio::test]
async fn a_stalled_subscriber_holds_up_neither_publishers_nor_other_subscribers() {
    let cluster = Cluster::of(1).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.ensure_topic(node, "orders").await;
    client.ensure_topic(node, "other").await;
    let mut stalled = Vec::new();
    for path in ["/topics/orders/sse", "/sse?topic=orders&topic=other", "/sse?match=**"] {
        stalled.push(StalledSubscriber::open(node, path).await);
    }
    let healthy = Subscriber::live(client, node, "/topics/orders/sse").await;
    let elsewhere = Subscriber::live(client, node, "/sse?match=*").await;

    // Far more than socket buffers and the broker hold for a client that doesn't read.
    let large = Value::from("x".repeat(60_000));
    let (mut orders, mut all) = (Vec::new(), Vec::new());
    for round in 0..300 {
        orders.push(client.publish(node, "orders", large.clone()).await);
        all.extend(orders.last().cloned());
        if round % 50 == 0 {
            all.push(client.publish(node, "other", json!(round)).await);
        }
    }

    healthy.assert_receives(&orders).await;
    elsewhere.assert_receives(&all).await;
    assert_eq!((healthy.streams(), elsewhere.streams()), (1, 1));
    // Of the 18 MB published, the broker holds no more than a topic's fan-out buffer.
    let buffered = client.metric(node, "repl_fanout_kept_bytes").await.expect("a number");
    assert!(buffered < 2_000_000, "{buffered} bytes are buffered");
}

#[tokio::test]
async fn every_sse_control_event_has_json_data_and_an_id() {
    let cluster = Cluster::with(1, &["--keep-alive", "100ms"]).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    for topic in ["orders", "other"] {
        client.ensure_topic_with_retention(node, topic, 2).await;
    }
    let first = client.publish(node, "orders", json!(1)).await;
    client.publish_all(node, "orders", 2..6).await;
    let subscription = Subscription::new([node], "/sse?topic=orders").after(&first.id);
    let subscriber = Subscriber::start(client, subscription);

    // Reports the messages that the subscriber has missed.
    subscriber.wait_for_event("repl.gap").await;
    let ready = subscriber.wait_for_event("repl.ready").await;
    let elsewhere = client.publish(node, "other", json!(1)).await;
    // `repl.cursor` gives a later id to resume from when only other topics had messages.
    let moved = subscriber.wait_for_event("repl.cursor").await;
    client.send(client.request(Method::DELETE, &format!("{node}/topics/orders"))).await.expect(204);
    let deleted = subscriber.wait_for_event("repl.topic").await;

    assert_eq!(ready.json(), json!({ "cursor": ready.id }));
    assert_eq!((moved.json(), &moved.id), (json!({ "cursor": elsewhere.id }), &elsewhere.id));
    assert_eq!(deleted.json(), json!({ "topic": "orders", "deleted": true }));
    for event in subscriber.events() {
        assert!(event.has_id && !event.id.is_empty() && event.json().is_object(), "{event:?}");
    }
}

#[tokio::test]
async fn keep_alives_on_an_idle_stream_are_sse_comments_without_empty_event_blocks() {
    let mut cluster = Cluster::with(1, &["--keep-alive", "100ms"]).await;
    let subscriber = Subscriber::live(&cluster.client, cluster.url(0), "/sse?topic=quiet").await;
    // Once a later stream has had five keep-alives, the first one has had about as many.
    let mut second = StalledSubscriber::open(cluster.url(0), "/sse?topic=quiet").await;
    second.wait_for_comments(5).await;
    assert_eq!(cluster.nodes[0].stop().await, Some(0));

    let closed = |seen: &[Observation]| seen.iter().find(|seen| matches!(seen, Observation::Closed { .. })).cloned();
    let closed = subscriber.wait_until("the end of the stream", closed).await;
    let Observation::Closed { graceful, mid_event, comments, empty_blocks } = closed else { panic!("it is closed") };
    assert!(graceful && !mid_event && comments >= 4, "{comments} comments");
    assert_eq!(empty_blocks, 0);
}

#[tokio::test]
async fn a_node_without_subscribers_of_a_topic_does_no_fan_out_for_it() {
    const MESSAGES: u64 = 200;
    const READERS: usize = 50;
    let cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    for topic in ["busy", "quiet"] {
        client.ensure_topic(&urls[0], topic).await;
    }
    let open = (0..READERS).map(|_| Subscriber::live(&client, &urls[0], "/topics/busy/sse"));
    let readers = join_all(open).await;
    // The second node has a subscriber of another topic.
    let elsewhere = Subscriber::live(&client, &urls[1], "/topics/quiet/sse").await;

    let messages = client.publish_all(&urls[2], "busy", 0..MESSAGES).await;
    for reader in &readers {
        reader.assert_receives(&messages).await;
    }
    cluster.wait_until_replicated("busy", &messages).await;
    let metric = async |node: usize, name: &str| client.metric(&urls[node], name).await.expect("a number");
    // A frame is an encoded SSE event.
    assert_eq!(metric(0, "repl_fanout_frames_total").await, MESSAGES, "encoded once for all subscribers");
    for node in [1, 2] {
        for name in ["repl_fanout_frames_total", "repl_fanout_batches_total", "repl_fanout_kept_bytes"] {
            assert_eq!(metric(node, name).await, 0, "{name} of a node without readers");
        }
    }
    let message = client.publish(&urls[0], "quiet", 1.into()).await;
    elsewhere.assert_receives(&[message]).await;
    assert_eq!(metric(1, "repl_fanout_frames_total").await, 1);
}
