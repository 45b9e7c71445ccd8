//! Nodes that bootstrap a cluster together (`--bootstrap-expect`).

use std::collections::BTreeSet;

use serde_json::json;

use crate::support::cluster::{Cluster, ClusterView, Node, ReservedAddress, wait_until};

/// Nodes with the same arguments except for their addresses.
struct Peers {
    cluster: Cluster,
    addresses: Vec<ReservedAddress>,
}

impl Peers {
    /// Prepares `size` nodes without starting them. `expected` of them form the cluster.
    fn of(size: usize, expected: usize) -> Self {
        let mut cluster = Cluster::without_nodes(&[]);
        let addresses: Vec<ReservedAddress> = (0..size).map(|_| ReservedAddress::new()).collect();
        for _ in &addresses {
            cluster.prepare(&[]);
        }
        let mut nodes = Self { cluster, addresses };
        nodes.set_addresses(expected);
        nodes
    }

    /// Gives each node its address and those of all others, for the next start.
    fn set_addresses(&mut self, expected: usize) {
        let addresses: Vec<&str> = self.addresses.iter().map(|reserved| reserved.address.as_str()).collect();
        let (expected, all) = (expected.to_string(), addresses.join(","));
        for (node, address) in self.cluster.nodes.iter_mut().zip(addresses) {
            node.set_arguments(&["--peer-listen", address, "--bootstrap-expect", &expected, "--join", &all]);
        }
    }

    fn node(&mut self, number: usize) -> &mut Node {
        &mut self.cluster.nodes[number]
    }

    fn spawn(&mut self, numbers: impl IntoIterator<Item = usize>) {
        numbers.into_iter().for_each(|number| self.node(number).spawn());
    }

    /// Waits until all nodes serve, and asserts that they form one cluster with this many voters, which accepts writes.
    async fn assert_one_cluster(&mut self, voters: usize) {
        let mut clusters = BTreeSet::new();
        for node in &mut self.cluster.nodes {
            clusters.insert(node.wait_until_serving().await.cluster);
        }
        assert_eq!(clusters.len(), 1, "{clusters:?}");
        let is_voter = |role: &str| role == "leader" || role == "follower";
        self.cluster
            .wait_for_views(&format!("{voters} voters"), |view| view.ids(|node| is_voter(&node.role)).len() == voters)
            .await;
        let client = self.cluster.client.clone();
        client.ensure_topic(self.cluster.url(0), "orders").await;
        let message = client.publish(self.cluster.url(0), "orders", json!("first")).await;
        self.cluster.wait_until_replicated("orders", &[message]).await;
    }
}

#[tokio::test]
async fn three_nodes_that_start_together_form_one_cluster_and_a_fourth_joins_it() {
    let mut nodes = Peers::of(4, 3);
    nodes.spawn(0..3);
    for number in 0..3 {
        nodes.node(number).wait_until_serving().await;
    }
    let ids: BTreeSet<u64> = (0..3).map(|number| nodes.node(number).startup_info().node).collect();
    assert_eq!(ids, BTreeSet::from([1, 2, 3]));

    nodes.spawn([3]);
    assert!(nodes.node(3).wait_until_serving().await.node > 3);
    nodes.assert_one_cluster(4).await;
}

#[tokio::test]
async fn a_cluster_forms_only_once_all_expected_nodes_are_there() {
    let mut nodes = Peers::of(3, 3);
    nodes.spawn([2]);
    nodes.node(2).wait_for_log("1 of 3 nodes discovered").await;
    nodes.spawn([0]);
    nodes.node(0).wait_for_log("2 of 3 nodes discovered").await;
    nodes.node(2).wait_for_log("2 of 3 nodes discovered").await;
    assert!(!nodes.node(0).is_ready() && !nodes.node(2).is_ready());
    nodes.spawn([1]);
    nodes.assert_one_cluster(3).await;
}

#[tokio::test]
async fn bootstrap_waits_for_a_killed_node_to_restart() {
    let mut nodes = Peers::of(3, 3);
    nodes.spawn(0..2);
    nodes.node(0).wait_for_log("2 of 3 nodes discovered").await;
    nodes.node(1).kill();
    nodes.spawn([2]);
    nodes.node(2).wait_for_log("2 of 3 nodes discovered").await;
    assert!(!nodes.node(0).is_ready() && !nodes.node(2).is_ready());
    nodes.spawn([1]);
    nodes.assert_one_cluster(3).await;
}

/// The files mark three steps: the node has accepted the proposed cluster, has saved its identity, and serves.
#[tokio::test]
#[ignore = "slow"]
async fn one_cluster_forms_whichever_node_is_killed_during_bootstrap() {
    for file in ["plan.json", "node.json", "peers"] {
        for victim in 0..3 {
            let mut nodes = Peers::of(3, 3);
            nodes.spawn(0..3);
            let marker = nodes.node(victim).data_dir().join(file);
            let node = nodes.node(victim).data_dir().join("node.json");
            wait_until("the node has reached this step", async || (marker.exists() || node.exists()).then_some(()))
                .await;
            nodes.node(victim).kill();
            nodes.spawn([victim]);
            nodes.assert_one_cluster(3).await;
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_node_that_lost_its_disk_never_bootstraps_a_second_cluster() {
    let mut nodes = Peers::of(3, 3);
    nodes.spawn(0..3);
    nodes.assert_one_cluster(3).await;
    // The node with the lowest address proposes the cluster.
    let first = (0..3).min_by_key(|number| nodes.addresses[*number].address.clone()).expect("three nodes");
    let others: Vec<usize> = (0..3).filter(|number| *number != first).collect();
    let cluster = nodes.node(first).startup_info().cluster.clone();

    (0..3).for_each(|number| nodes.node(number).kill());
    nodes.node(first).wipe();
    nodes.spawn([first]);
    wait_until("the node waits for the others again", async || {
        let log = nodes.node(first).log();
        log.rsplit_once("serving").filter(|(_, since)| since.contains("1 of 3 nodes discovered")).map(drop)
    })
    .await;
    assert!(!nodes.node(first).is_ready());

    nodes.spawn(others.iter().copied());
    for number in [first, others[0], others[1]] {
        assert_eq!(nodes.node(number).wait_until_serving().await.cluster, cluster);
    }
    assert!(nodes.node(first).startup_info().node > 3, "it joins as a new node");
    nodes.cluster.wait_for_views("three voters", |view| view.voters() == 3).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn nodes_that_all_return_at_new_addresses_find_each_other() {
    let mut nodes = Peers::of(3, 3);
    nodes.spawn(0..3);
    nodes.assert_one_cluster(3).await;
    let ids: Vec<u64> = (0..3).map(|number| nodes.node(number).startup_info().node).collect();
    (0..3).for_each(|number| nodes.node(number).kill());

    // Two of them now have the former addresses of others.
    nodes.addresses[0] = ReservedAddress::new();
    nodes.addresses.rotate_left(1);
    nodes.set_addresses(3);
    nodes.spawn(0..3);
    let mut members = BTreeSet::new();
    for (number, id) in ids.into_iter().enumerate() {
        let started = nodes.node(number).wait_until_serving().await;
        assert_eq!(started.node, id);
        members.insert((id, started.peer.clone()));
    }
    let listed =
        |view: &ClusterView| view.nodes.iter().map(|node| (node.id, node.peer_addr.clone())).collect::<BTreeSet<_>>();
    nodes.cluster.wait_for_views("the new addresses", |view| listed(view) == members).await;
    nodes.cluster.client.publish(nodes.cluster.url(0), "orders", json!("second")).await;
}

#[tokio::test]
async fn nodes_that_expect_different_sizes_form_no_cluster() {
    let mut cluster = Cluster::without_nodes(&[]);
    let (first, second) = (ReservedAddress::new(), ReservedAddress::new());
    let all = format!("{},{}", first.address, second.address);
    cluster.prepare(&["--peer-listen", &first.address, "--bootstrap-expect", "2", "--join", &all]);
    cluster.prepare(&["--peer-listen", &second.address, "--bootstrap-expect", "3", "--join", &all]);
    cluster.nodes.iter_mut().for_each(Node::spawn);
    cluster.nodes[0].wait_for_log("give all nodes the same").await;
    assert!(!cluster.nodes[0].is_ready());
}
