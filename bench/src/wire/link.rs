//! Sends requests to one address: over a shared HTTP/2 connection, or over HTTP/1.1 with a connection for each.

use std::io::{Error, Result};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use h2::RecvStream;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client as Pool;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;

use super::{Client, Multiplexer};

/// This is shorter than the idle timeout of any proxy, so that no request is sent on a connection that is closing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Requests fail with plain errors. Those of `anyhow` may record a backtrace, and a dead node fails a million at once.
#[derive(Debug)]
pub(crate) struct Link {
    origin: String,
    /// The headers that every request has.
    headers: HeaderMap,
    connections: Connections,
}

#[derive(Debug)]
enum Connections {
    Http1(Box<Pool<HttpConnector, Full<Bytes>>>),
    Http2(Multiplexer),
}

/// A request that any server can take.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
}

/// Dropping the body cancels its request.
#[derive(Debug)]
pub(crate) enum ResponseBody {
    Http1(Incoming),
    Http2(RecvStream),
}

impl Link {
    /// `client` must use either HTTP/2 with TLS, or HTTP/1.1 without it.
    pub(crate) fn new(client: &Client, server: SocketAddr) -> anyhow::Result<Self> {
        let mut headers = HeaderMap::new();
        for (name, value) in client.headers.lines().filter_map(|line| line.split_once(": ")) {
            headers.append(HeaderName::try_from(name)?, HeaderValue::try_from(value)?);
        }
        let (scheme, connections) = if client.http2 {
            ("https", Connections::Http2(Multiplexer::new(client, server)))
        } else {
            let mut connector = HttpConnector::new();
            connector.set_nodelay(true);
            let pool = Pool::builder(TokioExecutor::new()).pool_idle_timeout(IDLE_TIMEOUT).build(connector);
            ("http", Connections::Http1(Box::new(pool)))
        };
        Ok(Self { origin: format!("{scheme}://{server}"), headers, connections })
    }

    /// Returns once the head of the response has arrived.
    pub(crate) async fn send(&self, call: &Call) -> Result<Response<ResponseBody>> {
        let request = self.request(call).map_err(Error::other)?;
        Ok(match &self.connections {
            Connections::Http1(pool) => {
                pool.request(request.map(Full::new)).await.map_err(Error::other)?.map(ResponseBody::Http1)
            }
            Connections::Http2(multiplexer) => multiplexer.send(request).await?.map(ResponseBody::Http2),
        })
    }

    /// Returns the whole response.
    pub(crate) async fn fetch(&self, call: &Call) -> Result<Response<Vec<u8>>> {
        let (head, mut stream) = self.send(call).await?.into_parts();
        let mut body = Vec::new();
        while let Some(chunk) = stream.next_chunk().await? {
            body.extend_from_slice(&chunk);
        }
        Ok(Response::from_parts(head, body))
    }

    fn request(&self, call: &Call) -> http::Result<Request<Bytes>> {
        let uri = format!("{}{}", self.origin, call.path);
        let mut request = Request::builder().method(call.method.clone()).uri(uri).body(call.body.clone())?;
        request.headers_mut().clone_from(&self.headers);
        for (name, value) in &call.headers {
            request.headers_mut().append(*name, HeaderValue::try_from(value)?);
        }
        Ok(request)
    }
}

impl Call {
    pub(crate) fn get(path: String) -> Self {
        Self { method: Method::GET, path, headers: Vec::new(), body: Bytes::new() }
    }

    pub(crate) fn post(path: &str, content_type: &str, body: String) -> Self {
        let headers = vec![("content-type", content_type.to_owned())];
        Self { method: Method::POST, path: path.to_owned(), headers, body: body.into() }
    }
}

impl ResponseBody {
    /// The next bytes, or `None` at the end.
    pub(crate) async fn next_chunk(&mut self) -> Result<Option<Bytes>> {
        match self {
            Self::Http1(body) => {
                let frame = body.frame().await.transpose().map_err(Error::other)?;
                Ok(frame.and_then(|frame| frame.into_data().ok()))
            }
            Self::Http2(body) => {
                let Some(chunk) = body.data().await.transpose().map_err(Error::other)? else { return Ok(None) };
                body.flow_control().release_capacity(chunk.len()).map_err(Error::other)?;
                Ok(Some(chunk))
            }
        }
    }
}
