//! The calls of one connection, on the caller's side.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::call_error::{CallError, NotSent};
use super::frame::Frame;
use super::link::{FrameSource, Permit};
use super::send_gate::SendGate;

/// The outcome of a call, and the time from sending it to the response.
pub(super) type CallResult = Result<(Bytes, Duration), CallError>;

/// A call that is about to be queued.
pub(super) struct Call {
    pub(super) kind: u8,
    pub(super) payload: Bytes,
    pub(super) deadline: Instant,
    pub(super) response: oneshot::Sender<CallResult>,
    /// The call's share of the connection's limit on bytes in flight.
    pub(super) permit: Permit,
    /// Set if the caller may withdraw the call.
    pub(super) gate: Option<SendGate>,
}

/// The calls of one connection: those that are queued, and those that are sent and wait for their response.
///
/// A call is in exactly one of the two, or done. It leaves the queue only by being sent or by being withdrawn, under
/// one lock, so no byte of a withdrawn call was sent.
pub(super) struct Calls {
    state: Mutex<State>,
    queued: Notify,
    unresponsive: CancellationToken,
}

struct State {
    /// The unsent calls, in the order of their ids.
    queue: VecDeque<(u64, Call)>,
    sent: HashMap<u64, Sent>,
    next_id: u64,
    frames_received: u64,
    ended: bool,
}

/// A call that was sent. It is kept until it is answered, even if the caller has given up, because the peer is still
/// working on it.
struct Sent {
    at: Instant,
    /// How many frames the connection had received when the call was sent.
    frames_received: u64,
    response: oneshot::Sender<CallResult>,
    _permit: Permit,
}

/// Where a call was when it timed out.
pub(super) enum Expired {
    /// The call was not sent, and has been removed from the queue.
    InQueue,
    /// The call was sent, and may have been answered at the last moment.
    Sent,
}

impl Calls {
    /// Creates the state of a new connection with `call` queued. Also returns the id of that call.
    pub(super) fn starting_with(call: Call) -> (Self, u64) {
        let mut state =
            State { queue: VecDeque::new(), sent: HashMap::new(), next_id: 0, frames_received: 0, ended: false };
        let id = state.push(call);
        (Self { state: Mutex::new(state), queued: Notify::new(), unresponsive: CancellationToken::new() }, id)
    }

    /// Queues a call and returns its id, or the call itself if the connection has ended.
    pub(super) fn push(&self, call: Call) -> Result<u64, Call> {
        let mut state = self.state.lock();
        if state.ended {
            return Err(call);
        }

        let id = state.push(call);
        drop(state);
        self.queued.notify_one();
        Ok(id)
    }

    /// Records a heartbeat, which shows that the peer is alive.
    pub(super) fn record_heartbeat(&self) {
        self.state.lock().frames_received += 1;
    }

    /// Passes a response to the call that waits for it.
    pub(super) fn complete(&self, id: u64, response: Result<Bytes, CallError>) {
        let mut state = self.state.lock();
        state.frames_received += 1;
        if let Some(sent) = state.sent.remove(&id) {
            // Sending fails only if the caller has stopped waiting, so the error is ignored.
            let _ = sent.response.send(response.map(|payload| (payload, sent.at.elapsed())));
        }
    }

    /// Handles the timeout of a call. If no frame has arrived since the call was sent, the network is probably
    /// partitioned, so the connection is closed.
    pub(super) fn expire(&self, id: u64) -> Expired {
        let mut state = self.state.lock();
        if let Ok(at) = state.queue.binary_search_by_key(&id, |(id, _)| *id) {
            state.queue.remove(at);
            return Expired::InQueue;
        }

        if state.sent.get(&id).is_some_and(|sent| state.frames_received == sent.frames_received) {
            self.unresponsive.cancel();
        }
        Expired::Sent
    }

    /// Waits until a call times out and nothing was received meanwhile.
    pub(super) async fn unresponsive(&self) {
        self.unresponsive.cancelled().await;
    }

    /// Fails all remaining calls, because the connection has ended or couldn't be made.
    pub(super) fn end(&self, not_sent: &CallError, unanswered: &CallError) {
        let mut state = self.state.lock();
        state.ended = true;
        for (_, call) in state.queue.drain(..) {
            let _ = call.response.send(Err(not_sent.clone()));
        }
        for (_, sent) in state.sent.drain() {
            let _ = sent.response.send(Err(unanswered.clone()));
        }
    }

    /// Moves queued calls to `frames`, except those whose caller has given up.
    fn send(&self, frames: &mut Vec<Frame>, bytes_max: usize) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some((id, call)) = state.queue.pop_front()
        {
            if call.response.is_closed() {
                continue;
            }
            if call.gate.is_some_and(|gate| !gate.pass()) {
                let _ = call.response.send(Err(CallError::NotSent(NotSent::Expired { waited: Duration::ZERO })));
                continue;
            }

            let timeout_ms = call.deadline.saturating_duration_since(now).as_millis();
            let timeout_ms = u32::try_from(timeout_ms).unwrap_or(u32::MAX);
            let frame = Frame::Request { id, kind: call.kind, timeout_ms, payload: call.payload };
            bytes += frame.len_bytes();
            frames.push(frame);

            let frames_received = state.frames_received;
            state.sent.insert(id, Sent { at: now, frames_received, response: call.response, _permit: call.permit });
        }
    }
}

impl State {
    fn push(&mut self, call: Call) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.queue.push_back((id, call));
        id
    }
}

impl FrameSource for &Calls {
    async fn take(&mut self, frames: &mut Vec<Frame>, bytes_max: usize) -> bool {
        loop {
            self.send(frames, bytes_max);
            if !frames.is_empty() {
                return true;
            }
            self.queued.notified().await;
        }
    }
}
