//! Rolling upgrades from the last release, and rollbacks to it.

use std::path::{Path, PathBuf};
use std::{env, fs};

use serde_json::json;

use super::fault::{Fault, FaultPhase};
use super::released_clients::ReleasedClient;
use super::run::Run;
use super::runner::describe_failure;
use super::scenario::{Feature, Pace, Scenario};
use super::testbed::Testbed;
use super::{numbers, print_progress, program_under_test};
use crate::support::ca::TestCa;
use crate::support::cluster::{Client, Cluster, wait_until};
use crate::support::tokens;

const FEATURES: [Feature; 9] = [
    Feature::Patterns,
    Feature::Batches,
    Feature::MultiTopicBatches,
    Feature::Churn,
    Feature::StreamedResponses,
    Feature::Presence,
    Feature::Hub,
    Feature::Webhook,
    Feature::Outbox,
];

/// With each mix of builds, every node leads once, publishes go on while a node is down, and a node receives a snapshot.
const FAULTS: [Fault; 3] = [Fault::TransferLeader, Fault::KillLeader, Fault::LoseDisk];

/// How nodes prove to each other that they belong to the cluster. Each combination has a handshake of its own.
#[derive(Clone, Copy, Debug)]
enum PeerCredential {
    Secret,
    Certificate,
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn a_rolling_upgrade_without_a_secret_keeps_the_guarantees() {
    roll_back_and_upgrade(&[], &[]).await;
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn a_rolling_upgrade_with_a_secret_keeps_the_guarantees() {
    roll_back_and_upgrade(&[PeerCredential::Secret], &FAULTS).await;
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn a_rolling_upgrade_with_certificates_keeps_the_guarantees() {
    roll_back_and_upgrade(&[PeerCredential::Certificate], &[]).await;
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn a_rolling_upgrade_with_a_secret_and_certificates_keeps_the_guarantees() {
    roll_back_and_upgrade(&[PeerCredential::Secret, PeerCredential::Certificate], &FAULTS).await;
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn during_a_rolling_upgrade_the_cli_of_each_version_can_back_up_a_node_of_the_other() {
    let programs = [old_build(), program_under_test()];
    let mut cluster = mixed_cluster(&programs, &[]).await;
    let file = cluster.path("backup").display().to_string();
    for (node, command) in cluster.nodes.iter_mut().zip(programs.iter().rev()) {
        node.set_program(command);

        for arguments in [&["backup", "save", "--force", &file][..], &["backup", "verify", &file]] {
            let (code, text) = node.run(arguments).await;
            assert_eq!(code, Some(0), "{text}");
        }
    }
}

#[tokio::test]
#[ignore = "needs the last release: run `make upgrade`"]
async fn a_rolling_upgrade_raises_the_format_with_the_last_node_and_stores_a_users_retry_once() {
    let programs = [old_build(), program_under_test()];
    let mut cluster = mixed_cluster(&programs, &["--auto-create"]).await;
    let urls = cluster.urls();
    let publish_as = async |user: &str, node: usize, key: &str| {
        let client = Client::with(None, Some(&tokens::sign(user, &json!({ "publish": ["chat"] }))));
        let request = client.publish_request(&urls[node], "chat", &json!(user)).header("idempotency-key", key);
        client.send_with_retries(request).await.status
    };
    assert_eq!([publish_as("ada", 0, "old").await, publish_as("ada", 1, "old").await], [201, 200]);
    assert_eq!([publish_as("ada", 1, "new").await, publish_as("ada", 0, "new").await], [201, 200]);

    let (code, text) = cluster.nodes[1].try_admin(&["upgrade-format"]).await;
    assert!(code == Some(1) && text.contains("node 1"), "{text}");
    wait_until("health names the old node", async || {
        let (_, status) = cluster.nodes[1].try_admin(&["status"]).await;
        (status.contains("format 11, because of node 1") && status.contains("`repl cluster remove 1`")).then_some(())
    })
    .await;

    cluster.nodes[0].kill();
    cluster.nodes[0].set_program(&programs[1]);
    cluster.nodes[0].start().await;
    for node in &cluster.nodes {
        node.wait_for_log("Data format 12 has begun").await;
    }
    assert_eq!([publish_as("ada", 0, "old").await, publish_as("ada", 1, "new").await], [200, 200]);
    assert_eq!(publish_as("bob", 0, "old").await, 201);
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

/// Starts a node of each program. They require tokens.
async fn mixed_cluster(programs: &[PathBuf], arguments: &[&str]) -> Cluster {
    let mut cluster = Cluster::without_nodes(arguments);
    let secret = cluster.path("token-secret");
    fs::write(&secret, tokens::SECRET).expect("written");
    cluster.configure(vec![format!("--token-secret-file={}", secret.display())], None);
    for program in programs {
        let node = cluster.prepare_next();
        cluster.nodes[node].set_program(program);
        cluster.nodes[node].start().await;
    }
    cluster
}

/// Upgrades all nodes but the last, with `faults` in each mix of builds, and takes them back to the last release. Then
/// upgrades all, which begins the newest data format, and checks the guarantees.
async fn roll_back_and_upgrade(credentials: &[PeerCredential], faults: &[Fault]) {
    let mut upgrade = Box::pin(RollingUpgrade::start(credentials)).await;

    for node in 0..2 {
        upgrade.restart(node, &program_under_test()).await;
        for &fault in faults {
            upgrade.inject(fault).await;
        }
        assert_long_key_is_deduplicated(&upgrade.testbed.cluster, node).await;
    }
    for node in 0..2 {
        upgrade.restart(node, &old_build()).await;
    }

    for node in 0..3 {
        upgrade.restart(node, &program_under_test()).await;
    }
    upgrade.testbed.cluster.nodes[0].wait_for_log("Data format 12 has begun").await;
    upgrade.inject(Fault::KillLeader).await;
    Box::pin(upgrade.finish()).await;
}

/// Three nodes under the load of a chaos scenario, and of the last release's clients.
struct RollingUpgrade {
    clients: Vec<ReleasedClient>,
    run: Run,
    testbed: Testbed,
}

impl RollingUpgrade {
    /// Starts all nodes with the last release.
    async fn start(credentials: &[PeerCredential]) -> Self {
        let old = old_build();
        let seed = numbers("REPL_CHAOS_SEED").pop().unwrap_or(1);
        let new = program_under_test();
        print_progress(&format!("seed {seed}, {credentials:?}: from {} to {}", old.display(), new.display()));

        let scenario = Scenario {
            features: FEATURES.into(),
            paces: vec![Pace::Fast, Pace::Resuming],
            phases: FAULTS.map(FaultPhase::instant).into(),
            ..Scenario::minimal(seed)
        };
        let mut testbed = Testbed::new(scenario, &old).await;
        for credential in credentials {
            match credential {
                PeerCredential::Secret => testbed.cluster.share_secret(),
                PeerCredential::Certificate => share_certificate(&mut testbed.cluster),
            }
        }
        testbed.start_nodes().await;

        let run = Run::start(&testbed, &testbed.context()).await;
        let clients = ReleasedClient::start_all(&testbed.cluster).await;
        let mut upgrade = Self { clients, run, testbed };

        // One node begins with a snapshot of the last release.
        upgrade.inject(Fault::LoseDisk).await;
        upgrade
    }

    /// Ends the load, and checks the guarantees.
    async fn finish(self) {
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
}

/// Gives all nodes a certificate for their common address.
fn share_certificate(cluster: &mut Cluster) {
    let authority = TestCa::new();
    let trusted = authority.write_certificate(&cluster.path(""), "peer-authority");
    let files = authority.issue(&cluster.path(""), "peer", &["127.0.0.1"]);

    let flags = [("--peer-tls-ca", trusted), ("--peer-tls-cert", files.certificate), ("--peer-tls-key", files.key)];
    let arguments = flags.map(|(flag, file)| format!("{flag}={}", file.display()));
    cluster.configure(arguments.into(), None);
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
