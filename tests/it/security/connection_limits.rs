//! Limits of connections and open files.

use bytes::Bytes;
use repl::domain::NodeId;
use repl::testing::{Channel, Endpoint, Peer, Target};
use serde_json::json;

use crate::support::cluster::{Client, Cluster, DEADLINE, IdleConnections, SlowHeaders, StalledSubscriber, wait_until};

/// The limit of open files. A node uses half of them for clients.
const DESCRIPTORS: u64 = 300;

/// Counts idle client connections that were closed, also to make room for others.
const IDLE: &str = r#"repl_http_connections_closed_total{reason="idle"}"#;

/// The limit of connections to the peer port.
const PEERS_MAX: usize = 1_000;

/// The RPC type of a status request between nodes.
const STATUS: u8 = 11;

#[tokio::test]
async fn idle_connections_that_exhaust_descriptors_block_neither_publishes_nor_other_nodes() {
    let mut cluster = Cluster::without_nodes(&[]);
    for number in 0..3 {
        cluster.prepare_next();
        cluster.nodes[number].limit_descriptors(DESCRIPTORS);
        cluster.nodes[number].start().await;
    }
    cluster.wait_for_voters(3).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let peers: Vec<_> =
        cluster.nodes.iter().map(|node| IdleConnections::open(&node.startup_info().peer, 100)).collect();
    let clients = IdleConnections::open(cluster.url(0), 200);
    wait_until("client connections are at the limit", async || {
        client.metric(cluster.url(0), IDLE).await.filter(|closed| *closed > 0)
    })
    .await;

    let mut messages = client.publish_all(cluster.url(0), "orders", 0..20).await;
    cluster.nodes[2].kill();
    messages.extend(client.publish_all(cluster.url(0), "orders", 20..25).await);
    cluster.nodes[2].start().await;
    client.wait_until_stored(cluster.url(2), "orders", &messages).await;
    for node in &cluster.nodes {
        assert!(!node.log().contains("can't accept"), "descriptors are reserved for this");
    }

    drop((peers, clients));
    let new_client = Client::new();
    new_client.wait_for_readyz(cluster.url(0), 200).await;
    messages.push(new_client.publish(cluster.url(0), "orders", json!("below the limit")).await);
    cluster.wait_until_replicated("orders", &messages).await;
}

#[tokio::test]
async fn a_node_out_of_descriptors_serves_open_connections_and_later_accepts_new_ones() {
    // A checkpoint would open files, too.
    let cluster = Cluster::with(1, &["--checkpoint-interval", "1h"]).await;
    let (client, node) = (cluster.client.clone(), &cluster.nodes[0]);
    client.ensure_topic(node.url(), "orders").await;
    node.limit_free_descriptors(2);
    let idle = [IdleConnections::open(node.url(), 5), IdleConnections::open(&node.startup_info().peer, 5)];
    node.wait_for_log("can't accept connections").await;
    node.wait_for_log("can't accept peers").await;
    let mut messages = client.publish_all(node.url(), "orders", 0..5).await;

    drop(idle);
    let new_client = Client::new();
    new_client.wait_for_readyz(node.url(), 200).await;
    node.wait_for_log("accepting connections again").await;
    messages.push(new_client.publish(node.url(), "orders", json!("again")).await);
    new_client.wait_until_stored(node.url(), "orders", &messages).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn slow_headers_and_stalled_streams_are_closed_while_publishes_continue() {
    let cluster = Cluster::of(1).await;
    let (client, node) = (cluster.client.clone(), cluster.url(0));
    client.ensure_topic(node, "orders").await;
    let slow_headers = SlowHeaders::send(node, 300).await;
    let mut streams = Vec::new();
    for _ in 0..30 {
        streams.push(StalledSubscriber::open(node, "/topics/orders/sse").await);
    }
    let large = json!("x".repeat(60_000));
    for _ in 0..20 {
        client.publish(node, "orders", large.clone()).await;
    }
    let stalled = r#"repl_http_connections_closed_total{reason="stalled"}"#;
    wait_until("stalled streams are closed", async || client.metric(node, stalled).await.filter(|count| *count == 30))
        .await;
    slow_headers.wait_until_closed().await;
    client.publish(node, "orders", json!("afterwards")).await;
}

#[tokio::test]
async fn peer_connections_beyond_the_limit_are_closed() {
    let cluster = Cluster::of(1).await;
    let (client, node) = (cluster.client.clone(), &cluster.nodes[0]);
    client.ensure_topic(node.url(), "orders").await;
    let id = node.startup_info().cluster.parse().expect("an id");
    let member = Endpoint { cluster: Some(id), node: Some(NodeId::new(2)), ..Endpoint::default() };
    let target = Target::new(node.startup_info().peer.clone(), None, Channel::Status);
    let responds = async |peer: &Peer| peer.call(STATUS, Bytes::new(), DEADLINE).await.is_ok();
    let connected = async || {
        let peer = Peer::new(member.clone(), target.clone());
        responds(&peer).await.then_some(peer)
    };
    let mut peers = Vec::new();
    while peers.len() < PEERS_MAX {
        peers.push(connected().await.expect("below the limit"));
    }
    assert!(connected().await.is_none());
    let rejected = r#"repl_peer_callers_turned_away_total{reason="full"}"#;
    let counted = async || client.metric(node.url(), rejected).await.filter(|count| *count > 0);
    assert_eq!(wait_until("it is counted", counted).await, 1);
    assert!(responds(&peers[0]).await, "open connections keep working");
    client.publish(node.url(), "orders", json!("still accepted")).await;

    drop(peers.pop());
    wait_until("a new connection is accepted", connected).await;
}
