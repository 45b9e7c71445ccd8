//! The TLS handshakes of a listener.
//!
//! Only one step of a handshake is expensive: answering the ClientHello. A connection asks for admission when its ClientHello has
//! arrived, and holds no permit while it waits for its network, so slow or silent clients delay nobody. The number of
//! unfinished handshakes is bounded too. At that limit the oldest is closed, so that silent clients can't keep others out.
//!
//! The connection of a trusted proxy is never shed. The proxy would answer 502, after which an `EventSource` doesn't retry.

use std::error::Error;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::debug;

use super::admission::EVICTION_INTERVAL;
use super::idle::{IdleBeforeEviction, IdleConnections};
use super::linger::linger;
use super::{CloseReason, Limits, Server, Service};
use crate::http::limits::Remote;
use crate::tls::{AcceptError, Acceptor, Handshake, TlsSocket};

/// The limit on unfinished TLS handshakes, as a multiple of the number that may use the CPU at once
/// ([`Limits::handshakes_max`]).
const PENDING_HANDSHAKES_PER_CPU_PERMIT: usize = 11;

/// The part of [`Limits::handshake_timeout`] in which a connection may be admitted. The rest is for completing the handshake.
const ADMISSION_FRACTION_OF_TIMEOUT: f64 = 0.8;

/// A listener's certificate, and the limits on its handshakes.
#[derive(Debug)]
pub(super) struct Handshakes {
    acceptor: Acceptor,
    /// Has a permit for each ClientHello that may be answered at the same time.
    cpu_permits: Semaphore,
    /// Has a permit for each handshake that may be unfinished.
    pending_handshake_slots: Arc<Semaphore>,
    /// The connections with unfinished handshakes, in the order of their eviction.
    unfinished: IdleConnections,
}

impl Handshakes {
    pub(super) fn new(acceptor: Acceptor, limits: &Limits) -> Self {
        let semaphore = |permits: usize| Semaphore::new(permits.min(Semaphore::MAX_PERMITS));
        Self {
            acceptor,
            cpu_permits: semaphore(limits.handshakes_max),
            pending_handshake_slots: Arc::new(semaphore(
                limits.handshakes_max.saturating_mul(PENDING_HANDSHAKES_PER_CPU_PERMIT),
            )),
            unfinished: IdleConnections::default(),
        }
    }

    /// Waits until there is room for another handshake, and evicts the oldest one if necessary.
    pub(super) async fn acquire_slot(&self) -> OwnedSemaphorePermit {
        loop {
            if self.pending_handshake_slots.available_permits() == 0 {
                self.unfinished.close_one(IdleBeforeEviction::default());
            }
            if let Ok(slot) =
                timeout(EVICTION_INTERVAL, Arc::clone(&self.pending_handshake_slots).acquire_owned()).await
            {
                return slot.expect("the semaphore is never closed");
            }
        }
    }

    /// Performs the handshake of a new connection, and then frees its slot.
    ///
    /// # Errors
    /// The connection has to be closed.
    pub(super) async fn perform<S: Service>(
        &self,
        socket: TcpStream,
        remote: Remote,
        _slot: OwnedSemaphorePermit,
        server: &Server<S>,
    ) -> Result<TlsSocket<TcpStream>, CloseReason> {
        let entry = self.unfinished.add(remote, false, Instant::now() + server.limits.handshake_timeout);
        tokio::select! {
            biased;
            () = server.abort.cancelled() => Err(CloseReason::Stopped),
            result = self.negotiate(socket, remote, server) => result,
            () = entry.closed() => Err(CloseReason::Overloaded),
        }
    }

    async fn negotiate<S: Service>(
        &self,
        socket: TcpStream,
        remote: Remote,
        server: &Server<S>,
    ) -> Result<TlsSocket<TcpStream>, CloseReason> {
        let time_limit = server.limits.handshake_timeout;
        let started = Instant::now();
        let mut deadline = started + time_limit;

        let mut handshake =
            match timeout_at(deadline, self.acceptor.begin(socket)).await.map_err(log_handshake_failure)? {
                Ok(handshake) => handshake,
                Err(AcceptError::Plain(socket)) => return Err(reject_plain_http(socket, server).await),
                Err(AcceptError::Handshake(error)) => return Err(log_handshake_failure(error)),
            };

        while timeout_at(deadline, handshake.read_hello())
            .await
            .map_err(log_handshake_failure)?
            .map_err(log_handshake_failure)?
        {
            if remote.is_proxied {
                // A proxy would turn a failed handshake into a 502, so it may wait for admission indefinitely, and the
                // deadline is extended by the wait.
                let queued = Instant::now();
                self.answer_hello(&mut handshake, Duration::MAX, server).await?;
                deadline += queued.elapsed();
            } else {
                let wait_max = time_limit.mul_f64(ADMISSION_FRACTION_OF_TIMEOUT).saturating_sub(started.elapsed());
                self.answer_hello(&mut handshake, wait_max, server).await?;
            }
        }

        timeout_at(deadline, handshake.finish()).await.map_err(log_handshake_failure)?.map_err(log_handshake_failure)
    }

    /// Answers a ClientHello once it is admitted, unless the client has given up by then.
    async fn answer_hello<S: Service>(
        &self,
        handshake: &mut Handshake<TcpStream>,
        wait_max: Duration,
        server: &Server<S>,
    ) -> Result<(), CloseReason> {
        let admitted = async {
            match server.service.overload() {
                Some(overload) => overload.admit_handshake(wait_max).await.map(Some).ok_or(CloseReason::Overloaded),
                None => Ok(None),
            }
        };
        let permit = tokio::select! {
            biased;
            () = closed_by_client(handshake.io()) => return Err(CloseReason::Handshake),
            permit = admitted => permit?,
        };

        let _running = self.cpu_permits.acquire().await.expect("the semaphore is never closed");
        let answered = match permit {
            Some(mut permit) => permit.run(|| handshake.process()),
            None => handshake.process(),
        };
        answered.map_err(log_handshake_failure)
    }
}

/// Completes when the client has closed the connection without sending anything more.
async fn closed_by_client(socket: &TcpStream) {
    if socket.peek(&mut [0]).await.is_ok_and(|bytes| bytes > 0) {
        pending::<()>().await;
    }
}

/// Tells a client that has sent plain HTTP that the port requires TLS.
async fn reject_plain_http<S: Service>(mut socket: TcpStream, server: &Server<S>) -> CloseReason {
    let _ = socket.try_write(&server.service.tls_required_response());
    let _ = socket.shutdown().await;
    server.stop.run_until_cancelled(linger(&mut socket)).await;
    CloseReason::Handshake
}

fn log_handshake_failure(error: impl Error + 'static) -> CloseReason {
    debug!(error = &error as &dyn Error, "TLS handshake failed");
    CloseReason::Handshake
}
