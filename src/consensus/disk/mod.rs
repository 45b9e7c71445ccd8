//! The persistent state of consensus: the log, the replica and its checkpoints, snapshots, and recovery at startup.
//!
//! Invariants:
//! - If damaged log entries are already in the checkpoint, the node rebuilds the log, and keeps the damaged one in a
//!   separate directory.
//! - Maintenance is not paced while disk space is low or erasure is late.
//! - The leader computes a snapshot's length from its index, and hashes the rows as it sends them. Only a node that
//!   replaces a damaged store waits until its source has verified them all. Such a node downloads the snapshot to a
//!   file first, as does one with little free space.
//! - A follower stops fetching a snapshot as soon as it learns of a later term, because Raft would reject it.

pub(super) mod backup_origin;
pub(super) mod checkpoint;
#[cfg(test)]
mod damage_tests;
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
pub(super) mod replacement;
pub(super) mod replica;
pub(super) mod rescue;
#[cfg(test)]
mod scale_tests;
pub(super) mod snapshot;
mod snapshot_stream;
pub(super) mod state_machine;
pub(super) mod upkeep;
