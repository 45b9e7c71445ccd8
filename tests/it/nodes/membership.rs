//! Cluster membership: nodes that join, are refused, return, or are replaced.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::support::cluster::{
    Cluster, Proxy, ReservedAddress, STABLE_LEADER, Subscriber, Subscription, copy_dir, wait_until,
};
use crate::support::topics::{SMALL_CHECKPOINTS, publish_until_purged};

#[tokio::test]
async fn a_single_node_grows_to_three_and_the_cluster_survives_its_first_node() {
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.add(&[]).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let mut messages = client.publish_all(cluster.url(0), "orders", 0..20).await;
    let subscriber = Subscriber::live(&client, cluster.url(0), "/topics/orders/sse?after=earliest").await;

    for _ in 0..2 {
        cluster.join().await;
        messages.extend(client.publish_all(cluster.url(0), "orders", 20..30).await);
    }
    cluster.wait_for_voters(3).await;
    cluster.wait_until_replicated("orders", &messages).await;
    subscriber.assert_receives(&messages).await;
    assert_eq!(subscriber.streams(), 1);

    cluster.nodes[0].kill();
    let survivor = cluster.leader().await;
    messages.push(client.publish(cluster.url(survivor), "orders", json!("without it")).await);
    cluster.nodes[0].start().await;
    cluster.wait_until_replicated("orders", &messages).await;
}

#[tokio::test]
async fn nodes_that_join_together_become_voters_one_by_one() {
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.add(&[]).await;
    for _ in 0..4 {
        let node = cluster.prepare_next();
        cluster.nodes[node].spawn();
    }
    for node in &mut cluster.nodes[1..] {
        node.wait_until_serving().await;
    }
    cluster.wait_for_views("five voters", |view| view.voters() == 5).await;
    // openraft would log overlapping membership changes as errors, which an operator can't act on.
    let log = cluster.nodes[0].log();
    assert!(!log.contains("already undergoing a configuration change"), "{log}");
}

#[tokio::test]
async fn the_sixth_node_is_a_learner() {
    let mut cluster = Cluster::of(5).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let mut messages = client.publish_all(cluster.url(0), "orders", 0..10).await;
    let sixth = cluster.join().await;
    cluster.wait_for_views("six nodes", |view| view.nodes.len() == 6).await;

    let url = cluster.url(sixth).to_owned();
    client.wait_for_readyz(&url, 200).await;
    let subscriber = Subscriber::live(&client, &url, "/topics/orders/sse?after=earliest").await;
    messages.extend(client.publish_all(&url, "orders", 10..20).await);
    messages.extend(client.publish_all(cluster.url(2), "orders", 20..30).await);
    subscriber.assert_receives(&messages).await;
    cluster.wait_until_replicated("orders", &messages).await;

    let id = cluster.id(sixth);
    cluster.nodes[sixth].kill();
    assert_eq!(cluster.nodes[sixth].start().await.node, id);
    let learners = [id];
    cluster
        .wait_for_views("five voters and a learner", |view| {
            view.voters() == 5 && view.ids(|member| member.role == "learner") == learners
        })
        .await;
}

#[tokio::test]
async fn a_restarted_node_keeps_its_id_and_cluster_regardless_of_join_or_bootstrap_flags() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let mut messages = client.publish_all(cluster.url(0), "orders", 0..5).await;
    let before: Vec<_> = cluster.nodes.iter().map(|node| node.startup_info().clone()).collect();
    // The original arguments, and then arguments that would bootstrap a cluster in an empty directory.
    for arguments in [None, Some(&[] as &[&str]), Some(&["--bootstrap"])] {
        for (node, before) in before.iter().enumerate() {
            assert_eq!(cluster.nodes[node].stop().await, Some(0));
            arguments.into_iter().for_each(|arguments| cluster.nodes[node].set_arguments(arguments));
            let now = cluster.nodes[node].start().await;
            assert_eq!((now.node, &now.cluster), (before.node, &before.cluster));
            messages.push(client.publish(cluster.url(node), "orders", json!(node)).await);
        }
    }
    cluster.wait_until_replicated("orders", &messages).await;
    cluster.wait_for_views("three voters", |view| view.nodes.len() == 3 && view.voters() == 3).await;
}

#[tokio::test]
async fn all_nodes_report_the_same_membership_and_the_leader_reports_a_killed_follower_as_down() {
    let mut cluster = Cluster::of(3).await;
    let urls = cluster.urls();
    let (name, ids) = (cluster.nodes[0].startup_info().cluster.clone(), cluster.ids());
    cluster
        .wait_for_views("three nodes that are up", |view| {
            let listed: Vec<&str> = view.nodes.iter().map(|member| member.client_url.as_str()).collect();
            view.cluster == name
                && view.ids(|member| member.role == "leader").len() == 1
                && view.ids(|member| member.state == "up") == ids
                && urls.iter().all(|url| listed.contains(&url.as_str()))
        })
        .await;
    let follower = cluster.follower().await;
    let down = [cluster.id(follower)];
    cluster.nodes[follower].kill();
    let leader = cluster.leader().await;
    let is_down = "the node that was killed is down";
    cluster
        .client
        .wait_for_view(cluster.url(leader), is_down, |view| view.ids(|member| member.state == "down") == down)
        .await;
}

#[tokio::test]
async fn a_node_with_a_wrong_or_missing_secret_is_refused_and_both_sides_say_why() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = |name: &str, text: &str| {
        let path = cluster.path(name);
        fs::write(&path, text).expect("written");
        path.to_str().expect("a UTF-8 path").to_owned()
    };
    let right = secret("right", "a secret that is long enough");
    let wrong = secret("wrong", "a secret that is not the same");
    cluster.add(&["--bootstrap", "--cluster-secret-file", &right]).await;
    let peer = cluster.nodes[0].startup_info().peer.clone();

    let cases: [(&[&str], &str); 2] = [
        (&["--join", &peer], "the called node has a cluster secret, the caller has none"),
        (&["--join", &peer, "--cluster-secret-file", &wrong], "the caller's cluster secret is not the called node's"),
    ];
    for (arguments, reason) in cases {
        let refused = cluster.prepare(arguments);
        cluster.nodes[refused].spawn();
        cluster.nodes[refused].wait_for_log(reason).await;
        cluster.nodes[0].wait_for_log(reason).await;
        assert_eq!(cluster.nodes[refused].stop().await, Some(1));
        cluster.nodes[refused].set_arguments(&["--join", &peer, "--cluster-secret-file", &right]);
        cluster.nodes[refused].start().await;
    }
    cluster.wait_for_views("three voters", |view| view.voters() == 3).await;
    let secret = fs::read_to_string(&right).expect("text");
    assert!(cluster.nodes.iter().all(|node| !node.log().contains(&secret)));
}

#[tokio::test]
async fn a_node_that_joins_by_the_wrong_port_keeps_retrying_and_says_why_once() {
    let mut cluster = Cluster::of(1).await;
    let clients = cluster.url(0).trim_start_matches("http://").to_owned();
    let lost = cluster.prepare(&["--join", &clients, "--log-level", "debug"]);
    cluster.nodes[lost].spawn();
    wait_until("the node has retried a few times", async || {
        (cluster.nodes[lost].log().matches("no connection").count() > 3).then_some(())
    })
    .await;

    let log = cluster.nodes[lost].log();
    let warnings: Vec<&str> = log.lines().filter(|line| line.contains(" WARN ")).collect();
    let says_why = |line: &&str| line.contains("retrying") && line.contains("this is a client port");
    assert!(warnings.len() == 1 && warnings.iter().all(says_why), "{warnings:?}");
    assert_eq!(cluster.nodes[lost].stop().await, Some(1));
}

#[tokio::test]
async fn a_node_of_one_cluster_refuses_to_join_another() {
    let mut clusters = [Cluster::of(1).await, Cluster::of(1).await];
    let [(own, _), (other, peer)] = clusters.each_ref().map(|cluster| {
        let started = cluster.nodes[0].startup_info();
        (started.cluster.clone(), started.peer.clone())
    });
    let node = &mut clusters[0].nodes[0];
    assert_eq!(node.stop().await, Some(0));
    let data_dir = node.data_dir();
    let stored = || {
        let log = fs::read_dir(data_dir.join("log")).expect("a log").map(|segment| segment.expect("a segment").path());
        let files: BTreeSet<PathBuf> = log.chain([data_dir.join("node.json")]).collect();
        files.into_iter().map(|file| (fs::read(&file).expect("readable"), file)).collect::<Vec<_>>()
    };
    let before = stored();

    node.set_arguments(&["--join", &peer]);
    let (code, text) = node.start_expecting_exit().await;
    let named = [&own, &other, &peer].iter().all(|name| text.contains(name.as_str()));
    assert!(code == Some(2) && named && text.contains("choose another --data-dir"), "{text}");
    assert_eq!(stored(), before);

    // It starts with these arguments if no node responds, as when the whole cluster restarts.
    clusters[1].nodes[0].kill();
    assert_eq!(clusters[0].nodes[0].start().await.cluster, own);
}

#[tokio::test]
async fn a_non_loopback_peer_address_requires_a_secret() {
    let mut cluster = Cluster::without_nodes(&[]);
    let open = cluster.prepare(&["--peer-listen", "0.0.0.0:0", "--advertise-peer", "localhost"]);
    let (code, text) = cluster.nodes[open].start_expecting_exit().await;
    assert_eq!(code, Some(2));
    assert!(text.contains("--peer-listen") && text.contains("secret"), "{text}");
}

#[tokio::test]
async fn a_killed_node_catches_up_after_its_restart() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let mut messages = Vec::new();
    for round in 0..3 {
        let leader = cluster.leader().await;
        messages.extend(client.publish_all(cluster.url(leader), "orders", 0..10).await);
        // First a follower, and then the leader.
        let dead = (leader + usize::from(round == 0)) % 3;
        cluster.nodes[dead].kill();
        let alive = cluster.leader().await;
        messages.extend(client.publish_all(cluster.url(alive), "orders", 10..20).await);
        cluster.nodes[dead].start().await;
        cluster.wait_until_replicated("orders", &messages).await;
    }
}

#[tokio::test]
async fn a_node_that_missed_purged_entries_catches_up_by_snapshot() {
    let mut cluster = Cluster::with(3, &SMALL_CHECKPOINTS).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    let (offline, url) = ((leader + 1) % 3, cluster.url(leader).to_owned());
    client.ensure_topic_with_retention(&url, "busy", 10).await;
    client.ensure_topic(&url, "quiet").await;
    let mut quiet = client.publish_all(&url, "quiet", 0..20).await;
    cluster.wait_until_replicated("quiet", &quiet).await;
    let last = client.metric(cluster.url(offline), "repl_raft_last_log_index").await.expect("a number");
    cluster.nodes[offline].kill();
    let topics = |topic: usize| format!("while-away-{topic}");
    for topic in 0..5 {
        client.ensure_topic(&url, &topics(topic)).await;
    }
    quiet.extend(client.publish_all(&url, "quiet", 20..30).await);
    let busy = publish_until_purged(&cluster, leader, "busy", last + 1).await;
    // Either node may lead by then.
    let other = (leader + 2) % 3;
    publish_until_purged(&cluster, other, "busy", last + 1).await;
    let kept = client.messages(cluster.url(other), "busy").await.expect("a page");
    assert_eq!(kept.len(), 10);

    let before = Subscription::new([cluster.url(offline)], "/sse?topic=busy&topic=quiet").after(&quiet[19].id);
    let subscriber = Subscriber::start(&client, before);
    cluster.nodes[offline].start().await;
    cluster.nodes[offline].wait_for_log("installed a snapshot").await;
    cluster.wait_until_replicated("busy", &kept).await;
    cluster.wait_until_replicated("quiet", &quiet).await;
    for topic in 0..5 {
        cluster.wait_until_replicated(&topics(topic), &[]).await;
    }
    // A stream that resumes from before gets a gap event, and the remaining messages in order.
    subscriber.assert_receives(&[quiet[20..].to_vec(), kept.clone()].concat()).await;
    let gap = subscriber.wait_for_event("repl.gap").await.json();
    assert_eq!((&gap["reason"], &gap["topics"]), (&json!("retention"), &json!(["busy"])));
    assert!(busy.len() > 10);

    // The snapshot is durable.
    cluster.nodes[offline].kill();
    cluster.nodes[offline].start().await;
    quiet.push(client.publish(cluster.url(offline), "quiet", json!("again")).await);
    cluster.wait_until_replicated("busy", &kept).await;
    cluster.wait_until_replicated("quiet", &quiet).await;
}

#[tokio::test]
async fn a_new_leader_does_not_send_large_entries_that_a_follower_has() {
    let mut cluster = Cluster::without_nodes(&STABLE_LEADER);
    let listen = ReservedAddress::new();
    let proxy = Proxy::to(&listen.address).await;
    cluster.add(&["--bootstrap", "--peer-listen", &listen.address, "--advertise-peer", &proxy.address]).await;
    cluster.join().await;
    cluster.wait_for_views("two voters", |view| view.voters() == 2).await;
    let client = &cluster.client;
    client.ensure_topic(cluster.url(0), "large").await;
    let batch = format!("{}\n", json!({ "value": "x".repeat(60_000) })).repeat(50);
    for _ in 0..4 {
        let request = client.request(reqwest::Method::POST, &format!("{}/topics/large", cluster.url(0)));
        client
            .send_with_retries(request.header("content-type", "application/x-ndjson").body(batch.clone()))
            .await
            .expect(201);
    }
    cluster.nodes[0].admin(&["transfer-leader"]).await;
    client.publish(cluster.url(1), "large", json!("barrier: both nodes have all earlier entries")).await;
    // The last batch travels with the first entry of the new term.
    let received = proxy.request_bytes();
    assert!(received < 5 * batch.len() / 2, "{received} bytes");
    cluster.nodes[0].admin(&["verify"]).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_starting_node_serves_no_stream_before_it_has_caught_up() {
    let arguments = [&SMALL_CHECKPOINTS as &[&str], &STABLE_LEADER].concat();
    let mut cluster = Cluster::without_nodes(&arguments);
    let listen = ReservedAddress::new();
    let proxy = Proxy::to(&listen.address).await;
    // The others reach the leader through the proxy, and the leader reaches them directly.
    cluster.add(&["--bootstrap", "--peer-listen", &listen.address, "--advertise-peer", &proxy.address]).await;
    for _ in 0..2 {
        cluster.join().await;
    }
    cluster.wait_for_views("three voters", |view| view.voters() == 3).await;
    let client = cluster.client.clone();
    let (leader, behind) = (cluster.url(0).to_owned(), cluster.url(2).to_owned());
    client.ensure_topic(&leader, "quiet").await;
    client.ensure_topic_with_retention(&leader, "busy", 10).await;
    let mut quiet = client.publish_all(&leader, "quiet", 0..10).await;
    cluster.wait_until_replicated("quiet", &quiet).await;
    let last = client.metric(&behind, "repl_raft_last_log_index").await.expect("a number");
    cluster.nodes[2].kill();
    quiet.extend(client.publish_all(&leader, "quiet", 10..20).await);
    publish_until_purged(&cluster, 0, "busy", last + 1).await;
    let committed = client.metric(&leader, "repl_raft_committed_index").await.expect("a number");

    // It learns the commit index from the leader, but can't fetch the snapshot.
    proxy.cut();
    cluster.nodes[2].spawn();
    wait_until("the node knows what is committed", async || {
        client.metric(&behind, "repl_raft_committed_index").await.filter(|known| *known >= committed)
    })
    .await;
    let not_ready = client.get(&behind, "/readyz").await.expect(503);
    assert!(not_ready.text.contains("the node is starting"), "{not_ready:?}");
    let path = "/topics/quiet/sse?after=earliest";
    let refused = client.get(&behind, path).await.expect(200);
    assert!(refused.text.contains("retry: ") && !refused.text.contains("data"), "{refused:?}");

    let subscriber = Subscriber::of(&client, &behind, path);
    subscriber.wait_for_streams(2).await;
    proxy.restore();
    subscriber.assert_receives(&quiet).await;
    client.wait_for_readyz(&behind, 200).await;
    cluster.nodes[2].wait_for_log("installed a snapshot").await;
}

#[tokio::test]
async fn a_node_that_returns_at_another_address_rejoins_from_there() {
    // Without an election, so that the connections of the leader stay open.
    let mut cluster = Cluster::with(3, &STABLE_LEADER).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    let (moved, other) = ((leader + 1) % 3, (leader + 2) % 3);
    client.ensure_topic(cluster.url(leader), "orders").await;
    let mut messages = client.publish_all(cluster.url(moved), "orders", 0..10).await;
    cluster.wait_until_replicated("orders", &messages).await;

    let before = cluster.nodes[moved].startup_info().clone();
    cluster.nodes[moved].kill();
    messages.extend(client.publish_all(cluster.url(leader), "orders", 10..20).await);
    // Other sockets listen on the old addresses, and never respond.
    let taken = [before.peer.as_str(), before.url.trim_start_matches("http://")];
    let _taken = taken.map(|address| TcpListener::bind(address).expect("a free port"));
    cluster.nodes[moved].set_arguments(&["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]);
    let now = cluster.nodes[moved].start().await;
    assert_eq!((now.node, &now.cluster), (before.node, &before.cluster));
    assert!(now.peer != before.peer && now.url != before.url, "{now:?}");

    let addresses = |view: &crate::support::cluster::ClusterView| {
        let member = view.nodes.iter().find(|member| member.id == now.node);
        member.is_some_and(|member| (&member.client_url, &member.peer_addr) == (&now.url, &now.peer))
    };
    cluster.wait_for_views("the new addresses", |view| view.voters() == 3 && addresses(view)).await;
    client.wait_for_readyz(cluster.url(moved), 200).await;
    cluster.wait_until_replicated("orders", &messages).await;
    // Without the third node, every write needs the moved node for a quorum.
    cluster.nodes[other].kill();
    messages.push(client.publish(cluster.url(moved), "orders", json!("from there")).await);
    client.wait_until_stored(cluster.url(leader), "orders", &messages).await;
    assert_eq!(cluster.leader().await, leader);
}

#[tokio::test]
async fn a_node_that_lost_its_disk_joins_under_a_new_id_and_the_old_one_is_removed() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let mut messages = client.publish_all(cluster.url(0), "orders", 0..10).await;
    for round in 0..2 {
        // Not the first node, whose arguments would bootstrap another cluster.
        let lost = 1 + round;
        let old = cluster.id(lost);
        cluster.nodes[lost].kill();
        cluster.nodes[lost].wipe();
        let new = cluster.nodes[lost].start().await.node;
        assert!(new > old, "{new} after {old}");
        let voters = |view: &crate::support::cluster::ClusterView| view.ids(|member| member.role != "learner");
        cluster
            .wait_for_views("the new node votes, and the old one is removed", |view| {
                voters(view).contains(&new) && view.nodes.len() == 3 && view.voters() == 3
            })
            .await;
        messages.push(client.publish(cluster.url(lost), "orders", json!(new)).await);
        cluster.wait_until_replicated("orders", &messages).await;
    }
}

#[tokio::test]
async fn a_lost_checkpoint_is_restored_from_other_nodes_or_keeps_a_single_node_from_starting() {
    let mut cluster = Cluster::with(3, &SMALL_CHECKPOINTS).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let lost = cluster.follower().await;
    let quiet = client.publish_all(cluster.url(0), "orders", 0..20).await;
    client.ensure_topic_with_retention(cluster.url(0), "busy", 10).await;
    let busy = publish_until_purged(&cluster, lost, "busy", 20).await;
    cluster.nodes[lost].kill();
    fs::remove_dir_all(cluster.nodes[lost].data_dir().join("state")).expect("there was a checkpoint");
    cluster.nodes[lost].start().await;
    cluster.nodes[lost].wait_for_log("restored the checkpoint from another node's snapshot").await;
    cluster.wait_until_replicated("orders", &quiet).await;
    cluster.wait_until_replicated("busy", &busy[busy.len() - 10..]).await;

    // Now no other node can help.
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    fs::remove_dir_all(cluster.nodes[lost].data_dir().join("state")).expect("there was a checkpoint");
    let (code, text) = cluster.nodes[lost].start_expecting_exit().await;
    assert_eq!(code, Some(1));
    assert!(text.contains("the checkpoint in") && text.contains("Start another node"), "{text}");
}

#[tokio::test]
async fn a_node_restored_from_an_older_copy_catches_up() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let mut messages = client.publish_all(cluster.url(0), "orders", 0..10).await;
    let restored = cluster.follower().await;
    cluster.wait_until_replicated("orders", &messages).await;
    cluster.nodes[restored].kill();
    let (data, copy) = (cluster.nodes[restored].data_dir(), cluster.path("copy"));
    copy_dir(&data, &copy);
    cluster.nodes[restored].start().await;
    messages.extend(client.publish_all(cluster.url(restored), "orders", 10..30).await);
    cluster.wait_until_replicated("orders", &messages).await;

    // It has lost entries that it acknowledged, and gets them from the leader.
    cluster.nodes[restored].kill();
    fs::remove_dir_all(&data).expect("a directory");
    fs::rename(&copy, &data).expect("the copy takes its place");
    cluster.nodes[restored].start().await;
    messages.extend(client.publish_all(cluster.url(restored), "orders", 30..40).await);
    cluster.wait_until_replicated("orders", &messages).await;
    assert!(cluster.nodes.iter_mut().all(|node| node.is_running()));
}

#[tokio::test]
async fn nodes_join_by_snapshot_one_by_one() {
    let mut cluster = Cluster::with(1, &SMALL_CHECKPOINTS).await;
    let client = cluster.client.clone();
    client.ensure_topic_with_retention(cluster.url(0), "busy", 10).await;
    client.ensure_topic(cluster.url(0), "quiet").await;
    let mut quiet = client.publish_all(cluster.url(0), "quiet", 0..10).await;
    publish_until_purged(&cluster, 0, "busy", 20).await;
    for joined in 1..=2 {
        assert_eq!(cluster.join().await, joined);
        cluster.nodes[joined].wait_for_log("installed a snapshot").await;
        // Newer checkpoints must not purge the log after the exported snapshot.
        quiet.extend(client.publish_all(cluster.url(0), "quiet", 0..3).await);
        let value = Value::from("x".repeat(4_000));
        for _ in 0..16 {
            client.publish(cluster.url(0), "busy", value.clone()).await;
        }
        let checkpoints = cluster.nodes[0].log().matches("purging the log").count();
        wait_until("a newer checkpoint", async || {
            client.publish(cluster.url(0), "busy", value.clone()).await;
            (cluster.nodes[0].log().matches("purging the log").count() > checkpoints).then_some(())
        })
        .await;
    }
    cluster.wait_for_views("three voters", |view| view.voters() == 3).await;
    cluster.wait_until_replicated("quiet", &quiet).await;
    let kept = client.messages(cluster.url(0), "busy").await.expect("a page");
    cluster.wait_until_replicated("busy", &kept).await;
}
