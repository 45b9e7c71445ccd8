//! Keeps a data directory usable for the node's user after root has run a command on it.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Gid, Mode, OFlags, Uid, chownat, openat, statat};
use rustix::process::geteuid;

use super::report;
use crate::server::DataDir;

/// Gives the node's files that root owns to the owner of the data directory, or warns if that fails.
pub(super) fn hand_back(command: &str, data_dir: &Path) {
    if !geteuid().is_root() {
        return;
    }

    let handed_back = File::open(data_dir).and_then(|directory| {
        let owner = directory.metadata()?;
        if owner.uid() == 0 {
            return Ok(());
        }
        change_owner(&directory, Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()), DataDir::is_node_file)
    });
    if let Err(error) = handed_back {
        report::notice(command, &format!("can't give the files in {} to its owner: {error}", data_dir.display()));
    }
}

/// Recursively gives the files that root owns to `user` and `group`. It uses directory descriptors and follows no
/// symbolic link, so that the directory's owner can't trick root into giving away files elsewhere.
fn change_owner(directory: &File, user: Uid, group: Gid, includes: fn(&OsStr) -> bool) -> io::Result<()> {
    for entry in Dir::read_from(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        if [c".", c".."].contains(&name) || !includes(OsStr::from_bytes(name.to_bytes())) {
            continue;
        }

        let status = statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)?;
        if FileType::from_raw_mode(status.st_mode) == FileType::Directory {
            let child = openat(directory, name, OFlags::DIRECTORY | OFlags::NOFOLLOW, Mode::empty())?;
            change_owner(&child.into(), user, group, |_| true)?;
        }
        if status.st_uid == 0 {
            chownat(directory, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
        }
    }
    Ok(())
}
