//! An HTTP client that speaks the protocols of a world, and knows whether a request that failed was sent.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Method, Request, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ClientConfig;
use serde_json::Value;
use tokio::net::TcpSocket;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

use super::breach::Breach;
use super::scene::{Scene, backend_token, pass};
use super::world::{Protocol, one_of};
use crate::cluster::{POLL_INTERVAL, Response};

/// A caller tries another node after these times. The second outlasts `--publish-timeout`.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);

/// For each buffer between a node and its reader: small, so that the node soon notices a slow one.
const BUFFER_BYTES: u32 = 32 * 1024;

pub(super) struct Caller {
    pub(super) scene: Scene,
    pub(super) rng: Rng,
    pub(super) protocol: Protocol,
    pub(super) token: Option<String>,
    /// How many connections it has opened.
    pub(super) connections: usize,
    /// How many of its requests may yet take effect, for all it knows.
    pub(super) unknown_outcomes: usize,
    /// By node.
    idle: HashMap<String, Connection>,
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    method: Method,
    path: String,
    headers: Vec<(&'static str, String)>,
    body: Bytes,
}

/// Why there is no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    NotSent,
    /// The connection broke.
    Cut,
    Timeout,
}

enum Connection {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl Call {
    pub(super) fn get(path: &str) -> Self {
        Self { method: Method::GET, path: path.to_owned(), headers: Vec::new(), body: Bytes::new() }
    }

    pub(super) fn delete(path: &str) -> Self {
        Self { method: Method::DELETE, ..Self::get(path) }
    }

    pub(super) fn post(path: &str, body: &Value) -> Self {
        Self::post_as(path, "application/json", body.to_string())
    }

    pub(super) fn put(path: &str, body: &Value) -> Self {
        Self { method: Method::PUT, ..Self::post(path, body) }
    }

    pub(super) fn patch(path: &str, body: &Value) -> Self {
        Self { method: Method::PATCH, ..Self::post(path, body) }
    }

    pub(super) fn post_as(path: &str, media_type: &str, body: String) -> Self {
        Self { method: Method::POST, body: body.into(), ..Self::get(path) }.header("content-type", media_type)
    }

    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.push((name, value.to_owned()));
        self
    }
}

impl Caller {
    /// With the rights of the backend, and one of the world's protocols.
    pub(super) fn new(scene: &Scene, rng: &mut Rng) -> Self {
        let (protocol, token) = (one_of(rng, &scene.world.protocols), backend_token(&scene.world));
        let (scene, rng, idle) = (scene.clone(), rng.fork(), HashMap::new());
        Self { scene, rng, protocol, token, connections: 0, unknown_outcomes: 0, idle }
    }

    pub(super) fn fork(&mut self) -> Self {
        Self::new(&self.scene, &mut self.rng)
    }

    pub(super) fn any_node(&mut self) -> String {
        one_of(&mut self.rng, &self.scene.nodes)
    }

    /// Repeats an idempotent call at random nodes until one decides on it. Its status must be one of `expected`.
    pub(super) async fn insist(&mut self, call: &Call, expected: &[u16]) -> Response {
        loop {
            let node = self.any_node();
            match self.call(&node, call).await {
                Ok(response) if !matches!(response.status, 503 | 504 | 507) => {
                    if !expected.contains(&response.status) {
                        self.unexpected(call, &response);
                    }
                    return response;
                }
                _ => pass(2 * POLL_INTERVAL).await,
            }
        }
    }

    pub(super) fn unexpected(&self, Call { method, path, .. }: &Call, Response { status, text, .. }: &Response) {
        self.scene.journal.breach(Breach::Unexpected(format!("{method} {path}: {status} {text}")));
    }

    /// Tries once, on a connection that it keeps.
    pub(super) async fn call(&mut self, node: &str, call: &Call) -> Result<Response, Failure> {
        let mut connection = match self.idle.remove(node) {
            Some(connection) => connection,
            None => self.connect(node).await.ok_or(Failure::NotSent)?,
        };
        let request = self.request(node, call);
        let exchange = async {
            let (head, body) = connection.send(request).await?.into_parts();
            let body = body.collect().await.map_err(|_| Failure::Cut)?.to_bytes();
            let media_type = head.headers.get("content-type").and_then(|value| value.to_str().ok());
            let (media_type, text) = (media_type.unwrap_or_default().to_owned(), String::from_utf8_lossy(&body));
            Ok(Response { status: head.status.as_u16(), media_type, text: text.into_owned() })
        };
        let result = timeout(ATTEMPT_TIMEOUT, exchange).await.unwrap_or(Err(Failure::Timeout));
        if result.is_ok() && self.protocol != Protocol::Http10 {
            self.idle.insert(node.to_owned(), connection);
        }
        let is_unknown = result.as_ref().map_or_else(|why| *why != Failure::NotSent, |response| response.status == 504);
        self.unknown_outcomes += usize::from(is_unknown);
        result
    }

    /// Sends a request on a connection of its own, which closes with the body of the response.
    pub(super) async fn open(&mut self, node: &str, call: &Call) -> Option<hyper::Response<Incoming>> {
        self.connect(node).await?.send(self.request(node, call)).await.ok()
    }

    fn request(&self, node: &str, call: &Call) -> Request<Full<Bytes>> {
        let request = Request::builder().method(&call.method);
        let mut request = match self.protocol {
            Protocol::Http10 => request.version(Version::HTTP_10).uri(&call.path).header("host", address(node)),
            Protocol::Http11 => request.uri(&call.path).header("host", address(node)),
            Protocol::Http2 => request.uri(format!("{node}{}", call.path)),
        };
        let authorization = self.token.as_ref().map(|token| ("authorization", format!("Bearer {token}")));
        for (name, value) in call.headers.iter().chain(&authorization) {
            request = request.header(*name, value);
        }
        request.body(Full::new(call.body.clone())).expect("a request")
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
        let io = TokioIo::new(match &self.scene.roots {
            None => Either::Left(socket),
            Some(roots) => {
                let mut config =
                    ClientConfig::builder().with_root_certificates(Arc::clone(roots)).with_no_client_auth();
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
    async fn send(&mut self, request: Request<Full<Bytes>>) -> Result<hyper::Response<Incoming>, Failure> {
        let response = match self {
            Self::Http1(sender) => {
                sender.ready().await.map_err(|_| Failure::NotSent)?;
                sender.try_send_request(request).await
            }
            Self::Http2(sender) => {
                sender.ready().await.map_err(|_| Failure::NotSent)?;
                sender.try_send_request(request).await
            }
        };
        response.map_err(|mut error| error.take_message().map_or(Failure::Cut, |_| Failure::NotSent))
    }
}

fn address(url: &str) -> &str {
    url.split_once("://").expect("a URL").1
}
