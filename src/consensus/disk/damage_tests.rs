//! A node whose log or store is damaged keeps every message that is left, and never passes its damage on.

use std::fs;
use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::FutureExt;
use openraft::EntryPayload;
use tempfile::TempDir;
use tokio::time::timeout;

use super::exports::SnapshotExports;
use super::recovery::{self, Recovered};
use super::replica::{Replica, StoreMetadata};
use super::rescue::{RecoveryDataLoss, Rescue};
use super::{checkpoint, loading};
use crate::consensus::testing::{TEST_TIMEOUT, endpoint, start_first_node};
use crate::consensus::types::{LogId, Membership, Proposal, RaftEntry, Vote};
use crate::consensus::{Consensus, Peers, Timing, codec};
use crate::domain::{Headers, JsonText, LogIndex, Message, NewMessage, NodeId, Retention, Timestamp, TopicName};
use crate::state::{self, Command, DedupWindow, Entry, Machine, MissingMessages, Quotas, UnindexedTopics, rows};
use crate::storage::{Change, DataDir, Log, LogOptions, Store};

/// The data directory of node 1.
struct Fixture {
    dir: DataDir,
    _temporary: TempDir,
}

impl Fixture {
    async fn new(in_log: &[RaftEntry], in_store: &[RaftEntry]) -> Self {
        let temporary = tempfile::tempdir().expect("a directory");
        let fixture = Self { dir: DataDir::open(temporary.path()).expect("opens"), _temporary: temporary };

        let records = in_log.iter().map(|entry| (LogIndex::new(entry.log_id.index), codec::encode_entry(entry)));
        fixture.log().append(records.collect(), drop);
        fixture.log().save_vote(codec::encode(&Vote::new(2, NodeId::new(1))), drop);

        let replica = Replica::new(Machine::new(), StoreMetadata::default(), fixture.store());
        replica.apply(in_store.to_vec()).expect("applied");
        checkpoint::take(&replica).await.expect("written");
        fixture
    }

    /// The only member of a cluster. Messages 1 to 3 are only in its store, and any later ones only in its log.
    async fn with_purged_log(messages: u64) -> Self {
        let entries = history(&[1], messages);
        let fixture = Self::new(&entries, &entries[..=3]).await;
        fixture.purge_log(entries[3].log_id);
        fixture
    }

    fn log(&self) -> Log {
        Log::open(&self.dir.log_dir(), LogOptions::default()).expect("an intact log")
    }

    fn store(&self) -> Store {
        Store::open(&self.dir.state_dir()).expect("an intact store")
    }

    fn purge_log(&self, upto: LogId) {
        self.log().purge(LogIndex::new(upto.index), codec::encode(&upto), drop);
    }

    fn segments_dir(&self) -> PathBuf {
        self.dir.state_dir().join("segments")
    }

    async fn recover(&self) -> Recovered {
        let (state_dir, incoming_dir, peers) = (self.dir.state_dir(), self.dir.incoming_dir(), Peers::new(endpoint(1)));
        Box::pin(recovery::recover(self.log(), &state_dir, &incoming_dir, &peers, &[], &false.into()))
            .await
            .expect("recovered")
    }

    async fn start(&self) -> Consensus {
        let consensus = Box::pin(start_first_node(self.dir.path(), Timing::default(), None)).await;
        timeout(TEST_TIMEOUT, consensus.caught_up()).await.expect("it applies its log");
        consensus
    }
}

/// The log of a cluster, in which the message with seq `n` has the index `n`. Its topic retains three messages.
fn history(voters: &[u64], messages: u64) -> Vec<RaftEntry> {
    let membership = Membership::new_with_defaults(vec![voters.iter().copied().map(NodeId::new).collect()], []);
    let first =
        RaftEntry { log_id: LogId { leader_id: 0.into(), index: 0 }, payload: EntryPayload::Membership(membership) };
    [first].into_iter().chain((1..=messages).map(publish)).collect()
}

fn publish(index: u64) -> RaftEntry {
    let value = JsonText::parse(&format!("\"message {index}\"")).expect("JSON");
    let messages = vec![NewMessage::new(value, Headers::default(), None, None)];
    let retention = Retention { max_messages: 3, ..Retention::default() };
    let publish = Command::Publish { topic: topic(), messages, create: Some(retention.into()) };
    let entry = Entry::join(Timestamp::now(), DedupWindow::default(), Quotas::default(), &[publish.encode()]);
    RaftEntry { log_id: LogId { leader_id: 1.into(), index }, payload: EntryPayload::Normal(Proposal(entry)) }
}

fn topic() -> TopicName {
    TopicName::parse("orders").expect("a name")
}

fn stored_messages(store: &Store) -> Vec<Message> {
    let rows = store.range(&rows::MESSAGE_ROWS.start, &rows::MESSAGE_ROWS.end, false).map(|row| row.expect("intact"));
    rows.flat_map(|(key, value)| rows::decode_messages(&topic(), &key, &value).expect("messages")).collect()
}

fn stored_seqs(store: &Store) -> Vec<u64> {
    stored_messages(store).iter().map(|message| message.seq.get()).collect()
}

/// Finds the file in `dir` that contains `text`, and the offset of the text.
fn find(dir: &Path, text: &str) -> (PathBuf, usize) {
    let mut files = fs::read_dir(dir).expect("a directory").map(|file| file.expect("a file").path());
    let offset_in = |file: &Path| memchr::memmem::find(&fs::read(file).expect("readable"), text.as_bytes());
    files.find_map(|file| offset_in(&file).map(|offset| (file, offset))).expect("a file has the text")
}

fn flip_bit((file, offset): &(PathBuf, usize)) {
    let mut bytes = fs::read(file).expect("readable");
    bytes[*offset] ^= 1;
    fs::write(file, bytes).expect("written");
}

/// Makes the node treat its disk as full, as a checkpoint that doesn't fit does.
fn mark_disk_full(consensus: &Consensus) {
    consensus.replica().disk_space().wait().now_or_never();
}

/// Runs `work` in its own runtime. Any node that it starts is killed when it ends.
fn run_and_kill<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(work)
}

#[tokio::test]
async fn a_damaged_store_is_set_aside_and_rebuilt_from_a_complete_log() {
    let entries = history(&[1], 3);
    let fixture = Fixture::new(&entries, &entries).await;
    flip_bit(&find(&fixture.segments_dir(), "message 2"));

    let consensus = fixture.start().await;
    checkpoint::take(consensus.replica()).await.expect("written");
    assert_eq!(stored_seqs(&consensus.replica().store()), [1, 2, 3]);
    assert!(fixture.dir.path().join("state-damaged-1").exists());
}

#[tokio::test]
async fn a_damaged_log_drops_the_entries_before_the_checkpoint_only_if_the_store_is_intact() {
    let entries = history(&[1], 3);
    let fixture = Fixture::new(&entries, &entries).await;
    let in_store = find(&fixture.segments_dir(), "message 2");
    flip_bit(&find(&fixture.dir.log_dir(), "message 1"));

    flip_bit(&in_store);
    let error = recovery::open_log(&fixture.dir, LogOptions::default()).expect_err("only the log has message 2");
    assert!(error.is_damage(), "{error}");

    flip_bit(&in_store);
    let log = recovery::open_log(&fixture.dir, LogOptions::default()).expect("the store has all messages");
    assert_eq!(log.state().first, LogIndex::new(4));
}

#[tokio::test]
async fn a_checkpoint_that_has_waited_for_a_failed_snapshot_installation_leaves_the_store_usable() {
    let fixture = Fixture::with_purged_log(3).await;
    let Recovered { store, machine, checkpoint_meta, .. } = fixture.recover().await;
    let replica = Replica::new(machine, checkpoint_meta, store.clone());
    replica.apply(vec![publish(4)]).expect("applied");

    // The checkpoint measures the old state, and then has to wait for the installation.
    let installing = replica.lock_store().await;
    let mut taking = Box::pin(checkpoint::take(&replica));
    assert!((&mut taking).now_or_never().is_none());
    tokio::task::yield_now().await;

    replica.replace(store.clone(), |_| Err("the snapshot can't be loaded")).expect_err("it fails");
    drop(installing);
    taking.await.expect("no error");

    loading::load(&store, UnindexedTopics::default()).expect("a restart can load the store");
    assert_eq!(stored_seqs(&store), [1, 2, 3]);
}

#[tokio::test]
async fn a_repair_waits_for_the_checkpoint_that_saves_the_evictions_in_its_rows() {
    // Message 4 evicts message 1, which shares a row with messages 2 and 3.
    let fixture = Fixture::with_purged_log(4).await;
    let on_other_node = stored_messages(&fixture.store());
    let fetch = |missing: MissingMessages| {
        let wanted = on_other_node.iter().filter(|message| missing.positions.contains(&message.position));
        ready(missing.rows(&state::pack_for_repair(&Vec::from_iter(wanted.cloned().map(Arc::new)))))
    };
    flip_bit(&find(&fixture.segments_dir(), "message 2"));
    let consensus = fixture.start().await;
    let store = consensus.replica().store();

    mark_disk_full(&consensus);
    let repaired = consensus.repair(fetch).await.expect("no error");
    loading::load(&store, UnindexedTopics::default()).expect("a restart can load the store");
    assert_eq!(repaired, 0);

    consensus.replica().disk_space().clear_disk_full();
    assert_eq!(consensus.repair(fetch).await.expect("no error"), 1);
    assert_eq!(stored_seqs(&store), [2, 3, 4]);
}

#[test]
fn an_unreadable_segment_is_kept_while_its_messages_are_retained() {
    let fixture = run_and_kill(Fixture::with_purged_log(3));
    let (segment, _) = find(&fixture.segments_dir(), "message 2");
    let intact = fs::read(&segment).expect("readable");

    fs::write(&segment, []).expect("written");
    run_and_kill(async { fixture.start().await.forget_unreadable().await }).expect("no error");

    fs::write(&segment, intact).expect("written");
    assert_eq!(stored_seqs(&run_and_kill(fixture.recover()).store), [1, 2, 3]);
}

#[tokio::test]
async fn a_node_that_has_started_without_some_messages_reports_damage_and_offers_no_snapshot() {
    let fixture = Fixture::with_purged_log(3).await;
    let keys = rows::MESSAGE_ROWS.start.to_vec()..=rows::MESSAGE_ROWS.end.to_vec();
    fixture.store().commit([Change::DeleteRange { keys, keep_last: false }]).expect("deleted");

    let Recovered { store, machine, checkpoint_meta, .. } = fixture.recover().await;
    assert!(store.damage().is_none(), "every remaining row is intact");
    let replica = Replica::new(machine, checkpoint_meta, store);
    assert!(replica.damage().is_some());
    SnapshotExports::default().offer(&replica, None).await.expect_err("the snapshot would lack messages");
}

#[tokio::test]
async fn a_node_with_a_full_disk_or_a_damaged_store_does_not_count_as_a_copy_of_the_data() {
    let fixture = Fixture::with_purged_log(3).await;
    let consensus = fixture.start().await;

    mark_disk_full(&consensus);
    assert!(consensus.describe_store().await.is_none());
    consensus.replica().disk_space().clear_disk_full();
    assert!(consensus.describe_store().await.is_some());

    flip_bit(&find(&fixture.segments_dir(), "message 2"));
    assert!(consensus.replica().store().all().any(|row| row.is_err()));
    assert!(consensus.describe_store().await.is_none());
}

#[tokio::test]
async fn a_rescue_drops_the_entries_that_a_later_leader_has_overwritten() {
    // The leader of term 2 has replaced the entries from index 2 on. The store has its entry, but the log is older.
    let in_log = history(&[1, 2, 3], 4);
    let overwrite = RaftEntry { log_id: LogId { leader_id: 2.into(), index: 2 }, payload: EntryPayload::Blank };
    let fixture = Fixture::new(&in_log, &[&in_log[..2], &[overwrite]].concat()).await;

    let rescue = Rescue::plan(&fixture.dir).expect("planned");
    assert_eq!(rescue.losses(), [RecoveryDataLoss::Entries(3..5)]);
    rescue.execute(&fixture.dir, NodeId::new(1), &fixture.dir.path().join("set-aside-1")).expect("executed");

    let consensus = fixture.start().await;
    checkpoint::take(consensus.replica()).await.expect("written");
    assert_eq!(stored_seqs(&consensus.replica().store()), [1]);
}
