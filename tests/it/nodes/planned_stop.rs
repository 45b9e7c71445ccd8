//! A node that is stopped or removed answers each write, or refuses it so that it can go elsewhere.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;
use tokio::sync::watch;

use crate::support::cluster::{Client, Cluster, FsyncFaults, STABLE_LEADER, wait_until, with_timeout};

/// So that a busy machine causes neither an election nor a timeout.
const PATIENT: [&str; 4] = [STABLE_LEADER[0], STABLE_LEADER[1], "--publish-timeout", "25s"];

/// Publishers on each node.
const PUBLISHERS: usize = 4;

/// Publishes to all of these nodes, without idempotency keys, from before `event` until its end. Checks that no outcome was
/// unknown, and returns the values that were acknowledged.
async fn publish_during(client: &Client, nodes: &[String], event: impl Future<Output = ()>) -> BTreeSet<u64> {
    static VALUES: AtomicU64 = AtomicU64::new(0);
    let (acknowledged, (done, is_done)) = (watch::Sender::new(BTreeSet::new()), watch::channel(false));
    let publish = async |node: &String| {
        while !*is_done.borrow() {
            let value = VALUES.fetch_add(1, Ordering::Relaxed);
            // The callers check that what has no response is not stored.
            let Ok(response) = client.try_send(client.publish_request(node, "orders", &json!(value))).await else {
                return;
            };
            if response.status == 503 {
                return;
            }
            response.expect(201);
            acknowledged.send_modify(|values| values.extend([value]));
        }
    };
    let publishers = join_all(nodes.iter().cycle().take(PUBLISHERS * nodes.len()).map(publish));
    let event = async {
        let mut values = acknowledged.subscribe();
        let under_way = values.wait_for(|values| values.len() >= PUBLISHERS * nodes.len());
        drop(with_timeout("the first acknowledgements", under_way).await);
        event.await;
        done.send_replace(true);
    };
    tokio::join!(publishers, event);
    acknowledged.borrow().clone()
}

/// A cluster with the topic `orders`, and the disks of its nodes.
async fn start(size: usize) -> (Cluster, Vec<FsyncFaults>) {
    let (mut cluster, mut disks) = (Cluster::without_nodes(&PATIENT), Vec::new());
    for node in 0..size {
        cluster.prepare_next();
        disks.push(FsyncFaults::new(&cluster.path(&format!("node-{}", node + 1))));
        cluster.nodes[node].set_fsync_faults(disks[node].clone());
        cluster.nodes[node].start().await;
    }
    cluster.wait_for_views("all vote", |view| view.voters() == size && view.leader.is_some()).await;
    cluster.client.ensure_topic_with_retention(cluster.url(0), "orders", 1_000_000).await;
    (cluster, disks)
}

async fn check_stored(client: &Client, node: &str, acknowledged: &BTreeSet<u64>) {
    // Once this is acknowledged, the node has applied all that came before.
    client.publish(node, "orders", json!("last")).await;
    let messages = client.messages(node, "orders").await.expect("the history");
    assert_eq!(&messages.iter().filter_map(|message| message.value.as_u64()).collect::<BTreeSet<_>>(), acknowledged);
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn writes_in_flight_are_answered_when_a_single_node_stops() {
    let (mut cluster, disks) = start(1).await;
    let (client, node) = (cluster.client.clone(), cluster.url(0).to_owned());
    client.ensure_topic(&node, "old").await;
    let lines = client.request(Method::POST, &format!("{node}/topics/orders"));
    let writes = [
        client.publish_request(&node, "orders", &json!(1)),
        lines.header("Content-Type", "application/x-ndjson").body("{\"value\":2}\n{\"value\":3}\n"),
        client.request(Method::POST, &format!("{node}/topics")).json(&json!({ "name": "new" })),
        client.request(Method::DELETE, &format!("{node}/topics/old")),
    ];
    disks[0].hang();
    let stop = async {
        // The request for the metrics counts too.
        let in_flight = async || client.metric(&node, "repl_http_requests_in_flight").await.filter(|count| *count == 5);
        wait_until("the writes are in flight", in_flight).await;
        cluster.nodes[0].signal(Signal::TERM);
        cluster.nodes[0].wait_for_log("waiting for writes in flight").await;
        let refused = client.send(client.publish_request(&node, "orders", &json!(4))).await.expect(503);
        assert_eq!(refused.code().as_deref(), Some("stopping"));
        disks[0].restore();
    };
    let (responses, ()) = tokio::join!(join_all(writes.map(|write| client.send(write))), stop);
    // The signal may overtake a request that has only begun.
    assert!(responses.iter().all(|response| matches!(response.status, 201 | 204 | 503)), "{responses:?}");
    let acknowledged = [(1, 0), (2, 1), (3, 1)].into_iter().filter(|(_, write)| responses[*write].status == 201);
    assert_eq!(cluster.nodes[0].wait_for_exit().await.0, Some(0));
    cluster.nodes[0].start().await;
    check_stored(&client, cluster.url(0), &acknowledged.map(|(value, _)| value).collect()).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn publishes_have_a_definite_outcome_when_a_follower_or_a_leader_with_slow_disks_stops() {
    let (mut cluster, disks) = start(3).await;
    let (client, urls) = (cluster.client.clone(), cluster.urls());
    let follower = cluster.follower().await;
    let stop = async { assert_eq!(cluster.nodes[follower].stop().await, Some(0)) };
    let mut acknowledged = publish_during(&client, &urls, stop).await;
    cluster.nodes[follower].start().await;

    let leader = cluster.leader().await;
    let stop = async {
        disks.iter().for_each(|disk| disk.delay(Duration::from_millis(500)));
        cluster.nodes[leader].signal(Signal::TERM);
        client.wait_for_new_leader(&urls[(leader + 1) % 3], cluster.id(leader)).await;
        disks.iter().for_each(FsyncFaults::restore);
        assert_eq!(cluster.nodes[leader].wait_for_exit().await.0, Some(0));
    };
    acknowledged.extend(publish_during(&client, &urls, stop).await);
    check_stored(&client, &urls[(leader + 1) % 3], &acknowledged).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn publishes_via_a_learner_have_a_definite_outcome_when_the_only_voter_restarts() {
    let (mut cluster, _) = start(1).await;
    let voter = cluster.nodes[0].startup_info().peer.clone();
    cluster.add(&["--join", &voter, "--learner"]).await;
    let (client, urls) = (cluster.client.clone(), cluster.urls());
    client.wait_until_stored(&urls[1], "orders", &[]).await;
    let restart = async {
        assert_eq!(cluster.nodes[0].stop().await, Some(0));
        cluster.nodes[0].start().await;
    };
    let acknowledged = publish_during(&client, &urls[1..], restart).await;
    check_stored(&client, &urls[1], &acknowledged).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn publishes_have_a_definite_outcome_when_the_leader_is_removed() {
    let (mut cluster, _) = start(3).await;
    let (client, urls, leader) = (cluster.client.clone(), cluster.urls(), cluster.leader().await);
    let other = (leader + 1) % 3;
    let remove = async {
        cluster.nodes[other].admin(&["remove", &cluster.id(leader).to_string()]).await;
        assert_eq!(cluster.nodes[leader].wait_for_exit().await.0, Some(3));
    };
    let acknowledged = publish_during(&client, &urls, remove).await;
    check_stored(&client, &urls[other], &acknowledged).await;
}
