//! Tests of the whole state machine: scripts for single scenarios, properties for what must always hold.

mod digest_checkpoints;
mod fuzz;
mod properties;
mod replica;
mod restore;
mod scripts;
