//! Paces background reads and writes, so that the log comes first on the disk.
//!
//! A volume serves requests roughly in the order of their arrival. Each sync of the log, and so each publish, waits for
//! whatever was submitted before it: on a volume with 16 MiB/s, a whole second for one segment of the store. Background
//! work therefore goes to the disk in small *steps*, and waits for each step before it submits the next.
//!
//! - A write step ends with a sync. Its size follows the measured duration of the syncs, because a disk with a high
//!   latency needs large steps to reach its throughput.
//! - A read step has a fixed size, because the page cache hides how long the disk would take. The kernel
//!   adds its read-ahead, which is usually 128 KiB. If write steps show that the disk can take more at once, readers
//!   [prefetch](Pacer::prefetch) more.
//!
//! Background work never starves: it doesn't wait for the log to be idle, its steps grow with what the log writes, and
//! [urgent](Pacer::set_urgent) work isn't paced. Durability doesn't depend on pacing: callers sync their finished files.

use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The size of a read step, and of the smallest write step. A volume with 16 MiB/s needs 4 ms for it.
const STEP_BYTES_MIN: usize = 64 * 1024;

/// The size of the largest step, which also applies to work that isn't paced. Without any syncs, the kernel would
/// collect gigabytes, and then write them at once.
pub(crate) const STEP_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The smallest useful prefetch. The kernel's own read-ahead usually has this much in flight.
const PREFETCH_BYTES_MIN: u64 = 256 * 1024;

/// A step is slow if it takes this much longer than the disk's latency explains.
const QUEUING_ALLOWANCE: Duration = Duration::from_millis(5);

/// A step may transfer this many bytes for each byte that the log has written during the previous step. That lets
/// checkpoints and compaction keep up with a busy log. A larger factor makes steps escalate on a disk that still has
/// capacity, because the log writes more during a longer step.
const STEP_BYTES_PER_LOGGED_BYTE: u64 = 2;

/// Measurements expire after this time without a step. A volume may have used up its burst credits since.
const MEASUREMENT_TTL: Duration = Duration::from_secs(1);

/// Paces the background work on one disk. Cheap to clone.
///
/// Pacing begins with the [first write of the log](Self::note_logged), so a starting node and offline tools run at
/// full speed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pacer(Arc<Mutex<State>>);

impl Pacer {
    /// Returns a pacer for a disk on which another process has its log.
    pub(crate) fn for_shared_disk() -> Self {
        Self(Arc::new(Mutex::new(State { is_log_active: true, ..State::default() })))
    }

    /// Records that the log has written `bytes`.
    pub(crate) fn note_logged(&self, bytes: usize) {
        let mut state = self.0.lock();
        state.is_log_active = true;
        state.logged_bytes += bytes as u64;
    }

    /// Suspends pacing until the next [`Self::note_logged`], for work that the node has to wait for anyway.
    pub(crate) fn suspend(&self) {
        self.0.lock().is_log_active = false;
    }

    /// Sets whether background work matters more than the latency of publishes. This also affects work in progress.
    pub(crate) fn set_urgent(&self, is_urgent: bool) {
        self.0.lock().is_urgent = is_urgent;
    }

    #[cfg(test)]
    pub(crate) fn is_urgent(&self) -> bool {
        self.0.lock().is_urgent
    }

    /// [`FileExt::read_exact_at`], in steps.
    pub(crate) fn read_exact_at(&self, file: &File, mut buffer: &mut [u8], mut offset: u64) -> io::Result<()> {
        while !buffer.is_empty() {
            let (step, rest) = buffer.split_at_mut(self.step_bytes(Direction::Read).min(buffer.len()));
            self.run_step(Direction::Read, || file.read_exact_at(step, offset))?;
            offset += step.len() as u64;
            buffer = rest;
        }
        Ok(())
    }

    /// Begins to read as much of `range` into the page cache as the disk can serve quickly, which may be nothing.
    /// Returns the offset at which that part ends.
    pub(crate) fn prefetch(&self, file: &File, range: &Range<u64>) -> u64 {
        let bytes = self.0.lock().prefetch_bytes(range.end - range.start, Instant::now());
        if bytes > 0 {
            super::prefetch(file, range.start, bytes);
        }
        range.start + bytes
    }

    pub(crate) fn writer(&self, file: File) -> PacedWriter {
        PacedWriter { file, pacer: self.clone(), unsynced_bytes: 0 }
    }

    fn step_bytes(&self, direction: Direction) -> usize {
        self.0.lock().step_bytes(direction, Instant::now())
    }

    fn run_step(&self, direction: Direction, step: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let logged_before = self.0.lock().logged_bytes;
        let started = Instant::now();
        step()?;

        let mut state = self.0.lock();
        let logged_bytes = state.logged_bytes - logged_before;
        state.record_step(direction, started, started.elapsed(), logged_bytes);
        Ok(())
    }
}

/// Writes a file in steps.
#[derive(Debug)]
pub(crate) struct PacedWriter {
    file: File,
    pacer: Pacer,
    unsynced_bytes: usize,
}

impl PacedWriter {
    /// The file, whose last step the caller must sync.
    pub(crate) fn file(&self) -> &File {
        &self.file
    }
}

impl Write for PacedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut room = self.pacer.step_bytes(Direction::Write).saturating_sub(self.unsynced_bytes);
        if room == 0 {
            self.pacer.run_step(Direction::Write, || self.file.sync_data())?;
            self.unsynced_bytes = 0;
            room = self.pacer.step_bytes(Direction::Write);
        }

        let written = self.file.write(bytes.get(..room).unwrap_or(bytes))?;
        self.unsynced_bytes += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[derive(Clone, Copy, Debug)]
enum Direction {
    Read,
    Write,
}

/// Decides on the size of steps, without a clock or I/O.
#[derive(Debug, Default)]
struct State {
    is_log_active: bool,
    is_urgent: bool,
    /// What the log has written in total.
    logged_bytes: u64,
    /// Reads are measured apart from writes, so that a reader of cached files doesn't use up a checkpoint's share.
    last_read: Option<Measurement>,
    last_write: Option<Measurement>,
}

/// What is known after a step.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    at: Instant,
    /// The duration of the fastest step since steps were last at their minimum, which approximates the disk's latency.
    latency: Duration,
    /// The size of a step that isn't slow.
    fitting_bytes: usize,
    /// The size of a step that keeps up with the log.
    keep_up_bytes: usize,
}

impl State {
    fn is_pacing(&self) -> bool {
        self.is_log_active && !self.is_urgent
    }

    fn recent_measurement(&self, direction: Direction, now: Instant) -> Option<Measurement> {
        let last = match direction {
            Direction::Read => self.last_read,
            Direction::Write => self.last_write,
        };
        last.filter(|last| now - last.at < MEASUREMENT_TTL)
    }

    /// The size of the next step.
    fn step_bytes(&self, direction: Direction, now: Instant) -> usize {
        if !self.is_pacing() {
            return STEP_BYTES_MAX;
        }
        let last = self.recent_measurement(direction, now);
        last.map_or(STEP_BYTES_MIN, |last| last.fitting_bytes.max(last.keep_up_bytes))
    }

    /// How many of `wanted_bytes` to prefetch. The limit is half a write step, since both may be in the disk's queue.
    fn prefetch_bytes(&self, wanted_bytes: u64, now: Instant) -> u64 {
        let Some(last) = self.recent_measurement(Direction::Write, now) else { return 0 };
        let bytes = wanted_bytes.min(last.fitting_bytes as u64 / 2);
        if bytes >= PREFETCH_BYTES_MIN { bytes } else { 0 }
    }

    /// Records a step, during which the log has written `logged_bytes`.
    fn record_step(&mut self, direction: Direction, started: Instant, took: Duration, logged_bytes: u64) {
        if !self.is_pacing() {
            return;
        }

        // The smallest step measures the latency anew. Otherwise, steps would stay tiny after the latency has risen.
        let (bytes, latency) = match self.recent_measurement(direction, started) {
            Some(last) if last.fitting_bytes > STEP_BYTES_MIN => (last.fitting_bytes, last.latency.min(took)),
            Some(_) | None => (STEP_BYTES_MIN, took),
        };

        // A step may take twice the latency, so that a disk spends at least half of its time on the data.
        let limit = 2 * latency + QUEUING_ALLOWANCE;

        // Steps grow slowly, because a volume serves a short burst much faster than its sustained rate.
        let fitting_bytes = match direction {
            Direction::Read => STEP_BYTES_MIN,
            Direction::Write if took <= limit => STEP_BYTES_MAX.min(bytes + bytes / 4),
            Direction::Write if took <= 2 * limit => STEP_BYTES_MIN.max(bytes - bytes / 4),
            Direction::Write => STEP_BYTES_MIN.max(bytes / 4),
        };

        let share = logged_bytes * STEP_BYTES_PER_LOGGED_BYTE;
        let keep_up_bytes = usize::try_from(share).unwrap_or(usize::MAX).min(STEP_BYTES_MAX);

        let measurement = Measurement { at: started + took, latency, fitting_bytes, keep_up_bytes };
        match direction {
            Direction::Read => self.last_read = Some(measurement),
            Direction::Write => self.last_write = Some(measurement),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1024 * 1024;

    /// Simulates 100 write steps on a disk that also serves a log. Rates are in MiB/s. Returns the duration of the
    /// longest step in milliseconds, and the rate that the steps have reached.
    fn simulate(disk_rate: u64, latency_ms: u64, log_rate: u64) -> (u128, u64) {
        let mut state = State { is_log_active: true, ..State::default() };
        let began = Instant::now();
        let mut elapsed_us = 0;
        let mut written = 0;
        let mut longest = Duration::ZERO;

        for _ in 0..100 {
            let now = began + Duration::from_micros(elapsed_us);
            let bytes = state.step_bytes(Direction::Write, now) as u64;
            let took_us = 1_000 * latency_ms + 1_000_000 * bytes / ((disk_rate - log_rate) * MIB);
            let took = Duration::from_micros(took_us);
            state.record_step(Direction::Write, now, took, log_rate * MIB * took_us / 1_000_000);

            elapsed_us += took_us;
            written += bytes;
            longest = longest.max(took);
        }
        (longest.as_millis(), 1_000_000 * written / elapsed_us / MIB)
    }

    #[test]
    fn background_io_steps_are_short_and_still_use_most_of_the_disk_bandwidth() {
        for (disk_rate, latency_ms, longest_ms_max) in [(16, 1, 20), (60, 12, 40), (125, 3, 15), (2_000, 1, 10)] {
            let (longest_ms, rate) = simulate(disk_rate, latency_ms, 1);
            assert!(longest_ms <= longest_ms_max && rate >= disk_rate / 2, "{disk_rate}: {longest_ms}, {rate}");
        }
    }

    #[test]
    fn background_io_keeps_up_with_a_busy_log() {
        let (_, rate) = simulate(60, 12, 28);
        assert!(rate >= 28, "{rate}");
    }

    #[test]
    fn background_io_steps_stay_short_while_the_log_uses_a_quarter_of_the_disk() {
        let (longest_ms, rate) = simulate(16, 1, 4);
        assert!(longest_ms <= 25 && rate >= 8, "{longest_ms}, {rate}");
    }

    #[test]
    fn the_io_step_size_recovers_after_a_lasting_rise_in_disk_latency() {
        let mut state = State { is_log_active: true, ..State::default() };
        let now = Instant::now();
        for took_ms in [[1; 30], [150; 30]].concat() {
            state.record_step(Direction::Write, now, Duration::from_millis(took_ms), 0);
        }
        assert_eq!(state.step_bytes(Direction::Write, now), STEP_BYTES_MAX);
    }

    #[test]
    fn the_io_step_size_is_reset_after_an_idle_period() {
        let mut state = State { is_log_active: true, ..State::default() };
        let now = Instant::now();
        state.record_step(Direction::Write, now, Duration::ZERO, 0);
        assert!(state.step_bytes(Direction::Write, now) > STEP_BYTES_MIN);
        assert_eq!(state.step_bytes(Direction::Write, now + MEASUREMENT_TTL), STEP_BYTES_MIN);
    }

    #[test]
    fn reads_are_prefetched_only_after_the_disk_has_proved_fast() {
        let mut state = State { is_log_active: true, ..State::default() };
        let now = Instant::now();
        state.record_step(Direction::Write, now, Duration::ZERO, MIB);
        assert_eq!(state.prefetch_bytes(MIB, now), 0);

        for _ in 0..30 {
            state.record_step(Direction::Write, now, Duration::ZERO, 0);
        }
        assert_eq!([1, MIB, 16 * MIB].map(|wanted| state.prefetch_bytes(wanted, now)), [0, MIB, 4 * MIB]);
    }

    #[test]
    fn background_io_is_paced_only_while_the_log_is_active_and_the_work_is_not_urgent() {
        let pacer = Pacer::default();
        let is_paced = || pacer.step_bytes(Direction::Write) == STEP_BYTES_MIN;
        assert!(!is_paced());
        pacer.note_logged(1);
        assert!(is_paced());
        pacer.suspend();
        assert!(!is_paced());
        pacer.note_logged(1);
        pacer.set_urgent(true);
        assert!(!is_paced());
    }

    #[test]
    fn paced_writes_sync_incrementally_and_paced_reads_return_the_same_bytes() {
        let pacer = Pacer::for_shared_disk();
        let bytes: Vec<u8> = (0..251).cycle().take(5 * STEP_BYTES_MIN).collect();
        let mut writer = pacer.writer(tempfile::tempfile().expect("a file"));
        writer.write_all(&bytes).expect("written");
        assert!(writer.unsynced_bytes < 3 * STEP_BYTES_MIN);

        let mut read = vec![0; bytes.len() - 7];
        pacer.read_exact_at(writer.file(), &mut read, 7).expect("read");
        assert!(read == bytes[7..]);
    }
}
