//! Why a server could not start, or had to stop.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use thiserror::Error;

use super::{KeysError, Listener, Remedy};
use crate::http::OriginError;
use crate::node::{Expelled, Fault, NodeError, StartError};
use crate::rpc::SecretError;
use crate::storage::{DataDir, DataDirError};
use crate::tls::TlsError;

/// Why a server could not start, or had to stop.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RunError {
    #[error("can't listen on {address} for {listener}{}", hint(source))]
    Listen {
        address: SocketAddr,
        listener: Listener,
        #[source]
        source: io::Error,
    },
    #[error("can't open the admin socket (--admin-socket) at {}{}", path.display(), socket_hint(source))]
    Admin {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error("can't set up TLS ({setting})")]
    Tls {
        setting: &'static str,
        #[source]
        source: TlsError,
    },
    #[error("can't use the token keys")]
    Keys(#[from] KeysError),
    #[error(transparent)]
    Origin(#[from] OriginError),
    /// A file of the outbox can't be used.
    #[error(transparent)]
    Outbox(Box<dyn Error + Send + Sync>),
    /// The secret of the webhook can't be used.
    #[error(transparent)]
    Webhook(Box<dyn Error + Send + Sync>),
    #[error("can't replace the ready file {}", path.display())]
    ReadyFile {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("can't use the data directory (--data-dir)")]
    DataDir(#[from] DataDirError),
    /// The data directory belongs to a cluster other than the one to join.
    #[error(transparent)]
    OtherCluster(NodeError),
    /// The node has no key, but its data or its cluster has required credentials.
    #[error(transparent)]
    Unprotected(NodeError),
    #[error(transparent)]
    Node(NodeError),
    /// The callback for status reports has failed, or the ready file can't be written.
    #[error("can't report the node's status")]
    Tell(#[source] io::Error),
    #[error("can't set up the export of traces (--otlp-endpoint)")]
    Traces(#[source] reqwest::Error),
    #[error("can't start a thread for --auth-url")]
    AuthThread(#[source] io::Error),
    /// The cluster no longer accepts the node, for example because it was removed.
    #[error(transparent)]
    Expelled(Expelled),
    /// A disk, consensus or a background task failed. Nothing acknowledged is lost.
    #[error("the node had to stop; fix the cause and start it again")]
    Fault(#[source] Option<Fault>),
}

impl RunError {
    /// Returns advice for the operator if the error was caused by the data directory.
    pub(crate) fn remedy(&self, data_dir: &Path) -> Option<Remedy> {
        match self {
            Self::DataDir(error) => Some(Remedy::of_data_dir(error, data_dir)),
            Self::Node(_) | Self::Fault(_) if DataDir::has_diverged(data_dir) => Some(Remedy::MoveDataDirAside),
            Self::Node(error) => Remedy::of_start(error, data_dir),
            _ => None,
        }
    }
}

impl From<NodeError> for RunError {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::DataDir(error) => Self::DataDir(error),
            NodeError::Start(StartError::Expelled(reason)) => Self::Expelled(reason),
            error @ NodeError::OtherCluster { .. } => Self::OtherCluster(error),
            error @ (NodeError::ProtectedData { .. } | NodeError::ProtectedCluster { .. }) => Self::Unprotected(error),
            error => Self::Node(error),
        }
    }
}

fn hint(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::AddrInUse { ": is another broker already running?" } else { "" }
}

fn socket_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => ": another process is listening there",
        io::ErrorKind::AlreadyExists => ": the path exists and is not a socket",
        _ => "",
    }
}
