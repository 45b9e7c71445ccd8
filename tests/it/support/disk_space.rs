//! Measures and uses up the free space of a node's file system.

use std::fs::File;

use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::cluster::{Client, Cluster, wait_until};
use super::ext4::Ext4;

impl Ext4 {
    /// Allocates space until only `bytes` are free. Unlike [`Self::fill_leaving`], it writes no data, frees no space,
    /// and never leaves less than `bytes`.
    pub(crate) fn take_all_but(&self, bytes: u64) {
        let filler = File::options().create(true).append(true).open(self.path().join("filler")).expect("a file");
        if let Some(excess @ 1..) = self.available().checked_sub(bytes) {
            let end = filler.metadata().expect("it is open").len();
            fallocate(&filler, FallocateFlags::empty(), end, excess).expect("there is room");
        }
    }

    /// Keeps the free space at `bytes` until the node has purged its Raft log to make room. `bytes` must be below the
    /// watermark, the free space at which the node starts to refuse publishes.
    pub(crate) async fn hold_until_log_is_purged(&self, client: &Client, node: &str, bytes: u64) {
        wait_until("the log holds nothing", async || {
            let log_bytes = client.metric(node, "repl_log_disk_bytes").await?;
            self.take_all_but(bytes);
            (log_bytes < 10_000).then_some(())
        })
        .await;
    }

    /// The free space, in bytes.
    pub(crate) fn available(&self) -> u64 {
        statvfs(self.path()).map(|stat| stat.f_bavail * stat.f_frsize).expect("it is mounted")
    }

    /// The capacity in bytes, without the file system's own overhead.
    pub(crate) fn size(&self) -> u64 {
        statvfs(self.path()).map(|stat| stat.f_blocks * stat.f_frsize).expect("it is mounted")
    }
}

/// Fills a disk completely. The first node reacts by deleting its ballast, a file that reserves space for this case, so
/// that space is filled too.
pub(crate) async fn fill(disk: &Ext4, cluster: &Cluster) {
    let ballast = cluster.nodes[0].data_dir().join("ballast");
    wait_until("the ballast is there", async || ballast.exists().then_some(())).await;
    disk.fill();

    wait_until("the ballast is gone", async || (!ballast.exists()).then_some(())).await;
    disk.fill();
}
