//! The leak check: once the clients are gone and the topics are deleted, each node must return to its resource usage
//! from before the load.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::time::sleep;

use super::backup::StalledBackup;
use super::client::{Request, RequestError, WorkloadClient};
use super::scenario::{Feature, KIB, MIB};
use super::stalls::{self, Activity};
use super::testbed::Testbed;
use super::violation::Violation;
use super::{pattern_fanout, presence, topics};
use crate::support::cluster::{DEADLINE, Node, Usage, disk_bytes, with_timeout};
use crate::support::files::files_with;
use crate::support::store::holds_messages;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// An allowance for the test's own connections, and for the files of the log.
const DESCRIPTORS_SLACK: u64 = 24;

/// An allowance for caches, and for pages that the allocator keeps.
pub(super) const MEMORY_SLACK_KIB: u64 = 96 * KIB;

/// An additional allowance for each topic of the workload with [many topics](super::many_topics).
const MEMORY_SLACK_PER_TOPIC_KIB: u64 = 2;

/// How many files the Raft log keeps for followers. Each has the scenario's checkpoint size.
const LOG_FILES_KEPT: u64 = 4;

/// The least allowance for the Raft log, whose files are preallocated, and may exceed a small size.
const LOG_SLACK_KIB_MIN: u64 = 32 * KIB;

/// An allowance for one segment with the metadata of deleted topics.
const METADATA_SLACK_KIB: u64 = 16 * KIB;

/// How large the message segments may be when no topic is left.
const SEGMENTS_BYTES_MAX: u64 = MIB;

/// Like [`SEGMENTS_BYTES_MAX`], for a scenario with the Mercure hub. The hub's updates aren't deleted, and a store that
/// isn't empty may keep a whole segment of deleted data.
const SEGMENTS_BYTES_MAX_WITH_HUB: u64 = 17 * MIB;

const SET_ASIDE: &str = "store_set_aside";

/// The code of the health warning about lost webhook messages. It lasts for an hour, so it may remain at the end of a
/// scenario.
pub(super) const WEBHOOK_LOSS: &str = "webhook_messages_lost";

const FILLER_TOPIC: &str = "filler";

/// The text of the filler messages.
const FILLER_TEXT: &str = "filler of a scenario";

/// The highest usage of any node, for each resource.
pub(super) fn usage(testbed: &Testbed) -> Usage {
    let most = |one: Usage, other: Usage| Usage {
        memory_kib: one.memory_kib.max(other.memory_kib),
        descriptors: one.descriptors.max(other.descriptors),
        disk_kib: one.disk_kib.max(other.disk_kib),
    };
    testbed.cluster.nodes.iter().map(Node::usage).reduce(most).expect("a node")
}

/// Publishes to a topic that keeps everything, until the disks are full or `bytes` have been sent.
pub(super) async fn fill_topic(client: &mut WorkloadClient, bytes: u64) {
    topics::create(client, FILLER_TOPIC, None).await;
    let line = json!({ "value": format!("{FILLER_TEXT:x<50000}") }).to_string();
    let body = format!("{line}\n{line}");
    let mut requests = bytes / body.len() as u64;
    let path = format!("/topics/{FILLER_TOPIC}");
    let request = Request::post_with_type(&path, "application/x-ndjson", body);

    while requests > 0 {
        let node = client.random_node();
        match client.send(&node, &request).await.map(|response| response.status) {
            Ok(507) => break,
            Ok(503) | Err(RequestError::NotSent) => sleep(POLL_INTERVAL).await,
            // A request with an unknown outcome was most likely stored too.
            _ => requests -= 1,
        }
    }
}

pub(super) async fn delete_filler_topic(client: &mut WorkloadClient) {
    client.retry_until_status(&Request::delete(&format!("/topics/{FILLER_TOPIC}")), &[204, 404]).await;
}

/// Deletes all topics, and waits until each node is quiescent.
pub(super) async fn check(testbed: &Testbed, mut client: WorkloadClient, before: Usage) {
    let scenario = client.context.scenario.clone();
    let nodes = &testbed.cluster.nodes;
    if scenario.pattern_fanout {
        pattern_fanout::check_memory(testbed, &mut client).await;
    }

    // Fill a topic, so that every scenario has space to free.
    with_timeout("a topic is filled", fill_topic(&mut client, 2 * SEGMENTS_BYTES_MAX)).await;
    testbed.wait_until_caught_up().await;

    let mut stalled_backup = scenario.has(Feature::StalledBackup).then(|| StalledBackup::start(&nodes[0]));
    with_timeout("the rooms are deleted", presence::delete_rooms(&mut client)).await;
    let delete_all = Request::delete("/topics?match=**");
    loop {
        let response = with_timeout("all topics are deleted", client.retry_until_status(&delete_all, &[200])).await;
        if response.json()["more"] != true {
            break;
        }
    }

    // Only a checkpoint frees space.
    let checkpoint_due = Instant::now() + scenario.checkpoint_interval;
    let mut least_stored = u64::MAX;
    loop {
        let stored = nodes.iter().map(segments_bytes).max().expect("a node");
        let is_space_freed = stored <= segments_bytes_max(testbed);
        testbed.progress.set_pending(Activity::Space, !is_space_freed && checkpoint_due < Instant::now());
        if stored < least_stored {
            least_stored = stored;
            testbed.progress.record_progress(Activity::Space);
        }
        stalled_backup.take_if(|_| is_space_freed || testbed.progress.is_stalled(Activity::Space));

        let mut violations = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            let leftover = leftover(testbed, &mut client, node, before).await;
            violations.extend(leftover.map(|what| Violation::NotQuiescent { node: index, what }));
        }
        if violations.is_empty() || checkpoint_due + DEADLINE < Instant::now() {
            for violation in violations {
                testbed.recorder.report(violation);
            }
            break;
        }
        sleep(POLL_INTERVAL).await;
    }

    testbed.progress.set_pending(Activity::Space, false);

    // If a node has kept a damaged store for inspection, a health warning must report that.
    for node in (0..nodes.len()).filter(|node| set_aside_bytes(&nodes[*node]) > 0) {
        let findings = stalls::findings(&mut client, nodes[node].url()).await;
        if findings.is_some_and(|codes| !codes.contains(SET_ASIDE)) && set_aside_bytes(&nodes[node]) > 0 {
            testbed.recorder.report(Violation::UnreportedSetAsideStore { node });
        }
    }
    testbed.recorder.log(format_args!("quiescent: {:?}, before the load: {before:?}", usage(testbed)));
}

/// Describes a resource that the node hasn't released, or a health warning that it still reports, if there is one.
async fn leftover(testbed: &Testbed, client: &mut WorkloadClient, node: &Node, before: Usage) -> Option<String> {
    let now = node.usage();
    // Messages and stores that were set aside have their own checks.
    let other_disk_kib = now.disk_kib.saturating_sub((segments_bytes(node) + set_aside_bytes(node)) / KIB);
    let memory_slack_kib = MEMORY_SLACK_KIB + MEMORY_SLACK_PER_TOPIC_KIB * testbed.scenario.extra_topics as u64;
    let log_slack_kib = (LOG_FILES_KEPT * testbed.scenario.checkpoint_bytes / KIB).max(LOG_SLACK_KIB_MIN);
    let limits = [
        ("descriptors", now.descriptors, before.descriptors + DESCRIPTORS_SLACK),
        ("KiB of memory", now.memory_kib, before.memory_kib + memory_slack_kib),
        ("KiB of disk", other_disk_kib, before.disk_kib + log_slack_kib + METADATA_SLACK_KIB),
        ("bytes of segments", segments_bytes(node), segments_bytes_max(testbed)),
    ];
    if let Some((what, used, limit)) = limits.into_iter().find(|(_, used, limit)| used > limit) {
        return Some(format!("{used} {what}, more than {limit}"));
    }

    for gauge in ["repl_http_streams", "repl_presence_members", "repl_slow_subscribers", "repl_fanout_kept_bytes"] {
        let value = testbed.cluster.client.metric(node.url(), &format!("{gauge} ")).await;
        if value != Some(0) {
            return Some(format!("{gauge} is {value:?}"));
        }
    }

    if testbed.scenario.erase_within.is_some()
        && let Some(file) = files_with(&node.data_dir(), FILLER_TEXT).first()
    {
        return Some(format!("deleted messages in {}", file.display()));
    }

    let findings = stalls::findings(client, node.url()).await;
    let has_set_aside = testbed.cluster.nodes.iter().any(|node| set_aside_bytes(node) > 0);
    let is_limit_finding = |code: &str| testbed.scenario.tiny_limits && super::limits::LASTING_FINDINGS.contains(&code);
    let is_expected =
        |code: &String| (code == SET_ASIDE && has_set_aside) || code == WEBHOOK_LOSS || is_limit_finding(code);
    if findings.as_ref().is_some_and(|codes| codes.iter().all(is_expected)) {
        return None;
    }
    Some(format!("the findings {findings:?}"))
}

fn segments_bytes_max(testbed: &Testbed) -> u64 {
    if testbed.scenario.has(Feature::Hub) { SEGMENTS_BYTES_MAX_WITH_HUB } else { SEGMENTS_BYTES_MAX }
}

/// The disk space that a node's message segments take.
fn segments_bytes(node: &Node) -> u64 {
    let files = fs::read_dir(node.data_dir().join("state/segments")).into_iter().flatten().flatten();
    let message_segments = files.filter(|file| holds_messages(&file.path()));
    message_segments.filter_map(|file| file.metadata().ok()).map(|file| file.blocks() * 512).sum()
}

/// The size of the damaged stores and logs that a node has set aside.
fn set_aside_bytes(node: &Node) -> u64 {
    let entries = fs::read_dir(node.data_dir()).expect("a directory").flatten();
    let set_aside = entries.filter(|entry| entry.file_name().to_string_lossy().contains("-damaged-"));
    set_aside.map(|entry| disk_bytes(&entry.path())).sum()
}
