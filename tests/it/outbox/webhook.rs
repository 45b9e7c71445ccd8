//! The outbox beside the webhook, whose topics are `orders:*`.
//!
//! A receiver that doesn't respond until the rows are published stands for one of any speed.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Database, finding};
use crate::support::cluster::{Cluster, Receiver, Subscriber, wait_until};

/// How many rows of 60 kB exceed the backlog by several batches.
const LARGE_ROWS: usize = 700;

impl Database {
    /// New topics keep one message.
    async fn cluster_beside(&self, receiver: &Receiver) -> Cluster {
        self.cluster(1, &[&receiver.arguments()[..], &["--auto-create", "--max-messages", "1"]].concat()).await
    }

    async fn insert_more_than_the_backlog_holds(&self) {
        let rows = format!("select 'orders:large', to_json(repeat('x', 60000)) from generate_series(1, {LARGE_ROWS})");
        self.postgres.query(&format!("insert into repl_outbox (topic, value) {rows}")).await;
    }

    /// In one transaction.
    async fn insert_into(&self, topic: &str, values: RangeInclusive<u64>) {
        let rows = format!("select '{topic}', to_json(generate_series({}, {}))", values.start(), values.end());
        self.postgres.query(&format!("insert into repl_outbox (topic, value) {rows}")).await;
    }
}

async fn set_policy(cluster: &Cluster, pattern: &str, retention: Value) {
    let request = cluster.client.request(Method::PUT, &format!("{}/policies/{pattern}", cluster.url(0)));
    cluster.client.send(request.json(&json!({ "autoCreate": true, "retention": retention }))).await.expect(201);
}

/// Asserts that the receiver gets the values from 1 to `last` in order, and no gap. A new leader may repeat some.
async fn assert_receives_all(receiver: &Receiver, last: u64) {
    let mut values = receiver.wait_for(last).await;
    let mut seen = BTreeSet::new();
    values.retain(|value| seen.insert(value.to_string()));
    assert_eq!(values, Vec::from_iter(1..=last));
}

/// Written for 0.2.0 (a622645).
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_slow_webhook_does_not_delay_subscribers_of_a_topic_that_keeps_only_its_latest_value() {
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    let cluster = database.cluster(1, &[&receiver.arguments()[..], &["--auto-create"]].concat()).await;
    set_policy(&cluster, "orders:*", json!({ "maxMessages": 1 })).await;
    cluster.client.ensure_topic(cluster.url(0), "chat").await;
    let page = Subscriber::live(&cluster.client, cluster.url(0), "/sse?topic=chat").await;

    let paused = receiver.pause().await;
    for price in 1..=30 {
        database.insert_into("orders:gold", price..=price).await;
        if price % 15 == 0 {
            database.insert_into("chat", price..=price).await;
        }
    }
    wait_until("the page has both rows", async || (page.ids().len() == 2).then_some(())).await;
    drop(paused);
    assert_eq!(receiver.wait_for(30).await, Vec::from_iter(1..=30));
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn rows_of_low_retention_topics_are_published_during_a_webhook_stall_and_all_delivered_later() {
    let database = Database::pooled().await;
    let receiver = Receiver::start().await;
    let paused = receiver.pause().await;
    // The backlog after an outage of the cluster.
    database.insert_into("orders:backlog", 1..=2_500).await;
    let cluster = database.cluster_beside(&receiver).await;
    let retentions = [
        json!({ "maxMessages": 0 }),
        json!({ "maxMessages": 99 }),
        json!({ "maxMessages": 1000, "maxBytes": 20 }),
        json!({ "maxMessages": 1000, "maxAgeSeconds": 1 }),
    ];
    for (first, retention) in (2_501..).step_by(200).zip(retentions) {
        let topic = format!("orders:{first}");
        set_policy(&cluster, &topic, retention).await;
        database.insert_into(&topic, first..=first + 199).await;
        database.insert_into("unselected", 1..=10).await;
    }
    database.wait_until_no_row_waits().await;
    drop(paused);
    assert_eq!(receiver.wait_for(3_300).await, Vec::from_iter(1..=3_300));
    assert_eq!(finding(&cluster, "webhook_messages_lost").await, None);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_receiver_that_is_down_stops_no_row_and_misses_none() {
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    receiver.answer_with(|_| 502);
    let cluster = database.cluster_beside(&receiver).await;
    database.insert_into("orders:a", 1..=10).await;
    receiver.wait_until_refused(|body| *body == json!({ "messages": [] })).await;
    let failing = wait_until("a finding", async || finding(&cluster, "webhook_failing").await).await;
    assert!(!failing["advice"].to_string().contains("skip"), "{failing}");

    database.insert_into("orders:b", 11..=1_000).await;
    database.wait_until_no_row_waits().await;
    receiver.answer_with(|_| 204);
    assert_eq!(receiver.wait_for(1_000).await, Vec::from_iter(1..=1_000));
    assert_eq!(finding(&cluster, "webhook_messages_lost").await, None);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_wait_while_the_backlog_is_full_and_the_receiver_misses_none() {
    const OTHER_MESSAGES: usize = 10;
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    let cluster = database.cluster_beside(&receiver).await;
    let paused = receiver.pause().await;
    database.insert_more_than_the_backlog_holds().await;
    database.insert_into("chat", 1..=1).await;
    database.insert_into("orders:last", 1..=1).await;

    let backlog_bytes = async || cluster.client.metric(cluster.url(0), "repl_webhook_backlog_bytes").await;
    wait_until("the backlog is full", async || backlog_bytes().await.filter(|bytes| *bytes > 24 << 20)).await;
    cluster.client.get(cluster.url(0), "/topics/chat").await.expect(404);

    // Other publishers don't wait, and push no row out of the backlog.
    for _ in 0..OTHER_MESSAGES {
        cluster.client.publish(cluster.url(0), "orders:other", json!(["x".repeat(60_000)])).await;
    }

    drop(paused);
    let values = receiver.wait_for(1).await;
    assert_eq!(values.iter().filter(|value| value.is_string()).count(), LARGE_ROWS);
    assert_eq!(values.len(), LARGE_ROWS + OTHER_MESSAGES + 1);
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn evicted_rows_reach_the_receiver_after_a_crash() {
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    let mut cluster = database.cluster_beside(&receiver).await;
    let paused = receiver.pause().await;
    database.insert_into("orders:a", 1..=10).await;
    database.wait_until_no_row_waits().await;
    cluster.nodes[0].kill();
    database.insert_into("orders:a", 11..=1_000).await;
    cluster.nodes[0].start().await;
    database.wait_until_no_row_waits().await;
    drop(paused);
    assert_receives_all(&receiver, 1_000).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_burst_reaches_the_receiver_in_order_through_a_crash_and_a_restart() {
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    receiver.set_latency(Duration::from_millis(30));
    let mut cluster = database.cluster(1, &[&receiver.arguments()[..], &["--auto-create"]].concat()).await;
    set_policy(&cluster, "orders:b", json!({ "maxMessages": 100 })).await;
    database.insert_into("orders:a", 1..=3_000).await;
    database.insert_into("orders:b", 3_001..=4_000).await;
    for (received, signal) in [(1_000, Signal::KILL), (3_200, Signal::TERM)] {
        receiver.wait_for(received).await;
        cluster.nodes[0].signal(signal);
        cluster.nodes[0].wait_for_exit().await;
        cluster.nodes[0].start().await;
    }
    assert_receives_all(&receiver, 4_000).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_do_not_wait_for_a_receiver_that_is_down_even_if_the_backlog_is_full() {
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    receiver.answer_with(|_| 502);
    let cluster = database.cluster_beside(&receiver).await;
    database.insert_more_than_the_backlog_holds().await;
    database.wait_until_no_row_waits().await;
    assert!(!cluster.nodes[0].log().contains("no longer waits"), "the rows have used up their time");
}
