//! `repl cluster verify`: whether the state of all nodes is identical, and where it differs.

use reqwest::Method;
use serde_json::json;

use crate::support::cluster::{Cluster, STABLE_LEADER, wait_until};
use crate::support::differences::{NO_CHECKPOINTS, keep_store_for_a_day, tamper_with_log};

#[tokio::test]
#[ignore = "slow"]
async fn replicas_are_identical_during_writes_and_after_restarts_and_replacements() {
    // Checkpoints are taken and idempotency keys expire during the test.
    let mut cluster = Cluster::with(3, &["--checkpoint-bytes", "16KiB", "--key-max-age", "1s"]).await;
    let client = cluster.client.clone();
    client.ensure_topic_with_retention(cluster.url(0), "short", 3).await;
    client.ensure_topic(cluster.url(0), "orders").await;
    client.ensure_topic(cluster.url(0), "gone").await;
    let publishing = tokio::spawn({
        let (client, node) = (client.clone(), cluster.url(0).to_owned());
        async move {
            for number in 0..300 {
                let topic = ["short", "orders"][number % 2];
                client.publish(&node, topic, json!({ "number": number, "padding": "x".repeat(500) })).await;
            }
        }
    });
    while !publishing.is_finished() {
        let text = cluster.nodes[1].admin(&["verify"]).await;
        assert!(text.starts_with("all nodes have the same data at entry "), "{text}");
    }
    publishing.await.expect("all was published");
    let deletion = client.request(Method::DELETE, &format!("{}/topics/gone", cluster.url(0)));
    let deleted = client.send_with_retries(deletion).await;
    assert!(matches!(deleted.status, 204 | 404), "{deleted:?}");
    // Node 1 recovers from its checkpoint and log, node 2 from a snapshot, and node 0 stays.
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    cluster.nodes[2].wipe();
    cluster.nodes[1].start().await;
    cluster.nodes[2].start().await;
    cluster.wait_for_views("three voters", |view| view.voters() == 3 && view.nodes.len() == 3).await;
    for node in &cluster.nodes {
        let text = node.admin(&["verify"]).await;
        let digests: Vec<_> = text.lines().skip(1).filter_map(|line| line.split_whitespace().last()).collect();
        assert!(digests.len() == 3 && digests.iter().all(|digest| *digest == digests[0]), "{text}");
    }

    cluster.nodes[1].kill();
    wait_until("the missing node is reported", async || {
        let (code, text) = cluster.nodes[0].try_admin(&["verify"]).await;
        assert_eq!(code, Some(1), "{text}");
        text.contains("not all nodes could be compared").then_some(())
    })
    .await;
}

#[tokio::test]
async fn the_verify_command_locates_a_message_that_differs_on_one_replica() {
    // The message is changed in the log, so no checkpoint may contain it, and no retry may add it again.
    let mut cluster = Cluster::with(3, &[NO_CHECKPOINTS, ["--max-messages", "30000"], STABLE_LEADER].concat()).await;
    let client = cluster.client.clone();
    client.ensure_topic(cluster.url(0), "orders").await;
    client.ensure_topic(cluster.url(0), "billing").await;
    client.publish(cluster.url(0), "orders", json!("one")).await;
    // More than a page of digests.
    for _ in 0..21 {
        let batch = client.request(Method::POST, &format!("{}/topics/billing", cluster.url(0)));
        let batch = batch.header("content-type", "application/x-ndjson").body("{\"value\":2}\n".repeat(1_000));
        client.send(batch).await.expect(201);
    }
    client.publish(cluster.url(0), "billing", json!("three")).await;
    let tampered = cluster.follower().await;
    cluster.nodes[0].admin(&["verify"]).await;
    cluster.nodes[tampered].kill();
    tamper_with_log(&cluster.nodes[tampered], "three", "seven");
    keep_store_for_a_day(&cluster.nodes[tampered]);
    cluster.nodes[tampered].start().await;
    for node in &cluster.nodes {
        let id = cluster.id(tampered);
        let found = format!("and {id} have different data");
        // Positions count the messages of all topics.
        let place = "first in topic \"billing\", at position 21002";
        wait_until("the difference is found", async || {
            let (code, text) = node.try_admin(&["verify"]).await;
            assert_eq!(code, Some(1), "{text}");
            (text.contains(&found) && text.contains(place)).then_some(())
        })
        .await;
    }
}
