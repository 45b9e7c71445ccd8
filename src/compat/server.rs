//! Old names and types in [`crate::server`].

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::auth::TokenVerifier;
use crate::config::{ClusterSecret, Settings};
use crate::http::OriginError;
use crate::node::{Expelled, Fault, NodeError};
use crate::rpc::SecretError;
use crate::server::{
    KeysError, Listener, RunError, Server, ServerEvent, StartupReport, hint, load_verifier, socket_hint,
};
use crate::storage::DataDirError;
use crate::tls::TlsError;

// Now `BackupSummary`, `DisasterRecoveryError`, `NewClusterError`, `RecoveryPoint` and `inspect_backup`.
#[allow(deprecated, reason = "the old names keep working")]
pub use crate::node::{Contents, DisasterError, RefoundError, Refounded, backup_contents};

#[deprecated(note = "renamed to `StartupReport`")]
pub type Started = StartupReport;

#[deprecated(note = "renamed to `ServerEvent`")]
pub use crate::server::ServerEvent as News;

/// # Errors
/// As [`token_verifier`].
#[deprecated(note = "renamed to `token_verifier`")]
pub async fn authority(settings: &Settings) -> Result<Option<Arc<TokenVerifier>>, KeysError> {
    token_verifier(settings).await
}

/// Creates the token verifier. `None` if clients are not authenticated.
///
/// # Errors
/// A file can't be used.
pub async fn token_verifier(settings: &Settings) -> Result<Option<Arc<TokenVerifier>>, KeysError> {
    Ok(load_verifier(&settings.complete()).await?.map(|loaded| loaded.verifier))
}

/// As [`Server::run`]. Without a `secret`, it reads the one that the settings name, if any. The settings of the log are
/// for [`crate::logging::init`].
///
/// # Errors
/// See [`ServerError`]. If the secret can't be read, the port for other nodes isn't opened: [`ServerError::Listen`] has the cause.
#[deprecated(note = "`Settings` lacks some settings: use `Server::run`")]
pub async fn run(
    settings: Settings,
    secret: Option<ClusterSecret>,
    fan_out: Handle,
    report: impl FnMut(ServerEvent<'_>) -> io::Result<()>,
    stop: impl Future<Output = ()>,
    reload: Arc<Notify>,
) -> Result<(), ServerError> {
    let running = Box::pin(server(&settings, secret)?.run(fan_out, report, stop, reload));
    running.await.map_err(ServerError::of)
}

/// As [`Server::check`], for [`run`].
///
/// # Errors
/// The same as [`run`].
pub fn check(settings: &Settings, secret: Option<&ClusterSecret>) -> Result<(), ServerError> {
    server(settings, secret.cloned())?.check().map_err(ServerError::of)
}

fn server(settings: &Settings, secret: Option<ClusterSecret>) -> Result<Server, ServerError> {
    let config = settings.complete();
    if secret.is_some() {
        return Ok(Server { config, secret, banner: None });
    }
    // The peer port must not open without the secret that was to guard it.
    let address = config.peer_listen_address();
    Server::new(config).map_err(|error| ServerError::Listen {
        address,
        port: Port::Peers,
        source: io::Error::other(error),
    })
}

/// Why a server could not start, or had to stop.
#[derive(Debug, Error)]
pub enum ServerError {
    #[error("can't listen on {address} for {port}{}", hint(source))]
    Listen {
        address: SocketAddr,
        port: Port,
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
    #[error("can't use the data directory (--data-dir)")]
    DataDir(#[from] DataDirError),
    /// The data directory belongs to a cluster other than the one to join.
    #[error(transparent)]
    OtherCluster(NodeError),
    #[error(transparent)]
    Node(NodeError),
    /// The callback for status reports has failed.
    #[error("can't report the node's status")]
    Tell(#[source] io::Error),
    #[error("can't set up the export of traces (--otlp-endpoint)")]
    Traces(#[source] reqwest::Error),
    /// The node was removed from its cluster, or another process runs under its id.
    #[error(transparent)]
    Expelled(Expelled),
    /// A disk or consensus failed. Nothing acknowledged is lost.
    #[error("the node had to stop; fix the cause and start it again")]
    Fault(#[source] Option<Fault>),
}

impl ServerError {
    fn of(error: RunError) -> Self {
        match error {
            RunError::Listen { address, listener, source } => {
                // `Settings` has no port for monitors.
                let port = if listener == Listener::Peers { Port::Peers } else { Port::Clients };
                Self::Listen { address, port, source }
            }
            RunError::Admin { path, source } => Self::Admin { path, source },
            RunError::Tls { setting, source } => Self::Tls { setting, source },
            RunError::Secret(error) => Self::Secret(error),
            RunError::Keys(error) => Self::Keys(error),
            RunError::Origin(error) => Self::Origin(error),
            RunError::DataDir(error) => Self::DataDir(error),
            RunError::OtherCluster(error) => Self::OtherCluster(error),
            RunError::Node(error) => Self::Node(error),
            RunError::Tell(error) => Self::Tell(error),
            RunError::Traces(error) => Self::Traces(error),
            RunError::Expelled(reason) => Self::Expelled(reason),
            RunError::Fault(fault) => Self::Fault(fault),
            // Of these, `Settings` can only cause the first.
            RunError::ReadyFile { .. } | RunError::Outbox(_) | RunError::Webhook(_) => {
                Self::Tell(io::Error::other(error))
            }
        }
    }
}

impl From<NodeError> for ServerError {
    fn from(error: NodeError) -> Self {
        Self::of(error.into())
    }
}

/// Kind of listener. Its `Display` output names the flag, since the peer port is usually left at its default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Clients,
    Peers,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Clients => Listener::Clients.fmt(f),
            Self::Peers => Listener::Peers.fmt(f),
        }
    }
}
