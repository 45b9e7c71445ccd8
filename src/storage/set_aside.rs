//! Files that were moved out of the way, in numbered directories beside the store, so that an operator can examine
//! them.
//!
//! ```text
//! state-damaged-<n>   a store that the node replaced at startup: it was damaged, or differed from other nodes'
//! log-damaged-<n>     a damaged log that the node rebuilt at startup
//! set-aside-<n>       what `repl recover` couldn't use; it may be the only copy, so no node deletes it
//! ```

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tracing::{info, warn};

use super::durable::{parent, sync_directory};

const DAMAGED_LOG_PREFIX: &str = "log-damaged-";
const UNRECOVERED_PREFIX: &str = "set-aside-";

/// The directories in `dir` whose names consist of one of the `prefixes` and a number. All methods do blocking I/O.
#[derive(Clone, Debug)]
pub(crate) struct SetAside {
    dir: PathBuf,
    /// The name prefixes of the set-aside directories. New directories get the first prefix.
    prefixes: Vec<String>,
}

impl SetAside {
    /// The damaged stores and logs that were replaced at startup. `store` is the directory of the current store.
    pub(crate) fn beside_store(store: &Path) -> Self {
        let name = store.file_name().unwrap_or(OsStr::new("state")).display();
        Self {
            dir: parent(store).to_owned(),
            prefixes: vec![format!("{name}-damaged-"), DAMAGED_LOG_PREFIX.to_owned()],
        }
    }

    /// The damaged logs that were replaced at startup.
    pub(crate) fn logs(data_dir: &Path) -> Self {
        Self { dir: data_dir.to_owned(), prefixes: vec![DAMAGED_LOG_PREFIX.to_owned()] }
    }

    /// The files that `repl recover` couldn't use.
    pub(crate) fn unrecovered(data_dir: &Path) -> Self {
        Self { dir: data_dir.to_owned(), prefixes: vec![UNRECOVERED_PREFIX.to_owned()] }
    }

    /// Whether `name` is the name of a directory with a replaced log, or with files that `repl recover` couldn't use.
    pub(super) fn is_known_name(name: &str) -> bool {
        name.starts_with(DAMAGED_LOG_PREFIX) || name.starts_with(UNRECOVERED_PREFIX)
    }

    /// The path for the next directory, which doesn't exist yet.
    pub(crate) fn next_path(&self) -> PathBuf {
        let prefix = self.prefixes.first().expect("each constructor gives a prefix");
        let mut paths = (1..u64::MAX).map(|number| self.dir.join(format!("{prefix}{number}")));
        paths.find(|path| !path.exists()).expect("there are enough numbers")
    }

    /// Sets `dir` aside by renaming it, and returns its new path.
    pub(super) fn add(&self, dir: &Path) -> io::Result<PathBuf> {
        let target = self.next_path();
        fs::rename(dir, &target)?;
        sync_directory(&self.dir)?;
        Ok(target)
    }

    /// The total disk space of the set-aside directories, or `None` if there are no such directories.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.paths().map(|path| disk_bytes(&path)).reduce(|sum, bytes| sum + bytes)
    }

    /// Deletes the directories that were set aside at least `age` ago, and logs `why` as the reason.
    pub(crate) fn remove(&self, age: Duration, why: &str) {
        // rename(2) updates ctime, so ctime is when the directory was set aside.
        let moved = |metadata: fs::Metadata| Duration::from_secs(metadata.ctime().cast_unsigned());
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let is_old = |path: &PathBuf| path.metadata().is_ok_and(|metadata| now.abs_diff(moved(metadata)) >= age);

        for path in self.paths().filter(is_old) {
            match fs::remove_dir_all(&path) {
                Ok(()) => info!("removed {}: {why}", path.display()),
                Err(error) => warn!(error = &error as &dyn std::error::Error, "can't remove {}", path.display()),
            }
        }
    }

    fn paths(&self) -> impl Iterator<Item = PathBuf> {
        let is_numbered = move |entry: &fs::DirEntry| {
            let name = entry.file_name();
            let number =
                self.prefixes.iter().find_map(|prefix| name.as_encoded_bytes().strip_prefix(prefix.as_bytes()));
            number.is_some_and(|number| !number.is_empty() && number.iter().all(u8::is_ascii_digit))
        };

        fs::read_dir(&self.dir).into_iter().flatten().flatten().filter(is_numbered).map(|entry| entry.path())
    }
}

/// The disk space of a file, or of all files in a directory.
pub(super) fn disk_bytes(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            fs::read_dir(path).into_iter().flatten().flatten().map(|entry| disk_bytes(&entry.path())).sum()
        }
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * 512),
    }
}
