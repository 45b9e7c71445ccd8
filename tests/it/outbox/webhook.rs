//! The outbox beside the webhook.

use serde_json::json;

use super::{Database, finding};
use crate::cluster::wait_until;
use crate::webhook::Receiver;

#[tokio::test]
async fn rows_wait_for_a_working_webhook_but_not_for_long_for_one_that_is_down() {
    let Some(database) = Database::pooled().await else { return };
    let insert = async |topic, first, last| {
        let rows = format!("select '{topic}', to_json(generate_series({first}, {last}))");
        database.postgres.query(&format!("insert into repl_outbox (topic, value) {rows}")).await;
    };
    let receiver = Receiver::start().await;
    // A backlog for a topic that doesn't exist yet, and a burst for one that is limited by size.
    insert("orders:a", 1, 1_500).await;
    let arguments = [&receiver.arguments()[..], &["--auto-create", "--max-messages", "150"]].concat();
    let cluster = database.cluster(1, &arguments).await;
    let small = json!({ "name": "orders:b", "retention": { "maxBytes": 1000, "maxMessages": 1000 } });
    cluster.client.ensure_topic_with(cluster.url(0), &small).await;
    insert("orders:b", 1_501, 2_000).await;
    assert_eq!(receiver.wait_for(2_000).await, Vec::from_iter(1..=2_000));
    assert_eq!(finding(&cluster, "webhook_messages_lost").await, None);

    receiver.answer_with(|_| 502);
    insert("orders:a", 2_001, 3_000).await;
    database.wait_until_no_row_waits().await;
    receiver.answer_with(|_| 204);
    let lost = wait_until("a finding", async || finding(&cluster, "webhook_messages_lost").await).await;
    assert_eq!(lost["cause"], r#"their topics no longer keep them: "orders:a""#);
    assert!(receiver.wait_for(3_000).await.contains(&json!(["orders:a"])));
}
