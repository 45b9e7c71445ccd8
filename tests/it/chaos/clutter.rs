//! Thousands of small topics on disks that another program fills to their watermark. Taking those topics away must be enough
//! for publishes to go on.

use serde_json::json;

use super::caller::{Call, Caller};
use super::testbed::Testbed;
use super::world::{KIB, MIB};
use crate::cluster::{wait_until, with_timeout};

const REQUESTS: usize = 5;
const REQUEST_LINES: usize = 1000;
const VALUE_BYTES: usize = 1000;

const TOPICS: &str = "/topics?match=clutter:*";

/// A sixth of what the topics take.
const BELOW_WATERMARK_BYTES: u64 = MIB;

/// A log with less has given up what it held.
const SQUEEZED_LOG_BYTES: u64 = 256 * KIB;

/// Returns when publishes are refused, and no node has anything else to free.
pub(super) async fn pile_up(testbed: &Testbed, caller: &mut Caller) {
    let policy = Call::put("/policies/clutter:*", &json!({ "autoCreate": true }));
    with_timeout("a policy is set", caller.insist(&policy, &[200, 201])).await;
    let lines = |request: usize| {
        let line = |number| json!({ "topic": format!("clutter:{request}-{number}"), "value": "x".repeat(VALUE_BYTES) });
        let lines: Vec<String> = (0..REQUEST_LINES).map(|number| line(number).to_string()).collect();
        Call::post_as("/messages", "application/x-ndjson", lines.join("\n"))
    };
    for request in 0..REQUESTS {
        with_timeout("small topics", caller.insist(&lines(request), &[201])).await;
    }
    wait_until("the disks stay at their watermark", async || {
        let mut is_squeezed = true;
        for (disk, node) in testbed.disks.iter().zip(&testbed.cluster.nodes) {
            let log_bytes = testbed.cluster.client.metric(node.url(), "repl_log_disk_bytes").await;
            is_squeezed &= log_bytes.is_some_and(|bytes| bytes < SQUEEZED_LOG_BYTES);
            disk.take_all_but(disk.size() / 8 - BELOW_WATERMARK_BYTES);
        }
        let (node, publish) = (caller.any_node(), Call::post("/topics/clutter:late", &json!({ "value": 1 })));
        (is_squeezed && caller.call(&node, &publish).await.ok()?.status == 507).then_some(())
    })
    .await;
}

/// Deletes the topics, or lets them expire.
pub(super) async fn clear(caller: &mut Caller) {
    let expire = Call::patch(TOPICS, &json!({ "expireAfterSeconds": 1 }));
    let call = if caller.rng.bool() { expire } else { Call::delete(TOPICS) };
    while with_timeout("the clutter goes", caller.insist(&call, &[200])).await.json()["more"] == true {}
}
