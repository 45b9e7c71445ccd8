//! The findings about a node's disk and its store.

use std::time::Duration;

use super::finding::format_bytes;
use super::{Finding, FindingCode};
use crate::domain::NodeId;

const FREE_SPACE: &str = "Delete topics, lower their retention";

/// What a disk is used for, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskUse {
    pub(crate) free: u64,
    pub(crate) watermark: u64,
    /// The messages of all topics.
    pub(crate) messages: u64,
    /// The number of topics.
    pub(crate) topics: usize,
    /// What the store keeps beside the messages: rows of topics and members, idempotency keys, and the tables of segments.
    pub(crate) records: u64,
    /// Deleted messages and topics that the node can free.
    pub(crate) dead: u64,
    /// Deleted data that can't be freed yet, because a backup or a snapshot is reading its files.
    pub(crate) held: u64,
    pub(crate) log: u64,
    /// All other files, also those of other programs.
    pub(crate) other: u64,
}

impl Finding {
    pub(crate) fn disk_full(node: NodeId) -> Self {
        let text = format!("The disk of node {node} is full.");
        let advice = "Free some space: the node then continues automatically. If its own data fills it, delete topics or enlarge it.";
        Self::new(FindingCode::DiskFull, Some(node), text, advice)
    }

    pub(crate) fn disk_stalled(node: NodeId, lacks_descriptors: bool) -> Self {
        let (text, advice) = if lacks_descriptors {
            (
                format!("Node {node} has no file descriptor left to write to its disk."),
                "Raise its limit (`LimitNOFILE`, `ulimit -n`), or lower `--max-connections`.",
            )
        } else {
            (
                format!("The disk of node {node} has stopped completing writes."),
                "Check its volume: the node continues automatically when the write completes.",
            )
        };
        Self::new(FindingCode::DiskStalled, Some(node), text, advice)
    }

    pub(crate) fn disk_low(node: NodeId, disk: DiskUse) -> Self {
        let topics = disk.topics;
        let free = format_bytes(disk.free);
        let watermark = format_bytes(disk.watermark);
        let messages = format_bytes(disk.messages);
        let records = format_bytes(disk.records);
        let dead = format_bytes(disk.dead);
        let held = format_bytes(disk.held);
        let log = format_bytes(disk.log);
        let other = format_bytes(disk.other);

        let text = format!("The disk of node {node} has only {free} free.");
        let remedy = if disk.held > disk.watermark / 4 {
            format!("A backup or a snapshot holds {held} of deleted messages. Let it finish, or stop it")
        } else if disk.messages + disk.records + disk.dead < disk.watermark / 4 {
            let kept = format_bytes(disk.messages + disk.records);
            format!("Its topics hold only {kept}, and other files {other}. Remove those from the disk, or enlarge it")
        } else {
            let remedy = if disk.records > disk.messages { "Delete topics, let them expire" } else { FREE_SPACE };
            format!(
                "Messages take {messages}, the records of {topics} topics {records}, the log {log}, and other files \
                 {other}. It frees {dead} of deleted data as needed. {remedy}, or enlarge the disk"
            )
        };
        let advice =
            format!("{remedy}: publishes stop when a checkpoint would leave most voters less than {watermark}.");
        Self::new(FindingCode::DiskLow, Some(node), text, &advice)
    }

    pub(crate) fn no_room_for_snapshot(node: NodeId, bytes: u64) -> Self {
        let text = format!("Node {node} needs a snapshot of {}, and has no room for it.", format_bytes(bytes));
        let advice = format!("{FREE_SPACE}, or enlarge its disk: it then continues automatically.");
        Self::new(FindingCode::DiskLow, Some(node), text, &advice)
    }

    pub(crate) fn publishes_refused(are_voters_down: bool) -> Self {
        if are_voters_down {
            let text =
                "Publishes are refused, because some voters are down and others have nearly full disks.".to_owned();
            let advice = "Bring back the voters that are down, or free disk space. Clients retry their publishes.";
            return Self::new(FindingCode::PublishesRefused, None, text, advice);
        }

        let text = "Publishes are refused, because the disks are nearly full.".to_owned();
        let advice = format!("{FREE_SPACE}, or enlarge the disks: publishes then resume automatically.");
        Self::new(FindingCode::PublishesRefused, None, text, &advice)
    }

    pub(crate) fn total_limit(kept: u64, limit: u64) -> Self {
        let kept = format_bytes(kept);
        let limit = format_bytes(limit);
        let text = format!(
            "The topics hold {kept} of at most {limit}. Publishes that add to that are refused to users from 90 % of the \
             limit, and to backends at the limit."
        );
        Self::new(FindingCode::TotalLimit, None, text, &format!("{FREE_SPACE}, or raise `--max-total-bytes`."))
    }

    pub(crate) fn store_damaged(node: NodeId, cause: String, is_alone: bool) -> Self {
        let text = format!("Node {node} can't read some of its stored messages.");
        let advice = if is_alone {
            "No other node has them, and none can join. Put back the file or a backup, or give them up: see \
             \"Stored messages are damaged\" in the manual. Check its disk."
        } else {
            "It fetches them from another node, if one has them. Check its disk."
        };
        Self { cause: Some(cause), ..Self::new(FindingCode::StoreDamaged, Some(node), text, advice) }
    }

    pub(crate) fn topics_lost(node: NodeId, cause: String) -> Self {
        let text = format!("Node {node} has lost topics at its start, with their messages.");
        let advice = "Create them again, or restore a backup. Check its disk. A restart ends this finding.";
        Self { cause: Some(cause), ..Self::new(FindingCode::StoreDamaged, Some(node), text, advice) }
    }

    pub(crate) fn store_set_aside(node: NodeId, bytes: u64) -> Self {
        let text = format!(
            "Node {node} has replaced a store or log that was damaged or had different data, and keeps it: {}.",
            format_bytes(bytes)
        );
        let advice = "Check its disk. Then delete `*-damaged-*` in its data directory, or the node will.";
        Self::new(FindingCode::StoreSetAside, Some(node), text, advice)
    }

    pub(crate) fn unrecovered_files(node: NodeId, bytes: u64) -> Self {
        let text = format!("Node {node} keeps files that a recovery has set aside: {}.", format_bytes(bytes));
        let advice = "They may hold deleted messages, and `--erase-within` doesn't cover them. Delete `set-aside-*` in its \
                      data directory once you no longer need them.";
        Self::new(FindingCode::StoreSetAside, Some(node), text, advice)
    }

    pub(crate) fn backup_stalled(node: NodeId, ended_after: Duration) -> Self {
        let text = format!("A backup of node {node} is not being read, and keeps deleted messages on disk.");
        let advice = format!(
            "Check the program that `repl backup save` writes to. The node ends the backup after {} s at most.",
            ended_after.as_secs()
        );
        Self::new(FindingCode::BackupStalled, Some(node), text, &advice)
    }

    pub(crate) fn erase_overdue(node: NodeId, advice: &str) -> Self {
        let text = format!("Node {node} may keep deleted messages on disk for longer than `--erase-within`.");
        Self::new(FindingCode::EraseOverdue, Some(node), text, advice)
    }
}
