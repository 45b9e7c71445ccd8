//! The marker files of commands that change a data directory in several steps. A node doesn't start while one exists,
//! since it would serve a part of the data, or none.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::{DataDir, DataDirError, Identity, NODE_FILE, io_error, node_file, remove_durably};
use crate::storage::durable::{sync_directory, write_through};

/// A command that has begun to change a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnfinishedCommand {
    Restore,
    Recover,
}

impl UnfinishedCommand {
    /// The command that has left its marker in the data directory at `path`.
    pub(crate) fn at(path: &Path) -> Option<Self> {
        let is_marked = |command: Self| path.join(command.marker_file()).exists();
        // A directory with an identity has been filled in another way since, and a restore must not discard it.
        if is_marked(Self::Restore) && !path.join(NODE_FILE).exists() {
            Some(Self::Restore)
        } else {
            is_marked(Self::Recover).then_some(Self::Recover)
        }
    }

    pub(super) fn marker_file(self) -> &'static str {
        match self {
            Self::Restore => "restoring",
            Self::Recover => "recovering",
        }
    }
}

impl DataDir {
    pub(crate) fn mark_unfinished(&self, command: UnfinishedCommand) -> Result<(), DataDirError> {
        let file = self.path.join(command.marker_file());
        File::create(&file).and_then(|_| sync_directory(&self.path)).map_err(io_error("cannot write", &file))
    }

    pub(crate) fn unmark_unfinished(&self, command: UnfinishedCommand) -> Result<(), DataDirError> {
        remove_durably(&self.path.join(command.marker_file()))
    }

    /// Deletes what an interrupted restore has written. The directories stay, since they may be mount points.
    pub(crate) fn discard_unfinished_restore(&self) -> Result<(), DataDirError> {
        for dir in [self.log_dir(), self.state_dir(), self.incoming_dir()] {
            if dir.exists() {
                remove_contents(&dir).map_err(io_error("cannot empty", &dir))?;
            }
        }
        Ok(())
    }

    /// Turns the marker of a restore into `node.json`, so that a crash leaves exactly one of the two.
    pub(crate) fn finish_restore(&self, identity: &Identity) -> Result<(), DataDirError> {
        let marker = self.path.join(UnfinishedCommand::Restore.marker_file());
        let file = self.path.join(NODE_FILE);
        write_through(&marker, &file, |out| out.write_all(node_file::encode(identity).as_bytes()))
            .map_err(io_error("cannot write", &file))
    }
}

fn remove_contents(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
        } else if entry.file_name() != super::LOST_AND_FOUND {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}
