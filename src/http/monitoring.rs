//! The port for monitors (`--metrics-listen`): a node's state without a token, and nothing else.

use std::sync::{Arc, OnceLock};

use axum::extract::{Request, State};
use axum::http::Uri;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Extension, Router};
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::access::Caller;
use super::api::default_to_no_store;
use super::body::Json;
use super::limits::Proxies;
use super::routes::events::Events;
use super::routes::{health, metrics_page};
use super::server::{self, Limits, Service, ServiceResponse};
use super::{App, ErrorCode, Problem, StartupGate};
use crate::api::cluster::ClusterBody;

/// The connection limit of the monitoring port. It is low, because these connections use file descriptors that clients
/// need.
const CONNECTIONS_MAX: usize = 64;

/// Serves until `stop`. This port has its own connection limit, so it still responds when the clients' port is full.
pub(crate) async fn serve_monitoring(listener: TcpListener, gate: StartupGate, stop: CancellationToken) {
    let limits = Limits { connections_max: CONNECTIONS_MAX, ..Limits::default() };
    let port = MonitoringPort { gate, router: OnceLock::new() };
    server::run(listener, None, port, limits, Proxies::default(), stop, Handle::current()).await;
}

struct MonitoringPort {
    gate: StartupGate,
    /// The router is built once the node has started.
    router: OnceLock<Router>,
}

impl Service for MonitoringPort {
    type Stream = Events;

    async fn handle(&self, request: Request) -> ServiceResponse<Events> {
        let router = match self.gate.api().await {
            Some(api) => self.router.get_or_init(|| routes().with_state(Arc::clone(api.app()))).clone(),
            None => self.gate.startup_probe_routes.clone().fallback(async || Problem::starting()),
        };
        let mut response = router.oneshot(request).await.into_response();
        default_to_no_store(&mut response);
        ServiceResponse::Complete(response)
    }

    fn tls_required_response(&self) -> Vec<u8> {
        Problem::tls_required().to_http_1()
    }

    fn head_too_large(&self, is_url_too_long: bool) -> Vec<u8> {
        Problem::head_too_large(is_url_too_long).to_http_1()
    }
}

fn routes() -> Router<Arc<App>> {
    Router::new()
        .route("/metrics", get(metrics_page::page))
        .route("/livez", get(health::live))
        .route("/readyz", get(health::ready))
        .route("/cluster", get(async |State(app): State<Arc<App>>| Json(ClusterBody::for_monitors(&app.node))))
        .fallback(async |uri: Uri| {
            Problem::route_not_found(
                &uri,
                "This port (`--metrics-listen`) has only /metrics, /livez, /readyz and /cluster.",
            )
        })
        .method_not_allowed_fallback(async || Problem::new(ErrorCode::MethodNotAllowed, "See the Allow header."))
        .layer(Extension(Caller::Unrestricted))
}
