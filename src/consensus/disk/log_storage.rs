//! openraft's log traits, implemented by [`storage::Log`](crate::storage::Log).

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend};
use tokio::sync::oneshot;

use crate::consensus::codec;
use crate::consensus::timing::election_backoff::ElectionBackoff;
use crate::consensus::types::{LogId, Proposal, RaftEntry, TypeConfig, Vote};
use crate::domain::LogIndex;
use crate::storage::Log;
use crate::task;

/// Size limit of the entries in one append request or apply batch. A larger entry is read alone.
const READ_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The largest proposal that stays in memory while it waits to be applied. openraft holds a thousand or more such
/// entries, so larger proposals are read from the log again when they are applied.
const UNAPPLIED_PROPOSAL_BYTES_MAX: usize = 1024;

/// The log as openraft sees it. Every clone is a handle to the same log.
#[derive(Clone, Debug)]
pub(in crate::consensus) struct LogStorage {
    log: Log,
    backoff: ElectionBackoff,
}

impl LogStorage {
    pub(in crate::consensus) fn new(log: Log, backoff: ElectionBackoff) -> Self {
        Self { log, backoff }
    }

    /// The entry at an index. `None` if the log doesn't have it, or can't read it.
    pub(in crate::consensus) async fn entry(&self, index: u64) -> Option<RaftEntry> {
        self.read_unless_purged(index, index + 1, None).await.ok()?.pop()
    }

    /// Reads an entry's commands from the Raft log again, if [`strip_large_proposal`] has dropped them to save memory.
    pub(super) async fn restore_proposal(&self, entry: RaftEntry) -> io::Result<RaftEntry> {
        if !matches!(&entry.payload, EntryPayload::Normal(Proposal(bytes)) if bytes.is_empty()) {
            return Ok(entry);
        }

        let index = entry.log_id.index;
        let read = self.read_unless_purged(index, index + 1, None).await?.pop();
        read.ok_or_else(|| io::Error::other(format!("entry {index} has left the log before it was applied")))
    }

    /// Reads a range of entries, and fails if the first one was purged. openraft doesn't check that, and would send or
    /// apply the next entry under the wrong index.
    async fn read_unless_purged(
        &self,
        from: u64,
        to_exclusive: u64,
        max_bytes: Option<u64>,
    ) -> io::Result<Vec<RaftEntry>> {
        let entries = self.read(from, to_exclusive, max_bytes).await?;
        if entries.first().is_some_and(|first| first.log_id.index != from) {
            return Err(io::Error::other(format!("entry {from} has been purged while it was needed")));
        }
        Ok(entries)
    }

    async fn read(&self, from: u64, to_exclusive: u64, max_bytes: Option<u64>) -> io::Result<Vec<RaftEntry>> {
        let from = LogIndex::new(from);
        let to_exclusive = LogIndex::new(to_exclusive);
        let records = match self.log.read_cached(from, to_exclusive, max_bytes) {
            Some(records) => records,
            // Reading from disk can block for tens of milliseconds, because each entry is a separate read.
            None => {
                let log = self.log.clone();
                let read = task::spawn_blocking(move || log.read(from, to_exclusive, max_bytes));
                read.await.map_err(io::Error::other)?.map_err(io::Error::other)?
            }
        };
        records.iter().map(|(index, bytes)| codec::decode_entry(index.get(), bytes)).collect()
    }
}

/// Queues a write to the log and waits until it is on disk.
pub(super) async fn write_and_flush(
    enqueue_write: impl FnOnce(Box<dyn FnOnce(io::Result<()>) + Send>),
) -> io::Result<()> {
    let (done, wait) = oneshot::channel();
    enqueue_write(Box::new(move |result| {
        let _ = done.send(result);
    }));
    wait.await.unwrap_or_else(|_| Err(io::Error::other("the log has stopped")))
}

/// Replaces a large proposal with an empty placeholder. No real proposal is empty.
fn strip_large_proposal(mut entry: RaftEntry) -> RaftEntry {
    if let EntryPayload::Normal(Proposal(bytes)) = &mut entry.payload
        && bytes.len() > UNAPPLIED_PROPOSAL_BYTES_MAX
    {
        *bytes = Bytes::new();
    }
    entry
}

fn half_open_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let from = match range.start_bound() {
        Bound::Included(from) => *from,
        Bound::Excluded(from) => from + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(to) => to + 1,
        Bound::Excluded(to) => *to,
        Bound::Unbounded => u64::MAX,
    };
    (from, to)
}

impl RaftLogReader<TypeConfig> for LogStorage {
    /// Streams the entries to apply. [Large payloads are left out](strip_large_proposal) to save memory, and are read
    /// again when their entries are applied.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (from, to) = half_open_bounds(&range);
        let storage = self.clone();

        // The entries are read in chunks, because a node that was down may have gigabytes to apply.
        let chunks = stream::unfold(from, move |from| {
            let storage = storage.clone();
            async move {
                if from >= to {
                    return None;
                }
                match storage.read_unless_purged(from, to, Some(READ_BYTES_MAX)).await {
                    Ok(entries) if entries.is_empty() => None,
                    Ok(entries) => {
                        let next = from + u64::try_from(entries.len()).expect("fewer entries than indexes");
                        Some((
                            stream::iter(entries.into_iter().map(strip_large_proposal).map(Ok).collect::<Vec<_>>()),
                            next,
                        ))
                    }
                    Err(error) => Some((stream::iter(vec![Err(error)]), to)),
                }
            }
        });
        Box::pin(chunks.flatten())
    }

    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<RaftEntry>> {
        let (from, to) = half_open_bounds(&range);
        self.read(from, to, None).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        self.read_unless_purged(start, end, Some(READ_BYTES_MAX)).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        self.log.state().vote.map(|bytes| codec::decode(&bytes).map_err(io::Error::other)).transpose()
    }
}

impl RaftLogStorage<TypeConfig> for LogStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.log.state();
        let last_purged_log_id = state
            .purged
            .as_ref()
            .map(|(_, encoded_id)| codec::decode::<LogId>(encoded_id).map_err(io::Error::other))
            .transpose()?;

        let last_log_id = match state.last() {
            Some(last) => self.read(last.get(), last.get() + 1, None).await?.first().map(|entry| entry.log_id),
            None => None,
        };
        Ok(LogState { last_purged_log_id, last_log_id: last_log_id.or(last_purged_log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        // Saving a vote means that an election is under way, whose timeouts must allow for slow flushes. They are
        // extended before this flush, and again afterwards, in case the disk has only now become slow.
        let back_off = || self.backoff.record_vote(vote.leader_id.term, self.log.expected_fsync_duration());
        back_off();
        write_and_flush(|done| self.log.save_vote(codec::encode(vote), done)).await?;
        back_off();
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(committed) = committed {
            self.log.save_committed(codec::encode(&committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.log.state().committed.map(|bytes| codec::decode(&bytes).map_err(io::Error::other)).transpose()
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let records: Vec<(LogIndex, Bytes)> =
            entries.into_iter().map(|entry| (LogIndex::new(entry.log_id.index), codec::encode_entry(&entry))).collect();
        self.log.append(records, move |result| callback.io_completed(result));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = LogIndex::new(last.map_or(0, |last| last.index + 1));
        write_and_flush(|done| self.log.truncate_from(from, done)).await
    }

    /// Queues the purge without waiting for its flush, since openraft would neither send nor answer heartbeats
    /// meanwhile. This is safe: if a crash undoes the purge, only entries that the checkpoint covers return, and no
    /// later write is flushed before the purge.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let purged = write_and_flush(|done| self.log.purge(LogIndex::new(upto.index), codec::encode(&upto), done));
        purged.now_or_never().unwrap_or(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::TryStreamExt;
    use openraft::storage::RaftLogStorageExt;

    use super::*;
    use crate::storage::LogOptions;

    #[tokio::test]
    async fn a_later_entry_is_never_sent_or_applied_in_place_of_a_purged_one() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = Log::open(dir.path(), LogOptions::default()).expect("an empty log");
        let mut log = LogStorage::new(log, ElectionBackoff::new(Duration::from_secs(1)));
        let id = |index| LogId { leader_id: 1.into(), index };
        let entries = [1, 2, 3].map(|index| RaftEntry { log_id: id(index), payload: EntryPayload::Blank });
        log.blocking_append(entries).await.expect("flushed");
        log.purge(id(1)).await.expect("purged");

        log.limited_get_log_entries(1, 4).await.expect_err("entry 1 can't be sent");
        log.entries_stream(1..4).await.try_collect::<Vec<_>>().await.expect_err("entry 1 can't be applied");
        assert_eq!(log.limited_get_log_entries(2, 4).await.expect("read").len(), 2);
    }
}
