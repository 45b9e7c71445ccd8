//! The Raft log on disk: entries, vote and committed log id of a node, in one ordered stream of records.
//!
//! Callers queue records and read entries; one thread writes. Everything that is queued during a write goes into the
//! next one, with one `fdatasync`, and then all its callbacks are called: group commit without a timer. Entries can be
//! read as soon as they are queued.
//!
//! ```text
//! append, save_vote, …  ──►  TailCache (newest entries, in memory)
//!                              │ queue
//!                              ▼
//!                            Writer  ──►  Segment 7 │ 8 │ 9      one write, one fdatasync, then all `done`s
//! ```
//!
//! The log does *not* interpret entries and votes, decide what may be purged, or lock its directory. The caller must
//! make sure that a directory is opened only once.
//!
//! Invariants:
//!
//! - When `done` reports success, the record and everything queued before it is on disk. Votes and entries are never
//!   reordered.
//! - Entries are consecutive, in memory and on disk.
//! - After the last record of the newest segment there may be zeros, [preallocated](Writer) for the next writes, and
//!   nothing else.
//! - A segment is complete on disk before the next one begins. Segments are deleted oldest first, after the purge
//!   record that covers them is on disk.
//! - After a failed write or fsync nothing more is written, and all callers get the error. The exceptions are a lack of
//!   disk space or of descriptors: the log retries, which looks like a slow disk to callers. The log also fails within
//!   two seconds if its newest segment is deleted or unmounted.
//! - Opening repairs one thing: it cuts off a torn last write that was never acknowledged. The log refuses to open with
//!   any other damage, and names the file and the offset. Nothing is skipped. The caller can then read the intact
//!   records with [`SalvagedLog`].
//!
//! Later records and the [saved fsync offset](synced_offset) distinguish damage from a torn write. After a power cut
//! that offset may be seconds old: a damaged last write then looks torn, and is cut off even if acknowledged.
//!
//! A write is limited to about 1 MiB (see [`Writer`]). The cache holds [`LogOptions::cache_bytes`], or more if the
//! entries aren't durable yet. The queue has no limit of its own, because consensus limits the appends in flight.

mod error;
#[cfg(test)]
mod fuzz;
mod record;
mod recovery;
mod salvage;
mod segment;
mod shared;
mod synced_offset;
#[cfg(test)]
mod tests;
mod view;
mod writer;

use std::collections::VecDeque;
use std::fmt;
use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::watch;

pub use error::LogError;
pub(crate) use error::LogFailure;
pub(crate) use salvage::SalvagedLog;
pub use view::LogState;

use crate::domain::LogIndex;
use crate::histogram::DurationHistogram;
use record::Record;
use shared::Shared;
use writer::Writer;

/// Limits for disk and memory.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The length at which a new segment begins. A segment may exceed it by one write: about 1 MiB, or one larger
    /// record.
    pub segment_bytes: u64,
    /// The size of the in-memory cache of the newest entries' payloads. Entries that aren't durable yet are never
    /// evicted.
    pub cache_bytes: u64,
    /// The function that makes a segment's content durable. Tests replace it to inject failures, and to show that they
    /// would detect a missing fsync.
    #[doc(hidden)]
    pub sync: fn(&File) -> io::Result<()>,
}

impl Default for LogOptions {
    /// Segments and the cache both default to 32 MiB. Recovery holds one segment in memory at a time.
    fn default() -> Self {
        Self { segment_bytes: 32 * 1024 * 1024, cache_bytes: 32 * 1024 * 1024, sync: File::sync_data }
    }
}

/// Counters since the log was opened, and current sizes. Entries per fsync show how well group commit works.
#[derive(Clone, Debug, Default)]
pub struct LogMetrics {
    /// The number of entries written.
    pub entries: u64,
    /// The number of bytes written, including record headers and records that aren't entries.
    pub bytes: u64,
    pub fsyncs: DurationHistogram,
    /// Current number of segments.
    pub segments: u64,
    /// Current total length of the segments.
    pub disk_bytes: u64,
    /// Current payload bytes in memory.
    pub cached_bytes: u64,
    /// Records that are waiting to be written.
    pub queued_records: u64,
}

/// A handle to an open log. It is cheap to clone. Dropping the last handle blocks until all queued records are written.
///
/// Each `done` callback is called once, on any thread, in the order of the changes. It gets `Ok` when its change and
/// all earlier ones are durable, or an error when the log has [failed](Self::failed). An invalid change has no effect,
/// and its `done` is called immediately with an error. A callback must not block, because it may run on the writer
/// thread.
#[derive(Clone)]
pub struct Log {
    handle: Arc<Handle>,
}

struct Handle {
    shared: Arc<Shared>,
    writer: Option<JoinHandle<()>>,
}

impl Log {
    /// Opens or creates the log in a directory. Everything in its [state](Self::state) is durable.
    ///
    /// # Errors
    /// An I/O error, or the log is damaged.
    pub fn open(dir: &Path, options: LogOptions) -> Result<Self, LogError> {
        let (recovered, synced_offset_file) = recovery::recover(dir, &options)?;
        let end = recovered.last_segment_bytes;
        let segment = recovered.segments.values().next_back().map(Arc::clone).expect("a log has a segment");
        let shared = Arc::new(Shared::new(recovered, &options));

        let writer = Writer {
            shared: Arc::clone(&shared),
            dir: dir.to_path_buf(),
            options,
            file: segment.open()?,
            segment,
            end,
            synced_len: end,
            allocated_len: end,
            synced_offset_file,
            buffer: Vec::new(),
            callbacks: VecDeque::new(),
            last_existence_check: Instant::now(),
        };

        let writer = thread::Builder::new().name("repl-log".into()).spawn(move || writer.run());
        let writer = Some(writer.map_err(LogError::io("start the writer of", dir))?);
        Ok(Self { handle: Arc::new(Handle { shared, writer }) })
    }

    /// Whether a directory contains any file of a log.
    pub(crate) fn exists(dir: &Path) -> bool {
        recovery::exists(dir)
    }

    /// Deletes the files of a log that isn't open.
    pub(crate) fn delete(dir: &Path) -> Result<(), LogError> {
        recovery::delete(dir)
    }

    /// Appends entries, which can be read when this returns. Their indexes must be consecutive and follow the last one.
    /// An empty log that was never purged may begin at any index.
    pub fn append(&self, entries: Vec<(LogIndex, Bytes)>, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        let records = entries.into_iter().map(|(index, payload)| Record::Entry { index, payload }).collect();
        self.handle.shared.enqueue(records, Some(Box::new(done)));
    }

    /// Saves the node's Raft vote in place of the previous one, and calls `done` once it is durable.
    pub fn save_vote(&self, vote: Bytes, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        self.handle.shared.enqueue(vec![Record::Vote(vote)], Some(Box::new(done)));
    }

    /// Saves the id of the last committed Raft entry. It is written with the next change, or when the log closes. A
    /// crash may lose it, but it is never newer than the entries on disk.
    pub fn save_committed(&self, committed: Bytes) {
        self.handle.shared.enqueue(vec![Record::Committed(committed)], None);
    }

    /// Removes the entries from an index on. They must not have been purged already.
    pub fn truncate_from(&self, from: LogIndex, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        self.handle.shared.enqueue(vec![Record::Truncate { from }], Some(Box::new(done)));
    }

    /// Removes the entries up to and including `upto`. `log_id` identifies the last removed entry, and is returned in
    /// [`LogState::purged`]. Segments that contain only purged entries are deleted soon after. If `upto` is beyond the
    /// last entry, the log continues after `upto`. Purging an index that is already purged changes nothing.
    pub fn purge(&self, upto: LogIndex, log_id: Bytes, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        self.handle.shared.enqueue(vec![Record::Purge { upto, log_id }], Some(Box::new(done)));
    }

    /// Reads the existing entries of a range: the newest from memory, others from disk, which blocks. Returns at most
    /// `max_bytes` of payload, but at least one entry.
    ///
    /// # Errors
    /// An I/O error, or an entry is damaged.
    pub fn read(
        &self,
        from: LogIndex,
        to_exclusive: LogIndex,
        max_bytes: Option<u64>,
    ) -> Result<Vec<(LogIndex, Bytes)>, LogError> {
        self.handle.shared.read(from, to_exclusive, max_bytes)
    }

    /// Reads the existing entries of a range from the cache, without disk I/O. Returns `None` unless all of them are
    /// cached.
    pub(crate) fn read_cached(
        &self,
        from: LogIndex,
        to_exclusive: LogIndex,
        max_bytes: Option<u64>,
    ) -> Option<Vec<(LogIndex, Bytes)>> {
        self.handle.shared.read_cached(from, to_exclusive, max_bytes)
    }

    /// The log's index range, vote and committed id, including changes that aren't on disk yet.
    #[must_use]
    pub fn state(&self) -> LogState {
        self.handle.shared.log_state()
    }

    /// The index of the last entry before the newest `segments` segments. Purging up to this index keeps about
    /// `segments` times [`LogOptions::segment_bytes`] of the log.
    pub(crate) fn last_before(&self, segments: u64) -> Option<LogIndex> {
        self.handle.shared.last_index_before_newest(segments)
    }

    /// The time since the first record was written to the newest segment, or `None` if that segment is empty. After a
    /// restart this is an upper bound, because it is derived from the file's timestamps.
    pub(crate) fn newest_segment_age(&self) -> Option<Duration> {
        self.handle.shared.first_record_at().map(|since| since.elapsed())
    }

    /// Asks the writer to close the newest segment and begin a new one. Only closed segments can be deleted.
    pub(crate) fn roll(&self) {
        self.handle.shared.roll();
    }

    /// The index of the last entry in the segments that were closed before `time`. Purging up to this index deletes
    /// those segments.
    pub(crate) fn last_index_closed_before(&self, time: Instant) -> Option<LogIndex> {
        self.handle.shared.last_index_closed_before(time)
    }

    /// When the oldest segment was closed, or `None` if it is still being written.
    pub(crate) fn oldest_segment_closed_at(&self) -> Option<Instant> {
        self.handle.shared.oldest_segment_closed_at()
    }

    /// A channel whose value becomes `Some` when a write or fsync has failed. The node must then stop.
    #[must_use]
    pub fn failed(&self) -> watch::Receiver<Option<LogFailure>> {
        self.handle.shared.failed()
    }

    /// A channel that holds the error message while the disk is full. Meanwhile, the log keeps its queued changes and
    /// retries the write.
    #[must_use]
    pub fn full(&self) -> watch::Receiver<Option<String>> {
        self.handle.shared.full()
    }

    /// Stops retrying writes to a full disk: the log [fails](Self::failed) instead.
    pub(crate) fn fail_on_full_disk(&self) {
        self.handle.shared.fail_on_full_disk();
    }

    /// How long the current write has been running, or zero if the writer is idle. Each retry on a full disk counts as
    /// a new write.
    pub(crate) fn current_write_duration(&self) -> Duration {
        self.handle.shared.current_write_duration()
    }

    /// The number of bytes written since the log was opened.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.handle.shared.written_bytes()
    }

    /// Estimates how long the next fsync will take: as long as the last one, or as the write in progress if that has
    /// already taken longer.
    pub(crate) fn expected_fsync_duration(&self) -> Duration {
        self.handle.shared.last_fsync_duration().max(self.current_write_duration())
    }

    #[must_use]
    pub fn metrics(&self) -> LogMetrics {
        self.handle.shared.metrics()
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("state", &self.state()).finish_non_exhaustive()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.close();

        // If a callback has dropped the last handle, this runs on the writer thread, which must not join itself.
        if let Some(writer) = self.writer.take()
            && writer.thread().id() != thread::current().id()
        {
            // The result can be ignored, because a panicking writer thread has already marked the log as failed.
            let _ = writer.join();
        }
    }
}
