//! `repl`: a Raft-replicated publish/subscribe broker for web applications, over Server-Sent Events.
//!
//! # What is meant for other programs
//!
//! Applications use the HTTP API, and need nothing of this crate. A Rust program may use:
//!
//! - [`client`], to publish and subscribe over HTTP;
//! - [`server::Server`], with a [`config::Config`], to run a node in its own process, and [`logging::init`] for its log;
//! - [`cli::run`], which is the whole `repl` program;
//! - the types that their signatures name, some of which are in [`domain`] and [`server::causes`].
//!
//! Everything else is private. Enums and reports are `#[non_exhaustive]`, since later releases add to them.
//!
//! # Running a node
//!
//! A program passes settings in the same ways as a user of `repl`: as flags, as environment variables, or in a
//! configuration file.
//!
//! ```no_run
//! use repl::config::Config;
//! use repl::server::{Server, ServerEvent};
//! use tokio::runtime::Runtime;
//! use tokio::signal::unix::{SignalKind, signal};
//!
//! let own = [("REPL_DATA_DIR", "broker"), ("REPL_AUTO_CREATE", "true")].map(|(name, value)| (name.into(), value.into()));
//! let config = Config::load([], own.into_iter().chain(std::env::vars_os()))?;
//! repl::logging::init(config.log_format(), config.log_level())?;
//!
//! // Streams are written on the threads of a second runtime, so that they don't delay publishes.
//! let runtime = Runtime::new()?;
//! let fan_out = Runtime::new()?;
//!
//! let mut terminate = runtime.block_on(async { signal(SignalKind::terminate()) })?;
//! let stop = async {
//!     tokio::select! {
//!         _ = terminate.recv() => {}
//!         _ = tokio::signal::ctrl_c() => {}
//!     }
//! };
//! // This callback receives the node's status, such as when it is ready and when it stops.
//! let report = |_: ServerEvent<'_>| Ok(());
//! // Notify this to reload keys and certificates at once.
//! let reload = Default::default();
//! runtime.block_on(Server::new(config)?.run(fan_out.handle().clone(), report, stop, reload))?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Nodes in one process share the clock that drives Raft's timeouts. When one node slows that clock, because its
//! network is slow or it is a busy leader, the others also take longer to replace a failed leader. Safety doesn't
//! depend on the clock, but give each node a process of its own in production.
//!
//! # Layers
//!
//! The modules are layers: each uses only lower ones, which a test checks. `ARCHITECTURE.md` describes them.

mod api;
mod auth;
mod backoff;
mod broker;
pub mod cli;
pub mod client;
pub mod config;
mod consensus;
mod control;
mod diagnosis;
mod dns;
pub mod domain;
mod forward_auth;
#[cfg(test)]
mod fuzz;
mod health;
mod histogram;
mod http;
mod log_throttle;
pub mod logging;
mod mercure;
mod node;
mod outbox;
mod peer;
mod platform;
mod proxy;
mod rpc;
pub mod server;
mod state;
mod storage;
mod task;
#[doc(hidden)]
pub mod testing;
mod text;
mod tls;
mod token_buckets;
mod trace;
mod webhook;
