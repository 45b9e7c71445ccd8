//! TLS for clients and between nodes, and the reload of certificates.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use repl::domain::NodeId;
use repl::testing::{CallError, Channel, Endpoint, Input, MutualTls, Peer, Refusal, Target};
use rustix::process::Signal;

use crate::support::ca::{Files, TestCa};
use crate::support::cluster::{Cluster, DEADLINE, Node, STABLE_LEADER, wait_until};
use crate::support::health;

/// A curl process that writes a stream to a file. Dropping it kills the process.
struct Reader(Child);

impl Drop for Reader {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn curl(ca: &Path, args: &[&str]) -> Command {
    let mut command = Command::new("curl");
    command.args(["--silent", "--show-error", "--no-buffer", "--noproxy", "*", "--cacert"]).arg(ca).args(args);
    command
}

/// Sends a request with curl. Returns the output, or `None` if the connection failed.
async fn call(ca: &Path, args: &[&str]) -> Option<String> {
    let mut command = curl(ca, args);
    let output = tokio::task::spawn_blocking(move || command.output()).await.expect("no panic").expect("curl runs");
    output.status.success().then(|| String::from_utf8(output.stdout).expect("UTF-8"))
}

fn tls_args(files: &Files) -> [String; 4] {
    let path = |path: &Path| path.to_str().expect("UTF-8").to_owned();
    ["--tls-cert".to_owned(), path(&files.certificate), "--tls-key".to_owned(), path(&files.key)]
}

async fn read_topic(node: &Node, ca: &Path, path: &Path) -> Reader {
    let url = format!("{}/topics/news/sse", node.url());
    let output = File::create(path).expect("a file");
    let reader = Reader(curl(ca, &["--http1.1", &url]).stdout(output).stderr(Stdio::null()).spawn().expect("curl"));
    wait_for_text(path, "event: repl.ready").await;
    reader
}

async fn wait_for_text(path: &Path, text: &str) {
    wait_until(text, async || fs::read_to_string(path).ok()?.contains(text).then_some(())).await;
}

#[tokio::test]
#[ignore = "needs curl 7.82"]
async fn a_node_reloads_its_certificate_without_closing_streams() {
    let mut cluster = Cluster::without_nodes(&[]);
    let (first, second) = (TestCa::new(), TestCa::new());
    let directory = cluster.path("");
    let (trusts_first, trusts_second) =
        (first.write_certificate(&directory, "first"), second.write_certificate(&directory, "second"));
    let files = first.issue(&directory, "node", &["127.0.0.1"]);
    let args = tls_args(&files);
    // So that certificates are reloaded only on SIGHUP.
    let args: Vec<&str> = args.iter().map(String::as_str).chain(["--auto-create", "--reload-interval", "1h"]).collect();
    let node = cluster.add(&args).await;
    let node = &cluster.nodes[node];
    assert!(node.url().starts_with("https://127.0.0.1:"), "{}", node.url());
    let livez = format!("{}/livez", node.url());
    let response = call(&trusts_first, &["--write-out", "%{http_version}", &livez]).await.expect("a response");
    assert!(response.ends_with("}\n2"), "{response}");
    assert_eq!(call(&trusts_second, &[&livez]).await, None);

    let publish = async |ca: &Path, value: &str| {
        let (url, body) = (format!("{}/topics/news", node.url()), format!("{{\"value\":\"{value}\"}}"));
        call(ca, &["--json", &body, &url]).await.expect("published");
    };
    publish(&trusts_first, "before").await;
    let output = cluster.path("stream");
    let _reader = read_topic(node, &trusts_first, &output).await;
    second.issue(&directory, "node", &["127.0.0.1"]);
    node.signal(Signal::HUP);
    node.wait_for_log("reloaded the certificate in").await;
    assert!(call(&trusts_second, &[&livez]).await.is_some());
    assert_eq!(call(&trusts_first, &[&livez]).await, None);

    first.issue(&directory, "other", &["127.0.0.1"]);
    fs::copy(directory.join("other.key"), &files.key).expect("copied");
    node.signal(Signal::HUP);
    node.wait_for_log("doesn't match the certificate").await;
    publish(&trusts_second, "after").await;
    wait_for_text(&output, "after").await;
}

#[tokio::test]
#[ignore = "needs curl 7.82"]
async fn changed_certificates_are_reloaded_automatically() {
    let mut cluster = Cluster::without_nodes(&[]);
    let (first, second) = (TestCa::new(), TestCa::new());
    let directory = cluster.path("");
    let args = tls_args(&first.issue(&directory, "node", &["127.0.0.1"]));
    let args: Vec<&str> = args.iter().map(String::as_str).chain(["--reload-interval", "50ms"]).collect();
    let node = cluster.add(&args).await;
    let trusts_second = second.write_certificate(&directory, "second");
    second.issue(&directory, "node", &["127.0.0.1"]);
    let livez = format!("{}/livez", cluster.nodes[node].url());
    wait_until("the new certificate is served", async || call(&trusts_second, &[&livez]).await).await;
}

/// The TLS files of a node, and the arguments that name them.
struct PeerFiles {
    /// The certificate, its key, and the CA's certificate.
    files: [PathBuf; 3],
    args: [String; 6],
}

impl PeerFiles {
    fn load(self, host: &str) -> MutualTls {
        let [certificate, key, ca] = self.files.map(Input::file);
        MutualTls::new(certificate, key, ca, host.to_owned()).expect("valid TLS files")
    }
}

/// Issues a certificate for a node at `host`.
fn peer_files(ca: &TestCa, directory: &Path, name: &str, host: &str) -> PeerFiles {
    let Files { certificate, key } = ca.issue(directory, name, &[host]);
    let files = [certificate, key, ca.write_certificate(directory, &format!("authority-of-{name}"))];
    let path = |path: &Path| path.to_str().expect("UTF-8").to_owned();
    let args = [("--peer-tls-cert", &files[0]), ("--peer-tls-key", &files[1]), ("--peer-tls-ca", &files[2])];
    let args = args.map(|(flag, file)| [flag.to_owned(), path(file)]).concat();
    PeerFiles { args: args.try_into().expect("three pairs"), files }
}

fn with_tls<'a>(args: &[&'a str], files: &'a PeerFiles) -> Vec<&'a str> {
    args.iter().copied().chain(files.args.iter().map(String::as_str)).collect()
}

#[tokio::test]
#[ignore = "slow"]
async fn nodes_with_certificates_form_a_cluster_and_others_are_refused() {
    let mut cluster = Cluster::without_nodes(&[]);
    let (ca, directory) = (TestCa::new(), cluster.path(""));
    let first_node = peer_files(&ca, &directory, "first", "127.0.0.1");
    cluster.add(&with_tls(&["--bootstrap"], &first_node)).await;
    let peer = cluster.nodes[0].startup_info().peer.clone();

    let untrusted = peer_files(&TestCa::new(), &directory, "untrusted", "127.0.0.1");
    let cases = [
        (vec!["--join", &peer], "the other side speaks TLS, and this node does not", "received corrupt message"),
        (with_tls(&["--join", &peer], &untrusted), "invalid peer certificate", "received fatal alert"),
    ];
    for (arguments, caller_error, callee_error) in cases {
        let node = cluster.prepare(&arguments);
        cluster.nodes[node].spawn();
        cluster.nodes[node].wait_for_log(caller_error).await;
        cluster.nodes[0].wait_for_log(callee_error).await;
        assert_eq!(cluster.nodes[node].stop().await, Some(1));
        let right = peer_files(&ca, &directory, &format!("node-{node}"), "127.0.0.1");
        cluster.nodes[node].set_arguments(&with_tls(&["--join", &peer], &right));
        cluster.nodes[node].start().await;
    }
    cluster.wait_for_voters(3).await;

    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    let leader = cluster.leader().await;
    let mut messages = client.publish_all(cluster.url((leader + 1) % 3), "orders", 0..10).await;
    cluster.nodes[leader].kill();
    let other = cluster.leader().await;
    messages.extend(client.publish_all(cluster.url(other), "orders", 10..20).await);
    cluster.nodes[leader].start().await;
    cluster.wait_until_replicated("orders", &messages).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn health_reports_a_node_that_can_no_longer_open_new_peer_connections() {
    let mut cluster = Cluster::without_nodes(&STABLE_LEADER);
    let ca = TestCa::new();
    let directory = cluster.path("");
    let issue = |ca: &TestCa, name: &str| peer_files(ca, &directory, name, "127.0.0.1");
    cluster.add(&with_tls(&["--bootstrap"], &issue(&ca, "first"))).await;
    let peer = cluster.nodes[0].startup_info().peer.clone();
    for name in ["second", "third"] {
        cluster.add(&with_tls(&["--join", &peer], &issue(&ca, name))).await;
    }
    cluster.wait_for_voters(3).await;
    // A write and a read open the connections that they use.
    cluster.client.ensure_topic(cluster.url(1), "orders").await;
    cluster.client.get(cluster.url(1), "/topics/orders").await.expect(200);

    issue(&TestCa::new(), "second");
    cluster.nodes[1].signal(Signal::HUP);
    for node in 0..3 {
        let observer = health::at(&cluster, node);
        let health =
            observer.wait_for_fault("peer_unreachable", "warning", "open new connections", "certificates").await;
        assert_eq!(health["summary"], "Writes work. Can't lose another node.");
        cluster.client.get(cluster.url(node), "/readyz").await.expect(200);
    }

    // The connections that were open before still carry a write in both directions.
    let messages = cluster.client.publish_all(cluster.url(1), "orders", 0..1).await;
    cluster.wait_until_replicated("orders", &messages).await;

    issue(&ca, "second");
    cluster.nodes[1].signal(Signal::HUP);
    health::at(&cluster, 0).wait_for_recovery("can call the other nodes again").await;
}

#[tokio::test]
async fn a_node_of_another_cluster_of_the_same_authority_is_refused() {
    let mut cluster = Cluster::without_nodes(&[]);
    let (ca, directory) = (TestCa::new(), cluster.path(""));
    let [ours, theirs] = ["ours", "theirs"].map(|name| peer_files(&ca, &directory, name, "127.0.0.1"));
    cluster.add(&with_tls(&["--bootstrap"], &ours)).await;
    let other = cluster.add(&with_tls(&["--bootstrap"], &theirs)).await;
    cluster.nodes[other].stop().await;
    let peer = cluster.nodes[0].startup_info().peer.clone();
    cluster.nodes[other].set_arguments(&with_tls(&["--join", &peer], &theirs));
    let [ours, foreign] = [0, other].map(|node| cluster.nodes[node].startup_info().cluster.clone());
    let (code, text) = cluster.nodes[other].start_expecting_exit().await;
    assert!(code == Some(2) && text.contains(&format!("belongs to cluster {foreign}, but --join leads")), "{text}");

    // It is refused, too, when it calls as a member of its own cluster.
    let endpoint = Endpoint {
        cluster: Some(foreign.parse().expect("a UUID")),
        node: Some(NodeId::new(1)),
        tls: Some(theirs.load("127.0.0.1")),
        ..Endpoint::default()
    };
    let actual = Some(ours.parse().expect("a UUID"));
    for channel in [Channel::Append, Channel::Control, Channel::Snapshot, Channel::Forward] {
        let target = Target::new(peer.clone(), None, channel);
        let refused = Peer::new(endpoint.clone(), target).call(1, Bytes::new(), DEADLINE).await;
        assert!(
            matches!(refused, Err(CallError::Refused(Refusal::ForeignCluster { actual: found })) if found == actual),
            "{refused:?}"
        );
    }
    assert_eq!(cluster.client.view(cluster.url(0)).await.expect("a view").nodes.len(), 1);
}

#[tokio::test]
async fn a_certificate_for_another_address_does_not_authenticate_a_node() {
    let mut cluster = Cluster::without_nodes(&[]);
    let (ca, directory) = (TestCa::new(), cluster.path(""));
    let first_node = peer_files(&ca, &directory, "first", "127.0.0.1");
    cluster.add(&with_tls(&["--bootstrap"], &first_node)).await;
    let node = cluster.nodes[0].startup_info().clone();

    // The program refuses to start with such a certificate.
    let elsewhere = peer_files(&ca, &directory, "elsewhere", "127.0.0.2");
    let refused_by_itself = cluster.prepare(&with_tls(&["--join", &node.peer], &elsewhere));
    let (code, text) = cluster.nodes[refused_by_itself].start_expecting_exit().await;
    assert!(code == Some(2) && text.contains("for 127.0.0.1, the address that this node advertises"), "{text}");

    // A caller that claims the id of another node is refused.
    let endpoint = Endpoint {
        cluster: Some(node.cluster.parse().expect("a UUID")),
        node: Some(NodeId::new(1)),
        tls: Some(elsewhere.load("127.0.0.2")),
        ..Endpoint::default()
    };
    let call = async |endpoint: Endpoint, channel: Channel, kind: u8, request: &[u8]| {
        let target = Target::new(node.peer.clone(), None, channel);
        Peer::new(endpoint, target).call(kind, Bytes::copy_from_slice(request), DEADLINE).await
    };
    for channel in [Channel::Append, Channel::Control, Channel::Snapshot, Channel::Forward] {
        let refused = call(endpoint.clone(), channel, 1, b"").await;
        assert!(matches!(refused, Err(CallError::Refused(Refusal::Certificate))), "{refused:?}");
    }
}
