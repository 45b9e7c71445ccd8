//! What becomes of a row.

use serde_json::{Value, json};

use super::{Database, finding, wait_for_orders, wait_until_resolved};
use crate::support::cluster::{Subscriber, wait_until};

/// The columns `topic`, `value`, `type` and `headers`, and how the reason starts.
const REFUSED: [(&str, &str); 13] = [
    ("'app:missing', '1', null, null", "topic-not-found: the topic doesn't exist"),
    ("'app:ended', '2', null, null", "topic-ended:"),
    ("'app:small', to_json(repeat('x', 2000)), null, null", "too-large: the topic keeps at most 1000 bytes"),
    ("'other', '1', null, null", "forbidden:"),
    ("'..', '1', null, null", "invalid-topic-name:"),
    ("'orders', '1', 'error', null", "invalid-body: `open` and `error` are reserved"),
    ("'orders', '1', e'a\\nb', null", "invalid-body: a type must not"),
    ("'orders', '1', null, '{\"a\": 1}'", "invalid-body: headers must be"),
    ("'orders', '1', null, '[]'", "invalid-body: headers must be"),
    ("'orders', (repeat('[', 65) || repeat(']', 65))::json, null, null", "invalid-body: the value is nested deeper"),
    ("'inbox:ada', '1', null, '{\"repl.sender\": \"bob\"}'", "invalid-body: on this topic only the broker"),
    ("'orders', to_json(repeat('x', 65536)), null, null", "too-large: the row has 65544 bytes"),
    ("'orders', '1', repeat('x', 20000000), null", "too-large: the row has 20000007 bytes"),
];

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_refused_row_stays_in_the_outbox_table_with_its_reason_and_blocks_no_other_row() {
    let database = Database::new().await;
    let postgres = &database.postgres;
    postgres.query("alter table repl_outbox drop constraint repl_outbox_value_check").await;
    let mut cluster = database.cluster(1, &["--inboxes", "--outbox-publish", "orders,app:*,inbox:*"]).await;
    let (client, node) = (cluster.client.clone(), cluster.url(0).to_owned());
    client.ensure_topic(&node, "orders").await;
    client.ensure_topic(&node, "app:ended").await;
    client.ensure_topic_with(&node, &json!({ "name": "app:small", "retention": { "maxBytes": 1000 } })).await;

    let rows = (1..).zip(REFUSED).map(|(number, (row, _))| format!("({row}), ('orders', '{number}', null, 'null')"));
    let sql = format!(
        r#"insert into repl_outbox (topic, value, "end") values ('app:ended', '1', true), ('inbox:bob', '1', true);
        insert into repl_outbox (topic, value, type, headers) values {}"#,
        rows.collect::<Vec<_>>().join(",")
    );
    postgres.query(&sql).await;
    wait_for_orders(&cluster, 0, REFUSED.len() as u64).await;
    database.wait_until_no_row_waits().await;
    let reasons = postgres.query("select refused from repl_outbox order by id").await;
    assert_eq!(reasons.len(), REFUSED.len(), "{reasons:?}");
    for (reason, (row, expected)) in reasons.iter().zip(REFUSED) {
        assert!(reason.starts_with(expected), "{row}: {reason}");
    }
    let is_counted = |finding: &Value| finding["text"] == "The outbox has 13 refused rows.";
    wait_until("a finding", async || finding(&cluster, "outbox_rows_refused").await.filter(is_counted)).await;
    for (name, count) in [("refused_rows", 13), ("refused_total", 13), ("published_total", 15)] {
        let name = format!("repl_outbox_{name}");
        wait_until(&name, async || client.metric(&node, &name).await.filter(|value| *value == count)).await;
    }

    // The last batch has a refusal. A restart must not undo the reset of its row.
    postgres.query("delete from repl_outbox; insert into repl_outbox (topic, value) values ('app:new', '1')").await;
    database.wait_until_no_row_waits().await;
    let is_counted = |finding: &Value| finding["text"] == "The outbox has 1 refused row.";
    wait_until("a finding", async || finding(&cluster, "outbox_rows_refused").await.filter(is_counted)).await;
    client.ensure_topic(&node, "app:new").await;
    cluster.nodes[0].kill();
    postgres.query("update repl_outbox set refused = null").await;
    cluster.nodes[0].start().await;
    database.wait_until_no_row_waits().await;
    assert_eq!(client.messages(&node, "app:new").await.expect("messages").len(), 1);
    wait_until_resolved(&cluster, "outbox_rows_refused").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_diagnosis_reports_that_the_last_outbox_row_was_rejected_or_that_rows_are_waiting() {
    let mut database = Database::new().await;
    let cluster = database.cluster(1, &[]).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    for topic in ["late", "early"] {
        client.ensure_topic(node, topic).await;
    }
    let _stream = Subscriber::live(client, node, "/sse?match=*&as=ada").await;
    let expect = async |topic: &str, start: &str, part: &str| {
        wait_until(&format!("{topic}: {start} … {part}"), async || {
            let report = client.get(node, &format!("/users/ada?topic={topic}")).await.json();
            report["verdict"]["text"].as_str().filter(|text| text.starts_with(start) && text.contains(part)).map(drop)
        })
        .await;
    };
    let rows =
        "('late', '1', null), ('late', '2', '[]'), ('early', '1', '[]'), ('early', '2', null), ('missing', '1', null)";
    database.postgres.query(&format!("insert into repl_outbox (topic, value, headers) values {rows}")).await;
    let refused = "Not sent: node 1 rejected the last row of the outbox for";
    expect("late", refused, "headers must be an object whose values are strings\" in row 2").await;
    expect("missing", refused, "topic-not-found").await;
    expect("early", "Sent", "wrote it").await;

    database.postgres.kill();
    expect("early", "Unknown: the outbox fails", "wrote it").await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn rows_become_messages_unchanged_however_large_the_backlog() {
    let database = Database::empty().await;
    database.postgres.query("create role shop").await;
    database.create_tables(&["--outbox-table", "app.Outbox", "--app-role", "shop"]).await;
    let sql = r#"set role shop;
        insert into app."Outbox" (topic, value, type, headers) values ('zoë', '{"b": 1.0, "a": "é"}', 'paid', '{"by": "ada"}') returning *;
        insert into app."Outbox" (topic, value) select 'large', to_json(repeat('x', 60000)) from generate_series(1, 80);
        insert into app."Outbox" (topic, value) select 'orders', to_json(number) from generate_series(1, 2500) as number"#;
    database.postgres.query(sql).await;
    // Full batches follow each other without a pause.
    let arguments = ["--auto-create", "--max-messages", "2500", "--outbox-table", "app.Outbox", "--outbox-poll", "1h"];
    let cluster = database.cluster(1, &arguments).await;
    wait_for_orders(&cluster, 0, 2_500).await;
    assert_eq!(cluster.client.get(cluster.url(0), "/topics/large").await.json()["nextSeq"], 81);
    let page = cluster.client.get(cluster.url(0), "/topics/zoë/messages").await.text;
    for part in [r#""value":{"b":1.0,"a":"é"}"#, r#""type":"paid""#, r#""headers":{"by":"ada"}"#] {
        assert!(page.contains(part), "{page}");
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL and PgBouncer"]
async fn a_final_message_is_rejected_while_an_earlier_row_of_its_topic_is_rejected() {
    let database = Database::pooled().await;
    let postgres = &database.postgres;
    let cluster = database.cluster(1, &["--auto-create"]).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.ensure_topic_with(node, &json!({ "name": "small", "retention": { "maxBytes": 1000 } })).await;
    let insert = async |rows: &str| {
        postgres.query(&format!(r#"insert into repl_outbox (topic, value, "end") values {rows}"#)).await;
        database.wait_until_no_row_waits().await;
    };
    // Refused by the leader, by the state, and in an earlier batch.
    insert(
        "('orders', to_json(repeat('x', 65533)), false), ('small', to_json(repeat('x', 2000)), false),
        ('later', to_json(repeat('x', 65533)), false), ('orders', '2', true), ('small', '2', true), ('whole', '1', true)",
    )
    .await;
    insert("('later', '2', true)").await;
    let refused = postgres.query("select split_part(refused, ':', 1) from repl_outbox order by id").await;
    assert_eq!(refused, [["too-large"; 3], ["incomplete"; 3]].concat());

    postgres.query(r#"update repl_outbox set refused = null, value = case when "end" then value else '1' end"#).await;
    database.wait_until_no_row_waits().await;
    wait_for_orders(&cluster, 0, 2).await;
    for (topic, count) in [("orders", 2), ("small", 2), ("later", 2), ("whole", 1)] {
        let info = client.get(node, &format!("/topics/{topic}")).await.json();
        assert_eq!((&info["ended"], &info["nextSeq"]), (&json!(true), &json!(count + 1)), "{info}");
    }
}
