//! A fault: the disks hold thousands of small topics, and another program fills them to their watermark, the free space
//! at which publishes are refused. Removing the topics must free enough space for publishes to resume.

use serde_json::json;

use super::client::{Request, WorkloadClient};
use super::scenario::{KIB, MIB};
use super::testbed::Testbed;
use crate::support::cluster::{wait_until, with_timeout};

const REQUESTS: usize = 5;
const REQUEST_LINES: usize = 1000;
const VALUE_BYTES: usize = 1000;

const TOPICS: &str = "/topics?match=small:*";

/// How far below the watermark the free space is kept. This is a sixth of the space that the topics take.
const BELOW_WATERMARK_BYTES: u64 = MIB;

/// A log below this size has been compacted.
const COMPACTED_LOG_BYTES: u64 = 256 * KIB;

/// Creates the topics and fills the disks. Returns when publishes are refused, and no node has anything else to free.
pub(super) async fn fill_disks(testbed: &Testbed, client: &mut WorkloadClient) {
    let policy = Request::put("/policies/small:*", &json!({ "autoCreate": true }));
    with_timeout("a policy is set", client.retry_until_status(&policy, &[200, 201])).await;

    let lines = |batch: usize| {
        let line = |number| json!({ "topic": format!("small:{batch}-{number}"), "value": "x".repeat(VALUE_BYTES) });
        let lines: Vec<String> = (0..REQUEST_LINES).map(|number| line(number).to_string()).collect();
        Request::post_with_type("/messages", "application/x-ndjson", lines.join("\n"))
    };
    for batch in 0..REQUESTS {
        with_timeout("small topics", client.retry_until_status(&lines(batch), &[201])).await;
    }

    wait_until("the disks stay at their watermark", async || {
        let mut is_compacted = true;
        for (disk, node) in testbed.disks.iter().zip(&testbed.cluster.nodes) {
            let log_bytes = testbed.cluster.client.metric(node.url(), "repl_log_disk_bytes").await;
            is_compacted &= log_bytes.is_some_and(|bytes| bytes < COMPACTED_LOG_BYTES);
            disk.take_all_but(disk.size() / 8 - BELOW_WATERMARK_BYTES);
        }

        let node = client.random_node();
        let publish = Request::post("/topics/small:late", &json!({ "value": 1 }));
        (is_compacted && client.send(&node, &publish).await.ok()?.status == 507).then_some(())
    })
    .await;
}

/// Deletes the topics, or lets them expire.
pub(super) async fn clear(client: &mut WorkloadClient) {
    let expire = Request::patch(TOPICS, &json!({ "expireAfterSeconds": 1 }));
    let request = if client.rng.bool() { expire } else { Request::delete(TOPICS) };

    loop {
        let response = with_timeout("the small topics are removed", client.retry_until_status(&request, &[200])).await;
        if response.json()["more"] != true {
            break;
        }
    }
}
