//! Recovery at startup: reads the state from disk, and repairs the checkpoint store if needed.
//!
//! The log holds what was acknowledged; the store holds what was purged from the log. A damaged log stops the node. A store
//! that is damaged, missing or too old is rebuilt: from the log if that reaches back to the beginning, else from another
//! node's snapshot. If neither works, the node doesn't start, so that nothing it acknowledged is lost.

use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;
use tracing::{info, warn};

use super::replica::StoreMetadata;
use super::snapshot::{self, SnapshotError};
use crate::consensus::codec::{self, CodecError};
use crate::consensus::transport::peers::Peers;
use crate::consensus::transport::wire::OpenSnapshot;
use crate::consensus::types::LogId;
use crate::domain::LogIndex;
use crate::rpc::Channel;
use crate::state::{self, Machine};
use crate::storage::{Log, Store, StoreError};

/// The state that consensus starts with.
#[derive(Debug)]
pub struct Recovered {
    pub(in crate::consensus) log: Log,
    pub(in crate::consensus) store: Store,
    pub(in crate::consensus) machine: Machine,
    pub(in crate::consensus) checkpoint_meta: StoreMetadata,
}

/// The state could not be recovered. No acknowledged data was discarded.
#[derive(Debug, Error)]
pub enum RecoveryError {
    /// Neither the log nor another node can replace the store.
    #[error(
        "the checkpoint in {} is lost ({why}), the log reaches back only to entry {first}, and no other node gave a \
         snapshot: start another node of the cluster, or restore {} from a copy", dir.display(), dir.display()
    )]
    Lost { dir: PathBuf, why: String, first: LogIndex },
    /// The log is lost, and with it the node's vote: it could vote twice.
    #[error(
        "the log is empty, but {} holds a checkpoint: restore the log from the matching backup, \
         or start the node with an empty data directory, so that it joins under a new id", dir.display()
    )]
    LogMissing { dir: PathBuf },
    /// The store can't be opened, but may be intact.
    #[error("the checkpoint can't be opened")]
    Store(#[source] StoreError),
    #[error("the checkpoint in {} was written by another version of this program: start that one", dir.display())]
    Version { dir: PathBuf, source: state::CodecError },
    #[error("the checkpoint could not be replaced by a snapshot")]
    Snapshot(#[from] SnapshotError),
    /// The log's metadata can't be decoded.
    #[error("the log was written by another version")]
    Log(#[source] CodecError),
}

/// How many times each of the other nodes is asked.
const REPAIR_ROUNDS: usize = 3;

/// Timeout for a node to export its snapshot: it reads its whole store.
const OFFER_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Reads the store and checks that the log follows it without a gap. Peers at `addresses` can replace a lost store.
///
/// # Errors
/// See [`RecoveryError`].
pub async fn recover(
    log: Log,
    state_dir: &Path,
    incoming_dir: &Path,
    peers: &Peers,
    addresses: &[String],
) -> Result<Recovered, RecoveryError> {
    let purged: Option<LogId> = match log.state().purged {
        Some((_, encoded_id)) => Some(codec::decode(&encoded_id).map_err(RecoveryError::Log)?),
        None => None,
    };
    let dir = state_dir.to_owned();
    let opened = tokio::task::spawn_blocking(move || open(&dir)).await.expect("opening never panics");
    let (store, why) = match opened {
        Ok((_, _, StoreMetadata { applied: Some(_), .. })) if log.state().is_blank() => {
            return Err(RecoveryError::LogMissing { dir: state_dir.to_owned() });
        }
        Ok((store, machine, checkpoint_meta)) if checkpoint_meta.applied >= purged => {
            return Ok(Recovered { log, store, machine, checkpoint_meta });
        }
        Ok((store, _, StoreMetadata { applied: None, .. })) => (store, "it is missing".to_owned()),
        Ok((store, ..)) => (store, "it is older than the log".to_owned()),
        Err(SnapshotError::Store(error @ StoreError::Damaged { .. })) => quarantine(state_dir, error.to_string())?,
        Err(SnapshotError::Rows(what)) => quarantine(state_dir, what)?,
        Err(SnapshotError::Version(source)) => {
            return Err(RecoveryError::Version { dir: state_dir.to_owned(), source });
        }
        Err(SnapshotError::Store(error)) => return Err(RecoveryError::Store(error)),
        Err(error) => return Err(error.into()),
    };
    if purged.is_none() {
        warn!(error = why, "the checkpoint is lost; replaying the whole log");
        return Ok(Recovered { log, store, machine: Machine::new(), checkpoint_meta: StoreMetadata::default() });
    }
    warn!(error = why, "the checkpoint is lost; asking the other nodes for a snapshot");
    for _ in 0..REPAIR_ROUNDS {
        for address in addresses {
            match repair_from_peer(&store, peers, address, incoming_dir, purged).await {
                Ok((store, machine, checkpoint_meta)) => {
                    info!(peer = address, "restored the checkpoint from another node's snapshot");
                    return Ok(Recovered { log, store, machine, checkpoint_meta });
                }
                Err(error) => warn!(
                    peer = address,
                    error = &error as &dyn std::error::Error,
                    "can't get a snapshot from this node"
                ),
            }
        }
    }
    Err(RecoveryError::Lost { dir: state_dir.to_owned(), why, first: log.state().first })
}

fn open(dir: &Path) -> Result<(Store, Machine, StoreMetadata), SnapshotError> {
    let store = Store::open(dir)?;
    let (machine, checkpoint_meta) = snapshot::load(&store)?;
    Ok((store, machine, checkpoint_meta))
}

/// Moves a damaged store aside, where an operator can examine it.
fn quarantine(dir: &Path, why: String) -> Result<(Store, String), RecoveryError> {
    let aside = Store::quarantine(dir).map_err(RecoveryError::Store)?;
    warn!(error = why, "moved the damaged checkpoint to {}", aside.display());
    Ok((Store::open(dir).map_err(RecoveryError::Store)?, why))
}

async fn repair_from_peer(
    store: &Store,
    peers: &Peers,
    address: &str,
    dir: &Path,
    purged: Option<LogId>,
) -> Result<(Store, Machine, StoreMetadata), SnapshotError> {
    let source = peers.connect(address, None, Channel::Snapshot);
    let offer = source.ask(&OpenSnapshot { purged }, OFFER_TIMEOUT).await?.map_err(|_| SnapshotError::NoOffer)?;
    if offer.meta.last_log_id < purged {
        return Err(SnapshotError::NoOffer);
    }
    let file = snapshot::fetch(&source, &offer, dir).await?;
    let store = store.clone();
    tokio::task::spawn_blocking(move || snapshot::import(&store, &file)).await.expect("an import never panics")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc::Endpoint;
    use crate::state::rows;
    use crate::storage::{Change, LogOptions};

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
        let error = recover(log, &state, &dir.path().join("incoming"), &peers, &[]).await.expect_err("version 99");
        let RecoveryError::Version { source, .. } = error else { panic!("{error}") };
        assert!(matches!(source, state::CodecError::Version { found: 99, .. }));
        let store = Store::open(&state).expect("still there");
        assert!(matches!(snapshot::load(&store), Err(SnapshotError::Version(_))));
    }
}
