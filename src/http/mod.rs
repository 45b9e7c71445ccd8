//! The clients' port: REST for topics and messages, Server-Sent Events for streams, and pages for operators.
//!
//! A request is parsed into types of `domain` and handed to [`Node`], whose result becomes the response. The only state
//! here is counters and limits, nothing knows of Raft or storage, and nothing waits except for the node and the client.
//!
//! - Every request gets a response: a success, or a [`Problem`] with a stable code. Extractors reject with
//!   problems, errors of the node become problems by an exhaustive `match`, and so does a panic.
//! - Every client-controlled resource has an explicit limit: see [`Limits`] for connections, [`Options`] for messages,
//!   and each route for the rest.
//! - Bodies are types of this module, so that what `domain` stores can change its form without changing the API.
//! - [`Api`] handles requests; [`serve()`] accepts connections. Tests mostly need only the first.
//! - Each request is classified once, by `request_kind`. Admission, authentication and `retry_later` all use that
//!   result.
//! - Rights are checked in one place, by the extractors of `access`. The Mercure `hub` has tokens and rights of its
//!   own.
//! - Every publish passes the limits in `publish_admission`.
//! - The console and the manual are for people, and not part of the API.
//! - Only [`serve_admin`] changes the cluster, on a listener of its own. Monitors can have a separate listener too.
//!
//! Imports go one way: `routes` import the modules beside this file, which import `limits`. `server` knows no route.

mod access;
mod api;
mod asset;
mod body;
mod code;
mod console;
mod credentials;
mod echo;
mod gzip;
mod hub;
mod limits;
mod local;
mod manual;
mod metrics;
mod monitoring;
mod origin;
mod path;
mod problem;
mod publish_admission;
mod query;
mod quotas;
mod refusal;
mod refused_origins;
mod replayable_body;
mod request_kind;
mod requester;
mod reserve;
mod retry_later;
mod routes;
mod serve;
mod server;
mod session;
mod startup_gate;
#[cfg(test)]
mod tests;
mod ticket;
mod webkit;

use std::sync::Arc;
use std::time::Duration;

use axum::http::header::HeaderName;
use prometheus_client::registry::Registry;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use self::api::Api;
pub(crate) use self::code::ErrorCode;
pub(crate) use self::hub::Hub;
pub(crate) use self::limits::{Limit, Proxies, RateLimiter, StreamLimit};
pub(crate) use self::local::Reach;
pub(crate) use self::metrics::Metrics;
pub(crate) use self::monitoring::serve_monitoring;
pub(crate) use self::origin::Origin;
pub use self::origin::OriginError;
pub(crate) use self::problem::Problem;
use self::reserve::PendingGrowth;
pub(crate) use self::routes::admin::{serve_admin, serve_admin_while_joining};
pub(crate) use self::routes::recheck_interval::PresenceRecheck;
pub(crate) use self::serve::{ClientPort, serve};
pub(crate) use self::server::Limits;
pub(crate) use self::startup_gate::StartupGate;
use crate::auth::TokenVerifier;
pub(crate) use crate::forward_auth::ForwardAuth;
use crate::node::Node;

/// The cursor that an `EventSource` sends when it reconnects.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The cluster time at which a stream opened. Clients compare it with the timestamps of messages.
const REPL_TIME: HeaderName = HeaderName::from_static("repl-time");

/// Response header of the Mercure hub: the id after which the stream begins.
const MERCURE_LAST_EVENT_ID: HeaderName = HeaderName::from_static("mercure-last-event-id");

/// The trace that a request is part of: <https://www.w3.org/TR/trace-context/>.
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// State shared by all handlers.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) node: Node,
    pub(crate) options: Options,
    /// The counters of this module.
    pub(crate) metrics: Metrics,
    /// The counters of all modules, for `/metrics`.
    pub(crate) registry: Registry,
    /// Cancelling this token ends every stream between two events.
    pub(crate) stop: CancellationToken,
}

/// Settings of the clients' port.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The listener is bound to loopback: only requests whose `Host` names loopback are served.
    pub(crate) loopback_only: bool,
    pub(crate) reach: Reach,
    /// Whether the node has only the keys of a Mercure hub, so that no credential opens the rest of the API.
    pub(crate) serves_only_hub: bool,
    /// Origins whose pages may use the API, besides those of this machine.
    pub(crate) cors_origins: Vec<Origin>,
    /// Verifies tokens and determines their rights. Without a verifier, everyone may do everything.
    pub(crate) auth: Option<Arc<TokenVerifier>>,
    /// Identifies requests without a token. Needs `auth`.
    pub(crate) forward_auth: Option<Arc<ForwardAuth>>,
    /// The Mercure hub, if it is enabled.
    pub(crate) hub: Option<Arc<Hub>>,
    /// The largest message, as the bytes of its JSON with value, headers and type.
    pub(crate) message_bytes_max: usize,
    pub(crate) publish_rates: RateLimiter,
    /// Rate limit for creating topics and stream tickets.
    pub(crate) creation_rates: RateLimiter,
    pub(crate) pending_user_growth: Arc<PendingGrowth>,
    /// Limit on open streams per client.
    pub(crate) stream_limit: StreamLimit,
    pub(crate) presence_recheck: PresenceRecheck,
    /// How much history a stream replays before it ends. The client then reconnects and resumes.
    pub(crate) replay_bytes_max: u64,
    /// How long a write may take before it returns "outcome unknown".
    pub(crate) write_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            loopback_only: true,
            reach: Reach::Everyone,
            serves_only_hub: false,
            cors_origins: Vec::new(),
            auth: None,
            forward_auth: None,
            hub: None,
            message_bytes_max: 64 * 1024,
            publish_rates: RateLimiter::default(),
            creation_rates: RateLimiter::default(),
            pending_user_growth: Arc::default(),
            stream_limit: StreamLimit::default(),
            presence_recheck: PresenceRecheck::BehindProxy,
            replay_bytes_max: 256 * 1024 * 1024,
            // This is longer than an election, so that a write during an election usually succeeds.
            write_timeout: Duration::from_secs(5),
        }
    }
}

impl App {
    fn write_deadline(&self) -> Instant {
        Instant::now() + self.options.write_timeout
    }
}
