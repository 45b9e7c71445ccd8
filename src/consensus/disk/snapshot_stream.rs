//! One streamed snapshot of the [receiver](super::receiver): a task fetches its chunks, and a thread stages them.
//!
//! The thread always reads and verifies the snapshot from its first byte. After a restart, it *replays* the beginning
//! from the segments that were already staged, and the task fetches only the rest.

use std::io::{self, Read};
use std::thread;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tracing::info;

use super::snapshot::{self, CHUNK_TIMEOUT, ReceivedSnapshot, SnapshotError};
use crate::consensus::transport::wire::SnapshotOffer;
use crate::rpc::Peer;
use crate::storage::{ImportJournal, Store};
use crate::task;

/// How many chunks are fetched ahead while the disk syncs.
const QUEUED_CHUNKS_MAX: usize = 16;

/// How often a chunk is requested during a replay. The source may drop a snapshot that is unread for [`CHUNK_TIMEOUT`].
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(CHUNK_TIMEOUT.as_secs() / 2);

/// A snapshot whose chunks a thread stages as they arrive. If this is dropped, the thread removes its files from the
/// store and ends.
#[derive(Debug)]
pub(super) struct SnapshotStream {
    pub(super) digest: [u8; 32],
    pub(super) last_chunk_at: Instant,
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

        // The thread may wait for minutes until a transfer resumes. In Tokio's pool, it would block the runtime's shutdown.
        thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
            let import = store.begin_resumable_import(journal);
            let input = ChunkReader { replay: Some((import.replay(), replay_progress)), queue, chunk: Bytes::new() };
            let staged = ReceivedSnapshot::stream(import, input);
            drop(store);
            drop(staged_sender.send(staged));
        })?;

        Ok(Self {
            digest: offer.digest,
            last_chunk_at: Instant::now(),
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
    pub(super) async fn fetch(&mut self, source: &Peer, offer: &SnapshotOffer) -> Result<(), SnapshotError> {
        self.wait_for_replay(source, offer).await?;
        if self.has_begun() {
            info!(offset = self.offset(), bytes = offer.bytes, "resuming a snapshot transfer");
        } else if !offer.is_probe() {
            info!(bytes = offer.bytes, "starting a snapshot transfer");
        }

        while self.offset() < offer.bytes
            && let Some(chunks) = &self.chunks
            && let Ok(slot) = chunks.reserve().await
        {
            let chunk = snapshot::fetch_chunk(source, offer, self.offset()).await?;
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

    /// Keeps the snapshot alive at its source, but only while the replay advances: a disk that hangs here must not keep
    /// the source from erasing data.
    async fn wait_for_replay(&mut self, source: &Peer, offer: &SnapshotOffer) -> Result<(), SnapshotError> {
        while self.replayed_bytes.changed().await.is_ok() {
            if self.last_chunk_at.elapsed() >= KEEP_ALIVE_INTERVAL {
                snapshot::fetch_chunk(source, offer, 0).await?;
                self.last_chunk_at = Instant::now();
            }
        }
        Ok(())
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
