//! Prometheus metrics of the HTTP server.
//!
//! There is no global registry, so that several nodes can run in one process. The server creates a registry, each
//! module registers its metrics there, and `/metrics` prints it.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

use axum::http::{Method, StatusCode};
use axum::response::Response;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use tokio::time::Instant;

use super::Problem;
use super::limits::{Limit, RecentRefusals, Refusals};
use super::server::CloseReason;
use crate::health::Counters;
use crate::histogram::DurationHistogram;
use crate::mercure;
use crate::node::NodeMetrics;

/// The buckets range from an in-memory read to beyond the write timeout.
const DURATION_BUCKETS_SECONDS: [f64; 11] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0];

/// The metrics of the clients' port.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    requests: Family<RequestLabels, Counter>,
    durations: Family<RouteLabels, Histogram, fn() -> Histogram>,
    /// Latencies of successful publishes.
    publish_latencies: DurationHistogram,
    /// The number of failed publishes.
    failed_publishes: Counter,
    in_flight: Gauge,
    streams: Gauge,
    streams_opened: Family<OutcomeLabels, Counter>,
    connections: Gauge,
    connections_closed: Family<ReasonLabels, Counter>,
    polls: Counter,
    replays_truncated: Counter,
    messages: Family<OutcomeLabels, Counter>,
    problems: Family<ProblemLabels, Counter>,
    tokens_refused: Family<ReasonLabels, Counter>,
    limit_refusals: Family<LimitLabels, Counter>,
    recent_refusals: Arc<Refusals>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RouteLabels {
    route: &'static str,
    method: &'static str,
}

const PUBLISH_ROUTES: [RouteLabels; 2] =
    [RouteLabels { route: "/topics/{topic}", method: "POST" }, RouteLabels { route: mercure::PATH, method: "POST" }];

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    route: &'static str,
    method: &'static str,
    status: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct OutcomeLabels {
    result: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ReasonLabels {
    reason: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ProblemLabels {
    code: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LimitLabels {
    setting: &'static str,
}

/// The outcome of a request for a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamResult {
    Served,
    /// The request was served as a long poll.
    Polled,
    /// The node can't serve streams now.
    NotServing,
    /// The client has too many open streams.
    ClientStreamLimit,
    /// The node, or the client's address, has no connection left for streams.
    ConnectionLimit,
    /// The node shed the stream because it is overloaded.
    Overloaded,
}

impl Metrics {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let metrics = Self {
            requests: Family::default(),
            durations: Family::new_with_constructor(|| Histogram::new(DURATION_BUCKETS_SECONDS)),
            publish_latencies: DurationHistogram::default(),
            failed_publishes: Counter::default(),
            in_flight: Gauge::default(),
            streams: Gauge::default(),
            streams_opened: Family::default(),
            connections: Gauge::default(),
            connections_closed: Family::default(),
            polls: Counter::default(),
            replays_truncated: Counter::default(),
            messages: Family::default(),
            problems: Family::default(),
            tokens_refused: Family::default(),
            limit_refusals: Family::default(),
            recent_refusals: Arc::default(),
        };

        let help = "Messages published through this node, by outcome";
        registry.register("messages_published", help, metrics.messages.clone());

        let registry = registry.sub_registry_with_prefix("http");
        registry.register("requests", "Completed requests, by status class", metrics.requests.clone());
        registry.register_with_unit(
            "request_duration",
            "Time from receiving a request's headers until the response's headers are ready",
            Unit::Seconds,
            metrics.durations.clone(),
        );
        registry.register("requests_in_flight", "Requests in progress", metrics.in_flight.clone());

        registry.register("streams", "Open streams", metrics.streams.clone());
        registry.register("streams_opened", "Stream requests, by outcome", metrics.streams_opened.clone());
        registry.register("connections", "Open connections", metrics.connections.clone());
        registry.register("connections_closed", "Connections closed, by reason", metrics.connections_closed.clone());
        registry.register("polls", "Long-polling requests served", metrics.polls.clone());
        let help = "Streams closed because they had replayed the maximum amount of history (--replay-bytes-max)";
        registry.register("replays_cut", help, metrics.replays_truncated.clone());

        registry.register("problems", "Error responses, by problem code", metrics.problems.clone());
        let help = "Rejected tokens and stream tickets (short-lived URL credentials), by reason";
        registry.register("tokens_refused", help, metrics.tokens_refused.clone());
        let help = "Connections, streams and requests rejected by a limit, labelled with the limit's setting";
        registry.register("refusals", help, metrics.limit_refusals.clone());
        metrics
    }

    pub(super) fn messages_published(&self, stored: usize, duplicates: usize) {
        for (result, count) in [("stored", stored), ("repeated", duplicates)] {
            if count > 0 {
                self.messages.get_or_create(&OutcomeLabels { result }).inc_by(count as u64);
            }
        }
    }

    pub(super) fn stream_requested(&self, result: StreamResult) {
        let result = match result {
            StreamResult::Served => "served",
            StreamResult::Polled => {
                self.polls.inc();
                return;
            }
            StreamResult::NotServing => "refused",
            StreamResult::ClientStreamLimit => "too_many",
            StreamResult::ConnectionLimit => "full",
            StreamResult::Overloaded => "overloaded",
        };
        self.streams_opened.get_or_create(&OutcomeLabels { result }).inc();
    }

    /// Counts a stream as open until the result is dropped.
    pub(super) fn stream_opened(&self) -> GaugeGuard {
        GaugeGuard::new(&self.streams)
    }

    /// Counts a stream that ended at the per-request replay limit.
    pub(super) fn replay_truncated(&self) {
        self.replays_truncated.inc();
    }

    pub(super) fn connection_opened(&self) {
        self.connections.inc();
    }

    pub(super) fn connection_closed(&self, reason: CloseReason) {
        self.connections.dec();
        self.connections_closed.get_or_create(&close_reason_labels(reason)).inc();
    }

    /// The number of open connections.
    pub(crate) fn connections(&self) -> u64 {
        u64::try_from(self.connections.get()).unwrap_or(0)
    }

    /// Returns the current counters from which the node's load is computed. `uptime_ms` is left at 0.
    pub(crate) fn counters(&self, counts: &NodeMetrics) -> Counters {
        Counters {
            uptime_ms: 0,
            position: counts.messages,
            publishes: self.publish_latencies.counts(),
            refused: self.failed_publishes.get(),
            deliveries: counts.broker.delivered_frames,
            delivered_bytes: counts.broker.delivered_bytes,
            streams: self.streams(),
            connections: self.connections(),
            // How often a subscription fell behind and had to read from history.
            behind: counts.broker.behind,
            stalled: self.closed_connection_count(CloseReason::Stalled),
            fsyncs: counts.log.fsyncs.count(),
            fsync_micros: u64::try_from(counts.log.fsyncs.total().as_micros()).unwrap_or(u64::MAX),
        }
    }

    pub(super) fn record_limit_refusal(&self, limit: Limit, client: &dyn Display) {
        self.limit_refusals.get_or_create(&LimitLabels { setting: limit.setting() }).inc();
        self.recent_refusals.record(limit, client);
    }

    /// The limits that have refused clients lately.
    pub(crate) fn recent_refusals(&self) -> BTreeMap<Limit, RecentRefusals> {
        self.recent_refusals.recent()
    }

    pub(super) fn streams(&self) -> u64 {
        u64::try_from(self.streams.get()).unwrap_or(0)
    }

    /// How many connections were closed for this reason.
    pub(super) fn closed_connection_count(&self, reason: CloseReason) -> u64 {
        self.connections_closed.get(&close_reason_labels(reason)).map_or(0, |count| count.get())
    }

    /// Counts a token or a stream ticket that was refused.
    pub(super) fn token_refused(&self, reason: &'static str) {
        self.tokens_refused.get_or_create(&ReasonLabels { reason }).inc();
    }

    /// Counts a request as in flight until the result is dropped.
    pub(super) fn request(&self, method: &Method, route: &'static str) -> RequestTimer<'_> {
        let labels = RouteLabels { route, method: method_label(method) };
        RequestTimer { metrics: self, labels, started: Instant::now(), _in_flight: GaugeGuard::new(&self.in_flight) }
    }
}

/// A request in flight.
#[derive(Debug)]
pub(super) struct RequestTimer<'a> {
    metrics: &'a Metrics,
    labels: RouteLabels,
    started: Instant,
    _in_flight: GaugeGuard,
}

impl RequestTimer<'_> {
    pub(super) fn method(&self) -> &'static str {
        self.labels.method
    }

    pub(super) fn finish(self, response: &Response) {
        let took = self.started.elapsed();
        if PUBLISH_ROUTES.contains(&self.labels) {
            if response.status().is_success() {
                self.metrics.publish_latencies.record(took);
            } else {
                self.metrics.failed_publishes.inc();
            }
        }

        if let Some(problem) = response.extensions().get::<Problem>() {
            self.metrics.problems.get_or_create(&ProblemLabels { code: problem.error_code().as_str() }).inc();
        }
        self.metrics.durations.get_or_create(&self.labels).observe(took.as_secs_f64());
        let RouteLabels { route, method } = self.labels;
        self.metrics
            .requests
            .get_or_create(&RequestLabels { route, method, status: status_class(response.status()) })
            .inc();
    }
}

/// Increments a gauge, and decrements it on drop.
#[derive(Debug)]
pub(super) struct GaugeGuard(Gauge);

impl GaugeGuard {
    fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}

/// Maps unknown methods to `other`, to bound the label's cardinality.
fn method_label(method: &Method) -> &'static str {
    let known = ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"];
    known.into_iter().find(|name| *name == method.as_str()).unwrap_or("other")
}

fn status_class(status: StatusCode) -> &'static str {
    match status.as_u16() / 100 {
        1 => "1xx",
        2 => "2xx",
        3 => "3xx",
        4 => "4xx",
        _ => "5xx",
    }
}

fn close_reason_labels(reason: CloseReason) -> ReasonLabels {
    let reason = match reason {
        CloseReason::Client => "client",
        CloseReason::TooManyConnections => "full",
        CloseReason::TooManyFromAddress => "address",
        CloseReason::RateLimited => "rate",
        CloseReason::Handshake => "handshake",
        CloseReason::Overloaded => "overloaded",
        CloseReason::HeadersTooLarge => "head",
        CloseReason::Idle => "idle",
        CloseReason::Stalled => "stalled",
        CloseReason::Stopped => "stopped",
    };
    ReasonLabels { reason }
}
