//! The workloads' HTTP client.
//!
//! It drives hyper's connections directly, because a scenario needs three things that reqwest, and so
//! [`crate::support::cluster::Client`], doesn't offer: small receive buffers, control over which connection a request uses, and
//! certainty about whether a failed request was sent.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Method, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs::default_provider;
use serde_json::Value;
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

use super::context::{Context, backend_token};
use super::scenario::{Protocol, one_of};
use super::violation::Violation;
use crate::support::cluster::{POLL_INTERVAL, Response};

/// How long a client waits for a connection before it tries another node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a client waits for a response. This is longer than the nodes' `--publish-timeout`.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);

/// The size of each buffer between a node and its reader. It is small, so that a slow reader soon causes backpressure.
const BUFFER_BYTES: u32 = 32 * 1024;

pub(super) struct WorkloadClient {
    pub(super) context: Context,
    pub(super) rng: Rng,
    pub(super) protocol: Protocol,
    pub(super) token: Option<String>,
    /// How many connections the client has opened.
    pub(super) connections: usize,
    /// How many of the client's requests had an unknown outcome, and so may still take effect.
    pub(super) unknown_outcomes: usize,
    /// The kept-alive connection to each node.
    idle: HashMap<String, Connection>,
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    method: Method,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

/// Why there is no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestError {
    NotSent,
    /// The connection broke after the request was sent.
    Disconnected,
    Timeout,
}

enum Connection {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl Request {
    pub(super) fn get(path: &str) -> Self {
        Self { method: Method::GET, path: path.to_owned(), headers: Vec::new(), body: Bytes::new() }
    }

    pub(super) fn delete(path: &str) -> Self {
        Self { method: Method::DELETE, ..Self::get(path) }
    }

    pub(super) fn post(path: &str, body: &Value) -> Self {
        Self::post_with_type(path, "application/json", body.to_string())
    }

    pub(super) fn put(path: &str, body: &Value) -> Self {
        Self { method: Method::PUT, ..Self::post(path, body) }
    }

    pub(super) fn patch(path: &str, body: &Value) -> Self {
        Self { method: Method::PATCH, ..Self::post(path, body) }
    }

    pub(super) fn post_with_type(path: &str, media_type: &str, body: String) -> Self {
        Self { method: Method::POST, body: body.into(), ..Self::get(path) }.header("content-type", media_type)
    }

    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }
}

impl WorkloadClient {
    /// Creates a client with the backend's permissions, which speaks one of the scenario's protocols.
    pub(super) fn new(context: &Context, rng: &mut Rng) -> Self {
        let protocol = one_of(rng, &context.scenario.protocols);
        let token = backend_token(&context.scenario);
        let context = context.clone();
        let rng = rng.fork();
        let idle = HashMap::new();
        Self { context, rng, protocol, token, connections: 0, unknown_outcomes: 0, idle }
    }

    /// Creates another client, whose random choices derive from this one's.
    pub(super) fn fork(&mut self) -> Self {
        Self::new(&self.context, &mut self.rng)
    }

    pub(super) fn random_node(&mut self) -> String {
        one_of(&mut self.rng, &self.context.nodes)
    }

    /// Retries an idempotent request on random nodes until it gets a definite response. A status outside `expected` is
    /// a violation.
    pub(super) async fn retry_until_status(&mut self, request: &Request, expected: &[u16]) -> Response {
        loop {
            let node = self.random_node();
            match self.send(&node, request).await {
                Ok(response) if !matches!(response.status, 503 | 504 | 507) => {
                    if !expected.contains(&response.status) {
                        self.report_unexpected(request, &response);
                    }
                    return response;
                }
                _ => sleep(2 * POLL_INTERVAL).await,
            }
        }
    }

    pub(super) fn report_unexpected(
        &self,
        Request { method, path, .. }: &Request,
        Response { status, text, .. }: &Response,
    ) {
        self.context.recorder.report(Violation::UnexpectedResponse(format!("{method} {path}: {status} {text}")));
    }

    /// Sends a request once, on a kept-alive connection.
    pub(super) async fn send(&mut self, node: &str, request: &Request) -> Result<Response, RequestError> {
        let mut connection = match self.idle.remove(node) {
            Some(connection) => connection,
            None => self.connect(node).await.ok_or(RequestError::NotSent)?,
        };

        let request = self.encode(node, request);
        let exchange = async {
            let (head, body) = connection.send(request).await?.into_parts();
            let body = body.collect().await.map_err(|_| RequestError::Disconnected)?.to_bytes();
            Ok(Response::new(head.status, &head.headers, String::from_utf8_lossy(&body).into_owned()))
        };
        let result = timeout(ATTEMPT_TIMEOUT, exchange).await.unwrap_or(Err(RequestError::Timeout));

        if result.is_ok() && self.protocol != Protocol::Http10 {
            self.idle.insert(node.to_owned(), connection);
        }

        let is_unknown = match &result {
            Ok(response) => response.status == 504,
            Err(error) => *error != RequestError::NotSent,
        };
        if is_unknown {
            self.unknown_outcomes += 1;
        }
        result
    }

    /// Sends a request on a new connection, which closes when the response body is dropped.
    pub(super) async fn open_stream(&mut self, node: &str, request: &Request) -> Option<hyper::Response<Incoming>> {
        self.connect(node).await?.send(self.encode(node, request)).await.ok()
    }

    fn encode(&self, node: &str, request: &Request) -> hyper::Request<Full<Bytes>> {
        let builder = hyper::Request::builder().method(&request.method);
        let mut builder = match self.protocol {
            Protocol::Http10 => builder.version(Version::HTTP_10).uri(&request.path).header("host", address(node)),
            Protocol::Http11 => builder.uri(&request.path).header("host", address(node)),
            Protocol::Http2 => builder.uri(format!("{node}{}", request.path)),
        };

        let authorization = self.token.as_ref().map(|token| ("authorization", format!("Bearer {token}")));
        for (name, value) in request.headers.iter().chain(&authorization) {
            builder = builder.header(*name, value);
        }
        builder.body(Full::new(request.body.clone())).expect("a request")
    }

    async fn connect(&mut self, node: &str) -> Option<Connection> {
        self.connections += 1;
        timeout(CONNECT_TIMEOUT, self.handshake(address(node).parse().expect("an address"))).await.ok()?
    }

    async fn handshake(&self, address: SocketAddr) -> Option<Connection> {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_recv_buffer_size(BUFFER_BYTES).expect("a size");
        let socket = socket.connect(address).await.ok()?;
        socket.set_nodelay(true).ok()?;

        let is_http2 = self.protocol == Protocol::Http2;
        let io = TokioIo::new(match &self.context.roots {
            None => Either::Left(socket),
            Some(roots) => {
                let mut config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
                    .with_safe_default_protocol_versions()
                    .expect("the provider has the default versions")
                    .with_root_certificates(Arc::clone(roots))
                    .with_no_client_auth();
                config.alpn_protocols = vec![if is_http2 { "h2" } else { "http/1.1" }.into()];
                Either::Right(TlsConnector::from(Arc::new(config)).connect(address.ip().into(), socket).await.ok()?)
            }
        });

        if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            let (sender, driver) = builder.initial_stream_window_size(2 * BUFFER_BYTES).handshake(io).await.ok()?;
            tokio::spawn(driver);
            return Some(Connection::Http2(sender));
        }

        let (sender, driver) = http1::Builder::new().max_buf_size(BUFFER_BYTES as usize).handshake(io).await.ok()?;
        tokio::spawn(driver);
        Some(Connection::Http1(sender))
    }
}

impl Connection {
    async fn send(&mut self, request: hyper::Request<Full<Bytes>>) -> Result<hyper::Response<Incoming>, RequestError> {
        let response = match self {
            Self::Http1(sender) => {
                sender.ready().await.map_err(|_| RequestError::NotSent)?;
                sender.try_send_request(request).await
            }
            Self::Http2(sender) => {
                sender.ready().await.map_err(|_| RequestError::NotSent)?;
                sender.try_send_request(request).await
            }
        };

        // hyper hands the request back only if it hasn't sent any of it.
        response.map_err(|mut error| error.take_message().map_or(RequestError::Disconnected, |_| RequestError::NotSent))
    }
}

fn address(url: &str) -> &str {
    url.split_once("://").expect("a URL").1
}
