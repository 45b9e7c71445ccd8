//! `repl`: a Raft-replicated publish/subscribe broker for web applications, over Server-Sent Events.
//!
//! The modules are layers: each uses only lower ones, which a test checks. `ARCHITECTURE.md` describes them.

pub mod auth;
pub mod broker;
pub mod cli;
pub mod client;
mod compat;
pub mod config;
pub mod consensus;
pub mod domain;
mod forward_auth;
#[cfg(test)]
mod fuzz;
mod health;
pub mod histogram;
pub mod http;
pub mod logging;
mod mercure;
pub mod node;
pub mod peer;
mod proxy;
pub mod rpc;
pub mod server;
pub mod state;
pub mod storage;
mod text;
pub mod tls;
pub mod trace;

pub use crate::compat::root::*;
