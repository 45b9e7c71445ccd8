//! Opens a connection to another node, also while DNS is slow or down.
//!
//! If the lookup of a peer's name is slow or fails, a member tries the address that the name last had. That address may
//! have a new owner. The member therefore uses it only if it still leads to the expected node of the same cluster, and
//! otherwise waits for DNS. A node that has no cluster yet can't check that, and always waits.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::call_error::ConnectError;
use super::endpoint::{Channel, Endpoint, Target, host};
use super::handshake::{self, HANDSHAKE_TIMEOUT, HandshakeError};
use super::link::{Link, Socket};
use crate::dns;

/// Timeout of a TCP connect to all addresses of a name, not counting the DNS lookup. A round trip between nodes takes
/// milliseconds; a machine that needs longer is probably off, and the caller has other nodes to ask.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a connection attempt runs alone before the name's next address is tried too. This is the minimum that RFC 8305
/// recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// Connects to `target`, and performs the handshake.
pub(super) async fn dial(local: &Endpoint, target: &Target) -> Result<Link, ConnectError> {
    let lookup = dns::look_up(&target.address);
    if local.cluster.is_some()
        && lookup.prompt_addresses().await.is_err()
        && let Some(addresses) = dns::last_addresses(&target.address)
    {
        match Box::pin(dial_last_addresses(local, target, &addresses)).await {
            // Someone else answers there. That says nothing about the peer, so it is not reported.
            Err(ConnectError::Handshake(error)) if error.is_mismatch() => {}
            // Any other error is reported at once, so that slow DNS doesn't hide a dead peer. If the peer has moved, a
            // later attempt gets its new address from this lookup.
            result => return result,
        }
    }

    let addresses = lookup.addresses().await.map_err(|error| ConnectError::Socket(error.into()))?;
    shake_hands(connect(&addresses).await?, local, target).await
}

/// Connects to addresses that DNS hasn't confirmed.
async fn dial_last_addresses(
    local: &Endpoint,
    target: &Target,
    addresses: &[SocketAddr],
) -> Result<Link, ConnectError> {
    // A single node rejects writes if another cluster calls it as one of its members. So a first handshake, which names
    // neither the caller nor the callee, checks only that the callee belongs to this cluster.
    let probe = connect(addresses).await?;
    let address = probe.peer_addr().map_err(ConnectError::Socket)?;
    let anonymous = Endpoint { node: None, ..local.clone() };
    shake_hands(probe, &anonymous, &Target::new(target.address.clone(), None, Channel::Status)).await?;

    shake_hands(connect(&[address]).await?, local, target).await
}

async fn connect(addresses: &[SocketAddr]) -> Result<TcpStream, ConnectError> {
    let stream = timeout(CONNECT_TIMEOUT, connect_to_any(addresses))
        .await
        .map_err(|_| ConnectError::Timeout)?
        .map_err(ConnectError::Socket)?;
    // Nagle's algorithm would only add latency, since the writer already batches frames.
    stream.set_nodelay(true).map_err(ConnectError::Socket)?;
    Ok(stream)
}

/// Tries the addresses in order, and returns the first connection that opens. The next attempt starts as soon as one has
/// failed, or after a delay, so a silent address doesn't hide the others ("Happy Eyeballs", RFC 8305).
async fn connect_to_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    // However many addresses there are, the last attempt gets half of the timeout.
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX);
    let delay = ATTEMPT_DELAY.min(CONNECT_TIMEOUT / 2 / count.max(1));

    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::new(io::ErrorKind::InvalidInput, "the name has no address");
    for address in addresses {
        attempts.push(TcpStream::connect(address));
        match timeout(delay, attempts.select_next_some()).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last_error = error,
            Err(Elapsed { .. }) => {}
        }
    }

    while let Some(result) = attempts.next().await {
        match result {
            Ok(stream) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Performs the handshakes of TLS and of the peer protocol. The certificate must match the target's host, whichever
/// address `stream` is connected to.
async fn shake_hands(stream: TcpStream, local: &Endpoint, target: &Target) -> Result<Link, ConnectError> {
    let socket: Socket = match &local.tls {
        None => Box::new(stream),
        Some(tls) => {
            let connecting = timeout(HANDSHAKE_TIMEOUT, Box::pin(tls.connect(stream, host(&target.address)))).await;
            Box::new(connecting.unwrap_or(Err(io::ErrorKind::TimedOut.into())).map_err(HandshakeError::Tls)?)
        }
    };
    Ok(handshake::initiate(socket, local, target.channel, target.node).await?)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    fn bound_socket() -> (TcpSocket, SocketAddr) {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let address = socket.local_addr().expect("an address");
        (socket, address)
    }

    /// An address at which packets vanish, as at a firewall: Linux drops those for a listener whose backlog is full.
    async fn silent_address() -> (SocketAddr, (TcpListener, TcpStream)) {
        let (socket, address) = bound_socket();
        let listener = socket.listen(0).expect("listening");
        (address, (listener, TcpStream::connect(address).await.expect("the backlog holds one connection")))
    }

    #[tokio::test]
    async fn a_reachable_address_is_used_wherever_it_stands_among_silent_and_closed_ones() {
        let (silent, _full_listener) = silent_address().await;
        let (_not_listening, closed) = bound_socket();
        let (socket, open) = bound_socket();
        let _listener = socket.listen(16).expect("listening");

        let many_silent = [vec![silent; 20], vec![open]].concat();
        for addresses in [&[silent, open][..], &[open, silent], &[closed, silent, closed, open], &many_silent] {
            let stream = connect(addresses).await.expect("a connection");
            assert_eq!(stream.peer_addr().expect("connected"), open);
        }
    }

    #[tokio::test]
    async fn a_peer_counts_as_refusing_only_if_all_its_addresses_refuse() {
        let (silent, _full_listener) = silent_address().await;
        let (_not_listening, closed) = bound_socket();

        let refused = connect(&[closed, closed]).await;
        assert!(
            matches!(refused, Err(ConnectError::Socket(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
        );
        assert!(matches!(connect(&[silent, closed]).await, Err(ConnectError::Timeout)));
    }
}
