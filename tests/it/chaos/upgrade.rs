//! Rolling upgrades from the last release, or from any older build. The tests ask the old build's `--help` what it
//! supports.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use reqwest::Method;
use serde_json::json;

use super::fault::{Fault, FaultPhase};
use super::run::Run;
use super::runner::describe_failure;
use super::scenario::{Feature, Pace, Scenario};
use super::testbed::Testbed;
use super::{numbers, print_progress, this_build};
use crate::support::cluster::{Cluster, Response, wait_until};

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn a_rolling_upgrade_keeps_the_guarantees() {
    let old = old_build();
    let seed = numbers("REPL_CHAOS_SEED").pop().unwrap_or(1);
    print_progress(&format!("seed {seed}: from {} to {}", old.display(), this_build().display()));

    // A build that has the webhook also has all other features that this test uses.
    let has_newer_features = help(&old, &[]).contains("--webhook-url");
    let newer = [
        Feature::MultiTopicBatches,
        Feature::Churn,
        Feature::StreamedResponses,
        Feature::Presence,
        Feature::Hub,
        Feature::Webhook,
    ];

    // With each mix of builds, every node leads once, and one node receives a snapshot.
    let faults = |node| [Fault::Restart(node), Fault::TransferLeader, Fault::LoseDisk].map(FaultPhase::instant);
    let scenario = Scenario {
        features: newer
            .into_iter()
            .filter(|_| has_newer_features)
            .chain([Feature::Patterns, Feature::Batches])
            .collect(),
        paces: vec![Pace::Fast, Pace::Resuming],
        phases: (0..3).flat_map(faults).collect(),
        has_old_release: !has_ephemeral_nodes(&old),
        ..Scenario::minimal(seed)
    };

    let mut testbed = Testbed::new(scenario, &old).await;
    testbed.start_nodes().await;
    // Raising the data format makes the old and the new build exchange the newest kinds of entries and snapshots that
    // both can read.
    if help(&old, &["cluster"]).contains("upgrade-format") {
        testbed.cluster.nodes[0].admin(&["upgrade-format"]).await;
    }

    let mut run = Run::start(&testbed, &testbed.context()).await;
    for node in 0..3 {
        testbed.cluster.nodes[node].set_program(&this_build());
        for phase in faults(node) {
            run.run_phase(&mut testbed, &phase).await;
        }
        assert_long_key_is_deduplicated(&testbed.cluster, node).await;
        let response = set_end_permission(&testbed.cluster, node).await;
        assert_eq!(
            response.code().as_deref(),
            (!has_newer_features && node < 2).then_some("not-upgraded"),
            "{response:?}"
        );
    }

    Box::pin(run.finish(&testbed)).await;
    if let Some(failure) = describe_failure(&mut testbed) {
        panic!("{failure}");
    }
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn during_a_rolling_upgrade_the_cli_of_each_version_can_back_up_a_node_of_the_other() {
    let old = old_build();
    for (program, command) in [(&old, &this_build()), (&this_build(), &old)] {
        let mut cluster = Cluster::without_nodes(&[]);
        cluster.prepare(&[]);
        let file = cluster.path("backup").display().to_string();
        let node = &mut cluster.nodes[0];
        node.set_program(program);
        node.start().await;
        node.set_program(command);

        let is_unknown = !help(program, &["backup", "save"]).contains("--force-stale");
        // The second backup replaces the first.
        for _ in 0..2 {
            let (code, text) = node.run(&["backup", "save", "--force", &file]).await;
            assert!(code == Some(0) && text.contains("older release") == is_unknown, "{text}");
        }
    }
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn during_a_rolling_upgrade_an_ephemeral_node_joins_once_all_nodes_support_it_and_logs_why() {
    let old = old_build();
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
    let must_wait = !has_ephemeral_nodes(&old);
    if !must_wait {
        // The old build admits the node at once, and the upgrade must keep it as an ephemeral member.
        cluster.nodes[ephemeral].wait_until_serving().await;
    }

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

/// The path of the old program, from `REPL_UPGRADE_FROM`. `make test-upgrade` builds that program.
fn old_build() -> PathBuf {
    env::var_os("REPL_UPGRADE_FROM").expect("REPL_UPGRADE_FROM names the build to upgrade from").into()
}

/// Whether the program is release 0.4.0 or later.
fn has_ephemeral_nodes(program: &Path) -> bool {
    help(program, &[]).contains("--ephemeral")
}

fn help(program: &Path, command: &[&str]) -> String {
    let output = Command::new(program).args(command).arg("--help").output().expect("it runs");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Newer builds hash long idempotency keys and older ones don't, but all must deduplicate them alike.
async fn assert_long_key_is_deduplicated(Cluster { client, nodes, .. }: &Cluster, first: usize) {
    let key = first.to_string().repeat(100);
    client.ensure_topic(nodes[first].url(), "keys").await;
    let mut ids = Vec::new();
    for node in nodes.iter().cycle().skip(first).take(nodes.len()) {
        let request = client.publish_request(node.url(), "keys", &json!(1)).header("idempotency-key", &key);
        ids.push(client.send_with_retries(request).await.json()["id"].clone());
    }
    assert!(ids.iter().all(|id| id.is_string() && *id == ids[0]), "{ids:?}");
}

/// Changes a setting that the first releases don't have.
async fn set_end_permission(Cluster { client, nodes, .. }: &Cluster, node: usize) -> Response {
    let request = || client.request(Method::PATCH, &format!("{}/topics/keys", nodes[node].url()));
    wait_until("a node decides on a setting", async || {
        let response = client.send(request().json(&json!({ "endPermission": "manage" }))).await;
        (response.status < 500 || response.code().as_deref() == Some("not-upgraded")).then_some(response)
    })
    .await
}
