//! Integration tests: they run the program and use it from outside. One binary, so that it is linked only once.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    clippy::print_stderr,
    clippy::unwrap_used,
    reason = "clippy allows these in tests, but doesn't take the helpers of a test crate for tests"
)]

mod access;
mod administration;
mod answers;
mod backend_commands;
mod backup_files;
mod balance;
mod bootstrap;
mod busy_leader;
#[path = "../../src/tls/tests/ca.rs"]
mod ca;
mod chaos;
mod cli;
mod client_commands;
mod clocks;
mod cluster;
mod commands_behind_a_proxy;
mod config;
mod consistent_reads;
mod containers;
mod context;
mod damage;
mod declared_policies;
mod deploy;
mod digest;
mod disaster;
mod divergence;
mod drain;
mod embedding;
mod ephemeral;
mod erasure;
#[path = "../durability/ext4.rs"]
mod ext4;
mod failing_disk;
mod failover;
mod file_encodings;
mod formats;
mod forming;
mod forward_auth;
mod forwarded_writes;
mod full_disk;
mod golden;
mod guards;
mod hangup;
mod health;
mod hostile_input;
mod isolation;
mod lifecycle;
mod limits;
mod log;
mod membership;
mod mercure;
mod metrics;
mod monitor;
mod outbox;
mod pipelines;
mod places;
mod planned_stop;
mod presence;
mod proxies;
mod publish;
mod recovery;
mod reference;
// Compatibility with the data and the API of released versions.
mod released;
mod replacement;
mod repository;
mod restoring;
mod resume;
mod rights;
mod rollout;
mod scaling;
mod secrets;
mod service;
mod slow_disk;
mod soak;
mod space;
mod starting;
mod storage;
mod streams;
mod terminal;
mod tls;
mod top;
mod topic_policies;
mod topics;
mod traces;
mod users;
mod webhook;
