//! A node that runs inside another program: this one.

#![allow(deprecated, reason = "the released way to run a node is tested too")]

use std::ffi::OsString;
use std::fmt::Debug;
use std::fs;
use std::io;
use std::sync::Arc;

use repl::config::{self, Config};
use repl::server::{self, Server, ServerEvent, StartupReport};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use crate::support::cluster::{Client, Cluster, with_timeout};

type Report = Box<dyn FnMut(ServerEvent<'_>) -> io::Result<()>>;

/// The variables of a node in this directory. Of two with the same name, the first applies.
fn variables(directory: &TempDir, given: &[(&str, &str)]) -> Vec<(OsString, OsString)> {
    let given = given.iter().chain(&[("REPL_LISTEN", "127.0.0.1:0")]).map(|(name, value)| (name.into(), value.into()));
    given.chain([("REPL_DATA_DIR".into(), directory.path().join("data").into())]).collect()
}

/// Runs a node, does some `work` once it serves, and stops it.
async fn with_node<E: Debug>(
    run: impl AsyncFnOnce(Report, WaitForCancellationFutureOwned) -> Result<(), E>,
    work: impl AsyncFnOnce(StartupReport),
) {
    let ((serves, mut served), stop) = (mpsc::unbounded_channel(), CancellationToken::new());
    let report: Report = Box::new(move |event| match event {
        ServerEvent::Serves(report) => serves.send(report.clone()).map_err(io::Error::other),
        ServerEvent::Condition(_) | ServerEvent::Stops => Ok(()),
    });
    let node = async { Box::pin(run(report, stop.clone().cancelled_owned())).await.expect("the node runs") };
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
    let given =
        [("REPL_LISTEN", "0.0.0.0:0"), ("REPL_MERCURE_PUBLISHER_JWKS_URL", &url), ("REPL_MERCURE_ANONYMOUS", "true")];

    let refusal = config::load([], variables(&directory, &given)).expect_err("`Settings` would drop the issuer");
    assert!(refusal.to_string().starts_with("REPL_MERCURE_PUBLISHER_JWKS_URL also needs `Config::load`"), "{refusal}");

    let server = Server::new(Config::load([], variables(&directory, &given)).expect("valid")).expect("no secret");
    let run = async |report, stop| server.run(Handle::current(), report, stop, Arc::default()).await;
    with_node(run, async |node| drop(Client::new().create(&node.url, "orders").await.expect(401))).await;
}

#[test]
fn the_deprecated_config_api_fails_and_names_each_setting_that_it_would_ignore() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("repl.toml");
    fs::write(&file, "max-topics = 7\nsender = ['chat:*']\n").expect("written");
    let file = file.to_str().expect("UTF-8");
    // The default of a setting is not dropped.
    let given = [("REPL_CONFIG", file), ("REPL_TOKEN_SUBJECT_CLAIM", "oid"), ("REPL_OUTBOX_POLL", "50ms")];
    let refusals = config::load_reporting_all_errors([], variables(&directory, &given)).expect_err("refused");
    let refusals: Vec<_> = refusals.iter().map(|refusal| refusal.to_string().replace(file, "repl.toml")).collect();
    let names: Vec<_> = refusals.iter().filter_map(|refusal| refusal.split(" also needs").next()).collect();
    assert_eq!(names, ["REPL_TOKEN_SUBJECT_CLAIM", "repl.toml, line 2: `sender`"]);

    let secret = variables(&directory, &[("REPL_TOKEN_SECRET", "0123456789abcdef0123456789abcdef")]);
    assert!(config::load([], secret).expect_err("refused").to_string().starts_with("REPL_TOKEN_SECRET also needs"));
}

#[tokio::test]
async fn the_released_embedding_api_honours_the_ready_file_and_the_secret_file() {
    let directory = tempfile::tempdir().expect("a directory");
    let [ready, secret] = ["ready", "secret"].map(|name| directory.path().join(name).display().to_string());
    let given = [("REPL_READY_FILE", &*ready), ("REPL_CLUSTER_SECRET_FILE", &secret), ("REPL_AUTO_CREATE", "true")];
    let settings = config::load([], variables(&directory, &given)).expect("valid").settings;
    let missing = anyhow::Error::from(server::check(&settings, None).expect_err("there is no secret yet"));
    assert!(format!("{missing:#}").contains("can't read the cluster secret file"), "{missing:#}");

    fs::write(&secret, "a secret of more than 16 bytes").expect("written");
    let run = async |report, stop| server::run(settings, None, Handle::current(), report, stop, Arc::default()).await;
    with_node(run, async |node| {
        assert!(fs::read_to_string(&ready).expect("written").contains(&node.url));
        Client::new().publish(&node.url, "orders", 1.into()).await;
        // Nodes only talk to each other if both have the secret.
        let mut other = Cluster::without_nodes(&["--cluster-secret-file", &secret, "--join", &node.peer, "--learner"]);
        let learner = other.prepare(&[]);
        assert_eq!(other.nodes[learner].start().await.cluster, node.cluster);
    })
    .await;
}
