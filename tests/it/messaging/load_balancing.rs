//! Load balancing of streams between nodes.

use serde_json::json;

use crate::support::cluster::{
    Cluster, ClusterView, Observation, STABLE_LEADER, Subscriber, Subscription, hub, wait_until,
};

const STREAMS: usize = 60;

fn connections(view: &ClusterView, id: u64) -> u64 {
    let node = view.nodes.iter().find(|node| node.id == id);
    node.map_or(0, |node| node.connections)
}

#[tokio::test]
async fn streams_move_from_an_overloaded_node_and_miss_nothing() {
    // During an election, subscribers would go on to their second node.
    let cluster = Cluster::with(3, &[["--drain-window", "2s"], STABLE_LEADER].concat()).await;
    let client = cluster.client.clone();
    let urls = cluster.urls();
    client.ensure_topic(&urls[0], "orders").await;
    let mut messages = client.publish_all(&urls[1], "orders", 0..5).await;
    let mut subscribers = Vec::new();
    for number in 0..STREAMS {
        let nodes = [&urls[0], &urls[1 + number % 2]].map(String::as_str);
        let subscriber = Subscriber::start(&client, Subscription::new(nodes, "/topics/orders/sse?after=earliest"));
        subscriber.wait_for_event("repl.ready").await;
        subscribers.push(subscriber);
    }

    let overloaded = cluster.id(0);
    let is_overloaded = |view: &ClusterView| connections(view, overloaded) >= STREAMS as u64;
    for url in &urls {
        client.wait_for_view(url, "all streams are on one node", is_overloaded).await;
    }
    // A node whose CPU is busy counts as loaded, however few streams it has.
    let first_offered = async || {
        let response = client.get(&urls[1], "/cluster/nodes?for=stream").await.expect(200).json();
        let nodes = response["nodes"].as_array().expect("a list");
        let are_idle = nodes.iter().all(|node| node["cpu"].as_f64() < Some(0.08));
        (nodes.len() == 3 && are_idle).then(|| nodes[0]["id"].clone())
    };
    for _ in 0..20 {
        let first = wait_until("three idle nodes are offered", &first_offered).await;
        assert_ne!(first, overloaded, "the overloaded node is not offered first");
    }

    let report = cluster.nodes[1].admin(&["rebalance"]).await;
    for number in 5..25 {
        messages.push(client.publish(&urls[1], "orders", json!(number)).await);
    }
    client.wait_for_view(&urls[1], "streams have moved", |view| connections(view, overloaded) < 45).await;
    messages.push(client.publish(&urls[1], "orders", json!("last")).await);
    for subscriber in &subscribers {
        subscriber.assert_receives(&messages).await;
    }
    let moved =
        subscribers.iter().filter(|subscriber| subscriber.events().iter().any(|event| event.kind == "repl.move"));
    let moved = moved.count();
    assert_eq!(report, format!("node {overloaded} is asking {moved} streams to move to other nodes\n"));
    let ended = subscribers.iter().filter(|subscriber| {
        subscriber
            .seen()
            .iter()
            .any(|seen| matches!(seen, Observation::Closed { graceful: true, mid_event: false, .. }))
    });
    assert!(ended.count() <= moved, "streams that stay are not interrupted");

    let members = client.view(&urls[1]).await.expect("a view").nodes;
    assert!(members.iter().all(|member| member.cores > 0), "{members:?}");
    let refused = client.get(&urls[1], "/cluster/nodes?for=ever").await;
    assert!(refused.expect(400).text.contains("`stream`"));
}

#[tokio::test]
async fn rebalancing_does_not_move_subscribers_that_the_mercure_subscription_api_lists() {
    let keys = hub::KeyFile::new();
    let cluster = Cluster::with(2, &keys.arguments(&[&["--mercure-subscriptions"][..], &STABLE_LEADER].concat())).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    client
        .send_with_retries(hub::publish_request(client, url, &[("topic", "room"), ("data", "first")]))
        .await
        .expect(200);
    let mut listed = Vec::new();
    for _ in 0..30 {
        let subscriber = Subscriber::of(client, url, &hub::history_of("room"));
        hub::read_until(&subscriber, "first").await;
        listed.push(subscriber);
    }
    let plain = Subscriber::live(client, url, "/sse?topic=news").await;

    let rebalance =
        async || Some(cluster.nodes[0].admin(&["rebalance"]).await).filter(|report| report.contains("asking"));
    assert_eq!(
        wait_until("the other node responds", rebalance).await,
        "node 1 is asking 1 stream to move to other nodes\n"
    );
    plain.wait_for_streams(2).await;
    assert!(listed.iter().all(|subscriber| subscriber.streams() == 1));
}
