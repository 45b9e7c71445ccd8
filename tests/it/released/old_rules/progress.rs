//! The webhook and the outbox continue where 0.9.0 was killed.

use std::fs;

use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::recording::Recording;
use crate::support::cluster::{Postgres, Receiver, wait_until};

const RECORDINGS: [&str; 2] = ["format-9-progress-in-log", "format-9-progress-in-checkpoint"];

/// The outbox as 0.9.0 left it, and a new row. 0.9.0 had processed the first four, but could not record that in the
/// table. It had refused the second, whose topic it created only afterwards.
const ROWS: &str = "insert into repl_outbox (key, topic, value) values
    ('00000000-0000-4000-8000-000000000001', 'invoices', '1'),
    ('00000000-0000-4000-8000-000000000002', 'missing', '2'),
    ('00000000-0000-4000-8000-000000000003', 'invoices', '3'),
    ('00000000-0000-4000-8000-000000000004', 'invoices', '4'),
    ('00000000-0000-4000-8000-000000000005', 'invoices', '5')";

/// The receiver had acknowledged the first three of five messages.
#[tokio::test]
async fn the_webhook_continues_after_the_last_acknowledged_message() {
    for name in RECORDINGS {
        let receiver = Receiver::start().await;
        let mut recording = Recording::open(name, &receiver.arguments());
        recording.check().await;

        let cluster = &recording.cluster;
        cluster.client.publish(cluster.url(0), "orders:1", json!(6)).await;
        let mut values = receiver.wait_for(6).await;
        // A restart may repeat the last request.
        values.sort_by_key(Value::as_u64);
        values.dedup();
        assert_eq!(values, [4, 5, 6], "{name}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_outbox_does_not_process_the_rows_of_its_last_batch_again() {
    for name in RECORDINGS {
        let postgres = Postgres::new().await;
        postgres.create_outbox_tables("postgres", &[]).await;
        postgres.query(ROWS).await;
        let url_file = NamedTempFile::new().expect("a temporary file");
        fs::write(&url_file, postgres.admin_url()).expect("written");

        // Idempotency keys would hide a row that is published twice, so a topic remembers only one.
        let arguments = ["--outbox-url-file", url_file.path().to_str().expect("UTF-8"), "--key-max-count", "1"];
        let mut recording = Recording::open(name, &arguments);
        recording.start().await;
        let waiting = "select id from repl_outbox where refused is null";
        wait_until("no row waits", async || postgres.query(waiting).await.is_empty().then_some(())).await;

        let cluster = &recording.cluster;
        let messages = cluster.client.messages(cluster.url(0), "invoices").await.expect("a topic");
        assert_eq!(Vec::from_iter(messages.into_iter().map(|message| message.value)), [1, 3, 4, 5], "{name}");
        assert_eq!(postgres.query("select id from repl_outbox").await, ["2"], "{name}: the refused rows");
    }
}
