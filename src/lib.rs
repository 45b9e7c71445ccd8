//! `repl`: a Raft-replicated publish/subscribe broker for web applications, over Server-Sent Events.
//!
//! The modules are layers: each uses only lower ones, which a test checks. `ARCHITECTURE.md` describes them.

pub mod auth;
pub mod broker;
pub mod cli;
pub mod client;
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

#[deprecated(note = "renamed to `histogram`")]
pub mod durations {
    //! Moved to [`crate::histogram`].
    #[deprecated(note = "renamed to `histogram::DurationHistogram`")]
    pub type Durations = crate::histogram::DurationHistogram;
}

#[deprecated(note = "renamed to `logging`")]
pub mod telemetry {
    pub use crate::logging::{LoggingError as TelemetryError, check, init};
}

impl trace::Span {
    #[deprecated(note = "renamed to `context_to_propagate`")]
    #[must_use]
    pub fn passed_on(&self) -> Option<domain::TraceContext> {
        self.context_to_propagate()
    }

    #[deprecated(note = "renamed to `set_attribute`")]
    pub fn note(&mut self, name: &'static str, value: impl Into<trace::Value>) {
        self.set_attribute(name, value);
    }
}
