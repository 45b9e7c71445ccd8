//! Keeps other local users from reading a node's data, even if the operator has let them into its directory.

use std::fs::{self, DirEntry, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::{DataDir, LOG_DIR};

/// The permission bits of the group and of all other users.
const OTHERS: u32 = 0o077;

/// Restricts the directories with messages, which releases up to 0.9.0 created with the default permissions. The
/// files of the log are restricted too, because its directory may be a volume that belongs to another user.
pub(super) fn restrict_to_owner(data_dir: &Path) {
    let directories =
        entries(data_dir).filter(|entry| DataDir::is_node_file(&entry.file_name()) && entry.path().is_dir());
    let log_files = entries(&data_dir.join(LOG_DIR)).filter(|entry| entry.path().is_file());
    for path in directories.chain(log_files).map(|entry| entry.path()) {
        if let Ok(metadata) = fs::metadata(&path)
            && metadata.permissions().mode() & OTHERS != 0
        {
            // This fails only on a file system without permissions, or if the node isn't the owner. The operator then
            // decides who has access.
            let _ = fs::set_permissions(&path, Permissions::from_mode(metadata.permissions().mode() & !OTHERS));
        }
    }
}

fn entries(dir: &Path) -> impl Iterator<Item = DirEntry> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten()
}
