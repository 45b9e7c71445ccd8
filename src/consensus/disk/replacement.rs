//! Replaces the store at startup with another node's snapshot, because it is [lost](super::recovery), or because its data
//! differs from theirs. The node keeps its vote, and the log entries that the snapshot may lack.
//!
//! A store that merely differs still works. Its replacement is therefore built beside it, and takes its place only when
//! it is complete.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use tracing::{info, warn};

use super::disk_space::{DiskSpace, with_import_overhead};
use super::log_storage::write_and_flush;
use super::recovery::{encode_purge_point, last_purged_id};
use super::snapshot::{self, SnapshotError, SnapshotSource};
use crate::consensus::transport::peers::Peers;
use crate::consensus::transport::wire::OpenSnapshot;
use crate::consensus::types::LogId;
use crate::consensus::{Consensus, codec};
use crate::domain::LogIndex;
use crate::rpc::{Channel, Peer};
use crate::storage::{DataDir, DataDirError, Log, SetAside, Store, StoreError};
use crate::task;

/// How many times each of the other nodes is asked for a snapshot.
const SNAPSHOT_ATTEMPTS_PER_NODE: usize = 3;

/// Timeout for a node to export its snapshot: it reads its whole store, perhaps after a checkpoint and another export.
pub(super) const SNAPSHOT_OFFER_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The nodes from which a node whose data differs takes a new store.
#[derive(Debug)]
pub(crate) struct StoreSources {
    addresses: Vec<String>,
    /// The last entry that the node had applied when it gave up its data. The snapshot must include it, since the
    /// difference may come from the node's own copy of an entry.
    applied: LogId,
}

impl Consensus {
    /// Names the nodes at these addresses as the sources of a new store. `None` if no entry was applied yet.
    pub(crate) fn store_sources(&self, addresses: Vec<String>) -> Option<StoreSources> {
        let applied = self.inner.replica.read_state(|state| state.applied)?;
        Some(StoreSources { addresses, applied })
    }

    /// The free disk space in which a second store like this node's can be built.
    pub(crate) fn space_for_second_store(&self) -> u64 {
        with_import_overhead(self.live_store_bytes())
    }
}

impl StoreSources {
    /// Replaces the store of a node that hasn't opened it yet, and sets it aside. The store stays if no source sends a
    /// snapshot, or the disk has no room for both.
    pub(crate) async fn replace_store(self, log: &Log, dir: &DataDir, peers: &Peers) -> Result<(), DataDirError> {
        dir.mark_store_replaced()?;
        match self.try_replace_store(log, dir, peers).await {
            Ok(()) => info!("replaced the store whose data differed"),
            Err(error) => warn!(error = &error as &dyn Error, "can't replace the store whose data differs"),
        }
        dir.remove_new_store();
        Ok(())
    }

    async fn try_replace_store(&self, log: &Log, dir: &DataDir, peers: &Peers) -> Result<(), SnapshotError> {
        let new_dir = dir.new_state_dir();
        let incoming_dir = dir.incoming_dir();
        let replacement =
            StoreReplacement::new(log, &new_dir, &incoming_dir, last_purged_id(log)?.max(Some(self.applied)));
        let store = replacement.restore_from_any_peer(peers, &self.addresses).await?.ok_or(SnapshotError::NoOffer)?;
        drop(replacement);

        let state_dir = dir.state_dir();
        let swap = move || {
            drop(store);
            Store::replace_with(&state_dir, &new_dir)
        };
        let aside = task::spawn_blocking(swap).await.expect("renaming never panics")?;
        warn!("moved the checkpoint whose data differed to {}", aside.display());

        // No other node may get the entries from which the old store was built.
        let (index, log_id) = encode_purge_point(self.applied);
        Ok(write_and_flush(|done| log.purge(index, log_id, done)).await?)
    }
}

/// Builds a store from the snapshot of another node.
pub(super) struct StoreReplacement<'a> {
    log: &'a Log,
    /// The directory of the new store. A store that is already there is set aside.
    dir: &'a Path,
    incoming_dir: &'a Path,
    /// The entry that the snapshot must include.
    min_id: Option<LogId>,
    /// The new, empty store. It is created only once the snapshot is downloaded, or needs the old store's disk space.
    store: OnceLock<Store>,
    space: DiskSpace,
}

impl<'a> StoreReplacement<'a> {
    pub(super) fn new(log: &'a Log, dir: &'a Path, incoming_dir: &'a Path, min_id: Option<LogId>) -> Self {
        Self { log, dir, incoming_dir, min_id, store: OnceLock::new(), space: DiskSpace::default() }
    }

    /// Asks the nodes in turn for a snapshot, and returns the restored store. Returns `None` if no node provides a
    /// snapshot, and fails only for lack of disk space.
    pub(super) async fn restore_from_any_peer(
        &self,
        peers: &Peers,
        addresses: &[String],
    ) -> Result<Option<Store>, SnapshotError> {
        snapshot::wait_for_disk_space(self.incoming_dir, &self.space).await;
        for address in addresses.iter().cycle().take(SNAPSHOT_ATTEMPTS_PER_NODE * addresses.len()) {
            match self.restore_from_peer(&peers.connect(address, None, Channel::Snapshot)).await {
                Ok(store) => {
                    info!(peer = address, "restored the checkpoint from another node's snapshot");
                    return Ok(Some(store));
                }
                Err(error) if error.is_disk_full() => return Err(error),
                Err(error) => {
                    warn!(peer = address, error = &error as &dyn Error, "can't get a snapshot from this node");
                }
            }
        }
        Ok(None)
    }

    async fn restore_from_peer(&self, source: &Peer) -> Result<Store, SnapshotError> {
        let offer = source.ask(&OpenSnapshot { purged: self.min_id }, SNAPSHOT_OFFER_TIMEOUT).await?.ok();
        let offer = offer.filter(|offer| offer.meta.last_log_id >= self.min_id).ok_or(SnapshotError::NoOffer)?;

        let source = SnapshotSource::new(source.clone());
        let received = snapshot::receive(&source, &offer, self.incoming_dir, || self.store(), &self.space).await?;
        if let Some(committed) = offer.meta.last_log_id {
            drop_overwritten_entries(self.log, committed).await?;
        }
        Ok(received.replace_store_rows(self.store()?).await?)
    }

    /// Returns the new store. The first call sets the lost store aside and creates an empty one.
    fn store(&self) -> Result<Store, StoreError> {
        if let Some(store) = self.store.get() {
            return Ok(store.clone());
        }

        let empty = empty_store(self.dir);
        if empty.as_ref().is_err_and(StoreError::is_disk_full) {
            SetAside::beside_store(self.dir).remove(Duration::ZERO, snapshot::REASON_SNAPSHOT_NEEDS_SPACE);
        }
        empty.map(|empty| self.store.get_or_init(|| empty).clone())
    }
}

/// Removes the end of the log if a later leader has committed another entry in its place. That end can never be
/// committed, and openraft refuses to start with a store that contradicts it.
async fn drop_overwritten_entries(log: &Log, committed: LogId) -> io::Result<()> {
    let index = LogIndex::new(committed.index);
    let read = log.read(index, index.next(), None).map_err(io::Error::other)?;
    if let Some((_, own)) = read.first()
        && codec::decode_entry(committed.index, own)?.log_id < committed
    {
        write_and_flush(|done| log.truncate_from(index, done)).await?;
    }
    Ok(())
}

/// Creates an empty store. An existing store is first set aside, where an operator can examine it.
pub(super) fn empty_store(dir: &Path) -> Result<Store, StoreError> {
    if !Store::is_blank(dir) {
        let aside = Store::quarantine(dir)?;
        warn!("moved the damaged checkpoint to {}", aside.display());
    }
    Store::open(dir)
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::consensus::types::RaftEntry;
    use crate::rpc::Endpoint;
    use crate::storage::{Change, LogOptions};

    #[tokio::test]
    async fn only_entries_that_a_snapshot_has_overwritten_are_removed_from_the_log() {
        let id = |term: u64, index| LogId { leader_id: term.into(), index };
        for (snapshot, last) in [(id(1, 2), 3), (id(2, 4), 3), (id(2, 3), 2), (id(2, 2), 1)] {
            let dir = tempfile::tempdir().expect("a directory");
            let log = Log::open(dir.path(), LogOptions::default()).expect("an empty log");
            let entry = |index| codec::encode_entry(&RaftEntry { log_id: id(1, index), payload: EntryPayload::Blank });
            let entries = (1..=3).map(|index| (LogIndex::new(index), entry(index))).collect();
            write_and_flush(|done| log.append(entries, done)).await.expect("written");

            drop_overwritten_entries(&log, snapshot).await.expect("no error");
            assert_eq!(log.state().last(), Some(LogIndex::new(last)), "{snapshot}");
        }
    }

    #[tokio::test]
    async fn a_store_that_differs_is_kept_if_no_node_sends_a_snapshot() {
        let temporary = tempfile::tempdir().expect("a directory");
        let dir = DataDir::open(temporary.path()).expect("opens");
        let log = Log::open(&dir.log_dir(), LogOptions::default()).expect("an empty log");
        let row = Change::Put { key: vec![1], value: vec![7] };
        Store::open(&dir.state_dir()).and_then(|store| store.commit([row])).expect("a store");

        // No node listens there.
        let addresses = vec!["127.0.0.1:1".to_owned()];
        let sources = StoreSources { addresses, applied: LogId { leader_id: 1.into(), index: 7 } };
        let peers = Peers::new(Endpoint::default());
        Box::pin(sources.replace_store(&log, &dir, &peers)).await.expect("the node goes on");

        let store = Store::open(&dir.state_dir()).expect("it is still there");
        assert_eq!(store.get(&[1]).expect("readable"), Some(vec![7]));
        assert_eq!(log.state().purged, None);
        assert!(dir.time_since_store_replaced().is_some(), "the attempt counts towards the daily limit");
    }
}
