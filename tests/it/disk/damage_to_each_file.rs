//! Damage to each file of a data directory: the node repairs itself, reports what it has lost, or refuses to start and names the
//! file and a step that works. It never serves anything but what was written.

use std::collections::BTreeMap;
use std::fs;

use serde_json::json;

use crate::support::backup::{recover, save_backup, without_epoch};
use crate::support::cluster::{Cluster, Message, copy_dir};
use crate::support::files::{Damage, files_by_kind};

/// Small enough that there are files of every kind.
const ARGUMENTS: [&str; 4] = ["--checkpoint-bytes", "16KiB", "--checkpoint-interval", "500ms"];

/// So that files are also closed and rewritten all the time.
const ERASING: [&str; 2] = ["--erase-within", "4s"];

/// Runs the command that the error of a single node names. The node must then start, and have lost nothing without a report.
async fn follow_advice(cluster: &mut Cluster, report: &str, messages: &[Message]) {
    let node = &mut cluster.nodes[0];
    let command = format!("`repl recover --force-new-cluster --data-dir {}`", node.data_dir().display());
    assert!(report.contains(&command), "{report}");
    let text = recover(node).await;
    let kept = cluster.client.messages(&node.start().await.url, "orders").await.expect("the store has the topic");
    assert!(without_epoch(messages).starts_with(&without_epoch(&kept)), "{report}{text}");
    assert!(kept.len() == messages.len() || text.contains("loses"), "{report}{text}");
    node.kill();
}

/// For each kind of file and damage: stops the node, damages the file and starts the node. If it refuses, or is alone and
/// reports the damage, restores the data. Returns the outcome of each.
async fn damage_all(cluster: &mut Cluster, node: usize, messages: &mut Vec<Message>) -> BTreeMap<String, &'static str> {
    let client = cluster.client.clone();
    let (data_dir, intact) = (cluster.nodes[node].data_dir(), cluster.path("intact"));
    let others: Vec<usize> = (0..cluster.nodes.len()).filter(|other| *other != node).collect();
    let wanted = files_by_kind(&data_dir).into_keys().flat_map(|kind| Damage::ALL.map(|damage| (kind.clone(), damage)));
    let mut outcomes = BTreeMap::new();
    for (kind, damage) in wanted {
        let via = others.first().copied().unwrap_or(node);
        for value in 0..5 {
            messages.push(client.publish(cluster.url(via), "orders", json!([value, "x".repeat(1_000)])).await);
        }
        client.wait_until_stored(cluster.url(node), "orders", messages).await;
        cluster.nodes[node].kill();
        copy_dir(&data_dir, &intact);
        let Some(file) = files_by_kind(&data_dir).remove(&kind) else {
            // A restored store has no snapshot of sled for a while.
            cluster.nodes[node].start().await;
            continue;
        };
        damage.apply(&file);
        let logged = cluster.nodes[node].log().len();
        let outcome = if !cluster.nodes[node].try_start().await {
            let log = cluster.nodes[node].log();
            let (_, report) = log[logged..].rsplit_once("error: ").expect("a report");
            assert!(report.contains(data_dir.to_str().expect("ASCII")), "{damage:?} of {kind} names no file: {report}");
            assert_eq!(report.contains("empty data directory"), !others.is_empty(), "{damage:?} of {kind}: {report}");
            if others.is_empty() {
                follow_advice(cluster, report, messages).await;
            }
            "refuses"
        } else if others.is_empty() && client.get(cluster.url(node), "/cluster").await.text.contains("store_damaged") {
            cluster.nodes[node].kill();
            "reports"
        } else {
            "starts"
        };
        if outcome != "starts" {
            fs::remove_dir_all(&data_dir).expect("removed");
            fs::rename(&intact, &data_dir).expect("put back");
            cluster.nodes[node].start().await;
        }
        let _ = fs::remove_dir_all(&intact);
        outcomes.insert(format!("{damage:?} of {kind}"), outcome);
        client.wait_until_stored(cluster.url(node), "orders", messages).await;
    }
    outcomes
}

#[tokio::test]
#[ignore = "slow"]
async fn one_of_three_nodes_with_any_file_damaged_heals_or_refuses_to_start_and_nothing_is_lost() {
    let mut cluster = Cluster::with(3, &[&ARGUMENTS[..], &ERASING].concat()).await;
    let client = cluster.client.clone();
    client.ensure_topic_with_retention(cluster.url(0), "orders", 100_000).await;
    let mut messages = Vec::new();
    for number in 0..100 {
        messages.push(client.publish(cluster.url(0), "orders", json!([number, "x".repeat(1_000)])).await);
    }
    let node = cluster.follower().await;
    let outcomes = damage_all(&mut cluster, node, &mut messages).await;
    assert!(outcomes.len() >= 30 && outcomes.values().any(|outcome| *outcome == "refuses"), "{outcomes:#?}");
    cluster.wait_until_replicated("orders", &messages).await;
    cluster.nodes[0].admin(&["verify"]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_single_node_with_any_file_damaged_starts_or_can_be_recovered_and_reports_any_loss() {
    let mut cluster = Cluster::with(1, &ARGUMENTS).await;
    let client = cluster.client.clone();
    client.ensure_topic_with_retention(cluster.url(0), "orders", 100_000).await;
    let mut messages = client.publish_all(cluster.url(0), "orders", 0..100).await;
    // With a checkpoint, there are files of every kind.
    save_backup(&cluster, 0).await;
    let outcomes = damage_all(&mut cluster, 0, &mut messages).await;
    let segments: Vec<_> = outcomes.iter().filter(|(what, _)| what.contains(".seg")).collect();
    assert!(segments.len() >= 7 && outcomes["Removed of log/end"] == "refuses", "{outcomes:#?}");
    let twice: Vec<_> =
        outcomes.iter().filter(|(what, _)| what.contains("state/state-") || what.contains(".copy")).collect();
    assert!(twice.len() >= 18 && twice.iter().all(|(_, outcome)| **outcome == "starts"), "{outcomes:#?}");
    cluster.nodes[0].admin(&["verify"]).await;
}
