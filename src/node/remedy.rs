//! What an operator can do about a data directory with which a node doesn't start.

use std::io::ErrorKind;
use std::path::Path;

use super::NodeError;
use crate::consensus::{RecoveryError, SnapshotError, StartError};
use crate::storage::{DataDir, DataDirError, LogError, StoreError, UnfinishedCommand};

/// What an operator should do about a node that fails to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// Run `repl recover`, because the data is damaged and no other node has it.
    Recover,
    /// Rejoin with an empty data directory, because the data is damaged and the cluster has other nodes.
    Replace,
    /// Start another node first, because this node has lost its store and must fetch a copy.
    StartOtherNodes,
    /// Move the data directory aside and rejoin, because its history has diverged from the cluster's.
    MoveDataDirAside,
    /// Repeat the command that was interrupted.
    Repeat(UnfinishedCommand),
    UseOtherRelease,
    /// Check the volume's mount, space and permissions, because a read or a write has failed.
    FixVolume,
    StopOtherProcess,
    ChooseOtherDirectory,
}

impl Remedy {
    /// The remedy for a startup error. Returns `None` if the error isn't about the data, or if its message already
    /// gives advice.
    pub(crate) fn of_start(error: &NodeError, data_dir: &Path) -> Option<Self> {
        Some(match error {
            NodeError::DataDir(error) => Self::of_data_dir(error, data_dir),
            NodeError::Log(error) if error.is_damage() => Self::of_damage(data_dir),
            NodeError::Log(LogError::Version { .. }) | NodeError::Start(StartError::Storage(_)) => {
                Self::UseOtherRelease
            }
            NodeError::Log(_) => Self::FixVolume,
            NodeError::Start(StartError::Diverged(_)) => Self::MoveDataDirAside,
            NodeError::LogMissing { .. } | NodeError::IdentityMissing { .. } => Self::of_damage(data_dir),
            NodeError::Recovery(error) => Self::of_checkpoint(error, data_dir),
            NodeError::Start(StartError::Timing(_) | StartError::Expelled(_))
            | NodeError::OtherCluster { .. }
            | NodeError::ProtectedData { .. }
            | NodeError::ProtectedCluster { .. }
            | NodeError::Stopped => return None,
        })
    }

    pub(crate) fn of_data_dir(error: &DataDirError, data_dir: &Path) -> Self {
        match error {
            DataDirError::InUse { .. } => Self::StopOtherProcess,
            DataDirError::NotOurs { .. } => Self::ChooseOtherDirectory,
            DataDirError::Version { .. } => Self::UseOtherRelease,
            DataDirError::Damaged { .. } => Self::of_damage(data_dir),
            DataDirError::Io { source, .. } if source.kind() == ErrorKind::NotADirectory => Self::ChooseOtherDirectory,
            DataDirError::Io { source, .. } => {
                let command = source.get_ref().and_then(|cause| cause.downcast_ref::<UnfinishedCommand>());
                command.map_or(Self::FixVolume, |command| Self::Repeat(*command))
            }
        }
    }

    fn of_checkpoint(error: &RecoveryError, data_dir: &Path) -> Self {
        match error {
            RecoveryError::Lost { .. } if has_peers(data_dir) => Self::StartOtherNodes,
            RecoveryError::Lost { .. } | RecoveryError::LogMissing { .. } => Self::of_damage(data_dir),
            RecoveryError::Store(StoreError::Locked { .. }) => Self::StopOtherProcess,
            RecoveryError::Store(StoreError::Version { .. })
            | RecoveryError::Snapshot(SnapshotError::Version(_) | SnapshotError::Wire(_))
            | RecoveryError::Version { .. }
            | RecoveryError::Log(_) => Self::UseOtherRelease,
            RecoveryError::Store(_) | RecoveryError::Snapshot(_) => Self::FixVolume,
        }
    }

    fn of_damage(data_dir: &Path) -> Self {
        if has_peers(data_dir) { Self::Replace } else { Self::Recover }
    }
}

fn has_peers(data_dir: &Path) -> bool {
    !DataDir::peers_at(data_dir).is_empty()
}
