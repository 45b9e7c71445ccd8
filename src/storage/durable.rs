//! Files and directories that survive a power cut: content and directory entries have to be synced separately.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use super::descriptors;

/// The lock of a directory, held until it is dropped.
#[derive(Debug)]
pub(super) struct DirectoryLock(File);

impl DirectoryLock {
    pub(super) const FILE: &str = "lock";

    /// Locks `dir`. Returns `None` if another process, or another part of this process, holds the lock.
    pub(super) fn acquire(dir: &Path) -> io::Result<Option<Self>> {
        let file = File::create(dir.join(Self::FILE))?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Self(file))),
            Err(TryLockError::WouldBlock) => Ok(None),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl Drop for DirectoryLock {
    /// Unlocks explicitly. Closing the file isn't enough, because a newly forked child process shares the descriptor
    /// until it calls `exec`.
    fn drop(&mut self) {
        // If this fails, closing the file unlocks it.
        let _ = self.0.unlock();
    }
}

/// Fsyncs a directory, so that file creations, renames and removals in it are durable.
pub(super) fn sync_directory(dir: &Path) -> io::Result<()> {
    descriptors::retry_while_exhausted(|| File::open(dir))?.sync_all()
}

/// Creates a directory and its missing parents, durably. Only the owner has access to them.
pub(super) fn create_directory(dir: &Path) -> io::Result<()> {
    let parent = parent(dir);
    if dir.is_dir() {
        // A process that was killed may have created it without this sync. Errors are ignored, because the parent of a
        // data directory may be unreadable, or on a read-only file system.
        let _ = sync_directory(parent);
        return Ok(());
    }

    create_directory(parent)?;
    match owner_only_dir_builder().create(dir) {
        // Another process has created the directory in the meantime.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            let what = format!("{} is not a directory", dir.display());
            return Err(io::Error::new(io::ErrorKind::NotADirectory, what));
        }
        result => result?,
    }

    sync_directory(parent)
}

/// Replaces a file: writes and syncs a temporary one, then renames it. A crash leaves the old content or the new.
pub(super) fn write_atomically<T, E: From<io::Error>>(
    file: &Path,
    write: impl FnOnce(&mut File) -> Result<T, E>,
) -> Result<T, E> {
    let temp = temp_path(file);
    let written = write_through(&temp, file, write);
    if written.is_err() {
        // A failed cleanup is ignored, because the next attempt overwrites the temporary file.
        let _ = fs::remove_file(&temp);
    }
    written
}

/// Writes and syncs `temp`, and durably renames it to `file`, which must be in the same directory.
pub(super) fn write_through<T, E: From<io::Error>>(
    temp: &Path,
    file: &Path,
    write: impl FnOnce(&mut File) -> Result<T, E>,
) -> Result<T, E> {
    let mut out = File::create(temp)?;
    let result = write(&mut out)?;
    out.sync_all()?;

    fs::rename(temp, file)?;
    sync_directory(parent(file))?;
    Ok(result)
}

/// Moves a file into `dir`, durably. Creates `dir` if it is missing.
pub(super) fn move_into(file: &Path, dir: &Path) -> io::Result<()> {
    // After a rename between directories, a power cut could leave the file in neither of them.
    link_into(file, dir)?;
    fs::remove_file(file)?;
    sync_directory(parent(file))
}

/// Durably duplicates a file or a directory into `dir`. Files are hard-linked, or copied if linking fails.
pub(crate) fn link_into(path: &Path, dir: &Path) -> io::Result<()> {
    create_directory(dir)?;

    let target = dir.join(path.file_name().unwrap_or_default());
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            link_into(&entry?.path(), &target)?;
        }
    } else if fs::hard_link(path, &target).is_err() {
        fs::copy(path, &target)?;
        File::open(&target)?.sync_all()?;
    }

    sync_directory(dir)
}

/// The directory that contains `path`.
pub(super) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent != Path::new("") => parent,
        _ if path.has_root() => path,
        _ => Path::new("."),
    }
}

/// Converts a file's timestamp to the monotonic clock. A timestamp in the future counts as now.
pub(super) fn as_instant(time: SystemTime) -> Instant {
    let now = Instant::now();
    time.elapsed().ok().and_then(|age| now.checked_sub(age)).unwrap_or(now)
}

/// The name that [`write_atomically`] writes to before the rename.
pub(super) fn temp_path(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".unfinished");
    name.into()
}

pub(super) fn owner_only_dir_builder() -> DirBuilder {
    use std::os::unix::fs::DirBuilderExt as _;

    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}
