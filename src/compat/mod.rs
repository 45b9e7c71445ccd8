//! What was released and has been replaced since, so that programs which use it still work: old names, and types that could not
//! grow, as adapters to those that can.
//!
//! Each file or folder has those of one module, which re-exports them under their old paths with one line:
//! `pub use crate::compat::<name>::*;`. They only convert and forward. Nothing else in this crate uses them, and none is ever removed.
//! `unwind_safety` is the exception: it only keeps the auto traits of several modules' types.

#![allow(deprecated, reason = "they name each other")]

pub(crate) mod auth;
pub(crate) mod broker;
pub(crate) mod client;
pub(crate) mod config;
pub(crate) mod consensus;
pub(crate) mod domain;
pub(crate) mod frame;
pub(crate) mod http;
pub(crate) mod node;
pub(crate) mod peer;
pub(crate) mod root;
pub(crate) mod rpc;
pub(crate) mod server;
pub(crate) mod state;
pub(crate) mod storage;
pub(crate) mod tls;
mod unwind_safety;
