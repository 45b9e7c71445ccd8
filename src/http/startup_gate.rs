//! Handles requests while the node is starting, or loads a large snapshot.

use std::sync::{Arc, OnceLock};

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use prometheus_client::registry::Registry;
use tower::ServiceExt;

use super::api::default_to_no_store;
use super::request_kind::{Classifier, RequestKind};
use super::retry_later::RetryLater;
use super::routes::events::Events;
use super::routes::{health, metrics_page};
use super::server::{CloseReason, ServiceResponse};
use super::{Api, Options, Problem, echo, origin};
use crate::node::Overload;

/// Hands requests to the API, once there is one. Until then `/livez` succeeds, since a restart wouldn't help, streams
/// are told to reconnect, and everything else is "not ready". Clones share the API.
#[derive(Clone, Debug)]
pub(crate) struct StartupGate {
    startup_router: Router,
    classifier: Classifier,
    origins: Arc<[origin::Origin]>,
    api: Arc<OnceLock<Api>>,
    /// The routes that both the port for clients and the port for monitors serve during the start.
    pub(super) startup_probe_routes: Router,
}

impl StartupGate {
    /// Creates a gate that stays closed until [`Self::open`]. An ephemeral node also serves an empty `/metrics` while it waits to join, since a failed
    /// scrape would raise an alert.
    pub(crate) fn new(options: &Options, is_ephemeral: bool) -> Self {
        let mut startup_probe_routes = Router::new().route("/livez", get(health::live));
        if is_ephemeral {
            startup_probe_routes =
                startup_probe_routes.route("/metrics", get(async || metrics_page::encode_page(&Registry::default())));
        }
        let startup_router = startup_probe_routes.clone().fallback(not_ready).layer(origin::cors(options));
        Self {
            startup_router,
            classifier: Classifier::for_streams(),
            origins: options.cors_origins.as_slice().into(),
            api: Arc::default(),
            startup_probe_routes,
        }
    }

    /// Lets requests through to the API from now on. Only the first call counts.
    pub(crate) fn open(&self, api: Api) {
        let _ = self.api.set(api);
    }

    /// The node's overload control, once the node has started.
    pub(super) fn overload(&self) -> Option<&Overload> {
        self.api.get().map(|api| api.app().node.overload())
    }

    /// Informs overload control of a connection that was closed or delayed because the node is overloaded or at its
    /// connection limit.
    pub(super) fn record_rejection(&self, reason: CloseReason) {
        let Some(overload) = self.overload() else { return };
        if reason == CloseReason::Overloaded {
            overload.record_shed_connection();
        } else if reason == CloseReason::TooManyConnections {
            overload.expect_retry();
        }
    }

    pub(super) async fn api(&self) -> Option<&Api> {
        let api = self.api.get()?;
        api.app().node.wait_briefly_for_snapshot_load().await.then_some(api)
    }

    pub(super) async fn handle(&self, mut request: Request) -> ServiceResponse<Events> {
        match self.api().await {
            Some(api) => api.handle(request).await,
            None => {
                self.classifier.classify(&mut request);
                let page = origin::credentialed_origin(&self.origins, request.headers());
                let mut response = self.startup_router.clone().oneshot(request).await.into_response();
                origin::allow_credentials(page, &mut response);
                echo::bound_cors_headers(&mut response);
                default_to_no_store(&mut response);
                ServiceResponse::Complete(response)
            }
        }
    }
}

async fn not_ready(request: Request) -> Response {
    let kind = RequestKind::from_extensions(request.extensions());
    if kind.opens_stream(request.method()) {
        RetryLater::new(kind).into_response()
    } else {
        Problem::starting().into_response()
    }
}
