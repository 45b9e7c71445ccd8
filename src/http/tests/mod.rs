//! Tests of the API: most without a listener.

mod access;
mod bodies;
mod browser;
mod compression;
mod connections;
mod console;
mod early_heartbeats;
mod echoes;
mod fields;
mod fuzz;
mod gaps;
mod guests;
mod history;
mod http2;
mod isolation;
mod large_rooms;
mod latest;
mod local;
mod manual;
mod many_topics;
mod mercure;
mod openapi;
mod overload;
mod polls;
mod popular_topics;
mod presence;
mod problems;
mod publish;
mod quotas;
mod random_requests;
mod reserve;
mod retention;
mod revocations;
mod senders;
mod separate_publishes;
mod sockets;
mod stream_tickets;
mod streams;
mod tls;
mod topic_policies;
mod topics;
mod traces;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, HeaderValue, Method, Request, StatusCode};
use axum::response::Response;
use http_body_util::BodyExt;
use prometheus_client::registry::Registry;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::limits::{ClientIp, Remote};
use super::{Api, App, Metrics, Options};
use crate::node::tests::{node, node_with_tasks};
use crate::node::{Node, NodeSettings};
use crate::task::Supervisor;

/// How long a test waits for something that must happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A timeout that has to expire in real time. Longer than a busy machine may pause.
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

async fn app(options: Options) -> App {
    app_of(node(|_| ()).await, options)
}

fn app_of(node: Node, options: Options) -> App {
    let mut registry = Registry::with_prefix("repl");
    let metrics = Metrics::register(&mut registry);
    let options = Options { write_timeout: WAIT_TIMEOUT, ..options };
    App { node, options, metrics, registry, stop: CancellationToken::new() }
}

/// Requests to the API without a listener.
impl Api {
    async fn start() -> Self {
        Self::with(Options::default()).await
    }

    async fn with(options: Options) -> Self {
        Self::new(app(options).await)
    }

    async fn with_node(options: Options, adjust: impl FnOnce(&mut NodeSettings)) -> Self {
        Self::new(app_of(node(adjust).await, options))
    }

    async fn with_topics(names: &[&str]) -> Self {
        let api = Self::start().await;
        for name in names {
            let body = serde_json::json!({ "name": name }).to_string();
            assert_eq!(api.post("/topics", body).await.status, StatusCode::CREATED, "{name}");
        }
        api
    }

    /// Returns a stream as an ordinary body.
    async fn respond(&self, request: Request<Body>) -> Response {
        self.handle(request).await.into_response()
    }

    /// Sends a request, and checks the response against the OpenAPI document.
    async fn send(&self, request: Request<Body>) -> TestResponse {
        let method = request.method().clone();
        let mut routed = Request::get(request.uri()).body(Body::empty()).expect("a request");
        self.classifier.classify(&mut routed);
        let response = self.respond(request).await;
        let (head, body) = response.into_parts();
        let streams = head.headers.get("content-type").is_some_and(|kind| kind.as_bytes().starts_with(b"text/event"));
        let body = if streams { Bytes::new() } else { body.collect().await.expect("a body").to_bytes() };
        let response = TestResponse { status: head.status, headers: head.headers, body };
        openapi::check(&method, routed.uri().path(), &response);
        response
    }

    async fn get(&self, path: &str) -> TestResponse {
        self.send(request(Method::GET, path, "")).await
    }

    /// Leaves the body unread, and doesn't check the response against the OpenAPI document.
    async fn get_raw(&self, path: &str, token: Option<&str>) -> Response {
        self.respond(with_token(request(Method::GET, path, ""), token)).await
    }

    async fn delete(&self, path: &str) -> TestResponse {
        self.send(request(Method::DELETE, path, "")).await
    }

    async fn post(&self, path: &str, body: impl Into<Body>) -> TestResponse {
        self.send(json(Method::POST, path, body)).await
    }

    async fn put(&self, path: &str, body: impl Into<Body>) -> TestResponse {
        self.send(json(Method::PUT, path, body)).await
    }

    async fn patch(&self, path: &str, body: impl Into<Body>) -> TestResponse {
        self.send(json(Method::PATCH, path, body)).await
    }

    /// Fails unless `/metrics` has this line.
    async fn check_metric(&self, line: &str) {
        let page = self.get("/metrics").await;
        assert!(page.text().lines().any(|found| found == line), "{line} in\n{}", page.text());
    }

    async fn post_lines(&self, path: &str, body: impl Into<Body>) -> TestResponse {
        self.send(ndjson(path, body)).await
    }
}

/// The trace of requests, unless a test sets another one.
const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-00b7ad6b71692033-01";

fn request(method: Method, path: &str, body: impl Into<Body>) -> Request<Body> {
    let request = Request::builder().method(method).uri(path).header("traceparent", TRACEPARENT);
    request.body(body.into()).expect("a request")
}

fn json(method: Method, path: &str, body: impl Into<Body>) -> Request<Body> {
    with_headers(request(method, path, body), &[("content-type", "application/json")])
}

fn ndjson(path: &str, body: impl Into<Body>) -> Request<Body> {
    with_headers(request(Method::POST, path, body), &[("content-type", "application/x-ndjson")])
}

fn with_headers(mut request: Request<Body>, headers: &[(&'static str, &str)]) -> Request<Body> {
    for (name, value) in headers {
        request.headers_mut().append(*name, HeaderValue::from_bytes(value.as_bytes()).expect("a value"));
    }
    request
}

fn with_token(request: Request<Body>, token: Option<&str>) -> Request<Body> {
    let Some(token) = token else { return request };
    with_headers(request, &[("authorization", format!("Bearer {token}").as_str())])
}

/// A client that limits apply to.
fn remote(address: [u8; 4]) -> Remote {
    Remote {
        address: (address, 7).into(),
        rate_limit_ip: Some(ClientIp::from(IpAddr::from(address))),
        is_proxied: false,
        is_forwarded: false,
    }
}

/// A response. The body of a stream is left out.
#[derive(Debug)]
struct TestResponse {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl TestResponse {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("ASCII"))
    }

    fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("UTF-8")
    }

    fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// The error code; empty for a success.
    fn code(&self) -> String {
        if self.status.is_success() {
            return String::new();
        }
        self.json().get("code").and_then(Value::as_str).unwrap_or_default().to_owned()
    }

    /// A member of a JSON body, by JSON pointer.
    fn at(&self, pointer: &str) -> Value {
        self.json().pointer(pointer).cloned().unwrap_or(Value::Null)
    }
}

/// The next bytes of a stream.
async fn next(body: &mut Body) -> String {
    let frame = timeout(WAIT_TIMEOUT, body.frame()).await.expect("bytes in time").expect("no end").expect("no error");
    String::from_utf8(frame.into_data().expect("data").to_vec()).expect("UTF-8")
}

async fn read_until(body: &mut Body, wanted: &str) -> String {
    let mut text = String::new();
    while !text.contains(wanted) {
        text.push_str(&next(body).await);
    }
    text
}

async fn read_to_end(body: Body) -> String {
    let body = timeout(WAIT_TIMEOUT, body.collect()).await.expect("the body ends in time").expect("no error");
    String::from_utf8(body.to_bytes().to_vec()).expect("UTF-8")
}
