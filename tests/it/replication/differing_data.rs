//! Nodes notice by themselves that their data differs, and a node that is wrong replaces its store.

use std::fs;

use repl::testing::{Change, Store};
use reqwest::Method;
use serde_json::json;

use crate::support::backup::save_backup;
use crate::support::cluster::{Cluster, Node, Publisher, STABLE_LEADER, Subscriber, Subscription, wait_until};
use crate::support::differences::{NO_CHECKPOINTS, REPLACEMENT_LOG, keep_store_for_a_day, tamper_with_log};
use crate::support::health::{self, finding, wait_for_finding};

/// The pattern of the cluster's only policy, which is what differs.
const RIGHT_PATTERN: &str = "right-9";

/// The key of the first policy's row in a store.
const POLICY_ROW: [u8; 9] = [9, 0, 0, 0, 0, 0, 0, 0, 0];

const REPLACED_LOG: &str = "replaced the store whose data differed";

/// Starts three nodes that all have the policy in their logs.
async fn cluster_with_policy() -> Cluster {
    let cluster = Cluster::with(3, &[NO_CHECKPOINTS, STABLE_LEADER, ["--max-messages", "1000000"]].concat()).await;
    let client = &cluster.client;
    client.ensure_topic(cluster.url(0), "orders").await;
    let policy = client.request(Method::PUT, &format!("{}/policies/{RIGHT_PATTERN}", cluster.url(0)));
    client.send(policy.json(&json!({ "presence": true }))).await.expect(201);
    cluster.nodes[0].admin(&["verify"]).await;
    cluster
}

fn wrong_pattern(node: usize) -> String {
    format!("wrong-{node}")
}

/// Kills these nodes, and changes their stores as if each had applied the policy in its own wrong way.
async fn falsify_stores(cluster: &mut Cluster, nodes: &[usize]) {
    for &node in nodes {
        save_backup(cluster, node).await;
    }
    for &node in nodes {
        cluster.nodes[node].kill();
        let store = Store::open(&cluster.nodes[node].data_dir().join("state")).expect("a store");
        let mut row = store.get(&POLICY_ROW).expect("readable").expect("a policy");
        let at = memchr::memmem::find(&row, RIGHT_PATTERN.as_bytes()).expect("the pattern");
        row[at..at + RIGHT_PATTERN.len()].copy_from_slice(wrong_pattern(node).as_bytes());
        store.commit([Change::Put { key: POLICY_ROW.into(), value: row }]).expect("written");
    }
}

async fn assert_pattern(cluster: &Cluster, node: usize, pattern: &str) {
    let request = cluster.client.request(Method::GET, &format!("{}/policies", cluster.url(node)));
    let policies = cluster.client.send_with_retries(request).await.expect(200).json();
    assert_eq!(policies["policies"][0]["pattern"], pattern, "at node {node}");
}

/// Publishers on all nodes, and a subscriber.
struct Load {
    publishers: Vec<Publisher>,
    subscriber: Subscriber,
}

impl Load {
    /// The subscriber begins at `node`.
    async fn start(cluster: &Cluster, node: usize) -> Self {
        let mut urls = cluster.urls();
        urls.rotate_left(node);
        let subscription = Subscription::new(urls.iter().map(String::as_str), "/topics/orders/sse");
        let subscriber = Subscriber::start(&cluster.client, subscription);
        subscriber.wait_for_event("repl.ready").await;

        let publishers = (0..2).map(|_| Publisher::start(&cluster.client, urls.clone(), "orders")).collect();
        Self { publishers, subscriber }
    }

    async fn wait_for_acks(&mut self) {
        self.publishers[0].wait_for_acks(10).await;
    }

    /// Checks that all nodes have every acknowledged message, and that the subscriber got each, without a gap.
    async fn stop(mut self, cluster: &Cluster) {
        self.wait_for_acks().await;
        let acknowledged = Publisher::stop_all(self.publishers).await;
        cluster.wait_until_replicated("orders", &acknowledged).await;
        self.subscriber.assert_receives(&acknowledged).await;
        assert!(self.subscriber.events().iter().all(|event| event.kind != "repl.gap"));
    }
}

/// Waits until exactly these nodes have replaced their stores, and all nodes have the policy with `pattern`.
async fn wait_until_replaced(cluster: &Cluster, replaced: &[usize], pattern: &str) {
    for node in replaced {
        cluster.nodes[*node].wait_for_log(REPLACED_LOG).await;
    }
    cluster.wait_for_voters(3).await;
    cluster.nodes[0].admin(&["verify"]).await;
    wait_for_finding(&cluster.client, cluster.url(0), "data_differs", false).await;

    for (number, node) in cluster.nodes.iter().enumerate() {
        assert_pattern(cluster, number, pattern).await;
        let is_replaced = replaced.contains(&number);
        assert_eq!(node.log().matches(REPLACEMENT_LOG).count(), usize::from(is_replaced));
        assert_eq!(node.data_dir().join("state-damaged-1").exists(), is_replaced);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_follower_whose_data_differs_replaces_its_store_under_load() {
    let mut cluster = cluster_with_policy().await;
    let follower = cluster.follower().await;
    cluster.nodes[follower].kill();
    tamper_with_log(&cluster.nodes[follower], RIGHT_PATTERN, &wrong_pattern(follower));
    cluster.nodes[follower].start().await;

    let load = Load::start(&cluster, follower).await;
    wait_until_replaced(&cluster, &[follower], RIGHT_PATTERN).await;
    load.stop(&cluster).await;

    // The changed entry must not come back from the log, even if the new store is lost.
    cluster.nodes[follower].kill();
    fs::remove_dir_all(cluster.nodes[follower].data_dir().join("state")).expect("removed");
    cluster.nodes[follower].start().await;
    assert_pattern(&cluster, follower, RIGHT_PATTERN).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_whose_data_differs_replaces_its_store_under_load_once_all_other_voters_are_ready() {
    let mut cluster = cluster_with_policy().await;
    let wrong = cluster.follower().await;
    let absent = (wrong + 1) % 3;
    falsify_stores(&mut cluster, &[wrong]).await;
    cluster.nodes[absent].kill();
    cluster.nodes[wrong].start().await;
    cluster.nodes[wrong].admin(&["transfer-leader", &cluster.id(wrong).to_string()]).await;

    let mut load = Load::start(&cluster, wrong).await;
    finding(&cluster.client, cluster.url(wrong), "data_differs").await;
    load.wait_for_acks().await;
    assert_eq!(cluster.leader().await, wrong);

    cluster.nodes[absent].start().await;
    wait_until_replaced(&cluster, &[wrong], RIGHT_PATTERN).await;
    load.stop(&cluster).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn three_nodes_that_all_differ_keep_serving_until_an_operator_chooses_one() {
    let mut cluster = cluster_with_policy().await;
    falsify_stores(&mut cluster, &[0, 1, 2]).await;
    cluster.nodes.iter_mut().for_each(Node::spawn);
    for node in &mut cluster.nodes {
        node.wait_until_serving().await;
    }

    let mut load = Load::start(&cluster, 0).await;
    let advice = "`repl cluster verify --keep NODE`";
    health::at(&cluster, 0).wait_for_fault("data_differs", "warning", "no majority", advice).await;
    cluster.wait_for_voters(3).await;
    load.wait_for_acks().await;

    let (code, text) = cluster.nodes[0].try_admin(&["verify", "--keep", "99"]).await;
    assert!(code == Some(1) && text.contains("No node has the id 99"), "{text}");
    let text = cluster.nodes[0].admin(&["verify", "--keep", &cluster.id(1).to_string()]).await;
    assert_eq!(text.matches("will replace its store").count(), 2, "{text}");

    wait_until("the first node has replaced its store", async || {
        // The logs are read in this order, so that a turn that ends in between can't be missed.
        let has_second_begun = cluster.nodes[2].log().contains(REPLACEMENT_LOG);
        let has_first_ended = cluster.nodes[0].log().contains(REPLACED_LOG);
        assert!(has_first_ended || !has_second_begun, "the nodes take turns");
        has_first_ended.then_some(())
    })
    .await;
    wait_until_replaced(&cluster, &[0, 2], &wrong_pattern(1)).await;
    load.stop(&cluster).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn an_idle_node_that_has_replaced_its_store_within_a_day_only_reports_until_an_operator_asks() {
    let mut cluster = cluster_with_policy().await;
    let wrong = cluster.follower().await;
    let right = (wrong + 1) % 3;
    falsify_stores(&mut cluster, &[wrong]).await;
    keep_store_for_a_day(&cluster.nodes[wrong]);
    cluster.nodes[wrong].start().await;

    let text = format!("The data of node {} differs", cluster.id(wrong));
    let observer = health::at(&cluster, right);
    observer.wait_for_fault("data_differs", "warning", &text, "within the last day").await;
    assert!(observer.get("/console/history").await.contains(&text));
    cluster.wait_for_voters(3).await;
    assert_pattern(&cluster, wrong, &wrong_pattern(wrong)).await;

    cluster.nodes[wrong].admin(&["verify", "--keep", &cluster.id(right).to_string()]).await;
    wait_until_replaced(&cluster, &[wrong], RIGHT_PATTERN).await;
}
