//! The state as rows of the store: writing checkpoints, restoring from them, and noticing and repairing damage.

pub(super) mod check;
pub(super) mod checkpoint;
mod correction;
pub(super) mod digest;
pub(crate) mod eviction;
pub(super) mod expiring_map;
mod name_hashes;
pub(super) mod packing;
pub(super) mod repair;
pub(super) mod restore;
pub(super) mod row_set;
pub(crate) mod rows;
pub(super) mod salvage;
pub(super) mod topic_digests;
mod topics_builder;
