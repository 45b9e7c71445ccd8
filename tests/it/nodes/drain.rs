//! Clean shutdown of a node whose streams move to other nodes.

use rustix::process::Signal;
use serde_json::json;

use crate::support::cluster::{Cluster, Observation, Publisher, STABLE_LEADER, Subscriber, Subscription};

/// The time for streams to move. Longer than any test, so that a test which waits for its end fails.
const ENDLESS_DRAIN: [&str; 2] = ["--drain-window", "1h"];

fn closed_between_events(seen: &Observation) -> bool {
    match seen {
        Observation::Closed { graceful, mid_event, .. } => *graceful && !mid_event,
        Observation::Opened | Observation::Event(_) | Observation::Refused { .. } => true,
    }
}

#[tokio::test]
async fn streams_move_to_a_permanent_learner_only_if_no_other_node_is_up() {
    for voters in [2, 1] {
        let mut cluster = Cluster::with(voters, &[ENDLESS_DRAIN, STABLE_LEADER].concat()).await;
        let peer = cluster.nodes[0].startup_info().peer.clone();
        cluster.add(&["--join", &peer, "--learner"]).await;
        let subscriber = Subscriber::live(&cluster.client, cluster.url(0), "/sse?topic=orders").await;
        cluster.wait_for_views("all are up", |view| view.ids(|node| node.state == "up").len() == voters + 1).await;
        cluster.nodes[0].signal(Signal::TERM);
        assert_eq!(subscriber.wait_for_event("repl.move").await.json()["nodes"], json!([cluster.url(1)]));
    }
}

#[tokio::test]
async fn a_draining_node_completes_a_long_poll_without_sending_a_move_event() {
    let cluster = Cluster::with(2, &[ENDLESS_DRAIN, STABLE_LEADER].concat()).await;
    cluster.wait_for_views("both are up", |view| view.ids(|node| node.state == "up").len() == 2).await;
    let (client, url) = (&cluster.client, cluster.url(1));
    client.ensure_topic(url, "orders").await;
    let stream = Subscriber::live(client, url, "/sse?topic=orders").await;
    let poll = client.request(reqwest::Method::GET, &format!("{url}/sse?topic=orders&wait=50s")).send().await;
    cluster.nodes[1].signal(Signal::TERM);
    stream.wait_for_event("repl.move").await;
    client.publish(url, "orders", json!(1)).await;
    let events = poll.expect("a response").text().await.expect("a complete response");
    assert!(events.contains("repl.poll") && !events.contains("repl.move"), "{events}");
}

#[tokio::test]
async fn a_draining_node_moves_its_streams_and_still_takes_writes() {
    for by_command in [false, true] {
        let mut cluster = Cluster::with(3, &[ENDLESS_DRAIN, STABLE_LEADER].concat()).await;
        cluster.wait_for_views("all nodes are up", |view| view.nodes.iter().all(|node| node.state == "up")).await;
        let client = cluster.client.clone();
        let leader = cluster.leader().await;
        let other = (leader + 1) % 3;
        let mut nodes = cluster.urls();
        nodes.rotate_left(leader);
        let nodes: Vec<&str> = nodes.iter().map(String::as_str).collect();
        client.ensure_topic(nodes[0], "orders").await;
        let paths = ["/topics/orders/sse", "/sse?topic=orders", "/sse?match=**", "/sse?topic=orders&topic=quiet"];
        let mut subscribers = Vec::new();
        for path in paths {
            let subscriber = Subscriber::start(&client, Subscription::new(nodes.iter().copied(), path));
            subscriber.wait_for_event("repl.ready").await;
            subscribers.push(subscriber);
        }
        let mut messages = client.publish_all(nodes[0], "orders", 0..10).await;

        if by_command {
            let id = cluster.id(leader).to_string();
            cluster.nodes[other].admin(&["drain", &id]).await;
        } else {
            cluster.nodes[leader].signal(Signal::TERM);
        }
        for subscriber in &subscribers {
            let mut event = subscriber.wait_for_event("repl.move").await.json();
            let urls = event["nodes"].as_array_mut().expect("a list");
            urls.sort_by_key(|url| *url == nodes[2]);
            assert_eq!(event, json!({ "nodes": nodes[1..], "withinMs": 3_600_000 }));
        }
        client.wait_for_readyz(nodes[0], 503).await;
        let id = cluster.id(leader);
        client.wait_for_new_leader(nodes[0], id).await;
        let draining = |view: &crate::support::cluster::ClusterView| view.ids(|node| node.state == "draining") == [id];
        client.wait_for_view(nodes[1], "the node is draining", draining).await;
        let refused = client.get(nodes[0], "/sse?topic=orders").await.expect(200);
        assert!(!refused.text.contains("data"), "new streams are sent elsewhere: {refused:?}");
        messages.push(client.publish(nodes[0], "orders", json!("meanwhile")).await);
        assert!(cluster.nodes[leader].is_running(), "it waits for its streams");

        for subscriber in &subscribers {
            subscriber.assert_receives(&messages).await;
            subscriber.reconnect_to(1);
        }
        assert_eq!(cluster.nodes[leader].wait_for_exit().await.0, Some(0));
        messages.push(client.publish(nodes[1], "orders", json!("afterwards")).await);
        for subscriber in &subscribers {
            subscriber.assert_receives(&messages).await;
        }
    }
}

#[tokio::test]
async fn a_node_without_streams_or_without_other_nodes_stops_at_once() {
    let mut cluster = Cluster::with(1, &ENDLESS_DRAIN).await;
    let client = cluster.client.clone();
    let subscriber = Subscriber::live(&client, cluster.url(0), "/sse?topic=orders").await;
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    let end = |seen: &[Observation]| seen.iter().find(|seen| matches!(seen, Observation::Closed { .. })).cloned();
    assert!(closed_between_events(&subscriber.wait_until("the end of the stream", end).await));
    assert!(!subscriber.events().iter().any(|event| event.kind == "repl.move"));

    let mut cluster = Cluster::with(3, &ENDLESS_DRAIN).await;
    for node in [0, 1, 2] {
        assert_eq!(cluster.nodes[node].stop().await, Some(0));
    }
}

#[tokio::test]
async fn an_idle_follower_confirms_a_drain_command_before_it_exits() {
    let mut cluster = Cluster::with(3, &ENDLESS_DRAIN).await;
    let follower = cluster.follower().await;
    cluster.nodes[(follower + 1) % 3].admin(&["drain", &cluster.id(follower).to_string()]).await;
    assert_eq!(cluster.nodes[follower].wait_for_exit().await.0, Some(0));
}

#[tokio::test]
async fn a_second_signal_ends_a_drain_at_once() {
    let mut cluster = Cluster::with(3, &ENDLESS_DRAIN).await;
    let node = cluster.follower().await;
    let subscriber = Subscriber::live(&cluster.client, cluster.url(node), "/sse?topic=orders").await;
    cluster.nodes[node].signal(Signal::TERM);
    subscriber.wait_for_event("repl.move").await;
    cluster.nodes[node].signal(Signal::TERM);
    assert_eq!(cluster.nodes[node].wait_for_exit().await.0, Some(128 + 15));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_rolling_restart_under_load_loses_nothing() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    client.ensure_topic_with_retention(cluster.url(0), "orders", 1_000_000).await;
    let urls = cluster.urls();
    let mut publishers: Vec<_> = (0..4).map(|_| Publisher::start(&client, urls.clone(), "orders")).collect();
    let subscribers: Vec<_> = (0..6)
        .map(|number| {
            let mut nodes: Vec<&str> = urls.iter().map(String::as_str).collect();
            nodes.rotate_left(number % 3);
            Subscriber::start(&client, Subscription::new(nodes, "/topics/orders/sse?after=earliest"))
        })
        .collect();
    for node in [0, 1, 2] {
        for publisher in &mut publishers {
            publisher.wait_for_acks(20).await;
        }
        assert_eq!(cluster.nodes[node].stop().await, Some(0));
        cluster.nodes[node].start().await;
        client.wait_for_readyz(&urls[node], 200).await;
    }
    for publisher in &mut publishers {
        publisher.wait_for_acks(20).await;
    }
    let acknowledged = Publisher::stop_all(publishers).await;
    cluster.wait_until_replicated("orders", &acknowledged).await;
    for subscriber in &subscribers {
        subscriber.assert_receives(&acknowledged).await;
        assert!(subscriber.seen().iter().all(closed_between_events));
        assert!(subscriber.events().iter().all(|event| event.kind != "repl.gap"), "no messages were missed");
    }
}
