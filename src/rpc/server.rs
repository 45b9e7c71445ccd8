//! The RPC server's side of a connection between nodes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::endpoint::{Endpoint, host};
use super::frame::{Frame, PAYLOAD_BYTES_MAX};
use super::handshake::{self, Callers, HANDSHAKE_TIMEOUT, HandshakeError, PeerHello};
use super::last_contact::ContactRecorder;
use super::link::{FrameReader, FrameSource, InFlightBytes, Link, LinkError, Permit};
use crate::domain::NodeId;
use crate::tls::{MutualTls, PeerCertificate};

/// An accepted connection: the caller and its requests, in order.
///
/// Dropping it stops reading. Requests that were taken from it can still be answered; then the connection closes.
#[derive(Debug)]
pub struct Connection {
    caller: Caller,
    requests: mpsc::UnboundedReceiver<Request>,
}

/// The other end of the connection.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) hello: PeerHello,
    pub(super) address: SocketAddr,
    pub(super) certificate: Option<PeerCertificate>,
}

impl Connection {
    /// Does the handshake, within [`HANDSHAKE_TIMEOUT`]. The owner of the listener limits how many run at once and how often
    /// failures are logged, since anyone can try a thousand times a second. `member_address` returns the address of a
    /// member, as far as this node knows.
    ///
    /// # Errors
    /// The caller was refused, gave up, or isn't a peer. The socket is closed.
    pub async fn accept(
        local: &Endpoint,
        stream: TcpStream,
        member_address: impl Fn(NodeId) -> Option<String>,
    ) -> Result<Self, HandshakeError> {
        Self::accept_from(Callers::All, local, stream, member_address).await
    }

    /// As [`Self::accept`], but responds only to these callers.
    pub(crate) async fn accept_from(
        callers: Callers,
        local: &Endpoint,
        stream: TcpStream,
        member_address: impl Fn(NodeId) -> Option<String>,
    ) -> Result<Self, HandshakeError> {
        stream.set_nodelay(true)?;
        let address = stream.peer_addr()?;

        let Some(tls) = &local.tls else {
            let (hello, link) = handshake::accept(Box::new(stream), local, callers, |_| true).await?;
            return Ok(Self::open(local, Caller { hello, address, certificate: None }, link));
        };

        // The future is boxed, so that its large TLS state takes no memory in connections without TLS.
        Box::pin(Self::accept_tls(callers, local, tls, stream, address, member_address)).await
    }

    async fn accept_tls(
        callers: Callers,
        local: &Endpoint,
        tls: &MutualTls,
        stream: TcpStream,
        address: SocketAddr,
        member_address: impl Fn(NodeId) -> Option<String>,
    ) -> Result<Self, HandshakeError> {
        let (stream, certificate) = match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
            Ok(Ok(accepted)) => accepted,
            Ok(Err((error, mut stream))) => {
                handshake::lingering_close(&mut stream).await;
                return Err(HandshakeError::Tls(error));
            }
            Err(_) => return Err(HandshakeError::Timeout),
        };

        let certificate_matches = |node| member_address(node).is_none_or(|address| certificate.is_for(host(&address)));
        let (hello, link) = handshake::accept(Box::new(stream), local, callers, certificate_matches).await?;
        Ok(Self::open(local, Caller { hello, address, certificate: Some(certificate) }, link))
    }

    pub(super) fn open(local: &Endpoint, caller: Caller, link: Link) -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        let Caller { hello, address, .. } = caller;
        let stop = local.stop.clone();
        let broken_connections = Arc::clone(&local.broken_connections);
        let verified_node = if hello.certificate_matches { hello.from } else { None };
        let last_contact = local.last_contact.recorder(verified_node);

        local.tasks.spawn(async move {
            let ended = stop.run_until_cancelled(exchange(link, last_contact, sender)).await;
            let channel = hello.channel;
            match ended {
                None | Some(Ok(()) | Err(LinkError::Closed | LinkError::Io(_))) => {
                    debug!(peer = %address, ?channel, ?ended, "connection closed");
                }
                Some(Err(error)) => {
                    broken_connections.fetch_add(1, Ordering::Relaxed);
                    debug!(peer = %address, ?channel, error = &error as &dyn std::error::Error, "closed a broken connection");
                }
            }
        });
        Self { caller, requests }
    }

    pub(crate) fn hello(&self) -> &PeerHello {
        &self.caller.hello
    }

    /// Whether the caller's certificate, if it has one, allows it to announce this peer address as its own.
    pub(crate) fn may_advertise(&self, address: &str) -> bool {
        self.caller.certificate.as_ref().is_none_or(|certificate| certificate.is_for(host(address)))
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.caller.address
    }

    /// The next request, in the order in which they were sent. `None` once the connection has ended and every request was
    /// taken. Nothing is lost if the future is dropped.
    pub async fn next_request(&mut self) -> Option<Request> {
        self.requests.recv().await
    }
}

#[derive(Debug)]
pub struct Request {
    pub kind: u8,
    pub payload: Bytes,
    /// When the caller stops waiting.
    pub deadline: Instant,
    pub replier: Replier,
}

/// Responds to one request, from any task and in any order. If it is dropped without a response, the caller learns at
/// once that there will be none.
#[derive(Debug)]
pub struct Replier {
    id: u64,
    /// Counts the request as in flight. `None` once the request is answered.
    permit: Option<Permit>,
    /// This queue is bounded in practice, because it holds at most one response per request in flight.
    responses: mpsc::UnboundedSender<Response>,
}

#[derive(Debug)]
struct Response {
    frame: Frame,
    /// Held until the writer takes the response, so that responses can't pile up if the caller doesn't read them.
    permit: Permit,
}

/// The response is larger than [`PAYLOAD_BYTES_MAX`]. The caller was told that it will get no response.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("a response of {bytes} bytes exceeds the limit of {PAYLOAD_BYTES_MAX}")]
pub struct ResponseTooLarge {
    pub bytes: usize,
}

impl Replier {
    /// Sends the response, unless the connection has ended.
    ///
    /// # Errors
    /// The response is too large.
    pub fn respond(mut self, payload: Bytes) -> Result<(), ResponseTooLarge> {
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(ResponseTooLarge { bytes: payload.len() });
        }
        self.send(Frame::Response { id: self.id, payload });
        Ok(())
    }

    fn send(&mut self, frame: Frame) {
        if let Some(permit) = self.permit.take() {
            // Sending fails only if the connection has ended. The calling node notices that by itself.
            let _ = self.responses.send(Response { frame, permit });
        }
    }
}

impl Drop for Replier {
    fn drop(&mut self) {
        self.send(Frame::RequestDropped { id: self.id });
    }
}

/// Receives requests and sends responses until the connection ends.
async fn exchange(
    link: Link,
    last_contact: ContactRecorder,
    requests: mpsc::UnboundedSender<Request>,
) -> Result<(), LinkError> {
    let (sender, responses) = mpsc::unbounded_channel();
    let (reader, writer) = link.split(last_contact);
    let receiving = receive(reader, requests, sender);
    let mut sending = std::pin::pin!(writer.run(Responses(responses)));

    tokio::select! {
        received = receiving => received?,
        ended = &mut sending => return ended,
    }
    sending.await
}

/// Reads requests from the connection, and passes them to `requests` until its receiver is dropped.
async fn receive(
    mut reader: FrameReader,
    requests: mpsc::UnboundedSender<Request>,
    responses: mpsc::UnboundedSender<Response>,
) -> Result<(), LinkError> {
    let in_flight = InFlightBytes::new();
    loop {
        let frame = tokio::select! {
            frame = reader.next() => frame?,
            () = requests.closed() => return Ok(()),
        };

        match frame {
            Frame::Request { id, kind, timeout_ms, payload } => {
                let deadline = Instant::now() + Duration::from_millis(timeout_ms.into());
                let permit = Some(in_flight.acquire(payload.len()).await);
                reader.restart_timeout();
                let replier = Replier { id, permit, responses: responses.clone() };
                if requests.send(Request { kind, payload, deadline, replier }).is_err() {
                    return Ok(());
                }
            }
            Frame::Heartbeat => {}
            Frame::Response { .. } | Frame::RequestDropped { .. } => return Err(LinkError::Unexpected),
        }
    }
}

struct Responses(mpsc::UnboundedReceiver<Response>);

impl FrameSource for Responses {
    async fn take(&mut self, frames: &mut Vec<Frame>, bytes_max: usize) -> bool {
        let Some(mut response) = self.0.recv().await else {
            return false;
        };

        let mut bytes = 0;
        loop {
            bytes += response.frame.len_bytes();
            frames.push(response.frame);
            drop(response.permit);
            if bytes >= bytes_max {
                return true;
            }
            match self.0.try_recv() {
                Ok(next) => response = next,
                Err(_) => return true,
            }
        }
    }
}
