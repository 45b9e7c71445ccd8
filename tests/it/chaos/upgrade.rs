//! Rolling upgrades from the last release, and rollbacks to it.

use std::env;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::fault::{Fault, FaultPhase};
use super::released_clients::ReleasedClient;
use super::run::Run;
use super::runner::describe_failure;
use super::scenario::{Feature, Pace, Scenario};
use super::testbed::Testbed;
use super::{numbers, print_progress, program_under_test};
use crate::support::cluster::{Cluster, wait_until};
use crate::support::health::wait_for_finding;

/// The data format to which this build moves every cluster, and the newest that the last release reads.
const BASELINE: u64 = 11;

/// Makes the last release create a cluster at format 6. This build has no such setting.
const BOOTSTRAP_COMPATIBLE: &str = "--bootstrap-compatible";

/// With these, the last release stays at format 6.
const FEATURES_OF_FORMAT_6: [Feature; 2] = [Feature::Patterns, Feature::Batches];

/// With these, it moves to format 9, and no further.
const FEATURES_OF_FORMAT_9: [Feature; 6] = [
    Feature::MultiTopicBatches,
    Feature::Churn,
    Feature::StreamedResponses,
    Feature::Presence,
    Feature::Hub,
    Feature::Webhook,
];

/// With each mix of builds, every node leads once, publishes go on while a node is down, and a node receives a snapshot.
const FAULTS: [Fault; 3] = [Fault::TransferLeader, Fault::KillLeader, Fault::LoseDisk];

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn a_rolling_upgrade_from_format_6_that_begins_while_a_node_is_down_keeps_the_guarantees() {
    let mut upgrade = Box::pin(RollingUpgrade::start(6, &FEATURES_OF_FORMAT_6)).await;
    upgrade.upgrade_first_node_while_last_is_down().await;
    Box::pin(upgrade.complete_and_roll_back()).await;
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn a_rolling_upgrade_from_format_9_keeps_the_guarantees() {
    let mut upgrade = Box::pin(RollingUpgrade::start(9, &all_features())).await;
    upgrade.restart(0, &program_under_test()).await;
    Box::pin(upgrade.complete_and_roll_back()).await;
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn a_rolling_upgrade_from_format_11_keeps_the_guarantees() {
    let mut upgrade = Box::pin(RollingUpgrade::start(BASELINE, &all_features())).await;
    upgrade.restart(0, &program_under_test()).await;
    Box::pin(upgrade.complete_and_roll_back()).await;
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn during_a_rolling_upgrade_the_cli_of_each_version_can_back_up_a_node_of_the_other() {
    let old = old_build();
    let new = program_under_test();
    for (program, command) in [(&old, &new), (&new, &old)] {
        let mut cluster = Cluster::without_nodes(&[]);
        cluster.prepare(&[]);
        let file = cluster.path("backup").display().to_string();
        let node = &mut cluster.nodes[0];
        node.set_program(program);
        node.start().await;
        node.set_program(command);

        // The second backup replaces the first.
        for _ in 0..2 {
            let (code, text) = node.run(&["backup", "save", "--force", &file]).await;
            assert_eq!(code, Some(0), "{text}");
        }
    }
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn an_ephemeral_node_joins_the_last_release_and_stays_ephemeral_through_a_rolling_upgrade() {
    let mut cluster = Cluster::without_nodes(&[]);
    for arguments in [&[][..], &["--learner"]] {
        let peer = cluster.nodes.first().map(|first| first.startup_info().peer.clone());
        let join: Vec<&str> = peer.iter().flat_map(|peer| ["--join", peer]).collect();
        let node = cluster.prepare(&[&join, arguments].concat());
        cluster.nodes[node].set_program(&old_build());
        cluster.nodes[node].start().await;
    }

    let peer = cluster.nodes[0].startup_info().peer.clone();
    let ephemeral = cluster.prepare(&["--join", &peer, "--ephemeral"]);
    cluster.nodes[ephemeral].set_program(&program_under_test());
    let id = cluster.nodes[ephemeral].start().await.node;

    for node in &mut cluster.nodes[..ephemeral] {
        node.kill();
        node.set_program(&program_under_test());
        node.start().await;
    }
    cluster.wait_for_views("it is ephemeral", |view| view.ids(|member| member.ephemeral) == [id]).await;
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn during_a_rolling_upgrade_the_status_names_the_nodes_whose_links_are_not_encrypted() {
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.share_secret();
    for program in [old_build(), program_under_test()] {
        let node = cluster.prepare_next();
        cluster.nodes[node].set_program(&program);
        cluster.nodes[node].start().await;
    }

    let health = wait_for_finding(&cluster.client, cluster.url(1), "links_unencrypted", true).await;
    assert_eq!(health["status"], "ok");
    let status = cluster.nodes[1].admin(&["status"]).await;
    assert!(status.contains("The links of node 1 aren't encrypted"), "{status}");

    cluster.nodes[0].kill();
    cluster.nodes[0].set_program(&program_under_test());
    cluster.nodes[0].start().await;
    wait_for_finding(&cluster.client, cluster.url(1), "links_unencrypted", false).await;
}

/// Three nodes under the load of a chaos scenario, and of the last release's clients.
struct RollingUpgrade {
    clients: Vec<ReleasedClient>,
    run: Run,
    testbed: Testbed,
}

impl RollingUpgrade {
    /// Starts all nodes with the last release, and asserts that the load leaves them at this data format.
    async fn start(format: u64, features: &[Feature]) -> Self {
        let old = old_build();
        let seed = numbers("REPL_CHAOS_SEED").pop().unwrap_or(1);
        let new = program_under_test();
        print_progress(&format!("seed {seed}, format {format}: from {} to {}", old.display(), new.display()));

        let scenario = Scenario {
            features: features.iter().copied().collect(),
            paces: vec![Pace::Fast, Pace::Resuming],
            phases: FAULTS.map(FaultPhase::instant).into(),
            ..Scenario::minimal(seed)
        };
        let mut testbed = Testbed::new(scenario, &old).await;
        if format < BASELINE {
            testbed.cluster.configure(vec![BOOTSTRAP_COMPATIBLE.to_owned()], None);
        }
        testbed.cluster.share_secret();
        testbed.start_nodes().await;
        testbed.cluster.nodes.iter_mut().for_each(|node| node.remove_flag(BOOTSTRAP_COMPATIBLE));

        let run = Run::start(&testbed, &testbed.context()).await;
        let clients = ReleasedClient::start_all(&testbed.cluster).await;
        let mut upgrade = Self { clients, run, testbed };

        // One node begins with a snapshot of the old format.
        upgrade.inject(Fault::LoseDisk).await;
        assert_eq!(upgrade.format(0).await, Some(format));
        upgrade
    }

    /// The format must rise without the node that is down, which then returns with the last release.
    async fn upgrade_first_node_while_last_is_down(&mut self) {
        let [first, _, last] = &mut self.testbed.cluster.nodes[..] else { unreachable!("there are three nodes") };
        last.kill();
        assert_eq!(first.stop().await, Some(0), "the exit code after SIGTERM");
        first.set_program(&program_under_test());
        first.start().await;
        self.wait_for_baseline(0).await;
        self.wait_for_clients().await;

        self.testbed.cluster.nodes[2].start().await;
        self.testbed.wait_for_recovery().await;
    }

    /// Continues after the first node's upgrade. Upgrades the others, takes all back to the last release, and checks the
    /// guarantees.
    async fn complete_and_roll_back(mut self) {
        for node in 0..3 {
            self.wait_for_baseline(node).await;
        }

        for node in 1..3 {
            for fault in FAULTS {
                self.inject(fault).await;
            }
            assert_long_key_is_deduplicated(&self.testbed.cluster, node).await;
            self.restart(node, &program_under_test()).await;
        }

        for node in 0..3 {
            self.restart(node, &old_build()).await;
        }

        let Self { clients, run, mut testbed } = self;
        for client in clients {
            client.stop(&testbed.cluster).await;
        }
        Box::pin(run.finish(&testbed)).await;
        if let Some(failure) = describe_failure(&mut testbed) {
            panic!("{failure}");
        }
    }

    /// Restarts a node with another build.
    async fn restart(&mut self, node: usize, program: &Path) {
        self.testbed.cluster.nodes[node].set_program(program);
        self.inject(Fault::Restart(node)).await;
    }

    /// Injects a fault, and heals it. Then the clients must go on, and all nodes must have the same state.
    async fn inject(&mut self, fault: Fault) {
        self.run.run_phase(&mut self.testbed, &FaultPhase::instant(fault)).await;
        self.wait_for_clients().await;
        self.testbed.cluster.nodes[0].admin(&["verify"]).await;
    }

    async fn wait_for_clients(&mut self) {
        for client in &mut self.clients {
            client.wait_for_progress().await;
        }
    }

    async fn wait_for_baseline(&self, node: usize) {
        let what = format!("node-{} is at format {BASELINE}", node + 1);
        wait_until(&what, async || self.format(node).await.filter(|format| *format == BASELINE)).await;
    }

    async fn format(&self, node: usize) -> Option<u64> {
        let cluster = &self.testbed.cluster;
        cluster.client.get(cluster.url(node), "/cluster").await.json()["format"]["version"].as_u64()
    }
}

fn all_features() -> Vec<Feature> {
    [&FEATURES_OF_FORMAT_6[..], &FEATURES_OF_FORMAT_9].concat()
}

/// The path of the old program, from `REPL_UPGRADE_FROM`. `make test-upgrade` builds that program.
fn old_build() -> PathBuf {
    env::var_os("REPL_UPGRADE_FROM").expect("REPL_UPGRADE_FROM names the build to upgrade from").into()
}

/// Nodes store a hash of a long idempotency key, which both builds must compute alike.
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
