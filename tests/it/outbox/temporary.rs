//! The outbox under `repl dev` and in tests, where each start is a new cluster.

use std::fs;
use std::process::Stdio;

use super::{Database, wait_for_failure, wait_for_orders};
use crate::support::cluster::{Client, Cluster, wait_until};
use crate::support::program::{Running, repl, reserve_ports};

/// The file of a cluster in production. A temporary node can't start with any of these settings but the policy.
const FILE: &str = r#"
bootstrap-expect = 3
data-dir = "/dev/null/data"
cluster-secret-file = "/nowhere/secret"
outbox-url-file = "/nowhere/url"

[policies.orders]
auto-create = true
"#;

impl Database {
    fn settings_file(&self) -> String {
        let path = self.files.path().join("repl.toml");
        fs::write(&path, FILE).expect("written");
        path.to_str().expect("UTF-8").to_owned()
    }

    /// As the clients' test brokers start one.
    async fn temporary_node(&self) -> Cluster {
        let mut cluster = Cluster::without_nodes(&[]);
        cluster.prepare(&["--temporary", "--config", &self.settings_file()]);
        cluster.nodes[0].set_variable("REPL_OUTBOX_URL", &self.url("127.0.0.1", ""));
        cluster.nodes[0].start().await;
        cluster
    }

    fn dev(&self, port: u16) -> Running {
        let mut dev = repl(&["dev", "--nodes", "2", "--port", &port.to_string(), "--config", &self.settings_file()]);
        Running::start(dev.env("REPL_OUTBOX_URL", self.url("127.0.0.1", "")).stdin(Stdio::piped()))
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_newest_running_temporary_cluster_owns_the_outbox_table() {
    let database = Database::new().await;
    // It waits at the start, and needs the policy.
    database.insert([1]).await;
    let older = database.temporary_node().await;
    wait_for_orders(&older, 0, 1).await;
    database.wait_until_no_row_waits().await;

    let (port, _reservation) = reserve_ports();
    let dev = database.dev(port);
    dev.read_until("node 2 is ready");
    wait_for_failure(&older, "has the table until it stops").await;
    database.insert([7]).await;
    let (client, url) = (Client::new(), format!("http://127.0.0.1:{port}"));
    let message = wait_until("the row is published", async || client.messages(&url, "orders").await?.pop()).await;
    database.wait_until_no_row_waits().await;
    assert_eq!((dev.stop("TERM"), message.value), (Some(0), 7.into()));

    database.insert([2]).await;
    wait_for_orders(&older, 0, 2).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn repl_dev_does_not_take_over_the_outbox_table_of_a_permanent_cluster_and_says_why() {
    let database = Database::new().await;
    let mut lasting = database.cluster(1, &["--auto-create"]).await;
    lasting.nodes[0].wait_for_log("reading the outbox").await;
    lasting.nodes[0].kill();
    database.insert([1]).await;

    let (port, _reservation) = reserve_ports();
    let dev = database.dev(port);
    let said = dev.read_until("which is not a temporary one");
    assert_eq!(dev.stop("TERM"), Some(0));
    assert!(said.contains(r#"delete from "repl_outbox_cluster""#), "{said}");
    lasting.nodes[0].start().await;
    wait_for_orders(&lasting, 0, 1).await;
}
