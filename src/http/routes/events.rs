//! The body of an SSE response.

use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::WaitForCancellationFutureOwned;
use tracing::debug;

use super::subscribe::StreamPermits;
use crate::broker::{Chunk, Cut, Sink};
use crate::domain::UserId;
use crate::http::App;
use crate::http::gzip::{self, CompressedChunk, Encoder};
use crate::http::metrics::GaugeGuard;
use crate::http::request_kind::StreamRoute;
use crate::http::server::{Chunks, CloseReason};
use crate::node::Stream;

/// The CPU time for compression is charged to a stream's client in batches of at least this many input bytes.
const CPU_CHARGE_BATCH_BYTES: usize = 4 * 1024;

/// Carries a stream through the router, which only handles bodies, as a response extension (hence `Clone`).
#[derive(Clone, Debug)]
pub(crate) struct PendingEvents(Arc<Mutex<Option<Events>>>);

impl PendingEvents {
    pub(crate) fn take(&self) -> Option<Events> {
        self.0.lock().take()
    }
}

impl From<Events> for PendingEvents {
    fn from(events: Events) -> Self {
        Self(Arc::new(Mutex::new(Some(events))))
    }
}

#[derive(Debug)]
pub(crate) struct Events {
    preamble: Option<Chunk>,
    stream: Stream,
    route: StreamRoute,
    gzip: Option<Arc<Encoder>>,
    /// The number of bytes that were compressed, but whose CPU time hasn't yet been charged to the client.
    bytes_since_cpu_charge: usize,
    stop: Pin<Box<WaitForCancellationFutureOwned>>,
    _open_streams_gauge: GaugeGuard,
    _permits: StreamPermits,
    app: Arc<App>,
}

impl Events {
    pub(super) fn new(
        app: &Arc<App>,
        route: StreamRoute,
        stream: Stream,
        permits: StreamPermits,
        preamble: &str,
        is_gzip: bool,
    ) -> Self {
        let user = stream.user().map(UserId::as_str);
        debug!(user, topic = stream.names().to_string(), route = route.path(), stream = stream.id(), "a stream opened");
        Self {
            preamble: Some(preamble.as_bytes().into()),
            stream,
            route,
            gzip: is_gzip.then(Arc::default),
            bytes_since_cpu_charge: 0,
            stop: Box::pin(app.stop.clone().cancelled_owned()),
            _open_streams_gauge: app.metrics.stream_opened(),
            _permits: permits,
            app: Arc::clone(app),
        }
    }

    /// Whether the response must keep its connection open. Other HTTP/1.1 streams are sent with `Connection: close`.
    /// With that header, Node.js mistakes a truncated raw stream for a complete one, and each poll would need a new
    /// connection.
    pub(crate) fn needs_keep_alive(&self) -> bool {
        self.stream.is_raw() || self.stream.is_poll()
    }

    async fn next_uncompressed_chunk(&mut self, connection: Option<&Arc<dyn Sink>>) -> Option<Chunk> {
        if let Some(preamble) = self.preamble.take() {
            return Some(preamble);
        }
        if self.bytes_since_cpu_charge >= CPU_CHARGE_BATCH_BYTES {
            let paced = self.stream.charge_cpu_time(
                std::mem::take(&mut self.bytes_since_cpu_charge) / gzip::COMPRESSED_BYTES_PER_MICROSECOND,
            );
            Box::pin(self.app.stop.run_until_cancelled(paced)).await;
        }

        let chunk = tokio::select! {
            biased;
            () = self.stop.as_mut() => return self.stream.final_chunk(&Cut::Stopping),
            // While this waits for a chunk, the broker may write live messages directly to `connection`.
            chunk = self.stream.next_or_send(connection) => chunk,
        };
        if chunk.is_none() && self.stream.reached_replay_limit() {
            self.app.metrics.replay_truncated();
        }
        chunk
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        let reason = self.stream.record_end_in_user_history();
        debug!(
            user = self.stream.user().map(UserId::as_str),
            topic = self.stream.names().to_string(),
            route = self.route.path(),
            stream = self.stream.id(),
            reason = reason.to_string(),
            "a stream ended"
        );
    }
}

impl Chunks for Events {
    /// Returns the next chunk of the response body, or `None` if the stream has ended, the server is stopping, or the replay
    /// limit was reached. [`Self::is_broken`] then tells whether the body stops in the middle of an event.
    ///
    /// This is not cancel-safe: dropping the future loses the events that it has already taken from the stream.
    async fn next(&mut self, connection: Option<&Arc<dyn Sink>>) -> Option<Chunk> {
        if self.gzip.as_ref().is_some_and(|gzip| gzip.is_finished()) {
            return None;
        }

        let compressing = self.gzip.as_ref().zip(connection).map(|(gzip, connection)| gzip.sink(connection));
        let plain = self.next_uncompressed_chunk(compressing.as_ref().or(connection)).await;

        let Some(gzip) = &self.gzip else { return plain };
        let Some(plain) = plain else { return (!self.is_broken()).then(|| gzip.finish()) };
        let CompressedChunk { chunk, cache_miss_bytes } = gzip.encode(&plain);
        self.bytes_since_cpu_charge += cache_miss_bytes;
        Some(chunk)
    }

    fn is_broken(&self) -> bool {
        self.stream.is_within_event()
    }

    fn needs_short_send_queue(&self) -> bool {
        self.stream.is_latest() && !self.stream.is_poll()
    }

    fn interrupt(&mut self, reason: CloseReason) {
        if reason == CloseReason::Stalled {
            self.stream.mark_stalled();
        }
    }
}
