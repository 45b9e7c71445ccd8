//! The way back after an upgrade: when a data format begins, and who is too old for it.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use repl::domain::NodeId;
use repl::node::ClusterNode;
use repl::rpc::{Channel, Connection, Endpoint, LastContact, Peer, Target};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::support::backup::save_backup;
use crate::support::cluster::{Cluster, Node, ReservedAddress, Subscriber, WallClock, hub, wait_until};

/// Starts a cluster at the first format, as earlier releases did.
const COMPATIBLE: &str = "--bootstrap-compatible";

const DAY_SECONDS: i64 = 86_400;

async fn format(cluster: &Cluster, node: usize) -> Value {
    cluster.client.get(cluster.url(node), "/cluster").await.expect(200).json()["format"].take()
}

async fn wait_for_format(cluster: &Cluster, version: u8) {
    let what = format!("format {version} has begun");
    wait_until(&what, async || (format(cluster, 0).await["version"] == version).then_some(())).await;
}

/// Waits until a node holds newer formats back for this many days from the real time.
async fn wait_until_held_for(cluster: &Cluster, node: usize, days: i64) {
    wait_until(&format!("formats are held back for {days} days"), async || {
        let until: Timestamp = format(cluster, node).await["heldUntil"].as_str()?.parse().expect("RFC 3339");
        ((until.duration_since(Timestamp::now()).as_secs() - days * DAY_SECONDS).abs() < 3_600).then_some(())
    })
    .await;
}

/// Makes the data of a node look as an older release leaves it.
fn make_old(node: &Node) {
    fs::remove_file(node.data_dir().join("upgraded")).expect("the node has saved it");
}

/// Gives the leader a reason to begin format 9, and a second to do so.
async fn end_a_topic_and_let_it_expire(cluster: &Cluster) {
    let (client, url) = (&cluster.client, cluster.url(0));
    client.ensure_topic_with(url, &json!({ "name": "answer", "expireAfterSeconds": 1 })).await;
    client.post(url, "/topics/answer", &json!({ "value": 1, "end": true })).await.expect(201);
    wait_until("it has expired", async || (client.get(url, "/topics/answer").await.status != 200).then_some(())).await;
}

#[tokio::test]
async fn a_new_cluster_enforces_writer_sequence_numbers_without_reporting_a_data_format_upgrade() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    write_piece(&cluster, 1).await;
    let second = cluster.client.post(cluster.url(0), "/topics/answer?writerSeq=1", &json!({ "value": 2 })).await;
    assert_eq!(second.code().as_deref(), Some("writer-seq-reused"));
    let shown = cluster.nodes[0].admin(&["status"]).await + &cluster.nodes[0].log();
    assert!(!shown.to_lowercase().contains("data format"), "{shown}");
}

#[tokio::test]
async fn nodes_that_bootstrap_together_start_at_format_11() {
    let peers = [(); 2].map(|()| ReservedAddress::new());
    let [first, second] = peers.each_ref().map(|peer| peer.address.as_str());
    let mut cluster = Cluster::without_nodes(&["--bootstrap-expect", "2", "--join", first, "--join", second]);
    for peer in [first, second] {
        let node = cluster.prepare(&["--peer-listen", peer]);
        cluster.nodes[node].spawn();
    }
    cluster.nodes[0].wait_until_serving().await;
    wait_for_format(&cluster, 11).await;
}

#[tokio::test]
async fn a_restored_backup_keeps_its_data_format_version() {
    let mut cluster = Cluster::with(1, &[COMPATIBLE]).await;
    let (backup, _) = save_backup(&cluster, 0).await;
    let node = &mut cluster.nodes[0];
    node.kill();
    node.wipe();
    assert_eq!(node.run(&["backup", "restore", backup.to_str().expect("UTF-8")]).await.0, Some(0));
    node.set_arguments(&[]);
    node.start().await;
    assert_eq!(format(&cluster, 0).await["version"], 6);
}

#[tokio::test]
async fn after_an_upgrade_a_new_data_format_waits_for_the_operator() {
    let key = hub::KeyFile::new();
    let mut cluster = Cluster::with(1, &[COMPATIBLE]).await;
    assert_eq!(format(&cluster, 0).await, json!({ "version": 6, "oldestRelease": "0.1.0" }), "a new one doesn't wait");
    cluster.nodes[0].kill();
    make_old(&cluster.nodes[0]);
    cluster.nodes[0].set_arguments(&key.arguments(&[
        "--mercure-subscriptions",
        "--key-max-total",
        "1",
        "--presence",
        "room",
    ]));
    cluster.nodes[0].start().await;
    let (client, url, node) = (&cluster.client, cluster.url(0), &cluster.nodes[0]);
    client.ensure_topic(url, "orders").await;
    for key in ["a", "b"] {
        client.send(client.publish_request(url, "orders", &json!(1)).header("idempotency-key", key)).await.expect(201);
    }
    end_a_topic_and_let_it_expire(&cluster).await;
    let _reader = Subscriber::live(client, url, "/sse?topic=room&as=ada").await;
    node.wait_for_log("have no members before data format 10").await;
    let status = node.admin(&["status"]).await;
    let held = "data format 8, which repl 0.1.0 (64f7c26) and later can read; no newer one begins by itself before ";
    assert!(status.contains(held), "{status}");
    node.wait_for_log("; no newer one begins by itself before ").await;

    assert_eq!(node.admin(&["upgrade-format"]).await, "data format 11, which repl 0.4.0 and later can read\n");
    node.wait_for_log("Data format 11 has begun. Only repl 0.4.0 and later can read it.").await;
}

#[tokio::test]
async fn after_an_upgrade_only_data_formats_that_the_previous_release_cannot_read_are_delayed() {
    let mut cluster =
        Cluster::with(1, &[COMPATIBLE, "--auto-create", "--key-max-total", "2", "--presence", "room"]).await;
    cluster.nodes[0].kill();
    // As 0.3.0 leaves it.
    let line = "format 10 since 0\n";
    let saved = format!("{line}crc32c {:08x}\n", crc32c::crc32c(line.as_bytes()));
    fs::write(cluster.nodes[0].data_dir().join("upgraded"), saved).expect("written");
    cluster.nodes[0].start().await;
    let _reader = Subscriber::live(&cluster.client, cluster.url(0), "/sse?topic=room&as=ada").await;
    wait_for_format(&cluster, 10).await;
    wait_until_held_for(&cluster, 0, 7).await;
    for piece in 1..=3 {
        write_piece(&cluster, piece).await;
    }
    assert_eq!(format(&cluster, 0).await["version"], 10);
}

#[tokio::test]
async fn a_streamed_llm_response_raises_the_data_format_only_near_the_idempotency_key_limit() {
    let cluster = Cluster::with(1, &[COMPATIBLE, "--auto-create", "--key-max-total", "4"]).await;
    for (piece, version) in [(1, 6), (2, 6), (3, 6), (4, 11)] {
        write_piece(&cluster, piece).await;
        assert_eq!(format(&cluster, 0).await["version"], version);
    }
}

async fn write_piece(cluster: &Cluster, number: u64) {
    let piece = json!({ "value": 1, "key": format!("piece-{number}") });
    cluster.client.post(cluster.url(0), &format!("/topics/answer?writerSeq={number}"), &piece).await.expect(201);
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn the_one_week_data_format_upgrade_delay_survives_restarts_and_is_reset_by_an_older_node() {
    let mut cluster = Cluster::with(3, &[COMPATIBLE]).await;
    let clock = WallClock::new(&cluster.path(""));
    cluster.nodes.iter_mut().for_each(|node| clock.attach(node));
    // On days 0 and 3, an older release has run on one node.
    for (day, old, held_days) in [(0, Some(1), 7), (3, Some(2), 10), (9, None, 10)] {
        old.into_iter().for_each(|old: usize| make_old(&cluster.nodes[old]));
        clock.set(day * DAY_SECONDS);
        cluster.kill_and_restart_all().await;
        for node in 0..3 {
            wait_until_held_for(&cluster, node, held_days).await;
        }
        let saved = |node: &Node| fs::read_to_string(node.data_dir().join("upgraded")).ok();
        let is_saved = || cluster.nodes.iter().all(|node| saved(node) == saved(&cluster.nodes[0]));
        wait_until("all have saved the same", async || is_saved().then_some(())).await;
    }
    clock.set(11 * DAY_SECONDS);
    cluster.kill_and_restart_all().await;
    assert_eq!(format(&cluster, 0).await["version"], 6, "nothing has needed another");
    end_a_topic_and_let_it_expire(&cluster).await;
    wait_for_format(&cluster, 9).await;
}

#[tokio::test]
async fn a_rejected_request_does_not_raise_the_data_format() {
    let cluster = Cluster::with(1, &[COMPATIBLE, "--max-topics", "1"]).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    client.ensure_topic(url, "a").await;
    client.send(client.publish_request(url, "a", &json!(1)).header("idempotency-key", "used")).await.expect(201);
    let request = |method, path| client.request(method, &format!("{url}{path}"));
    let lines = "{\"topic\":\"a\",\"value\":1}\n{\"topic\":\"b\",\"value\":2}\n";
    let end = json!({ "value": 2, "end": true });
    for (request, status) in [
        (request(Method::POST, "/messages").header("content-type", "application/x-ndjson").body(lines), 404),
        (request(Method::POST, "/topics").json(&json!({ "name": "a", "expireAfterSeconds": 60 })), 409),
        (request(Method::POST, "/topics").json(&json!({ "name": "b", "endAfterSeconds": 60 })), 429),
        (request(Method::PATCH, "/topics/b").json(&json!({ "endPermission": "manage" })), 404),
        (request(Method::POST, "/topics/b").json(&end), 404),
        (request(Method::POST, "/topics/a").header("idempotency-key", "used").json(&end), 422),
    ] {
        let response = client.send(request).await.expect(status);
        assert_eq!(format(&cluster, 0).await["version"], 6, "{response:?}");
    }
    client.post(url, "/topics/a", &end).await.expect(201);
    assert_eq!(format(&cluster, 0).await["version"], 7);
}

/// Asks to join as a learner, as a release does that reads formats up to 8. Returns the bytes of the reply.
async fn announce_old_node(cluster: &Cluster, id: u64) -> Vec<u8> {
    const ANNOUNCE: u8 = 10;
    const STATUS: u8 = 11;
    let first = cluster.nodes[0].startup_info();
    let endpoint = Endpoint {
        cluster: Some(first.cluster.parse().expect("an id")),
        node: Some(NodeId::new(id)),
        secret: None,
        tls: None,
        given_up: Arc::default(),
        last_contact: LastContact::default(),
        tasks: TaskTracker::new(),
        stop: CancellationToken::new(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let member = ClusterNode::new(listener.local_addr().expect("bound").to_string(), "http://old".to_owned(), true);
    let peer = Peer::new(endpoint.clone(), Target::new(first.peer.clone(), None, Channel::Status));
    let serve = async |endpoint: Endpoint, stream| {
        let Ok(mut connection) = Connection::accept(&endpoint, stream, |_| None).await else { return };
        while let Some(request) = connection.next_request().await {
            // Position, CPU, cores, connections, version, draining; time; newest format.
            let status =
                ((0, None::<f64>, 1, 0, "0.1.0", false), Timestamp::now().as_millisecond().unsigned_abs(), 8_u8);
            if request.kind == STATUS {
                let _ = request.replier.respond(postcard::to_stdvec(&status).expect("encoded").into());
            }
        }
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(endpoint.clone(), stream));
        }
    });
    let announce = postcard::to_stdvec(&(id, member)).expect("encoded");
    peer.call(ANNOUNCE, announce.into(), Duration::from_secs(20)).await.expect("a reply").to_vec()
}

#[tokio::test]
async fn an_older_node_joins_only_while_it_can_read_the_format() {
    let cluster = Cluster::with(1, &[COMPATIBLE]).await;
    let (client, url, node) = (&cluster.client, cluster.url(0), &cluster.nodes[0]);
    client.ensure_topic_with(url, &json!({ "name": "a", "expireAfterSeconds": 60 })).await;
    assert_eq!(announce_old_node(&cluster, 2).await, [0], "it is admitted");
    wait_until_held_for(&cluster, 0, 7).await;
    let (code, text) = node.try_admin(&["upgrade-format"]).await;
    assert!(code == Some(1) && text.contains("(not-upgraded)"), "{code:?}: {text}");

    node.admin(&["remove", "2"]).await;
    node.admin(&["upgrade-format"]).await;
    let reason =
        "is too old to join: it reads data formats up to 8, and the cluster uses format 11. Upgrade it to repl 0.4.0";
    let reply = announce_old_node(&cluster, 3).await;
    assert!(String::from_utf8_lossy(&reply).contains(reason), "{reply:?}");
    node.wait_for_log(reason).await;
    assert_eq!(client.view(url).await.expect("a view").ids(|_| true), [1]);
}
