//! Runs a node: creates its parts, and starts and stops them in order.
//!
//! The port for clients opens first, and responds that the node is starting, so that an `EventSource` that reconnects
//! too early tries again. On shutdown, the node transfers leadership and moves its streams to other nodes while it
//! still serves. Then it refuses new writes, and answers those in flight. Only then do the remaining streams end between
//! two events, consensus stops, and the state is saved.

mod admin;
mod descriptors;
mod health_checks;
// Setup of the Mercure hub.
mod hub;
mod keys;
mod memory;
mod options;
mod otlp;
mod outbox;
mod prometheus;
mod startup_report;
mod tls;
mod webhook;

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::registry::Registry;
use thiserror::Error;
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{interval, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{info, warn};

use self::health_checks::HealthChecks;
pub(crate) use self::keys::token_verifier_with;
pub use self::keys::{KeysError, token_verifier};
use self::options::{connection_limits, http_options, node_settings};
use self::prometheus::{CertificateCollector, NodeCollector, OutboxCollector, TokenCollector, WebhookCollector};
pub use self::startup_report::{ServerEvent, StartupReport};
pub use crate::compat::server::*;
use crate::config::{AddedSettings, ClusterSecret, Settings, Size};
use crate::http::{self, Api, App, ClientPort, Metrics, OriginError, StartupGate};
use crate::logging;
use crate::mercure;
use crate::node::{self, Bootstrap, ClusterNode, ClusterView, Fault, Node, NodeError, Role, StartError};
// `Expelled` is the reason why the cluster rejects a node.
pub use crate::node::{
    BackupSummary, DisasterRecoveryError, Expelled, NewClusterError, RecoveryPoint, force_new_cluster, inspect_backup,
    restore_backup,
};
use crate::outbox::{Outbox, OutboxError};
use crate::peer;
use crate::rpc::{Secret, SecretError};
use crate::storage::DataDirError;
use crate::tls::{Acceptor, MutualTls, TlsError};
use crate::webhook::{SecretError as WebhookSecretError, Secrets, Webhook};

/// Why a server could not start, or had to stop.
#[derive(Debug, Error)]
pub enum ServerError {
    #[error("can't listen on {address} for {}{}", purpose(*port, source), hint(source))]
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

/// A file that one of the [`AddedSettings`] names can't be used. [`ServerError`] has no variant for it.
#[derive(Debug, Error)]
pub(crate) enum AddedError {
    #[error(transparent)]
    Outbox(#[from] OutboxError),
    #[error(transparent)]
    Webhook(#[from] WebhookSecretError),
}

impl From<NodeError> for ServerError {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::DataDir(error) => Self::DataDir(error),
            NodeError::Start(StartError::Expelled(reason)) => Self::Expelled(reason),
            error @ NodeError::OtherCluster { .. } => Self::OtherCluster(error),
            error => Self::Node(error),
        }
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
        f.write_str(match self {
            Self::Clients => "clients (--listen)",
            Self::Peers => "other nodes (--peer-listen, by default the port after --listen)",
        })
    }
}

/// Marks the error of the port for monitors, which [`Port`] has no variant for.
#[derive(Debug, Error)]
#[error(transparent)]
struct MonitoringError(io::Error);

/// A shutdown step that takes longer is logged, since an operator may be waiting at a terminal.
const SLOW_STOP_LOG_AFTER: Duration = Duration::from_millis(500);

/// Timeout for the remaining tasks after consensus has stopped. The final checkpoint takes most of that time.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between status lines ([`ServerEvent::Condition`]).
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// Connections that wait to be accepted, limited by the kernel to `net.core.somaxconn`. When a node dies, its subscribers
/// reconnect to the others all at once, and those that don't fit into the queue retry after 1, 3, 7 … seconds.
const BACKLOG: u32 = u16::MAX as u32;

/// Runs a node until `stop` completes, and reports its status to `report`. Reloads certificates and keys when `reload` is
/// notified, and regularly.
///
/// Streams run on `fan_out`, a runtime with threads of its own: a publish goes through half a dozen tasks, and on the same
/// threads each of them would wait for thousands of streams to write.
///
/// Settings that have no field in [`Settings`] keep their defaults.
///
/// # Errors
/// See [`ServerError`].
pub async fn run(
    settings: Settings,
    secret: Option<ClusterSecret>,
    fan_out: Handle,
    report: impl FnMut(ServerEvent<'_>) -> io::Result<()>,
    stop: impl Future<Output = ()>,
    reload: Arc<Notify>,
) -> Result<(), ServerError> {
    run_with(settings, AddedSettings::default(), secret, fan_out, report, stop, reload).await
}

/// As [`run`], with all settings.
pub(crate) async fn run_with(
    settings: Settings,
    added: AddedSettings,
    secret: Option<ClusterSecret>,
    fan_out: Handle,
    report: impl FnMut(ServerEvent<'_>) -> io::Result<()>,
    stop: impl Future<Output = ()>,
    reload: Arc<Notify>,
) -> Result<(), ServerError> {
    settings.warnings().into_iter().for_each(|warning| warn!("{warning}"));
    let secret = secret.map(|secret| Secret::new(secret.as_bytes())).transpose()?;
    let data_dir = std::path::absolute(&settings.data_dir).map_err(|source| DataDirError::Io {
        doing: "cannot find",
        path: settings.data_dir.clone(),
        source,
    })?;
    let tls = tls::for_clients(&settings)?;
    let (clients, listen) = bind(settings.listen, Port::Clients)?;
    let (peers, peer_listen) = bind(settings.peer_listen_address(), Port::Peers)?;
    let monitors = added.metrics_listen.map(bind_monitoring).transpose()?;
    let member = ClusterNode::new(settings.peer_address(peer_listen), settings.client_url(listen), settings.learner);

    let peer_tls = tls::for_peers(&settings, peer_listen)?;

    let (tasks, stopping) = (TaskTracker::new(), CancellationToken::new());
    let mut registry = Registry::with_prefix("repl");
    let help = "Lines of the log that are lost, because they could not be written";
    registry.register("logging_lines_lost", help, logging::lines_lost());
    let (metrics, peer_metrics) = (Metrics::register(&mut registry), peer::Metrics::register(&mut registry));
    let (auth, keys) = keys::load(&settings, &added).await?.unzip();
    let (hub, hub_keys) = hub::load(&settings, &added).await?.unzip();
    let keys: Vec<_> = auth.clone().zip(keys).into_iter().chain(hub_keys.into_iter().flatten()).collect();
    let options = http::Options { hub: hub.clone(), ..http_options(&settings, &added, auth.clone(), listen)? };
    let (outbox, outbox_options) = (Outbox::default(), outbox::options(&settings, &added));
    let limits = connection_limits(&settings);
    descriptors::preallocate(&clients, limits.connections_max);
    let gate = StartupGate::new(&options);
    let serving = tokio::spawn(http::serve_behind(
        options::proxies(&added),
        clients,
        tls.clone(),
        ClientPort { gate: gate.clone(), metrics: metrics.clone() },
        limits,
        stopping.clone(),
        fan_out.clone(),
    ));
    if let Some(monitors) = monitors {
        tasks.spawn(http::serve_monitoring(monitors, gate.clone(), stopping.clone()));
    }
    let (tracer, exporter) = otlp::prepare(&settings, &mut registry).map_err(ServerError::Traces)?;
    registry.register_collector(Box::new(CertificateCollector { clients: tls.clone(), peers: peer_tls.clone() }));
    registry.register_collector(Box::new(TokenCollector(auth.clone())));
    registry.register_collector(Box::new(OutboxCollector(outbox.clone())));
    let (webhook, webhook_options) = (Webhook::default(), webhook::options(&added));
    registry.register_collector(Box::new(WebhookCollector(webhook.clone())));
    let health_checks = HealthChecks {
        metrics: metrics.clone(),
        client_tls: tls.clone(),
        peer_tls: peer_tls.clone(),
        issuer_errors: keys.iter().map(|(_, keys)| keys.issuer_error()).collect(),
        forward_auth: options.forward_auth.clone(),
        outbox: outbox.clone(),
        webhook: webhook.clone(),
    };
    let reload_files = {
        let peer_tls = peer_tls.clone();
        move || {
            tls.iter().for_each(Acceptor::reload);
            peer_tls.iter().for_each(MutualTls::reload);
        }
    };
    let reload_loop = tls::reload_loop(settings.reload_interval, Arc::clone(&reload), reload_files);
    tasks.spawn(stopping.clone().run_until_cancelled_owned(reload_loop));
    let verifiers: Vec<_> = keys.iter().map(|(verifier, _)| Arc::clone(verifier)).collect();
    for (verifier, keys) in keys {
        let watch = keys.watch(verifier, settings.reload_interval, Arc::clone(&reload));
        tasks.spawn(stopping.clone().run_until_cancelled_owned(watch));
    }

    let mut stop = pin!(stop);
    let node_settings = node::Settings {
        tracer,
        ..node_settings(&settings, data_dir.clone(), member.clone(), secret, peer_tls, &metrics, fan_out)
    };
    let bootstrap = Bootstrap::new(&node_settings);
    // Nodes that connected during the bootstrap have to reconnect once it is done.
    let bootstrapped = stopping.child_token();
    let bootstrap_endpoint = node_settings.unidentified_endpoint(tasks.clone(), bootstrapped.clone());
    let starting = Node::start(node_settings, bootstrap.clone(), tasks.clone(), stopping.clone());
    let node = tokio::select! {
        node = starting => node,
        never = peer::serve_bootstrap(&peers, &bootstrap, &bootstrap_endpoint) => match never {},
        () = &mut stop => Err(NodeError::Stopped),
    };
    bootstrapped.cancel();
    let mut exporting = None;
    // `node` is kept until the end: it locks the data directory, to which other tasks still write.
    let (node, outcome) = match node {
        Ok(node) => {
            node.limit_total_bytes(added.max_total_bytes.map(Size::bytes));
            node.limit_keys(added.key_max_total);
            node.verify_senders(added.sender.clone());
            node.share_settings(options::shared_settings(&added));
            registry.register_collector(Box::new(NodeCollector(node.clone())));
            tasks.spawn(health_checks.run(node.clone()));
            if let Some(options) = outbox_options {
                tasks.spawn(stopping.clone().run_until_cancelled_owned(outbox.run(node.clone(), options)));
            }
            if let Some(options) = webhook_options {
                tasks.spawn(stopping.clone().run_until_cancelled_owned(Box::pin(webhook.run(node.clone(), options))));
            }
            for verifier in verifiers {
                tasks.spawn(stopping.clone().run_until_cancelled_owned(keys::end_streams(verifier, node.clone())));
            }
            exporting = exporter.map(|exporter| exporter.start(&node.cluster()));
            let app = App { node: node.clone(), options, metrics, registry, stop: stopping.clone() };
            tasks.spawn(peer::serve(peers, node.clone(), node.endpoint().clone(), peer_metrics));
            if let Some(hub) = hub {
                info!("the Mercure hub is at {}{}, with keys of its own", member.client, mercure::PATH);
                // Configures the internal topic that stores all Mercure updates.
                let configure = node.clone().configure_hub(hub.storage_settings);
                tasks.spawn(stopping.clone().run_until_cancelled_owned(configure));
            }
            let api = Api::new(app);
            gate.open(api.clone());
            let outcome = async {
                let path = settings.admin_socket_path();
                let listening = admin::listen(&path).map_err(|source| ServerError::Admin { path, source });
                let (admin_listener, _file) = listening?;
                tasks.spawn(http::serve_admin(admin_listener, api, stopping.clone()));
                let (serves_tls, requires_auth) = (settings.tls_cert.is_some(), auth.is_some());
                let reporter = Reporter { listen, peer_listen, member, data_dir, serves_tls, requires_auth };
                reporter.run(&node, report, stop, &stopping).await?;
                wait_for("clients to move to other nodes", node.drain()).await;
                wait_for("writes in flight", node.finish_writes()).await;
                Ok(())
            }
            .await;
            stopping.cancel();
            wait_for("consensus to stop", node.shut_down()).await;
            (Some(node), outcome)
        }
        Err(error) => (None, Err(error.into())),
    };
    stopping.cancel();
    tasks.close();
    let tasks_end = timeout(STOP_TIMEOUT, tasks.wait());
    if wait_for("the state to be saved", tasks_end).await.is_err() {
        warn!("shutdown timed out, exiting with tasks still running");
    }
    let _ = wait_for("requests in flight", serving).await;
    if let Some(exporting) = exporting {
        wait_for("the last traces to be sent", exporting.finish()).await;
    }
    // A node that never started has reported its error instead.
    if node.is_some() {
        info!("stopped");
    }
    outcome
}

/// Checks the certificates, token keys and CORS origins as [`run`] does, without opening a connection.
///
/// # Errors
/// The same as [`run`].
pub fn check(settings: &Settings, secret: Option<&ClusterSecret>) -> Result<(), ServerError> {
    secret.map(|secret| Secret::new(secret.as_bytes())).transpose()?;
    tls::for_clients(settings)?;
    tls::for_peers(settings, settings.peer_listen_address())?;
    keys::check(settings)?;
    let added = AddedSettings::default();
    hub::keys(settings, &added)?;
    http_options(settings, &added, None, settings.listen)?;
    Ok(())
}

/// Checks the files of the outbox and the webhook, without opening a connection.
pub(crate) fn check_added(settings: &Settings, added: &AddedSettings) -> Result<(), AddedError> {
    outbox::options(settings, added).map(|options| options.check()).transpose()?;
    added.webhook_secret_file.as_deref().map(Secrets::read).transpose()?;
    Ok(())
}

/// Waits for a step of the shutdown, and logs `what` it is if that takes a while.
async fn wait_for<T>(what: &str, end: impl Future<Output = T>) -> T {
    let mut end = pin!(end);
    if let Ok(ended) = timeout(SLOW_STOP_LOG_AFTER, &mut end).await {
        return ended;
    }
    info!("stopping: waiting for {what}");
    end.await
}

fn purpose(port: Port, error: &io::Error) -> String {
    let is_monitoring = error.get_ref().is_some_and(<dyn std::error::Error + Send + Sync>::is::<MonitoringError>);
    if is_monitoring { "monitors (--metrics-listen)".to_owned() } else { port.to_string() }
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

fn bind(address: SocketAddr, port: Port) -> Result<(TcpListener, SocketAddr), ServerError> {
    let error = |source| ServerError::Listen { address, port, source };
    let listener = listener(address).map_err(error)?;
    let bound = listener.local_addr().map_err(error)?;
    Ok((listener, bound))
}

fn bind_monitoring(address: SocketAddr) -> Result<TcpListener, ServerError> {
    let bound = listener(address).and_then(|listener| Ok((listener.local_addr()?, listener)));
    let (bound, listener) = bound.map_err(|error| ServerError::Listen {
        address,
        port: Port::Clients,
        source: io::Error::new(error.kind(), MonitoringError(error)),
    })?;
    info!("metrics are at http://{bound}/metrics, without a token");
    Ok(listener)
}

fn listener(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv6() { TcpSocket::new_v6()? } else { TcpSocket::new_v4()? };
    // A restart doesn't have to wait for connections of the previous process to time out.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Reports the status of a running node.
struct Reporter {
    listen: SocketAddr,
    peer_listen: SocketAddr,
    member: ClusterNode,
    data_dir: PathBuf,
    serves_tls: bool,
    requires_auth: bool,
}

impl Reporter {
    /// Reports until a stop is requested, or the node fails.
    async fn run(
        self,
        node: &Node,
        mut report: impl FnMut(ServerEvent<'_>) -> io::Result<()>,
        mut stop: Pin<&mut impl Future<Output = ()>>,
        stopping: &CancellationToken,
    ) -> Result<(), ServerError> {
        let (mut status, mut reported_ready) = (interval(STATUS_INTERVAL), false);
        loop {
            let reported = tokio::select! {
                is_ready = node.wait_until_serving(), if !reported_ready => {
                    reported_ready = is_ready;
                    if is_ready { report(ServerEvent::Serves(&self.startup_report(node))) } else { Ok(()) }
                }
                _ = status.tick() => report(ServerEvent::Condition(status_line(node))),
                () = &mut stop => break,
                () = node.stop_requested() => break,
                () = stopping.cancelled() => {
                    node.report_fault().await;
                    return Err(failure(node));
                }
            };
            reported.map_err(ServerError::Tell)?;
        }
        report(ServerEvent::Stops).map_err(ServerError::Tell)
    }

    fn startup_report(&self, node: &Node) -> StartupReport {
        let view = node.cluster();
        StartupReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            cluster: view.cluster.to_string(),
            node: view.node,
            listen: self.listen,
            url: self.member.client.clone(),
            peer_listen: self.peer_listen,
            peer: self.member.peer.clone(),
            data_dir: self.data_dir.clone(),
            serves_tls: self.serves_tls,
            asks_for_tokens: self.requires_auth,
        }
    }
}

/// The status of a node in one line.
fn status_line(node: &Node) -> String {
    let ClusterView { node: id, nodes, .. } = node.cluster();
    let role = nodes.iter().find(|view| view.id == id).map_or("not yet a member", |view| match view.role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::Learner => "learner",
    });
    let readiness = node.probe().map_or_else(|reason| format!("not ready: {reason}"), |()| "ready".to_owned());
    format!("node {id}, {role}, {readiness}")
}

/// Why a node has stopped by itself.
fn failure(node: &Node) -> ServerError {
    node.expelled().cloned().map_or_else(|| ServerError::Fault(node.fault()), ServerError::Expelled)
}
