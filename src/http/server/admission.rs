//! Admission control: which connections are accepted, and which may carry SSE streams.
//!
//! A full node closes new connections, and an `EventSource` then retries. But a proxy would answer 502, which ends an
//! `EventSource` for good. So behind a trusted proxy, new connections wait in the kernel's backlog, and are answered as the
//! reserved connections become free.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::idle::{IdleBeforeEviction, IdleConnections};
use super::{CloseReason, Limits};
use crate::http::limits::{ClientIp, ConcurrencyLimit, Limit, Permit, Remote, TokenBuckets};

/// How many seconds' worth of new connections one address may open at once, as when an office comes back online.
const CONNECTION_BURST_SECONDS: f64 = 10.0;

/// A quarter of the connections, in total and per address, but at most this many, are reserved for requests other than
/// streams.
const NON_STREAM_RESERVE_MAX: usize = 100;

/// How long a connection must be idle before a full node behind a proxy evicts it. The proxy's connections get longer,
/// since a recently used one may be about to carry a request. Direct ones get little time, so that they can't hold up
/// waiting connections.
const IDLE_BEFORE_EVICTION: IdleBeforeEviction =
    IdleBeforeEviction { direct: EVICTION_INTERVAL, proxied: Duration::from_secs(1) };

/// The idle times for eviction while the node is only nearly full. A proxy's connections are then never evicted,
/// because that could fail a publish in transit.
const IDLE_BEFORE_EARLY_EVICTION: IdleBeforeEviction =
    IdleBeforeEviction { proxied: Duration::MAX, ..IDLE_BEFORE_EVICTION };

/// How often a waiting connection looks for an idle one to evict.
pub(super) const EVICTION_INTERVAL: Duration = Duration::from_millis(100);

/// Limits on open connections, in total and per address.
///
/// Streams stay open for days, and there may be any number of them. So they must not use up all connections: a node
/// whose health checks fail only because it is popular would be restarted, and its subscribers would all move to the
/// next one.
#[derive(Debug)]
pub(super) struct Admission {
    open: ConnectionLimit,
    stream_connections: ConnectionLimit,
    connection_rate_per_ip: TokenBuckets<ClientIp>,
    pub(super) idle: IdleConnections,
    is_behind_proxy: bool,
}

/// Counts a connection as open until it is dropped.
#[derive(Debug)]
pub(super) struct AdmittedConnection {
    _permit: OwnedSemaphorePermit,
    pub(super) address: Option<PerIpCharges>,
}

/// A connection's share of the per-address limits.
#[derive(Clone, Debug)]
pub(super) struct PerIpCharges(Arc<Mutex<PerIpChargeState>>);

#[derive(Debug)]
struct PerIpChargeState {
    permit: Option<Permit<ClientIp>>,
    /// Each new connection takes a token from its IP address's rate limit. This becomes false when the token is refunded
    /// because the client turns out to be a backend, so that it is refunded only once.
    counts_against_connection_rate: bool,
}

type ConnectionPermits = (OwnedSemaphorePermit, Option<Permit<ClientIp>>);

impl Drop for AdmittedConnection {
    fn drop(&mut self) {
        if let Some(ip_charges) = &self.address {
            ip_charges.0.lock().permit = None;
        }
    }
}

impl Admission {
    pub(super) fn new(limits: &Limits) -> Self {
        let per_second = f64::from(limits.connection_rate_max);
        let max = limits.connections_max;
        let per_ip = limits.connections_per_address_max;
        Self {
            open: ConnectionLimit::new(max, per_ip),
            stream_connections: ConnectionLimit::new(
                limits.stream_connections_max(),
                per_ip - reserved_for_non_streams(per_ip),
            ),
            connection_rate_per_ip: TokenBuckets::new(per_second, per_second * CONNECTION_BURST_SECONDS),
            idle: IdleConnections::default(),
            is_behind_proxy: false,
        }
    }

    pub(super) fn behind_proxy(self, is_behind_proxy: bool) -> Self {
        Self { is_behind_proxy, ..self }
    }

    /// Behind a proxy, waits until the connection limit allows another connection, and evicts idle ones meanwhile.
    /// Calls `on_delay` periodically while it waits.
    pub(super) async fn wait_for_room(&self, on_delay: impl Fn()) {
        while self.is_behind_proxy && self.open.all.available_permits() == 0 {
            self.idle.close_one(IDLE_BEFORE_EVICTION);
            if timeout(EVICTION_INTERVAL, self.open.all.acquire()).await.is_err() {
                on_delay();
            }
        }
    }

    /// Whether a connection may stay open after a response. A nearly full node tells a proxy to close it, which unlike an eviction
    /// can't race with the next request.
    pub(super) fn allows_keep_alive(&self, remote: Remote) -> bool {
        !(remote.is_proxied && self.open.is_nearly_full())
    }

    /// Applies the connection limits to a new connection, and evicts an idle one if a limit is nearly reached.
    ///
    /// # Errors
    /// A limit is exceeded, so the connection must be closed at once.
    pub(super) fn admit(&self, Remote { rate_limit_ip, .. }: Remote) -> Result<AdmittedConnection, CloseReason> {
        if rate_limit_ip.is_some_and(|ip| !self.connection_rate_per_ip.take(ip, 1)) {
            return Err(CloseReason::RateLimited);
        }
        let permits = self.open.acquire(rate_limit_ip);

        // Close an idle connection before the limit is reached, since closing takes a moment.
        if self.open.is_nearly_full() {
            self.idle.close_one(if self.is_behind_proxy {
                IDLE_BEFORE_EARLY_EVICTION
            } else {
                IdleBeforeEviction::default()
            });
        } else if let Some(ip) = rate_limit_ip.filter(|ip| self.open.is_nearly_full_for(*ip)) {
            self.idle.close_one_from(ip);
        }

        let (permit, address_permit) = permits?;
        let ip_charges = |permit| {
            PerIpCharges(Arc::new(Mutex::new(PerIpChargeState {
                permit: Some(permit),
                counts_against_connection_rate: true,
            })))
        };
        Ok(AdmittedConnection { _permit: permit, address: address_permit.map(ip_charges) })
    }
}

impl Limits {
    /// How many connections may carry streams.
    pub(crate) fn stream_connections_max(&self) -> usize {
        self.connections_max - reserved_for_non_streams(self.connections_max)
    }
}

fn reserved_for_non_streams(max: usize) -> usize {
    // With a limit of one connection, nothing is reserved.
    max.div_ceil(4).min(NON_STREAM_RESERVE_MAX).min(max.saturating_sub(1))
}

/// A connection limit, in total and per address.
#[derive(Debug)]
struct ConnectionLimit {
    all: Arc<Semaphore>,
    per_ip: Arc<ConcurrencyLimit<ClientIp>>,
    /// Idle connections are evicted while fewer than this many connection permits are free.
    free_permits_min: usize,
    free_permits_min_per_ip: usize,
}

impl ConnectionLimit {
    fn new(max: usize, per_ip_max: usize) -> Self {
        Self {
            all: Arc::new(Semaphore::new(max.min(Semaphore::MAX_PERMITS))),
            per_ip: ConcurrencyLimit::new(per_ip_max),
            free_permits_min: reserved_for_non_streams(max).div_ceil(2),
            free_permits_min_per_ip: reserved_for_non_streams(per_ip_max).div_ceil(2),
        }
    }

    fn acquire(&self, ip: Option<ClientIp>) -> Result<ConnectionPermits, CloseReason> {
        let global_permit = Arc::clone(&self.all).try_acquire_owned().map_err(|_| CloseReason::TooManyConnections)?;
        let ip_permit = ip.map(|ip| self.per_ip.acquire(ip).ok_or(CloseReason::TooManyFromAddress)).transpose()?;
        Ok((global_permit, ip_permit))
    }

    fn is_nearly_full(&self) -> bool {
        self.all.available_permits() < self.free_permits_min
    }

    fn is_nearly_full_for(&self, ip: ClientIp) -> bool {
        self.per_ip.available(&ip) < self.free_permits_min_per_ip
    }
}

/// The handle through which requests use their connection's permits. Each stream holds a clone, and the connection's permits
/// for streams are released when the last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionAdmission(Arc<Connection>);

#[derive(Debug)]
struct Connection {
    admission: Arc<Admission>,
    address: Option<(ClientIp, PerIpCharges)>,
    stream_permits: Mutex<Option<ConnectionPermits>>,
}

impl ConnectionAdmission {
    pub(super) fn new(admission: &Arc<Admission>, remote: Remote, ip_charges: Option<PerIpCharges>) -> Self {
        let admission = Arc::clone(admission);
        let address = remote.rate_limit_ip.zip(ip_charges);
        Self(Arc::new(Connection { admission, address, stream_permits: Mutex::default() }))
    }

    /// Admits a stream of this client. Through a proxy, each stream counts as a connection of its client, and has a permit for that.
    pub(crate) fn admit_stream(&self, client: Option<ClientIp>) -> Result<Option<Permit<ClientIp>>, Limit> {
        let quota = &self.0.admission.stream_connections;
        let is_direct = self.0.address.is_some();
        let acquire = |ip| quota.per_ip.acquire(ip).ok_or(Limit::ConnectionsPerAddress);
        let forwarded = if is_direct { None } else { client.map(acquire).transpose()? };

        // The connection itself is counted once, with its first stream.
        let mut permits = self.0.stream_permits.lock();
        if permits.is_none() {
            let acquired = quota.acquire(if is_direct { client } else { None });
            *permits = Some(acquired.map_err(|reason| reason.limit().unwrap_or(Limit::Connections))?);
        }
        Ok(forwarded)
    }

    /// Counts a waiting request against the limit on stream connections until the result is dropped, so that it doesn't
    /// occupy a connection reserved for other requests.
    pub(crate) fn admit_pending_stream(&self) -> Result<Option<OwnedSemaphorePermit>, Limit> {
        let is_counted = self.0.stream_permits.lock().is_some();
        if is_counted {
            return Ok(None);
        }
        Arc::clone(&self.0.admission.stream_connections.all)
            .try_acquire_owned()
            .map(Some)
            .map_err(|_| Limit::Connections)
    }

    /// Exempts the connection from its address's connection rate, once a request has shown the token of a publisher or a
    /// service: many backends open a connection for each request. A service's connection is also exempt from the per-address
    /// limit on open connections.
    pub(crate) fn exempt_backend_from_ip_limits(&self, is_service: bool) {
        let Some((ip, ip_charges)) = &self.0.address else { return };
        let mut charges = ip_charges.0.lock();
        if std::mem::take(&mut charges.counts_against_connection_rate) {
            self.0.admission.connection_rate_per_ip.give_back(ip);
        }
        if is_service {
            charges.permit = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::{Instant, advance};

    use super::*;
    use crate::http::limits::Proxies;

    fn remote(last: u8) -> Remote {
        Proxies::default().remote(([10, 0, 0, last], 7).into())
    }

    fn connect(
        admission: &Arc<Admission>,
        remote: Remote,
    ) -> Result<(ConnectionAdmission, AdmittedConnection), CloseReason> {
        let admitted = admission.admit(remote)?;
        Ok((ConnectionAdmission::new(admission, remote, admitted.address.clone()), admitted))
    }

    #[tokio::test(start_paused = true)]
    async fn connections_of_a_backend_do_not_use_up_the_connection_rate_limit() {
        let limits = Limits { connections_per_address_max: 3, connection_rate_max: 1, ..Limits::default() };
        let admission = Arc::new(Admission::new(&limits));
        let backend = |is_service| {
            let (connection, admitted) = connect(&admission, remote(1))?;
            (0..2).for_each(|_| connection.exempt_backend_from_ip_limits(is_service));
            Ok(admitted)
        };
        (0..100).for_each(|_| drop(backend(false).expect("more than the burst")));
        let _open: Vec<_> = (0..100).map(|_| backend(true).expect("more than an address may have")).collect();
        assert_eq!(
            (0..100).filter(|_| connect(&admission, remote(1)).is_ok()).count(),
            10,
            "strangers have their burst"
        );
        assert_eq!(backend(true).err(), Some(CloseReason::RateLimited));
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_proxy_connection_is_closed_only_when_a_new_connection_waits_for_room() {
        let admission = Admission::new(&Limits { connections_max: 2, ..Limits::default() }).behind_proxy(true);
        let proxy = Remote { rate_limit_ip: None, is_proxied: true, ..remote(1) };
        let _pooled = admission.admit(proxy).expect("there is room");
        let idle = admission.idle.add(proxy, true, Instant::now());
        advance(IDLE_BEFORE_EVICTION.proxied).await;

        let _last = admission.admit(proxy).expect("there is room");
        assert_eq!(idle.closed().now_or_never(), None);
        assert_eq!(admission.wait_for_room(|| ()).now_or_never(), None);
        assert_eq!(idle.closed().now_or_never(), Some(()));
    }

    #[test]
    fn proxied_streams_count_against_the_per_address_limit_of_the_client_not_the_proxy() {
        let admission = Arc::new(Admission::new(&Limits { connections_per_address_max: 4, ..Limits::default() }));
        let (proxy, _admitted) = connect(&admission, Remote { rate_limit_ip: None, ..remote(1) }).expect("not limited");
        let open =
            |last| (0..9).filter_map(|_| proxy.admit_stream(remote(last).rate_limit_ip).ok()).collect::<Vec<_>>();
        let streams = [open(2), open(3), open(2)];
        assert_eq!(streams.each_ref().map(Vec::len), [3, 3, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn each_address_has_a_limit_on_open_connections_and_a_limit_on_the_connection_rate() {
        let limits = Limits { connections_per_address_max: 3, connection_rate_max: 1, ..Limits::default() };
        let admission = Admission::new(&limits);
        let admit = |last: u8| admission.admit(remote(last));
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
    fn part_of_the_total_and_per_address_connection_limits_is_reserved_for_non_stream_requests() {
        let admission = |connections_max, connections_per_address_max| {
            let limits = Limits { connections_max, connections_per_address_max, ..Limits::default() };
            Arc::new(Admission::new(&limits))
        };
        let admitted = |admission: &Arc<Admission>, last: u8| {
            let open = || connect(admission, remote(last)).ok();
            let connections: Vec<_> = std::iter::from_fn(open).take(50).collect();
            let admitted = connections.iter().filter(|(one, _)| one.admit_stream(remote(last).rate_limit_ip).is_ok());
            (connections.len(), admitted.count())
        };
        assert_eq!(admitted(&admission(20, 100), 1), (20, 15));
        assert_eq!(admitted(&admission(100, 20), 1), (20, 15), "of one address");
        assert_eq!(admitted(&admission(1, 1), 1), (1, 1));
        assert_eq!(reserved_for_non_streams(10_000), NON_STREAM_RESERVE_MAX);
    }

    #[test]
    fn the_streams_of_a_connection_share_one_permit_which_is_released_with_the_last_of_them() {
        let limits = Limits { connections_max: 2, ..Limits::default() };
        let admission = Arc::new(Admission::new(&limits));
        let [one, two] = [1, 2].map(|last| connect(&admission, remote(last)).expect("below the limit").0);
        let admits = |connection: &ConnectionAdmission| connection.admit_stream(None).is_ok();
        let stream = one.clone();
        assert!(admits(&one) && admits(&stream) && !admits(&two));
        drop(one);
        assert!(!admits(&two), "its stream is still open");
        drop(stream);
        assert!(admits(&two));
    }
}
