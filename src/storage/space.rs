//! Measures free disk space, and keeps a reserve for when the disk is full.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

use crate::platform;

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    /// The free space, excluding the blocks that are reserved for root.
    pub(crate) free: u64,
    pub(crate) size: u64,
}

impl Space {
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        let stat = statvfs(path)?;
        let free = stat.f_bavail.saturating_mul(stat.f_frsize);
        let size = stat.f_blocks.saturating_mul(stat.f_frsize);

        // Some network file systems report no size at all. They are treated as unlimited.
        Ok(if size == 0 { Self { free: u64::MAX / 2, size: u64::MAX / 2 } } else { Self { free, size } })
    }
}

/// An empty file that reserves disk blocks. If another program fills the disk, releasing these blocks leaves the node
/// enough room to delete topics.
#[derive(Clone, Debug)]
pub(crate) struct Ballast(pub(super) PathBuf);

impl Ballast {
    const BYTES: u64 = 8 * 1024 * 1024;

    /// Releases the blocks if the disk is nearly full, and reserves them again once there is plenty of room. Errors are
    /// ignored, because the reserve is optional.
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
