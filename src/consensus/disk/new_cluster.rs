//! Disaster recovery: a new cluster from a backup, or from one node of a cluster that has lost its majority.
//!
//! Either way, an entry is appended to a node's log that makes it the only member, in a later term than any before. The
//! node then starts as usual, elects itself, and commits everything in its log, including entries that may not have
//! reached a majority: they may have been acknowledged. The caller gives the new cluster another id, so that nodes of
//! the old one are refused and its cursors (SSE event ids) are recognized as belonging to another history.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::mpsc;

use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use thiserror::Error;

use super::replica::StoreMetadata;
use super::snapshot::SnapshotError;
use super::{backup_origin, loading};
use crate::consensus::codec;
use crate::consensus::types::{LogId, Membership, NodeKind, RaftEntry, RaftNode, Vote};
use crate::domain::{LogIndex, NodeId, Position, Timestamp};
use crate::state::{CheckpointSummary, rows};
use crate::storage::{Log, LogError, Row, Store, StoreError};

/// No new cluster could be made.
#[derive(Debug, Error)]
pub(crate) enum NewClusterError {
    /// The key-value records of the backup or the checkpoint can't be read.
    #[error(transparent)]
    Rows(#[from] SnapshotError),
    #[error("it contains no applied entries")]
    Empty,
    #[error(transparent)]
    Log(#[from] LogError),
    /// The log could not be written, or is of another version.
    #[error("can't read or write the log")]
    Io(#[from] io::Error),
}

impl NewClusterError {
    /// Whether the file is truncated, damaged or no backup at all, so that no release can restore it.
    pub(crate) fn is_invalid_backup(&self) -> bool {
        matches!(self, Self::Rows(SnapshotError::Store(StoreError::BadExport { .. })))
    }
}

impl From<StoreError> for NewClusterError {
    fn from(error: StoreError) -> Self {
        Self::Rows(error.into())
    }
}

/// Summary of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BackupSummary {
    /// The last applied entry.
    pub(crate) entry: LogIndex,
    /// The position of the newest message.
    pub(crate) position: Position,
    /// The timestamp of the last applied entry.
    pub(crate) time: Timestamp,
    pub(crate) topics: usize,
    /// Retained messages, including those of the Mercure hub.
    pub(crate) messages: u64,
}

/// The only member of a cluster that was restored from a backup.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RestoredNode {
    /// The id of a former voter.
    pub(crate) id: NodeId,
    /// Whether the node that wrote the backup has required credentials.
    pub(crate) is_protected: bool,
}

/// The point in the old cluster's log from which a new cluster continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecoveryPoint {
    /// The index of the last entry that the new cluster inherits.
    pub(crate) entry: LogIndex,
    /// The cluster time as of the last inherited entry.
    pub(crate) time: Timestamp,
}

/// Reads and checks a whole backup. Blocks.
///
/// # Errors
/// The file is damaged, truncated, not a backup, or of another version.
pub(crate) fn inspect_backup(backup: &Path) -> Result<BackupSummary, NewClusterError> {
    Ok(validate_backup(backup, |_| {})?.0)
}

pub(super) fn validate_backup(
    backup: &Path,
    visit: impl FnMut(&Row),
) -> Result<(BackupSummary, StoreMetadata, LogId), NewClusterError> {
    let (CheckpointSummary { applied: entry, position, time, topics, messages }, checkpoint_meta) =
        loading::validate_export(backup, visit)?;
    let applied = checkpoint_meta.applied.ok_or(NewClusterError::Empty)?;
    Ok((BackupSummary { entry, position, time, topics, messages }, checkpoint_meta, applied))
}

/// Writes a backup to an empty log and an empty store. Blocks.
///
/// # Errors
/// The backup is [invalid](inspect_backup), in which case nothing was written, or the disk can't be written.
pub(crate) fn restore(
    backup: &Path,
    log: &Log,
    state_dir: &Path,
) -> Result<(BackupSummary, RestoredNode), NewClusterError> {
    let mut is_protected = false;
    let (summary, checkpoint_meta, applied) = validate_backup(backup, |(key, value)| {
        if *key == [rows::RESERVED_CONSENSUS] {
            is_protected = backup_origin::decode_label(value).is_some_and(|label| label.is_protected);
        }
    })?;
    let node = checkpoint_meta.membership.membership().voter_ids().min().ok_or(NewClusterError::Empty)?;

    Store::open(state_dir)?.import(backup)?;
    write_and_flush(|done| log.purge(LogIndex::new(applied.index), codec::encode(&applied), done))?;
    // The node's old address is dropped. A call to that address would make the original node believe that a second
    // cluster exists.
    append_sole_member(log, applied, node, RaftNode::default())?;
    Ok((summary, RestoredNode { id: node, is_protected }))
}

/// Appends an entry that makes `node` the only member to a log that ends with `last`.
pub(super) fn append_sole_member(
    log: &Log,
    last: LogId,
    node: NodeId,
    mut member: RaftNode,
) -> Result<(), NewClusterError> {
    member.kind = NodeKind::Voter;
    let vote: Option<Vote> = log.state().vote.map(|bytes| codec::decode(&bytes)).transpose().map_err(io_error)?;
    let term = vote.map_or(0, |vote| vote.leader_id.term).max(*last.leader_id) + 1;

    let sole_member = Membership::new(vec![[node].into()], BTreeMap::from([(node, member)])).map_err(io_error)?;
    let log_id = LogId { leader_id: term.into(), index: last.index + 1 };
    let entry = RaftEntry::new(log_id, EntryPayload::Membership(sole_member));

    log.append(vec![(LogIndex::new(log_id.index), codec::encode_entry(&entry))], |_| {});
    // Flushing the vote also flushes the entry, which was queued before it.
    write_and_flush(|done| log.save_vote(codec::encode(&Vote::new(term, node)), done))
}

/// Queues a write to the log and blocks until it is on disk.
fn write_and_flush(enqueue_write: impl FnOnce(Box<dyn FnOnce(io::Result<()>) + Send>)) -> Result<(), NewClusterError> {
    let (done, wait) = mpsc::channel();
    enqueue_write(Box::new(move |result| {
        let _ = done.send(result);
    }));
    Ok(wait.recv().unwrap_or_else(|_| Err(io::Error::other("the log has stopped")))?)
}

pub(super) fn io_error(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> NewClusterError {
    io::Error::other(error).into()
}
