//! The RPC client: calls to another node.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::debug;

use super::call_error::{CallError, NotSent, Unanswered};
use super::calls::{Call, CallResult, Calls, Expired};
use super::dial::dial;
use super::endpoint::{Endpoint, Target};
use super::frame::{Frame, PAYLOAD_BYTES_MAX};
use super::last_contact::ContactRecorder;
use super::link::{FrameReader, InFlightBytes, Link, LinkError};
use super::send_gate::SendGate;

/// A client for one node and channel. Cheap to clone; dropping the last clone disconnects.
///
/// A call connects if there is no connection, and calls that come meanwhile share it. Nothing is retried and nothing
/// happens in the background: retrying is up to the caller.
#[derive(Clone)]
pub struct Peer(Arc<Inner>);

struct Inner {
    params: Arc<ConnectParams>,
    in_flight: InFlightBytes,
    connection: Mutex<Option<ConnectionHandle>>,
}

/// What every connection to the peer shares.
struct ConnectParams {
    local: Endpoint,
    target: Target,
}

/// A connection that is being made, open or closed.
struct ConnectionHandle {
    calls: Arc<Calls>,
    _close_on_drop: DropGuard,
}

impl Peer {
    /// Creates a client, which connects on its first call.
    #[must_use]
    pub fn new(local: Endpoint, target: Target) -> Self {
        let params = Arc::new(ConnectParams { local, target });
        Self(Arc::new(Inner { params, in_flight: InFlightBytes::new(), connection: Mutex::new(None) }))
    }

    #[must_use]
    pub fn target(&self) -> &Target {
        &self.0.params.target
    }

    /// Calls and waits for the response; the same as [`Peer::send`] and [`Pending::response`].
    ///
    /// # Errors
    /// There is no response.
    pub async fn call(&self, kind: u8, payload: Bytes, time_limit: Duration) -> Result<Bytes, CallError> {
        self.send(kind, payload, time_limit).await?.response().await
    }

    /// Queues a call and returns as soon as [`IN_FLIGHT_BYTES_MAX`](super::link::IN_FLIGHT_BYTES_MAX) allows it, without waiting
    /// for the response.
    ///
    /// Calls arrive in the order in which they were queued, as long as the connection holds. If it breaks, its calls
    /// fail, and later ones, on the next connection, may overtake one whose outcome is unknown.
    ///
    /// `time_limit` starts now. If it ends and nothing at all was received since the call was sent, the connection is
    /// closed, and every call on it fails. So let `time_limit` run out rather than drop the future at that moment: a
    /// dropped call says nothing about the connection.
    ///
    /// # Errors
    /// The payload is too large, or too much was in flight until the timeout.
    pub async fn send(&self, kind: u8, payload: Bytes, time_limit: Duration) -> Result<Pending, CallError> {
        self.send_through(None, kind, payload, time_limit).await
    }

    /// Like [`Self::send`], but the call can be withdrawn at its `gate` until it is sent.
    pub(crate) async fn send_through(
        &self,
        gate: Option<SendGate>,
        kind: u8,
        payload: Bytes,
        time_limit: Duration,
    ) -> Result<Pending, CallError> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(CallError::TooLarge { bytes: payload.len() });
        }

        let deadline = Instant::now() + time_limit;
        let permit = timeout_at(deadline, self.0.in_flight.acquire(payload.len()))
            .await
            .map_err(|_| CallError::NotSent(NotSent::Expired { waited: time_limit }))?;

        let (response, receiver) = oneshot::channel();
        let (calls, id) = self.0.enqueue(Call { kind, payload, deadline, response, permit, gate });
        Ok(Pending { calls, id, receiver, deadline, time_limit })
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Peer").field(&self.0.params.target).finish()
    }
}

impl Inner {
    fn enqueue(&self, mut call: Call) -> (Arc<Calls>, u64) {
        let mut connection = self.connection.lock();
        if let Some(connection) = &*connection {
            match connection.calls.push(call) {
                Ok(id) => return (Arc::clone(&connection.calls), id),
                Err(refused) => call = refused,
            }
        }

        let (calls, id) = Calls::starting_with(call);
        let calls = Arc::new(calls);
        let Endpoint { tasks, stop, .. } = &self.params.local;
        let close = stop.child_token();
        tasks.spawn(run(Arc::clone(&self.params), Arc::clone(&calls), close.clone()));
        *connection = Some(ConnectionHandle { calls: Arc::clone(&calls), _close_on_drop: close.drop_guard() });
        (calls, id)
    }
}

/// A call that is queued or sent. The peer may execute it even after this is dropped.
#[must_use = "a call may never be sent if its response isn't awaited"]
pub struct Pending {
    calls: Arc<Calls>,
    id: u64,
    receiver: oneshot::Receiver<CallResult>,
    deadline: Instant,
    time_limit: Duration,
}

impl Pending {
    /// Waits for the response.
    ///
    /// # Errors
    /// There is no response.
    pub async fn response(self) -> Result<Bytes, CallError> {
        self.response_with_rtt().await.map(|(payload, _)| payload)
    }

    /// Like [`Self::response`], but also returns the call's round-trip time, which excludes the time to connect.
    ///
    /// # Errors
    /// There is no response.
    pub(crate) async fn response_with_rtt(mut self) -> Result<(Bytes, Duration), CallError> {
        if let Ok(response) = timeout_at(self.deadline, &mut self.receiver).await {
            return response.expect("a call is answered before it is dropped");
        }

        let waited = self.time_limit;
        match self.calls.expire(self.id) {
            Expired::InQueue => Err(CallError::NotSent(NotSent::Expired { waited })),
            // The response may have come just after the timeout.
            Expired::Sent => {
                self.receiver.try_recv().unwrap_or(Err(CallError::Unanswered(Unanswered::Expired { waited })))
            }
        }
    }
}

impl fmt::Debug for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").field("id", &self.id).field("deadline", &self.deadline).finish_non_exhaustive()
    }
}

/// Makes a connection and runs it until it ends.
async fn run(params: Arc<ConnectParams>, calls: Arc<Calls>, close: CancellationToken) {
    let peer = &params.target.address;
    let channel = params.target.channel;

    let error = match close.run_until_cancelled(dial(&params.local, &params.target)).await {
        None => LinkError::Released, // Closed by this side.
        Some(Ok(link)) => {
            debug!(peer, ?channel, "connected");
            let last_contact = params.local.last_contact.recorder(params.target.node);
            exchange(link, last_contact, &calls, &close).await
        }
        Some(Err(error)) => {
            debug!(peer, ?channel, error = &error as &dyn Error, "no connection");
            let error = CallError::from(Arc::new(error));
            return calls.end(&error, &error);
        }
    };

    if !matches!(error, LinkError::Released) {
        debug!(peer, ?channel, error = &error as &dyn Error, "connection lost");
    }
    let error = Arc::new(error);
    calls.end(&CallError::NotSent(NotSent::Lost(Arc::clone(&error))), &CallError::Unanswered(Unanswered::Lost(error)));
}

/// Sends calls and receives responses until the connection ends.
pub(super) async fn exchange(
    link: Link,
    last_contact: ContactRecorder,
    calls: &Calls,
    close: &CancellationToken,
) -> LinkError {
    let (reader, writer) = link.split(last_contact);
    tokio::select! {
        error = receive(reader, calls) => error,
        ended = writer.run(calls) => ended.err().unwrap_or(LinkError::Closed),
        () = calls.unresponsive() => LinkError::Unresponsive,
        () = close.cancelled() => LinkError::Released,
    }
}

async fn receive(mut reader: FrameReader, calls: &Calls) -> LinkError {
    loop {
        match reader.next().await {
            Ok(Frame::Response { id, payload }) => calls.complete(id, Ok(payload)),
            Ok(Frame::RequestDropped { id }) => calls.complete(id, Err(CallError::Unanswered(Unanswered::Dropped))),
            Ok(Frame::Heartbeat) => calls.record_heartbeat(),
            Ok(Frame::Request { .. }) => return LinkError::Unexpected,
            Err(error) => return error,
        }
    }
}
