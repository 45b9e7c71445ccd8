//! Idle connections, which are evicted to make room for new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use tokio::time::Instant;

use crate::http::limits::ClientIp;

/// Connections without a request.
#[derive(Debug, Default)]
pub(super) struct IdleConnections(Mutex<Waiting>);

#[derive(Debug, Default)]
struct Waiting {
    last: u64,
    by_rank: BTreeMap<Rank, (Option<ClientIp>, Waker)>,
    by_ip: BTreeSet<(ClientIp, Rank)>,
}

impl Waiting {
    fn first_of(&self, ip: ClientIp) -> Option<Rank> {
        self.by_ip.range((ip, Rank::default())..).next().filter(|(from, _)| *from == ip).map(|(_, rank)| *rank)
    }

    fn remove(&mut self, rank: Rank) -> Option<Waker> {
        let (ip, waker) = self.by_rank.remove(&rank)?;
        if let Some(ip) = ip {
            self.by_ip.remove(&(ip, rank));
        }
        Some(waker)
    }
}

/// Eviction order: first connections that never had a request, then by age. So a client that only opens
/// connections can't displace those that are in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    had_request: bool,
    number: u64,
}

impl IdleConnections {
    /// Registers a connection as idle until the result is dropped. `deadline`: when it is closed anyway.
    pub(super) fn add(&self, ip: Option<ClientIp>, had_request: bool, deadline: Instant) -> Idle<'_> {
        let mut waiting = self.lock();
        waiting.last += 1;
        let rank = Rank { had_request, number: waiting.last };
        waiting.by_rank.insert(rank, (ip, Waker::noop().clone()));
        waiting.by_ip.extend(ip.map(|ip| (ip, rank)));
        Idle { connections: self, rank, deadline }
    }

    /// Closes the first connection in eviction order; with `ip`, the first from that address.
    pub(super) fn close_one(&self, ip: Option<ClientIp>) {
        let mut waiting = self.lock();
        let first = ip.map_or_else(|| waiting.by_rank.keys().next().copied(), |ip| waiting.first_of(ip));
        if let Some(waker) = first.and_then(|rank| waiting.remove(rank)) {
            waker.wake();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A connection that is listed as idle.
#[derive(Debug)]
pub(super) struct Idle<'a> {
    connections: &'a IdleConnections,
    rank: Rank,
    pub(super) deadline: Instant,
}

impl Idle<'_> {
    /// Completes when the connection is evicted.
    pub(super) async fn closed(&self) {
        poll_fn(|cx| self.poll_close(cx)).await;
    }

    /// Ready when the connection is evicted.
    pub(super) fn poll_close(&self, cx: &Context<'_>) -> Poll<()> {
        match self.connections.lock().by_rank.get_mut(&self.rank) {
            Some((_, waker)) => {
                waker.clone_from(cx.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        }
    }
}

impl Drop for Idle<'_> {
    fn drop(&mut self) {
        self.connections.lock().remove(self.rank);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn connections_without_any_request_are_closed_first_and_then_the_oldest() {
        let connections = IdleConnections::default();
        let [a, b] = [1, 2].map(|last| Some(ClientIp::from(std::net::IpAddr::from(Ipv4Addr::new(10, 0, 0, last)))));
        let idle = [a, b, a, b].map(|ip| connections.add(ip, true, Instant::now()));
        let closed = || idle.each_ref().map(|idle| idle.poll_close(&Context::from_waker(Waker::noop())).is_ready());
        let silent = connections.add(a, false, Instant::now());
        connections.close_one(None);
        assert!(silent.poll_close(&Context::from_waker(Waker::noop())).is_ready());
        assert_eq!(closed(), [false; 4]);
        connections.close_one(b);
        assert_eq!(closed(), [false, true, false, false]);
        connections.close_one(None);
        connections.close_one(None);
        assert_eq!(closed(), [true, true, true, false]);
        connections.close_one(a);
        assert_eq!(closed(), [true, true, true, false], "none of this address is left");
        drop((idle, silent));
        let waiting = connections.lock();
        assert!(waiting.by_rank.is_empty() && waiting.by_ip.is_empty());
    }
}
