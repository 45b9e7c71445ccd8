//! Rest: when the clients are gone and the topics are deleted, each node goes back to what it held before the load.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use serde_json::json;

use super::backup::StalledBackup;
use super::breach::Breach;
use super::caller::{Call, Caller, Failure};
use super::honesty::{self, Flow};
use super::scene::pass;
use super::testbed::Testbed;
use super::world::{Feature, KIB, MIB};
use super::{crowd, presence, topics};
use crate::cluster::{DEADLINE, Node, Usage, disk_bytes, with_timeout};
use crate::erasure::files_with;
use crate::storage::holds_messages;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// For the connections of the test itself, and for files of the log.
const DESCRIPTORS_SLACK: u64 = 24;

/// Caches fill, and the allocator keeps pages.
pub(super) const MEMORY_SLACK_KIB: u64 = 96 * KIB;

/// For each topic of a multitude.
const MEMORY_SLACK_PER_TOPIC_KIB: u64 = 2;

/// The log keeps two files of up to 16 MiB here, and the store tolerates dead rows of topics of the size of a segment.
const DISK_SLACK_KIB: u64 = 48 * KIB;

/// What segments of messages may hold when no topic is left.
const SEGMENTS_BYTES_MAX: u64 = MIB;

/// The updates of the hub stay. Beside living rows, the store tolerates dead ones of the size of a segment.
const SEGMENTS_BYTES_MAX_WITH_HUB: u64 = 17 * MIB;

const SET_ASIDE: &str = "store_set_aside";

/// It lasts for an hour.
pub(super) const WEBHOOK_LOSS: &str = "webhook_messages_lost";

const HOARD: &str = "hoard";

/// The text of its messages.
const HOARDED: &str = "hoarded by a world";

/// The most that any node uses.
pub(super) fn usage(testbed: &Testbed) -> Usage {
    let most = |one: Usage, other: Usage| Usage {
        memory_kib: one.memory_kib.max(other.memory_kib),
        descriptors: one.descriptors.max(other.descriptors),
        disk_kib: one.disk_kib.max(other.disk_kib),
    };
    testbed.cluster.nodes.iter().map(Node::usage).reduce(most).expect("a node")
}

/// Publishes to a topic that keeps everything, until there is no room or it has sent so many bytes.
pub(super) async fn hoard(caller: &mut Caller, bytes: u64) {
    topics::create(caller, HOARD, None).await;
    let line = json!({ "value": format!("{HOARDED:x<50000}") }).to_string();
    let body = format!("{line}\n{line}");
    let (mut requests, path) = (bytes / body.len() as u64, format!("/topics/{HOARD}"));
    let call = Call::post_as(&path, "application/x-ndjson", body);
    while requests > 0 {
        let node = caller.any_node();
        match caller.call(&node, &call).await.map(|response| response.status) {
            Ok(507) => break,
            Ok(503) | Err(Failure::NotSent) => pass(POLL_INTERVAL).await,
            // An unknown outcome is most likely stored, too.
            _ => requests -= 1,
        }
    }
}

pub(super) async fn delete_hoard(caller: &mut Caller) {
    caller.insist(&Call::delete(&format!("/topics/{HOARD}")), &[204, 404]).await;
}

/// Deletes all topics, and waits until each node is at rest.
pub(super) async fn check(testbed: &Testbed, mut caller: Caller, before: Usage) {
    let (world, nodes) = (caller.scene.world.clone(), &testbed.cluster.nodes);
    if world.crowd {
        crowd::check_rest(testbed, &mut caller).await;
    }
    // So that every world has space to free.
    with_timeout("a hoard", hoard(&mut caller, 2 * SEGMENTS_BYTES_MAX)).await;
    testbed.wait_until_level().await;
    let mut stalled_backup = world.has(Feature::StalledBackup).then(|| StalledBackup::start(&nodes[0]));
    with_timeout("the rooms are deleted", presence::delete_rooms(&mut caller)).await;
    let delete_all = Call::delete("/topics?match=**");
    while with_timeout("all topics are deleted", caller.insist(&delete_all, &[200])).await.json()["more"] == true {}

    // Only a checkpoint frees space.
    let checkpoint_due = Instant::now() + world.checkpoint_interval;
    let mut least_stored = u64::MAX;
    loop {
        let stored = nodes.iter().map(segments_bytes).max().expect("a node");
        testbed.flows.expect(Flow::Space, stored > segments_bytes_max(testbed) && checkpoint_due < Instant::now());
        if stored < least_stored {
            least_stored = stored;
            testbed.flows.moved(Flow::Space);
        }
        stalled_backup.take_if(|_| stored <= segments_bytes_max(testbed) || testbed.flows.stands_still(Flow::Space));
        let mut breaches = Vec::new();
        for (index, node) in nodes.iter().enumerate() {
            let unrest = unrest(testbed, &mut caller, node, before).await;
            breaches.extend(unrest.map(|what| Breach::NotAtRest { node: index, what }));
        }
        if breaches.is_empty() || checkpoint_due + DEADLINE < Instant::now() {
            breaches.into_iter().for_each(|breach| testbed.journal.breach(breach));
            break;
        }
        pass(POLL_INTERVAL).await;
    }
    testbed.flows.expect(Flow::Space, false);
    for node in (0..nodes.len()).filter(|node| set_aside_bytes(&nodes[*node]) > 0) {
        let findings = honesty::findings(&mut caller, nodes[node].url()).await;
        if findings.is_some_and(|codes| !codes.contains(SET_ASIDE)) && set_aside_bytes(&nodes[node]) > 0 {
            testbed.journal.breach(Breach::SetAsideStays { node });
        }
    }
    testbed.journal.note(format_args!("at rest: {:?}, before the load: {before:?}", usage(testbed)));
}

/// What is not at rest on a node.
async fn unrest(testbed: &Testbed, caller: &mut Caller, node: &Node, before: Usage) -> Option<String> {
    let now = node.usage();
    // Messages, and what is set aside, have rules of their own.
    let other_disk_kib = now.disk_kib.saturating_sub((segments_bytes(node) + set_aside_bytes(node)) / KIB);
    let memory_slack_kib = MEMORY_SLACK_KIB + MEMORY_SLACK_PER_TOPIC_KIB * testbed.world.multitude as u64;
    let limits = [
        ("descriptors", now.descriptors, before.descriptors + DESCRIPTORS_SLACK),
        ("KiB of memory", now.memory_kib, before.memory_kib + memory_slack_kib),
        ("KiB of disk", other_disk_kib, before.disk_kib + DISK_SLACK_KIB),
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
    if testbed.world.erase_within.is_some()
        && let Some(file) = files_with(&node.data_dir(), HOARDED).first()
    {
        return Some(format!("deleted messages in {}", file.display()));
    }
    let findings = honesty::findings(caller, node.url()).await;
    let has_set_aside = testbed.cluster.nodes.iter().any(|node| set_aside_bytes(node) > 0);
    let is_of_limit = |code: &str| testbed.world.tiny_limits && super::limits::LASTING_FINDINGS.contains(&code);
    let is_expected = |code: &String| code == SET_ASIDE && has_set_aside || code == WEBHOOK_LOSS || is_of_limit(code);
    findings.as_ref().is_none_or(|codes| !codes.iter().all(is_expected)).then(|| format!("the findings {findings:?}"))
}

fn segments_bytes_max(testbed: &Testbed) -> u64 {
    if testbed.world.has(Feature::Hub) { SEGMENTS_BYTES_MAX_WITH_HUB } else { SEGMENTS_BYTES_MAX }
}

fn segments_bytes(node: &Node) -> u64 {
    let files = fs::read_dir(node.data_dir().join("state/segments")).into_iter().flatten().flatten();
    let of_messages = files.filter(|file| holds_messages(&file.path()));
    of_messages.filter_map(|file| file.metadata().ok()).map(|file| file.blocks() * 512).sum()
}

fn set_aside_bytes(node: &Node) -> u64 {
    let entries = fs::read_dir(node.data_dir()).expect("a directory").flatten();
    let set_aside = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("state-damaged-"));
    set_aside.map(|entry| disk_bytes(&entry.path())).sum()
}
