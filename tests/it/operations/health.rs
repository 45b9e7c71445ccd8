//! Faults, as the log, `/cluster` (which the console shows), the metrics and `repl check` report them.

use std::{fs, slice};

use reqwest::Method;
use serde_json::{Value, json};

use crate::support::ca::TestCa;
use crate::support::cluster::{
    Cluster, FsyncFaults, ReservedAddress, STABLE_LEADER, TRANSFER_LOG, WallClock, poll_until, wait_until,
};
use crate::support::ext4::Ext4;
use crate::support::health::{Observer, at};
use crate::support::program::{repl, run_command, stdout_of};

/// Such as `Node 2 (http://…)`.
fn name(cluster: &Cluster, node: usize) -> String {
    format!("Node {} ({})", cluster.id(node), cluster.url(node))
}

/// Three nodes with a topic, of which the first leads and the last has an fsync that can be made to fail.
async fn with_fsync(args: &[&str]) -> (Cluster, FsyncFaults) {
    let mut cluster = Cluster::with(2, &[&STABLE_LEADER, args].concat()).await;
    let fsync = FsyncFaults::new(&cluster.path(""));
    cluster.prepare_next();
    cluster.nodes[2].set_fsync_faults(fsync.clone());
    cluster.nodes[2].start().await;
    cluster.wait_for_voters(3).await;
    cluster.client.ensure_topic(cluster.url(0), "orders").await;
    (cluster, fsync)
}

#[tokio::test]
#[ignore = "slow"]
async fn a_killed_follower_is_a_warning_and_a_killed_majority_is_critical() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader().await;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[first].kill();
    let down = format!("{} is down.", name(&cluster, first));
    at(&cluster, leader).wait_for_fault("node_down", "warning", &down, "Start it again.").await;
    let status = cluster.nodes[leader].admin(&["status"]).await;
    assert!(status.contains(&down), "{status}");

    cluster.nodes[second].kill();
    let outage = "1 of 3 voters are up, but writes need 2.";
    let health = at(&cluster, leader).wait_for_fault("no_quorum", "critical", outage, "Bring back node ").await;
    assert_eq!((&health["summary"], &health["writable"]), (&json!("Nothing can be written."), &json!(false)));
    cluster.client.get(cluster.url(leader), "/readyz").await.expect(503);

    cluster.nodes[first].start().await;
    cluster.nodes[second].start().await;
    at(&cluster, leader).wait_for_recovery("Writes work again, after ").await;
    at(&cluster, leader).wait_for_recovery(&format!("{} is back, after ", name(&cluster, first))).await;
    let log = at(&cluster, leader).log();
    assert!(log.contains("Writes have been unavailable since 20") && !log.contains("channel"), "{log}");
    assert_eq!(log.matches(&down).count(), 1, "{log}");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_log_says_whether_the_leader_was_killed_or_handed_over() {
    let mut cluster = Cluster::with(3, &STABLE_LEADER).await;
    let second = cluster.id(1);
    cluster.nodes[0].admin(&["transfer-leader", &second.to_string()]).await;
    cluster.nodes[0].wait_for_log(&format!("{TRANSFER_LOG} {second}, because an operator")).await;
    cluster.nodes[1]
        .wait_for_log(&format!("Leadership moved from node 1 to node {second}: node 1 handed it over."))
        .await;

    cluster.nodes[1].kill();
    cluster.nodes[0].wait_for_log(&format!(": node {second} stopped responding.")).await;
    let down = format!("{} is down.", name(&cluster, 1));
    let health = at(&cluster, 0).wait_for_fault("node_down", "warning", &down, "Start it again.").await;
    assert_eq!(health["summary"], "Writes work. Can't lose another node.");
}

#[tokio::test]
#[ignore = "needs root, for network namespaces"]
async fn both_sides_report_a_node_that_is_cut_off() {
    let cluster = Cluster::in_namespaces(3).await;
    cluster.network().isolate(2);
    let unreachable = format!("{} is unreachable.", name(&cluster, 2));
    at(&cluster, 0).wait_for_fault("node_down", "warning", &unreachable, "Check its machine, and the network").await;
    let advice = format!("Check the network: node {} is cut off from node 1 and ", cluster.id(2));
    at(&cluster, 2).wait_for_fault("no_quorum", "critical", "1 of 3 voters are up", &advice).await;
    cluster.network().heal();
    at(&cluster, 2).wait_for_recovery("Writes work again").await;
}

#[tokio::test]
async fn a_follower_is_not_ready_if_its_leader_is_reachable_but_cannot_commit() {
    let mut cluster = Cluster::with(2, &["--election-timeout", "1m"]).await;
    let third = cluster.join().await;
    let fourth = cluster.join().await;
    cluster.wait_for_voters(4).await;
    cluster.client.ensure_topic(cluster.url(0), "orders").await;
    for node in [third, fourth] {
        cluster.nodes[node].suspend().await;
    }
    cluster.client.send(cluster.client.publish_request(cluster.url(0), "orders", &json!(1))).await.expect(504);
    cluster.client.wait_for_readyz(cluster.url(1), 503).await;
    let view = at(&cluster, 1).json("/cluster").await;
    assert_eq!((&view["leader"], &view["health"]["status"]), (&json!(1), &json!("critical")), "{view}");
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn other_nodes_report_a_full_disk() {
    let disk = Ext4::new(64 << 20);
    let cluster = Cluster::build(3, &["--checkpoint-interval", "1s"], None, slice::from_ref(&disk)).await;
    cluster.client.ensure_topic(cluster.url(1), "orders").await;
    disk.fill();
    let ballast = cluster.nodes[0].data_dir().join("ballast");
    wait_until("the ballast is gone", async || (!ballast.exists()).then_some(())).await;
    wait_until("the node has used up its room", async || {
        // Each time, since the blocks of the ballast are freed after its name is gone.
        disk.fill();
        cluster.client.publish(cluster.url(1), "orders", json!(vec![1; 25_000])).await;
        cluster.client.get(cluster.url(0), "/readyz").await.text.contains("no room").then_some(())
    })
    .await;
    let health =
        at(&cluster, 1).wait_for_fault("disk_full", "warning", "The disk of node 1 is full.", "Free some space").await;
    assert_eq!(health["failureTolerance"], 0);
    disk.free();
    at(&cluster, 1).wait_for_recovery("Node 1 has disk space again").await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn other_nodes_report_a_failed_disk_after_its_node_has_exited() {
    let (mut cluster, fsync) = with_fsync(&[]).await;
    fsync.fail();
    cluster.client.publish(cluster.url(0), "orders", json!(1)).await;
    cluster.nodes[2].wait_for_exit().await;
    let text = format!("{} has stopped after a storage error.", name(&cluster, 2));
    let health = at(&cluster, 1).wait_for_fault("node_down", "warning", &text, "Repair or replace its disk").await;
    assert!(health.to_string().contains("Input/output error"), "{health}");
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn a_leader_whose_disk_hangs_is_reported_and_hands_over() {
    let (cluster, fsync) = with_fsync(&[]).await;
    let id = cluster.id(2);
    cluster.nodes[0].admin(&["transfer-leader", &id.to_string()]).await;
    cluster.client.publish(cluster.url(0), "orders", json!(0)).await;
    fsync.hang();
    cluster.client.publish(cluster.url(0), "orders", json!(1)).await;
    cluster.nodes[2].wait_for_log("because the disk is stalled").await;
    cluster.client.wait_for_new_leader(cluster.url(0), id).await;
    let text = format!("The disk of node {id} has stopped completing writes.");
    let health = at(&cluster, 0).wait_for_fault("disk_stalled", "warning", &text, "Check its volume").await;
    assert_eq!(health["summary"], "Writes work. Can't lose another node.");
    cluster.client.get(cluster.url(2), "/readyz").await.expect(503);
    cluster.client.publish(cluster.url(0), "orders", json!(2)).await;
    fsync.restore();
    at(&cluster, 0).wait_for_recovery(&format!("The disk of node {id} works again")).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn a_node_whose_disk_hangs_is_reported_as_lagging() {
    // The node applies entries that it hasn't flushed, until it needs a checkpoint.
    let (cluster, fsync) = with_fsync(&["--checkpoint-bytes", "4KiB"]).await;
    fsync.hang();
    let publish = poll_until(async || {
        cluster.client.publish(cluster.url(0), "orders", json!("x".repeat(1_000))).await;
        None
    });
    let observer = at(&cluster, 0);
    let fault = observer.wait_for_fault("node_lags", "warning", " messages behind.", "check its disk, CPU and network");
    let health = tokio::select! {
        health = Box::pin(fault) => health,
        never = Box::pin(publish) => never,
    };
    assert_eq!(health["failureTolerance"], 0);
    fsync.restore();
    at(&cluster, 0).wait_for_recovery(&format!("Node {} has caught up", cluster.id(2))).await;
}

#[tokio::test]
async fn an_idle_node_whose_data_directory_is_gone_stops_and_is_reported() {
    let mut cluster = Cluster::of(3).await;
    let node = cluster.follower().await;
    fs::rename(cluster.nodes[node].data_dir(), cluster.path("elsewhere")).expect("moved");
    assert_eq!(cluster.nodes[node].wait_for_exit().await.0, Some(1));
    let text = format!("{} has stopped after a storage error.", name(&cluster, node));
    let health = at(&cluster, (node + 1) % 3).wait_for_fault("node_down", "warning", &text, "its disk").await;
    assert!(health.to_string().contains("deleted, moved or unmounted"), "{health}");
    assert_eq!(health["summary"], "Writes work. Can't lose another node.");
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn other_nodes_report_a_wrong_clock() {
    let mut cluster = Cluster::with(2, &STABLE_LEADER).await;
    let clock = WallClock::new(&cluster.path(""));
    cluster.prepare_next();
    clock.attach(&mut cluster.nodes[2]);
    cluster.nodes[2].start().await;
    clock.set(9_000);
    let subject = format!("The clock of node {}", cluster.id(2));
    at(&cluster, 0)
        .wait_for_fault("clock_skew", "warning", &format!("{subject} is 2h "), "Synchronize the clocks")
        .await;
    clock.set(0);
    at(&cluster, 0).wait_for_recovery(&format!("{subject} is right again")).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn health_warns_before_a_certificate_expires_and_is_critical_afterwards() {
    let mut cluster = Cluster::with(1, &STABLE_LEADER).await;
    let clock = WallClock::new(&cluster.path(""));
    let files = TestCa::new().issue_until(&cluster.path(""), "node", &["127.0.0.1"], 2100);
    let [certificate, key] = [&files.certificate, &files.key].map(|path| path.to_str().expect("UTF-8"));
    let first = cluster.nodes[0].startup_info().peer.clone();
    cluster.prepare(&["--join", &first, "--learner", "--tls-cert", certificate, "--tls-key", key]);
    clock.attach(&mut cluster.nodes[1]);
    cluster.nodes[1].start().await;
    let expiry = "2100-01-01T00:00:00Z";
    let left = expiry.parse::<jiff::Timestamp>().expect("a time").duration_since(jiff::Timestamp::now()).as_secs();
    for (days, verb, status) in [(-3, "expires", "warning"), (1, "expired", "critical")] {
        clock.set(left + days * 86_400);
        let text = format!("The certificate of node {} (--tls-cert) {verb} at {expiry}.", cluster.id(1));
        at(&cluster, 0).wait_for_fault(&format!("certificate_{verb}"), status, &text, "Renew it").await;
    }
}

#[tokio::test]
async fn a_node_at_its_connection_limit_says_so() {
    let cluster = Cluster::with(1, &["--max-connections", "40"]).await;
    let open = async || cluster.client.request(Method::GET, &format!("{}/sse?topic=a", cluster.url(0))).send().await;
    let mut streams = Vec::new();
    for _ in 0..30 {
        streams.push(open().await.expect("a response"));
    }
    let (node, text) = (at(&cluster, 0), "Node 1 is at its connection limit, and refuses new streams.");
    tokio::select! {
        _ = node.wait_for_fault("connection_limit", "warning", text, "Raise `--max-connections`") => {}
        () = wait_until("a client retries until it is reported", async || open().await.ok().and(None)) => {}
    }
}

#[tokio::test]
async fn health_warns_if_other_nodes_lack_the_capacity_to_take_over_the_streams_of_a_node() {
    let cluster = Cluster::with(2, &["--max-connections", "40"]).await;
    let mut streams = Vec::new();
    for node in [vec![0; 20], vec![1; 15]].concat() {
        let url = format!("{}/sse?topic=a", cluster.url(node));
        let open = async || cluster.client.request(Method::GET, &url).send().await.ok();
        // The response that says to retry has a length.
        streams
            .push(wait_until("a stream", async || open().await.filter(|open| open.content_length().is_none())).await);
    }
    let text = "Node 1 has 20 connections with streams. If it fails, the other nodes have room for only 15.";
    let warns = async || cluster.client.get(cluster.url(1), "/cluster").await.text.contains(text);
    wait_until("the other node warns", async || warns().await.then_some(())).await;
}

#[tokio::test]
async fn an_issuer_that_is_down_is_reported_and_only_operators_see_the_cause() {
    let (mut cluster, issuer) = (Cluster::without_nodes(&[]), ReservedAddress::new());
    let (secret, url) = (cluster.write_token_secret(), format!("http://{}/jwks", issuer.address));
    let provider = ["--token-jwks-url", &url, "--token-issuer=shop", "--token-reject-claim=none"];
    cluster.add(&[&provider[..], &["--token-secret-file", &secret, "--anonymous-subscribe", "**"]].concat()).await;
    let token = repl(&["token", "create", "--secret-file", &secret, "--admin", "--issuer=shop"])
        .output()
        .expect("it runs")
        .stdout;
    let operator = Observer { cluster: &cluster, node: 0, token: std::str::from_utf8(&token).expect("UTF-8").trim() };
    let text = "Node 1 can't fetch the keys of the token issuer";
    let health = operator.wait_for_fault("issuer_unreachable", "warning", text, "Check the issuer").await;
    assert!(health.to_string().contains(&url), "{health}");
    let public = cluster.client.get(cluster.url(0), "/cluster").await.expect(200).text;
    assert!(public.contains(text) && !public.contains(&url), "{public}");
    cluster.client.get(cluster.url(0), "/console/history").await.expect(401);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_removed_node_is_reported_when_it_comes_back() {
    let mut cluster = Cluster::of(3).await;
    let node = name(&cluster, 2);
    cluster.nodes[2].kill();
    cluster.nodes[0].wait_for_log(&format!("{node} is down.")).await;
    cluster.nodes[0].admin(&["remove", &cluster.id(2).to_string()]).await;
    cluster.nodes[1].wait_for_log(&format!("{node} was removed from the cluster.")).await;
    assert_eq!(cluster.nodes[2].start_expecting_exit().await.0, Some(3));
    let text = format!("{node} was removed from the cluster, and has tried to come back.");
    at(&cluster, 1).wait_for_fault("removed_node", "warning", &text, "start it with an empty data directory").await;
}

#[tokio::test]
async fn every_node_records_cluster_wide_traffic_history() {
    let cluster = Cluster::of(3).await;
    cluster.client.ensure_topic(cluster.url(0), "orders").await;
    let request = cluster.client.request(Method::GET, &format!("{}/sse?topic=orders", cluster.url(1)));
    let mut stream = request.try_clone().expect("no body").send().await.expect("a stream");
    wait_until("a node without clients knows of the publishes and the stream", async || {
        cluster.client.publish(cluster.url(0), "orders", json!(1)).await;
        if !matches!(stream.chunk().await, Ok(Some(_))) {
            stream = request.try_clone()?.send().await.ok()?;
        }
        let history = at(&cluster, 2).json("/console/history").await;
        let point = history["points"].as_array()?.last()?;
        let is_busy =
            ["messages", "publishes", "deliveries", "p99Micros"].iter().all(|name| point[name].as_f64() > Some(0.0));
        (is_busy && point["streams"] == 1).then_some(())
    })
    .await;
}

#[tokio::test]
async fn an_insecure_node_that_joins_without_the_token_secret_is_reported_but_raises_no_alert() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    cluster.add(&["--bootstrap", "--token-secret-file", &secret]).await;
    let peer = cluster.nodes[0].startup_info().peer.clone();
    let open = cluster.add(&["--join", &peer, "--insecure"]).await;

    let url = format!("{}/cluster", cluster.url(open));
    let notice = wait_until("/cluster has the notice", async || {
        let response = cluster.client.request(Method::GET, &url).send().await.ok()?;
        let body: Value = serde_json::from_slice(&response.bytes().await.ok()?).ok()?;
        body["health"]["findings"]
            .as_array()?
            .iter()
            .find(|finding| finding["code"] == "access_settings_differ")
            .cloned()
    })
    .await;
    let text = notice["text"].as_str().expect("a text");
    assert_eq!(notice["status"], "ok");
    cluster.nodes[0].wait_for_log(text).await;
    let is_shown = async || cluster.nodes[0].admin(&["status"]).await.contains(text).then_some(());
    wait_until("repl cluster status shows the notice", is_shown).await;

    let top = run_command(repl(&["top", "--once", "--server", cluster.url(open)])).await;
    assert!(String::from_utf8_lossy(&top.stdout).contains(text), "{top:?}");

    // Only admins learn which node is open.
    for (rights, is_shown) in [(&["--admin"][..], true), (&["--subscribe", "news"], false)] {
        let token = stdout_of(&[&["token", "create", "--secret-file", &secret], rights].concat());
        let request = cluster.client.request(Method::GET, &format!("{}/cluster", cluster.url(0)));
        let response = cluster.client.send(request.bearer_auth(token.trim())).await;
        assert_eq!(response.expect(200).json().to_string().contains(text), is_shown, "{rights:?}");
    }

    // A notice raises no alert.
    assert!(!at(&cluster, open).get("/metrics").await.contains("access_settings_differ"));
    wait_until("repl check succeeds", async || {
        run_command(repl(&["check", "--server", cluster.url(open)])).await.status.success().then_some(())
    })
    .await;
}
