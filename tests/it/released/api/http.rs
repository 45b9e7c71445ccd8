//! `repl::http` as released in 64f7c26. This file never changes: see [`super`].

use std::error::Error;
use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::IntoResponse;
use prometheus_client::registry::Registry;
use repl::auth::{TokenError, TokenVerifier};
use repl::consensus::AdminCommandRefused;
use repl::domain::{
    CursorError, EventTypeError, HeadersError, IdempotencyKeyError, JsonError, PatternError, TopicNameError,
    UserIdError,
};
use repl::http::{
    Api, App, Code, ForwardAuth, Front, Hub, Limits, Metrics, Options, Origin, OriginError, Problem, RateLimiter,
    Rates, StartupGate, StreamLimit, StreamPlaces, serve, serve_admin,
};
use repl::node::{AdminCommandError, HistoryError, Node, NotReady, WriteError};
use repl::state::Refusal;
use repl::tls::Acceptor;
use serde::Serialize;
use serde_json::Value;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

fn call_serve(
    listener: TcpListener,
    tls: Option<Acceptor>,
    gate: StartupGate,
    metrics: Metrics,
    limits: Limits,
    stop: CancellationToken,
    stream_runtime: Handle,
) -> impl Future<Output = ()> + Send {
    serve(listener, tls, gate, metrics, limits, stop, stream_runtime)
}
fn call_serve_admin(listener: UnixListener, api: Api, stop: CancellationToken) -> impl Future<Output = ()> + Send {
    serve_admin(listener, api, stop)
}

implements! { Api: Send + Sync + Debug + Clone }
const _: fn(App) -> Api = Api::new;
fn api_handle(it: &Api, request: axum::extract::Request) -> impl Future<Output = axum::response::Response> + Send {
    Api::handle(it, request)
}
fn api_answer(it: &Api, request: axum::extract::Request) -> impl Future<Output = axum::response::Response> + Send {
    Api::answer(it, request)
}

fields! { App { node: Node, options: Options, metrics: Metrics, registry: Registry, stop: CancellationToken } }
implements! { App: Send + Sync + Debug }

variants! { Code {
    MalformedJson, InvalidBody, IncompleteBody, InvalidTopicName, InvalidPattern, InvalidUser, InvalidCursor,
    InvalidKey, InvalidQuery, InvalidRequest, TlsRequired, Unauthenticated, InvalidToken, Forbidden, OriginNotAllowed,
    RouteNotFound, TopicNotFound, PolicyNotFound, NodeNotFound, MethodNotAllowed, BodyTimeout, TopicExists, TopicEnded,
    PresenceOff, NotUpgraded, LastVoter, QuorumAtRisk, VotersFull, NotCaughtUp, NotVoter, ForeignCursor, KeyForgotten,
    TooLarge, UrlTooLong, HeadTooLarge, UnsupportedMediaType, HostNotAllowed, KeyReused, PublishRate, CreationRate,
    TopicsFull, PoliciesFull, SubjectTicketsFull, Internal, NoLeader, NodeUnreachable, Busy, NotReady, TicketsFull,
    RevocationsFull, Stopping, OutcomeUnknown,
} }
implements! { Code: Send + Sync + Debug + Copy + Ord }
const _: &[Code] = Code::ALL;
const _: fn(Code) -> Option<u64> = Code::retry_after_seconds;
const fn code_as_str(it: Code) -> &'static str {
    Code::as_str(it)
}
const fn code_status(it: Code) -> StatusCode {
    Code::status(it)
}
const fn code_title(it: Code) -> &'static str {
    Code::title(it)
}
const fn code_condition(it: Code) -> &'static str {
    Code::condition(it)
}
const fn code_advice(it: Code) -> &'static str {
    Code::advice(it)
}
const fn code_challenge(it: Code) -> Option<&'static str> {
    Code::challenge(it)
}
const fn code_occasion(it: Code) -> &'static str {
    Code::occasion(it)
}

implements! { ForwardAuth: Send + Sync + Debug }

implements! { Hub: Send + Sync + Debug }

fields! { Limits {
    connections_max: usize, connections_per_address_max: usize, connection_rate_max: u32, limits_loopback: bool,
    handshake_timeout: Duration, handshakes_max: usize, head_timeout: Duration, idle_timeout: Duration,
    write_stall_timeout: Duration, drain_timeout: Duration,
} }
implements! { Limits: Send + Sync + Debug + Copy + Default }

implements! { Metrics: Send + Sync + Debug + Clone }
const _: fn(&mut Registry) -> Metrics = Metrics::register;
const _: fn(&Metrics) -> u64 = Metrics::connections;

fields! { Options {
    loopback_only: bool, cors_origins: Vec<Origin>, auth: Option<Arc<TokenVerifier>>,
    forward_auth: Option<Arc<ForwardAuth>>, hub: Option<Arc<Hub>>, message_bytes_max: usize, publish_rates: RateLimiter,
    creation_rates: RateLimiter, stream_places: StreamLimit, replay_bytes_max: u64, write_timeout: Duration,
} }
implements! { Options: Send + Sync + Debug + Clone + Default }

implements! { Origin: Send + Sync + Debug + Display + Clone + Eq }
const _: fn(&str) -> Result<Origin, OriginError> = Origin::parse;
const _: fn(&str) -> Option<Origin> = Origin::own;

const _: OriginError = OriginError;
implements! { OriginError: Send + Sync + Error + Clone + Eq }

implements! { Problem:
    Send + Sync + Debug + Clone + PartialEq + Serialize + From<AdminCommandError> + From<AdminCommandRefused> +
    From<CursorError> + From<EventTypeError> + From<HeadersError> + From<HistoryError> + From<IdempotencyKeyError> +
    From<JsonError> + From<NotReady> + From<PatternError> + From<Refusal> + From<TokenError> + From<TopicNameError> +
    From<UserIdError> + From<WriteError> + From<serde_json::Error> + IntoResponse
}
const _: fn(Problem, usize) -> Problem = Problem::at_line;
const _: fn(&(dyn Error + 'static)) -> Problem = Problem::internal;
const _: fn() -> Problem = Problem::failed;
const _: fn() -> Problem = Problem::topic_not_found;
const _: fn() -> Problem = Problem::policy_not_found;
const _: fn() -> Problem = Problem::presence_off;
const _: fn(&Problem) -> Code = Problem::code;
fn problem_new(code: Code, detail: impl Into<String>) -> Problem {
    Problem::new(code, detail)
}
fn problem_with(it: Problem, name: &'static str, value: impl Into<Value>) -> Problem {
    Problem::with(it, name, value)
}

implements! { RateLimiter: Send + Sync + Debug + Clone + Default }
const _: fn(u32) -> RateLimiter = RateLimiter::for_publishes;
const _: fn(u32) -> RateLimiter = RateLimiter::for_creations;
const _: fn(u32) -> RateLimiter = RateLimiter::of_creations;
const _: fn(u32) -> RateLimiter = RateLimiter::of_publishes;

implements! { StartupGate: Send + Sync + Debug + Clone }
const _: fn(&Options) -> StartupGate = StartupGate::new;
const _: fn(&StartupGate, Api) = StartupGate::open;

implements! { StreamLimit: Send + Sync + Debug + Clone + Default }
const _: fn(usize) -> StreamLimit = StreamLimit::new;

same! { Front = StartupGate }
same! { Rates = RateLimiter }
same! { StreamPlaces = StreamLimit }
