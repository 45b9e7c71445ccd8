//! Enters responses into the [ledger](super::ledger) for as long as they take memory, and lets large ones wait for room.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::Budget;
use super::ledger::{CHUNK_BYTES, Entry, EntryId, Ledger, NoRoom, PROOF_OF_READING_BYTES, Scope};
use crate::http::limits::HTTP2_TASK_BYTES;
use crate::log_throttle::LogThrottle;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The unread responses of a listener.
#[derive(Debug)]
pub(super) struct Unread {
    ledger: Mutex<Ledger>,
    freed: Notify,
    /// The reservations that wait for room in the node: at most one of each connection, so that connections alternate.
    queue: tokio::sync::Mutex<()>,
    warnings: LogThrottle,
}

/// Completes when a response is cut.
pub(in crate::http::server) type CutSignal = oneshot::Receiver<()>;

/// Lets a route reserve memory before it builds a large response. A request that no listener has accepted needs none.
#[derive(Clone, Debug, Default)]
pub(crate) struct ResponseRoom(Option<Arc<Budget>>);

/// Memory for a response that is being built.
#[derive(Debug)]
pub(crate) struct Reservation(Option<(Hold, CutSignal)>);

/// The client has delayed its response for so long that another one got its memory.
#[derive(Debug)]
pub(crate) struct ReservationLost;

/// Removes an entry from the ledger when it is dropped.
#[derive(Debug)]
struct Hold {
    budget: Arc<Budget>,
    id: EntryId,
}

/// A body that lies in the ledger.
struct HeldBody {
    hold: Hold,
    total_bytes: usize,
    remaining_bytes: usize,
}

impl Unread {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            ledger: Mutex::new(Ledger::new(bytes_max)),
            freed: Notify::new(),
            queue: tokio::sync::Mutex::default(),
            warnings: LogThrottle::new(WARNING_INTERVAL),
        }
    }

    /// Changes the ledger, and frees what that has cut.
    fn update<T>(&self, change: impl FnOnce(&mut Ledger) -> T) -> T {
        let mut ledger = self.ledger.lock();
        let result = change(&mut ledger);
        let cut = std::mem::take(&mut ledger.cut);
        drop(ledger);

        if let Some(entry) = cut.first() {
            self.freed.notify_waiters();
            if self.warnings.allow() {
                warn!(client = %entry.client, "cut a response that its client doesn't read, since others need its memory");
            }
        }
        result
    }
}

impl Budget {
    /// Counts a body of known length until it is dropped. The returned body fails once it is cut.
    pub(in crate::http::server) async fn hold(self: &Arc<Self>, body: Body) -> (Body, CutSignal) {
        let unsent = body.collect().await.expect("a body of known length is in memory").to_bytes();
        let total_bytes = unsent.len();

        let (entry, cut) = self.entry(HTTP2_TASK_BYTES + total_bytes, unsent);
        let id = self.pool.unread.update(|ledger| ledger.add_response(entry, Instant::now()));
        let hold = Hold { budget: Arc::clone(self), id };
        (Body::new(HeldBody { hold, total_bytes, remaining_bytes: total_bytes }), cut)
    }

    pub(in crate::http::server) fn response_room(self: &Arc<Self>) -> ResponseRoom {
        ResponseRoom(Some(Arc::clone(self)))
    }

    async fn reserve(self: &Arc<Self>, bytes: usize) -> (Hold, CutSignal) {
        if let Ok(reserved) = self.try_reserve(bytes, None) {
            return reserved;
        }

        let unread = &self.pool.unread;
        let _first_of_connection = self.reservation_queue.lock().await;
        let mut first_of_node = None;
        let mut waiting_since = None;
        loop {
            let freed = unread.freed.notified();
            let NoRoom { scope, may_cut_at } = match self.try_reserve(bytes, waiting_since) {
                Ok(reserved) => return reserved,
                Err(no_room) => no_room,
            };

            match scope {
                Scope::Node if first_of_node.is_none() => {
                    drop(freed);
                    waiting_since.get_or_insert_with(Instant::now);
                    first_of_node = Some(unread.queue.lock().await);
                    continue;
                }
                Scope::Node => {}
                // Other connections don't wait for this one's own responses.
                Scope::Connection(_) => first_of_node = None,
            }
            let _ = timeout_at(may_cut_at, freed).await;
        }
    }

    fn try_reserve(
        self: &Arc<Self>,
        bytes: usize,
        waiting_since: Option<Instant>,
    ) -> Result<(Hold, CutSignal), NoRoom> {
        let now = Instant::now();
        let (entry, cut) = self.entry(bytes, Bytes::new());
        let id = self.pool.unread.update(|ledger| {
            ledger.make_room(self.connection, bytes, waiting_since.unwrap_or(now), now)?;
            Ok(ledger.add_reservation(entry, now))
        })?;
        Ok((Hold { budget: Arc::clone(self), id }, cut))
    }

    fn entry(&self, bytes: usize, unsent: Bytes) -> (Entry, CutSignal) {
        let (sender, cut) = oneshot::channel();
        let entry = Entry {
            connection: self.connection,
            client: self.client,
            bytes,
            follows_cut: self.was_cut.load(Ordering::Relaxed),
            unsent,
            _cut_signal: sender,
        };
        (entry, cut)
    }
}

impl ResponseRoom {
    /// Waits for room for a response of up to `bytes`. A small one is added like any other response.
    pub(crate) async fn reserve(self, bytes: usize) -> Reservation {
        match self.0.filter(|_| bytes > CHUNK_BYTES) {
            // The wait is boxed, so that it doesn't make the future of every request larger.
            Some(budget) => Reservation(Some(Box::pin(budget.reserve(bytes)).await)),
            None => Reservation(None),
        }
    }
}

impl<S: Sync> FromRequestParts<S> for ResponseRoom {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.remove().unwrap_or_default())
    }
}

impl Reservation {
    /// Runs the rest of the response's work, if its client can delay that, and ends the reservation.
    ///
    /// # Errors
    /// The reservation was cut.
    pub(crate) async fn finish_with<T>(self, work: impl Future<Output = T>) -> Result<T, ReservationLost> {
        let Some((_hold, cut)) = self.0 else { return Ok(work.await) };
        tokio::select! {
            biased;
            result = work => Ok(result),
            _ = cut => Err(ReservationLost),
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let unread = &self.budget.pool.unread;
        let entry = unread.ledger.lock().remove(self.id);
        match entry {
            Some(_) => unread.freed.notify_waiters(),
            None => self.budget.was_cut.store(true, Ordering::Relaxed),
        }
    }
}

impl http_body::Body for HeldBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.is_end_stream() {
            return Poll::Ready(None);
        }
        let chunk = self.hold.budget.pool.unread.ledger.lock().next_chunk(self.hold.id, Instant::now());
        let Some(chunk) = chunk else { return Poll::Ready(Some(Err(io::Error::other("the response was cut")))) };
        self.remaining_bytes -= chunk.len();
        if self.remaining_bytes == 0 && self.total_bytes >= PROOF_OF_READING_BYTES {
            self.hold.budget.was_cut.store(false, Ordering::Relaxed);
        }

        // A slice in the buffer of a full socket would keep the whole body in memory.
        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(&chunk)))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining_bytes == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining_bytes as u64)
    }
}
