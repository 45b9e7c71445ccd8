//! Administration of a running cluster with `repl cluster`.

use serde_json::{Value, json};

use crate::support::cluster::{
    Cluster, ClusterView, Node, Publisher, ReservedAddress, STABLE_LEADER, Subscriber, Subscription, copy_dir,
    wait_until,
};

/// The exit code by which a service manager knows not to restart a removed node.
const REMOVED: Option<i32> = Some(3);

fn id(cluster: &Cluster, node: usize) -> String {
    cluster.id(node).to_string()
}

/// Waits until a command is refused with this error code. Other transient errors may come first.
async fn wait_until_refused(node: &Node, args: &[&str], problem: &str) {
    wait_until(&format!("{args:?} is refused: {problem}"), async || {
        let (code, text) = node.try_admin(args).await;
        assert_eq!(code, Some(1), "{args:?}: {text}");
        text.contains(&format!("({problem})")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn any_node_shows_the_cluster_and_can_transfer_leadership() {
    let mut cluster = Cluster::with(3, &STABLE_LEADER).await;
    for to in [0, 1, 2, 2] {
        let via = cluster.follower().await;
        let text = cluster.nodes[via].admin(&["transfer-leader", &id(&cluster, to)]).await;
        assert_eq!(text, format!("node {} is the leader\n", id(&cluster, to)));
        assert_eq!(cluster.leader().await, to);
    }
    // Without a target, another node is chosen. Whichever node runs the command reports the new leader.
    for via in [0, 1, 2, 0, 1, 2, 0, 1, 2] {
        let before = cluster.leader().await;
        let text = cluster.nodes[via].admin(&["transfer-leader"]).await;
        let leader = cluster.leader().await;
        assert_eq!((text, leader != before), (format!("node {} is the leader\n", id(&cluster, leader)), true));
    }

    let table = cluster.nodes[0].admin(&["status"]).await;
    for node in &cluster.nodes {
        let started = node.startup_info();
        let line = table.lines().find(|line| line.starts_with(&started.node.to_string())).expect("a line");
        assert!(line.contains(&started.url) && line.contains(&started.peer), "{line}");
    }
    let json = cluster.nodes[1].admin(&["status", "--output", "json"]).await;
    let view: Value = serde_json::from_str(&json).expect("JSON");
    let own = json!(cluster.id(1));
    assert_eq!((&view["node"], view["nodes"].as_array().map(Vec::len)), (&own, Some(3)));
    wait_until_refused(&cluster.nodes[0], &["transfer-leader", "9"], "node-not-found").await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_removed_node_stops_and_is_refused_until_it_joins_as_a_new_one() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let mut messages = client.publish_all(cluster.url(0), "orders", 0..10).await;
    let leader = cluster.leader().await;
    // A follower, and then the leader, which can't be removed while it is down and is restarted first.
    let mut alive: Vec<usize> = vec![0, 1, 2];
    for (gone, is_down) in [((leader + 1) % 3, false), (leader, true)] {
        let old = id(&cluster, gone);
        if is_down {
            cluster.nodes[gone].kill();
        }
        alive.retain(|node| *node != gone);
        let via = alive[0];
        if alive.len() == 1 {
            // Two voters need each other, whichever of them led.
            let (code, text) = cluster.nodes[via].try_admin(&["remove", &old]).await;
            let why = ["(no-leader)", "(quorum-at-risk)"];
            assert!(code == Some(1) && why.iter().any(|why| text.contains(why)), "{text}");
            cluster.nodes[gone].start().await;
        }
        cluster.nodes[via].admin(&["remove", &old]).await;
        cluster.nodes[via].admin(&["remove", &old]).await;
        let (code, text) = cluster.nodes[gone].wait_for_exit().await;
        assert!(code == REMOVED && text.contains("was removed from its cluster"), "{text}");
        // It can't restart with its old data either.
        assert_eq!(cluster.nodes[gone].start_expecting_exit().await.0, REMOVED);
        messages.push(client.publish(cluster.url(via), "orders", json!(old)).await);
    }
    let last = alive[0];
    let only = id(&cluster, last);
    wait_until_refused(&cluster.nodes[last], &["remove", &only], "last-voter").await;
    client.wait_for_view(cluster.url(last), "a single node", |view| view.nodes.len() == 1).await;

    let peer = cluster.nodes[last].startup_info().peer.clone();
    for gone in (0..3).filter(|node| *node != last) {
        cluster.nodes[gone].wipe();
        cluster.nodes[gone].set_arguments(&["--join", &peer]);
        assert!(cluster.nodes[gone].start().await.node > 3);
    }
    cluster.wait_for_views("three voters", |view| view.voters() == 3 && view.nodes.len() == 3).await;
    cluster.wait_until_replicated("orders", &messages).await;
}

#[tokio::test]
async fn a_leader_that_is_removed_transfers_leadership_first() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    let leader = cluster.leader().await;
    let via = (leader + 1) % 3;
    client.ensure_topic(cluster.url(via), "orders").await;
    let mut messages = client.publish_all(cluster.url(via), "orders", 0..10).await;
    cluster.nodes[leader].admin(&["remove", &id(&cluster, leader)]).await;
    assert_eq!(cluster.nodes[leader].wait_for_exit().await.0, REMOVED);
    messages.extend(client.publish_all(cluster.url(via), "orders", 10..20).await);
    for node in [via, (leader + 2) % 3] {
        client.wait_for_view(cluster.url(node), "two voters", |view| view.voters() == 2 && view.nodes.len() == 2).await;
        client.wait_until_stored(cluster.url(node), "orders", &messages).await;
    }
}

#[tokio::test]
async fn membership_changes_that_risk_the_quorum_are_refused_and_a_dead_node_can_be_replaced() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let mut messages = client.publish_all(cluster.url(0), "orders", 0..10).await;
    let leader = cluster.leader().await;
    let (dead, alive) = ((leader + 1) % 3, (leader + 2) % 3);
    let (dead_id, alive_id) = (id(&cluster, dead), id(&cluster, alive));
    cluster.nodes[dead].kill();
    wait_until_refused(&cluster.nodes[leader], &["remove", &alive_id], "quorum-at-risk").await;
    wait_until_refused(&cluster.nodes[alive], &["transfer-leader", &dead_id], "not-caught-up").await;
    wait_until_refused(&cluster.nodes[alive], &["promote", "77"], "node-not-found").await;

    cluster.nodes[alive].admin(&["remove", &dead_id]).await;
    let peer = cluster.nodes[leader].startup_info().peer.clone();
    let new = cluster.add(&["--join", &peer]).await;
    assert!(cluster.id(new) > 3);
    for node in [leader, alive, new] {
        client
            .wait_for_view(cluster.url(node), "three voters", |view| view.voters() == 3 && view.nodes.len() == 3)
            .await;
        messages.push(client.publish(cluster.url(node), "orders", json!(node)).await);
    }
    for node in [leader, alive, new] {
        client.wait_until_stored(cluster.url(node), "orders", &messages).await;
    }
    assert_eq!(cluster.nodes[dead].start_expecting_exit().await.0, REMOVED);
}

#[tokio::test]
async fn a_learner_replicates_without_a_vote_until_it_is_promoted() {
    let mut cluster = Cluster::of(1).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let help = cluster.nodes[0].admin(&["add", "--learner"]).await;
    let line = help.lines().find_map(|line| line.trim().strip_prefix("repl ")).expect("a start command");
    let learner = cluster.add(&line.split(' ').collect::<Vec<_>>()).await;
    let learner_id = id(&cluster, learner);
    let messages = client.publish_all(cluster.url(learner), "orders", 0..100).await;
    cluster.wait_until_replicated("orders", &messages).await;
    // A node that isn't a learner would have a vote by now.
    let is_learner = |view: &ClusterView| view.nodes.len() == 2 && view.voters() == 1;
    cluster.wait_for_views("a learner", is_learner).await;
    wait_until_refused(&cluster.nodes[0], &["transfer-leader", &learner_id], "not-voter").await;
    assert_eq!(cluster.nodes[learner].stop().await, Some(0));
    cluster.nodes[learner].start().await;

    cluster.nodes[learner].admin(&["promote", &learner_id]).await;
    cluster.wait_for_views("two voters", |view| view.voters() == 2).await;
    // It stays a voter although the arguments still say `--learner`, also at a new address.
    assert_eq!(cluster.nodes[learner].stop().await, Some(0));
    cluster.nodes[learner].set_arguments(&["--learner", "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]);
    cluster.nodes[learner].start().await;
    let url = cluster.url(learner).to_owned();
    cluster
        .wait_for_views("it moved", |view| view.voters() == 2 && view.nodes.iter().any(|node| node.client_url == url))
        .await;
}

#[tokio::test]
async fn a_copy_of_a_node_does_not_start_while_the_original_runs() {
    let mut cluster = Cluster::of(3).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let mut messages = client.publish_all(cluster.url(0), "orders", 0..10).await;
    let copied = cluster.follower().await;
    assert_eq!(cluster.nodes[copied].stop().await, Some(0));
    let copy = cluster.prepare(&[]);
    copy_dir(&cluster.nodes[copied].data_dir(), &cluster.nodes[copy].data_dir());
    let original = cluster.nodes[copied].start().await;

    let (code, text) = cluster.nodes[copy].start_expecting_exit().await;
    assert!(
        code == Some(1) && text.contains(&format!("another process runs as this node, at {}", original.peer)),
        "{text}"
    );
    messages.push(client.publish(cluster.url(copied), "orders", json!("still there")).await);

    // While the original is down, the copy can start, and then the original is refused.
    assert_eq!(cluster.nodes[copied].stop().await, Some(0));
    let now = cluster.nodes[copy].start().await;
    assert_eq!(now.node, original.node);
    let others: Vec<usize> = (0..3).filter(|node| *node != copied).collect();
    for node in &others {
        let is_there = |view: &ClusterView| view.nodes.iter().any(|member| member.peer_addr == now.peer);
        client.wait_for_view(cluster.url(*node), "the copy", is_there).await;
    }
    let (code, text) = cluster.nodes[copied].start_expecting_exit().await;
    assert!(code == Some(1) && text.contains(&format!("another process runs as this node, at {}", now.peer)), "{text}");
    messages.push(client.publish(cluster.url(copy), "orders", json!("in its place")).await);
    for node in others.into_iter().chain([copy]) {
        client.wait_until_stored(cluster.url(node), "orders", &messages).await;
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_cluster_grows_to_five_nodes_and_shrinks_to_one_under_load() {
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.add(&["--bootstrap"]).await;
    let client = cluster.client.clone();
    client.ensure_topic_with_retention(cluster.url(0), "orders", 1_000_000).await;
    let (first_node, survivor) = (cluster.url(0).to_owned(), ReservedAddress::new());
    let both = [first_node.clone(), format!("http://{}", survivor.address)];
    let both = both.each_ref().map(String::as_str);
    let first_subscriber = Subscriber::start(&client, Subscription::new(both, "/topics/orders/sse?after=earliest"));
    let mut publishers: Vec<_> = (0..3).map(|_| Publisher::start(&client, cluster.urls(), "orders")).collect();

    let peer = cluster.nodes[0].startup_info().peer.clone();
    cluster.add(&["--join", &peer, "--listen", &survivor.address]).await;
    for size in [3, 5] {
        while cluster.nodes.len() < size {
            cluster.join().await;
        }
        cluster.wait_for_views("all vote", |view| view.voters() == size).await;
        for publisher in &mut publishers {
            publisher.set_nodes(cluster.urls());
            publisher.wait_for_acks(20).await;
        }
    }
    let last_subscriber = Subscription::new([cluster.url(4), both[1]], "/sse?match=**&after=earliest");
    let last_subscriber = Subscriber::start(&client, last_subscriber);
    last_subscriber.wait_for_event("repl.ready").await;
    for gone in [4, 3, 2, 0] {
        cluster.nodes[1].admin(&["remove", &id(&cluster, gone)]).await;
        assert_eq!(cluster.nodes[gone].wait_for_exit().await.0, REMOVED);
        for publisher in &mut publishers {
            publisher.wait_for_acks(20).await;
        }
    }
    client.wait_for_view(cluster.url(1), "a single node", |view| view.nodes.len() == 1 && view.voters() == 1).await;

    let acknowledged = Publisher::stop_all(publishers).await;
    client.wait_until_stored(cluster.url(1), "orders", &acknowledged).await;
    for subscriber in [first_subscriber, last_subscriber] {
        subscriber.assert_receives(&acknowledged).await;
        assert_eq!(subscriber.streams(), 2, "one reconnect, when its node was removed");
    }
}
