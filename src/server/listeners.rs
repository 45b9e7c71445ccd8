//! The TCP ports of a node.

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use rustix::io::Errno;
use tokio::net::{TcpListener, TcpSocket};
use tracing::info;

use super::RunError;
use crate::config::Config;
use crate::platform::dual_stack_socket;

/// Connections that wait to be accepted, limited by the kernel to `net.core.somaxconn`. When a node dies, its subscribers
/// reconnect to the others all at once, and those that don't fit into the queue retry after 1, 3, 7 … seconds.
const BACKLOG: u32 = u16::MAX as u32;

/// Identifies one of a node's ports in error messages. `Display` names the flag that sets the port, since an operator
/// who relies on the default may not know that flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Listener {
    Clients,
    Peers,
    Monitors,
}

impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Clients => "clients (--listen)",
            Self::Peers => "other nodes (--peer-listen, by default the port after --listen)",
            Self::Monitors => "monitors (--metrics-listen)",
        })
    }
}

/// The bound TCP listeners of a node.
pub(super) struct Listeners {
    pub(super) clients: TcpListener,
    pub(super) peers: TcpListener,
    pub(super) monitors: Option<TcpListener>,
    /// The address of `clients`.
    pub(super) listen: SocketAddr,
    /// The address of `peers`.
    pub(super) peer_listen: SocketAddr,
}

impl Listeners {
    pub(super) fn bind(config: &Config) -> Result<Self, RunError> {
        let (clients, listen) = bind(config.listen, Listener::Clients)?;
        let (peers, peer_listen) = bind(config.peer_listen_address(), Listener::Peers)?;

        let monitors = config.metrics_listen.map(|address| bind(address, Listener::Monitors));
        let (monitors, metrics_listen) = monitors.transpose()?.unzip();
        if let Some(bound) = metrics_listen {
            info!("metrics are at http://{bound}/metrics, without a token");
        }

        Ok(Self { clients, peers, monitors, listen, peer_listen })
    }
}

fn bind(address: SocketAddr, listener: Listener) -> Result<(TcpListener, SocketAddr), RunError> {
    let error = |source| RunError::Listen { address, listener, source };
    let socket = listen(address).map_err(error)?;
    let bound = socket.local_addr().map_err(error)?;
    Ok((socket, bound))
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match if address.is_ipv6() { dual_stack_socket() } else { TcpSocket::new_v4() } {
        // `[::]` means every address of the machine, also if its kernel has no IPv6.
        Err(error)
            if address.ip() == Ipv6Addr::UNSPECIFIED && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) =>
        {
            return listen((Ipv4Addr::UNSPECIFIED, address.port()).into());
        }
        socket => socket?,
    };

    // With `SO_REUSEADDR`, a restarted node can bind the port while the previous process's connections are still in
    // `TIME_WAIT`.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
