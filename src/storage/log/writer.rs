//! The writer thread.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::LogOptions;
use super::error::LogError;
use super::record::Record;
use super::segment::{self, ClosedSegment, Location, Segment};
use super::shared::{Batch, DurableCallback, Shared, WrittenBatch};
use super::synced_offset::{LogOffset, SyncedOffsetFile};

/// Writes to the end of the newest segment.
pub(super) struct Writer {
    pub(super) shared: Arc<Shared>,
    pub(super) dir: PathBuf,
    pub(super) options: LogOptions,
    pub(super) segment: Arc<Segment>,
    pub(super) file: File,
    /// Where the last record of the segment ends.
    pub(super) end: u64,
    pub(super) synced_len: u64,
    /// The length of the file. After `end` it consists of preallocated zeros.
    pub(super) allocated_len: u64,
    /// The file that stores the last fsynced offset, with which recovery detects a truncated log.
    pub(super) synced_offset_file: SyncedOffsetFile,
    /// The buffer in which records are encoded. It is reused for each write.
    pub(super) buffer: Vec<u8>,
    /// The callbacks to call once the current write is durable, or has failed.
    pub(super) callbacks: VecDeque<DurableCallback>,
    /// When the writer last checked that the segment's file still exists at its path.
    pub(super) last_existence_check: Instant,
}

/// How often the writer [checks](Segment::check_file_still_exists) that its file still exists, even while it is idle.
const FILE_EXISTENCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The zeros that one preallocation writes. The amount is small, because they are synced together with records that
/// callers are waiting for.
static ZEROS: [u8; 256 * 1024] = [0; 256 * 1024];

/// The largest write after which space is preallocated. Larger writes use up the zeros so quickly that writing them
/// costs as much time as the cheaper fsyncs save.
const PREALLOCATING_WRITE_BYTES_MAX: usize = ZEROS.len() / 4;

impl Writer {
    /// The maximum length of a write, unless a single record is longer. Disks reach their full throughput with less
    /// (measured: 256 KiB), and larger writes delay their first records.
    const BATCH_BYTES_MAX: usize = 1024 * 1024;

    /// Runs until the log is closed or fails. Everything that was queued during a write goes into the next one, so a
    /// slower disk gets larger batches without a timer.
    pub(super) fn run(mut self) {
        while let Some(batch) = self.shared.next_batch(Self::BATCH_BYTES_MAX, FILE_EXISTENCE_CHECK_INTERVAL) {
            if let Err(error) = self.process_batch(batch) {
                return self.fail(error.into());
            }
        }

        if let Err(error) = self.trim_preallocation() {
            self.fail(error.into());
        }
    }

    /// Writes a batch and calls its callbacks. Then begins a new segment if requested, and deletes purged segments.
    fn process_batch(&mut self, Batch { records, callbacks, new_segment_requested }: Batch) -> Result<(), LogError> {
        self.callbacks = callbacks;

        if self.last_existence_check.elapsed() >= FILE_EXISTENCE_CHECK_INTERVAL {
            self.last_existence_check = Instant::now();
            self.segment.check_file_still_exists(&self.file)?;
        }

        if records.is_empty() && self.callbacks.is_empty() && !new_segment_requested {
            return Ok(());
        }
        self.retry_while_disk_full(|writer| writer.write(&records))?;
        while let Some(done) = self.callbacks.pop_front() {
            done(Ok(()));
        }

        if new_segment_requested {
            self.delete_purged()?;
            self.retry_while_disk_full(Self::roll)?;
        }
        self.delete_purged()
    }

    fn fail(&mut self, error: io::Error) {
        self.shared.fail(error, std::mem::take(&mut self.callbacks));
    }

    /// Retries `write` while the disk is full, with the same bytes at the same offset. To callers, this looks like a
    /// slow disk.
    fn retry_while_disk_full(&mut self, write: impl Fn(&mut Self) -> Result<(), LogError>) -> Result<(), LogError> {
        loop {
            let written = write(self);
            let disk_full = written.as_ref().err().filter(|error| error.is_disk_full());
            if !self.shared.wait_for_space(disk_full) {
                return written;
            }
        }
    }

    fn write(&mut self, records: &[Record]) -> Result<(), LogError> {
        if self.end >= self.options.segment_bytes {
            self.roll()?;
        }

        self.buffer.clear();
        let mut locations = Vec::with_capacity(records.len());
        for record in records {
            let start = self.buffer.len();
            record.encode(self.segment.salt, self.synced_len, &mut self.buffer);
            locations.push(Location {
                segment: self.segment.number,
                offset: self.end + start as u64,
                bytes: self.buffer.len() - start,
            });
        }

        self.file.write_all_at(&self.buffer, self.end).map_err(LogError::io("write", &self.segment.path))?;
        self.end += self.buffer.len() as u64;
        self.preallocate();
        self.buffer.shrink_to(Self::BATCH_BYTES_MAX);

        // Records that no callback waits for are synced with a later write.
        let fsync_duration = if self.callbacks.is_empty() { None } else { self.sync()? };
        self.shared.note_batch_written(&WrittenBatch { records, locations: &locations, fsync_duration });
        Ok(())
    }

    /// Writes zeros after the end, so that the next writes change neither the length nor the blocks of the file, and a
    /// sync only has to write the records (measured on ext4: 130 µs instead of 250 for 6 kB, with 60% of the CPU time).
    /// Recovery recognises zeros as the end of the log.
    fn preallocate(&mut self) {
        if self.end <= self.allocated_len {
            return;
        }

        self.allocated_len = self.end;
        let wanted = self.options.segment_bytes.saturating_sub(self.end);
        let zeros = ZEROS.get(..usize::try_from(wanted).unwrap_or(usize::MAX)).unwrap_or(&ZEROS);
        if zeros.is_empty() || self.buffer.len() > PREALLOCATING_WRITE_BYTES_MAX {
            return;
        }

        self.allocated_len += zeros.len() as u64;
        // Preallocation is only an optimization. If the disk has a real problem, the next write reports it.
        let _ = self.file.write_all_at(zeros, self.end);
    }

    /// Removes the preallocated zeros, durably.
    fn trim_preallocation(&mut self) -> Result<(), LogError> {
        if self.allocated_len > self.end {
            self.file.set_len(self.end).map_err(LogError::io("truncate", &self.segment.path))?;
            self.allocated_len = self.end;
            self.file.sync_all().map_err(LogError::io("sync", &self.segment.path))?;
        }
        Ok(())
    }

    /// Fsyncs the segment and saves the fsynced offset. Returns the duration of the fsync, or `None` if there was
    /// nothing to sync. It must not be retried after an error.
    fn sync(&mut self) -> Result<Option<Duration>, LogError> {
        if self.synced_len == self.end {
            return Ok(None);
        }

        let start = Instant::now();
        (self.options.sync)(&self.file).map_err(LogError::io("sync", &self.segment.path))?;
        self.synced_len = self.end;
        let took = start.elapsed();

        match self.synced_offset_file.record(LogOffset { segment: self.segment.number, bytes: self.end }) {
            // A full disk is ignored here. The previously saved offset is still a valid lower bound, and an error would
            // make the caller write the synced records a second time.
            Err(error) if !error.is_disk_full() => Err(error),
            Ok(()) | Err(_) => Ok(Some(took)),
        }
    }

    /// Begins a new segment. Syncs the old one first, so that only the newest can have a torn end.
    fn roll(&mut self) -> Result<(), LogError> {
        if let Some(took) = self.sync()? {
            self.shared.note_batch_written(&WrittenBatch { records: &[], locations: &[], fsync_duration: Some(took) });
        }
        self.trim_preallocation()?;
        self.shared.restart_write_timer();

        let state = self.shared.written_state();
        let (segment, file, body_offset) =
            Segment::create(&self.dir, self.segment.number + 1, self.end, &state, Vec::new())?;
        self.shared.restart_write_timer();
        self.synced_offset_file.record_durably(LogOffset { segment: segment.number, bytes: body_offset })?;
        self.shared.restart_write_timer();

        self.segment.closed.get_or_init(|| ClosedSegment { bytes: self.end, at: Instant::now() });
        self.segment = Arc::new(segment);
        self.file = file;
        self.end = body_offset;
        self.synced_len = body_offset;
        self.allocated_len = body_offset;
        self.shared.add_segment(Arc::clone(&self.segment), body_offset);
        Ok(())
    }

    /// Deletes segments with only purged entries, after the purge record is on disk.
    fn delete_purged(&mut self) -> Result<(), LogError> {
        while self.synced_len == self.end
            && let Some(segment) = self.shared.deletable_segment()
        {
            segment::delete(&self.dir, segment.number)?;
            self.shared.remove_segment(&segment);
            self.shared.restart_write_timer();
        }
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.fail(io::Error::other("the log's writer panicked"));
        }
    }
}
