//! Serves the API on a listener.

use axum::extract::Request;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::limits::{Limit, Proxies, Remote};
use super::routes::events::Events;
use super::server::{self, CloseReason, Limits, Service, ServiceResponse};
use super::{Metrics, Problem, StartupGate};
use crate::node::Overload;
use crate::tls::Acceptor;

/// Serves until `stop`, then closes all connections and returns. Requests in flight have [`Limits::drain_timeout`].
/// `stop` has to be [`App::stop`](super::App::stop), which ends the streams. Streams run on `stream_runtime`. With an
/// [`Acceptor`], TLS is required. The client addresses that `proxies` forward are trusted.
pub(crate) async fn serve(
    proxies: Proxies,
    listener: TcpListener,
    tls: Option<Acceptor>,
    port: ClientPort,
    limits: Limits,
    stop: CancellationToken,
    stream_runtime: Handle,
) {
    server::run(listener, tls, port, limits, proxies, stop, stream_runtime).await;
}

#[derive(Debug)]
pub(crate) struct ClientPort {
    pub(crate) gate: StartupGate,
    pub(crate) metrics: Metrics,
}

impl Service for ClientPort {
    type Stream = Events;

    async fn handle(&self, request: Request) -> ServiceResponse<Events> {
        self.gate.handle(request).await
    }

    fn tls_required_response(&self) -> Vec<u8> {
        Problem::tls_required().to_http_1()
    }

    fn head_too_large(&self, is_url_too_long: bool) -> Vec<u8> {
        Problem::head_too_large(is_url_too_long).to_http_1()
    }

    fn overload(&self) -> Option<&Overload> {
        self.gate.overload()
    }

    fn connection_opened(&self) {
        self.metrics.connection_opened();
    }

    fn connection_delayed(&self, remote: Remote) {
        self.metrics.record_limit_refusal(Limit::Connections, &remote);
        self.gate.record_rejection(CloseReason::TooManyConnections);
    }

    fn memory_limit_reached(&self, remote: Remote) {
        self.metrics.record_limit_refusal(Limit::MemoryWithoutPermission, &remote);
    }

    fn connection_closed(&self, remote: Remote, reason: CloseReason) {
        self.metrics.connection_closed(reason);
        if let Some(limit) = reason.limit() {
            self.metrics.record_limit_refusal(limit, &remote);
        }
        self.gate.record_rejection(reason);
    }
}
