//! The helpers that tests share. Most tests begin with a [`cluster::Cluster`], or run the [`program`].
//!
//! This module holds only shared helpers. A helper that only one file or folder needs belongs there.

pub(crate) mod backup;
#[path = "../../../src/tls/tests/ca.rs"]
pub(crate) mod ca;
pub(crate) mod client_commands;
pub(crate) mod cluster;
pub(crate) mod differences;
pub(crate) mod disk_space;
#[path = "../../durability/ext4.rs"]
pub(crate) mod ext4;
pub(crate) mod files;
pub(crate) mod golden;
pub(crate) mod health;
pub(crate) mod members;
pub(crate) mod program;
pub(crate) mod repository;
pub(crate) mod store;
pub(crate) mod terminal;
pub(crate) mod tokens;
pub(crate) mod topics;
