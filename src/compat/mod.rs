//! Names that were released and have been replaced since, so that programs which use them still compile.
//!
//! Each file has the deprecated aliases and methods of one module, which re-exports them under their old paths with one line:
//! `pub use crate::compat::<file>::*;`. They only forward. Nothing else in this crate uses them, and none is ever removed.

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
