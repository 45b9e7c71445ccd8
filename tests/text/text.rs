//! Checks of this repository's text: `make check-text`. They read files, and need no `repl`.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "clippy allows these in tests, but doesn't take the helpers of a test crate for tests"
)]

mod changelog;
mod deploy;
mod documents;
mod features;
mod imports;
mod length;
mod licences;
mod outline;
mod sources;
mod tidy;
