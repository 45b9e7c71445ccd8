//! Receives the leader's [snapshots](super::snapshot) on a running node.
//!
//! If the disk has room for the worst case, a snapshot is *streamed*: its rows go straight into new segments, so they
//! are written only once. No manifest lists those segments until the whole snapshot is verified. A failure deletes them,
//! and after a crash they are orphans, which the next start deletes. An interrupted stream can resume until it
//! [expires](INTERRUPTED_STREAM_TTL) or the node stops.
//!
//! With less room, the snapshot is [downloaded to a file](snapshot::receive) first. That writes it twice, but shows
//! whether its rows fit before they fill the disk.

use std::io::{self, Read};
use std::path::Path;
use std::thread;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::fs;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::disk_space::space_needed_for_streaming;
use super::replica::Replica;
use super::snapshot::{self, ReceivedSnapshot, SnapshotError};
use crate::consensus::Consensus;
use crate::consensus::transport::wire::SnapshotOffer;
use crate::rpc::Peer;
use crate::storage::Store;
use crate::task;

/// How many chunks are fetched ahead while the disk syncs.
const QUEUED_CHUNKS_MAX: usize = 16;

/// How long a stream is kept after its last chunk. The leader may pause for minutes before it offers a snapshot again.
const INTERRUPTED_STREAM_TTL: Duration = Duration::from_secs(10 * 60);

const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Consensus {
    /// Discards an interrupted stream when it expires, or when `stop` is cancelled. A shutdown must wait for this task,
    /// because a stream keeps the store locked.
    pub(in crate::consensus) async fn clean_up_snapshot_streams(self, stop: CancellationToken) {
        let receiver = &self.inner.snapshot_install_lock;
        while stop.run_until_cancelled(sleep(EXPIRY_CHECK_INTERVAL)).await.is_some() {
            receiver.lock().await.discard_if_expired(Instant::now()).await;
        }
        receiver.lock().await.stop().await;
    }
}

/// Receives one snapshot at a time, and keeps an interrupted one for the next attempt.
#[derive(Debug, Default)]
pub(in crate::consensus) struct SnapshotReceiver {
    stream: Option<SnapshotStream>,
    is_stopping: bool,
}

impl SnapshotReceiver {
    /// Fetches an offered snapshot, verifies it, and stages it in new files of the store. `dir` is the directory for
    /// downloads. This is safe to cancel.
    pub(in crate::consensus) async fn receive(
        &mut self,
        source: &Peer,
        offer: &SnapshotOffer,
        dir: &Path,
        replica: &Replica,
    ) -> Result<ReceivedSnapshot, SnapshotError> {
        let stream = match &mut self.stream {
            Some(stream) if stream.digest == offer.digest => stream,
            Some(_) | None => {
                self.discard().await;
                let download = snapshot::prepare_download_path(offer, dir).await?;
                let has_room = replica.store().space()?.free >= space_needed_for_streaming(offer.bytes);
                if !has_room || fs::try_exists(download).await? {
                    return snapshot::receive(source, offer, dir, || Ok(replica.store()), replica.disk_space()).await;
                }
                self.stream.insert(SnapshotStream::start(offer, replica.store())?)
            }
        };

        if let Err(error) = stream.fetch(source, offer).await {
            if stream.offset == 0 || self.is_stopping {
                self.discard().await;
            }
            return Err(error);
        }

        let staged = stream.finish().await;
        self.stream = None;

        if staged.as_ref().is_err_and(SnapshotError::is_disk_full) {
            replica.disk_space().record_refused_snapshot(offer.bytes);
        }
        staged?.check_against(offer)
    }

    /// Gives up an interrupted stream, and waits until its segments are deleted.
    pub(super) async fn discard(&mut self) {
        if let Some(mut stream) = self.stream.take() {
            let staged = stream.finish().await;
            task::spawn_blocking(move || drop(staged)).await.expect("removing never panics");
        }
    }

    async fn discard_if_expired(&mut self, now: Instant) {
        if self.stream.as_ref().is_some_and(|stream| now >= stream.last_chunk_at + INTERRUPTED_STREAM_TTL) {
            self.discard().await;
        }
    }

    /// Discards an interrupted stream, and keeps none from now on: a request of the leader may still be queued.
    async fn stop(&mut self) {
        self.is_stopping = true;
        self.discard().await;
    }
}

/// A snapshot whose chunks a thread stages as they arrive. If this is dropped, the thread deletes its files and ends.
#[derive(Debug)]
struct SnapshotStream {
    digest: [u8; 32],
    /// How many bytes were passed to the thread.
    offset: u64,
    last_chunk_at: Instant,
    /// The thread's input, or `None` once it has been closed.
    chunks: Option<mpsc::Sender<Bytes>>,
    staged: oneshot::Receiver<Result<ReceivedSnapshot, SnapshotError>>,
}

impl SnapshotStream {
    fn start(offer: &SnapshotOffer, store: Store) -> io::Result<Self> {
        let (chunks, queue) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let (staged_sender, staged) = oneshot::channel();

        // The thread may wait for minutes until a transfer resumes. In Tokio's pool, it would block the runtime's shutdown.
        thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
            let staged = ReceivedSnapshot::stream(&store, ChunkReader { queue, chunk: Bytes::new() });
            drop(store);
            drop(staged_sender.send(staged));
        })?;
        Ok(Self { digest: offer.digest, offset: 0, last_chunk_at: Instant::now(), chunks: Some(chunks), staged })
    }

    /// Passes the remaining chunks to the thread. It stops early if the thread has failed, which [`Self::finish`] reports.
    async fn fetch(&mut self, source: &Peer, offer: &SnapshotOffer) -> Result<(), SnapshotError> {
        while self.offset < offer.bytes
            && let Some(chunks) = &self.chunks
            && let Ok(slot) = chunks.reserve().await
        {
            let chunk = snapshot::fetch_chunk(source, offer, self.offset).await?;
            self.offset += chunk.len() as u64;
            self.last_chunk_at = Instant::now();
            slot.send(chunk);
        }
        Ok(())
    }

    /// Closes the thread's input, and waits for its result.
    async fn finish(&mut self) -> Result<ReceivedSnapshot, SnapshotError> {
        self.chunks = None;
        (&mut self.staged).await.expect("an import never panics").map_err(SnapshotError::in_transfer)
    }
}

/// Reads a queue of chunks like a file, which ends when the queue is closed. No chunk may be empty.
struct ChunkReader {
    queue: mpsc::Receiver<Bytes>,
    /// The unread part of the current chunk.
    chunk: Bytes,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() {
            self.chunk = self.queue.blocking_recv().unwrap_or_default();
        }
        (&mut self.chunk).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use tempfile::TempDir;

    use super::*;
    use crate::consensus::disk::checkpoint;
    use crate::consensus::disk::exports::SnapshotExports;
    use crate::consensus::disk::replica::StoreMetadata;
    use crate::consensus::testing::serve_snapshots;
    use crate::consensus::transport::wire::SnapshotChunk;
    use crate::consensus::types::{LogId, Proposal, RaftEntry};
    use crate::domain::topic_settings::DefaultSettings;
    use crate::domain::{Headers, JsonText, NewMessage, Timestamp, TopicName};
    use crate::state::log::{Command, Entry};
    use crate::state::{DedupWindow, Machine, Quotas, rows};
    use crate::storage::{Change, Row};

    /// A source's changes to the chunk at an offset.
    type Fault = fn(u64, &mut SnapshotChunk);

    const NO_FAULT: Fault = |_, _| {};
    const ONLY_FIRST_CHUNK: Fault = |offset, chunk| drop(chunk.data.take_if(|_| offset > 0));

    struct Fixture {
        leader: Replica,
        exports: SnapshotExports,
        follower: Replica,
        receiver: SnapshotReceiver,
        dir: TempDir,
    }

    impl Fixture {
        async fn new() -> Self {
            let dir = tempfile::tempdir().expect("a directory");
            let [leader, follower] = ["leader", "follower"].map(|name| {
                let store = Store::open(&dir.path().join(name)).expect("an empty store");
                Replica::new(Machine::new(), StoreMetadata::default(), store)
            });
            let exports = SnapshotExports::default();
            let fixture = Self { leader, exports, follower, receiver: SnapshotReceiver::default(), dir };
            fixture.publish(1).await;
            fixture
        }

        /// Adds several chunks of messages to the leader's store.
        async fn publish(&self, index: u64) {
            let value = JsonText::parse(&format!("\"{}\"", "x".repeat(50_000))).expect("JSON");
            let messages = vec![NewMessage::new(value, Headers::default(), None, None); 30];
            let topic = TopicName::parse("orders").expect("a name");
            let publish = Command::Publish { topic, messages, create: Some(DefaultSettings::default()) };
            let time = Timestamp::from_millis(index);
            let entry = Entry::join(time, DedupWindow::default(), Quotas::default(), &[publish.encode()]);

            let log_id = LogId { leader_id: 1.into(), index };
            let payload = EntryPayload::Normal(Proposal(entry));
            self.leader.apply(vec![RaftEntry { log_id, payload }]).expect("applied");
            checkpoint::take(&self.leader).await.expect("written");
        }

        async fn receive(&mut self, fault: Fault) -> Result<ReceivedSnapshot, SnapshotError> {
            let applied = self.leader.last_checkpoint().applied;
            let offer = self.exports.offer(&self.leader, applied).await.expect("exported");
            let source = serve_snapshots(self.exports.clone(), fault).await;
            Box::pin(self.receiver.receive(&source, &offer, &self.dir.path().join("incoming"), &self.follower)).await
        }

        async fn assert_installs(&mut self, fault: Fault) {
            let received = self.receive(fault).await.expect("received");
            snapshot::install(&self.follower, received).await.expect("installed");

            let rows = |replica: &Replica| replica.store().all().collect::<Result<Vec<Row>, _>>().expect("readable");
            assert!(rows(&self.follower) == rows(&self.leader));
            assert_eq!(self.bytes_in("follower/segments"), self.follower.store().segments_bytes());
        }

        fn bytes_in(&self, dir: &str) -> u64 {
            let files = std::fs::read_dir(self.dir.path().join(dir)).expect("a directory");
            files.map(|file| file.and_then(|file| file.metadata()).expect("a file").len()).sum()
        }
    }

    #[tokio::test]
    async fn an_interrupted_snapshot_resumes_without_a_second_copy_on_disk() {
        let mut fixture = Fixture::new().await;
        fixture.receive(ONLY_FIRST_CHUNK).await.expect_err("it is interrupted");
        assert_eq!(fixture.bytes_in("incoming"), 0);
        fixture.assert_installs(|offset, _| assert!(offset > 0)).await;
    }

    #[tokio::test]
    async fn a_snapshot_resumes_from_a_new_export_of_the_same_checkpoint() {
        let mut fixture = Fixture::new().await;
        fixture.receive(ONLY_FIRST_CHUNK).await.expect_err("it is interrupted");
        fixture.exports.remove_unread_or_oversized(0);
        assert!(fixture.exports.current().is_none());
        fixture.assert_installs(|offset, _| assert!(offset > 0)).await;
    }

    #[tokio::test]
    async fn only_a_verified_offer_reads_the_messages_first() {
        let fixture = Fixture::new().await;
        for file in std::fs::read_dir(fixture.dir.path().join("leader/segments")).expect("a directory") {
            let file = file.expect("a file");
            let holds_messages = file.metadata().expect("a file").len() > 50_000;
            if holds_messages {
                std::fs::remove_file(file.path()).expect("removed");
            }
        }

        fixture.exports.offer(&fixture.leader, None).await.expect("no message is read");
        fixture.exports.offer_verified(&fixture.leader, None).await.expect_err("the messages are lost");
    }

    #[tokio::test]
    async fn a_stream_is_kept_only_if_it_has_begun_and_until_it_expires() {
        let mut fixture = Fixture::new().await;
        fixture.receive(|_, chunk| chunk.data = None).await.expect_err("it is gone");
        assert!(fixture.receiver.stream.is_none());

        fixture.receive(ONLY_FIRST_CHUNK).await.expect_err("it is interrupted");
        fixture.receiver.discard_if_expired(Instant::now()).await;
        assert!(fixture.receiver.stream.is_some());

        fixture.receiver.discard_if_expired(Instant::now() + INTERRUPTED_STREAM_TTL).await;
        assert!(fixture.receiver.stream.is_none());
        assert_eq!(fixture.bytes_in("follower/segments"), 0);
    }

    #[tokio::test]
    async fn a_stopped_receiver_leaves_the_store_unlocked_even_after_a_late_request() {
        let mut fixture = Fixture::new().await;
        fixture.receive(ONLY_FIRST_CHUNK).await.expect_err("it is interrupted");
        fixture.receiver.stop().await;
        assert!(fixture.receiver.stream.is_none());

        fixture.receive(ONLY_FIRST_CHUNK).await.expect_err("it is interrupted");
        drop(fixture.follower);
        Store::open(&fixture.dir.path().join("follower")).expect("it is unlocked");
    }

    #[tokio::test]
    async fn a_newer_snapshot_replaces_an_interrupted_one() {
        let mut fixture = Fixture::new().await;
        fixture.receive(ONLY_FIRST_CHUNK).await.expect_err("it is interrupted");
        fixture.publish(2).await;
        fixture.assert_installs(NO_FAULT).await;
    }

    #[tokio::test]
    async fn a_damaged_snapshot_leaves_no_files_and_is_fetched_again() {
        let flip_last_bit: Fault = |offset, chunk| {
            let mut data = chunk.data.take().expect("a chunk").to_vec();
            *data.last_mut().expect("a byte") ^= u8::from(offset > 0);
            *chunk = SnapshotChunk { crc32c: crc32c::crc32c(&data), data: Some(data.into()) };
        };

        let mut fixture = Fixture::new().await;
        assert!(matches!(fixture.receive(flip_last_bit).await, Err(SnapshotError::Damaged)));
        assert_eq!(fixture.bytes_in("follower/segments"), 0);
        fixture.assert_installs(NO_FAULT).await;
    }

    #[tokio::test]
    async fn a_snapshot_that_lacks_messages_is_rejected() {
        let mut fixture = Fixture::new().await;
        let store = fixture.leader.store();
        let last = store.range(&rows::MESSAGE_ROWS.start, &rows::MESSAGE_ROWS.end, true).next();
        let (key, _) = last.expect("a row").expect("readable");
        store.commit([Change::Delete { key }]).expect("deleted");

        assert!(matches!(fixture.receive(NO_FAULT).await, Err(SnapshotError::Rows(_))));
        assert_eq!(fixture.bytes_in("follower/segments"), 0);
    }
}
