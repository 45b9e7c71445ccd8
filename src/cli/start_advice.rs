//! The advice that is printed below the error when a node fails to start.

use std::fmt;
use std::path::PathBuf;

use rustix::process::geteuid;

use super::escape::shell_word;
use crate::server::{Remedy, UnfinishedCommand};

/// Attached to an error as its outermost context.
#[derive(Debug)]
pub(super) struct StartAdvice {
    pub(super) remedy: Remedy,
    pub(super) data_dir: PathBuf,
}

impl fmt::Display for StartAdvice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.data_dir.to_string_lossy();
        let data_dir = shell_word(&path);
        let recover = format!("`repl recover --force-new-cluster --data-dir {data_dir}`");
        match self.remedy {
            Remedy::Recover => write!(
                f,
                "No other node has this data, so keep the directory. If a file was moved or a volume isn't mounted, put it \
                 back. Otherwise run {recover}, which keeps what is readable, and says what is lost."
            ),
            Remedy::Replace => write!(
                f,
                "If the other nodes have a leader, start this one with an empty data directory and --join. If they can't elect \
                 one without it, keep the directory, stop all nodes, and recover the one with the most data. For this node, \
                 that is {recover}."
            ),
            Remedy::StartOtherNodes => write!(
                f,
                "Start another node of the cluster, and then this one. If all others are lost for good, restore a backup, or \
                 run {recover}."
            ),
            Remedy::MoveDataDirAside => write!(
                f,
                "Nothing was deleted. Once the directory is moved aside, start this node with an empty one and --join. To keep \
                 this node's history instead of the cluster's, stop all nodes, and run {recover}."
            ),
            Remedy::Repeat(UnfinishedCommand::Restore) => write!(
                f,
                "Run `repl backup restore --data-dir {data_dir} FILE` again. It discards the part that it has written. To \
                 start without the backup instead, empty the directory."
            ),
            Remedy::Repeat(UnfinishedCommand::Recover) => write!(f, "Run {recover} again. Nothing was deleted."),
            Remedy::UseOtherRelease => f.write_str(
                "Start the release that has last used this directory. If that is this release, the file is damaged: move it \
                 out of the directory, and start again to see the next step.",
            ),
            Remedy::FixVolume => write!(
                f,
                "Check that the volume is mounted, writable and not full, and that this user (id {}) owns the directory \
                 and its files. Then start again.",
                geteuid().as_raw()
            ),
            Remedy::StopOtherProcess => f.write_str("Stop the other process, or choose another --data-dir."),
            Remedy::ChooseOtherDirectory => f.write_str("Choose another --data-dir, or move that file away."),
        }
    }
}
