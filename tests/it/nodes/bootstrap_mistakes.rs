//! Mistakes in forming a cluster: a node names each, and correcting it gives three voters.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::Path;

use futures_util::{StreamExt, stream};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::ca::TestCa;
use crate::support::cluster::{Cluster, Network, Node, ReservedAddress, wait_until};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mistake {
    UnknownName,
    ClosedPort,
    SilentPort,
    ClientPort,
    WrongSecret,
    OtherAuthority,
    OtherCount,
    AdvertisedByFirst,
    AdvertisedByLast,
    UsedDirectory,
}

/// Each mistake, the host of all nodes, and what the node with the mistake must say.
const CASES: [(Mistake, &str, [&str; 2]); 10] = [
    (Mistake::UnknownName, "localhost", ["doesn't resolve", "--join"]),
    (Mistake::ClosedPort, "[::1]", ["connection refused", "--join"]),
    (Mistake::SilentPort, "127.0.0.1", ["timed out", "--join"]),
    (Mistake::ClientPort, "127.0.0.1", ["a client port", "--peer-listen"]),
    (Mistake::WrongSecret, "[::1]", ["wrong secret", "--cluster-secret-file"]),
    (Mistake::OtherAuthority, "127.0.0.1", ["untrusted certificate", "--peer-tls-ca"]),
    (Mistake::OtherCount, "127.0.0.1", ["expects 3 nodes, and this one 5", "--bootstrap-expect"]),
    (Mistake::AdvertisedByFirst, "127.0.0.1", ["127.0.0.1:1: ", "--advertise-peer"]),
    (Mistake::AdvertisedByLast, "[::1]", ["[::1]:9", "--advertise-peer"]),
    (Mistake::UsedDirectory, "localhost", ["`--join` leads to cluster", "To merge them"]),
];

/// The flags of a node. A switch has an empty value.
type Flags = BTreeMap<&'static str, String>;

/// Three nodes in a network namespace, where their ports are known to be free.
struct Scenario {
    cluster: Cluster,
    mistake: Mistake,
    host: &'static str,
    /// The first of three peer ports, which three client ports follow.
    first_port: usize,
    /// Whether the nodes have `--bootstrap-expect`, and not `--bootstrap`.
    expects: bool,
    authority: TestCa,
}

#[tokio::test]
#[ignore = "needs root, for a network namespace"]
async fn each_bootstrap_misconfiguration_is_reported_and_correcting_it_gives_three_voters() {
    let network = Network::new(1);
    let silent = TcpListener::bind((network.own_address(), 0)).expect("a free port");
    let silent_address = silent.local_addr().expect("an address").to_string();
    let cases = CASES.into_iter().flat_map(|case| [(case, true), (case, false)]);
    let cases = cases.filter(|((mistake, ..), expects)| *expects || *mistake != Mistake::OtherCount);
    let checks = (10_000..).step_by(10).zip(cases).map(|(first_port, ((mistake, host, texts), expects))| {
        let mut cluster = Cluster::without_nodes(&[]);
        for number in 0..3 {
            cluster.prepare(&[]);
            cluster.nodes[number].set_namespace(network.namespace(0));
        }
        Scenario { cluster, mistake, host, first_port, expects, authority: TestCa::new() }.check(texts, &silent_address)
    });
    stream::iter(checks).buffer_unordered(3).collect::<()>().await;
}

impl Scenario {
    async fn check(mut self, texts: [&str; 2], silent_address: &str) {
        let case = format!("{:?} (--bootstrap-expect: {})", self.mistake, self.expects);
        let culprit = if self.mistake == Mistake::AdvertisedByFirst { 0 } else { 2 };
        let has_run_alone = self.mistake == Mistake::UsedDirectory;
        if has_run_alone {
            self.run_alone(0).await;
            self.run_alone(culprit).await;
        }
        self.spawn(culprit, &self.wrong_flags(culprit, silent_address));
        if has_run_alone {
            self.cluster.nodes[culprit].wait_until_serving().await;
            // As when both start at once, neither gets an answer during its start.
            self.cluster.nodes[culprit].suspend().await;
            self.spawn(0, &self.flags(0));
            self.cluster.nodes[0].wait_until_serving().await;
            self.cluster.nodes[culprit].signal(Signal::CONT);
        } else {
            self.spawn_the_rest();
        }

        let node = &self.cluster.nodes[culprit];
        let names_it = |output: &str| texts.iter().all(|text| output.contains(text));
        let is_warning = |line: &&str| line.contains("WARN") || line.contains("ERROR");
        let has_warned = async || node.log().lines().filter(is_warning).any(names_it).then_some(());
        wait_until(&format!("{case} is logged"), has_warned).await;
        wait_until(&format!("{case} is shown"), async || names_it(&node.try_admin(&["status"]).await.1).then_some(()))
            .await;
        if matches!(self.mistake, Mistake::WrongSecret | Mistake::OtherAuthority) {
            self.cluster.nodes[0].wait_for_log("refused a peer connection").await;
        }

        self.cluster.nodes[culprit].kill();
        if has_run_alone {
            self.cluster.nodes[culprit].wipe();
        }
        self.spawn_the_rest();
        for node in &mut self.cluster.nodes {
            node.wait_until_serving().await;
        }
        for node in &self.cluster.nodes {
            wait_until(&format!("three voters after {case}"), async || has_three_healthy_voters(node).await).await;
        }
    }

    fn flags(&self, number: usize) -> Flags {
        let ip = self.host.replace("localhost", "127.0.0.1");
        let mut flags = Flags::from([
            ("--peer-listen", format!("{ip}:{}", self.first_port + number)),
            ("--listen", format!("{ip}:{}", self.first_port + 3 + number)),
            ("--advertise-peer", self.address(number)),
            ("--cluster-secret-file", self.secret_file("right")),
        ]);
        if self.expects {
            flags.insert("--bootstrap-expect", "3".to_owned());
            flags.insert("--join", [0, 1, 2].map(|number| self.address(number)).join(","));
        } else if number == 0 {
            flags.insert("--bootstrap", String::new());
        } else {
            flags.insert("--join", self.address(0));
        }
        if self.mistake == Mistake::OtherAuthority {
            flags.extend(self.tls_flags(&self.authority, number));
        }
        flags
    }

    fn wrong_flags(&self, number: usize, silent_address: &str) -> Flags {
        let mut flags = self.flags(number);
        flags.extend(match self.mistake {
            Mistake::UnknownName => vec![("--join", "typo.invalid:7376".to_owned())],
            Mistake::ClosedPort => vec![("--join", self.address(9))],
            Mistake::SilentPort => vec![("--join", silent_address.to_owned())],
            Mistake::ClientPort => vec![("--join", self.address(3))],
            Mistake::WrongSecret => vec![("--cluster-secret-file", self.secret_file("wrong"))],
            Mistake::OtherAuthority => self.tls_flags(&TestCa::new(), number).into(),
            Mistake::OtherCount => vec![("--bootstrap-expect", "5".to_owned())],
            // The first of these addresses sorts before all others, so its node coordinates the bootstrap.
            Mistake::AdvertisedByFirst => vec![("--advertise-peer", format!("{}:1", self.host))],
            Mistake::AdvertisedByLast => vec![("--advertise-peer", format!("{}:9", self.host))],
            Mistake::UsedDirectory => Vec::new(),
        });
        flags
    }

    fn tls_flags(&self, authority: &TestCa, number: usize) -> [(&'static str, String); 3] {
        let directory = self.cluster.path("");
        let files = authority.issue(&directory, &format!("peer-{number}"), &[self.host]);
        let trusted = authority.write_certificate(&directory, &format!("authority-{number}"));
        [
            ("--peer-tls-cert", text(&files.certificate)),
            ("--peer-tls-key", text(&files.key)),
            ("--peer-tls-ca", text(&trusted)),
        ]
    }

    fn secret_file(&self, name: &str) -> String {
        let path = self.cluster.path(name);
        if !path.exists() {
            fs::write(&path, format!("the {name} one, and long enough")).expect("written");
        }
        text(&path)
    }

    fn address(&self, offset: usize) -> String {
        format!("{}:{}", self.host, self.first_port + offset)
    }

    async fn run_alone(&mut self, number: usize) {
        let mut flags = self.flags(number);
        flags.retain(|flag, _| !matches!(*flag, "--join" | "--bootstrap-expect"));
        self.spawn(number, &flags);
        self.cluster.nodes[number].wait_until_serving().await;
        self.cluster.nodes[number].kill();
    }

    /// Starts the nodes that are not running, with the right flags.
    fn spawn_the_rest(&mut self) {
        for number in 0..3 {
            if !self.cluster.nodes[number].is_running() {
                self.spawn(number, &self.flags(number));
            }
        }
    }

    fn spawn(&mut self, number: usize, flags: &Flags) {
        let arguments: Vec<&str> =
            flags.iter().flat_map(|(flag, value)| [*flag, value]).filter(|word| !word.is_empty()).collect();
        self.cluster.nodes[number].set_arguments(&arguments);
        self.cluster.nodes[number].spawn();
    }
}

async fn has_three_healthy_voters(node: &Node) -> Option<()> {
    let status: Value = serde_json::from_str(&node.try_admin(&["status", "--output", "json"]).await.1).ok()?;
    (status["nodes"].as_array()?.len() == 3 && status["health"]["summary"] == "Healthy. Can lose 1 more node.")
        .then_some(())
}

fn text(path: &Path) -> String {
    path.to_str().expect("a UTF-8 path").to_owned()
}

#[tokio::test]
#[ignore = "slow"]
async fn a_join_address_in_another_cluster_blocks_writes_only_on_a_node_that_never_had_peers() {
    let seed = ReservedAddress::new();
    let mut cluster = Cluster::with(2, &["--auto-create"]).await;
    cluster.nodes[0].admin(&["remove", &cluster.id(1).to_string()]).await;
    let shrunk = 0;
    let alone = cluster.add(&[]).await;
    let client = cluster.client.clone();
    for number in [shrunk, alone] {
        // The node reaches itself through the second address.
        let seeds =
            format!("{},{}", seed.address, cluster.nodes[number].startup_info().peer.replace("127.0.0.1", "localhost"));
        cluster.nodes[number].stop().await;
        cluster.nodes[number].set_arguments(&["--auto-create", "--join", &seeds]);
        cluster.nodes[number].start().await;
        client.publish(cluster.url(number), "orders", json!("the seed is dead")).await;
    }

    let other = cluster.add(&["--peer-listen", &seed.address]).await;
    for (number, code, status) in [(shrunk, "join_address_reused", 201), (alone, "two_clusters", 503)] {
        cluster.nodes[number].wait_for_log(code).await;
        client.send(client.publish_request(cluster.url(number), "orders", &json!(code))).await.expect(status);
    }
    cluster.nodes[other].kill();
    client.publish(cluster.url(alone), "orders", json!("the other cluster is gone")).await;
}
