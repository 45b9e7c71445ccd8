//! What orchestrators do: nodes are stopped, wiped and replaced one by one, as soon as the last one is ready.

use std::time::Duration;

use serde_json::json;

use crate::support::cluster::{Cluster, ClusterView, FsyncFaults, Node, STABLE_LEADER, wait_until};
use crate::support::health::at;
use crate::support::program::{repl, run_command};

fn voters(view: &ClusterView) -> Vec<u64> {
    view.ids(|member| member.role != "learner")
}

#[tokio::test]
async fn a_node_with_a_new_disk_is_not_ready_until_it_has_replaced_its_old_membership() {
    let mut cluster = Cluster::of(3).await;
    cluster.allow_rejoining();
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let message = client.publish(cluster.url(0), "orders", json!("before")).await;
    for node in (0..3).rev() {
        assert_eq!(cluster.nodes[node].stop().await, Some(0));
        cluster.nodes[node].wipe();
        cluster.nodes[node].start().await;
        client.wait_for_readyz(cluster.url(node), 200).await;
        assert_eq!(voters(&client.view(cluster.url(node)).await.expect("it serves")), cluster.ids());
    }
    cluster.wait_until_replicated("orders", &[message]).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn a_stopping_node_first_lets_a_learner_replace_a_lost_voter() {
    let mut cluster = Cluster::with(3, &STABLE_LEADER).await;
    let disk = FsyncFaults::new(&cluster.path(""));
    let (client, lost) = (cluster.client.clone(), cluster.id(2));
    cluster.nodes[2].kill();
    cluster.nodes[2].wipe();
    // So that it is a learner for a while.
    disk.delay(Duration::from_millis(400));
    cluster.nodes[2].set_fsync_faults(disk);
    cluster.nodes[2].spawn();
    let has_joined = |view: &ClusterView| view.ids(|_| true).iter().any(|id| *id > lost);
    client.wait_for_view(cluster.url(1), "it has joined", has_joined).await;
    assert_eq!(cluster.nodes[1].stop().await, Some(0));
    client.ensure_topic(cluster.url(0), "orders").await;
    assert!(!voters(&client.view(cluster.url(0)).await.expect("it serves")).contains(&lost));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_replacement_at_a_new_address_serves_but_is_not_ready_until_the_dead_voter_is_removed() {
    let mut cluster = Cluster::of(3).await;
    let (client, dead) = (cluster.client.clone(), cluster.id(2).to_string());
    cluster.nodes[2].kill();
    let new = cluster.join().await;
    let (text, advice) = (format!("while node {dead} is down."), format!("run `repl cluster remove {dead}`"));
    at(&cluster, 0).wait_for_fault("rollout_held", "warning", &text, &advice).await;
    client.get(cluster.url(new), "/readyz").await.expect(503);
    client.ensure_topic(cluster.url(new), "orders").await;

    cluster.nodes[0].admin(&["remove", &dead]).await;
    client.wait_for_readyz(cluster.url(new), 200).await;
    // A later failure doesn't take it out of the load balancer.
    cluster.nodes[1].kill();
    at(&cluster, new).wait_for_fault("node_down", "warning", " is down.", "Start it again.").await;
    client.wait_for_readyz(cluster.url(new), 200).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_wiped_node_that_bootstraps_again_rejects_writes_while_its_old_cluster_is_running() {
    let mut cluster = Cluster::with(3, &["--auto-create", "--publish-timeout", "1s"]).await;
    let client = cluster.client.clone();
    cluster.nodes[0].kill();
    cluster.nodes[0].wipe();
    cluster.nodes[0].start().await;
    let text = format!("but cluster {} calls it as a member.", cluster.nodes[1].startup_info().cluster);
    at(&cluster, 0).wait_for_fault("two_clusters", "critical", &text, "`--join`, not `--bootstrap`").await;
    client.get(cluster.url(0), "/readyz").await.expect(503);
    client.send(client.publish_request(cluster.url(0), "orders", &json!(1))).await.expect(503);
    let text = "is gone, and a second cluster runs at its address.";
    at(&cluster, 1).wait_for_fault("node_down", "warning", text, "`--join`, not `--bootstrap`").await;

    // As after a restore, when the old cluster is given up.
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    client.publish(cluster.url(0), "orders", json!(1)).await;
}

#[tokio::test]
async fn health_reports_the_data_loss_of_a_wiped_node_that_can_not_rejoin_without_a_majority() {
    let mut cluster = Cluster::of(3).await;
    cluster.nodes[1..].iter_mut().for_each(Node::kill);
    cluster.nodes[2].wipe();
    cluster.nodes[2].spawn();
    wait_until("the first node names the cause", async || {
        let health = cluster.client.get(cluster.url(0), "/cluster").await.text;
        (health.contains("has lost its data.") && health.contains("without a majority")).then_some(())
    })
    .await;
}

/// Stops a follower of three ready voters. Returns the leader, the stopped follower and the other one.
async fn stop_follower(cluster: &mut Cluster) -> [usize; 3] {
    for node in 0..3 {
        cluster.client.wait_for_readyz(cluster.url(node), 200).await;
    }
    let leader = cluster.leader().await;
    let [stopped, other] = [(leader + 1) % 3, (leader + 2) % 3];
    assert_eq!(cluster.nodes[stopped].stop().await, Some(0));

    // This takes over two rounds of status requests, so the leader has learned by then that the other follower is ready.
    let id = cluster.id(stopped);
    let is_down = |view: &ClusterView| view.ids(|member| member.state == "down") == [id];
    cluster.client.wait_for_view(cluster.url(leader), "the follower is down", is_down).await;
    [leader, stopped, other]
}

#[tokio::test]
#[ignore = "needs root, for network namespaces"]
async fn a_restarted_voter_serves_but_is_not_ready_until_the_other_follower_reaches_it() {
    let mut cluster = Cluster::in_namespaces(3).await;
    let [_, restarted, other] = stop_follower(&mut cluster).await;
    cluster.network().cut(restarted, other);
    cluster.nodes[restarted].start().await;
    let url = cluster.url(restarted);

    cluster.client.ensure_topic(url, "orders").await;
    let unlinked = format!("no link in both directions with node {} yet", cluster.id(other));
    wait_until("the node waits only for the other follower", async || {
        let probe = cluster.client.get(url, "/readyz").await.expect(503).json();
        probe["detail"].as_str()?.contains(&unlinked).then_some(())
    })
    .await;

    cluster.network().heal();
    cluster.client.wait_for_readyz(url, 200).await;
}

#[tokio::test]
#[ignore = "needs root, for network namespaces"]
async fn a_restarted_node_that_the_leader_has_not_reached_yet_reports_a_warning_and_no_outage() {
    let mut cluster = Cluster::in_namespaces(3).await;
    let [leader, restarted, _] = stop_follower(&mut cluster).await;
    cluster.network().cut(restarted, leader);
    cluster.nodes[restarted].spawn();

    cluster.nodes[restarted].wait_for_log("has no link with the leader yet").await;
    let health = cluster.client.get(cluster.url(restarted), "/cluster").await.json()["health"].take();
    assert_eq!((&health["status"], &health["summary"]), (&json!("warning"), &json!("This node can't write yet.")));

    // A monitor that knows only this node has no ready server.
    let check = run_command(repl(&["check", "--server", cluster.url(restarted)])).await;
    assert_eq!(check.status.code(), Some(2), "{check:?}");
}
