//! Nodes that come and go without an operator.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::json;

use crate::support::cluster::{Cluster, FsyncFaults, ReservedAddress, STABLE_LEADER, Subscriber, wait_until};
use crate::support::members::{add, prepare, wait_for_members};
use crate::support::topics::publish_until_purged;

const SHORT_TIMEOUT: [&str; 2] = ["--ephemeral-timeout", "1s"];

async fn wait_until_healthy(cluster: &Cluster) {
    let findings = async || cluster.client.get(cluster.url(0), "/cluster").await.json()["health"]["findings"].take();
    wait_until("there is no finding", async || (findings().await == json!([])).then_some(())).await;
}

#[tokio::test]
async fn an_ephemeral_node_never_votes_leaves_when_it_is_stopped_and_joins_anew_with_its_old_disk() {
    let mut cluster = Cluster::of(1).await;
    cluster.client.ensure_topic(cluster.url(0), "orders").await;
    let node = add(&mut cluster, "--ephemeral").await;
    let (first, messages) = (cluster.id(node), cluster.client.publish_all(cluster.url(node), "orders", 0..3).await);
    cluster.client.wait_for_readyz(cluster.url(node), 200).await;
    let (code, text) = cluster.nodes[0].try_admin(&["promote", &first.to_string()]).await;
    assert!(code == Some(1) && text.contains("is ephemeral, and never votes"), "{code:?}: {text}");
    let view = cluster.client.view(cluster.url(0)).await.expect("a view");
    assert_eq!((view.voters(), view.ids(|member| member.ephemeral)), (1, vec![first]));

    cluster.nodes[node].kill();
    assert_eq!(cluster.nodes[node].start().await.node, first, "it was not removed yet");
    assert_eq!(cluster.nodes[node].stop().await, Some(0));
    wait_for_members(&cluster, &[1]).await;

    let second = cluster.nodes[node].start().await.node;
    wait_for_members(&cluster, &[1, second]).await;
    assert_ne!(second, first);
    cluster.wait_until_replicated("orders", &messages).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_unresponsive_ephemeral_node_is_removed_and_rejoins_but_a_dead_learner_is_not_removed() {
    let mut cluster = Cluster::with(1, &SHORT_TIMEOUT).await;
    cluster.client.ensure_topic(cluster.url(0), "orders").await;
    let (learner, node) = (add(&mut cluster, "--learner").await, add(&mut cluster, "--ephemeral").await);
    let lasting = [1, cluster.id(learner)];
    cluster.nodes[learner].kill();
    let mut messages = Vec::new();
    for hangs in [true, true, false] {
        if hangs {
            cluster.nodes[node].suspend().await;
        } else {
            cluster.nodes[node].kill();
        }
        wait_for_members(&cluster, &lasting).await;
        messages.push(cluster.client.publish(cluster.url(0), "orders", json!("meanwhile")).await);
        if hangs {
            cluster.nodes[node].signal(Signal::CONT);
        } else {
            cluster.nodes[node].spawn();
        }
        cluster.client.wait_until_stored(cluster.url(node), "orders", &messages).await;
    }
    cluster.nodes[learner].start().await;
    wait_until_healthy(&cluster).await;
    assert!(!cluster.nodes[0].log().contains("has tried to come back"));
}

#[tokio::test]
async fn the_absence_of_an_ephemeral_node_raises_no_alert() {
    let mut cluster = Cluster::of(1).await;
    let node = add(&mut cluster, "--ephemeral").await;
    let (id, url) = (cluster.id(node), cluster.url(0).to_owned());
    cluster.nodes[node].kill();
    cluster.client.wait_for_view(&url, "it is down", |view| view.ids(|member| member.state == "down") == [id]).await;
    wait_until_healthy(&cluster).await;
    assert_eq!(cluster.client.metric(&url, &format!("repl_node_up{{node=\"{id}\"}}")).await, None);
    cluster.nodes[0].admin(&["verify"]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dead_ephemeral_node_is_removed_only_after_the_presence_grace_period_of_its_users() {
    let presence = ["--presence", "room", "--presence-grace", "100ms"];
    let mut cluster = Cluster::with(1, &[&presence[..], &SHORT_TIMEOUT].concat()).await;
    let (client, url) = (cluster.client.clone(), cluster.url(0).to_owned());
    client.ensure_topic(&url, "room").await;
    let node = add(&mut cluster, "--ephemeral").await;
    let _ada = Subscriber::live(&client, cluster.url(node), "/sse?topic=room&as=ada").await;
    let is_present = async || client.get(&url, "/topics/room/presence").await.expect(200).text.contains("ada");
    wait_until("ada is present", async || is_present().await.then_some(())).await;
    cluster.nodes[node].kill();
    wait_for_members(&cluster, &[1]).await;
    assert!(!is_present().await);
}

#[tokio::test]
async fn ephemeral_nodes_that_join_together_share_a_snapshot_export_and_are_removed_on_sigterm() {
    const NODES: usize = 5;
    let mut cluster = Cluster::with(1, &["--checkpoint-bytes", "32KiB"]).await;
    cluster.client.ensure_topic(cluster.url(0), "orders").await;
    let messages = publish_until_purged(&cluster, 0, "orders", 1).await;
    for _ in 0..NODES {
        let node = prepare(&mut cluster, "--ephemeral");
        cluster.nodes[node].spawn();
    }
    for node in &mut cluster.nodes[1..] {
        node.wait_until_serving().await;
        node.wait_for_log("installed a snapshot").await;
    }
    cluster.wait_until_replicated("orders", &messages).await;
    let exports = cluster.nodes[0].log().matches("exported a snapshot").count();
    assert!(exports < NODES, "{exports} exports");

    cluster.nodes[1..].iter().for_each(|node| node.signal(Signal::TERM));
    wait_for_members(&cluster, &[1]).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn ephemeral_nodes_that_stop_together_are_removed_even_if_the_leader_has_a_slow_disk() {
    let mut cluster = Cluster::with(1, &STABLE_LEADER).await;
    let fsync = FsyncFaults::new(&cluster.path(""));
    cluster.nodes[0].stop().await;
    cluster.nodes[0].set_fsync_faults(fsync.clone());
    cluster.nodes[0].start().await;
    for _ in 0..4 {
        add(&mut cluster, "--ephemeral").await;
    }
    fsync.delay(Duration::from_secs(2));
    cluster.nodes[1..].iter().for_each(|node| node.signal(Signal::TERM));
    for node in &mut cluster.nodes[1..] {
        assert_eq!(node.wait_for_exit().await.0, Some(0));
    }
    fsync.restore();
    wait_for_members(&cluster, &[1]).await;
}

#[tokio::test]
async fn only_an_ephemeral_node_can_be_scraped_while_it_waits_to_join() {
    let mut cluster = Cluster::without_nodes(&[]);
    for (kind, status) in [("--ephemeral", 200), ("--learner", 503)] {
        let [seed, clients, monitors] = [(); 3].map(|()| ReservedAddress::new());
        let node = cluster.prepare(&[
            kind,
            "--join",
            &seed.address,
            "--listen",
            &clients.address,
            "--metrics-listen",
            &monitors.address,
        ]);
        cluster.nodes[node].spawn();
        cluster.nodes[node].wait_for_log("can't join yet").await;
        for port in [clients, monitors] {
            cluster.client.get(&format!("http://{}", port.address), "/metrics").await.expect(status);
        }
        cluster.nodes[node].kill();
    }
}
