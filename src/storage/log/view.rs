//! The state of a log after a sequence of records.

use std::collections::VecDeque;

use bytes::Bytes;

use super::record::Record;
use crate::domain::LogIndex;

/// The state of a log, without its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// The index of the oldest entry, or `next` if there is none.
    pub first: LogIndex,
    /// The index that the next entry will get.
    pub next: LogIndex,
    /// The last purged index, and the `log_id` that was passed to [`Log::purge`](super::Log::purge).
    pub purged: Option<(LogIndex, Bytes)>,
    pub vote: Option<Bytes>,
    pub committed: Option<Bytes>,
}

impl LogState {
    /// Whether nothing was ever written to the log.
    pub(crate) fn is_blank(&self) -> bool {
        *self == Self::default()
    }

    /// The index of the newest entry.
    #[must_use]
    pub fn last(&self) -> Option<LogIndex> {
        (self.first < self.next).then(|| LogIndex::new(self.next.get() - 1))
    }

    /// Returns the reason why `record` can't be appended, if there is one. An empty log that was never purged may begin
    /// at any index. After that, indexes must be consecutive.
    pub(super) fn validation_error(&self, record: &Record) -> Option<&'static str> {
        match record {
            Record::Entry { index, .. } => {
                let may_start_anywhere = self.first == self.next && self.purged.is_none();
                if *index == self.next || may_start_anywhere {
                    None
                } else {
                    Some("an entry that doesn't follow the previous one")
                }
            }
            Record::Truncate { from } => {
                let purged = self.purged.as_ref().is_some_and(|(upto, _)| from <= upto);
                purged.then_some("a truncation of purged entries")
            }
            Record::Vote(_) | Record::Committed(_) | Record::Purge { .. } => None,
        }
    }

    /// The records that recreate this state, without the entries.
    pub(super) fn records(&self) -> Vec<Record> {
        let purge = self.purged.clone().map(|(upto, log_id)| Record::Purge { upto, log_id });
        let vote = self.vote.clone().map(Record::Vote);
        let committed = self.committed.clone().map(Record::Committed);
        [purge, vote, committed].into_iter().flatten().collect()
    }
}

/// The state of a log, with an item of type `E` for each of the newest entries. An open log has two views. One covers
/// all *queued* records, and its items are the newest payloads. The other covers all *written* records, and its items
/// are the entries' locations on disk. Recovery builds the written view from the segments.
#[derive(Debug)]
pub(super) struct LogView<E> {
    pub(super) state: LogState,
    /// The cached payloads or the disk locations of the newest entries, in index order. Older entries may be absent.
    pub(super) entries: VecDeque<E>,
}

impl<E> LogView<E> {
    pub(super) fn new(state: LogState) -> Self {
        Self { state, entries: VecDeque::new() }
    }

    /// The log index of the oldest entry in `entries`, or of the next entry if `entries` is empty.
    pub(super) fn first_index(&self) -> LogIndex {
        LogIndex::new(self.state.next.get() - self.entries.len() as u64)
    }

    pub(super) fn get(&self, index: LogIndex) -> Option<&E> {
        let slot = index.get().checked_sub(self.first_index().get())?;
        self.entries.get(usize::try_from(slot).ok()?)
    }

    /// Updates the view with a [valid](LogState::validation_error) log record. If the record is an entry, `to_item`
    /// turns its payload into the value that the view keeps.
    pub(super) fn apply(&mut self, record: &Record, to_item: impl FnOnce(&Bytes) -> E) {
        match record {
            Record::Entry { index, payload } => {
                if self.state.first == self.state.next {
                    self.state.first = *index;
                }
                self.state.next = index.next();
                self.entries.push_back(to_item(payload));
            }
            Record::Vote(vote) => self.state.vote = Some(vote.clone()),
            Record::Committed(id) => self.state.committed = Some(id.clone()),
            Record::Truncate { from } => self.truncate(*from),
            Record::Purge { upto, log_id } => self.purge(*upto, log_id),
        }
    }

    fn truncate(&mut self, from: LogIndex) {
        let from = from.max(self.state.first);
        if from < self.state.next {
            let kept = from.get().saturating_sub(self.first_index().get());
            self.entries.truncate(usize::try_from(kept).expect("not more than the number of entries"));
            self.state.next = from;
        }
    }

    fn purge(&mut self, upto: LogIndex, log_id: &Bytes) {
        if self.state.purged.as_ref().is_some_and(|(purged, _)| upto <= *purged) {
            return;
        }

        self.state.purged = Some((upto, log_id.clone()));
        self.state.first = self.state.first.max(upto.next());

        // A snapshot may be ahead of the log: then the log continues after it.
        if self.state.next < self.state.first {
            self.state.next = self.state.first;
            self.entries.clear();
        }
        while self.first_index() < self.state.first {
            self.entries.pop_front();
        }
    }
}

/// An entry in memory.
#[derive(Debug)]
pub(super) struct CachedEntry {
    pub(super) payload: Bytes,
    /// The sequence number of the entry's record, counted since the log was opened. Unlike a log index, it is not
    /// reused after a truncation, so comparing it with the number of synced records shows whether this entry is
    /// durable.
    record_number: u64,
    /// The running total of payload bytes, up to and including this entry.
    cumulative_bytes: u64,
}

/// The log as callers see it, including records that are not written yet. Caches the newest payloads.
pub(super) type TailCache = LogView<CachedEntry>;

impl TailCache {
    pub(super) fn apply_and_cache(&mut self, record: &Record, record_number: u64) {
        let before = self.entries.back().map_or(0, |entry| entry.cumulative_bytes);
        self.apply(record, |payload| CachedEntry {
            payload: payload.clone(),
            record_number,
            cumulative_bytes: before + payload.len() as u64,
        });
    }

    /// The total size of the cached payloads.
    pub(super) fn cached_bytes(&self) -> u64 {
        match (self.entries.front(), self.entries.back()) {
            (Some(front), Some(back)) => back.cumulative_bytes - front.cumulative_bytes + front.payload.len() as u64,
            _ => 0,
        }
    }

    /// Evicts the oldest payloads until at most `limit_bytes` are left. Entries with a sequence number greater than
    /// `last_durable_record` are not synced yet, and are always kept.
    pub(super) fn evict(&mut self, last_durable_record: u64, limit_bytes: u64) {
        while self.cached_bytes() > limit_bytes
            && self.entries.front().is_some_and(|oldest| oldest.record_number <= last_durable_record)
        {
            self.entries.pop_front();
        }
    }
}
