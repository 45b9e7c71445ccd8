//! Integration tests: they run the program and use it from outside. One binary, so that it is linked only once.
//!
//! Each folder covers one subject. Shared helpers are in [`support`], so that no test file imports from another.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stderr,
    clippy::unwrap_used,
    reason = "clippy allows these in tests, but doesn't take the helpers of a test crate for tests"
)]

mod backups;
mod builds;
mod chaos;
mod commands;
mod disk;
mod messaging;
mod nodes;
mod operations;
mod outbox;
mod reference;
// Compatibility with the data and the API of released versions.
mod released;
mod replication;
mod security;
mod support;
