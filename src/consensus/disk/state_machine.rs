//! openraft's state machine, implemented by [`Replica`]: this node's applied state and its checkpoint store.

use std::path::PathBuf;
use std::{io, iter};

use futures_util::{FutureExt, Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};

use super::checkpoint::{self, CheckpointOptions};
use super::exports::SnapshotExports;
use super::log_storage::LogStorage;
use super::replica::{Replica, StoreMetadata};
use super::snapshot::{self, ReceivedSnapshot};
use crate::broker::Producer;
use crate::consensus::types::{LogId, Proposed, SnapshotMeta, StoredMembership, TypeConfig};
use crate::domain::LogIndex;
use crate::state::Machine;
use crate::storage::Store;
use crate::task;

/// Entries applied under one lock and delivered to the broker as one batch. The bound keeps readers from waiting for
/// long while a node catches up.
const APPLY_BATCH_ENTRIES_MAX: usize = 256;

/// The size limit of a group of entries that are applied together. It bounds the memory for decoding them.
const APPLY_BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(in crate::consensus) type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotData>;

#[derive(Debug)]
pub(in crate::consensus) enum SnapshotData {
    /// The local checkpoint store, exported only when a follower needs it.
    Store(Store),
    /// A snapshot that was received from another node.
    Received(Box<ReceivedSnapshot>),
}

#[derive(Debug)]
pub(in crate::consensus) struct StateMachine {
    replica: Replica,
    /// The Raft log, from which the payloads of large entries are read again, since they are dropped to save memory
    /// while they wait to be applied. It is `None` if entries always arrive whole.
    log: Option<LogStorage>,
    exports: SnapshotExports,
    checkpoints: CheckpointOptions,
    /// Passes applied messages to subscribers, in order of position.
    producer: Producer,
    incoming_dir: PathBuf,
}

/// Takes a checkpoint when openraft wants a snapshot.
#[derive(Debug)]
pub(in crate::consensus) struct CheckpointBuilder(Replica);

impl StateMachine {
    pub(in crate::consensus) fn new(
        replica: Replica,
        log: Option<LogStorage>,
        exports: SnapshotExports,
        checkpoints: CheckpointOptions,
        mut producer: Producer,
        incoming_dir: PathBuf,
    ) -> Self {
        producer.reset(replica.read(Machine::position));
        Self { replica, log, exports, checkpoints, producer, incoming_dir }
    }

    /// Begins a checkpoint if the regular ones can't keep up, or haven't started yet: openraft replays the log before
    /// anything else runs. This must not wait for other tasks, which may themselves wait for applying.
    async fn checkpoint_if_backlogged(&self) -> io::Result<()> {
        if self.replica.read(|machine| self.checkpoints.has_backlog(machine)) {
            // Applying now waits for the checkpoint that is in progress.
            self.replica.store().pacer().suspend();
            checkpoint::begin(&self.replica).await.map_err(io::Error::other)?;
        }
        Ok(())
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok(self.replica.read_state(|state| (state.applied, state.membership.clone())))
    }

    async fn apply<Strm>(&mut self, stream: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut stream = stream.fuse();
        while let Some(first) = stream.next().await {
            self.checkpoint_if_backlogged().await?;

            // Group the entries that are available without waiting.
            let mut entries = Vec::new();
            let mut responders = Vec::new();
            let mut bytes = 0;
            for item in iter::once(first).chain(iter::from_fn(|| stream.next().now_or_never().flatten())) {
                let (mut entry, responder) = item?;
                if let Some(log) = &self.log {
                    entry = log.restore_proposal(entry).await?;
                }
                if let EntryPayload::Normal(proposal) = &entry.payload {
                    bytes += proposal.0.len();
                }

                responders.push((LogIndex::new(entry.log_id.index), responder));
                entries.push(entry);
                if entries.len() == APPLY_BATCH_ENTRIES_MAX || bytes >= APPLY_BATCH_BYTES_MAX {
                    break;
                }
            }

            self.replica.store().pacer().note_logged(bytes);
            let (outcomes, events) = self.replica.apply(entries)?;
            let wake_on_drop = self.producer.deliver(&events);
            self.replica.publish_progress();

            for ((index, responder), outcomes) in responders.into_iter().zip(outcomes) {
                if let Some(responder) = responder {
                    responder.send(Proposed { index, outcomes });
                }
            }

            if let Some(wake_on_drop) = wake_on_drop {
                // Yield so that publishers are answered first. Once the SSE streams are woken, this thread may wait
                // milliseconds for a core.
                tokio::task::yield_now().await;
                drop(wake_on_drop);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        CheckpointBuilder(self.replica.clone())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        let received = match data {
            SnapshotData::Received(received) => *received,
            SnapshotData::Store(store) => {
                let own = self.replica.store();
                let file = self.incoming_dir.join("copy");
                let copy = task::spawn_blocking(move || ReceivedSnapshot::read(&own, &store.export(&file)?.file));
                copy.await.expect("an export never panics").map_err(io::Error::other)?
            }
        };

        snapshot::install(&self.replica, received).await.map_err(io::Error::other)?;
        // The log now continues after the installed snapshot, so a follower couldn't catch up from an older one. Stop
        // offering those.
        self.exports.stop_offering_before(meta.last_log_id.map_or(0, |last| last.index));
        self.producer.reset(self.replica.read(Machine::position));
        self.replica.publish_progress();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        // openraft calls this when a follower needs a snapshot. After the transfer, it assumes that the follower has
        // all entries up to the one in this metadata.
        let meta = self.exports.current().unwrap_or_else(|| self.replica.last_checkpoint().into());
        Ok(Some(snapshot(meta, &self.replica)).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}

impl RaftSnapshotBuilder<TypeConfig> for CheckpointBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let Self(replica) = self;
        checkpoint::take(replica).await.map_err(io::Error::other)?;
        // No separate snapshot is built: the checkpoint is exported later, if a follower needs it.
        Ok(snapshot(replica.last_checkpoint().into(), replica))
    }
}

fn snapshot(meta: SnapshotMeta, replica: &Replica) -> Snapshot {
    Snapshot { meta, snapshot: SnapshotData::Store(replica.store()) }
}

impl From<StoreMetadata> for SnapshotMeta {
    fn from(checkpoint_meta: StoreMetadata) -> Self {
        Self { last_log_id: checkpoint_meta.applied, last_membership: checkpoint_meta.membership }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use futures_util::{TryStreamExt, stream};
    use openraft::StorageError;
    use openraft::entry::RaftEntry as _;
    use openraft::storage::{RaftLogReader, RaftLogStorageExt};
    use openraft::testing::log::{StoreBuilder, Suite};
    use tempfile::TempDir;

    use super::*;
    use crate::broker::{Broker, BrokerOptions};
    use crate::consensus::codec::encode_entry;
    use crate::consensus::testing::TEST_TIMEOUT;
    use crate::consensus::timing::election_backoff::ElectionBackoff;
    use crate::consensus::types::{Proposal, RaftEntry};
    use crate::domain::{DefaultSettings, Epoch, Headers, JsonText, NewMessage, Timestamp, TopicName};
    use crate::state::{Command, DedupWindow, Entry, Quotas};
    use crate::storage::{Log, LogOptions};

    struct Builder;

    impl StoreBuilder<TypeConfig, LogStorage, StateMachine, TempDir> for Builder {
        async fn build(&self) -> Result<(TempDir, LogStorage, StateMachine), StorageError<TypeConfig>> {
            let dir = tempfile::tempdir().expect("a directory");
            let log = Log::open(&dir.path().join("log"), LogOptions::default()).expect("an empty log");
            let machine = state_machine(dir.path(), CheckpointOptions::default());
            Ok((dir, LogStorage::new(log, ElectionBackoff::new(Duration::from_secs(1))), machine))
        }
    }

    /// A state machine that has applied nothing.
    fn state_machine(dir: &Path, checkpoints: CheckpointOptions) -> StateMachine {
        let store = Store::open(&dir.join("state")).expect("an empty store");
        let exports = SnapshotExports::default();
        // The epoch identifies the cluster's history in SSE event ids.
        let (_, producer, _) = Broker::new(Epoch::from_seed([7; 16]), BrokerOptions::default());
        let replica = Replica::new(Machine::new(), StoreMetadata::default(), store);
        StateMachine::new(replica, None, exports, checkpoints, producer, dir.to_owned())
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn log_and_state_machine_keep_openrafts_contract() {
        Suite::<TypeConfig, _, _, _, _>::test_all(Builder).await.expect("the suite passes");
    }

    const OPTIONS: CheckpointOptions =
        CheckpointOptions { bytes: 1_000, rows: 100, interval: Duration::from_secs(30), log_keep_segments: 4 };

    struct Fixture {
        machine: StateMachine,
        next: u64,
        dir: TempDir,
    }

    impl Fixture {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("a directory");
            Self { machine: state_machine(dir.path(), OPTIONS), next: 1, dir }
        }

        /// The next entry, with a message of this size.
        fn entry(&mut self, bytes: usize) -> RaftEntry {
            let log_id = LogId { leader_id: 1.into(), index: self.next };
            self.next += 1;
            let value = JsonText::parse(&format!("\"{}\"", "x".repeat(bytes))).expect("JSON");
            let message = NewMessage::new(value, Headers::default(), None, None);
            let topic = TopicName::parse("orders").expect("a name");
            let publish = Command::Publish { topic, messages: vec![message], create: Some(DefaultSettings::default()) };
            let time = Timestamp::from_millis(self.next);
            let encoded = Entry::join(time, DedupWindow::default(), Quotas::default(), &[publish.encode()]);
            RaftEntry::new(log_id, EntryPayload::Normal(Proposal(encoded)))
        }

        /// Applies a kilobyte of messages, while nothing else runs, as when openraft replays the log.
        async fn apply(&mut self) -> LogId {
            let entry = self.entry(1_000);
            let log_id = entry.log_id;
            let applied = self.machine.apply(stream::iter([Ok((entry, None))]));
            tokio::time::timeout(TEST_TIMEOUT, applied).await.expect("in time").expect("applied");
            log_id
        }
    }

    #[tokio::test]
    async fn large_entries_are_not_held_in_memory_while_they_wait_to_be_applied() {
        let mut fixture = Fixture::new();
        let log = Log::open(&fixture.dir.path().join("log"), LogOptions::default()).expect("an empty log");
        let mut log = LogStorage::new(log, ElectionBackoff::new(Duration::from_secs(1)));
        fixture.machine.log = Some(log.clone());
        let sizes = [10, 50_000, 20, 60_000];
        log.blocking_append(sizes.map(|bytes| fixture.entry(bytes))).await.expect("flushed");

        let waiting: Vec<RaftEntry> = log.entries_stream(1..5).await.try_collect().await.expect("read");
        assert!(waiting.iter().all(|entry| encode_entry(entry).len() < 200));
        let waiting = stream::iter(waiting).map(|entry| Ok((entry, None)));
        fixture.machine.apply(waiting).await.expect("applied");
        assert_eq!(fixture.machine.replica.read(Machine::position).get(), 4);
    }

    #[tokio::test]
    async fn replaying_a_long_log_never_blocks_and_takes_little_memory() {
        let mut fixture = Fixture::new();
        for _ in 0..20 {
            fixture.apply().await;
        }
        assert!(fixture.machine.replica.read(Machine::changed_bytes) <= 5 * 1_100);
        assert!(fixture.machine.replica.last_checkpoint().applied.is_some_and(|applied| applied.index > 10));
    }

    #[tokio::test]
    async fn entries_that_arrive_all_at_once_do_not_accumulate_in_memory() {
        let mut fixture = Fixture::new();
        let entries = Vec::from_iter((0..3 * APPLY_BATCH_ENTRIES_MAX).map(|_| Ok((fixture.entry(100), None))));
        fixture.machine.apply(stream::iter(entries)).await.expect("applied");
        assert!(fixture.machine.replica.last_checkpoint().applied.is_some());
    }

    #[tokio::test]
    async fn followers_are_offered_the_current_snapshot_while_the_log_has_the_entries_after_it() {
        let mut fixture = Fixture::new();
        let first = fixture.apply().await;
        fixture.machine.get_snapshot_builder().await.build_snapshot().await.expect("built");
        let (replica, exports) = (fixture.machine.replica.clone(), fixture.machine.exports.clone());
        let offer = exports.offer(&replica, Some(first)).await.expect("exported");
        assert_eq!(offer.meta.last_log_id, Some(first));

        let second = fixture.apply().await;
        fixture.machine.get_snapshot_builder().await.build_snapshot().await.expect("built");
        let snapshot = fixture.machine.get_current_snapshot().await.expect("read").expect("there is one");
        assert_eq!(snapshot.meta, offer.meta);
        assert_eq!(exports.offer(&replica, Some(first)).await.expect("the current one"), offer);
        // Not the older one, if a follower needs more.
        let newer = exports.offer(&replica, Some(second)).await.expect("exported");
        assert_eq!(newer.meta.last_log_id, Some(second));

        fixture.apply().await;
        fixture.machine.get_snapshot_builder().await.build_snapshot().await.expect("built");
        exports.stop_offering_before(second.index);
        assert_eq!(exports.current(), Some(newer.meta));
        exports.stop_offering_before(second.index + 1);
        let snapshot = fixture.machine.get_current_snapshot().await.expect("read").expect("there is one");
        assert!(snapshot.meta.last_log_id > Some(second));
    }
}
