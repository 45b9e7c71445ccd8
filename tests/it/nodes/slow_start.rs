//! A node that is starting says who it is: to empty nodes, to restored nodes, and to the members of its cluster.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::slice;

use serde_json::json;
use tokio::net::TcpStream;

use crate::support::backup::save_backup;
use crate::support::cluster::{Cluster, FsyncFaults, Node, Proxy, ReservedAddress, wait_until};
use crate::support::disk_space::fill;
use crate::support::ext4::Ext4;
use crate::support::health::{wait_for_down_reason, wait_for_finding};

/// Backs up a cluster of two nodes, which are then stopped and wiped.
async fn lost_cluster() -> (Cluster, PathBuf) {
    let mut cluster = Cluster::with(2, &["--auto-create"]).await;
    cluster.client.publish(cluster.url(0), "orders", json!(1)).await;
    let (backup, _) = save_backup(&cluster, 0).await;
    cluster.nodes.iter_mut().for_each(Node::kill);
    cluster.nodes.iter().for_each(Node::wipe);
    (cluster, backup)
}

async fn restore(node: &Node, backup: &Path) {
    let (code, text) = node.run(&["backup", "restore", backup.to_str().unwrap()]).await;
    assert_eq!(code, Some(0), "{text}");
}

/// Starts a node whose disk hangs, which blocks its start until the returned faults are restored.
async fn begin_slow_start(cluster: &mut Cluster, node: usize) -> FsyncFaults {
    let fsync = FsyncFaults::new(&cluster.path(&format!("node-{}", node + 1)));
    fsync.hang();
    let node = &mut cluster.nodes[node];
    node.set_fsync_faults(fsync.clone());
    node.spawn();
    wait_until("the node listens", async || TcpStream::connect(&node.startup_info().peer).await.ok()).await;
    fsync
}

#[tokio::test]
async fn empty_nodes_wait_for_a_restored_node_that_is_starting() {
    let (mut cluster, backup) = lost_cluster().await;
    restore(&cluster.nodes[0], &backup).await;
    let fsync = begin_slow_start(&mut cluster, 0).await;

    let addresses = [ReservedAddress::new(), ReservedAddress::new()];
    let seeds = format!("{},{},{}", cluster.nodes[0].startup_info().peer, addresses[0].address, addresses[1].address);
    let empty = addresses
        .each_ref()
        .map(|own| cluster.prepare(&["--peer-listen", &own.address, "--bootstrap-expect", "2", "--join", &seeds]));
    for node in empty {
        cluster.nodes[node].spawn();
    }
    for node in empty.map(|node| &cluster.nodes[node]) {
        let has_decided = async || (node.is_ready() || node.log().contains("it knows of no leader")).then_some(());
        wait_until("the empty node bootstraps a cluster, or tries to join one", has_decided).await;
    }

    fsync.restore();
    let restored = cluster.nodes[0].wait_until_serving().await;
    for node in empty {
        assert_eq!(cluster.nodes[node].wait_until_serving().await.cluster, restored.cluster);
    }
}

#[tokio::test]
async fn former_members_of_a_recovered_cluster_refuse_to_start_even_if_they_reach_each_other() {
    let mut cluster = Cluster::of(3).await;
    let mut seeds: Vec<String> = cluster.nodes.iter().map(|node| node.startup_info().peer.clone()).collect();
    cluster.nodes.iter_mut().for_each(Node::kill);
    let (code, text) = cluster.nodes[0].run(&["recover", "--force-new-cluster"]).await;
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("Start it while the other nodes are stopped"), "{text}");
    cluster.nodes[0].start().await;

    // The second node doesn't ask the recovered one, so it is still starting when the third one asks it.
    cluster.nodes[1].join_via(&seeds[2..]);
    let _fsync = begin_slow_start(&mut cluster, 1).await;

    let own_alias = Proxy::slow(&seeds[2]).await.address;
    seeds.push(own_alias);
    cluster.nodes[2].join_via(&seeds);
    let (_, log) = cluster.nodes[2].start_expecting_exit().await;
    assert!(log.contains("but --join leads to cluster") && log.contains("only the new cluster may run"), "{log}");
}

#[tokio::test]
#[ignore = "slow"]
async fn nodes_restored_separately_from_one_backup_detect_two_clusters_and_reject_writes() {
    let (mut cluster, backup) = lost_cluster().await;
    // Both nodes wait for the silent seed, so each finds the other one starting.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let mut seeds = vec![silent.local_addr().unwrap().to_string()];
    seeds.extend(cluster.nodes.iter().map(|node| node.startup_info().peer.clone()));
    for node in &mut cluster.nodes {
        restore(node, &backup).await;
        node.join_via(&seeds);
    }
    cluster.nodes.iter_mut().for_each(Node::spawn);

    let client = &cluster.client;
    for node in &cluster.nodes {
        node.wait_for_log("two_clusters").await;
        client.send(client.publish_request(node.url(), "orders", &json!(2))).await.expect(503);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn health_says_that_a_node_is_starting_until_it_exits() {
    let mut cluster = Cluster::of(3).await;
    cluster.nodes[2].kill();
    let _fsync = begin_slow_start(&mut cluster, 2).await;
    wait_for_down_reason(&cluster, 0, "is starting").await;

    cluster.nodes[2].kill();
    wait_for_down_reason(&cluster, 0, "is down").await;
}

#[tokio::test]
#[ignore = "needs root, for a loop device"]
async fn health_names_the_full_disk_that_keeps_a_node_from_starting() {
    let disk = Ext4::new(64 << 20);
    let mut cluster = Cluster::build(3, &[], None, slice::from_ref(&disk)).await;
    fill(&disk, &cluster).await;
    cluster.nodes[0].kill();
    disk.fill();
    cluster.nodes[0].spawn();
    wait_for_down_reason(&cluster, 1, "lacks the disk space to start").await;

    disk.free();
    wait_for_finding(&cluster.client, cluster.url(1), "node_down", false).await;
}
