//! Receives the leader's [snapshots](super::snapshot) on a running node.
//!
//! If the disk has room for the worst case, a snapshot is [streamed](SnapshotStream): its rows go straight into new
//! segments, so they are written only once. No manifest lists those segments until the whole snapshot is verified, and
//! a failure deletes them. An interrupted stream can resume until it [expires](INTERRUPTED_STREAM_TTL). After a
//! restart, it resumes from the last complete segment in its [journal](ImportJournal).
//!
//! With less room, the snapshot is [downloaded to a file](snapshot::receive) first. That writes it twice, but shows
//! whether its rows fit before they fill the disk.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::fs;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::disk_space::space_needed_for_streaming;
use super::replica::Replica;
use super::snapshot::{self, ReceivedSnapshot, SnapshotError, SnapshotSource};
use super::snapshot_stream::SnapshotStream;
use crate::consensus::Consensus;
use crate::consensus::transport::wire::SnapshotOffer;
use crate::storage::ImportJournal;

/// How long a stream is kept after its last chunk, or after a restart. The leader may pause for minutes before it
/// offers a snapshot again.
const INTERRUPTED_STREAM_TTL: Duration = Duration::from_secs(10 * 60);

const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(10);

impl Consensus {
    /// Discards an interrupted stream when it expires, and closes it when `stop` is cancelled. A shutdown must wait for
    /// this task, because a stream keeps the store locked.
    pub(in crate::consensus) async fn clean_up_snapshot_streams(self, stop: CancellationToken) {
        let receiver = &self.inner.snapshot_install_lock;
        while stop.run_until_cancelled(sleep(EXPIRY_CHECK_INTERVAL)).await.is_some() {
            receiver.lock().await.discard_if_expired(Instant::now()).await;
        }
        receiver.lock().await.stop().await;
    }
}

/// Receives one snapshot at a time, and keeps an interrupted one for the next attempt.
#[derive(Debug)]
pub(in crate::consensus) struct SnapshotReceiver {
    /// The directory for downloads and journals.
    dir: PathBuf,
    stream: Option<SnapshotStream>,
    /// Since when `dir` may hold a journal that no stream uses, such as one from before a restart.
    journal_unused_since: Option<Instant>,
    is_stopping: bool,
}

impl SnapshotReceiver {
    pub(in crate::consensus) fn new(dir: PathBuf) -> Self {
        Self { dir, stream: None, journal_unused_since: Some(Instant::now()), is_stopping: false }
    }

    /// Fetches an offered snapshot, verifies it, and stages it in new files of the store. This is safe to cancel.
    pub(in crate::consensus) async fn receive(
        &mut self,
        source: &SnapshotSource,
        offer: &SnapshotOffer,
        replica: &Replica,
    ) -> Result<ReceivedSnapshot, SnapshotError> {
        // The leader may send a probe after any failed attempt. That must not discard the attempt's progress.
        if offer.is_probe() && self.has_room_to_resume(offer, replica).await? {
            return Err(SnapshotError::Gone);
        }

        let stream = match &mut self.stream {
            Some(stream) if stream.digest == offer.digest => stream,
            Some(_) | None => {
                self.close_stream().await;
                let dir = &self.dir;
                let path = snapshot::prepare_download_path(offer, dir).await?;

                let has_room = replica.store().space()?.free >= space_needed_for_streaming(offer.bytes)
                    || self.has_room_to_resume(offer, replica).await?;
                if !has_room || fs::try_exists(&path).await? {
                    return snapshot::receive(source, offer, dir, || Ok(replica.store()), replica.disk_space()).await;
                }
                self.stream.insert(SnapshotStream::start(offer, replica.store(), ImportJournal::new(path))?)
            }
        };

        if let Err(error) = stream.fetch(source, offer).await {
            if !stream.has_begun() || self.is_stopping {
                self.close_stream().await;
            }
            return Err(error);
        }

        let staged = stream.finish().await;
        self.stream = None;
        self.discard(ImportJournal::owns).await;

        if staged.as_ref().is_err_and(SnapshotError::is_disk_full) {
            replica.disk_space().record_refused_snapshot(offer.bytes);
        }
        staged?.check_against(offer)
    }

    /// Whether a transfer has begun, and the rest of it is likely to fit on the disk.
    async fn has_room_to_resume(&self, offer: &SnapshotOffer, replica: &Replica) -> Result<bool, SnapshotError> {
        let received_bytes = file_bytes_in(&self.dir).await.unwrap_or(0);
        let has_begun = received_bytes > 0 || self.stream.is_some();
        let room = replica.store().space()?.free + received_bytes;
        Ok(has_begun && room >= replica.disk_space().space_needed_for_snapshot(offer.bytes))
    }

    /// Gives up any interrupted transfer, and waits until its files are deleted.
    pub(super) async fn discard_all(&mut self) {
        self.discard(|_| true).await;
    }

    async fn discard_if_expired(&mut self, now: Instant) {
        let unused_since = self.stream.as_ref().map(|stream| stream.last_chunk_at).or(self.journal_unused_since);
        if unused_since.is_some_and(|since| now >= since + INTERRUPTED_STREAM_TTL) {
            self.discard(ImportJournal::owns).await;
        }
    }

    /// Closes the stream, and deletes the files in the directory that match `is_unwanted`.
    async fn discard(&mut self, is_unwanted: fn(&Path) -> bool) {
        self.close_stream().await;
        // A failure is ignored here. The transfer of the next snapshot deletes the files too, and reports any error.
        let _ = snapshot::remove_downloads(&self.dir, is_unwanted).await;
        self.journal_unused_since = None;
    }

    /// Closes an interrupted stream, and keeps none open from now on: a request of the leader may still be queued.
    async fn stop(&mut self) {
        self.is_stopping = true;
        self.close_stream().await;
    }

    /// Ends the stream, if there is one, but keeps its journal.
    async fn close_stream(&mut self) {
        self.journal_unused_since = Some(Instant::now());
        if let Some(stream) = self.stream.take() {
            stream.close().await;
        }
    }
}

/// The total length of the files in `dir`.
async fn file_bytes_in(dir: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    let mut files = fs::read_dir(dir).await?;
    while let Some(file) = files.next_entry().await? {
        bytes += file.metadata().await?.len();
    }
    Ok(bytes)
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
    use crate::domain::{DefaultSettings, Headers, JsonText, NewMessage, Timestamp, TopicName};
    use crate::state::{Command, DedupWindow, Entry, Machine, Quotas, rows};
    use crate::storage::{Change, Row, Store};

    /// A source's changes to the chunk at an offset.
    type Fault = fn(u64, &mut SnapshotChunk);

    const NO_FAULT: Fault = |_, _| {};
    const ONLY_FIRST_CHUNK: Fault = |offset, chunk| drop(chunk.data.take_if(|_| offset > 0));
    const ONLY_FIRST_SEGMENT: Fault = |offset, chunk| drop(chunk.data.take_if(|_| offset > 18_000_000));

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
            let receiver = SnapshotReceiver::new(dir.path().join("incoming"));
            let fixture = Self { leader, exports, follower, receiver, dir };
            fixture.publish(1).await;
            fixture
        }

        /// A follower that has staged one segment of a snapshot, and whose receiver was then restarted.
        async fn restarted_in_mid_transfer() -> Self {
            let mut fixture = Self::new().await;
            for index in 2..=14 {
                fixture.publish(index).await;
            }
            fixture.receive(ONLY_FIRST_SEGMENT).await.expect_err("it is interrupted");
            fixture.receiver.stop().await;
            fixture.receiver = SnapshotReceiver::new(fixture.receiver.dir);
            fixture
        }

        /// Adds several chunks of messages to the leader's store.
        async fn publish(&self, index: u64) {
            let value = JsonText::parse(&format!("\"{}\"", "x".repeat(50_000))).expect("JSON");
            let messages = vec![NewMessage::new(value, Headers::default(), None, None); 30];
            let topic = TopicName::parse(&format!("orders-{index}")).expect("a name");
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
            Box::pin(self.receiver.receive(&source, &offer, &self.follower)).await
        }

        async fn assert_installs(&mut self, fault: Fault) {
            let received = self.receive(fault).await.expect("received");
            snapshot::install(&self.follower, received).await.expect("installed");

            let rows = |replica: &Replica| replica.store().all().collect::<Result<Vec<Row>, _>>().expect("readable");
            assert!(rows(&self.follower) == rows(&self.leader));
            assert_eq!(self.bytes_in("follower/segments"), self.follower.store().segments_bytes());
            assert_eq!(self.bytes_in("incoming"), 0);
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
    async fn a_snapshot_resumes_after_a_restart() {
        let mut fixture = Fixture::restarted_in_mid_transfer().await;
        // A slow replay requests offset 0 to keep the snapshot alive.
        fixture.assert_installs(|offset, _| assert!(offset == 0 || offset > 16_000_000)).await;
    }

    #[tokio::test]
    async fn a_disk_space_probe_discards_a_partial_snapshot_only_if_the_new_one_would_not_fit() {
        let mut fixture = Fixture::restarted_in_mid_transfer().await;
        let offer = fixture.exports.offer(&fixture.leader, None).await.expect("exported");
        let source = serve_snapshots(fixture.exports.clone(), NO_FAULT).await;

        for (bytes, is_too_large) in [(offer.bytes, false), (u64::MAX, true)] {
            let probe = SnapshotOffer { bytes, digest: SnapshotOffer::PROBE_DIGEST, ..offer.clone() };
            let received = Box::pin(fixture.receiver.receive(&source, &probe, &fixture.follower)).await;
            assert_eq!(received.expect_err("it doesn't exist").is_disk_full(), is_too_large);
            assert_eq!(fixture.bytes_in("incoming") == 0, is_too_large);
        }
    }

    #[tokio::test]
    async fn processing_the_topics_of_a_received_snapshot_counts_as_progress() {
        let fixture = Fixture::new().await;
        let (leader, follower) = (fixture.leader.store(), fixture.follower.store());
        let export = leader.export(&fixture.dir.path().join("export")).expect("exported");
        let input = std::fs::File::open(export.file).expect("readable");
        let import = follower.begin_resumable_import(ImportJournal::new(fixture.dir.path().join("id")), || {});

        let steps = std::cell::Cell::new(0);
        ReceivedSnapshot::stream(import, input, || steps.set(steps.get() + 1)).expect("staged");
        assert!(steps.get() > leader.all().count());
    }

    #[tokio::test]
    async fn a_segment_that_was_damaged_during_a_restart_is_fetched_again() {
        let mut fixture = Fixture::restarted_in_mid_transfer().await;
        let files = std::fs::read_dir(&fixture.receiver.dir).expect("a directory").flatten();
        let segment = files.max_by_key(|file| file.metadata().expect("a file").len()).expect("a segment").path();
        let mut bytes = std::fs::read(&segment).expect("readable");
        bytes[1_000_000] ^= 1;
        std::fs::write(segment, bytes).expect("written");

        assert!(matches!(fixture.receive(NO_FAULT).await, Err(SnapshotError::Damaged)));
        fixture.assert_installs(NO_FAULT).await;
    }

    #[tokio::test]
    async fn a_partial_snapshot_from_before_a_restart_is_discarded_when_it_expires() {
        let mut fixture = Fixture::restarted_in_mid_transfer().await;
        fixture.receiver.discard_if_expired(Instant::now()).await;
        assert!(fixture.bytes_in("incoming") > 0);

        fixture.receiver.discard_if_expired(Instant::now() + INTERRUPTED_STREAM_TTL).await;
        assert_eq!(fixture.bytes_in("incoming"), 0);
    }

    #[tokio::test]
    async fn only_a_verified_snapshot_offer_detects_missing_segment_files_before_the_transfer() {
        let mut fixture = Fixture::new().await;
        for file in std::fs::read_dir(fixture.dir.path().join("leader/segments")).expect("a directory") {
            let file = file.expect("a file");
            let holds_messages = file.metadata().expect("a file").len() > 50_000;
            if holds_messages {
                std::fs::remove_file(file.path()).expect("removed");
            }
        }

        fixture.exports.offer(&fixture.leader, None).await.expect("no message is read");
        assert!(matches!(fixture.receive(NO_FAULT).await, Err(SnapshotError::Gone)));
        fixture.exports.offer_verified(&fixture.leader, None).await.expect_err("the messages are lost");
    }

    #[tokio::test]
    async fn an_interrupted_transfer_is_kept_only_if_it_has_data_and_only_until_it_expires() {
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

    #[tokio::test]
    async fn a_corrupt_or_empty_chunk_does_not_discard_the_chunks_before_it() {
        let wrong_checksum: Fault = |offset, chunk| {
            let mut data = chunk.data.take().expect("a chunk").to_vec();
            data[0] ^= u8::from(offset > 0);
            chunk.data = Some(data.into());
        };
        let empty: Fault = |offset, chunk| {
            if offset > 0 {
                *chunk = SnapshotChunk { data: Some(Vec::new().into()), crc32c: crc32c::crc32c(&[]) };
            }
        };

        for fault in [wrong_checksum, empty] {
            let mut fixture = Fixture::new().await;
            assert!(matches!(fixture.receive(fault).await, Err(SnapshotError::Damaged)));
            fixture.assert_installs(|offset, _| assert!(offset > 0)).await;
        }
    }

    #[tokio::test]
    async fn a_snapshot_that_is_older_than_its_offer_is_rejected() {
        let mut fixture = Fixture::new().await;
        let mut offer = fixture.exports.offer(&fixture.leader, None).await.expect("exported");
        offer.meta.last_log_id = Some(LogId { leader_id: 1.into(), index: 2 });
        let source = serve_snapshots(fixture.exports.clone(), NO_FAULT).await;

        let received = Box::pin(fixture.receiver.receive(&source, &offer, &fixture.follower)).await;
        assert!(matches!(received, Err(SnapshotError::Rows(_))), "{received:?}");
    }
}
