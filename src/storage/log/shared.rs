//! The state shared by the write-ahead log's callers and its writer thread.

#![expect(
    clippy::disallowed_types,
    reason = "poisoning: after a panic, the log could serve or acknowledge entries that it never writes"
)]

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::watch;
use tracing::error;

use super::error::{LogError, LogFailure};
use super::record::Record;
use super::recovery::RecoveredLog;
use super::segment::{Location, Segment};
use super::view::{LogState, LogView, TailCache};
use super::{LogMetrics, LogOptions};
use crate::domain::LogIndex;

/// A callback that is called once: when everything queued before it is durable, or with an error.
pub(super) type DurableCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// The state that callers share with the writer thread. Its lock is never held during I/O or a callback.
pub(super) struct Shared {
    state: Mutex<State>,
    /// Wakes the writer when something is queued, or the last handle is dropped.
    wake_writer: Condvar,
    failed: watch::Sender<Option<LogFailure>>,
    disk_full_error: watch::Sender<Option<String>>,
    cache_bytes: u64,
    segment_bytes: u64,
}

struct State {
    /// An in-memory view of the log, including records that are not written yet.
    tail: TailCache,
    /// The written part of the log, with each entry's location on disk.
    written: LogView<Location>,
    segments: BTreeMap<u64, Arc<Segment>>,
    queue: VecDeque<QueuedWork>,
    /// The number of callbacks in the queue.
    queued_callbacks: usize,
    /// The number of records queued since the log was opened, which is also the sequence number of the newest record.
    records_queued: u64,
    /// Records written since the log was opened.
    records_written: u64,
    /// When the newest segment got its first record.
    first_record_at: Option<Instant>,
    /// Whether a caller has asked the writer to begin a new segment.
    new_segment_requested: bool,
    closing: bool,
    /// Whether a full disk fails the log instead of being retried.
    fail_when_full: bool,
    /// When the writer thread began its current disk operation, or `None` while it is idle. It reveals a hung disk.
    writing_since: Option<Instant>,
    last_fsync_duration: Duration,
    metrics: LogMetrics,
}

/// How often a write to a full disk is retried.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_millis(250);

enum QueuedWork {
    Write(Record),
    Notify(DurableCallback),
}

/// The queued log records that the writer thread writes to disk together.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) records: Vec<Record>,
    /// The callbacks to call when the records are durable. Without callbacks, no fsync is needed yet.
    pub(super) callbacks: VecDeque<DurableCallback>,
    /// Whether to begin a new segment after these records.
    pub(super) new_segment_requested: bool,
}

/// The log records that the writer thread has just written, with their locations on disk.
pub(super) struct WrittenBatch<'a> {
    pub(super) records: &'a [Record],
    pub(super) locations: &'a [Location],
    /// How long the fsync took, if there was one.
    pub(super) fsync_duration: Option<Duration>,
}

/// Where to read an entry from.
enum EntrySource {
    Memory(Bytes),
    Disk(Arc<Segment>, Location),
}

impl Shared {
    pub(super) fn new(recovered: RecoveredLog, options: &LogOptions) -> Self {
        let metrics = LogMetrics { disk_bytes: recovered.disk_bytes, ..LogMetrics::default() };
        Self {
            state: Mutex::new(State {
                // The cache starts empty. The checkpoint already covers most recovered entries, so they are rarely
                // read.
                tail: TailCache::new(recovered.written.state.clone()),
                written: recovered.written,
                segments: recovered.segments,
                queue: VecDeque::new(),
                queued_callbacks: 0,
                records_queued: 0,
                records_written: 0,
                first_record_at: recovered.first_record_at,
                new_segment_requested: false,
                closing: false,
                fail_when_full: false,
                writing_since: None,
                last_fsync_duration: Duration::ZERO,
                metrics,
            }),
            wake_writer: Condvar::new(),
            failed: watch::Sender::new(None),
            disk_full_error: watch::Sender::new(None),
            cache_bytes: options.cache_bytes,
            segment_bytes: options.segment_bytes,
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while holding the lock")
    }

    /// Makes the records visible to readers and queues them for the writer. `done`, if given, is always called. Records
    /// without a callback don't wake the writer: they are written with the next batch, or when the log closes.
    pub(super) fn enqueue(&self, records: Vec<Record>, done: Option<DurableCallback>) {
        let mut state = self.lock();

        let failure = self.failed.borrow().as_ref().map(LogFailure::to_io);
        if let Some(error) = failure.or_else(|| state.validation_error(&records)) {
            drop(state);
            if let Some(done) = done {
                done(Err(error));
            }
            return;
        }

        for record in records {
            state.records_queued += 1;
            let record_number = state.records_queued;
            state.tail.apply_and_cache(&record, record_number);
            state.queue.push_back(QueuedWork::Write(record));
        }

        if let Some(done) = done {
            state.queued_callbacks += 1;
            state.queue.push_back(QueuedWork::Notify(done));
            drop(state);
            self.wake_writer.notify_one();
        }
    }

    pub(super) fn log_state(&self) -> LogState {
        self.lock().tail.state.clone()
    }

    pub(super) fn failed(&self) -> watch::Receiver<Option<LogFailure>> {
        self.failed.subscribe()
    }

    pub(super) fn full(&self) -> watch::Receiver<Option<String>> {
        self.disk_full_error.subscribe()
    }

    /// Publishes whether the disk is full, and returns whether to retry the write. If the disk is full, this first
    /// waits for the retry interval. Retries end when the log is closing or [`Self::fail_on_full_disk`] was called.
    pub(super) fn wait_for_space(&self, disk_full: Option<&LogError>) -> bool {
        let was_full = self.disk_full_error.borrow().is_some();
        let Some(error) = disk_full else {
            if was_full {
                self.disk_full_error.send_replace(None);
            }
            return false;
        };
        if !was_full {
            self.disk_full_error.send_replace(Some(error.to_string()));
        }

        let should_retry = |state: &mut State| !state.closing && !state.fail_when_full;
        let waited = self.wake_writer.wait_timeout_while(self.lock(), DISK_FULL_RETRY_INTERVAL, should_retry);
        let (mut state, _) = waited.expect("nothing panics while holding the lock");
        state.writing_since = Some(Instant::now());
        should_retry(&mut state)
    }

    /// Stops retrying on a full disk, which from now on fails the log like any other error.
    pub(super) fn fail_on_full_disk(&self) {
        self.lock().fail_when_full = true;
        self.wake_writer.notify_one();
    }

    /// Resets [`Self::current_write_duration`] between the fsyncs of one operation, so that a slow disk is not mistaken
    /// for a hung disk.
    pub(super) fn restart_write_timer(&self) {
        self.lock().writing_since = Some(Instant::now());
    }

    pub(super) fn current_write_duration(&self) -> Duration {
        self.lock().writing_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub(super) fn written_bytes(&self) -> u64 {
        self.lock().metrics.bytes
    }

    pub(super) fn last_fsync_duration(&self) -> Duration {
        self.lock().last_fsync_duration
    }

    pub(super) fn metrics(&self) -> LogMetrics {
        let state = self.lock();
        LogMetrics {
            segments: state.segments.len() as u64,
            cached_bytes: state.tail.cached_bytes(),
            queued_records: state.records_queued - state.records_written,
            ..state.metrics.clone()
        }
    }

    /// Reads the existing entries of a range, without holding the lock during I/O.
    pub(super) fn read(
        &self,
        from: LogIndex,
        to_exclusive: LogIndex,
        max_bytes: Option<u64>,
    ) -> Result<Vec<(LogIndex, Bytes)>, LogError> {
        loop {
            let plan = self.lock().locate_entries(from, to_exclusive, max_bytes.unwrap_or(u64::MAX));
            let first = plan.first().map(|(index, _)| *index);
            match read_located_entries(plan) {
                // A concurrent purge may have deleted a segment after the entries were located, so locate them again.
                Err(_) if first.is_some_and(|first| first < self.lock().tail.state.first) => {}
                read => return read,
            }
        }
    }

    /// Reads the existing entries of a range from the cache. Returns `None` unless all of them are cached.
    pub(super) fn read_cached(
        &self,
        from: LogIndex,
        to_exclusive: LogIndex,
        max_bytes: Option<u64>,
    ) -> Option<Vec<(LogIndex, Bytes)>> {
        let plan = self.lock().locate_entries(from, to_exclusive, max_bytes.unwrap_or(u64::MAX));
        plan.into_iter()
            .map(|(index, source)| match source {
                EntrySource::Memory(payload) => Some((index, payload)),
                EntrySource::Disk(..) => None,
            })
            .collect()
    }

    pub(super) fn first_record_at(&self) -> Option<Instant> {
        self.lock().first_record_at
    }

    /// Asks the writer to begin a new segment.
    pub(super) fn roll(&self) {
        self.lock().new_segment_requested = true;
        self.wake_writer.notify_one();
    }

    /// Tells the writer to exit once the queue is empty.
    pub(super) fn close(&self) {
        self.lock().closing = true;
        self.wake_writer.notify_one();
    }

    /// Waits until a callback is queued, a new segment is requested or the log closes, and takes the next batch.
    /// Returns an empty batch after `wait_max`, and `None` when the log is closed and the queue is empty.
    pub(super) fn next_batch(&self, bytes_max: usize, wait_max: Duration) -> Option<Batch> {
        let is_idle = |state: &mut State| {
            state.writing_since = None;
            state.queued_callbacks == 0 && !state.new_segment_requested && !state.closing
        };
        let waited = self.wake_writer.wait_timeout_while(self.lock(), wait_max, is_idle);
        let (mut state, waited) = waited.expect("nothing panics while holding the lock");
        state.writing_since = Some(Instant::now());
        if waited.timed_out() {
            return Some(Batch::default());
        }

        let mut batch =
            Batch { new_segment_requested: std::mem::take(&mut state.new_segment_requested), ..Batch::default() };
        let mut bytes = 0;
        while let Some(work) = state.queue.pop_front() {
            match work {
                QueuedWork::Write(record) if bytes > 0 && bytes + record.encoded_bytes() > bytes_max => {
                    state.queue.push_front(QueuedWork::Write(record));
                    break;
                }
                QueuedWork::Write(record) => {
                    bytes += record.encoded_bytes();
                    batch.records.push(record);
                }
                QueuedWork::Notify(done) => {
                    state.queued_callbacks -= 1;
                    batch.callbacks.push_back(done);
                }
            }
        }

        let is_empty = batch.records.is_empty() && batch.callbacks.is_empty() && !batch.new_segment_requested;
        if is_empty { None } else { Some(batch) }
    }

    pub(super) fn note_batch_written(&self, written: &WrittenBatch<'_>) {
        let mut state = self.lock();
        let state = &mut *state;
        for (record, location) in written.records.iter().zip(written.locations) {
            state.written.apply(record, |_| *location);
            state.metrics.entries += u64::from(matches!(record, Record::Entry { .. }));
            state.metrics.bytes += location.bytes as u64;
            state.metrics.disk_bytes += location.bytes as u64;
        }

        state.records_written += written.records.len() as u64;
        if state.first_record_at.is_none() && !written.records.is_empty() {
            state.first_record_at = Some(Instant::now());
        }

        if let Some(took) = written.fsync_duration {
            state.metrics.fsyncs.record(took);
            state.last_fsync_duration = took;
            state.writing_since = Some(Instant::now());
            // The fsync has made all written entries durable, so they may now be evicted from the cache.
            state.tail.evict(state.records_written, self.cache_bytes);
        }
    }

    /// The log's state after the last written record. A new segment repeats this state in its preamble.
    pub(super) fn written_state(&self) -> LogState {
        self.lock().written.state.clone()
    }

    pub(super) fn add_segment(&self, segment: Arc<Segment>, bytes: u64) {
        let mut state = self.lock();
        state.metrics.disk_bytes += bytes;
        state.first_record_at = None;
        state.new_segment_requested = false;
        state.segments.insert(segment.number, segment);
    }

    /// Returns the oldest segment if all of its entries are purged, unless it is the only segment.
    pub(super) fn deletable_segment(&self) -> Option<Arc<Segment>> {
        let state = self.lock();
        let (newest, _) = state.segments.last_key_value()?;
        // Entries are stored in index order, even after a truncation, so no segment before that of the oldest entry is
        // needed.
        let needed = state.written.entries.front().map_or(newest, |oldest| &oldest.segment);
        let (oldest, segment) = state.segments.first_key_value()?;
        (oldest < needed).then(|| Arc::clone(segment))
    }

    /// The index of the last entry that precedes the newest `segments` segments. A segment that was closed before it
    /// was full counts in proportion to its length.
    pub(super) fn last_index_before_newest(&self, segments: u64) -> Option<LogIndex> {
        let state = self.lock();
        let mut bytes_to_keep = segments.saturating_mul(self.segment_bytes);

        for segment in state.segments.values().rev() {
            if bytes_to_keep == 0 {
                return state.last_index_up_to(segment);
            }

            // The segment that is still being written has no final length, and counts as full.
            let bytes = segment.closed.get().map_or(self.segment_bytes, |closed| closed.bytes);
            bytes_to_keep = bytes_to_keep.saturating_sub(bytes.min(self.segment_bytes));
        }
        None
    }

    /// The index of the last entry in the segments that were closed before this time.
    pub(super) fn last_index_closed_before(&self, time: Instant) -> Option<LogIndex> {
        let state = self.lock();
        let is_old = |segment: &&Arc<Segment>| segment.closed.get().is_some_and(|closed| closed.at < time);
        state.last_index_up_to(state.segments.values().rfind(is_old)?)
    }

    pub(super) fn oldest_segment_closed_at(&self) -> Option<Instant> {
        Some(self.lock().segments.values().next()?.closed.get()?.at)
    }

    pub(super) fn remove_segment(&self, segment: &Segment) {
        let mut state = self.lock();
        state.segments.remove(&segment.number);
        state.metrics.disk_bytes -= segment.closed.get().map_or(0, |closed| closed.bytes);
    }

    /// Marks the log as failed, so that it rejects further records, and calls all pending callbacks with the error.
    pub(super) fn fail(&self, error: io::Error, callbacks: VecDeque<DurableCallback>) {
        error!(error = &error as &dyn std::error::Error, "the log has failed");
        let failure = LogFailure::new(error);
        let queue = {
            let mut state = self.lock();
            self.failed.send_replace(Some(failure.clone()));
            state.queued_callbacks = 0;
            state.writing_since = None;
            std::mem::take(&mut state.queue)
        };

        let queued = queue.into_iter().filter_map(|work| match work {
            QueuedWork::Notify(done) => Some(done),
            QueuedWork::Write(_) => None,
        });
        for done in callbacks.into_iter().chain(queued) {
            done(Err(failure.to_io()));
        }
    }
}

/// Reads each listed entry from memory or from its location on disk. At most one file is open at a time.
fn read_located_entries(plan: Vec<(LogIndex, EntrySource)>) -> Result<Vec<(LogIndex, Bytes)>, LogError> {
    let mut open: Option<(u64, File)> = None;
    let read = |(index, source)| match source {
        EntrySource::Memory(payload) => Ok((index, payload)),
        EntrySource::Disk(segment, location) => {
            let same = open.take().filter(|(number, _)| *number == segment.number);
            let file = same.map_or_else(|| segment.open(), |(_, file)| Ok(file))?;
            let (_, file) = open.insert((segment.number, file));
            Ok((index, segment.read(file, index, location)?))
        }
    };
    plan.into_iter().map(read).collect()
}

impl State {
    /// The index of the last entry that is in this segment or an older one.
    fn last_index_up_to(&self, segment: &Segment) -> Option<LogIndex> {
        let older = self.written.entries.partition_point(|location| location.segment <= segment.number);
        Some(LogIndex::new(self.written.first_index().get() + (older as u64).checked_sub(1)?))
    }

    fn validation_error(&self, records: &[Record]) -> Option<io::Error> {
        if records.iter().any(|record| record.body_bytes() > Record::BODY_BYTES_MAX) {
            return Some(io::Error::new(io::ErrorKind::InvalidInput, "the record is too long"));
        }

        if let Some(first) = records.first()
            && let Some(what) = self.tail.state.validation_error(first)
        {
            return Some(io::Error::new(io::ErrorKind::InvalidInput, what));
        }

        let has_gap = records.windows(2).any(|pair| match pair {
            [Record::Entry { index, .. }, Record::Entry { index: following, .. }] => *following != index.next(),
            _ => false,
        });
        if has_gap {
            return Some(io::Error::new(io::ErrorKind::InvalidInput, "entries that are not consecutive"));
        }
        None
    }

    /// Locates the existing entries of a range: at least one, and otherwise at most `max_bytes` of payload.
    fn locate_entries(&self, from: LogIndex, to_exclusive: LogIndex, max_bytes: u64) -> Vec<(LogIndex, EntrySource)> {
        let from = from.max(self.tail.state.first);
        let to_exclusive = to_exclusive.min(self.tail.state.next);

        let mut plan = Vec::new();
        let mut bytes: u64 = 0;
        for index in (from.get()..to_exclusive.get()).map(LogIndex::new) {
            let (source, payload_bytes) = self.locate_entry(index);
            bytes = bytes.saturating_add(payload_bytes as u64);
            if bytes > max_bytes && !plan.is_empty() {
                break;
            }
            plan.push((index, source));
        }
        plan
    }

    /// Returns where to read an entry from, and the length of its payload.
    fn locate_entry(&self, index: LogIndex) -> (EntrySource, usize) {
        if let Some(cached) = self.tail.get(index) {
            return (EntrySource::Memory(cached.payload.clone()), cached.payload.len());
        }

        let location = *self.written.get(index).expect("entries leave the tail only after they are written");
        let segment = self.segments.get(&location.segment).expect("segments with entries are not deleted");
        (EntrySource::Disk(Arc::clone(segment), location), location.bytes - Record::ENTRY_OVERHEAD_BYTES)
    }
}
