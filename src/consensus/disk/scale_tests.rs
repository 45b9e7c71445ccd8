//! Replicas with thousands of topics go through checkpoints, sweeps, restarts and snapshots, and must stay like a state
//! machine that has only applied the log.

use std::path::Path;
use std::time::Instant;

use fastrand::Rng;
use futures_util::{FutureExt, stream};
use openraft::EntryPayload;
use openraft::entry::RaftEntry as _;
use openraft::storage::RaftStateMachine;

use super::checkpoint::{self, CheckpointOptions};
use super::exports::SnapshotExports;
use super::loading;
use super::replica::Replica;
use super::state_machine::StateMachine;
use crate::broker::{Broker, BrokerOptions, Delivery, Encoding};
use crate::consensus::types::{LogId, Proposal, RaftEntry};
use crate::domain::{
    Epoch, Headers, IdempotencyKey, JsonText, LogIndex, Message, NewMessage, Pattern, Position, Retention, Selection,
    Timestamp, TopicName,
};
use crate::fuzz::tmpfs_dir;
use crate::state::{Command, DedupWindow, Entry, HistoryRange, Machine, MessageSource, PageLimit, Quotas, View, rows};
use crate::storage::{Store, StoreError};

/// Their first checkpoint has thousands of rows, and megabytes.
const TOPICS: usize = 2_500;

const ROUNDS: usize = 8;

/// More than are applied as one group.
const ROUND_ENTRIES: usize = 300;

const KEYS_MAX: u64 = 3;
const PLENTY: u64 = u64::MAX / 2;

#[derive(Default)]
struct Model {
    machine: Machine,
    log: Vec<RaftEntry>,
}

struct Node {
    machine: StateMachine,
    replica: Replica,
    broker: Broker,
}

impl Model {
    fn append(&mut self, commands: &[Command]) {
        let index = self.log.len() as u64 + 1;
        let window = DedupWindow { max_keys: KEYS_MAX, ..DedupWindow::default() };
        let commands: Vec<_> = commands.iter().map(Command::encode).collect();
        let encoded = Entry::join(Timestamp::from_millis(10 * index), window, Quotas::default(), &commands);
        self.machine.apply(LogIndex::new(index), Entry::decode(&encoded).expect("an entry"), &mut Vec::new());
        self.log.push(RaftEntry::new(LogId { leader_id: 1.into(), index }, EntryPayload::Normal(Proposal(encoded))));
    }
}

impl Node {
    fn start(dir: &Path) -> Self {
        let (store, loaded) = loading::open(&dir.join("state"), |_| Ok::<_, StoreError>(())).expect("an intact store");
        let (machine, metadata) = loaded.expect("all rows of a checkpoint");
        let replica = Replica::new(machine, metadata, store);
        let (broker, producer, _) = Broker::new(Epoch::from_seed([7; 16]), BrokerOptions::default());
        let (exports, options) = (SnapshotExports::default(), CheckpointOptions::default());
        Self {
            machine: StateMachine::new(replica.clone(), None, exports, options, producer, dir.to_owned()),
            replica,
            broker,
        }
    }

    /// Applies the rest of the log at once, and compares the digests of its last entry, and all messages.
    async fn catch_up(&mut self, model: &Model) {
        let applied = usize::try_from(self.replica.read(Machine::applied).get()).expect("a short log");
        let entries = model.log[applied..].iter().map(|entry| Ok((entry.clone(), None)));
        self.machine.apply(stream::iter(entries)).await.expect("applied");
        let (store, last) = (self.replica.store(), model.machine.applied());
        self.replica.read(|machine| {
            assert_eq!(
                machine.digest_checkpoint(last).expect("marked"),
                model.machine.digest_checkpoint(last).expect("marked")
            );
            for topic in model.machine.topic_infos("", None, usize::MAX) {
                assert_eq!(messages(machine, &store, &topic.name), messages(&model.machine, &store, &topic.name));
            }
        });
    }

    /// Both kinds of export trim the evicted messages and keys alike.
    fn assert_exports_agree(&self) {
        let freeze = || self.replica.store().freeze().expect("frozen");
        let [eager, lazy] = [freeze().export(), freeze().export_lazily()]
            .map(|export| export.expect("exported").read(0, usize::MAX).expect("readable"));
        assert!(eager == lazy);
    }

    fn reclaim(&self) {
        let store = self.replica.store();
        assert!((0..100).any(|_| !store.reclaim(PLENTY, 0).expect("reclaimed")), "reclaiming ends");
    }

    /// Afterwards, the rows hold no message but the retained ones.
    fn sweep(&self) {
        let store = self.replica.store();
        let steps = (0..100).take_while(|_| store.sweep(Instant::now(), PLENTY).expect("swept").is_some()).count();
        assert!(steps < 100 && store.unswept_since().is_none(), "a sweep ends");
        let rows =
            store.range(&rows::MESSAGE_ROWS.start, &rows::MESSAGE_ROWS.end, false).map(|row| row.expect("intact"));
        let stored =
            rows.map(|(key, value)| rows::decode_messages(&name(0), &key, &value).expect("messages").len() as u64);
        let topics = self.replica.read(|machine| machine.topic_infos("", None, usize::MAX));
        assert_eq!(stored.sum::<u64>(), topics.iter().map(|topic| topic.messages).sum::<u64>());
    }

    /// Its subscribers have to learn that they have missed something.
    async fn install_snapshot_of(&mut self, leader: &mut Self) {
        let all = Selection::pattern(Pattern::parse("**").expect("a pattern"));
        let mut subscription = self.broker.subscribe(all, Encoding::Full);
        let snapshot = leader.machine.get_current_snapshot().await.expect("read").expect("a checkpoint");
        self.machine.install_snapshot(&snapshot.meta, snapshot.snapshot).await.expect("installed");
        assert_eq!(subscription.next().now_or_never(), Some(Delivery::Behind));
    }
}

fn messages(machine: &Machine, store: &Store, topic: &TopicName) -> Vec<Message> {
    let all = HistoryRange { after: Position::ZERO, before: None, reverse: false, view: View::Retained };
    let page = machine.history(topic, all, PageLimit { messages: usize::MAX, bytes: u64::MAX }).expect("a topic");
    let fetch = |source| match source {
        MessageSource::Memory(message) => Message::clone(&message),
        MessageSource::Stored { topic, name, position } => {
            let (key, value) = store.packed_row(&rows::message_key(topic, position)).expect("intact").expect("a row");
            let row = rows::decode_messages(&name, &key, &value).expect("messages");
            row.into_iter().find(|message| message.position == position).expect("it is in its row")
        }
    };
    page.sources.into_iter().map(fetch).collect()
}

fn name(number: usize) -> TopicName {
    TopicName::parse(&format!("t:{number}")).expect("a name")
}

/// A few messages, some with keys that may be known. Topics evict by count, and some by age.
fn publish(rng: &mut Rng, number: usize) -> Command {
    let message = |_| {
        let key = rng.u32(..20);
        let value = JsonText::parse(&format!("\"{}\"", "x".repeat(40 * key as usize))).expect("JSON");
        let key = (!key.is_multiple_of(4)).then(|| IdempotencyKey::parse(&key.to_string()).expect("a key"));
        NewMessage::new(value, Headers::default(), None, key)
    };
    let max_age_seconds = if number.is_multiple_of(7) { 5 } else { 1_000 };
    let retention = Retention { max_messages: 1 + number as u64 % 4, max_age_seconds, ..Retention::default() };
    Command::Publish {
        topic: name(number),
        messages: (0..=number % 3).map(message).collect(),
        create: Some(retention.into()),
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn compaction_snapshots_and_restarts_preserve_the_contents_of_many_topics() {
    let (dirs, mut model, mut rng) = ([tmpfs_dir(), tmpfs_dir()], Model::default(), Rng::with_seed(1));
    let [mut leader, mut follower] = dirs.each_ref().map(|dir| Node::start(dir.path()));
    model.append(&Vec::from_iter((0..TOPICS).map(|number| publish(&mut rng, number))));
    for round in 0..ROUNDS {
        for _ in 0..ROUND_ENTRIES {
            let number = rng.usize(..TOPICS);
            let is_deleted = rng.u8(..8) == 0;
            model.append(&[if is_deleted {
                Command::DeleteTopic { name: name(number) }
            } else {
                publish(&mut rng, number)
            }]);
        }
        model.append(&[Command::RecordDigest]);
        leader.catch_up(&model).await;
        checkpoint::take(&leader.replica).await.expect("a checkpoint");
        match round % 4 {
            0 => leader.assert_exports_agree(),
            1 => leader.reclaim(),
            2 => follower.install_snapshot_of(&mut leader).await,
            _ => leader.sweep(),
        }
        drop(leader);
        leader = Node::start(dirs[0].path());
    }
    model.append(&[Command::RecordDigest]);
    leader.catch_up(&model).await;
    follower.catch_up(&model).await;
}
