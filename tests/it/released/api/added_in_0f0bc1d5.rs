//! What the released commit 0f0bc1d5 added. This file never changes: see [`super`].
//!
//! Its enums are `non_exhaustive`, so they may gain variants, and are held by their constructors.

use std::error::Error;
use std::ffi::OsString;
use std::fmt::{Debug, Display};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use repl::config::{Config, ConfigError, LogFormat, Setting, Sources};
use repl::consensus::Fault;
use repl::http::OriginError;
use repl::node::{NodeError, StreamPhase};
use repl::rpc::SecretError;
use repl::server::{Expelled, KeysError, Listener, RunError, Server, ServerEvent};
use repl::storage::DataDirError;
use repl::tls::TlsError;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::Notify;

implements! { Config: Send + Sync + Debug + Clone + Default }
const _: fn(&Config) -> PathBuf = Config::admin_socket_path;
const _: fn(&Config) -> LogFormat = Config::log_format;
const _: fn(&Config) -> &str = Config::log_level;
const _: fn(&Config) -> Vec<&'static str> = Config::warnings;
fn config_load(
    flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Config, ConfigError> {
    Config::load(flags, environment)
}
fn config_load_reporting_all_errors(
    flags: impl IntoIterator<Item = (&'static Setting, Vec<String>)>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Config, Vec<ConfigError>> {
    Config::load_reporting_all_errors(flags, environment)
}

implements! { Listener: Send + Sync + Debug + Display + Copy + Eq }
const _: [Listener; 3] = [Listener::Clients, Listener::Peers, Listener::Monitors];

implements! { RunError:
    Send + Sync + Error + From<DataDirError> + From<KeysError> + From<NodeError> + From<OriginError> +
    From<SecretError>
}
const _: fn(SocketAddr, Listener, io::Error) -> RunError =
    |address, listener, source| RunError::Listen { address, listener, source };
const _: fn(PathBuf, io::Error) -> RunError = |path, source| RunError::Admin { path, source };
const _: fn(SecretError) -> RunError = RunError::Secret;
const _: fn(&'static str, TlsError) -> RunError = |setting, source| RunError::Tls { setting, source };
const _: fn(KeysError) -> RunError = RunError::Keys;
const _: fn(OriginError) -> RunError = RunError::Origin;
const _: fn(Box<dyn Error + Send + Sync>) -> RunError = RunError::Outbox;
const _: fn(Box<dyn Error + Send + Sync>) -> RunError = RunError::Webhook;
const _: fn(PathBuf, io::Error) -> RunError = |path, source| RunError::ReadyFile { path, source };
const _: fn(DataDirError) -> RunError = RunError::DataDir;
const _: fn(NodeError) -> RunError = RunError::OtherCluster;
const _: fn(NodeError) -> RunError = RunError::Node;
const _: fn(io::Error) -> RunError = RunError::Tell;
const _: fn(reqwest::Error) -> RunError = RunError::Traces;
const _: fn(Expelled) -> RunError = RunError::Expelled;
const _: fn(Option<Fault>) -> RunError = RunError::Fault;

implements! { Server: Send + Sync + Debug }
const _: fn(Config) -> Result<Server, ConfigError> = Server::new;
const _: fn(&Server) -> Result<(), RunError> = Server::check;
async fn server_run(
    it: Server,
    fan_out: Handle,
    report: impl FnMut(ServerEvent<'_>) -> io::Result<()>,
    stop: impl Future<Output = ()>,
    reload: Arc<Notify>,
) -> Result<(), RunError> {
    it.run(fan_out, report, stop, reload).await
}
fn server_run_is_send(
    it: Server,
    fan_out: Handle,
    report: impl FnMut(ServerEvent<'_>) -> io::Result<()> + Send,
    stop: impl Future<Output = ()> + Send,
    reload: Arc<Notify>,
) -> impl Send {
    it.run(fan_out, report, stop, reload)
}

implements! { Sources: Clone + Eq }
implements! { StreamPhase: Serialize + DeserializeOwned }
