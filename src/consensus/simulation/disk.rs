//! A log on a simulated disk. A power failure loses what isn't flushed, except a random part of the current flush.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, stream};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::super::types::{LogId, RaftEntry, TypeConfig, Vote};

/// The longest flush of a healthy disk, in microseconds.
const FLUSH_MICROS_MAX: u64 = 10_000;

/// Writes that a disk which lies about fsync keeps in its volatile cache.
const VOLATILE_WRITES_MAX: usize = 200;

/// A node's disk, which survives its crashes.
#[derive(Clone, Debug)]
pub(super) struct Disk(Arc<Mutex<DiskState>>);

#[derive(Debug)]
struct DiskState {
    rng: fastrand::Rng,
    /// Whether it reports a flush before it is done.
    lies: bool,
    /// Added to each flush.
    delay: Duration,
    /// No flush completes before this.
    hangs_until: Instant,
    durable: Content,
    /// Written, but not durable yet.
    in_flight: VecDeque<Change>,
    /// Number of power failures. Processes from before the last one can't write any more.
    incarnation: u64,
}

#[derive(Clone, Debug, Default)]
struct Content {
    vote: Option<Vote>,
    entries: BTreeMap<u64, RaftEntry>,
}

#[derive(Clone, Debug)]
enum Change {
    Vote(Vote),
    Append(RaftEntry),
    TruncateFrom(u64),
}

/// Writes to flush, and their callbacks.
type Work = (Vec<Change>, Box<dyn FnOnce() + Send>);

/// The log of one process.
#[derive(Clone, Debug)]
pub(super) struct Log {
    cached: Arc<Mutex<Content>>,
    writer: mpsc::UnboundedSender<Work>,
}

impl Content {
    fn apply(&mut self, change: Change) {
        match change {
            Change::Vote(vote) => self.vote = Some(vote),
            Change::Append(entry) => drop(self.entries.insert(entry.log_id.index, entry)),
            Change::TruncateFrom(index) => drop(self.entries.split_off(&index)),
        }
    }
}

impl Disk {
    pub(super) fn new(seed: u64, lies: bool) -> Self {
        let (rng, durable) = (fastrand::Rng::with_seed(seed), Content::default());
        let (delay, hangs_until, in_flight) = (Duration::ZERO, Instant::now(), VecDeque::new());
        Self(Arc::new(Mutex::new(DiskState { rng, lies, delay, hangs_until, durable, in_flight, incarnation: 0 })))
    }

    pub(super) fn set_delay(&self, delay: Duration) {
        self.0.lock().delay = delay;
    }

    pub(super) fn hang(&self, duration: Duration) {
        self.0.lock().hangs_until = Instant::now() + duration;
    }

    pub(super) fn cut_power(&self) {
        let disk_state = &mut *self.0.lock();
        disk_state.incarnation += 1;
        let written = disk_state.rng.usize(..=disk_state.in_flight.len());
        disk_state.in_flight.drain(..).take(written).for_each(|change| disk_state.durable.apply(change));
    }

    /// The log as a starting process finds it.
    pub(super) fn open(&self) -> Log {
        let (writer, work) = mpsc::unbounded_channel();
        let (incarnation, cached) = {
            let disk_state = self.0.lock();
            (disk_state.incarnation, disk_state.durable.clone())
        };
        tokio::spawn(self.clone().write(incarnation, work));
        Log { cached: Arc::new(Mutex::new(cached)), writer }
    }

    /// Like the real writer: what is queued during a flush is written by the next one.
    async fn write(self, incarnation: u64, mut work: mpsc::UnboundedReceiver<Work>) {
        let mut group = Vec::new();
        while work.recv_many(&mut group, usize::MAX).await > 0 {
            let (latency, lied) = {
                let disk_state = &mut *self.0.lock();
                if disk_state.incarnation != incarnation {
                    return;
                }
                disk_state.in_flight.extend(group.iter().flat_map(|(changes, _)| changes.iter().cloned()));
                let hang = disk_state.hangs_until.saturating_duration_since(Instant::now());
                let latency = hang + disk_state.delay + Duration::from_micros(disk_state.rng.u64(..FLUSH_MICROS_MAX));
                (latency, disk_state.lies && disk_state.in_flight.len() < VOLATILE_WRITES_MAX)
            };
            if lied {
                group.drain(..).for_each(|(_, done)| done());
                continue;
            }
            sleep(latency).await;
            {
                let disk_state = &mut *self.0.lock();
                if disk_state.incarnation != incarnation {
                    return;
                }
                disk_state.in_flight.drain(..).for_each(|change| disk_state.durable.apply(change));
            }
            group.drain(..).for_each(|(_, done)| done());
        }
    }
}

impl Log {
    fn queue(&self, changes: Vec<Change>, done: impl FnOnce() + Send + 'static) {
        changes.iter().cloned().for_each(|change| self.cached.lock().apply(change));
        // After a power failure no callback is called.
        let _ = self.writer.send((changes, Box::new(done)));
    }

    async fn write_and_flush(&self, change: Change) -> io::Result<()> {
        let (done, wait) = oneshot::channel();
        let notify = move || {
            let _ = done.send(());
        };
        self.queue(vec![change], notify);
        wait.await.map_err(io::Error::other)
    }

    fn range(&self, range: impl RangeBounds<u64>) -> Vec<RaftEntry> {
        self.cached.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect()
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        stream::iter(self.range(range).into_iter().map(Ok))
    }

    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<RaftEntry>> {
        Ok(self.range(range))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.cached.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let last_log_id = self.cached.lock().entries.values().next_back().map(|entry| entry.log_id);
        Ok(LogState { last_purged_log_id: None, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.write_and_flush(Change::Vote(*vote)).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let changes = entries.into_iter().map(Change::Append).collect();
        self.queue(changes, move || callback.io_completed(Ok(())));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.write_and_flush(Change::TruncateFrom(last.map_or(0, |last| last.index + 1))).await
    }

    async fn purge(&mut self, _upto: LogId) -> io::Result<()> {
        unreachable!("there are no checkpoints, so nothing is purged")
    }
}
