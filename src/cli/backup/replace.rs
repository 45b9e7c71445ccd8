//! Keeps a new backup from overwriting a file that may have data which the new backup lacks.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, bail};

use super::BackupReport;
use crate::server::{BackupOrigin, BackupSummary};

/// What to do if the existing file is a newer backup than the one being saved, whichever cluster it is from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfNewer {
    Keep,
    /// Ignore that the file is newer (`--force-stale`). A backup of another cluster is still kept under a new name.
    Replace,
}

/// A complete and verified backup.
#[derive(Debug)]
pub(super) struct NewBackup {
    pub(super) summary: BackupSummary,
    pub(super) origin: BackupOrigin,
    pub(super) report: BackupReport,
}

impl NewBackup {
    /// Gives `file` another name if it may have data that this backup lacks, and then returns a warning.
    pub(super) fn protect(&self, file: &Path, if_newer: IfNewer) -> anyhow::Result<Option<String>> {
        let Some(reason) = self.reason_to_keep(file, if_newer)? else { return Ok(None) };
        let kept = keep(file).with_context(|| format!("the existing file {reason}, and can't be renamed"))?;
        Ok(Some(format!("the existing file {reason}, so it is kept as {}", kept.display())))
    }

    /// Says why the existing file should be kept under another name, if it should. Fails if it must stay where it is.
    fn reason_to_keep(&self, file: &Path, if_newer: IfNewer) -> anyhow::Result<Option<&'static str>> {
        if !file.exists() {
            return Ok(None);
        }
        let new = &self.summary;
        let (old, old_origin) = match BackupOrigin::read(file) {
            Ok(backup) => backup,
            Err(error) if error.is_invalid_backup() => return Ok(None),
            // Another user or a newer release may be able to restore it.
            Err(_) => return Ok(Some("can't be read")),
        };

        // Times are compared first, since the file may be from another cluster, whose entry numbers are unrelated.
        let is_newer = (old.time, old.entry) > (new.time, new.entry);
        if is_newer && if_newer == IfNewer::Keep && !self.report.is_recent {
            bail!("it is newer than this backup, so it is not replaced: choose another name, or use --force-stale");
        }

        if !self.origin.is_same_cluster(&old_origin) {
            return Ok(Some("may be a backup of another cluster"));
        }

        // Times alone don't reveal a node whose disk was rolled back: after one write, its backup has the current time
        // and the same cluster id, but may have fewer writes than the existing file.
        let has_more_writes = old.entry > new.entry || old.position > new.position;
        if (is_newer || has_more_writes) && if_newer == IfNewer::Keep {
            return Ok(Some("is a backup of a later state"));
        }
        Ok(None)
    }
}

/// Gives a file the first free name of the form `FILE.kept-N`.
fn keep(file: &Path) -> io::Result<PathBuf> {
    let mut number = 1_u64;
    loop {
        let mut kept = file.to_owned();
        kept.as_mut_os_string().push(format!(".kept-{number}"));
        if kept.symlink_metadata().is_err() {
            // A hard link keeps the file at its original name until the new backup replaces it. Renaming is the
            // fallback for file systems without hard links.
            fs::hard_link(file, &kept).or_else(|_| fs::rename(file, &kept))?;
            return Ok(kept);
        }
        number += 1;
    }
}
