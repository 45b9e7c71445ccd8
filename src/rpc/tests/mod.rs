//! Tests of the RPC client and server, and their shared helpers. Some tests use real TCP sockets. Others use in-memory
//! pipes, so that Tokio's paused clock can skip the timeouts.

mod calls;
mod encryption;
mod fuzz;
mod handshake;
mod liveness;
mod tls;

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::DuplexStream;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;
use uuid::Uuid;

use super::frame::{Frame, FrameError, PAYLOAD_BYTES_MAX};
use super::handshake::HANDSHAKE_TIMEOUT;
use super::link::{
    HEARTBEAT_INTERVAL, IDLE_TIMEOUT, IN_FLIGHT_BYTES_MAX, IN_FLIGHT_BYTES_MIN, Link, LinkError, WRITE_TIMEOUT,
};
use super::server::{Caller, ResponseTooLarge};
use super::*;
use crate::domain::NodeId;

const CLUSTER: Uuid = Uuid::from_u128(0x1234);
const SECRET: &str = "correct horse battery staple";

/// A timeout that no passing test reaches.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout of calls that should expire after they were sent: longer than any scheduling stall on a busy machine.
const SHORT_TIMEOUT: Duration = Duration::from_secs(4);

/// A node's endpoint. In these tests, node 1 calls node 2.
fn node(number: u64, secret: Option<&str>) -> Endpoint {
    Endpoint {
        cluster: Some(CLUSTER),
        node: Some(NodeId::new(number)),
        secret: secret.map(|secret| Secret::new(secret.as_bytes()).expect("long enough")),
        ..Endpoint::default()
    }
}

fn target(address: &str) -> Target {
    Target::new(address.to_owned(), Some(NodeId::new(2)), Channel::Append)
}

/// Node 1's connection to a listener at `address`.
fn peer(address: &str, secret: Option<&str>) -> Peer {
    Peer::new(node(1, secret), target(address))
}

async fn with_timeout<F: Future>(future: F) -> F::Output {
    timeout(TEST_TIMEOUT, future).await.expect("within a minute")
}

type Accepted = Result<Connection, HandshakeError>;

/// A listener on a free port, and the connections that it accepts.
async fn listen(local: Endpoint) -> (String, mpsc::UnboundedReceiver<Accepted>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound").to_string();
    let (sender, receiver) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let local = local.clone();
            let sender = sender.clone();
            // Only node 1 has a registered address to check its certificate against. Other callers count as new nodes.
            let address = |node: NodeId| (node.get() == 1).then(|| "127.0.0.1:7376".to_owned());
            tokio::spawn(async move { sender.send(Connection::accept(&local, stream, address).await) });
        }
    });
    (address, receiver)
}

async fn accepted(connections: &mut mpsc::UnboundedReceiver<Accepted>) -> Connection {
    with_timeout(connections.recv()).await.expect("listening").expect("admitted")
}

async fn request(connection: &mut Connection) -> Request {
    with_timeout(connection.next_request()).await.expect("a request")
}

/// A listener that answers every request with its own payload.
async fn echo(local: Endpoint) -> String {
    let (address, mut connections) = listen(local).await;
    tokio::spawn(async move {
        while let Some(connection) = connections.recv().await {
            let Ok(mut connection) = connection else { continue };
            tokio::spawn(async move {
                while let Some(request) = connection.next_request().await {
                    request.replier.respond(request.payload).expect("as small as the request");
                }
            });
        }
    });
    address
}

impl Caller {
    /// A caller with a dummy address and no certificate, for connections over an in-memory pipe.
    fn of(hello: PeerHello) -> Self {
        Self { hello, address: ([127, 0, 0, 1], 1).into(), certificate: None }
    }
}

impl Link {
    /// A link over an in-memory pipe, without a handshake.
    fn over(pipe: DuplexStream) -> Self {
        Self { socket: Box::new(pipe), sending: None, receiving: None }
    }
}

fn payload(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// The bytes of frames, without authentication tags.
fn encoded(frames: &[Frame]) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    frames.iter().for_each(|frame| frame.encode(None, &mut bytes));
    bytes.to_vec()
}
