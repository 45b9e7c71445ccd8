//! An optimised build must behave exactly like the tests' build, which the compiler treats differently.
//!
//! Both form one cluster, and get a seeded [workload] with every kind of command. After each round of it, and after each
//! restart and snapshot, all nodes must have the same digest and give the same [answers].
//!
//! | Variable | Meaning |
//! |---|---|
//! | `REPL_OPTIMISED_PROGRAM` | The build to compare with. |
//! | `REPL_BUILDS_SEED` | The seed of the workload. |

mod answers;
mod compiler;
mod workload;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs};

use repl::domain::LogIndex;
use repl::testing::{COMMAND_NAMES, Log, LogOptions, command_names};

use self::workload::Workload;
use crate::support::cluster::{Cluster, Node, Receiver, STABLE_LEADER, wait_until};
use crate::support::differences::{NO_CHECKPOINTS, logged_difference};
use crate::support::tokens;
use crate::support::topics::{SMALL_CHECKPOINTS, publish_until_purged};

/// A node of the tests' build that applies every entry itself, and keeps its whole log.
const WITNESS: usize = 0;
const OPTIMISED: usize = 1;
/// A node of the tests' build that exchanges snapshots with the optimised one.
const PARTNER: usize = 2;

/// The topic whose messages make a leader purge its log.
const FILLER: &str = "filler";

#[tokio::test]
#[ignore = "needs an optimised build"]
async fn an_optimised_build_stores_and_answers_the_same_as_the_build_of_the_tests() {
    let seed = env::var("REPL_BUILDS_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let receiver = Receiver::start().await;
    let mut cluster = start(&receiver).await;
    let mut workload = Workload::new(seed, &cluster).await;

    for (leader, follower) in [(OPTIMISED, PARTNER), (PARTNER, OPTIMISED)] {
        make_leader(&cluster, leader).await;
        workload.run_round(&mut cluster).await;
        compare(&cluster, &workload).await;

        // The nodes read back their own checkpoints and logs.
        cluster.nodes[follower].kill();
        cluster.nodes[follower].start().await;
        assert_eq!(cluster.nodes[leader].stop().await, Some(0));
        cluster.nodes[leader].start().await;
        make_leader(&cluster, leader).await;
        workload.run_round(&mut cluster).await;

        // A snapshot would hide a difference, so the nodes are compared before it.
        compare(&cluster, &workload).await;
        send_snapshot(&mut cluster, leader, follower).await;
        compare(&cluster, &workload).await;
    }
    workload.run_round(&mut cluster).await;
    compare(&cluster, &workload).await;

    wait_until("the webhook has saved its cursor", async || {
        let (_, status) = cluster.nodes[WITNESS].run(&["webhook", "status", "--output", "json"]).await;
        serde_json::from_str::<serde_json::Value>(&status).ok()?["saved"].is_string().then_some(())
    })
    .await;
    cluster.nodes[WITNESS].admin(&["verify"]).await;
    cluster.nodes[WITNESS].kill();

    assert_eq!(cluster.nodes.iter().find_map(logged_difference), None);
    let applied = commands_in_log(&cluster.nodes[WITNESS]);
    let missing: Vec<_> = COMMAND_NAMES.iter().filter(|name| !applied.contains(*name)).collect();
    assert!(missing.is_empty(), "the workload must cause these commands too: {missing:?}");
}

async fn start(receiver: &Receiver) -> Cluster {
    let optimised = PathBuf::from(env::var_os("REPL_OPTIMISED_PROGRAM").expect("run `make test-builds`"));
    let mut cluster =
        Cluster::without_nodes(&[&STABLE_LEADER[..], &workload::ARGUMENTS, &receiver.arguments()].concat());
    let secret = cluster.path("token-secret");
    fs::write(&secret, tokens::SECRET).expect("written");
    cluster.configure(vec![format!("--token-secret-file={}", secret.display())], None);
    cluster.client = workload::backend();

    cluster.add(&[&NO_CHECKPOINTS[..], &["--bootstrap"]].concat()).await;
    let peer = cluster.nodes[WITNESS].startup_info().peer.clone();
    for node in [OPTIMISED, PARTNER] {
        cluster.prepare(&[&SMALL_CHECKPOINTS[..], &["--join", &peer]].concat());
        if node == OPTIMISED {
            cluster.nodes[node].set_program(&optimised);
        }
        cluster.nodes[node].start().await;
    }

    cluster.wait_for_voters(3).await;
    // A new cluster writes this command by itself only if its limits haven't raised the format first.
    cluster.nodes[WITNESS].admin(&["upgrade-format"]).await;
    cluster.client.ensure_topic_with_retention(cluster.url(WITNESS), FILLER, 5).await;
    cluster
}

async fn make_leader(cluster: &Cluster, node: usize) {
    cluster.nodes[node].admin(&["transfer-leader", &cluster.id(node).to_string()]).await;
    cluster.wait_for_voters(3).await;
}

/// Fails unless all nodes have the same digest, and give the same answers.
async fn compare(cluster: &Cluster, workload: &Workload) {
    cluster.nodes[WITNESS].admin(&["verify"]).await;
    for node in [OPTIMISED, PARTNER] {
        answers::assert_equal(&cluster.client, cluster.url(WITNESS), cluster.url(node), &workload.cursors).await;
    }
}

/// Keeps `follower` down until it needs a snapshot from `leader`.
async fn send_snapshot(cluster: &mut Cluster, leader: usize, follower: usize) {
    let installations = |node: &Node| node.log().matches("installed a snapshot").count();
    let before = installations(&cluster.nodes[follower]);

    cluster.nodes[follower].kill();
    let last = cluster.client.metric(cluster.url(leader), "repl_raft_last_log_index").await.expect("a metric");
    publish_until_purged(cluster, leader, FILLER, last).await;
    cluster.nodes[follower].start().await;

    let has_installed = async || (installations(&cluster.nodes[follower]) > before).then_some(());
    wait_until("the follower installs a snapshot", has_installed).await;
    cluster.wait_for_voters(3).await;
}

/// The names of the commands in the log of a stopped node.
fn commands_in_log(node: &Node) -> BTreeSet<&'static str> {
    let log = Log::open(&node.data_dir().join("log"), LogOptions::default()).expect("a log");
    let entries = log.read(log.state().first, LogIndex::new(u64::MAX), None).expect("readable");
    entries.iter().flat_map(|(index, entry)| command_names(*index, entry).expect("a valid entry")).collect()
}
