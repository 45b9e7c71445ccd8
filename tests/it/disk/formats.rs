//! The data format of a new cluster, and nodes that are too old for it. `released` has the clusters at older formats.

use std::time::Duration;

use jiff::Timestamp;
use repl::domain::NodeId;
use repl::testing::{Channel, ClusterNode, Connection, Endpoint, Peer, Target};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::support::cluster::{Cluster, ReservedAddress};

async fn format(cluster: &Cluster, node: usize) -> Value {
    cluster.client.get(cluster.url(node), "/cluster").await.expect(200).json()["format"].take()
}

#[tokio::test]
async fn a_new_cluster_enforces_writer_sequence_numbers_without_reporting_a_data_format_upgrade() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    cluster.client.post(cluster.url(0), "/topics/answer?writerSeq=1", &json!({ "value": 1 })).await.expect(201);
    let second = cluster.client.post(cluster.url(0), "/topics/answer?writerSeq=1", &json!({ "value": 2 })).await;
    assert_eq!(second.code().as_deref(), Some("writer-seq-reused"));
    let shown = cluster.nodes[0].admin(&["status"]).await + &cluster.nodes[0].log();
    assert!(!shown.to_lowercase().contains("data format"), "{shown}");
}

#[tokio::test]
async fn nodes_that_bootstrap_together_start_at_format_12() {
    let peers = [(); 2].map(|()| ReservedAddress::new());
    let [first, second] = peers.each_ref().map(|peer| peer.address.as_str());
    let mut cluster = Cluster::without_nodes(&["--bootstrap-expect", "2", "--join", first, "--join", second]);
    for peer in [first, second] {
        let node = cluster.prepare(&["--peer-listen", peer]);
        cluster.nodes[node].spawn();
    }
    cluster.nodes[0].wait_until_serving().await;
    assert_eq!(format(&cluster, 0).await, json!({ "version": 12, "oldestRelease": "0.11.0" }));
}

#[tokio::test]
async fn upgrading_the_format_reports_the_newest_one() {
    let cluster = Cluster::of(1).await;
    let report = cluster.nodes[0].admin(&["upgrade-format"]).await;
    assert_eq!(report, "data format 12, which repl 0.11.0 and later can read\n");
}

/// Asks to join as a learner, as a release does that reads formats up to 11. Returns the bytes of the reply.
async fn announce_old_node(cluster: &Cluster, id: u64) -> Vec<u8> {
    const ANNOUNCE: u8 = 10;
    const STATUS: u8 = 11;
    let first = cluster.nodes[0].startup_info();
    let endpoint = Endpoint {
        cluster: Some(first.cluster.parse().expect("an id")),
        node: Some(NodeId::new(id)),
        ..Endpoint::default()
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let member = ClusterNode::new(listener.local_addr().expect("bound").to_string(), "http://old".to_owned(), true);
    let peer = Peer::new(endpoint.clone(), Target::new(first.peer.clone(), None, Channel::Status));
    let serve = async |endpoint: Endpoint, stream| {
        let Ok(mut connection) = Connection::accept(&endpoint, stream, |_| None).await else { return };
        while let Some(request) = connection.next_request().await {
            // Position, CPU, cores, connections, version, draining; time; newest format; health report.
            let status = (
                (0, None::<f64>, 1, 0, "0.10.0", false),
                Timestamp::now().as_millisecond().unsigned_abs(),
                11_u8,
                "{}",
            );
            if request.kind == STATUS {
                let _ = request.replier.respond(postcard::to_vec(&status).expect("encoded").into());
            }
        }
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(endpoint.clone(), stream));
        }
    });
    let announce = postcard::to_vec(&(id, member)).expect("encoded");
    peer.call(ANNOUNCE, announce.into(), Duration::from_secs(20)).await.expect("a reply").to_vec()
}

#[tokio::test]
async fn a_node_that_cannot_read_the_format_is_told_that_it_is_too_old_to_join() {
    let cluster = Cluster::of(1).await;
    // `AnnounceReply::Expelled`, `Expelled::TooOld`, the format, and the oldest release that reads it.
    let too_old = postcard::to_vec(&(2_u8, 2_u8, 12_u8, "0.11.0")).expect("encoded");
    assert_eq!(announce_old_node(&cluster, 2).await, too_old);

    cluster.nodes[0].wait_for_log("Node 2 (http://old) is too old to join: upgrade it to repl 0.11.0 or later.").await;
    assert_eq!(cluster.client.view(cluster.url(0)).await.expect("a view").ids(|_| true), [1]);
}
