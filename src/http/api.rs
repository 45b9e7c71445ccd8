//! Middleware around the routes: host check, overload, CORS, metrics, tracing and panic handling.
//!
//! These are plain calls around one router, and not layers of it: the router would box each layer for each route, and
//! allocate again for every request. That takes about a quarter of the time of a publish.

use std::any::Any;
use std::convert::Infallible;
use std::future::ready;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use axum::extract::Request;
use axum::http::header::{ACCESS_CONTROL_REQUEST_METHOD, CACHE_CONTROL, CONTENT_LENGTH};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, Version};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use axum::routing::future::RouteFuture;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use tower::{Layer, Service, ServiceExt};
use tower_http::cors::Cors;

use super::limits::request_bytes;
use super::metrics::StreamResult;
use super::refusal::RefusalAttribution;
use super::refused_origins::RefusedOrigins;
use super::request_kind::{Classifier, RequestKind};
use super::retry_later::RetryLater;
use super::routes::events::{Events, PendingEvents};
use super::routes::routes;
use super::server::{Authorized, ServiceResponse};
use super::{App, ErrorCode, Problem, TRACEPARENT, console, echo, hub, local, manual, origin, session};
use crate::domain::TraceContext;

/// The API as a service. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Api {
    app: Arc<App>,
    pub(super) classifier: Classifier,
    router: Cors<AdmissionRouter>,
    refused_origins: Arc<RefusedOrigins>,
}

impl Api {
    /// Builds the API with all routes, the Mercure hub, the console and the manual.
    pub(crate) fn new(app: App) -> Self {
        Self::with_routes(
            routes().into_iter().chain(hub::routes()).chain(console::routes()).chain(manual::routes()),
            app,
        )
    }

    pub(super) fn with_routes(
        routes: impl IntoIterator<Item = (&'static str, MethodRouter<Arc<App>>)>,
        app: App,
    ) -> Self {
        let mut paths = Vec::new();
        let mut router = Router::new();
        for (path, methods) in routes {
            paths.push(path);
            router = router.route(path, methods);
        }

        let app = Arc::new(app);
        let router = router
            .fallback(async |uri: Uri| Problem::route_not_found(&uri, "See /openapi.json for the routes of this API."))
            .method_not_allowed_fallback(async || Problem::new(ErrorCode::MethodNotAllowed, "See the Allow header."))
            .with_state(Arc::clone(&app));
        let router = origin::cors(&app.options).layer(AdmissionRouter { app: Arc::clone(&app), router });
        Self { app, classifier: Classifier::new(&paths), router, refused_origins: Arc::default() }
    }

    pub(super) fn app(&self) -> &Arc<App> {
        &self.app
    }

    /// Handles a request, and records its metrics and its trace. A panic becomes an error response. An SSE stream is
    /// returned as a stream instead of a body, so that the server can write it directly to the socket.
    pub(super) async fn handle(&self, mut request: Request) -> ServiceResponse<Events> {
        let target = self.classifier.classify(&mut request);
        let route = target.route;
        let timer = self.app.metrics.request(request.method(), route);
        let method = timer.method();
        let mut span = self.app.node.tracer().request(trace_context(request.headers()), || format!("{method} {route}"));

        // The router consumes the request, so keep what is needed to finish the response.
        let is_preflight = request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        let is_http2 = request.version() == Version::HTTP_2;
        let uri = request.uri().clone();
        let page_beyond_reach = local::foreign_page(&self.app.options, request.headers());
        let mut page = origin::credentialed_origin(&self.app.options.cors_origins, request.headers());
        let foreign_origin = origin::foreign_origin(&uri, request.headers());
        let attribution = RefusalAttribution::default();
        request.extensions_mut().insert(attribution.clone());

        let response = AssertUnwindSafe(self.router.clone().oneshot(request)).catch_unwind();
        let response = response.map(|response| response.unwrap_or_else(panic_response).into_response());
        let response =
            response.inspect(|response| self.app.record_refusal(method, target, &uri, &attribution, response));
        let mut response = span.scope(response).await;

        // After a 401, a client fetches a new token at once, and gives up if that is refused too. If the user has just
        // been revoked, the 401 is therefore delayed until a new token would be accepted.
        if response.status() == StatusCode::UNAUTHORIZED
            && let Some(user) = attribution.user()
        {
            self.app.node.wait_until_new_tokens_are_valid(user.as_str().to_owned()).await;
        }

        if route.starts_with("/.well-known/") {
            hub::adapt_cors(method, is_preflight, &mut response);
        }

        // A page that the node doesn't serve may send its request, so that it can read why.
        let is_local_only = response.extensions().get().map(Problem::error_code) == Some(ErrorCode::LocalOnly);
        if is_local_only {
            self.refused_origins.note_local_only(page_beyond_reach.as_deref());
        }
        if page_beyond_reach.is_some() && (is_local_only || is_preflight && method == "OPTIONS") {
            page = foreign_origin.clone();
        }
        origin::allow_credentials(page, &mut response);
        echo::bound_cors_headers(&mut response);
        if let Some(page) = &foreign_origin {
            self.refused_origins.note(page, &response);
        }
        default_to_no_store(&mut response);
        if is_http2 && is_authorized(&response, &attribution) {
            response.extensions_mut().insert(Authorized);
        }

        timer.finish(&response);
        span.set_attribute("http.request.method", method);
        span.set_attribute("http.route", route);
        span.set_attribute("http.response.status_code", u64::from(response.status().as_u16()));
        if response.status().is_server_error() {
            span.fail();
        }

        let Some(events) = response.extensions_mut().remove::<PendingEvents>() else {
            return ServiceResponse::Complete(response);
        };
        // A stream's handler returns an empty placeholder body, for which the router has set `Content-Length: 0`.
        response.headers_mut().remove(CONTENT_LENGTH);
        if method == "HEAD" {
            return ServiceResponse::Complete(response);
        }
        match events.take() {
            Some(events) if events.needs_keep_alive() => {
                ServiceResponse::Complete(ServiceResponse::Stream(response.map(|_| events)).into_response())
            }
            Some(events) => ServiceResponse::Stream(response.map(|_| events)),
            None => ServiceResponse::Complete(response),
        }
    }
}

/// Keeps caches from giving one user's response to others. A shared cache may store any response that doesn't forbid it
/// (RFC 9111, section 3), and some do so for a day. Files have their own caching headers.
pub(super) fn default_to_no_store(response: &mut Response) {
    response.headers_mut().entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
}

/// Whether the response is a stream, or a success for a caller who has a permission.
fn is_authorized(response: &Response, attribution: &RefusalAttribution) -> bool {
    let is_served = response.status().is_success() && response.extensions().get::<RetryLater>().is_none();
    is_served && (attribution.has_permissions() || response.extensions().get::<PendingEvents>().is_some())
}

/// The trace context from the `traceparent` header. Several headers count as none.
fn trace_context(headers: &HeaderMap) -> Option<TraceContext> {
    let mut values = headers.get_all(TRACEPARENT).into_iter();
    let context = TraceContext::parse(values.next()?.to_str().ok()?);
    if values.next().is_none() { context } else { None }
}

/// The response after a handler has panicked. The panic hook has logged where and why.
fn panic_response(_: Box<dyn Any + Send + 'static>) -> Result<Response, Infallible> {
    Ok(Problem::failed().into_response())
}

/// Wraps the router. It checks where a request comes from and its `Host`, and makes stream requests pass overload control before any CPU time is spent
/// on verifying their tokens.
#[derive(Clone, Debug)]
struct AdmissionRouter {
    app: Arc<App>,
    router: Router,
}

impl Service<Request> for AdmissionRouter {
    type Response = Response;
    type Error = Infallible;
    type Future = Either<RouteFuture<Infallible>, BoxFuture<'static, Result<Response, Infallible>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let options = &self.app.options;
        let checked = local::check(options, &request)
            .and_then(|()| origin::check_host(options, &request))
            .and_then(|()| local::check_page(options, &request));
        if let Err(problem) = checked {
            return Either::Right(ready(Ok(problem.into_response())).boxed());
        }

        let kind = RequestKind::from_extensions(request.extensions());
        if kind.opens_stream(request.method()) {
            return Either::Right(self.clone().admit_and_route(kind, request).boxed());
        }
        self.route(request)
    }
}

impl AdmissionRouter {
    async fn admit_and_route(mut self, kind: RequestKind, request: Request) -> Result<Response, Infallible> {
        let app = Arc::clone(&self.app);
        let bytes = request_bytes(&request);
        match app.node.overload().admit_stream(bytes).await {
            Ok(permit) => permit.run_future(self.route(request)).await,
            Err(wait) => {
                app.metrics.stream_requested(StreamResult::Overloaded);
                Ok(RetryLater::new(kind).after(wait).into_response())
            }
        }
    }

    fn route(&mut self, request: Request) -> <Self as Service<Request>>::Future {
        if let Some(forward_auth) = &self.app.options.forward_auth {
            let response =
                session::route(Arc::clone(&self.app), Arc::clone(forward_auth), self.router.clone(), request);
            return Either::Right(response.map(Ok).boxed());
        }
        Either::Left(self.router.call(request))
    }
}
