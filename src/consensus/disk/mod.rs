//! The persistent state of consensus: the log, the replica and its checkpoints, snapshots, and recovery at startup.

pub(super) mod backup_origin;
pub(super) mod checkpoint;
pub(super) mod disk_space;
pub(super) mod erasure;
pub(super) mod exports;
pub(super) mod loading;
pub(super) mod log_storage;
pub(super) mod new_cluster;
pub(super) mod plan;
pub(super) mod receiver;
pub(super) mod recovery;
pub(super) mod redundancy;
pub(super) mod repair;
pub(super) mod replica;
pub(super) mod rescue;
#[cfg(test)]
mod scale_tests;
pub(super) mod snapshot;
mod snapshot_stream;
pub(super) mod state_machine;
pub(super) mod upkeep;
