//! One streamed snapshot of the [receiver](super::receiver): a task fetches its chunks, and a thread stages them.
//!
//! The thread always reads and verifies the snapshot from its first byte. After a restart, it *replays* the beginning
//! from the segments that were already staged, and the task fetches only the rest.
//!
//! The source drops a snapshot that nobody reads, and the thread may need no chunk for minutes: during the replay, and
//! while it checks the topics. The task keeps the snapshot alive for as long as the thread makes progress, and no longer,
//! because a disk that hangs here must not keep the source from erasing data.

use std::io::{self, Read};
use std::pin::pin;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until};
use tracing::info;

use super::snapshot::{CHUNK_TIMEOUT, ReceivedSnapshot, SnapshotError, SnapshotSource};
use crate::consensus::transport::wire::SnapshotOffer;
use crate::storage::{ImportJournal, Store};
use crate::task;

/// How many chunks are fetched ahead while the disk syncs.
const QUEUED_CHUNKS_MAX: usize = 16;

/// How often a chunk is requested while the thread needs none. The source may drop a snapshot that is unread for
/// [`CHUNK_TIMEOUT`].
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(CHUNK_TIMEOUT.as_secs() / 2);

/// A snapshot whose chunks a thread stages as they arrive. If this is dropped, the thread removes its files from the
/// store and ends.
#[derive(Debug)]
pub(super) struct SnapshotStream {
    pub(super) digest: [u8; 32],
    pub(super) last_chunk_at: Instant,
    /// Notified after each step of the thread's work.
    progress: Arc<Notify>,
    /// How many bytes the thread has replayed. The channel is closed when the replay ends.
    replayed_bytes: watch::Receiver<u64>,
    /// How many bytes were passed to the thread after the replay.
    fetched_bytes: u64,
    /// The thread's input, or `None` once it has been closed.
    chunks: Option<mpsc::Sender<Bytes>>,
    staged: oneshot::Receiver<Result<ReceivedSnapshot, SnapshotError>>,
}

impl SnapshotStream {
    pub(super) fn start(offer: &SnapshotOffer, store: Store, journal: ImportJournal) -> io::Result<Self> {
        let (chunks, queue) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let (replay_progress, replayed_bytes) = watch::channel(0);
        let (staged_sender, staged) = oneshot::channel();
        let progress = Arc::new(Notify::new());
        let thread_progress = Arc::clone(&progress);

        // The thread may wait for minutes until a transfer resumes. In Tokio's pool, it would block the runtime's shutdown.
        thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
            let on_progress = || thread_progress.notify_one();
            let import = store.begin_resumable_import(journal, on_progress);
            let input = ChunkReader { replay: Some((import.replay(), replay_progress)), queue, chunk: Bytes::new() };
            let staged = ReceivedSnapshot::stream(import, input, on_progress);
            drop(store);
            drop(staged_sender.send(staged));
        })?;

        Ok(Self {
            digest: offer.digest,
            last_chunk_at: Instant::now(),
            progress,
            replayed_bytes,
            fetched_bytes: 0,
            chunks: Some(chunks),
            staged,
        })
    }

    pub(super) fn has_begun(&self) -> bool {
        self.offset() > 0
    }

    /// Passes the remaining chunks to the thread. It stops early if the thread has failed, which [`Self::finish`] reports.
    pub(super) async fn fetch(&mut self, source: &SnapshotSource, offer: &SnapshotOffer) -> Result<(), SnapshotError> {
        let mut replayed_bytes = self.replayed_bytes.clone();
        let replay = async { while replayed_bytes.changed().await.is_ok() {} };
        self.keep_alive_during(replay, source, offer).await?;

        if self.has_begun() {
            info!(offset = self.offset(), bytes = offer.bytes, "resuming a snapshot transfer");
        } else if !offer.is_probe() {
            info!(bytes = offer.bytes, "starting a snapshot transfer");
        }

        while self.offset() < offer.bytes
            && let Some(chunks) = self.chunks.clone()
            && let Ok(slot) = self.keep_alive_during(chunks.reserve(), source, offer).await?
        {
            let chunk = source.fetch_chunk(offer, self.offset()).await?;
            self.fetched_bytes += chunk.len() as u64;
            self.last_chunk_at = Instant::now();
            slot.send(chunk);
        }
        Ok(())
    }

    /// Closes the thread's input, and waits for its result.
    pub(super) async fn finish(&mut self) -> Result<ReceivedSnapshot, SnapshotError> {
        self.chunks = None;
        (&mut self.staged).await.expect("an import never panics").map_err(SnapshotError::in_transfer)
    }

    /// Ends the stream, and waits until its files are removed from the store.
    pub(super) async fn close(mut self) {
        let staged = self.finish().await;
        task::spawn_blocking(move || drop(staged)).await.expect("removing never panics");
    }

    /// Waits for the thread. Meanwhile, it requests a chunk in each interval in which the thread has made progress.
    async fn keep_alive_during<T>(
        &mut self,
        wait: impl Future<Output = T>,
        source: &SnapshotSource,
        offer: &SnapshotOffer,
    ) -> Result<T, SnapshotError> {
        let mut wait = pin!(wait);
        loop {
            let keep_alive_is_due = async {
                sleep_until(self.last_chunk_at + KEEP_ALIVE_INTERVAL).await;
                self.progress.notified().await;
            };
            tokio::select! {
                biased;
                output = &mut wait => return Ok(output),
                () = keep_alive_is_due => {}
            }

            // The chunk isn't needed, so it may be late or damaged.
            self.last_chunk_at = Instant::now();
            if let Err(SnapshotError::Gone) = source.fetch_chunk(offer, 0).await {
                return Err(SnapshotError::Gone);
            }
        }
    }

    fn offset(&self) -> u64 {
        *self.replayed_bytes.borrow() + self.fetched_bytes
    }
}

/// Reads the replayed chunks and then the fetched ones like a file, which ends when the queue is closed. No chunk may be
/// empty.
struct ChunkReader<Replay> {
    /// The chunks to replay and the count of their bytes, or `None` once the replay has ended.
    replay: Option<(Replay, watch::Sender<u64>)>,
    queue: mpsc::Receiver<Bytes>,
    /// The unread part of the current chunk.
    chunk: Bytes,
}

impl<Replay: Iterator<Item = Vec<u8>>> ChunkReader<Replay> {
    fn next_chunk(&mut self) -> Option<Bytes> {
        if let Some((chunks, replayed_bytes)) = &mut self.replay
            && !self.queue.is_closed()
            && let Some(chunk) = chunks.next()
        {
            replayed_bytes.send_modify(|bytes| *bytes += chunk.len() as u64);
            return Some(chunk.into());
        }

        self.replay = None;
        self.queue.blocking_recv()
    }
}

impl<Replay: Iterator<Item = Vec<u8>>> Read for ChunkReader<Replay> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() {
            self.chunk = self.next_chunk().unwrap_or_default();
        }
        (&mut self.chunk).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;
    use crate::consensus::disk::exports::SnapshotExports;
    use crate::consensus::testing::{TEST_TIMEOUT, serve_snapshots};
    use crate::consensus::types::SnapshotMeta;

    #[tokio::test]
    async fn a_snapshot_receiver_sends_keep_alives_while_its_import_is_busy_but_not_while_it_hangs() {
        for is_replaying in [true, false] {
            // The test plays the thread, which takes no chunks from its full queue.
            let (chunks, _queue) = mpsc::channel(1);
            chunks.try_send(Bytes::new()).expect("an empty queue");
            let (replay, replayed_bytes) = watch::channel(0);
            let _replay = is_replaying.then_some(replay);

            let offer = SnapshotOffer { meta: SnapshotMeta::default(), bytes: 100, digest: [7; 32] };
            let started_at = Instant::now();
            let mut stream = SnapshotStream {
                digest: offer.digest,
                last_chunk_at: started_at,
                progress: Arc::default(),
                replayed_bytes,
                fetched_bytes: 0,
                chunks: Some(chunks),
                staged: oneshot::channel().1,
            };
            let source = serve_snapshots(SnapshotExports::default(), |_, _| {}).await;

            tokio::time::pause();
            timeout(10 * KEEP_ALIVE_INTERVAL, Box::pin(stream.fetch(&source, &offer))).await.expect_err("it waits");
            assert_eq!(stream.last_chunk_at, started_at);
            tokio::time::resume();

            stream.progress.notify_one();
            let fetched = timeout(TEST_TIMEOUT, Box::pin(stream.fetch(&source, &offer))).await;
            assert!(matches!(fetched, Ok(Err(SnapshotError::Gone))), "{fetched:?}");
        }
    }
}
