//! A node that runs inside another program: this one.

use std::fs;
use std::io;
use std::sync::Arc;

use repl::config::Config;
use repl::server::{Server, ServerEvent, StartupReport};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::support::cluster::{Client, Cluster, with_timeout};

/// The configuration of a node in this directory. Of two variables with the same name, the first applies.
fn config(directory: &TempDir, given: &[(&str, &str)]) -> Config {
    let given = given.iter().chain(&[("REPL_LISTEN", "127.0.0.1:0")]).map(|(name, value)| (name.into(), value.into()));
    Config::load([], given.chain([("REPL_DATA_DIR".into(), directory.path().join("data").into())])).expect("valid")
}

/// Runs a node, does some `work` once it serves, and stops it.
async fn with_node(config: Config, work: impl AsyncFnOnce(StartupReport)) {
    let ((serves, mut served), stop) = (mpsc::unbounded_channel(), CancellationToken::new());
    let report = move |event: ServerEvent<'_>| match event {
        ServerEvent::Serves(report) => serves.send(report.clone()).map_err(io::Error::other),
        _ => Ok(()),
    };
    let server = Server::new(config).expect("a readable secret");
    let running = Box::pin(server.run(Handle::current(), report, stop.cancelled(), Arc::default()));
    let node = async { running.await.expect("the node runs") };
    let user = async {
        Box::pin(work(with_timeout("the node serves", served.recv()).await.expect("a report"))).await;
        stop.cancel();
    };
    tokio::join!(node, user);
}

#[tokio::test]
async fn an_embedded_hub_with_an_issuer_rejects_anonymous_topic_creation() {
    // An issuer that hangs up, and so has no keys.
    let issuer = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}/jwks.json", issuer.local_addr().expect("an address"));
    tokio::spawn(async move { while issuer.accept().await.is_ok() {} });
    let directory = tempfile::tempdir().expect("a directory");
    // On loopback, a hub leaves the rest of the API open.
    let given = [
        ("REPL_LISTEN", "0.0.0.0:0"),
        ("REPL_MERCURE_PUBLISHER_JWKS_URL", &url),
        ("REPL_MERCURE_ISSUER", "shop"),
        ("REPL_MERCURE_ANONYMOUS", "true"),
    ];

    let create = async |node: StartupReport| drop(Client::new().create(&node.url, "orders").await.expect(401));
    with_node(config(&directory, &given), create).await;
}

#[tokio::test]
async fn an_embedded_node_honours_the_ready_file_and_the_secret_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let [ready, secret] = ["ready", "secret"].map(|name| directory.path().join(name).display().to_string());
    let given = [("REPL_READY_FILE", &*ready), ("REPL_CLUSTER_SECRET_FILE", &secret), ("REPL_AUTO_CREATE", "true")];
    let missing = anyhow::Error::from(Server::new(config(&directory, &given)).expect_err("there is no secret yet"));
    assert!(format!("{missing:#}").contains("can't read the cluster secret file"), "{missing:#}");

    fs::write(&secret, "a secret of more than 16 bytes").expect("written");
    with_node(config(&directory, &given), async |node| {
        assert!(fs::read_to_string(&ready).expect("written").contains(&node.url));
        Client::new().publish(&node.url, "orders", 1.into()).await;
        // Nodes only talk to each other if both have the secret.
        let mut other = Cluster::without_nodes(&["--cluster-secret-file", &secret, "--join", &node.peer, "--learner"]);
        let learner = other.prepare(&[]);
        assert_eq!(other.nodes[learner].start().await.cluster, node.cluster);
    })
    .await;
}
