//! A rolling upgrade under load. Writes that older builds can't decode are refused until all nodes are upgraded.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use reqwest::Method;
use serde_json::json;

use super::fault::{Disturbance, Fault};
use super::run::Run;
use super::swarm::failure;
use super::testbed::Testbed;
use super::world::{Feature, Pace, World};
use super::{numbers, print_progress, this_build};
use crate::cluster::{Cluster, Response, wait_until};
use crate::skip::skip;

#[tokio::test]
async fn a_rolling_upgrade_keeps_the_guarantees() {
    let Some(old) = old_build() else { return };
    let seed = numbers("REPL_CHAOS_SEED").pop().unwrap_or(1);
    print_progress(&format!("seed {seed}: from {} to {}", old.display(), this_build().display()));
    // All that this test uses came with the webhook, or before it.
    let has_all = help(&old, &[]).contains("--webhook-url");
    let newer =
        [Feature::ManyTopics, Feature::Churn, Feature::Answers, Feature::Presence, Feature::Hub, Feature::Webhook];
    // Every node leads once, and one receives a snapshot, with each mix of builds.
    let faults = |node| [Fault::Restart(node), Fault::TransferLeader, Fault::LoseDisk].map(Disturbance::brief);
    let world = World {
        features: newer.into_iter().filter(|_| has_all).chain([Feature::Patterns, Feature::Batches]).collect(),
        paces: vec![Pace::Quick, Pace::Resuming],
        disturbances: (0..3).flat_map(faults).collect(),
        ..World::plain(seed)
    };

    let mut testbed = Testbed::new(world, &old).await;
    testbed.start_nodes().await;
    // So that the builds exchange the newest entries and snapshots that both read.
    if help(&old, &["cluster"]).contains("upgrade-format") {
        testbed.cluster.nodes[0].admin(&["upgrade-format"]).await;
    }
    let mut run = Run::start(&testbed, &testbed.scene()).await;
    for node in 0..3 {
        testbed.cluster.nodes[node].set_program(&this_build());
        for disturbance in faults(node) {
            run.disturb(&mut testbed, &disturbance).await;
        }
        a_long_key_is_the_same_on_all_nodes(&testbed.cluster, node).await;
        let response = reserve_the_end(&testbed.cluster, node).await;
        assert_eq!(response.code().as_deref(), (!has_all && node < 2).then_some("not-upgraded"), "{response:?}");
    }
    Box::pin(run.judge(&testbed)).await;
    if let Some(failure) = failure(&mut testbed) {
        panic!("{failure}");
    }
}

#[tokio::test]
async fn during_a_rolling_upgrade_each_build_saves_the_backup_of_the_other() {
    let Some(old) = old_build() else { return };
    for (program, command) in [(&old, &this_build()), (&this_build(), &old)] {
        let mut cluster = Cluster::without_nodes(&[]);
        cluster.prepare(&[]);
        let file = cluster.path("backup").display().to_string();
        let node = &mut cluster.nodes[0];
        node.set_program(program);
        node.start().await;
        node.set_program(command);
        let is_unknown = !help(program, &["backup", "save"]).contains("--force-stale");
        // The second replaces the first.
        for _ in 0..2 {
            let (code, text) = node.run(&["backup", "save", "--force", &file]).await;
            assert!(code == Some(0) && text.contains("older release") == is_unknown, "{text}");
        }
    }
}

#[tokio::test]
async fn during_a_rolling_upgrade_an_ephemeral_node_waits_for_the_last_node_and_says_so() {
    let Some(old) = old_build() else { return };
    let mut cluster = Cluster::without_nodes(&[]);
    for arguments in [&[][..], &["--learner"]] {
        let peer = cluster.nodes.first().map(|first| first.startup_info().peer.clone());
        let join: Vec<&str> = peer.iter().flat_map(|peer| ["--join", peer]).collect();
        let node = cluster.prepare(&[&join, arguments].concat());
        cluster.nodes[node].set_program(&old);
        cluster.nodes[node].start().await;
    }
    let peer = cluster.nodes[0].startup_info().peer.clone();
    let ephemeral = cluster.prepare(&["--join", &peer, "--ephemeral"]);
    cluster.nodes[ephemeral].spawn();
    let must_wait = !help(&old, &[]).contains("--ephemeral");
    let reasons = ["this one ignores the request".to_owned(), format!("older, or silent: node {}", cluster.id(1))];
    for (node, reason) in reasons.iter().enumerate() {
        if must_wait {
            cluster.nodes[ephemeral].wait_for_log(reason).await;
            cluster.client.wait_for_view(cluster.url(0), "two members", |view| view.nodes.len() == 2).await;
        }
        cluster.nodes[node].kill();
        cluster.nodes[node].set_program(&this_build());
        cluster.nodes[node].start().await;
    }
    let id = cluster.nodes[ephemeral].wait_until_serving().await.node;
    cluster.wait_for_views("it is ephemeral", |view| view.ids(|member| member.ephemeral) == [id]).await;
}

/// `REPL_UPGRADE_FROM` names the old program, which `make test-upgrade` builds. `None`, and a skip, without it.
fn old_build() -> Option<PathBuf> {
    let old = env::var_os("REPL_UPGRADE_FROM").map(PathBuf::from).filter(|file| file.exists());
    if old.is_none() {
        skip("REPL_UPGRADE_FROM names no build to upgrade from");
    }
    old
}

fn help(program: &Path, command: &[&str]) -> String {
    let output = Command::new(program).args(command).arg("--help").output().expect("it runs");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Newer builds hash long keys, and older ones don't.
async fn a_long_key_is_the_same_on_all_nodes(Cluster { client, nodes, .. }: &Cluster, first: usize) {
    let key = first.to_string().repeat(100);
    client.ensure_topic(nodes[first].url(), "keys").await;
    let mut ids = Vec::new();
    for node in nodes.iter().cycle().skip(first).take(nodes.len()) {
        let request = client.publish_request(node.url(), "keys", &json!(1)).header("idempotency-key", &key);
        ids.push(client.send_with_retries(request).await.json()["id"].clone());
    }
    assert!(ids.iter().all(|id| id.is_string() && *id == ids[0]), "{ids:?}");
}

/// A setting that the first releases don't have.
async fn reserve_the_end(Cluster { client, nodes, .. }: &Cluster, node: usize) -> Response {
    let request = || client.request(Method::PATCH, &format!("{}/topics/keys", nodes[node].url()));
    wait_until("a node decides on a setting", async || {
        let response = client.send(request().json(&json!({ "endPermission": "manage" }))).await;
        (response.status < 500 || response.code().as_deref() == Some("not-upgraded")).then_some(response)
    })
    .await
}
