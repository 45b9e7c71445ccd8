//! Idle connections, which are evicted to make room for new ones.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::http::limits::{ClientIp, Remote};

/// Connections without a request.
#[derive(Debug, Default)]
pub(super) struct IdleConnections(Mutex<EvictionQueue>);

/// How long a connection must have been idle to be evicted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct IdleBeforeEviction {
    pub(super) direct: Duration,
    pub(super) proxied: Duration,
}

#[derive(Debug, Default)]
struct EvictionQueue {
    last_sequence_number: u64,
    by_rank: BTreeMap<EvictionRank, Entry>,
    by_ip: BTreeSet<(ClientIp, EvictionRank)>,
}

#[derive(Debug)]
struct Entry {
    ip: Option<ClientIp>,
    idle_since: Instant,
    waker: Waker,
}

impl EvictionQueue {
    fn first_evictable(&self, min: IdleBeforeEviction) -> Option<EvictionRank> {
        // A proxy opens a connection only to send a request, so it is not evicted before its first one.
        let classes = [(false, false, min.direct), (false, true, min.direct), (true, true, min.proxied)];
        classes.into_iter().find_map(|(is_proxied, had_request, idle_min)| {
            let rank = |sequence_number| EvictionRank { is_proxied, had_request, sequence_number };
            let (oldest, entry) = self.by_rank.range(rank(0)..=rank(u64::MAX)).next()?;
            (entry.idle_since.elapsed() >= idle_min).then_some(*oldest)
        })
    }

    fn first_from_address(&self, ip: ClientIp) -> Option<EvictionRank> {
        self.by_ip.range((ip, EvictionRank::default())..).next().filter(|(from, _)| *from == ip).map(|(_, rank)| *rank)
    }

    fn remove(&mut self, rank: EvictionRank) -> Option<Waker> {
        let Entry { ip, waker, .. } = self.by_rank.remove(&rank)?;
        if let Some(ip) = ip {
            self.by_ip.remove(&(ip, rank));
        }
        Some(waker)
    }
}

/// Eviction order: first connections that never had a request, then by age. So a client that only opens
/// connections can't displace those that are in use. The connections of trusted proxies come last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct EvictionRank {
    is_proxied: bool,
    had_request: bool,
    sequence_number: u64,
}

impl IdleConnections {
    /// Registers a connection as idle until the result is dropped. `deadline` is when it times out.
    pub(super) fn add(&self, remote: Remote, had_request: bool, deadline: Instant) -> Idle<'_> {
        let Remote { rate_limit_ip: ip, is_proxied, .. } = remote;
        let mut queue = self.0.lock();
        queue.last_sequence_number += 1;
        let rank = EvictionRank { is_proxied, had_request, sequence_number: queue.last_sequence_number };
        queue.by_rank.insert(rank, Entry { ip, idle_since: Instant::now(), waker: Waker::noop().clone() });
        queue.by_ip.extend(ip.map(|ip| (ip, rank)));
        Idle { connections: self, rank, deadline }
    }

    /// Closes the first connection in eviction order that has been idle for at least this long.
    pub(super) fn close_one(&self, idle_min: IdleBeforeEviction) {
        self.close(|queue| queue.first_evictable(idle_min));
    }

    /// Closes the first connection from this address in eviction order.
    pub(super) fn close_one_from(&self, ip: ClientIp) {
        self.close(|queue| queue.first_from_address(ip));
    }

    fn close(&self, choose: impl FnOnce(&EvictionQueue) -> Option<EvictionRank>) {
        let mut queue = self.0.lock();
        if let Some(waker) = choose(&queue).and_then(|rank| queue.remove(rank)) {
            waker.wake();
        }
    }
}

/// A connection that is listed as idle.
#[derive(Debug)]
pub(super) struct Idle<'a> {
    connections: &'a IdleConnections,
    rank: EvictionRank,
    pub(super) deadline: Instant,
}

impl Idle<'_> {
    /// Completes when the connection is evicted.
    pub(super) async fn closed(&self) {
        poll_fn(|cx| self.poll_close(cx)).await;
    }

    /// Ready when the connection is evicted.
    pub(super) fn poll_close(&self, cx: &Context<'_>) -> Poll<()> {
        match self.connections.0.lock().by_rank.get_mut(&self.rank) {
            Some(Entry { waker, .. }) => {
                waker.clone_from(cx.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        }
    }
}

impl Drop for Idle<'_> {
    fn drop(&mut self) {
        self.connections.0.lock().remove(self.rank);
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn remote(rate_limit_ip: Option<ClientIp>, is_proxied: bool) -> Remote {
        Remote { address: ([10, 0, 0, 1], 7).into(), rate_limit_ip, is_proxied, is_forwarded: false }
    }

    #[tokio::test(start_paused = true)]
    async fn unused_and_recently_used_proxy_connections_are_not_evicted() {
        let (connections, second) = (IdleConnections::default(), Duration::from_secs(1));
        let add = |had_request| connections.add(remote(None, true), had_request, Instant::now());
        let (old, unused) = (add(true), add(false));
        tokio::time::advance(second).await;
        let idle = [old, unused, add(true), connections.add(remote(None, false), true, Instant::now())];
        (0..3).for_each(|_| connections.close_one(IdleBeforeEviction { direct: Duration::ZERO, proxied: second }));
        assert_eq!(
            idle.map(|idle| idle.poll_close(&Context::from_waker(Waker::noop())).is_ready()),
            [true, false, false, true]
        );
    }

    #[test]
    fn connections_without_any_request_are_closed_first_and_then_the_oldest() {
        let connections = IdleConnections::default();
        let [a, b] = [1, 2].map(|last| ClientIp::from(std::net::IpAddr::from(Ipv4Addr::new(10, 0, 0, last))));
        let idle = [a, b, a, b].map(|ip| connections.add(remote(Some(ip), false), true, Instant::now()));
        let closed = || idle.each_ref().map(|idle| idle.poll_close(&Context::from_waker(Waker::noop())).is_ready());
        let silent = connections.add(remote(Some(a), false), false, Instant::now());
        connections.close_one(IdleBeforeEviction::default());
        assert!(silent.poll_close(&Context::from_waker(Waker::noop())).is_ready());
        assert_eq!(closed(), [false; 4]);
        connections.close_one_from(b);
        assert_eq!(closed(), [false, true, false, false]);
        connections.close_one(IdleBeforeEviction::default());
        connections.close_one(IdleBeforeEviction::default());
        assert_eq!(closed(), [true, true, true, false]);
        connections.close_one_from(a);
        assert_eq!(closed(), [true, true, true, false], "none of this address is left");
        drop((idle, silent));
        let queue = connections.0.lock();
        assert!(queue.by_rank.is_empty() && queue.by_ip.is_empty());
    }
}
