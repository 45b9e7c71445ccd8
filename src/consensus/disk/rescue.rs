//! Salvages as much as possible from a damaged log and store, for `repl recover`.
//!
//! A rescue keeps the checkpoint and the entries that follow it, up to the first one that can't be read. It never skips
//! an entry, since that would leave holes in topics which no reader could notice. Files that it can't use are set
//! aside.
//!
//! [Planning](Rescue::plan) changes nothing. Each later step leaves a directory from which a new rescue gets the same
//! data.

use std::fs;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use openraft::EntryPayload;

use super::new_cluster::{NewClusterError, RecoveryPoint, append_sole_member, io_error};
use super::replica::StoreMetadata;
use super::snapshot::SnapshotError;
use super::{checkpoint, loading, recovery};
use crate::consensus::codec;
use crate::consensus::types::{LogId, Membership, RaftEntry, RaftNode};
use crate::domain::{LogIndex, NodeId, Timestamp};
use crate::state::{self, Machine, RowCounts, Salvage, UnindexedTopics};
use crate::storage::{self, DataDir, Log, LogOptions, SalvagedLog, SalvagedStore, Store, StoreError};

/// Data that a damaged data directory once had, or may have had, and that `repl recover` can't keep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryDataLoss {
    /// The state before the entry `before` is lost. The kept entries are applied to an empty state.
    Checkpoint { before: u64 },
    /// The checkpoint has lost this many metadata rows of each kind.
    Rows { topics: u64, revocations: u64, policies: u64 },
    /// Some messages of the checkpoint are lost, but their topics are kept.
    Messages,
    /// The log entries in this range are lost, because the first of them can't be used.
    Entries(Range<u64>),
    /// A part of the log is damaged or missing, and it is unknown what that part held.
    Unknown,
}

/// A plan that says which data of a data directory can be kept. Its methods may do blocking I/O.
#[derive(Debug)]
pub(crate) struct Rescue {
    log: SalvagedLog,
    checkpoint: Option<Checkpoint>,
    /// The indexes of the entries to keep.
    kept: Range<u64>,
    /// Whether there is a store that can't serve as the checkpoint, but may still hold data. Such a store is set aside.
    has_unusable_store: bool,
    /// The id of the last entry that is kept. `time` and `membership` are also as of that entry.
    last_kept_id: Option<LogId>,
    time: Timestamp,
    membership: Membership,
}

/// A store that is readable enough for `repl recover` to use it as the checkpoint.
#[derive(Debug)]
struct Checkpoint {
    store: Store,
    applied: LogId,
    metadata: StoreMetadata,
    row_counts: RowCounts,
    lacks_segments: bool,
    /// The intact part of the state, if the store is damaged.
    salvaged_state: Option<Machine>,
}

impl Rescue {
    /// Determines which data can be kept, by reading the whole log and the whole store.
    ///
    /// # Errors
    /// A file is inaccessible, or another release has written it. Damage is no error.
    pub(crate) fn plan(dir: &DataDir) -> Result<Self, NewClusterError> {
        let log = SalvagedLog::read(&dir.log_dir())?;
        let (checkpoint, has_unusable_store) = match Checkpoint::read(&dir.state_dir()) {
            Ok(Some(checkpoint)) if checkpoint.has_less_data_than_log_replay(&log) => (None, true),
            Ok(Some(checkpoint)) => (Some(checkpoint), false),
            Ok(None) => (None, !Store::is_blank(&dir.state_dir()) && !log.is_complete_from(0)),
            Err(SnapshotError::Store(StoreError::Damaged { .. }) | SnapshotError::Rows(_)) => (None, true),
            Err(error) => return Err(error.into()),
        };

        let kept = match &checkpoint {
            Some(checkpoint) => log.readable_range_from(checkpoint.applied.index + 1),
            None if log.purged().is_none() && !log.readable_range_from(0).is_empty() => log.readable_range_from(0),
            None => log.longest_readable_range(),
        };

        let base = checkpoint.as_ref();
        let mut rescue = Self {
            last_kept_id: base.map(|base| base.applied),
            time: base.map(|base| base.row_counts.time).unwrap_or_default(),
            membership: base.map(|base| base.metadata.membership.membership().clone()).unwrap_or_default(),
            log,
            checkpoint,
            kept,
            has_unusable_store,
        };
        rescue.scan_entries_to_keep()?;
        Ok(rescue)
    }

    /// The last entry that `repl recover` keeps, or `None` if it can keep nothing.
    pub(crate) fn recovery_point(&self) -> Option<RecoveryPoint> {
        self.last_kept_id.map(|last| RecoveryPoint { entry: LogIndex::new(last.index), time: self.time })
    }

    pub(crate) fn losses(&self) -> Vec<RecoveryDataLoss> {
        let Self { log, kept, .. } = self;
        let mut losses = match &self.checkpoint {
            Some(checkpoint) => checkpoint.losses(),
            None if kept.start > 0 => vec![RecoveryDataLoss::Checkpoint { before: kept.start }],
            None => Vec::new(),
        };

        if kept.end < log.next_index() {
            losses.push(RecoveryDataLoss::Entries(kept.end..log.next_index()));
        } else if !log.is_complete_from(kept.start) {
            losses.push(RecoveryDataLoss::Unknown);
        }
        losses
    }

    /// The id under which the node continues: its own if that is known and was not removed, or else that of a voter.
    pub(crate) fn node_id(&self, own: Option<NodeId>) -> Option<NodeId> {
        own.filter(|own| self.membership.get_node(own).is_some()).or_else(|| self.membership.voter_ids().min()).or(own)
    }

    /// Executes the plan, which leaves a log and a store with which `node` starts as the only member. The directory
    /// `set_aside_dir` is created only if files have to be set aside.
    pub(crate) fn execute(mut self, dir: &DataDir, node: NodeId, set_aside_dir: &Path) -> Result<(), NewClusterError> {
        self.prepare_store(&dir.state_dir(), set_aside_dir)?;
        let log = match self.open_intact_log(&dir.log_dir())? {
            Some(log) => log,
            None => self.rewrite_log(&dir.log_dir(), &set_aside_dir.join("log"))?,
        };
        log.fail_on_full_disk();

        let last = LogId { index: log.state().next.get() - 1, ..self.last_kept_id.unwrap_or_else(first_log_id) };
        // The new membership omits the node's old address. This directory may be a copy, and if the original node were
        // called there, it would detect a second cluster and reject writes.
        append_sole_member(&log, last, node, RaftNode::default())
    }

    fn scan_entries_to_keep(&mut self) -> Result<(), NewClusterError> {
        for (index, payload) in self.kept.clone().zip(self.log.payloads(self.kept.clone())) {
            let entry = codec::decode_entry(index, &payload?)?;
            // Terms never decrease within a log. An entry with an earlier term is an uncommitted leftover whose
            // truncation was lost, so the usable log ends here.
            if Some(entry.log_id) < self.last_kept_id {
                self.kept.end = index;
                break;
            }

            self.last_kept_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Membership(membership) => self.membership = membership,
                EntryPayload::Normal(proposal) => {
                    self.time = self.time.max(state::Entry::decode(&proposal.0).map_err(io_error)?.time);
                }
                EntryPayload::Blank => {}
            }
        }
        Ok(())
    }

    fn prepare_store(&mut self, dir: &Path, set_aside_dir: &Path) -> Result<(), NewClusterError> {
        if self.has_unusable_store {
            set_store_aside(dir, set_aside_dir)?;
        }

        let Some(Checkpoint { store, applied, metadata, salvaged_state, .. }) = &mut self.checkpoint else {
            return Ok(());
        };
        // Preserve the original files, since the store will delete the messages of lost topics, and any segments that
        // an outdated manifest doesn't list.
        if salvaged_state.is_some() || self.log.purged().is_some_and(|(upto, _)| upto.get() > applied.index) {
            storage::link_into(dir, set_aside_dir)?;
        }

        if let Some(machine) = salvaged_state {
            store.commit(checkpoint::changes(&machine.begin_checkpoint().expect("it is the first"), metadata))?;
        }
        Ok(())
    }

    /// Opens the log if it is undamaged, and has exactly the kept entries after the checkpoint.
    fn open_intact_log(&self, dir: &Path) -> Result<Option<Log>, NewClusterError> {
        let first = self.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.applied.index + 1);
        let fits = self.last_kept_id.is_some()
            && self.kept == (first..self.log.next_index())
            && self.log.purged().is_none_or(|(upto, _)| upto.get() < first);
        if !fits {
            return Ok(None);
        }

        match Log::open(dir, LogOptions::default()) {
            Err(error) if error.is_damage() => Ok(None),
            opened => Ok(Some(opened?)),
        }
    }

    /// Writes a new log with the kept entries. Without a checkpoint, the entries are renumbered so that the log begins
    /// at index zero.
    fn rewrite_log(&self, dir: &Path, set_aside_dir: &Path) -> Result<Log, NewClusterError> {
        let mut payloads: Vec<Bytes> = self.log.payloads(self.kept.clone()).collect::<Result<_, _>>()?;
        let purged = self.checkpoint.as_ref().map(|checkpoint| recovery::encode_purge_point(checkpoint.applied));
        if purged.is_none() && !self.kept.contains(&0) {
            let blank = RaftEntry { log_id: first_log_id(), payload: EntryPayload::Blank };
            payloads.insert(0, codec::encode_entry(&blank));
        }

        self.log.rewrite(purged, payloads, set_aside_dir)?;
        Ok(Log::open(dir, LogOptions::default())?)
    }
}

impl Checkpoint {
    /// Reads a whole store, and salvages its intact rows if it is damaged. Returns `None` if the store is missing or
    /// empty.
    fn read(dir: &Path) -> Result<Option<Self>, SnapshotError> {
        let Some(SalvagedStore { store, lost_segments, needs_conversion }) = Store::open_for_salvage(dir)? else {
            return Ok(None);
        };
        let metadata = loading::metadata(&store)?;
        let Some(applied) = metadata.applied else { return Ok(None) };

        let mut scrubbed = 0;
        while let Some(step) = store.scrub(scrubbed)? {
            scrubbed = step.segment;
        }

        let lacks_segments = !lost_segments.is_empty() || store.unreadable_segment_error().is_some();
        let is_intact =
            || !lacks_segments && store.damage().is_none() && loading::load(&store, UnindexedTopics::default()).is_ok();

        // A store of an earlier version isn't salvaged here. The node converts it at startup, and then deals with
        // damaged messages.
        let salvaged_state =
            if needs_conversion || is_intact() { None } else { Some(loading::salvage(&store, Salvage::forced())?.0) };
        Ok(Some(Self {
            row_counts: loading::row_counts(&store)?,
            store,
            applied,
            metadata,
            lacks_segments,
            salvaged_state,
        }))
    }

    /// Whether replaying the log from its beginning keeps more data than this checkpoint. In a copy of a running node's
    /// directory, the manifest may be newer than the log, and list segments that were not copied.
    fn has_less_data_than_log_replay(&self, log: &SalvagedLog) -> bool {
        let replayable = log.readable_range_from(0);
        let is_whole_log = !replayable.is_empty() && replayable.end == log.next_index();
        self.salvaged_state.is_some()
            && (replayable.contains(&self.applied.index) || self.lacks_segments && is_whole_log)
    }

    fn losses(&self) -> Vec<RecoveryDataLoss> {
        let Some(machine) = &self.salvaged_state else { return Vec::new() };
        let kept = machine.row_counts();
        let topics = self.row_counts.topics.saturating_sub(kept.topics);
        let revocations = self.row_counts.revocations.saturating_sub(kept.revocations);
        let policies = self.row_counts.policies.saturating_sub(kept.policies);

        let mut losses = Vec::new();
        if topics + revocations + policies > 0 {
            losses.push(RecoveryDataLoss::Rows { topics, revocations, policies });
        }
        if machine.has_placeholders() {
            losses.push(RecoveryDataLoss::Messages);
        }
        losses
    }
}

/// Moves a store into `set_aside_dir`. A rename between directories could lose it in a power cut, so its files are
/// linked there, and a rename within the data directory then takes it out of use.
fn set_store_aside(dir: &Path, set_aside_dir: &Path) -> Result<(), NewClusterError> {
    if dir.is_symlink() {
        // The store is on another volume, where it stays. Only the link is at risk.
        fs::create_dir_all(set_aside_dir)?;
        fs::rename(dir, set_aside_dir.join(dir.file_name().unwrap_or_default()))?;
    } else {
        storage::link_into(dir, set_aside_dir)?;
        fs::remove_dir_all(Store::quarantine(dir)?)?;
    }
    Ok(())
}

/// Whether a store has damage. Reads all of it.
pub(super) fn is_store_damaged(dir: &Path) -> bool {
    !matches!(Checkpoint::read(dir), Ok(None | Some(Checkpoint { salvaged_state: None, .. })))
}

/// The id of the first entry of every log.
fn first_log_id() -> LogId {
    LogId { leader_id: 0.into(), index: 0 }
}
