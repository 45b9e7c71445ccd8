//! The outbox beside the webhook, whose topics are `orders:*`.
//!
//! A receiver that doesn't respond until the rows are published stands for one of any speed.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{Database, finding, wait_until_resolved};
use crate::support::cluster::{Cluster, Receiver, STABLE_LEADER, Subscriber, wait_until, with_timeout};

impl Database {
    /// New topics keep one message.
    async fn cluster_beside(&self, receiver: &Receiver) -> Cluster {
        self.cluster(1, &[&receiver.arguments()[..], &["--auto-create", "--max-messages", "1"]].concat()).await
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
async fn a_lagging_webhook_applies_backpressure_to_the_outbox_and_health_reports_it() {
    // More than the webhook reads ahead.
    const ROWS: usize = 600;
    // Slow, but not down, however long the rows take.
    const RESPONSE_TIME: Duration = Duration::from_secs(5);
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    let cluster = database.cluster_beside(&receiver).await;
    let mut paused = Some(receiver.pause().await);
    let rows = format!("select 'orders:large', to_json(repeat('x', 60000)) from generate_series(1, {ROWS})");
    database.postgres.query(&format!("insert into repl_outbox (topic, value) {rows}")).await;
    database.insert_into("chat", 1..=1).await;
    database.insert_into("orders:last", 1..=1).await;

    let held = async {
        loop {
            let held = wait_until("a finding", async || finding(&cluster, "outbox_held").await);
            if let Ok(held) = timeout(RESPONSE_TIME, held).await {
                break held;
            }
            drop(paused.take());
            paused = Some(receiver.pause().await);
        }
    };
    let held = with_timeout("a finding", held).await;
    assert_eq!(held["cause"], r#"a row of topic "orders:large" would evict what the webhook has yet to deliver"#);
    cluster.client.get(cluster.url(0), "/topics/chat").await.expect(404);
    drop(paused);
    let values = receiver.wait_for(1).await;
    assert_eq!((values.len(), values.iter().filter(|value| value.is_string()).count()), (ROWS + 1, ROWS));
    wait_until_resolved(&cluster, "outbox_held").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn after_a_leader_crash_the_webhook_gets_a_gap_for_evicted_undelivered_rows_and_then_the_rest() {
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
    let values = receiver.wait_for(1_000).await;
    assert_eq!(values[0], json!(["orders:a"]));
    assert_eq!(values[1..], Vec::from_iter(10..=1_000));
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
async fn a_burst_after_one_failed_request_still_waits_and_survives_a_crash() {
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    receiver.answer_with(|_| 502);
    let mut cluster = database.cluster(1, &[&receiver.arguments()[..], &["--auto-create"]].concat()).await;
    database.insert_into("orders:a", 1..=1).await;
    receiver.wait_until_refused(|_| true).await;

    let paused = receiver.pause().await;
    database.insert_into("orders:a", 2..=1_500).await;
    wait_until("a finding", async || finding(&cluster, "outbox_held").await).await;
    cluster.nodes[0].kill();

    drop(paused);
    receiver.answer_with(|_| 204);
    cluster.nodes[0].start().await;
    assert_receives_all(&receiver, 1_500).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn outbox_rows_stop_waiting_for_a_webhook_that_is_down() {
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    receiver.answer_with(|_| 502);
    let cluster = database.cluster(1, &[&receiver.arguments()[..], &["--auto-create"]].concat()).await;
    database.insert_into("orders:a", 1..=1_500).await;
    database.wait_until_no_row_waits().await;
    assert!(!cluster.nodes[0].log().contains("no longer waits"), "the rows have used up their time");
}

/// What a leader logs when it delays a planned leader change.
const FLUSHING: &str = "waiting for the webhook to deliver";

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_node_flushes_buffered_outbox_rows_to_the_webhook_before_it_stops() {
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    let mut cluster = database.cluster_beside(&receiver).await;
    let paused = receiver.pause().await;
    database.insert_into("orders:a", 1..=500).await;
    database.wait_until_no_row_waits().await;
    cluster.nodes[0].signal(Signal::TERM);
    cluster.nodes[0].wait_for_log(FLUSHING).await;
    database.insert_into("orders:a", 501..=1_000).await;
    drop(paused);
    assert_eq!(cluster.nodes[0].wait_for_exit().await.0, Some(0));
    cluster.nodes[0].start().await;
    assert_receives_all(&receiver, 1_000).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_leader_flushes_buffered_outbox_rows_to_the_webhook_before_a_leadership_transfer() {
    let database = Database::new().await;
    let receiver = Receiver::start().await;
    let arguments = [&receiver.arguments()[..], &STABLE_LEADER, &["--auto-create", "--max-messages", "1"]].concat();
    let cluster = database.cluster(3, &arguments).await;
    let paused = receiver.pause().await;
    database.insert_into("orders:a", 1..=300).await;
    database.wait_until_no_row_waits().await;
    let respond = async {
        cluster.nodes[0].wait_for_log(FLUSHING).await;
        drop(paused);
        database.insert_into("orders:a", 301..=600).await;
    };
    tokio::join!(cluster.nodes[1].admin(&["transfer-leader"]), respond);
    assert_receives_all(&receiver, 600).await;
}
