//! What a running server reports to the program that started it.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::Serialize;

use crate::domain::NodeId;

/// A lifecycle event of a server, or its periodic status.
#[derive(Debug)]
#[non_exhaustive]
pub enum ServerEvent<'a> {
    /// The node is ready. Sent once.
    Serves(&'a StartupReport),
    /// The status in one line. Sent every second, changed or not, which also shows that the process is not stuck.
    Condition(String),
    /// The node begins to shut down.
    Stops,
}

/// Addresses and ids of a node that is ready: printed for people, and written to `--ready-file` for programs.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct StartupReport {
    pub version: String,
    pub pid: u32,
    pub cluster: String,
    pub node: NodeId,
    /// The bound address for clients.
    pub listen: SocketAddr,
    /// The URL advertised to clients.
    pub url: String,
    /// The bound address for other nodes.
    pub peer_listen: SocketAddr,
    /// The `host:port` advertised to other nodes, which they can `--join`.
    pub peer: String,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    pub serves_tls: bool,
    /// Whether clients must authenticate.
    pub asks_for_tokens: bool,
    /// Whether the node has only the keys of a Mercure hub, so that no token opens the rest of the API.
    #[serde(skip)]
    pub(crate) serves_only_hub: bool,
}
