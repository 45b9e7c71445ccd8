//! Recovery at startup: reads the state from disk, and repairs the checkpoint store if needed.
//!
//! The log holds what was acknowledged; the store holds what was purged from the log. A damaged log stops the node,
//! unless the damage provably concerns only entries that the store has.
//!
//! For a store that is damaged, missing or too old, the first of these that applies is done:
//!
//! 1. If the log reaches back to the beginning, the store is rebuilt from it.
//! 2. If only rows of messages are damaged, the node starts, and [repairs](super::repair) them as it runs.
//! 3. The sole member of a cluster starts with [what is intact](crate::state::Salvage), unless the manifest or a whole
//!    segment of metadata rows is lost, each with its copy.
//! 4. Another node's snapshot [replaces](super::replacement) the store.
//! 5. The node doesn't start, and has changed no file of the store.
//!
//! A damaged store is set aside only when its replacement is available, or when an offered snapshot needs the disk
//! space.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use thiserror::Error;
use tokio::time::sleep;
use tracing::{error, warn};

use super::replacement::{StoreReplacement, empty_store};
use super::replica::StoreMetadata;
use super::rescue::is_store_damaged;
use super::snapshot::SnapshotError;
use super::{checkpoint, loading};
use crate::consensus::codec::{self, CodecError};
use crate::consensus::transport::peers::Peers;
use crate::consensus::types::{LogId, RaftEntry};
use crate::domain::LogIndex;
use crate::state::{self, LostTopic, Machine, Salvage, UnindexedTopics};
use crate::storage::{DataDir, Log, LogError, LogOptions, SalvagedLog, SetAside, Store, StoreError};
use crate::task;

/// The state that consensus starts with.
#[derive(Debug)]
pub(crate) struct Recovered {
    pub(in crate::consensus) log: Log,
    pub(in crate::consensus) store: Store,
    pub(in crate::consensus) machine: Machine,
    pub(in crate::consensus) checkpoint_meta: StoreMetadata,
}

/// The state could not be recovered. No acknowledged data was discarded.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// Neither the log nor another node can replace the store.
    #[error(
        "the checkpoint in {} is lost ({why}), the log reaches back only to entry {first}, and no other node gave a \
         snapshot", dir.display()
    )]
    Lost { dir: PathBuf, why: String, first: LogIndex },
    /// The Raft log is lost, and with it the node's saved vote. If the node started, it could vote twice in one term.
    #[error("the log is empty, but {} holds a checkpoint", dir.display())]
    LogMissing { dir: PathBuf },
    /// The store can't be opened, but may be intact.
    #[error("the checkpoint can't be opened")]
    Store(#[source] StoreError),
    #[error("the checkpoint in {} was written by another version of this program", dir.display())]
    Version { dir: PathBuf, source: state::CodecError },
    #[error("the checkpoint could not be replaced by a snapshot")]
    Snapshot(#[from] SnapshotError),
    /// The log's metadata can't be decoded.
    #[error("the log was written by another version")]
    Log(#[source] CodecError),
}

/// How often a start that lacks disk space is tried again.
const SPACE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// An open store, with the state machine and the Raft metadata that were loaded from it.
type LoadedStore = (Store, Machine, StoreMetadata);

/// Why the store on disk can't be used at startup.
#[derive(Debug)]
enum UnusableStore {
    /// The store is missing, damaged or outdated, and must be replaced.
    Lost(String),
    Refused(RecoveryError),
}

impl From<StoreError> for UnusableStore {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Damaged { .. } => Self::Lost(error.to_string()),
            error => Self::Refused(RecoveryError::Store(error)),
        }
    }
}

impl UnusableStore {
    fn of(error: SnapshotError, dir: &Path) -> Self {
        match error {
            SnapshotError::Store(error) => error.into(),
            SnapshotError::Rows(what) => Self::Lost(what),
            SnapshotError::Version(source) => Self::Refused(RecoveryError::Version { dir: dir.to_owned(), source }),
            error => Self::Refused(error.into()),
        }
    }
}

/// Opens the log of a data directory. If it has damaged or leftover files that the node doesn't need, it is written
/// anew, and the old files are set aside. Blocks.
pub(crate) fn open_log(dir: &DataDir, options: LogOptions) -> Result<Log, LogError> {
    let damage = match Log::open(&dir.log_dir(), options.clone()) {
        Err(error) if error.is_damage() => error,
        opened => return opened,
    };

    let remains = SalvagedLog::read(&dir.log_dir())?;
    let applied = match Store::open_for_salvage(&dir.state_dir()) {
        Ok(Some(found)) => loading::metadata(&found.store).ok().and_then(|metadata| metadata.applied),
        // The store is missing, and another node's snapshot will replace it. That snapshot will cover at least the
        // purged entries.
        Ok(None) if !dir.peers().is_empty() => remains.purged().and_then(|(_, log_id)| codec::decode(log_id).ok()),
        Ok(None) | Err(_) => None,
    };

    let covers_damage = |applied: &LogId| remains.is_vote_certain() && remains.is_complete_from(applied.index + 1);
    let Some(applied) = applied.filter(covers_damage) else { return Err(damage) };
    // Rewriting the log drops the entries before the checkpoint. If the store is damaged too, they may be the only good
    // copy of its data.
    if is_store_damaged(&dir.state_dir()) {
        return Err(damage);
    }

    let payloads = remains.payloads(remains.readable_range_from(applied.index + 1)).collect::<Result<_, _>>()?;
    let aside = SetAside::logs(dir.path()).next_path();
    remains.rewrite(Some(encode_purge_point(applied)), payloads, &aside)?;
    warn!(
        error = &damage as &dyn std::error::Error,
        "the log is damaged only before the checkpoint, so nothing is lost; moved its old files to {}",
        aside.display()
    );
    Log::open(&dir.log_dir(), options)
}

/// Loads the state at startup, and replaces the store if it is lost. `lacks_space` is true while this waits for disk
/// space, so that the node can report why it hasn't started.
pub(crate) async fn recover(
    log: Log,
    state_dir: &Path,
    incoming_dir: &Path,
    peers: &Peers,
    addresses: &[String],
    lacks_space: &AtomicBool,
) -> Result<Recovered, RecoveryError> {
    let recovery =
        Recovery { purged: last_purged_id(&log).map_err(RecoveryError::Log)?, log, dir: state_dir.to_owned() };
    let why = match wait_for_space(lacks_space, || recovery.load()).await? {
        Ok(loaded) => return Ok(recovery.finish(loaded)),
        Err(why) => why,
    };

    if recovery.purged.is_none() {
        warn!(error = why, "the checkpoint is lost; replaying the whole log");
        let store = wait_for_space(lacks_space, async || empty_store(state_dir).map_err(RecoveryError::Store)).await?;
        return Ok(recovery.finish((store, Machine::new(), StoreMetadata::default())));
    }

    warn!(error = why, "the checkpoint is lost; asking the other nodes for a snapshot");
    let replacement = StoreReplacement::new(&recovery.log, state_dir, incoming_dir, recovery.purged);
    let restore = async || Ok(replacement.restore_from_any_peer(peers, addresses).await?);
    match Box::pin(wait_for_space(lacks_space, restore)).await? {
        Some(store) => {
            let load = move || {
                let (machine, metadata) = loading::load(&store, UnindexedTopics::default())?;
                Ok(recovery.finish((store, machine, metadata)))
            };
            task::spawn_blocking(load).await.expect("loading never panics")
        }
        None => Err(RecoveryError::Lost { dir: state_dir.to_owned(), why, first: recovery.log.state().first }),
    }
}

/// Repeats an attempt while it lacks disk space.
async fn wait_for_space<T, Attempt>(lacks_space: &AtomicBool, attempt: impl Fn() -> Attempt) -> Result<T, RecoveryError>
where
    Attempt: Future<Output = Result<T, RecoveryError>>,
{
    loop {
        let lack = match attempt().await {
            Err(RecoveryError::Store(error)) if error.is_disk_full() => error.into(),
            Err(RecoveryError::Snapshot(error)) if error.is_disk_full() => error,
            done => {
                lacks_space.store(false, Ordering::Relaxed);
                return done;
            }
        };

        if !lacks_space.swap(true, Ordering::Relaxed) {
            error!(error = &lack as &dyn std::error::Error, "disk full, waiting for space to start");
        }
        sleep(SPACE_RETRY_INTERVAL).await;
    }
}

#[derive(Clone, Debug)]
struct Recovery {
    log: Log,
    purged: Option<LogId>,
    /// The store's directory.
    dir: PathBuf,
}

impl Recovery {
    /// Loads the store. The inner error is the reason why the store must be replaced.
    async fn load(&self) -> Result<Result<LoadedStore, String>, RecoveryError> {
        let this = self.clone();
        match task::spawn_blocking(move || this.open()).await.expect("opening never panics") {
            Ok(loaded) => Ok(Ok(loaded)),
            Err(UnusableStore::Lost(_)) if self.log.state().is_blank() => {
                Err(RecoveryError::LogMissing { dir: self.dir.clone() })
            }
            Err(UnusableStore::Lost(why)) => Ok(Err(why)),
            Err(UnusableStore::Refused(error)) => Err(error),
        }
    }

    fn finish(&self, (store, machine, checkpoint_meta): LoadedStore) -> Recovered {
        Recovered { log: self.log.clone(), store, machine, checkpoint_meta }
    }

    /// Opens the store, checks it against the log, and loads the state. Does blocking I/O.
    fn open(&self) -> Result<LoadedStore, UnusableStore> {
        let Self { log, purged, dir } = self;
        if purged.is_some() && Store::is_blank(dir) {
            return Err(UnusableStore::Lost("it is missing".to_owned()));
        }

        let unusable = |error| UnusableStore::of(error, dir);
        let (store, loaded) = loading::open(dir, |store| match loading::metadata(store).map_err(unusable)? {
            StoreMetadata { applied: Some(_), .. } if log.state().is_blank() => {
                Err(UnusableStore::Refused(RecoveryError::LogMissing { dir: dir.clone() }))
            }
            metadata if metadata.applied < *purged => Err(UnusableStore::Lost("it is older than the log".to_owned())),
            _ => match store.unreadable_segment_error() {
                Some(error) if !self.is_only_copy_of_data(store) => Err(error.into()),
                Some(_) | None => Ok(()),
            },
        })?;

        let (machine, metadata) = match loaded.map_err(unusable) {
            Err(UnusableStore::Lost(why)) if self.is_only_copy_of_data(&store) => {
                warn!(error = why, "the checkpoint is damaged, and there is no other node; reading all that is intact");
                let (mut machine, metadata) = loading::salvage(&store, Salvage::new()).map_err(unusable)?;
                for LostTopic { id, names } in machine.lost_topics() {
                    error!(topic = ?names, "topic {id} is lost with its messages: both copies of its row are damaged");
                }
                if (machine.has_placeholders() || !machine.lost_topics().is_empty())
                    && log.state().last().map(LogIndex::get) > metadata.applied.map(|id| id.index)
                {
                    warn!(
                        "the entries after the checkpoint are applied without what is lost: messages of any topic may get other ids"
                    );
                }

                let checkpoint = machine.begin_checkpoint().expect("it is the first");
                store.commit(checkpoint::changes(&checkpoint, &metadata))?;
                machine.end_checkpoint(&checkpoint);
                (machine, metadata)
            }
            loaded => loaded?,
        };

        // If the log is complete, a damaged store is rebuilt from it instead of being repaired.
        if purged.is_none()
            && let Some(error) = store.damage()
        {
            return Err(error.into());
        }
        Ok((store, machine, metadata))
    }

    /// Whether neither the log nor another node has what a store holds.
    fn is_only_copy_of_data(&self, store: &Store) -> bool {
        let members = || {
            let mut members = loading::metadata(store).ok()?.membership.membership().nodes().count();
            for entry in entries(&self.log) {
                if let EntryPayload::Membership(changed) = entry.ok()?.payload {
                    members = changed.nodes().count();
                }
            }
            Some(members)
        };
        self.purged.is_some() && members() == Some(1)
    }
}

/// The last entry that a log has purged.
pub(super) fn last_purged_id(log: &Log) -> Result<Option<LogId>, CodecError> {
    log.state().purged.map(|(_, encoded_id)| codec::decode(&encoded_id)).transpose()
}

/// Encodes the index and the log id with which the log records a purge up to `upto`.
pub(super) fn encode_purge_point(upto: LogId) -> (LogIndex, Bytes) {
    (LogIndex::new(upto.index), codec::encode(&upto))
}

/// All entries of a log. Blocks.
pub(super) fn entries(log: &Log) -> impl Iterator<Item = io::Result<RaftEntry>> {
    let state = log.state();
    (state.first.get()..state.next.get()).map(LogIndex::new).map(|index| {
        let read = log.read(index, index.next(), None).map_err(io::Error::other)?;
        codec::decode_entry(index.get(), &read.first().ok_or(io::ErrorKind::NotFound)?.1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::Endpoint;
    use crate::state::rows;
    use crate::storage::Change;

    #[tokio::test]
    async fn a_checkpoint_of_another_version_is_refused_and_left_untouched() {
        let dir = tempfile::tempdir().expect("a directory");
        let state = dir.path().join("state");
        let consensus = (vec![rows::RESERVED_CONSENSUS], codec::encode(&StoreMetadata::default()).to_vec());
        let meta = (vec![1], vec![99]);
        let rows = [consensus, meta].map(|(key, value)| Change::Put { key, value });
        Store::open(&state).and_then(|store| store.commit(rows)).expect("a store");

        let log = Log::open(&dir.path().join("log"), LogOptions::default()).expect("an empty log");
        let peers = Peers::new(Endpoint::default());
        let error = recover(log, &state, &dir.path().join("incoming"), &peers, &[], &false.into())
            .await
            .expect_err("version 99");
        let RecoveryError::Version { source, .. } = error else { panic!("{error}") };
        assert!(matches!(source, state::CodecError::Version { found: 99, .. }));
        let store = Store::open(&state).expect("still there");
        assert!(matches!(loading::load(&store, UnindexedTopics::default()), Err(SnapshotError::Version(_))));
    }
}
