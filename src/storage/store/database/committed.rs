//! The contents of a sled database, kept in memory and as a backup copy in a plain file next to sled's file.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use super::{add_crc, strip_crc};
use crate::storage::durable::temp_path;
use crate::storage::store::contents::SledRows;

const BACKUP_COPY_FILE: &str = "copy";

/// The backup copy's layout, which postcard serializes: the number of commits, the rows and the manifest.
type BackupCopyLayout<'a> = (u64, Vec<(&'a [u8], &'a [u8])>, Vec<(u64, &'a [u8])>);

/// The complete contents of a database after a commit.
#[derive(Clone, Debug, Default)]
pub(in crate::storage::store) struct CommittedContents {
    /// The number of commits since the database was created.
    pub(super) commits: u64,
    pub(in crate::storage::store) rows: Arc<SledRows>,
    /// The manifest's records, by segment number.
    pub(in crate::storage::store) manifest: BTreeMap<u64, Arc<[u8]>>,
}

impl CommittedContents {
    /// Writes the backup copy. It must be called only after sled's commit is durable. The copy is needed only if sled's
    /// file is damaged, so it is not synced, and a failed write just deletes it.
    pub(super) fn save(&self, dir: &Path) {
        let rows = self.rows.iter().map(|(key, value)| (key.as_slice(), &**value)).collect();
        let manifest = self.manifest.iter().map(|(number, record)| (*number, &**record)).collect();
        let encoded =
            postcard::to_vec::<BackupCopyLayout<'_>>(&(self.commits, rows, manifest)).expect("a vector can grow");

        let path = dir.join(BACKUP_COPY_FILE);
        let temp = temp_path(&path);
        if fs::write(&temp, add_crc(BACKUP_COPY_FILE, &encoded)).and_then(|()| fs::rename(&temp, &path)).is_err() {
            let _ = fs::remove_file(temp);
            let _ = fs::remove_file(path);
        }
    }

    /// Reads the backup copy. Returns `None` if its file is missing or damaged.
    pub(super) fn load(dir: &Path) -> Option<Self> {
        Self::decode(strip_crc(BACKUP_COPY_FILE, &fs::read(dir.join(BACKUP_COPY_FILE)).ok()?)?)
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (commits, rows, manifest): BackupCopyLayout<'_> = postcard::from_bytes(bytes).ok()?;
        let rows = Arc::new(rows.into_iter().map(|(key, value)| (key.to_vec(), value.into())).collect());
        let manifest = manifest.into_iter().map(|(number, record)| (number, record.into())).collect();
        Some(Self { commits, rows, manifest })
    }
}
