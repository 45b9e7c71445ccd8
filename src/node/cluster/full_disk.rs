//! Heals a node whose own data has filled its disk.
//!
//! Such a node can't store the entries that would delete that data, so it would never catch up. Once the cluster's data
//! fits again, the node stops, [discards](MajorityCopy) its own, and starts with the snapshot of another node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use super::join::permanent_peers;
use crate::consensus::{MajorityCopy, Peers};
use crate::control::capacity::Disk;
use crate::node::Node;
use crate::storage::{DataDir, DataDirError, Space};
use crate::task;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Node {
    /// Waits until this node is out of disk space, and could recover by replacing its data with another node's
    /// snapshot.
    pub(crate) async fn wait_until_snapshot_would_free_disk(&self) -> MajorityCopy {
        let consensus = &self.inner.consensus;
        loop {
            sleep(CHECK_INTERVAL).await;
            if consensus.is_out_of_space()
                && let Some(copy) =
                    find_majority_copy(self.inner.dir.path(), consensus.peers(), &permanent_peers(consensus)).await
                && consensus.is_out_of_space()
            {
                return copy;
            }
        }
    }

    /// Closes a node that has stopped, and discards its data.
    pub(crate) async fn close_and_discard(self, copy: MajorityCopy) -> Result<(), DataDirError> {
        let path = self.inner.dir.path().to_owned();
        self.close_for_restart().await;
        task::spawn_blocking(move || discard_local_data(&DataDir::open(&path)?, copy))
            .await
            .expect("discarding never panics")
    }
}

/// Discards the data of a node whose disk is too full to start, if a majority has all of it and the cluster's current
/// data would fit.
pub(in crate::node) async fn make_room_to_start(dir: &DataDir, peers: &Peers) -> Result<(), DataDirError> {
    find_majority_copy(dir.path(), peers, &dir.peers()).await.map_or(Ok(()), |copy| discard_local_data(dir, copy))
}

async fn find_majority_copy(data_dir: &Path, peers: &Peers, addresses: &[String]) -> Option<MajorityCopy> {
    let path = PathBuf::from(data_dir);
    let measure = move || room_after_discarding(Space::of(&path).ok()?, DataDir::data_bytes(&path));
    let room = task::spawn_blocking(measure).await.ok()??;
    Box::pin(MajorityCopy::find(peers, addresses, room)).await
}

/// The free disk space above the watermark if the node had no data. `None` if its data is too small to be why the disk
/// is full.
fn room_after_discarding(space: Space, own_bytes: u64) -> Option<u64> {
    Some(own_bytes.checked_sub(Disk::new(space, 0).watermark())? + space.free)
}

fn discard_local_data(dir: &DataDir, copy: MajorityCopy) -> Result<(), DataDirError> {
    let io_error = |source| DataDirError::Io { doing: "cannot make room", path: dir.path().to_owned(), source };
    if copy.discard_own_data(dir).map_err(io_error)? {
        warn!(
            "discarded the outdated data that filled the disk; a majority has all of it, and the cluster's data fits again"
        );
    }
    Ok(())
}
