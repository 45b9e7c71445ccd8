//! Admission control: which connections are accepted, and which may carry SSE streams.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::idle::IdleConnections;
use super::{CloseReason, Limits};
use crate::http::limits::{ClientIp, ConcurrencyLimit, Permit, Remote, TokenBuckets};

/// Seconds' worth of new connections that one address may open at once: an office that comes back online.
const BURST_SECONDS: f64 = 10.0;

/// Connections reserved for requests other than streams, in total and per address: a quarter, up to this many.
const RESERVED_MAX: usize = 100;

/// Limits on open connections, in total and per address.
///
/// Streams stay open for days, and there may be any number of them. So they must not use up all connections: a node
/// whose health checks fail only because it is popular would be restarted, and its subscribers would all move to the
/// next one.
#[derive(Debug)]
pub(super) struct Admission {
    open: Quota,
    with_streams: Quota,
    new_per_ip: TokenBuckets<ClientIp>,
    limits_loopback: bool,
    pub(super) idle: IdleConnections,
}

/// Counts a connection as open until it is dropped.
#[derive(Debug)]
pub(super) struct Admitted {
    _permits: Permits,
}

type Permits = (OwnedSemaphorePermit, Option<Permit<ClientIp>>);

impl Admission {
    pub(super) fn new(limits: &Limits) -> Self {
        let per_second = f64::from(limits.connection_rate_max);
        let (max, per_ip) = (limits.connections_max, limits.connections_per_address_max);
        Self {
            open: Quota::new(max, per_ip),
            with_streams: Quota::new(max - reserved(max), per_ip - reserved(per_ip)),
            new_per_ip: TokenBuckets::new(per_second, per_second * BURST_SECONDS),
            limits_loopback: limits.limits_loopback,
            idle: IdleConnections::default(),
        }
    }

    /// # Errors
    /// The connection has to be closed at once, for this reason.
    pub(super) fn admit(&self, address: SocketAddr) -> Result<(Remote, Admitted), CloseReason> {
        let is_limited = self.limits_loopback || !address.ip().to_canonical().is_loopback();
        let rate_limit_ip = is_limited.then(|| ClientIp::from(address.ip()));
        if rate_limit_ip.is_some_and(|ip| !self.new_per_ip.take(ip, 1)) {
            return Err(CloseReason::RateLimited);
        }
        let permits = self.open.acquire(rate_limit_ip);
        // Close an idle connection before the limit is reached, since closing takes a moment.
        if self.open.is_nearly_full() {
            self.idle.close_one(None);
        } else if rate_limit_ip.is_some_and(|ip| self.open.is_nearly_full_for(ip)) {
            self.idle.close_one(rate_limit_ip);
        }
        Ok((Remote { address, rate_limit_ip }, Admitted { _permits: permits? }))
    }
}

fn reserved(max: usize) -> usize {
    // With a limit of one connection, nothing is reserved.
    max.div_ceil(4).min(RESERVED_MAX).min(max.saturating_sub(1))
}

/// A connection limit, in total and per address.
#[derive(Debug)]
struct Quota {
    all: Arc<Semaphore>,
    per_ip: Arc<ConcurrencyLimit<ClientIp>>,
    /// Free connections below which idle ones are closed: half of the reserve.
    free_min: usize,
    free_min_per_ip: usize,
}

impl Quota {
    fn new(max: usize, per_ip_max: usize) -> Self {
        Self {
            all: Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS))),
            per_ip: ConcurrencyLimit::new(per_ip_max),
            free_min: reserved(max).div_ceil(2),
            free_min_per_ip: reserved(per_ip_max).div_ceil(2),
        }
    }

    fn acquire(&self, ip: Option<ClientIp>) -> Result<Permits, CloseReason> {
        let global_permit = Arc::clone(&self.all).try_acquire_owned().map_err(|_| CloseReason::TooManyConnections)?;
        let ip_permit = ip.map(|ip| self.per_ip.acquire(ip).ok_or(CloseReason::TooManyFromAddress)).transpose()?;
        Ok((global_permit, ip_permit))
    }

    fn is_nearly_full(&self) -> bool {
        self.all.available_permits() < self.free_min
    }

    fn is_nearly_full_for(&self, ip: ClientIp) -> bool {
        self.per_ip.available(&ip) < self.free_min_per_ip
    }
}

/// Decides whether a connection may have streams. Each stream holds a clone, and the permits are released when the last
/// clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct StreamAdmission(Arc<ConnectionStreams>);

#[derive(Debug)]
struct ConnectionStreams {
    admission: Arc<Admission>,
    ip: Option<ClientIp>,
    permits: Mutex<Option<Permits>>,
}

impl StreamAdmission {
    pub(super) fn new(admission: &Arc<Admission>, remote: Remote) -> Self {
        let (admission, ip) = (Arc::clone(admission), remote.rate_limit_ip);
        Self(Arc::new(ConnectionStreams { admission, ip, permits: Mutex::default() }))
    }

    /// Whether the connection may have a stream now.
    pub(crate) fn admits(&self) -> bool {
        let mut permits = self.0.permits.lock().unwrap_or_else(PoisonError::into_inner);
        if permits.is_none() {
            *permits = self.0.admission.with_streams.acquire(self.0.ip).ok();
        }
        permits.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_address_has_a_limit_of_open_connections_and_one_of_new_ones() {
        let limits = Limits { connections_per_address_max: 3, connection_rate_max: 1, ..Limits::default() };
        let admission = Admission::new(&limits);
        let admit = |last: u8| admission.admit(([10, 0, 0, last], 7).into()).map(|(_, admitted)| admitted);
        let open: Vec<_> = (0..3).map(|_| admit(1).expect("below the limit")).collect();
        assert_eq!(admit(1).expect_err("one more"), CloseReason::TooManyFromAddress);
        admit(2).expect("another address");
        drop(open);
        for _ in 0..6 {
            admit(1).expect("below the limit again");
        }
        assert_eq!(admit(1).expect_err("the burst of ten is used up"), CloseReason::RateLimited);
    }

    #[test]
    fn streams_get_only_part_of_the_total_and_per_address_limits() {
        let admission = |connections_max, connections_per_address_max| {
            let limits = Limits { connections_max, connections_per_address_max, ..Limits::default() };
            Arc::new(Admission::new(&limits))
        };
        let admitted = |admission: &Arc<Admission>, last: u8| {
            let open = || admission.admit(([10, 0, 0, last], 7).into()).ok();
            let connections: Vec<_> = std::iter::from_fn(open).take(50).collect();
            let streams = connections.iter().map(|(remote, _)| StreamAdmission::new(admission, *remote));
            let admitted: Vec<_> = streams.filter(StreamAdmission::admits).collect();
            (connections.len(), admitted.len())
        };
        assert_eq!(admitted(&admission(20, 100), 1), (20, 15));
        assert_eq!(admitted(&admission(100, 20), 1), (20, 15), "of one address");
        assert_eq!(admitted(&admission(1, 1), 1), (1, 1));
        assert_eq!(reserved(10_000), RESERVED_MAX);
    }

    #[test]
    fn the_streams_of_a_connection_share_a_permit_that_ends_with_them() {
        let limits = Limits { connections_max: 2, ..Limits::default() };
        let admission = Arc::new(Admission::new(&limits));
        let [one, two] = [1, 2].map(|last| {
            let (remote, _) = admission.admit(([10, 0, 0, last], 7).into()).expect("below the limit");
            StreamAdmission::new(&admission, remote)
        });
        let stream = one.clone();
        assert!(one.admits() && stream.admits() && !two.admits());
        drop(one);
        assert!(!two.admits(), "its stream is still open");
        drop(stream);
        assert!(two.admits());
    }
}
