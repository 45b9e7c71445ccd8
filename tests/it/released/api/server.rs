//! `repl::server` as released in 64f7c26. This file never changes: see [`super`].

use std::error::Error;
use std::fmt::{Debug, Display};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use repl::auth::{KeyError, TokenVerifier};
use repl::config::{ClusterSecret, Settings};
use repl::consensus::Fault;
use repl::domain::NodeId;
use repl::http::OriginError;
use repl::node::NodeError;
use repl::rpc::SecretError;
use repl::server::{
    BackupSummary, Contents, DisasterError, DisasterRecoveryError, Expelled, KeysError, NewClusterError, News, Port,
    RecoveryPoint, RefoundError, Refounded, ServerError, ServerEvent, Started, StartupReport, authority,
    backup_contents, check, force_new_cluster, inspect_backup, restore_backup, run, token_verifier,
};
use repl::storage::DataDirError;
use repl::tls::TlsError;
use serde::Serialize;
use tokio::runtime::Handle;
use tokio::sync::Notify;

const _: fn(&Path) -> Result<BackupSummary, NewClusterError> = backup_contents;
const _: fn(&Settings, Option<&ClusterSecret>) -> Result<(), ServerError> = check;
const _: fn(&Path) -> Result<Option<RecoveryPoint>, DisasterRecoveryError> = force_new_cluster;
const _: fn(&Path) -> Result<BackupSummary, NewClusterError> = inspect_backup;
const _: fn(&Path, &Path) -> Result<BackupSummary, DisasterRecoveryError> = restore_backup;
fn call_authority(settings: &Settings) -> impl Future<Output = Result<Option<Arc<TokenVerifier>>, KeysError>> + Send {
    authority(settings)
}
async fn call_run(
    settings: Settings,
    secret: Option<ClusterSecret>,
    fan_out: Handle,
    report: impl FnMut(ServerEvent<'_>) -> io::Result<()>,
    stop: impl Future<Output = ()>,
    reload: Arc<Notify>,
) -> Result<(), ServerError> {
    run(settings, secret, fan_out, report, stop, reload).await
}
fn call_run_is_send(
    settings: Settings,
    secret: Option<ClusterSecret>,
    fan_out: Handle,
    report: impl FnMut(ServerEvent<'_>) -> io::Result<()> + Send,
    stop: impl Future<Output = ()> + Send,
    reload: Arc<Notify>,
) -> impl Send {
    run(settings, secret, fan_out, report, stop, reload)
}
fn call_token_verifier(
    settings: &Settings,
) -> impl Future<Output = Result<Option<Arc<TokenVerifier>>, KeysError>> + Send {
    token_verifier(settings)
}

variants! { KeysError {
    Unreadable { path: PathBuf, setting: &'static str, source: io::Error },
    File { path: PathBuf, setting: &'static str, source: KeyError }, Key(KeyError),
} }
implements! { KeysError: Send + Sync + Error + From<KeyError> }

variants! { Port { Clients, Peers } }
implements! { Port: Send + Sync + Debug + Display + Copy + Eq }

variants! { ServerError {
    Listen { address: SocketAddr, port: Port, source: io::Error }, Admin { path: PathBuf, source: io::Error },
    Secret(SecretError), Tls { setting: &'static str, source: TlsError }, Keys(KeysError), Origin(OriginError),
    DataDir(DataDirError), OtherCluster(NodeError), Node(NodeError), Tell(io::Error), Traces(reqwest::Error),
    Expelled(Expelled), Fault(Option<Fault>),
} }
implements! { ServerError:
    Send + Sync + Error + From<DataDirError> + From<KeysError> + From<NodeError> + From<OriginError> +
    From<SecretError>
}

variants! { ServerEvent<'static> { Serves(&'static StartupReport), Condition(String), Stops } }
implements! { ServerEvent<'static>: Send + Sync + Debug }

fields! { StartupReport {
    version: String, pid: u32, cluster: String, node: NodeId, listen: SocketAddr, url: String, peer_listen: SocketAddr,
    peer: String, data_dir: PathBuf, serves_tls: bool, asks_for_tokens: bool,
} }
implements! { StartupReport: Send + Sync + Debug + Clone + Serialize }

same! { BackupSummary = repl::consensus::BackupSummary }
same! { Contents = BackupSummary }
same! { DisasterError = repl::node::DisasterRecoveryError }
same! { DisasterRecoveryError = repl::node::DisasterRecoveryError }
same! { Expelled = repl::consensus::Expelled }
same! { NewClusterError = repl::consensus::NewClusterError }
same! { News<'static> = ServerEvent<'static> }
same! { RecoveryPoint = repl::consensus::RecoveryPoint }
same! { RefoundError = repl::consensus::NewClusterError }
same! { Refounded = RecoveryPoint }
same! { Started = StartupReport }
