//! An HTTP/2 connection that many clients share.
//!
//! Requests fail with plain errors. Those of `anyhow` may record a backtrace, and a dead node fails a million at once.

use std::io::{Error, Result};
use std::net::SocketAddr;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

use super::{Client, http2};

/// Sends requests to one server. The first one opens the connection, and so does the first after it has ended.
#[derive(Debug)]
pub(crate) struct Multiplexer {
    client: Client,
    /// Those of `client`.
    headers: HeaderMap,
    server: SocketAddr,
    connection: Mutex<Option<SendRequest<Bytes>>>,
}

/// A request that any server can take.
#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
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

impl Multiplexer {
    /// Concurrent requests that every server takes: `repl` allows 256, and Go 250.
    pub(crate) const REQUESTS_MAX: usize = 240;

    /// `client` must be one for HTTP/2.
    pub(crate) fn new(client: &Client, server: SocketAddr) -> anyhow::Result<Self> {
        let mut headers = HeaderMap::new();
        for (name, value) in client.headers.lines().filter_map(|line| line.split_once(": ")) {
            headers.append(HeaderName::try_from(name)?, HeaderValue::try_from(value)?);
        }
        Ok(Self { client: client.clone(), headers, server, connection: Mutex::new(None) })
    }

    /// Returns once the head of the response has arrived.
    pub(crate) async fn send(&self, call: &Call) -> Result<Response<RecvStream>> {
        let mut sender = self.sender().await?;
        let request = self.request(call).map_err(Error::other)?;
        let (response, mut body) = sender.send_request(request, call.body.is_empty()).map_err(Error::other)?;
        if !call.body.is_empty() {
            body.send_data(call.body.clone(), true).map_err(Error::other)?;
        }
        response.await.map_err(Error::other)
    }

    /// Returns the whole response.
    pub(crate) async fn fetch(&self, call: &Call) -> Result<Response<Vec<u8>>> {
        let (head, mut stream) = self.send(call).await?.into_parts();
        let mut body = Vec::new();
        while let Some(chunk) = next_chunk(&mut stream).await? {
            body.extend_from_slice(&chunk);
        }
        Ok(Response::from_parts(head, body))
    }

    fn request(&self, call: &Call) -> http::Result<Request<()>> {
        let uri = format!("https://{}{}", self.server, call.path);
        let mut request = Request::builder().method(call.method.clone()).uri(uri).body(())?;
        request.headers_mut().clone_from(&self.headers);
        for (name, value) in &call.headers {
            request.headers_mut().append(*name, HeaderValue::try_from(value)?);
        }
        Ok(request)
    }

    async fn sender(&self) -> Result<SendRequest<Bytes>> {
        let mut connection = self.connection.lock().await;
        if let Some(sender) = connection.clone()
            && let Ok(sender) = sender.ready().await
        {
            return Ok(sender);
        }
        *connection = None;
        Ok(connection.insert(Box::pin(self.connect()).await?).clone())
    }

    async fn connect(&self) -> Result<SendRequest<Bytes>> {
        let tcp = TcpStream::connect(self.server).await?;
        let socket = self.client.socket(tcp, 0).await?;
        let handshake = http2::like_chrome()
            // Requests pile up during a slow handshake, and are sent before the server has said how many it takes.
            .initial_max_send_streams(Self::REQUESTS_MAX)
            // All clients may give up at once. Frames for a request that `h2` has forgotten would count against the server.
            .max_concurrent_reset_streams(2 * Self::REQUESTS_MAX)
            .handshake(socket);
        let (sender, connection) = handshake.await.map_err(Error::other)?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

/// The next bytes of a body, or `None` at its end.
pub(crate) async fn next_chunk(body: &mut RecvStream) -> Result<Option<Bytes>> {
    let Some(chunk) = body.data().await.transpose().map_err(Error::other)? else { return Ok(None) };
    body.flow_control().release_capacity(chunk.len()).map_err(Error::other)?;
    Ok(Some(chunk))
}
