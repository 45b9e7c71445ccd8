//! Nodes and commands that use host names, while DNS is slow or down.

mod name_server;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Router;
use reqwest::Method;
use serde_json::json;

use self::name_server::{Behaviour, NameServer};
use crate::support::ca::TestCa;
use crate::support::cluster::{Cluster, serve, wait_until};
use crate::support::health::{finding, wait_for_down_reason, wait_for_finding};
use crate::support::program::{repl, run_command};

/// Longer than the timeouts for connecting, for joining, and for a response from the auth URL.
const SLOW: Behaviour = Behaviour::Slow(Duration::from_secs(6));

const NAMES: [&str; 4] = ["node0.test", "node1.test", "node2.test", "node3.test"];

const FORM_CLUSTER: [&str; 4] = ["--bootstrap-expect", "3", "--join", "node0.test,node1.test,node2.test"];

/// The address at which a node first listens.
fn first_address(node: usize) -> String {
    format!("127.0.1.{}", node + 1)
}

/// The arguments of a node that listens at `address`, and has a certificate only for its name.
fn arguments(cluster: &Cluster, node: usize, address: &str, role: &[&str]) -> Vec<String> {
    let file = |name: &str| cluster.path(name).display().to_string();
    let settings = [
        ("--peer-listen", format!("{address}:7376")),
        ("--advertise-peer", NAMES[node].to_owned()),
        ("--peer-tls-ca", file("ca.pem")),
        ("--peer-tls-cert", file(&format!("{}.crt", NAMES[node]))),
        ("--peer-tls-key", file(&format!("{}.key", NAMES[node]))),
    ];
    let settings = settings.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
    settings.chain(role.iter().chain(&["--auto-create"]).map(|&argument| argument.to_owned())).collect()
}

fn as_strs(arguments: &[String]) -> Vec<&str> {
    arguments.iter().map(String::as_str).collect()
}

/// Starts the node with this index at `address`, without waiting for it.
fn spawn_at(cluster: &mut Cluster, node: usize, address: &str) {
    if node == cluster.nodes.len() {
        cluster.prepare(&[]);
    }
    let arguments = arguments(cluster, node, address, &FORM_CLUSTER);
    cluster.nodes[node].set_arguments(&as_strs(&arguments));
    cluster.nodes[node].spawn();
}

/// Forms a cluster of three nodes that know each other by name.
async fn named_cluster(dns: &NameServer) -> Cluster {
    let mut cluster = Cluster::without_nodes(&[]);
    let authority = TestCa::new();
    authority.write_certificate(&cluster.path(""), "ca");
    for (node, name) in NAMES.into_iter().enumerate() {
        authority.issue(&cluster.path(""), name, &[name]);
        dns.set_address(name, &first_address(node));
    }

    for node in 0..3 {
        spawn_at(&mut cluster, node, &first_address(node));
    }
    for node in &mut cluster.nodes {
        node.wait_until_serving().await;
    }
    cluster.wait_for_voters(3).await;
    cluster
}

/// Kills the leader, and publishes through both other nodes, one of which must forward. Returns the killed node's index.
async fn kill_leader_and_publish(cluster: &mut Cluster) -> usize {
    let leader = cluster.leader().await;
    cluster.nodes[leader].kill();
    for survivor in [(leader + 1) % 3, (leader + 2) % 3] {
        cluster.client.publish(cluster.url(survivor), "orders", json!(survivor)).await;
    }
    leader
}

#[tokio::test]
#[ignore = "needs root, for network namespaces"]
async fn a_cluster_fails_over_while_dns_is_down_and_reports_unresolved_names_not_unreachable_peers() {
    NameServer::run(async |dns| {
        let mut cluster = named_cluster(dns).await;
        dns.set_behaviour(Behaviour::Silent);

        let warning = finding(&cluster.client, cluster.url(0), "name_unresolved").await;
        assert!(warning["text"].as_str().unwrap().contains("can't resolve the host name of node"), "{warning}");
        let health = cluster.client.get(cluster.url(0), "/cluster").await.json()["health"].take();
        assert!(!health.to_string().contains("peer_unreachable"), "{health}");

        let killed = kill_leader_and_publish(&mut cluster).await;
        let survivor = (killed + 1) % 3;
        wait_for_down_reason(&cluster, survivor, "is down").await;

        dns.set_behaviour(Behaviour::Healthy);
        wait_for_finding(&cluster.client, cluster.url(survivor), "name_unresolved", false).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root, for network namespaces"]
async fn while_dns_is_slow_a_cluster_fails_over_and_nodes_join_and_return_at_new_addresses() {
    NameServer::run(async |dns| {
        let mut cluster = named_cluster(dns).await;
        dns.set_behaviour(SLOW);
        let killed = kill_leader_and_publish(&mut cluster).await;

        dns.set_address(NAMES[killed], "127.0.2.1");
        spawn_at(&mut cluster, killed, "127.0.2.1");
        spawn_at(&mut cluster, 3, &first_address(3));

        for node in [killed, 3] {
            cluster.nodes[node].wait_until_serving().await;
            cluster.client.publish(cluster.url(node), "orders", json!(node)).await;
        }
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root, for network namespaces"]
async fn another_cluster_at_the_cached_ip_address_of_a_dead_peer_keeps_accepting_writes() {
    NameServer::run(async |dns| {
        let mut cluster = named_cluster(dns).await;
        dns.set_behaviour(Behaviour::Failing);
        let killed = kill_leader_and_publish(&mut cluster).await;

        // The stranger has the killed node's certificate, so only the cluster id tells the two apart.
        let arguments = arguments(&cluster, killed, &first_address(killed), &["--bootstrap"]);
        let mut stranger = cluster.unlisted_node("stranger", &as_strs(&arguments));
        let url = stranger.start().await.url;
        wait_until("the cluster has called the stranger", async || {
            let refused = cluster.client.metric(&url, r#"repl_peer_callers_turned_away_total{reason="refused"}"#).await;
            refused.filter(|&calls| calls >= 10)
        })
        .await;
        cluster.client.send(cluster.client.publish_request(&url, "orders", &json!(1))).await.expect(201);

        // Once DNS confirms the address, the stranger learns that another cluster takes it for a member.
        dns.set_behaviour(Behaviour::Healthy);
        finding(&cluster.client, &url, "two_clusters").await;
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root, for network namespaces"]
async fn cli_commands_and_auth_calls_wait_for_slow_dns_and_auth_calls_use_no_stale_ip_address() {
    NameServer::run(async |dns| {
        // The application closes each connection, so each call needs an address.
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        let application = Router::new().fallback(async move || {
            counter.fetch_add(1, Ordering::Relaxed);
            let headers = [("connection", "close"), ("content-type", "application/json")];
            let expires_at = jiff::Timestamp::now().as_second() + 600;
            (headers, json!({"sub": "ada", "exp": expires_at, "repl": {"subscribe": ["orders"]}}).to_string())
        });
        let auth_url = format!("http://{}:{}/", NAMES[0], serve("127.0.0.1", application).await.port());
        dns.set_address(NAMES[0], "127.0.0.1");
        dns.set_behaviour(SLOW);

        let mut cluster = Cluster::without_nodes(&["--auth-url", &auth_url]);
        cluster.add(&["--bootstrap"]).await;
        let read_as = |session: &str| {
            let request = cluster.client.request(Method::GET, &format!("{}/cursor", cluster.url(0)));
            request.header("cookie", format!("session={session}"))
        };
        cluster.client.send_with_retries(read_as("first")).await.expect(200);

        let server = format!("http://{}:7375", NAMES[0]);
        let mut open = Cluster::without_nodes(&["--auto-create", "--listen", "127.0.0.1:7375", "--advertise", &server]);
        open.add(&["--bootstrap", "--insecure"]).await;
        let published = run_command(repl(&["pub", "orders", "1", "--server", &server])).await;
        assert!(published.status.success(), "{published:?}");

        dns.set_behaviour(Behaviour::Failing);
        wait_until("the last slow lookup has ended", async || {
            let response = cluster.client.send(read_as(&fastrand::u64(..).to_string())).await;
            let health = cluster.nodes[0].run(&["cluster", "status"]).await.1;
            (response.status == 503 && health.contains("failed to lookup")).then_some(())
        })
        .await;
        let calls_before = calls.load(Ordering::Relaxed);
        cluster.client.send(read_as("last")).await.expect(503);
        assert_eq!(calls.load(Ordering::Relaxed), calls_before);
    })
    .await;
}

#[tokio::test]
#[ignore = "needs root, for network namespaces"]
async fn a_command_tries_the_next_server_while_a_lookup_hangs() {
    NameServer::run(async |dns| {
        let cluster = Cluster::with(1, &["--auto-create"]).await;
        dns.set_behaviour(Behaviour::Silent);

        // The retry timeout ends before the resolver gives up.
        let servers = format!("http://{},{}", NAMES[0], cluster.url(0));
        let published = run_command(repl(&["pub", "orders", "1", "--retry-timeout=7s", "--server", &servers])).await;
        assert!(published.status.success(), "{published:?}");
    })
    .await;
}
