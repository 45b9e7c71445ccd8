//! The handshake: both sides say who they are, and prove that they know the cluster secret.
//!
//! ```text
//! caller                                         callee
//!   hello: channel, cluster, from, to, nonce  →
//!                                             ←  challenge: nonce, or a refusal
//!   proof                                     →
//!                                             ←  finished: outcome, proof
//! ```
//!
//! Nodes that have a secret but no certificates encrypt everything after the challenge: the hello offers that, and the
//! challenge agrees. Either side refuses the other if it doesn't. The *callee* is the TLS client, and the caller has a
//! [`ThrowawayKey`]. The flights of TLS thus travel with the last three messages, and add no round trip to a failover. No
//! TLS key depends on the secret, so a secret that leaks doesn't decrypt recorded traffic.
//!
//! A proof is the HMAC of a label, the hello, the challenge and that key, so it is valid only for this connection, this
//! direction and exactly these claims. The secret itself is never sent. The caller proves first, so an unauthenticated caller
//! learns only whether there is a secret, not even the cluster's id. The callee's proof covers what it says *after*
//! the caller's proof (another cluster, another node). A man in the middle could forge earlier refusals, but could just as
//! well cut the connection.
//!
//! Without a secret the messages are the same, with a well-known key.

use std::future::pending;
use std::io;
use std::time::Duration;

use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;
use uuid::Uuid;

use super::endpoint::{Channel, Endpoint};
use super::hello::{Challenge, Finished, HandshakeOutcome, Hello, MAGIC, PREFIX_BYTES, VERSION};
use super::last_contact::Sighting;
use super::link::{Link, Socket};
use super::refusal::Refusal;
use super::transcript::{Side, Transcript};
use crate::domain::NodeId;
use crate::tls::{self, ThrowawayKey};

/// Timeout of a handshake. It takes two round trips and a key exchange; the rest is for a busy machine.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a handshake failed.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum HandshakeError {
    #[error("refused")]
    Refused(#[source] Refusal),
    #[error("the other side does not speak the peer protocol: is this the peer address of a node?")]
    Foreign,
    /// The callee accepted the caller without knowing the secret: it only pretends to be a node.
    #[error("the called node could not prove that it knows the cluster secret")]
    Impostor,
    /// The other side uses TLS, but this node doesn't.
    #[error("the other side speaks TLS, and this node does not: give every node --peer-tls-cert, or none")]
    TlsExpected,
    /// One side doesn't trust the other's certificate, or doesn't use TLS.
    #[error("no TLS connection with the other side: both need a certificate from the same CA (--peer-tls-ca)")]
    Tls(#[source] io::Error),
    /// TLS failed between nodes that have no certificates, so no setting is at fault.
    #[error("the encrypted handshake was altered on its way: check the proxies and firewalls between the nodes")]
    Altered(#[source] io::Error),
    /// The other side has a secret, but neither offers nor agrees to encrypt. `node` is its id, if that is known.
    #[error(
        "{} does not encrypt its links: upgrade that node to 0.10.0 or later",
        node.map_or("the other side".to_owned(), |node| format!("node {node}"))
    )]
    Unencrypted { node: Option<NodeId> },
    #[error("the other side did not finish the handshake within {} s", HANDSHAKE_TIMEOUT.as_secs())]
    Timeout,
    #[error("the connection failed during the handshake")]
    Io(#[source] io::Error),
}

impl HandshakeError {
    /// Whether the settings of the two sides don't match, so that retrying won't help.
    pub(crate) fn is_mismatch(&self) -> bool {
        !matches!(self, Self::Timeout | Self::Io(_))
    }
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        if tls::is_tls_error(&error) { Self::Tls(error) } else { Self::Io(error) }
    }
}

/// The caller's identity and channel, as established by the handshake. If the cluster has a secret, the caller has
/// proven that it knows the secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerHello {
    pub(crate) channel: Channel,
    /// The caller's cluster, which is the same as this node's. It can be `None` only on [`Channel::Join`].
    pub(crate) cluster: Option<Uuid>,
    /// The caller's id, if it has one yet.
    pub(crate) from: Option<NodeId>,
    /// Whether the caller's certificate, if nodes have them, matches the address of the member that it claims to be. If
    /// not, the caller may only announce its new address.
    pub(crate) certificate_matches: bool,
}

/// Which callers the callee responds to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Callers {
    All,
    /// Only callers on [`Channel::Join`] get a response. Other callers wait until the handshake times out, so they send
    /// no request, and don't mistake the callee for a running member.
    Joining,
}

/// Performs the caller's side of the handshake.
pub(super) async fn initiate(
    socket: Socket,
    local: &Endpoint,
    channel: Channel,
    to: Option<NodeId>,
) -> Result<Link, HandshakeError> {
    run(local, Box::pin(initiate_without_timeout(socket, local, channel, to))).await
}

/// Performs the callee's side of the handshake. `certificate_matches` checks the caller's certificate against a node's
/// address.
pub(super) async fn accept(
    socket: Socket,
    local: &Endpoint,
    callers: Callers,
    certificate_matches: impl Fn(NodeId) -> bool,
) -> Result<(PeerHello, Link), HandshakeError> {
    run(local, Box::pin(accept_without_timeout(socket, local, callers, certificate_matches))).await
}

/// Runs one side of a handshake within its timeout. `side` should be boxed, since the state of TLS makes it large.
async fn run<T>(local: &Endpoint, side: impl Future<Output = Result<T, HandshakeError>>) -> Result<T, HandshakeError> {
    match timeout(HANDSHAKE_TIMEOUT, side).await {
        Ok(Err(HandshakeError::Tls(error))) if local.wants_encryption() => Err(HandshakeError::Altered(error)),
        Ok(result) => result,
        Err(_) => Err(HandshakeError::Timeout),
    }
}

async fn initiate_without_timeout(
    mut socket: Socket,
    local: &Endpoint,
    channel: Channel,
    to: Option<NodeId>,
) -> Result<Link, HandshakeError> {
    let hello = Hello::new(local, channel, to).encode();
    send(&mut socket, &hello).await?;

    let callee_version = version(read(&mut socket).await?)?;
    if callee_version != VERSION {
        return Err(HandshakeError::Refused(Refusal::Version { called: callee_version }));
    }
    let challenge = Challenge::decode(&read(&mut socket).await?).ok_or(HandshakeError::Foreign)?;
    challenge.outcome.map_err(HandshakeError::Refused)?;

    let mut transcript = Transcript::new(local, &hello, &challenge);
    if local.wants_encryption() {
        // This comes before the proof, which must never travel in clear text between such nodes.
        if !challenge.agrees_to_encrypt() {
            return Err(HandshakeError::Unencrypted { node: to });
        }

        let key = ThrowawayKey::generate();
        transcript.bind_to_tls_key(key.public());
        socket = Box::new(key.accept(socket, &transcript.caller_proof()).await?);
    } else {
        send(&mut socket, &transcript.caller_proof()).await?;
    }

    let finished = Finished::decode(&read(&mut socket).await?).ok_or(HandshakeError::Foreign)?;
    // Verify the callee's proof, unless it reports that the secrets differ. In that case it can't have a valid proof.
    if finished.outcome != Err(Refusal::SecretMismatch) && !transcript.verify_callee(&finished) {
        return Err(HandshakeError::Impostor);
    }
    finished.outcome.map_err(HandshakeError::Refused)?;

    Ok(transcript.into_link(socket, Side::Caller))
}

async fn accept_without_timeout(
    mut socket: Socket,
    local: &Endpoint,
    callers: Callers,
    certificate_matches: impl Fn(NodeId) -> bool,
) -> Result<(PeerHello, Link), HandshakeError> {
    let prefix = read(&mut socket).await?;
    if HTTP_METHODS.iter().any(|method| prefix.starts_with(method)) {
        send_and_close(&mut socket, HTTP_RESPONSE.as_bytes()).await;
        return Err(HandshakeError::Foreign);
    }
    if version(prefix)? != VERSION {
        let refusal = Refusal::Version { called: VERSION };
        return Err(refuse(&mut socket, &Challenge::new(Err(refusal)).encode(), refusal).await);
    }

    let rest: [u8; Hello::REST_BYTES] = read(&mut socket).await?;
    let hello = Hello::decode(&rest);
    let channel = match check_hello(local, &hello) {
        Ok(channel) => channel,
        Err(refusal) => return Err(refuse(&mut socket, &Challenge::new(Err(refusal)).encode(), refusal).await),
    };

    let encrypts = local.wants_encryption();
    if encrypts && !hello.offers_encryption {
        // Such a caller can decode no newer refusal, and explains this one as "upgrade the older one".
        let refusal = Refusal::Version { called: VERSION };
        send_and_close(&mut socket, &Challenge::new(Err(refusal)).encode()).await;
        return Err(HandshakeError::Unencrypted { node: hello.from });
    }

    if callers == Callers::Joining && channel != Channel::Join {
        return pending().await;
    }

    let challenge = if encrypts { Challenge::agreeing_to_encrypt() } else { Challenge::new(Ok(())) };
    send(&mut socket, &challenge.encode()).await?;

    let mut transcript = Transcript::new(local, &[prefix.as_slice(), &rest].concat(), &challenge);
    if encrypts {
        let (encrypted, key) = ThrowawayKey::connect(socket).await?;
        transcript.bind_to_tls_key(&key);
        socket = Box::new(encrypted);
    }

    let certificate_matches = hello.from.is_none_or(certificate_matches);
    let finished = if transcript.verify_caller(&read(&mut socket).await?) {
        transcript.finished(check_caller(local, channel, &hello, certificate_matches))
    } else {
        // Send no proof: the caller could use it to brute-force the secret offline.
        Finished { outcome: Err(Refusal::SecretMismatch), proof: [0; 32] }
    };

    if let Err(refusal) = finished.outcome {
        // A caller from another cluster that asks for a specific node id believes that this node is one of its members.
        // Record that as evidence of a second cluster.
        if matches!(refusal, Refusal::ForeignCluster { .. })
            && hello.to.is_some()
            && let Some(cluster) = hello.cluster
            && let Some(caller) = hello.from
        {
            local.last_contact.record_sighting(Sighting::Call(caller), cluster);
        }
        return Err(refuse(&mut socket, &finished.encode(), refusal).await);
    }

    send(&mut socket, &finished.encode()).await?;
    let caller = PeerHello { channel, cluster: hello.cluster, from: hello.from, certificate_matches };
    Ok((caller, transcript.into_link(socket, Side::Callee)))
}

/// The checks before authentication. Their refusals reveal nothing confidential.
fn check_hello(local: &Endpoint, hello: &Hello) -> Result<Channel, Refusal> {
    match (hello.secret, local.secret.is_some()) {
        (false, true) => Err(Refusal::SecretMissing),
        (true, false) => Err(Refusal::SecretUnexpected),
        (false, false) | (true, true) => Channel::from_code(hello.channel).ok_or(Refusal::UnknownChannel),
    }
}

/// Checks that an authenticated caller has reached the cluster and the node that it expects, and that its certificate
/// matches the node that it claims to be.
fn check_caller(local: &Endpoint, channel: Channel, hello: &Hello, certificate_matches: bool) -> HandshakeOutcome {
    match hello.cluster {
        None if channel != Channel::Join => return Err(Refusal::NotMember),
        Some(_) if hello.cluster != local.cluster => return Err(Refusal::ForeignCluster { actual: local.cluster }),
        None | Some(_) => {}
    }
    if hello.to.is_some() && hello.to != local.node {
        return Err(Refusal::WrongNode { actual: local.node });
    }

    // The status channel is exempt, because a node uses it to announce a new address.
    if !certificate_matches && channel != Channel::Status {
        return Err(Refusal::Certificate);
    }
    Ok(())
}

/// Sends the refusal and lets the caller read it.
async fn refuse(socket: &mut Socket, message: &[u8], refusal: Refusal) -> HandshakeError {
    send_and_close(socket, message).await;
    HandshakeError::Refused(refusal)
}

async fn send_and_close(socket: &mut Socket, message: &[u8]) {
    if send(socket, message).await.is_ok() {
        lingering_close(socket).await;
    }
}

/// Waits until the caller has closed the connection. Closing it first could reset it, and a reset discards what the caller
/// hasn't read yet: why it was refused.
pub(super) async fn lingering_close(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let closed = async {
        stream.shutdown().await?;
        let mut unread = (&mut *stream).take(4096);
        tokio::io::copy(&mut unread, &mut tokio::io::sink()).await
    };
    let _ = timeout(CLOSE_TIMEOUT, closed).await;
}

/// How long a refused caller may take to close the connection. This is well below [`HANDSHAKE_TIMEOUT`], or else the
/// handshake would report a timeout instead of the reason for the refusal.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How the requests of an HTTP/1 client begin, cut to [`PREFIX_BYTES`].
const HTTP_METHODS: [&[u8]; 7] = [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"PATCH", b"DELET", b"OPTIO"];

/// The response to an HTTP client. It names no address, since the caller is not authenticated. Its status makes a
/// client try its other URLs.
const HTTP_RESPONSE: &str = "HTTP/1.1 503 Service Unavailable\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n\
    This is repl's port for other nodes (--peer-listen). Clients use the port of --listen, by default one lower.\n";

/// The first byte of a TLS alert record (RFC 8446, section 5.1). In all records, the major version 3 follows it.
const TLS_ALERT: u8 = 21;
/// The first byte of a TLS handshake record.
const TLS_HANDSHAKE: u8 = 22;

/// The version that the other side speaks.
fn version(prefix: [u8; PREFIX_BYTES]) -> Result<u8, HandshakeError> {
    let [magic @ .., version] = prefix;
    match magic {
        MAGIC => Ok(version),
        [TLS_ALERT | TLS_HANDSHAKE, 3, ..] => Err(HandshakeError::TlsExpected),
        _ => Err(HandshakeError::Foreign),
    }
}

async fn read<const N: usize>(socket: &mut Socket) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    socket.read_exact(&mut bytes).await?;
    Ok(bytes)
}

async fn send(socket: &mut Socket, message: &[u8]) -> io::Result<()> {
    socket.write_all(message).await?;
    socket.flush().await
}
