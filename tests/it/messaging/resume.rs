//! Streams that resume after a cursor (`Last-Event-ID`): without a gap or a duplicate, or with a `repl.gap` event.

use futures_util::future::join_all;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Event, Message, StalledSubscriber, Subscriber, Subscription};

#[tokio::test]
async fn a_cursor_resumes_on_any_node_without_a_gap_or_a_duplicate() {
    let cluster = Cluster::of(3).await;
    let client = &cluster.client;
    client.ensure_topic(cluster.url(0), "orders").await;
    client.ensure_topic(cluster.url(0), "other").await;
    let urls = cluster.urls();
    let nodes = urls.iter().map(String::as_str);
    let subscriber = Subscriber::start(client, Subscription::new(nodes, "/sse?topic=orders&match=*"));
    subscriber.wait_for_event("repl.ready").await;

    let mut expected = Vec::new();
    for round in 0..6 {
        for topic in ["orders", "other"] {
            expected.extend(client.publish_all(cluster.url(round % 3), topic, 0..3).await);
        }
        subscriber.assert_receives(&expected).await;
        // Messages that are published while it reconnects arrive on the new stream.
        subscriber.reconnect_to((round + 1) % 3);
        expected.extend(client.publish_all(cluster.url(round % 3), "orders", 3..6).await);
        subscriber.assert_receives(&expected).await;
    }
}

#[tokio::test]
async fn a_node_that_lags_behind_a_cursor_catches_up_before_it_streams() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(leader), "orders").await;
    cluster.wait_until_replicated("orders", &[]).await;
    let urls = [cluster.url(leader), cluster.url(follower)];
    let subscriber = Subscriber::start(&client, Subscription::new(urls, "/topics/orders/sse"));
    subscriber.wait_for_event("repl.ready").await;

    cluster.nodes[follower].suspend().await;
    let mut messages = client.publish_all(cluster.url(leader), "orders", 0..50).await;
    subscriber.assert_receives(&messages).await;
    subscriber.reconnect_to(1);
    cluster.nodes[follower].signal(Signal::CONT);
    subscriber.wait_for_streams(2).await;
    messages.extend(client.publish_all(cluster.url(leader), "orders", 50..60).await);

    subscriber.assert_receives(&messages).await;
    let gaps: Vec<_> = subscriber.events().into_iter().filter(|event| event.kind == "repl.gap").collect();
    assert_eq!(gaps, []);
}

#[tokio::test]
async fn after_a_restart_old_messages_are_not_sent_as_new() {
    let mut cluster = Cluster::of(1).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let old = client.publish_all(cluster.url(0), "orders", 0..50).await;
    cluster.nodes[0].kill();
    // They try to connect before the node listens.
    let paths = ["/sse?topic=orders", "/sse?match=**"];
    let subscribers = paths.map(|path| Subscriber::of(&client, cluster.url(0), path));
    cluster.nodes[0].start().await;
    for subscriber in &subscribers {
        subscriber.wait_for_event("repl.ready").await;
    }

    let new = client.publish(cluster.url(0), "orders", json!("new")).await;
    for subscriber in &subscribers {
        subscriber.assert_receives(std::slice::from_ref(&new)).await;
    }
    let kept: Vec<Message> = old.into_iter().chain([new]).collect();
    cluster.wait_until_replicated("orders", &kept).await;
}

#[tokio::test]
async fn a_subscriber_that_falls_too_far_behind_gets_a_gap_event() {
    let cluster = Cluster::of(1).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.ensure_topic_with_retention(node, "orders", 10).await;
    let mut stalled = StalledSubscriber::open(node, "/topics/orders/sse").await;
    let large = Value::from("x".repeat(60_000));
    // Concurrently, as a stalled stream is closed after 25 seconds.
    join_all((0..100).map(|_| client.publish(node, "orders", large.clone()))).await;
    let kept = client.messages(node, "orders").await.expect("a page");
    assert_eq!(kept.len(), 10);

    // It may catch up and fall behind several times, as long as the system buffers what it doesn't read.
    let is_last = |event: &Event| event.kind == "message" && event.id == kept[9].id;
    let events = stalled.read_until("the last message", is_last).await;
    let (mut last_seq, mut gap) = (0, None);
    for event in &events {
        let data = event.json();
        match event.kind.as_str() {
            "repl.gap" => gap = Some((data["reason"].clone(), data["firstAvailable"].clone())),
            "message" => {
                let seq = data["seq"].as_u64().expect("a number");
                if seq != last_seq + 1 {
                    assert_eq!(
                        gap,
                        Some((json!("overrun"), json!(event.id))),
                        "before message {seq}, after {last_seq}"
                    );
                }
                last_seq = seq;
            }
            _ => {}
        }
    }
    assert!(gap.is_some(), "it has never fallen behind");
}

#[tokio::test]
async fn messages_lost_to_retention_are_reported_before_the_next_message() {
    let cluster = Cluster::of(3).await;
    let client = &cluster.client;
    client.ensure_topic_with_retention(cluster.url(0), "orders", 5).await;
    let first = client.publish(cluster.url(0), "orders", json!("seen")).await;
    client.publish_all(cluster.url(0), "orders", 0..20).await;
    let kept = client.messages(cluster.url(0), "orders").await.expect("a page");
    assert_eq!(kept.len(), 5);
    cluster.wait_until_replicated("orders", &kept).await;

    for node in 0..3 {
        let subscription = Subscription::new([cluster.url(node)], "/topics/orders/sse").after(&first.id);
        let subscriber = Subscriber::start(client, subscription);
        subscriber.assert_receives(&kept).await;
        let gap = subscriber.events().into_iter().next().expect("an event");
        assert_eq!(gap.kind, "repl.gap");
        let expected = json!({
            "requested": first.id, "firstAvailable": kept[0].id, "reason": "retention", "topics": ["orders"],
        });
        assert_eq!(gap.json(), expected);
    }
}

#[tokio::test]
async fn a_resumed_stream_learns_that_its_topic_was_deleted_even_if_it_was_recreated() {
    let mut cluster = Cluster::of(1).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "other").await;
    client.ensure_topic(cluster.url(0), "orders").await;
    let before = client.publish(cluster.url(0), "other", json!("before")).await;
    let old = client.publish(cluster.url(0), "orders", json!("old")).await;
    let orders = format!("{}/topics/orders", cluster.url(0));
    client.send(client.request(Method::DELETE, &orders)).await.expect(204);
    client.ensure_topic(cluster.url(0), "orders").await;
    let new = client.publish(cluster.url(0), "orders", json!("new")).await;
    assert_eq!((old.seq, new.seq), (1, 1));
    let events_after = async |cluster: &Cluster, last: &Message| {
        let subscription = Subscription::new([cluster.url(0)], "/topics/orders/sse").after(&last.id);
        let subscriber = Subscriber::start(&client, subscription);
        subscriber.wait_for_event("repl.ready").await;
        subscriber.events().into_iter().map(|event| (event.kind.clone(), event.json())).collect::<Vec<_>>()
    };
    for _ in 0..2 {
        let new_topic = ["repl.topic", "message", "repl.ready"];
        let seen = events_after(&cluster, &old).await;
        assert_eq!(seen.iter().map(|(kind, _)| kind.as_str()).collect::<Vec<_>>(), new_topic);
        assert_eq!(seen[0].1, json!({ "topic": "orders", "deleted": true }));
        assert_eq!(seen[1].1["id"], new.id.as_str());

        let seen = events_after(&cluster, &before).await;
        assert_eq!(seen.iter().skip(1).map(|(kind, _)| kind.as_str()).collect::<Vec<_>>(), new_topic);
        assert_eq!((seen[0].0.as_str(), &seen[0].1["reason"]), ("repl.gap", &json!("recreated")));

        let seen = events_after(&cluster, &new).await;
        assert_eq!(seen.iter().map(|(kind, _)| kind.as_str()).collect::<Vec<_>>(), ["repl.ready"]);
        // The same after a restart from the checkpoint.
        assert_eq!(cluster.nodes[0].stop().await, Some(0));
        cluster.nodes[0].start().await;
    }
}

#[tokio::test]
async fn a_stream_from_the_earliest_message_reports_what_has_expired_before_it() {
    let cluster = Cluster::of(1).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.ensure_topic(node, "whole").await;
    client.ensure_topic_with_retention(node, "short", 1).await;
    client.ensure_topic(node, "gone").await;
    let mut kept = vec![client.publish(node, "whole", json!(1)).await];
    client.publish_all(node, "short", 0..5).await;
    client.publish(node, "gone", json!(1)).await;
    client.send(client.request(Method::DELETE, &format!("{node}/topics/gone"))).await.expect(204);
    kept.extend(client.messages(node, "short").await.expect("a page"));
    assert_eq!(kept.len(), 2);

    // A cursor of another cluster, for which the reason of the gap is `epoch`.
    let foreign = "00000000-1";
    for topics in ["topic=whole&topic=short&topic=gone", "match=*"] {
        for (after, reason, truncated_topics) in
            [("earliest", "retention", json!(["short"])), (foreign, "epoch", json!([]))]
        {
            let subscriber = Subscriber::live(client, node, &format!("/sse?{topics}&after={after}")).await;
            subscriber.assert_receives(&kept).await;
            let control_events: Vec<_> =
                subscriber.events().into_iter().filter(|event| event.kind.starts_with("repl.")).collect();
            let [gap, ready] = control_events.as_slice() else { panic!("{control_events:?}") };
            assert_eq!((gap.kind.as_str(), ready.kind.as_str()), ("repl.gap", "repl.ready"));
            assert_eq!((&gap.json()["reason"], &gap.json()["topics"]), (&json!(reason), &truncated_topics));
            assert_eq!(gap.json()["firstAvailable"], kept[0].id.as_str());
        }
    }
}
