//! The applied state of this node: the state machine in memory, and the store on disk.
//!
//! Only [`state_machine`](super::state_machine) and checkpoints write to the [`Replica`]; everything else reads it. It
//! holds what this node *has applied*, which says nothing about what the cluster has committed.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Mutex, MutexGuard, watch};

use super::disk_space::DiskSpace;
use crate::consensus::revocations::{RevocationWatch, RevocationWatchers};
use crate::consensus::samples::{self, DigestSamples};
use crate::consensus::types::{LogId, RaftEntry, StoredMembership};
use crate::domain::{LogIndex, NodeId, Position, TokenIdentity};
use crate::state::{Command, Entry, Event, Machine, Outcome, UnindexedTopics};
use crate::storage::{Store, StoreError};

/// The number of recent Raft terms whose first entry a node remembers. These ids are sent with a snapshot, so that its
/// receiver can detect a conflicting history.
const REMEMBERED_TERMS_MAX: usize = 256;

/// How far this node has applied the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The index of the last applied entry, or `None` if no entry was applied yet.
    pub(crate) index: Option<LogIndex>,
    /// The position of the last message.
    pub(crate) position: Position,
    /// The number of all messages so far. It isn't sent to other nodes.
    #[serde(skip)]
    pub(crate) messages: u64,
}

/// A checkpoint failed. The data on disk is intact; this node must stop.
#[derive(Clone, Debug, Error)]
#[error("the checkpoint could not be written")]
pub struct CheckpointError(#[source] Arc<StoreError>);

/// The applied state. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Replica {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// This lock must be fair. With the standard lock, a search that runs in short steps reacquires the lock before
    /// the woken writer runs, and can delay the apply loop for many steps.
    state: RwLock<State>,
    /// Write-locked while a snapshot is being loaded, so that readers of the state can wait for the load to finish.
    snapshot_load_lock: RwLock<()>,
    /// The current on-disk store. Installing a snapshot replaces it.
    store: RwLock<Store>,
    last_checkpoint: RwLock<StoreMetadata>,
    failure: OnceLock<CheckpointError>,
    disk_space: DiskSpace,
    /// Serializes checkpoints, repairs, snapshot installations, and freezing the store for an export.
    store_lock: Mutex<()>,
    progress: watch::Sender<Progress>,
    /// A counter that changes whenever a token is revoked, copied from [`Machine::revocations`] so that tasks can watch
    /// it.
    revocation_version: watch::Sender<u64>,
    last_revocation: RwLock<Instant>,
    revocation_watchers: Arc<RevocationWatchers>,
}

/// The state machine and Raft's metadata.
#[derive(Debug)]
pub(in crate::consensus) struct State {
    pub(in crate::consensus) machine: Machine,
    pub(in crate::consensus) applied: Option<LogId>,
    pub(in crate::consensus) membership: StoredMembership,
    pub(in crate::consensus) departed: BTreeSet<NodeId>,
    /// The first entries of the latest terms that this process has applied, oldest first.
    pub(in crate::consensus) term_starts: Vec<LogId>,
    samples: DigestSamples,
    /// The [period](samples::period_of) of the last entry with commands that this process has applied.
    period: Option<u128>,
    /// Whether `machine` has its topics. They are taken out while a snapshot is being loaded.
    pub(super) has_topics: bool,
    /// Set during a write, so that it stays set if the write panics. The lock has no poisoning of its own, and a
    /// half-applied entry must be neither served nor saved.
    is_poisoned: bool,
}

/// The Raft metadata saved with a checkpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::consensus) struct StoreMetadata {
    /// The last entry that the store holds.
    pub(in crate::consensus) applied: Option<LogId>,
    pub(in crate::consensus) membership: StoredMembership,
    /// The former members. They can never rejoin: what they acknowledged no longer counts, and they could form a quorum
    /// under a stale membership.
    pub(in crate::consensus) departed: BTreeSet<NodeId>,
}

impl Replica {
    pub(in crate::consensus) fn new(machine: Machine, checkpoint_meta: StoreMetadata, store: Store) -> Self {
        let revocation_version = watch::Sender::new(machine.revocations());
        let state = State::new(machine, &checkpoint_meta);
        let progress = watch::Sender::new(state.progress());

        let inner = Inner {
            state: RwLock::new(state),
            snapshot_load_lock: RwLock::default(),
            store: RwLock::new(store),
            last_checkpoint: RwLock::new(checkpoint_meta),
            failure: OnceLock::new(),
            disk_space: DiskSpace::default(),
            store_lock: Mutex::new(()),
            progress,
            revocation_version,
            last_revocation: RwLock::new(Instant::now()),
            revocation_watchers: Arc::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Reads the state machine. `read` must be short: applying waits for it. Blocks while the node loads a snapshot.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Machine) -> T) -> T {
        let mut state = self.inner.state.read();
        if !state.has_topics {
            drop(state);
            let _loaded = run_blocking(|| self.inner.snapshot_load_lock.read());
            state = self.inner.state.read();
        }

        assert!(state.has_topics, "a node that can't load its snapshot stops");
        assert!(!state.is_poisoned, "{NOT_POISONED}");
        read(&state.machine)
    }

    /// Whether [`Self::read`] would wait for a snapshot.
    pub(crate) fn is_loading(&self) -> bool {
        self.inner.snapshot_load_lock.is_locked_exclusive()
    }

    /// The store, which holds everything up to the last checkpoint. Don't keep it: a snapshot may replace it.
    pub(crate) fn store(&self) -> Store {
        self.inner.store.read().clone()
    }

    /// Returns an error that describes the damage, if any retained messages or idempotency keys can't be read.
    pub(crate) fn damage(&self) -> Option<StoreError> {
        let store = self.store();
        if let Some(damage) = store.damage() {
            return Some(damage);
        }
        if self.read(Machine::has_placeholders) {
            return Some(store.missing_data_error("what was damaged at the start"));
        }
        None
    }

    pub(crate) fn samples(&self) -> DigestSamples {
        self.read_state(|state| state.samples.clone())
    }

    /// Adds the last applied entry to the [samples](Self::samples).
    pub(crate) fn take_sample(&self) {
        self.write_state(State::take_sample);
    }

    /// Watches this node's applied index and message position.
    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.inner.progress.subscribe()
    }

    /// Watches token revocations. Updated before later messages reach any subscriber.
    pub(crate) fn revocations(&self) -> watch::Receiver<u64> {
        self.inner.revocation_version.subscribe()
    }

    /// Watches the revocations that may cover one credential.
    pub(crate) fn watch_revocations(&self, identity: &TokenIdentity) -> RevocationWatch {
        self.inner.revocation_watchers.watch(identity)
    }

    /// Tells everything that watches for revocations, such as open streams, to check whether its credential is still
    /// valid.
    pub(crate) fn signal_all_credentials(&self) {
        self.inner.revocation_watchers.signal_all();
    }

    /// When this node last applied a revocation, or was started.
    pub(crate) fn last_revocation(&self) -> Instant {
        *self.inner.last_revocation.read()
    }

    /// Reads the state without waiting for a snapshot to load, so that heartbeats are still answered (openraft makes
    /// votes wait). The topics may be missing meanwhile, so read them only while holding [`Self::lock_store`].
    pub(in crate::consensus) fn read_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        let state = self.inner.state.read();
        assert!(!state.is_poisoned, "{NOT_POISONED}");
        read(&state)
    }

    pub(super) fn write_state<T>(&self, write: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.inner.state.write();
        assert!(!std::mem::replace(&mut state.is_poisoned, true), "{NOT_POISONED}");
        let written = write(&mut state);
        state.is_poisoned = false;
        written
    }

    pub(in crate::consensus) fn last_checkpoint(&self) -> StoreMetadata {
        self.inner.last_checkpoint.read().clone()
    }

    pub(super) fn set_last_checkpoint(&self, checkpoint_meta: StoreMetadata) {
        *self.inner.last_checkpoint.write() = checkpoint_meta;
    }

    /// Why the store can't be written, if it can't.
    pub(in crate::consensus) fn failure(&self) -> Option<CheckpointError> {
        self.inner.failure.get().cloned()
    }

    /// Records that the store can't be written. Keeps the first reason.
    pub(in crate::consensus) fn fail(&self, error: StoreError) -> CheckpointError {
        let error = CheckpointError(Arc::new(error));
        let _ = self.inner.failure.set(error.clone());
        error
    }

    pub(in crate::consensus) fn disk_space(&self) -> &DiskSpace {
        &self.inner.disk_space
    }

    /// Waits until nothing else changes the store's rows.
    pub(super) async fn lock_store(&self) -> MutexGuard<'_, ()> {
        self.inner.store_lock.lock().await
    }

    /// Applies a group of committed entries. Returns the outcomes of each, and the events for the broker. Call
    /// [`Self::publish_progress`] once the broker has them.
    ///
    /// # Errors
    /// An entry can't be decoded. This node must stop.
    pub(in crate::consensus) fn apply(&self, entries: Vec<RaftEntry>) -> io::Result<(Vec<Vec<Outcome>>, Vec<Event>)> {
        // The entries are decoded before the state is locked, so that decoding doesn't block readers.
        let mut decoded = Vec::with_capacity(entries.len());
        let mut revoked = Vec::new();
        for entry in entries {
            let change = match entry.payload {
                openraft::EntryPayload::Blank => DecodedPayload::Nothing,
                openraft::EntryPayload::Normal(proposal) => {
                    let entry = Entry::decode(&proposal.0).map_err(io::Error::other)?;
                    for command in &entry.commands {
                        if let Command::Revoke { target, .. } = command {
                            revoked.push(target.clone());
                        }
                    }
                    DecodedPayload::Commands(entry)
                }
                openraft::EntryPayload::Membership(membership) => {
                    DecodedPayload::Membership(StoredMembership::new(Some(entry.log_id), membership))
                }
            };
            decoded.push((entry.log_id, change));
        }

        let mut events: Vec<Event> = Vec::new();
        let (outcomes, revocation_version) = self.write_state(|state| {
            let apply = |(log_id, change)| state.apply(log_id, change, &mut events);
            (decoded.into_iter().map(apply).collect(), state.machine.revocations())
        });

        if *self.inner.revocation_version.borrow() != revocation_version {
            self.announce_revocations(revocation_version);
            for target in &revoked {
                self.inner.revocation_watchers.signal(target);
            }
        }
        Ok((outcomes, events))
    }

    /// Updates [`Self::progress`]. The broker must get the events first: otherwise a stream that goes live at its
    /// resume cursor would receive earlier messages again.
    pub(super) fn publish_progress(&self) {
        self.inner.progress.send_replace(self.read_state(State::progress));
        self.inner.disk_space.forget_refused_snapshot();
    }

    /// Switches to a snapshot's store, and to the state that `load` returns. `load` reuses the memory of the old
    /// topics, since there may not be enough for two states. This blocks. Call it while holding [`Self::lock_store`],
    /// and call [`Self::publish_progress`] afterwards.
    ///
    /// # Errors
    /// The error of `load`. The node then has no state, and must stop.
    pub(super) fn replace<E>(
        &self,
        store: Store,
        load: impl FnOnce(UnindexedTopics) -> Result<(Machine, StoreMetadata), E>,
    ) -> Result<(), E> {
        let snapshot_load_lock = self.inner.snapshot_load_lock.write();
        let (topics, old_store) = self.write_state(|state| {
            state.has_topics = false;
            (state.machine.take_topics(), std::mem::replace(&mut *self.inner.store.write(), store))
        });
        drop(old_store);

        let (machine, checkpoint_meta) = load(topics)?;
        drop(self.write_state(|state| std::mem::replace(state, State::new(machine, &checkpoint_meta))));
        self.set_last_checkpoint(checkpoint_meta);

        // It is unknown which revocations the snapshot has added, so every credential in use must be checked again.
        self.announce_revocations(self.read(Machine::revocations));
        self.signal_all_credentials();
        drop(snapshot_load_lock);
        Ok(())
    }

    fn announce_revocations(&self, revocation_version: u64) {
        *self.inner.last_revocation.write() = Instant::now();
        self.inner.revocation_version.send_replace(revocation_version);
    }
}

const NOT_POISONED: &str = "applying an entry never panics";

/// Runs the blocking function `wait`. On a multi-threaded runtime, this thread's other tasks move to another thread
/// meanwhile.
fn run_blocking<T>(wait: impl FnOnce() -> T) -> T {
    let has_threads = Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if has_threads { tokio::task::block_in_place(wait) } else { wait() }
}

enum DecodedPayload {
    Nothing,
    Commands(Entry),
    Membership(StoredMembership),
}

impl State {
    fn new(machine: Machine, checkpoint_meta: &StoreMetadata) -> Self {
        let StoreMetadata { applied, membership, departed } = checkpoint_meta.clone();
        Self {
            machine,
            applied,
            membership,
            departed,
            term_starts: Vec::new(),
            samples: DigestSamples::default(),
            period: None,
            has_topics: true,
            is_poisoned: false,
        }
    }

    /// The metadata of a store that holds this state.
    pub(super) fn metadata(&self) -> StoreMetadata {
        StoreMetadata { applied: self.applied, membership: self.membership.clone(), departed: self.departed.clone() }
    }

    fn apply(&mut self, log_id: LogId, change: DecodedPayload, events: &mut Vec<Event>) -> Vec<Outcome> {
        let index = LogIndex::new(log_id.index);
        let begins_term = self.applied.is_none_or(|applied| applied.leader_id != log_id.leader_id);
        self.applied = Some(log_id);

        if begins_term {
            if self.term_starts.len() == REMEMBERED_TERMS_MAX {
                self.term_starts.remove(0);
            }
            self.term_starts.push(log_id);
            self.machine.request_jump();
        }

        match change {
            DecodedPayload::Nothing => self.machine.skip(index),
            DecodedPayload::Membership(membership) => {
                self.machine.skip(index);
                let is_member = |node: &NodeId| membership.membership().get_node(node).is_some();
                if begins_term {
                    // An elected leader begins its term with a blank entry. A term that begins with a membership entry
                    // therefore starts a new cluster, as after a restore. The old cluster's removed nodes can be
                    // forgotten, since the new cluster id keeps them out.
                    self.departed.clear();
                } else {
                    let before = self.membership.membership().nodes().map(|(node, _)| *node);
                    self.departed.extend(before.filter(|node| !is_member(node)));
                }

                for (node, _) in membership.membership().nodes() {
                    self.machine.reserve_node_id(*node);
                }
                self.membership = membership;
            }
            DecodedPayload::Commands(entry) => {
                let period = samples::period_of(entry.time);
                let outcomes = self.machine.apply(index, entry, events);
                if self.period.replace(period) != Some(period) {
                    self.take_sample();
                }
                return outcomes;
            }
        }
        Vec::new()
    }

    fn take_sample(&mut self) {
        if self.has_topics
            && let Some(applied) = self.applied
        {
            self.samples.add(LogIndex::new(applied.index), self.machine.digest());
        }
    }

    fn progress(&self) -> Progress {
        let index = self.applied.map(|applied| LogIndex::new(applied.index));
        Progress { index, position: self.machine.position(), messages: self.machine.message_count() }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn loading_a_snapshot_blocks_readers_but_not_raft() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(dir.path()).expect("an empty store");
        let replica = Replica::new(Machine::new(), StoreMetadata::default(), store.clone());
        let [installer, reader, raft] = [(); 3].map(|()| replica.clone());
        let [(begin, begun), (end, ended)] = [(); 2].map(|()| oneshot::channel());
        let load = move |_| {
            begin.send(()).expect("the test waits");
            let mut machine = Machine::new();
            machine.skip(LogIndex::new(7));
            ended.blocking_recv().map(|()| (machine, StoreMetadata::default()))
        };
        let installed = tokio::task::spawn_blocking(move || installer.replace(store, load));
        begun.await.expect("it loads");
        assert!(replica.is_loading());
        let read = tokio::spawn(async move {
            // The only worker gets to this task once the reader waits.
            tokio::spawn(async move { raft.read_state(|_| end.send(())) });
            reader.read(Machine::applied)
        });
        assert_eq!(read.await.expect("no panic"), LogIndex::new(7));
        installed.await.expect("no panic").expect("loaded");
        assert!(!replica.is_loading());
    }
}
