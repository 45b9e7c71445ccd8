//! A cluster that grows by ephemeral nodes and shrinks again, without a command.
//!
//! `make scaling` sets `REPL_SCALING_NODES`, the size at the peak, and `REPL_SCALING_PROGRAM`, another build of `repl`.

use std::collections::BTreeSet;
use std::env;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::available_parallelism;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::{Instant, interval, timeout, timeout_at};

use crate::support::cluster::{
    Client, Cluster, DEADLINE, Message, Node, ReservedAddress, STABLE_LEADER, Subscriber, Subscription, poll_until,
    wait_until,
};

const VOTERS: usize = 3;

/// A node's share at the peak. Well above the differences that nodes ignore.
const USERS_PER_CORE: usize = 20;

/// One in so many users reads the messages.
const USERS_PER_READER: usize = 10;

const PUBLISH_INTERVAL: Duration = Duration::from_millis(50);

/// The traffic of an idle node is counted until it has sent this much to each other one: about five rounds of polls.
const SAMPLE_BYTES_PER_NODE: u64 = 2_000;

/// IPv4, and TCP with timestamps.
const HEADER_BYTES: u64 = 52;

const IDLE_BYTES_PER_SECOND_MAX: u64 = 15_000;

/// A killed node stays until its users have had a minute to return, which begins anew if the leader is suspended or replaced.
const REMOVAL_DEADLINE: Duration = DEADLINE.saturating_mul(3);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow, and needs iproute2"]
async fn a_cluster_grows_and_shrinks_under_load() {
    let size: usize = env::var("REPL_SCALING_NODES").map_or(7, |size| size.parse().expect("a number"));
    assert!(size >= 2 * VOTERS, "with fewer nodes, the voters have little to give");
    let times = ["--ephemeral-timeout", "10s", "--presence-grace", "5s", "--drain-window", "2s"];
    let arguments = [&times[..], &STABLE_LEADER].concat();
    let (mut cluster, addresses) = prepare(VOTERS, size - VOTERS, &arguments).await;
    let (client, urls) = (cluster.client.clone(), urls_of(&cluster, &addresses));
    let (voters, share) = (&urls[..VOTERS], USERS_PER_CORE * cores());
    let users = (0..size * share).map(async |number| {
        // As behind a balancer that picks any node.
        let mut nodes = urls.clone();
        fastrand::shuffle(&mut nodes);
        nodes.insert(0, voters[number % VOTERS].clone());
        user(&client, number, &nodes).await
    });
    let users = join_all(users).await;

    let mut messages = Vec::new();
    let grow = async {
        cluster.nodes[VOTERS..].iter_mut().for_each(Node::spawn);
        join_all(cluster.nodes[VOTERS..].iter_mut().map(Node::wait_until_serving)).await;
        let has_drawn = async || (on_voters(&client, &voters[0]).await? <= VOTERS * share * 7 / 4).then_some(());
        timeout(DEADLINE, poll_until(has_drawn)).await.is_ok()
    };
    let has_drawn = under_load(&client, voters, &mut messages, grow).await;
    let left_on_voters = wait_until("a voter responds", async || on_voters(&client, &voters[0]).await).await;
    let idle_bytes = bytes_per_second_to_peers(&cluster.nodes[VOTERS], size as u64).await;

    let shrink = async {
        let (killed, stopped) = cluster.nodes[VOTERS..].split_at_mut((size - VOTERS) / 2);
        killed.iter_mut().for_each(Node::kill);
        stopped.iter().for_each(|node| node.signal(Signal::TERM));
        for (code, log) in join_all(stopped.iter_mut().map(Node::wait_for_exit)).await {
            assert_eq!(code, Some(0), "{log}");
        }
        let is_clean = async || (remains(&client, voters).await == (0, 0)).then_some(());
        let _ = timeout(REMOVAL_DEADLINE, poll_until(is_clean)).await;
    };
    under_load(&client, voters, &mut messages, shrink).await;
    let (dead, findings) = remains(&client, voters).await;
    let (lost, doubled) = lost_and_doubled(users.iter().step_by(USERS_PER_READER).collect(), &messages).await;
    let leaves = leaves(&client, &voters[0], users.len()).await;
    // A `rebalance`, and a `remove` for each.
    let commands = usize::from(!has_drawn) + dead;

    let (users, messages, kilobytes) = (users.len(), messages.len(), idle_bytes as f64 / 1_000.0);
    eprintln!(
        "\n\
         | {VOTERS} → {size} → {VOTERS} nodes, {users} users, {messages} messages; half killed, half stopped | Measured | Target |\n\
         |---|--:|--:|\n\
         | commands of an operator | {commands} | 0 |\n\
         | messages lost or doubled; false leaves | {}; {leaves} | 0; 0 |\n\
         | dead members and findings, once the time has passed | {} | 0 |\n\
         | an idle learner among {size} sends, with TCP/IP headers | {kilobytes:.1} kB/s | {} kB/s |\n\
         | connections left on the voters | {left_on_voters} | about {} |",
        lost + doubled,
        dead + findings,
        IDLE_BYTES_PER_SECOND_MAX / 1_000,
        VOTERS * share,
    );
    assert_eq!([commands, lost, doubled, leaves, dead, findings], [0; 6]);
    assert!(idle_bytes <= IDLE_BYTES_PER_SECOND_MAX, "{idle_bytes}");
}

#[tokio::test]
#[ignore = "slow"]
async fn rebalanced_streams_that_reconnect_to_the_same_node_are_not_moved_again_and_keep_presence() {
    let (mut cluster, _addresses) = prepare(1, 1, &["--presence-grace", "100ms", "--drain-window", "100ms"]).await;
    let (client, voter, nobody) = (cluster.client.clone(), cluster.url(0).to_owned(), ReservedAddress::new());
    let mut users = Vec::new();
    for number in 0..2 * USERS_PER_CORE * cores() {
        // Some clients take a second to come back.
        let mut nodes = vec![format!("http://{}", nobody.address); if number % 4 == 0 { 40 } else { 0 }];
        nodes.insert(0, voter.clone());
        users.push(user(&client, number, &nodes).await);
    }
    cluster.nodes[1].start().await;
    for user in &users {
        assert_eq!(user.wait_for_event("repl.move").await.json()["nodes"], json!([cluster.url(1)]));
        user.wait_for_streams(2).await;
    }
    for user in &users {
        assert_eq!(user.events().iter().filter(|event| event.kind == "repl.move").count(), 1);
    }
    assert_eq!(leaves(&client, &voter, users.len()).await, 0);
}

fn cores() -> usize {
    available_parallelism().expect("a number").get()
}

/// Voters with the topics of [`user`], and ephemeral nodes that are not started yet, with their addresses for clients.
async fn prepare(voters: usize, ephemeral: usize, arguments: &[&str]) -> (Cluster, Vec<ReservedAddress>) {
    let mut cluster = Cluster::without_nodes(arguments);
    let program = env::var("REPL_SCALING_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_repl").to_owned());
    for number in 0..voters {
        cluster.prepare_next();
        cluster.nodes[number].set_program(Path::new(&program));
        cluster.nodes[number].start().await;
    }
    cluster.wait_for_voters(voters).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    for topic in ["orders", "comings"] {
        client.ensure_topic_with_retention(url, topic, 1_000_000).await;
    }
    client.ensure_topic_with(url, &json!({ "name": "room", "presence": true, "presenceLog": "comings" })).await;

    let seed = cluster.nodes[0].startup_info().peer.clone();
    let addresses: Vec<_> = (0..ephemeral).map(|_| ReservedAddress::new()).collect();
    for listen in &addresses {
        let number = cluster.prepare(&["--ephemeral", "--join", &seed, "--listen", &listen.address]);
        cluster.nodes[number].set_program(Path::new(&program));
    }
    (cluster, addresses)
}

fn urls_of(cluster: &Cluster, ephemeral: &[ReservedAddress]) -> Vec<String> {
    let voters = (0..VOTERS).map(|voter| cluster.url(voter).to_owned());
    voters.chain(ephemeral.iter().map(|listen| format!("http://{}", listen.address))).collect()
}

/// A member of the room, who reconnects to these nodes in turn.
async fn user(client: &Client, number: usize, nodes: &[String]) -> Subscriber {
    let orders = if number.is_multiple_of(USERS_PER_READER) { "&topic=orders" } else { "" };
    let path = format!("/sse?topic=room{orders}&as=user-{number}");
    let user = Subscriber::start(client, Subscription::new(nodes.iter().map(String::as_str), &path));
    user.wait_for_event("repl.ready").await;
    user
}

/// Publishes through these nodes until the work is done, and at least once.
async fn under_load<T>(
    client: &Client,
    nodes: &[String],
    messages: &mut Vec<Message>,
    work: impl Future<Output = T>,
) -> T {
    let is_done = AtomicBool::new(false);
    let publish = async {
        let mut ticks = interval(PUBLISH_INTERVAL);
        for node in nodes.iter().cycle() {
            ticks.tick().await;
            messages.push(client.publish(node, "orders", json!(messages.len())).await);
            if is_done.load(Ordering::Relaxed) {
                return;
            }
        }
    };
    tokio::join!(Box::pin(work).inspect(|_| is_done.store(true, Ordering::Relaxed)), publish).0
}

/// The connections of all voters.
async fn on_voters(client: &Client, node: &str) -> Option<usize> {
    let view = client.view(node).await?;
    let voters = view.nodes.iter().filter(|node| node.role != "learner");
    voters.map(|voter| usize::try_from(voter.connections).ok().filter(|_| voter.state == "up")).sum()
}

/// The most members beside the voters, and the most findings about such nodes, that a voter lists.
async fn remains(client: &Client, voters: &[String]) -> (usize, usize) {
    let (mut dead, mut findings) = (0, 0);
    for voter in voters {
        let cluster = client.get(voter, "/cluster").await.expect(200).json();
        let is_about_former_node = |finding: &&Value| finding["node"].as_u64() > Some(VOTERS as u64);
        dead = dead.max(cluster["nodes"].as_array().expect("a list").len() - voters.len());
        findings = findings
            .max(cluster["health"]["findings"].as_array().expect("a list").iter().filter(is_about_former_node).count());
    }
    (dead, findings)
}

/// Over all readers, once they have the last message.
async fn lost_and_doubled(readers: Vec<&Subscriber>, messages: &[Message]) -> (usize, usize) {
    let last = messages.last().map(|message| &message.id);
    let (mut lost, mut doubled, deadline) = (0, 0, Instant::now() + DEADLINE);
    for reader in readers {
        let _ = timeout_at(deadline, poll_until(async || (reader.ids().last() == last).then_some(()))).await;
        let ids = reader.ids();
        let distinct: BTreeSet<&String> = ids.iter().collect();
        lost += messages.iter().filter(|message| !distinct.contains(&message.id)).count();
        doubled += ids.len() - distinct.len();
    }
    (lost, doubled)
}

/// How often a user has left the room, once all are in it.
async fn leaves(client: &Client, node: &str, users: usize) -> usize {
    wait_until("all users are in the room", async || {
        let log: Vec<Value> = client.history(node, "comings").await?;
        let changes = || log.iter().flat_map(|message| message["value"]["changes"].as_array().expect("a list"));
        let count = |event: &str| changes().filter(|change| change["event"] == event).count();
        (count("joined") == users + count("left")).then(|| count("left"))
    })
    .await
}

/// What a node sends to other nodes, by the kernel's counters of its sockets.
async fn bytes_per_second_to_peers(node: &Node, nodes: u64) -> u64 {
    let (process, clients) =
        (format!("pid={},", node.pid().as_raw_nonzero()), node.url().trim_start_matches("http://"));
    let sent = || {
        let output = Command::new("ss").args(["--tcp", "--info", "--numeric", "--processes", "--oneline"]).output();
        let sockets = String::from_utf8(output.expect("iproute2 is installed").stdout).expect("UTF-8");
        let peers =
            sockets.lines().filter(|line| line.contains(&process) && !line.split(' ').any(|word| word == clients));
        let counters = peers.flat_map(str::split_whitespace).filter_map(|word| match word.split_once(':')? {
            ("bytes_sent", bytes) => bytes.parse::<u64>().ok(),
            ("segs_out", packets) => Some(packets.parse::<u64>().ok()? * HEADER_BYTES),
            _ => None,
        });
        counters.sum::<u64>()
    };
    let (began, before) = (Instant::now(), sent());
    // `ss` reads the descriptors of all processes, so it runs rarely.
    let mut readings = interval(Duration::from_secs(1));
    let bytes = wait_until("the node has sent enough for a sample", async || {
        readings.tick().await;
        Some(sent().saturating_sub(before)).filter(|bytes| *bytes >= nodes * SAMPLE_BYTES_PER_NODE)
    });
    bytes.await * 1_000 / u64::try_from(began.elapsed().as_millis()).expect("some seconds")
}
