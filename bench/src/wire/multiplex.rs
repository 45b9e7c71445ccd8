//! An HTTP/2 connection that many clients share, unless the client is [a single device](Client::on_device).

use std::io::{Error, Result};
use std::net::SocketAddr;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use http::{Request, Response};
use tokio::net::TcpSocket;
use tokio::sync::Mutex;

use super::{Client, http2};

/// Sends requests to one server. The first one opens the connection, and so does the first after it has ended.
#[derive(Debug)]
pub(crate) struct Multiplexer {
    client: Client,
    server: SocketAddr,
    connection: Mutex<Option<SendRequest<Bytes>>>,
}

impl Multiplexer {
    /// Concurrent requests that every server takes: `repl` allows 256, and Go 250.
    pub(crate) const REQUESTS_MAX: usize = 240;

    /// `client` must be one for HTTP/2.
    pub(super) fn new(client: &Client, server: SocketAddr) -> Self {
        Self { client: client.clone(), server, connection: Mutex::new(None) }
    }

    /// Returns once the head of the response has arrived.
    pub(super) async fn send(&self, request: Request<Bytes>) -> Result<Response<RecvStream>> {
        let mut sender = self.sender().await?;
        let body = request.body().clone();
        let (response, mut stream) = sender.send_request(request.map(drop), body.is_empty()).map_err(Error::other)?;
        if !body.is_empty() {
            stream.send_data(body, true).map_err(Error::other)?;
        }
        response.await.map_err(Error::other)
    }

    async fn sender(&self) -> Result<SendRequest<Bytes>> {
        // A connection that isn't kept closes at the end of its request.
        if self.client.device_address.is_some() {
            return Box::pin(self.connect()).await;
        }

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
        let local = TcpSocket::new_v4()?;
        if let Some(address) = self.client.device_address {
            local.bind(SocketAddr::new(address, 0))?;
        }
        let tcp = local.connect(self.server).await?;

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
