//! Damaged stores that were moved away, as `state-damaged-<n>` beside `state`, so that an operator can examine them.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tracing::{info, warn};

use super::durable::{parent, sync_directory};

/// What was set aside from the store with this directory. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct SetAside(PathBuf);

impl SetAside {
    pub(crate) fn of(store: &Path) -> Self {
        Self(store.to_owned())
    }

    /// Renames the store's directory. Returns its new path.
    pub(super) fn add(&self) -> io::Result<PathBuf> {
        let path = |number: u64| {
            let mut name = self.prefix();
            name.push(number.to_string());
            self.0.with_file_name(name)
        };
        let target = (1..).map(path).find(|path| !path.exists()).expect("there are enough numbers");
        fs::rename(&self.0, &target)?;
        sync_directory(parent(&target)).map(|()| target)
    }

    /// The disk space of all of it. `None` if there is nothing.
    pub(crate) fn bytes(&self) -> Option<u64> {
        self.paths().map(|path| disk_bytes(&path)).reduce(|sum, bytes| sum + bytes)
    }

    /// Removes what was set aside at least this long ago, because of `why`.
    pub(crate) fn remove(&self, age: Duration, why: &str) {
        // A rename is a change of the status.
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
        let prefix = self.prefix();
        let is_numbered = move |entry: &fs::DirEntry| {
            let name = entry.file_name();
            let number = name.as_encoded_bytes().strip_prefix(prefix.as_encoded_bytes());
            number.is_some_and(|number| !number.is_empty() && number.iter().all(u8::is_ascii_digit))
        };
        fs::read_dir(parent(&self.0)).into_iter().flatten().flatten().filter(is_numbered).map(|entry| entry.path())
    }

    fn prefix(&self) -> OsString {
        let mut prefix = self.0.file_name().unwrap_or(OsStr::new("state")).to_owned();
        prefix.push("-damaged-");
        prefix
    }
}

fn disk_bytes(path: &Path) -> u64 {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            fs::read_dir(path).into_iter().flatten().flatten().map(|entry| disk_bytes(&entry.path())).sum()
        }
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * 512),
    }
}
