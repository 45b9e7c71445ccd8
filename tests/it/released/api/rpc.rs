//! `repl::rpc` as released in 64f7c26. This file never changes: see [`super`].

use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use repl::domain::NodeId;
use repl::rpc::{
    AnswerTooLarge, CONNECT_MAX, CONNECT_TIMEOUT, CallError, Channel, ConnectError, Connection, Endpoint, FrameError,
    HANDSHAKE_MAX, HANDSHAKE_TIMEOUT, HEARTBEAT_INTERVAL, HandshakeError, IDLE_TIMEOUT, IN_FLIGHT_BYTES_MAX,
    IN_FLIGHT_BYTES_MIN, Lane, LastContact, LinkError, NotSent, PAYLOAD_BYTES_MAX, PULSE, Peer, PeerHello, Pending,
    Refusal, Replier, Request, ResponseTooLarge, SILENCE_MAX, STALL_MAX, Secret, SecretError, Target, Unanswered,
    WRITE_TIMEOUT,
};
use repl::tls::MutualTls;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use uuid::Uuid;

const _: Duration = CONNECT_MAX;
const _: Duration = CONNECT_TIMEOUT;
const _: Duration = HANDSHAKE_MAX;
const _: Duration = HANDSHAKE_TIMEOUT;
const _: Duration = HEARTBEAT_INTERVAL;
const _: Duration = IDLE_TIMEOUT;
const _: usize = IN_FLIGHT_BYTES_MAX;
const _: usize = IN_FLIGHT_BYTES_MIN;
const _: usize = PAYLOAD_BYTES_MAX;
const _: Duration = PULSE;
const _: Duration = SILENCE_MAX;
const _: Duration = STALL_MAX;
const _: Duration = WRITE_TIMEOUT;

variants! { CallError { NotSent(NotSent), Refused(Refusal), Unanswered(Unanswered), TooLarge { bytes: usize } } }
implements! { CallError: Send + Sync + Error + Clone + From<Arc<ConnectError>> }

variants! { Channel { Append, Control, Snapshot, Forward, Status, Join } }
implements! { Channel: Send + Sync + Debug + Copy + Eq + Hash }

variants! { ConnectError { Socket(io::Error), Timeout, Handshake(HandshakeError) } }
implements! { ConnectError: Send + Sync + Error + From<HandshakeError> }

implements! { Connection: Send + Sync + Debug }
const _: fn(&Connection) -> &PeerHello = Connection::hello;
const _: fn(&Connection, &str) -> bool = Connection::may_advertise;
const _: fn(&Connection) -> SocketAddr = Connection::address;
const _: fn(&Connection, &str) -> bool = Connection::may_be_at;
async fn connection_accept(
    local: &Endpoint,
    stream: TcpStream,
    member_address: impl Fn(NodeId) -> Option<String>,
) -> Result<Connection, HandshakeError> {
    Connection::accept(local, stream, member_address).await
}
fn connection_accept_is_send(
    local: &Endpoint,
    stream: TcpStream,
    member_address: impl Fn(NodeId) -> Option<String> + Send + Sync,
) -> impl Send {
    Connection::accept(local, stream, member_address)
}
fn connection_next_request(it: &mut Connection) -> impl Future<Output = Option<Request>> + Send {
    Connection::next_request(it)
}

fields! { Endpoint {
    cluster: Option<Uuid>, node: Option<NodeId>, secret: Option<Secret>, tls: Option<MutualTls>,
    given_up: Arc<AtomicU64>, last_contact: LastContact, tasks: TaskTracker, stop: CancellationToken,
} }
implements! { Endpoint: Send + Sync + Debug + Clone + Default }

variants! { FrameError { Mark(u8), Type(u8), TooLarge { bytes: u32 }, Tag } }
implements! { FrameError: Send + Sync + Error + Clone + Eq }

variants! { HandshakeError {
    Refused(Refusal), Foreign, Impostor, TlsExpected, Tls(io::Error), Timeout, Io(io::Error),
} }
implements! { HandshakeError: Send + Sync + Error + From<io::Error> }

implements! { LastContact: Send + Sync + Debug + Clone + Default }
const _: fn(&LastContact, NodeId) -> Option<Instant> = LastContact::last;
fn last_contact_retain(it: &LastContact, is_member: impl Fn(NodeId) -> bool) {
    LastContact::retain(it, is_member);
}

variants! { LinkError {
    Closed, Released, Silent, Stalled, Unresponsive, Frame(FrameError), Unexpected, Io(io::Error),
} }
implements! { LinkError: Send + Sync + Error + From<FrameError> + From<io::Error> }

variants! { NotSent { Connect(Arc<ConnectError>), Lost(Arc<LinkError>), Expired { waited: Duration } } }
implements! { NotSent: Send + Sync + Error + Clone }

implements! { Peer: Send + Sync + Debug + Clone }
const _: fn(Endpoint, Target) -> Peer = Peer::new;
const _: fn(&Peer) -> &Target = Peer::target;
fn peer_call(
    it: &Peer,
    kind: u8,
    payload: Bytes,
    time_limit: Duration,
) -> impl Future<Output = Result<Bytes, CallError>> + Send {
    Peer::call(it, kind, payload, time_limit)
}
fn peer_send(
    it: &Peer,
    kind: u8,
    payload: Bytes,
    time_limit: Duration,
) -> impl Future<Output = Result<Pending, CallError>> + Send {
    Peer::send(it, kind, payload, time_limit)
}

fields! { PeerHello { lane: Channel, cluster: Option<Uuid>, from: Option<NodeId>, is_at_home: bool } }
implements! { PeerHello: Send + Sync + Debug + Copy + Eq }
const _: fn(&PeerHello) -> Channel = PeerHello::channel;
const _: fn(&PeerHello) -> bool = PeerHello::certificate_matches;

implements! { Pending: Send + Sync + Debug }
fn pending_response(it: Pending) -> impl Future<Output = Result<Bytes, CallError>> + Send {
    Pending::response(it)
}
fn pending_response_with_rtt(it: Pending) -> impl Future<Output = Result<(Bytes, Duration), CallError>> + Send {
    Pending::response_with_rtt(it)
}
fn pending_answer(it: Pending) -> impl Future<Output = Result<Bytes, CallError>> + Send {
    Pending::answer(it)
}

variants! { Refusal {
    Version { called: u8 }, Lane, SecretMissing, SecretUnexpected, SecretMismatch,
    ForeignCluster { actual: Option<Uuid> }, NotMember, Certificate, WrongNode { actual: Option<NodeId> },
} }
implements! { Refusal: Send + Sync + Error + Copy + Eq }

implements! { Replier: Send + Sync + Debug }
const _: fn(Replier, Bytes) -> Result<(), ResponseTooLarge> = Replier::respond;
const _: fn(Replier, Bytes) -> Result<(), ResponseTooLarge> = Replier::answer;

fields! { Request { kind: u8, payload: Bytes, deadline: Instant, replier: Replier } }
implements! { Request: Send + Sync + Debug }

fields! { ResponseTooLarge { bytes: usize } }
implements! { ResponseTooLarge: Send + Sync + Error + Clone + Eq }

implements! { Secret: Send + Sync + Debug + Clone }
const _: usize = Secret::LEN_BYTES_MIN;
const _: usize = Secret::LEN_BYTES_MAX;
const _: fn(&[u8]) -> Result<Secret, SecretError> = Secret::new;
const _: fn(&Path) -> Result<Secret, SecretError> = Secret::from_file;

variants! { SecretError { Unreadable { path: PathBuf, source: io::Error }, TooShort { len_bytes: usize }, TooLong } }
implements! { SecretError: Send + Sync + Error }

fields! { Target { address: String, node: Option<NodeId>, lane: Channel } }
implements! { Target: Send + Sync + Debug + Clone + Eq }
const _: fn(String, Option<NodeId>, Channel) -> Target = Target::new;
const _: fn(&Target) -> Channel = Target::channel;

variants! { Unanswered { Lost(Arc<LinkError>), Expired { waited: Duration }, GivenUp } }
implements! { Unanswered: Send + Sync + Error + Clone }

same! { AnswerTooLarge = ResponseTooLarge }
same! { Lane = Channel }
