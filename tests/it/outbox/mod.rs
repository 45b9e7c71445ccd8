//! The outbox, with real PostgreSQL.

mod connections;
mod faults;
mod guest;
mod hosting;
mod rows;
mod temporary;
mod webhook;

use std::fs;

use serde_json::Value;
use tempfile::TempDir;

use crate::support::cluster::{Cluster, PgBouncer, Postgres, wait_until};

const ROLE: &str = "broker";
const PASSWORD: &str = "hunter2-of-the-outbox";

/// A database, a role with no more than the documented grants, and a file with its URL.
struct Database {
    postgres: Postgres,
    pooler: Option<PgBouncer>,
    files: TempDir,
}

impl Database {
    /// Without tables.
    async fn empty() -> Self {
        let database =
            Self { postgres: Postgres::new().await, pooler: None, files: tempfile::tempdir().expect("a directory") };
        database.postgres.query(&format!("create role {ROLE} login password '{PASSWORD}'")).await;
        database.set_url(&database.url("127.0.0.1", ""));
        database
    }

    async fn new() -> Self {
        let database = Self::empty().await;
        database.create_tables(&[]).await;
        database
    }

    /// Its URL is that of PgBouncer.
    async fn pooled() -> Self {
        let database = Self::new().await;
        let pooler = database.postgres.pgbouncer(ROLE, PASSWORD);
        database.set_url(&format!("postgres://{ROLE}:{PASSWORD}@{}/postgres", pooler.address.address));
        Self { pooler: Some(pooler), ..database }
    }

    async fn create_tables(&self, arguments: &[&str]) {
        self.postgres.create_outbox_tables(ROLE, arguments).await;
    }

    fn url(&self, host: &str, query: &str) -> String {
        format!("postgresql://{ROLE}:{PASSWORD}@{host}:{}/postgres{query}", self.postgres.port())
    }

    fn url_file(&self) -> String {
        self.files.path().join("url").to_str().expect("UTF-8").to_owned()
    }

    /// As an editor on Windows saves it.
    fn set_url(&self, url: &str) {
        let new = self.files.path().join("url.new");
        fs::write(&new, format!("\u{feff}{url}\r\n")).expect("written");
        fs::rename(new, self.url_file()).expect("renamed");
    }

    /// Idempotency keys would hide a row that is read twice, so a topic remembers only one.
    async fn cluster(&self, size: usize, arguments: &[&str]) -> Cluster {
        Cluster::with(size, &[&["--outbox-url-file", &self.url_file(), "--key-max-count", "1"], arguments].concat())
            .await
    }

    /// Inserts rows with these values for the topic `orders`.
    async fn insert(&self, values: impl IntoIterator<Item = u64>) {
        let rows: Vec<_> = values.into_iter().map(|value| format!("('orders', '{value}')")).collect();
        self.postgres.query(&format!("insert into repl_outbox (topic, value) values {}", rows.join(","))).await;
    }

    async fn wait_until_no_row_waits(&self) {
        let waiting = "select id from repl_outbox where refused is null limit 1";
        wait_until("no row waits", async || self.postgres.query(waiting).await.is_empty().then_some(())).await;
    }
}

/// Waits until the topic `orders` has exactly the values from 1 to `last` on this node.
async fn wait_for_orders(cluster: &Cluster, node: usize, last: u64) {
    let values = wait_until("all orders are published", async || {
        let messages = cluster.client.messages(cluster.url(node), "orders").await?;
        let values: Vec<Value> = messages.into_iter().map(|message| message.value).collect();
        (values.len() as u64 >= last).then_some(values)
    });
    assert_eq!(values.await, Vec::from_iter(1..=last));
}

/// The finding with this code, as the first node reports it.
async fn finding(cluster: &Cluster, code: &str) -> Option<Value> {
    let view = cluster.client.get(cluster.url(0), "/cluster").await.json();
    view["health"]["findings"].as_array().expect("findings").iter().find(|finding| finding["code"] == code).cloned()
}

/// Waits until the outbox fails with this in its cause. Returns the cause.
async fn wait_for_failure(cluster: &Cluster, part: &str) -> String {
    let cause = async || Some(finding(cluster, "outbox_failing").await?["cause"].as_str()?.to_owned());
    wait_until(&format!("the outbox fails: {part}"), async || cause().await.filter(|cause| cause.contains(part))).await
}

async fn wait_until_resolved(cluster: &Cluster, code: &str) {
    wait_until(&format!("no {code}"), async || finding(cluster, code).await.is_none().then_some(())).await;
}
