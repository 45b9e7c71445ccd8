//! Cluster status and load for the web console, sent once a second as Server-Sent Events.
//!
//! Samples are only taken while a console is open, and shared by all of them. `repl top` reads them too, also from
//! nodes of other versions.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::api::cluster::ClusterBody;
use crate::api::feed::{History, Sample};
use crate::domain::Timestamp;
use crate::health::{Counters, POINT_INTERVAL};
use crate::http::App;
use crate::http::access::Caller;
use crate::http::retry_later::STREAM_HEADERS;
use crate::node::{Node, StreamAuth};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a status sample is cached, so that all open consoles can share it.
const SAMPLE_CACHE_TTL: Duration = Duration::from_millis(500);

/// The maximum number of topics in a status sample, which lists the first ones by name. The console fetches others by
/// prefix.
const TOPICS_MAX: usize = 200;

/// How much load history is included in each status sample after the first. Samples overlap, so a console that misses a
/// few loses no data.
const HISTORY_PER_SAMPLE: Duration = Duration::from_secs(15);

/// Samples the cluster's status and load, and caches the result for all open consoles.
#[derive(Clone, Debug)]
pub(super) struct Sampler {
    started: Instant,
    /// The newest sample as an event, and when it was taken.
    newest_sample: Arc<Mutex<Option<(Instant, Bytes)>>>,
}

impl History {
    pub(super) fn since(node: &Node, since: Timestamp) -> Self {
        node.health_history().read(|history, journal| Self {
            interval_ms: POINT_INTERVAL.as_millis(),
            points: history.points(since),
            events: journal.events(since),
        })
    }
}

impl Sampler {
    pub(super) fn new() -> Self {
        Self { started: Instant::now(), newest_sample: Arc::default() }
    }

    /// Sends samples until the server stops or the caller's token expires or is revoked.
    ///
    /// The first sample has the whole history, because a separate request for it might reach another node behind a load
    /// balancer.
    pub(super) fn open(self, app: Arc<App>, caller: &Caller) -> Response {
        let first = to_sse_event(&Sample::take(&app, self.elapsed_ms(), Timestamp::default()));
        let mut ticks = interval_at(Instant::now() + SAMPLE_INTERVAL, SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let events =
            stream::unfold((self, app, caller.stream_auth(), ticks), async |(sampler, app, auth, mut ticks)| {
                tokio::select! {
                    biased;
                    () = app.stop.cancelled() => return None,
                    _ = ticks.tick() => {}
                }
                if auth.as_ref().is_some_and(|auth| is_expired_or_revoked(auth, &app.node)) {
                    return None;
                }
                let event = sampler.newest_sample(&app);
                Some((Ok::<_, Infallible>(event), (sampler, app, auth, ticks)))
            });
        (STREAM_HEADERS, Body::from_stream(stream::iter([Ok(first)]).chain(events))).into_response()
    }

    /// Returns the cached status sample as an SSE event, after refreshing it if it is too old.
    fn newest_sample(&self, app: &App) -> Bytes {
        let newest_sample = || self.newest_sample.lock();
        if let Some((_, event)) = newest_sample().as_ref().filter(|(at, _)| at.elapsed() < SAMPLE_CACHE_TTL) {
            return event.clone();
        }

        let event = to_sse_event(&Sample::take(app, self.elapsed_ms(), Timestamp::now().minus(HISTORY_PER_SAMPLE)));
        *newest_sample() = Some((Instant::now(), event.clone()));
        event
    }

    fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Sample {
    fn take(app: &App, time_ms: u64, history_since: Timestamp) -> Self {
        let counts = app.node.counts();
        let (load, node_loads) =
            app.node.health_history().read(|history, _| (history.current(), history.current_by_node()));
        Self {
            time_ms,
            cluster: ClusterBody::new(&app.node, true),
            position: app.node.cursor().position.get(),
            topics: app.node.topic_infos("", None, TOPICS_MAX).into_iter().map(|topic| app.topic_body(topic)).collect(),
            topic_count: counts.topics,
            now: Timestamp::now().as_millis(),
            node: Counters { uptime_ms: time_ms, ..app.metrics.counters(&counts) },
            load,
            node_loads,
            history: History::since(&app.node, history_since),
        }
    }
}

fn to_sse_event(sample: &Sample) -> Bytes {
    let data = serde_json::to_string(sample).expect("serialization can't fail: all map keys are strings");
    format!("data: {data}\n\n").into()
}

fn is_expired_or_revoked(auth: &StreamAuth, node: &Node) -> bool {
    auth.expires_at <= Timestamp::now() || node.is_revoked(&auth.identity)
}
