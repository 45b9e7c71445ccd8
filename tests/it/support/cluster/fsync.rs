//! Makes a node's fsync slow, fail, hang, or do nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::preload::compile;

/// Controls the fsync calls of the nodes that are started with it.
#[derive(Clone, Debug)]
pub(crate) struct FsyncFaults {
    library: PathBuf,
    mode: PathBuf,
}

impl FsyncFaults {
    /// Works normally at first.
    pub(crate) fn new(dir: &Path) -> Self {
        let (library, mode) = (dir.join("fsync.so"), dir.join("fsync"));
        compile("fsync.c", &library);
        Self { library, mode }
    }

    /// Calls succeed, and do nothing.
    pub(crate) fn skip(&self) {
        fs::write(&self.mode, "skip").expect("written");
    }

    /// Calls fail with EIO.
    pub(crate) fn fail(&self) {
        fs::write(&self.mode, "fail").expect("written");
    }

    /// Calls wait until [`Self::restore`].
    pub(crate) fn hang(&self) {
        fs::write(&self.mode, "hang").expect("written");
    }

    /// Each call takes this much longer.
    pub(crate) fn delay(&self, delay: Duration) {
        fs::write(&self.mode, format!("d{}", delay.as_millis())).expect("written");
    }

    /// The process is killed at its call with this number, counted from 1.
    pub(crate) fn kill_at(&self, call: u32) {
        fs::write(&self.mode, format!("k{call}")).expect("written");
    }

    /// Calls work again.
    pub(crate) fn restore(&self) {
        fs::write(&self.mode, "").expect("written");
    }

    /// The environment of a node that uses it.
    pub(crate) fn variables(&self) -> [(&'static str, &Path); 2] {
        [("LD_PRELOAD", &self.library), ("FSYNC_MODE", &self.mode)]
    }
}
