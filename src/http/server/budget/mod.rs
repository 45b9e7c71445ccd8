//! Limits the memory that callers can hold: with responses that they don't read, and with requests that they may not send.
//!
//! # Unread responses
//!
//! Over both protocols, every response but a stream is [`unread`] until its client has taken it, whoever has asked for it.
//! The [`ledger`] bounds them. They have an account of their own, so that they never make a request wait or fail.
//!
//! # Requests without permission
//!
//! HTTP/1 has one request at a time, so the limit on its head suffices. An HTTP/2 connection has hundreds. Each is
//! therefore charged from its arrival until it turns out to be permitted, or until its response has left. A connection
//! pays from its own allowance, and then from a pool that all connections share.
//!
//! A connection is *known* once one of its requests has been permitted, and only known connections may use the last
//! part of the pool. The input that an unknown connection has sent is charged too, since `h2` may retain it. If that
//! doesn't fit, the node stops reading until it has decided on the accepted requests, and closes the connection unless
//! one of them is permitted.
//!
//! The listener knows no routes. A request counts as permitted once its handler reads its body, which handlers do only
//! after their checks, or once its response is marked as [`Authorized`](crate::http::server::Authorized).

mod ledger;
mod unread;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

pub(super) use self::ledger::CHUNK_BYTES;
use self::ledger::ConnectionId;
use self::unread::Unread;
pub(crate) use self::unread::{ReservationLost, ResponseRoom};
use super::Limits;

/// What a connection may hold however full the pool is: 8 small requests, or one with the largest head. The rest
/// of the 300 KiB by which the manual sizes a connection is for buffers and the tables of `h2`, which a flood fills to about 200 KiB.
const ALLOWANCE_BYTES: usize = 96 * 1024;

/// What a listener's connections hold together.
#[derive(Debug)]
pub(super) struct Pool {
    /// The bytes of requests beyond the allowances of their connections.
    bytes: AtomicUsize,
    bytes_max: usize,
    unread: Unread,
    next_connection: AtomicU64,
}

/// The most that a connection has been permitted to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Permitted {
    #[default]
    Nothing,
    Request,
    Upload,
}

/// The charges of one connection.
#[derive(Debug)]
pub(super) struct Budget {
    pool: Arc<Pool>,
    connection: ConnectionId,
    client: SocketAddr,
    state: Mutex<State>,
    /// Whether a response was cut since the connection last read a large one.
    was_cut: AtomicBool,
    /// The requests that wait for room for their responses.
    reservation_queue: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    bytes: usize,
    permitted: Permitted,
    /// The requests that have no response yet, and so may still be permitted.
    undecided: usize,
    /// The connection's task, if it waits for their outcome.
    task: Option<Waker>,
}

/// Counts memory against a connection's budget until it is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    budget: Arc<Budget>,
    /// Changes only while the budget is locked.
    bytes: AtomicUsize,
}

/// Counts a request as undecided until it is dropped.
pub(super) struct Undecided(Arc<Budget>);

impl Pool {
    pub(super) fn new(limits: &Limits) -> Arc<Self> {
        Arc::new(Self {
            bytes: AtomicUsize::new(0),
            bytes_max: limits.pool_bytes,
            unread: Unread::new(limits.unread_bytes_max),
            next_connection: AtomicU64::new(0),
        })
    }

    /// A quarter is kept for connections that have had a permitted request, so that their bursts pass a flood.
    fn take(&self, bytes: usize, permitted: Permitted) -> bool {
        let limit = if permitted == Permitted::Nothing { self.bytes_max / 4 * 3 } else { self.bytes_max };
        let add = |taken| Some(taken + bytes).filter(|taken| *taken <= limit);
        self.bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
    }
}

impl Budget {
    pub(super) fn new(pool: &Arc<Pool>, client: SocketAddr) -> Arc<Self> {
        Arc::new(Self {
            pool: Arc::clone(pool),
            connection: pool.next_connection.fetch_add(1, Ordering::Relaxed),
            client,
            state: Mutex::default(),
            was_cut: AtomicBool::new(false),
            reservation_queue: tokio::sync::Mutex::default(),
        })
    }

    /// A charge of zero bytes.
    pub(super) fn open_charge(self: &Arc<Self>) -> Charge {
        Charge { budget: Arc::clone(self), bytes: AtomicUsize::new(0) }
    }

    pub(super) fn permitted(&self) -> Permitted {
        self.state.lock().permitted
    }

    pub(super) fn begin_request(self: &Arc<Self>) -> Undecided {
        self.state.lock().undecided += 1;
        Undecided(Arc::clone(self))
    }

    /// Whether a request of the connection has been permitted. It is pending while one still may be.
    pub(super) fn poll_is_permitted(&self, cx: &Context<'_>) -> Poll<bool> {
        let mut state = self.state.lock();
        let is_permitted = state.permitted > Permitted::Nothing;
        if is_permitted || state.undecided == 0 {
            return Poll::Ready(is_permitted);
        }
        state.task = Some(cx.waker().clone());
        Poll::Pending
    }
}

impl Charge {
    /// Raises the charge to at least `bytes`. Returns `false` if there is no room.
    pub(super) fn raise_to(&self, bytes: usize) -> bool {
        let mut state = self.budget.state.lock();
        let added = bytes.saturating_sub(self.bytes.load(Ordering::Relaxed));
        let from_pool = beyond_allowance(state.bytes + added) - beyond_allowance(state.bytes);
        if from_pool > 0 && !self.budget.pool.take(from_pool, state.permitted) {
            return false;
        }

        state.bytes += added;
        self.bytes.fetch_add(added, Ordering::Relaxed);
        true
    }

    /// Frees the charge, and records what its request was permitted to do.
    pub(super) fn release(&self, permitted: Permitted) {
        let mut state = self.budget.state.lock();
        let freed = self.bytes.swap(0, Ordering::Relaxed);
        let to_pool = beyond_allowance(state.bytes) - beyond_allowance(state.bytes - freed);
        if to_pool > 0 {
            self.budget.pool.bytes.fetch_sub(to_pool, Ordering::Relaxed);
        }

        state.bytes -= freed;
        state.permitted = state.permitted.max(permitted);
        if let Some(task) = state.task.take_if(|_| permitted > Permitted::Nothing) {
            task.wake();
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.release(Permitted::Nothing);
    }
}

impl Drop for Undecided {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.undecided -= 1;
        if let Some(task) = state.task.take() {
            task.wake();
        }
    }
}

fn beyond_allowance(bytes: usize) -> usize {
    bytes.saturating_sub(ALLOWANCE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn charge(budget: &Arc<Budget>, bytes: usize) -> Option<Charge> {
        Some(budget.open_charge()).filter(|charge| charge.raise_to(bytes))
    }

    #[test]
    fn a_flood_takes_neither_another_connections_allowance_nor_the_reserve() {
        let pool = Pool::new(&Limits { pool_bytes: 4_000, ..Limits::default() });
        let [attacker, user] = [(); 2].map(|()| Budget::new(&pool, ([127, 0, 0, 1], 1).into()));
        let flood = charge(&attacker, ALLOWANCE_BYTES + 3_000).expect("room");
        assert!(charge(&attacker, 1).is_none());

        let first = charge(&user, ALLOWANCE_BYTES).expect("its own allowance");
        assert!(charge(&user, 1).is_none());
        first.release(Permitted::Request);
        let burst = charge(&user, ALLOWANCE_BYTES + 1_000).expect("the reserve");
        assert!(charge(&user, 1).is_none());

        drop((flood, first, burst));
        assert_eq!(pool.bytes.load(Ordering::Relaxed), 0);
    }
}
