//! The space on a disk, and a reserve of it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

use crate::platform;

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    /// Without what is reserved for root.
    pub(crate) free: u64,
    pub(crate) size: u64,
}

impl Space {
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        let stat = statvfs(path)?;
        let [free, size] = [stat.f_bavail, stat.f_blocks].map(|blocks| blocks.saturating_mul(stat.f_frsize));
        // Some network file systems report no size at all.
        Ok(if size == 0 { Self { free: u64::MAX / 2, size: u64::MAX / 2 } } else { Self { free, size } })
    }
}

/// An empty file that holds disk blocks. If something else fills the disk, they are what deleting topics needs.
#[derive(Clone, Debug)]
pub(crate) struct Ballast(pub(super) PathBuf);

impl Ballast {
    const BYTES: u64 = 8 * 1024 * 1024;

    /// Frees the blocks if the disk is full, and takes them again once there is plenty of room. Failing is harmless.
    pub(crate) fn adjust(&self, space: Space) {
        if space.free < Self::BYTES / 2 {
            let _ = fs::remove_file(&self.0);
        } else if space.free > 4 * Self::BYTES
            && let Ok(file) = File::create_new(&self.0)
        {
            let _ = platform::reserve_blocks(&file, 0, Self::BYTES);
        }
    }
}
