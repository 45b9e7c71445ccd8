//! Runs a node: creates its parts, and starts and stops them in order.
//!
//! The port for clients opens first, and responds that the node is starting, so that an `EventSource` that reconnects
//! too early tries again. On shutdown, the node transfers leadership and moves its streams to other nodes while it
//! still serves. Then it refuses new writes, and answers those in flight. Only then do the remaining streams end between
//! two events, consensus stops, and the state is saved.

mod admin;
pub mod causes;
mod descriptors;
mod error;
mod health_checks;
mod host;
// Setup of the Mercure hub.
mod hub;
mod keys;
mod leader_files;
mod listeners;
mod memory;
mod options;
mod otlp;
mod outbox;
mod parts;
mod prometheus;
mod ready_file;
mod rejected_files;
mod reload_timer;
mod reporter;
mod shutdown;
mod startup_report;
mod tls;
mod webhook;

use std::io;
use std::path::{self, PathBuf};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tracing::{info, warn};

pub use self::error::RunError;
use self::host::Host;
pub use self::keys::KeysError;
pub(crate) use self::keys::{LoadedVerifier, load_verifier};
use self::leader_files::LeaderFiles;
pub use self::listeners::Listener;
use self::listeners::Listeners;
use self::parts::Parts;
pub(crate) use self::reporter::LOADING_STATUS;
use self::reporter::{Reporter, report_start};
use self::shutdown::{stop_tasks, wait_for};
pub use self::startup_report::{ServerEvent, StartupReport};
use self::tls::Certificates;
use crate::config::{ClusterSecret, Config, ConfigError};
#[doc(inline)]
pub use crate::consensus::Expelled;
use crate::http::{self, Api};
pub(crate) use crate::node::remedy::Remedy;
pub(crate) use crate::node::{
    BackupOrigin, BackupSummary, RecoveredCluster, RecoveryDataLoss, RecoveryPlan, RecoveryPoint, inspect_backup,
    restore_backup, restore_stream,
};
use crate::node::{Bootstrap, ClusterNode, Fault, MajorityCopy, Node, NodeError, NodeSettings, StoreSources};
use crate::peer;
use crate::platform;
use crate::rpc::{Secret, SecretError};
use crate::storage::DataDirError;
pub(crate) use crate::storage::{DataDir, UnfinishedCommand};
use crate::task::Supervisor;

/// A node with its ports, ready to run in this process.
///
/// It honours every setting of its [`Config`]. Only the log is left to the program, since a process has just one: see
/// [`Config::log_format`].
#[derive(Debug)]
pub struct Server {
    pub(crate) config: Config,
    pub(crate) secret: Option<ClusterSecret>,
    /// Prints the startup banner. It runs before the ready file is written, because a script may wait for that file and
    /// then read the output.
    pub(crate) banner: Option<fn(&StartupReport)>,
}

/// Why a node has stopped without an error.
enum Stop {
    Requested,
    /// The node's data fills its disk, and can be replaced with the copy that a majority of the cluster holds.
    OutOfSpace(MajorityCopy),
    /// The node's data is wrong, and these nodes have the right data.
    DataDiffers(StoreSources),
}

impl Server {
    /// Reads the cluster secret, if the settings name one.
    ///
    /// # Errors
    /// The file can't be read, or the secret is too short or too long.
    pub fn new(config: Config) -> Result<Self, ConfigError> {
        Ok(Self { secret: config.cluster_secret()?, config, banner: None })
    }

    /// Checks the certificates, keys, CORS origins and other files as [`Self::run`] does, without opening a connection.
    ///
    /// # Errors
    /// The same as [`Self::run`].
    pub fn check(&self) -> Result<(), RunError> {
        let config = &self.config;
        self.peer_secret()?;
        Certificates::load(config)?;
        options::protection(config).check_data_dir(&config.data_dir)?;
        keys::check(config)?;
        hub::keys(config)?;
        options::http_options(config, None, config.listen)?;
        LeaderFiles::of(config).check()
    }

    /// Runs the node until `stop` completes, and reports its status to `report`. Reloads certificates and keys when `reload` is
    /// notified, and regularly.
    ///
    /// Streams run on `fan_out`, a runtime with threads of its own: a publish goes through half a dozen tasks, and on the same
    /// threads each of them would wait for thousands of streams to write.
    ///
    /// An ephemeral node that was removed starts again, and reports that it serves under its new id. A node that has filled
    /// its disk starts again once the cluster's data fits. So does one whose data is wrong, with a new store.
    ///
    /// # Errors
    /// See [`RunError`].
    pub async fn run(
        self,
        fan_out: Handle,
        report: impl FnMut(ServerEvent<'_>) -> io::Result<()>,
        stop: impl Future<Output = ()>,
        reload: Arc<Notify>,
    ) -> Result<(), RunError> {
        host::relay(move |host| self.run_boxed(fan_out, host, reload), report, stop).await
    }

    /// Boxes the server's future, so that its code is compiled once, in this crate. Even a non-generic `async fn` would
    /// be compiled again in each crate that polls it.
    #[inline(never)]
    fn run_boxed(self, fan_out: Handle, host: Host, reload: Arc<Notify>) -> BoxFuture<'static, Result<(), RunError>> {
        Box::pin(self.run_with_restarts(fan_out, host, reload))
    }

    async fn run_with_restarts(mut self, fan_out: Handle, host: Host, reload: Arc<Notify>) -> Result<(), RunError> {
        let mut store_sources = None;
        let mut has_run = false;
        loop {
            let (node, outcome) = match Box::pin(self.run_node(&fan_out, &host, &reload, store_sources.take())).await {
                // To the host, a node that restarts has been running all along, so this is an ordinary stop.
                Err(RunError::Node(NodeError::Stopped)) if has_run => return Ok(()),
                stopped => stopped?,
            };
            has_run = true;

            match outcome {
                Ok(Stop::OutOfSpace(copy)) => node.close_and_discard(copy).await?,
                Ok(Stop::DataDiffers(sources)) => {
                    node.close_for_restart().await;
                    store_sources = Some(sources);
                }
                Ok(Stop::Requested) | Err(_) => {
                    let may_rejoin = node.close().await;
                    let was_expelled = matches!(outcome, Err(RunError::Expelled(_)));
                    if !(was_expelled && may_rejoin) {
                        return outcome.map(drop);
                    }
                    info!("this ephemeral node was removed from its cluster, and joins anew");
                }
            }
        }
    }

    /// Starts a node and runs it until it stops. Returns the stopped node, and why it stopped.
    async fn run_node(
        &mut self,
        fan_out: &Handle,
        host: &Host,
        reload: &Arc<Notify>,
        store_sources: Option<StoreSources>,
    ) -> Result<(Node, Result<Stop, RunError>), RunError> {
        let config = &self.config;
        let tasks = Supervisor::default();

        LeaderFiles::of(config).check()?;
        self.remove_ready_file()?;
        for warning in config.warnings() {
            warn!("{warning}");
        }

        let secret = self.peer_secret()?;
        let data_dir = self.data_dir()?;
        let certificates = Certificates::load(config)?;
        let Listeners { clients, peers, monitors, listen, peer_listen } = Listeners::bind(config)?;
        if !platform::IS_FOR_PRODUCTION && !config.temporary {
            warn!("this build is for development: in production, run repl on Linux");
        }

        let (parts, exporter) = Parts::start(config, &tasks, certificates, listen, reload).await?;
        let serving = parts.serve(clients, monitors, fan_out.clone());

        let is_learner = config.learner || config.ephemeral;
        let member = ClusterNode::new(config.peer_address(peer_listen), config.client_url(listen), is_learner);
        let settings = options::node_settings(config, data_dir.clone(), member, secret, &parts, fan_out.clone());

        // Keep `node` alive in `stopped` until all tasks have ended: it holds the lock on the data directory, to which
        // they may still write.
        let (stopped, exporting) = match Box::pin(start_node(
            settings,
            store_sources,
            config.admin_socket_path(),
            peers,
            &tasks,
            host,
        ))
        .await
        {
            Ok((node, peers)) => {
                let exporting = exporter.map(|exporter| exporter.start(&node.cluster(), &tasks));
                let api = parts.connect(&node, peers);
                let reporter = Reporter { config, listen, peer_listen, data_dir, banner: self.banner };
                let outcome = self.serve(&node, api, &tasks, reporter.run(&node, host, &tasks.stop)).await;
                tasks.stop.cancel();
                wait_for("consensus to stop", node.shut_down()).await;
                (Ok((node, outcome)), exporting)
            }
            Err(error) => (Err(error.into()), None),
        };

        stop_tasks(&tasks).await;
        let _ = wait_for("requests in flight", serving).await;
        if let Some(exporting) = exporting {
            wait_for("the last traces to be sent", exporting.finish()).await;
        }

        // Check for a panic last, to include one that happened while the node was starting or stopping.
        if let Some(panic) = tasks.fatal_panic() {
            return Err(RunError::Fault(Some(Fault::Panic(panic.clone()))));
        }
        // Don't log "stopped" for a node that never started. The caller reports the startup error.
        if stopped.is_ok() {
            info!("stopped");
        }

        // If port 0 was configured, the system has picked free ports. Reuse them if this process restarts the node.
        self.config.listen = listen;
        self.config.peer_listen = Some(peer_listen);
        stopped
    }

    /// Serves the admin socket while `running` is pending. If `running` succeeds, moves clients to other nodes and
    /// finishes pending writes, with the socket still open. Returns `Stop::OutOfSpace` early if the disk is full, and
    /// replacing the node's data with a snapshot would free space. Returns `Stop::DataDiffers` once a node whose data is
    /// wrong has moved its clients.
    async fn serve(
        &self,
        node: &Node,
        api: Api,
        tasks: &Supervisor,
        running: impl Future<Output = Result<(), RunError>>,
    ) -> Result<Stop, RunError> {
        let path = self.config.admin_socket_path();
        let (listener, _file) = admin::listen(&path).map_err(|source| RunError::Admin { path, source })?;
        tasks.spawn_graceful("admin socket", http::serve_admin(listener, api, tasks.stop.clone()));

        // `running` goes on meanwhile, since a service manager expects signs of life from a node that it hasn't stopped.
        let give_up_wrong_data = async {
            let sources = node.wait_until_store_must_be_replaced().await;
            warn!("restarting to replace the store whose data differs");
            drain(node).await;
            sources
        };

        tokio::select! {
            ended = running => ended?,
            sources = Box::pin(give_up_wrong_data) => return Ok(Stop::DataDiffers(sources)),
            copy = node.wait_until_snapshot_would_free_disk() => {
                info!("restarting to replace the data that fills the disk");
                return Ok(Stop::OutOfSpace(copy));
            }
        }

        drain(node).await;
        wait_for("the cluster to let this node leave", Box::pin(node.leave())).await;
        Ok(Stop::Requested)
    }

    fn remove_ready_file(&self) -> Result<(), RunError> {
        let Some(path) = &self.config.ready_file else { return Ok(()) };
        ready_file::remove(path).map_err(|source| RunError::ReadyFile { path: path.clone(), source })
    }

    fn peer_secret(&self) -> Result<Option<Secret>, SecretError> {
        self.secret.as_ref().map(|secret| Secret::new(secret.as_bytes())).transpose()
    }

    fn data_dir(&self) -> Result<PathBuf, DataDirError> {
        let path = &self.config.data_dir;
        path::absolute(path).map_err(|source| DataDirError::Io { doing: "cannot find", path: path.clone(), source })
    }
}

/// Moves the node's clients to other nodes, and finishes its pending writes.
async fn drain(node: &Node) {
    wait_for("clients to move to other nodes", node.drain()).await;
    wait_for("writes in flight", node.finish_writes()).await;
}

/// Starts the node, unless the host stops it first. During startup, answers discovery requests from other nodes, and
/// operators on the admin socket. Returns the node and the `peers` listener.
async fn start_node(
    settings: NodeSettings,
    store_sources: Option<StoreSources>,
    admin_socket: PathBuf,
    peers: TcpListener,
    tasks: &Supervisor,
    host: &Host,
) -> Result<(Node, TcpListener), NodeError> {
    let bootstrap = Bootstrap::new(&settings);
    let bootstrapped = tasks.stop.child_token();
    let endpoint = settings.unidentified_endpoint(tasks.tracker.clone(), bootstrapped.clone());

    // Answer other nodes' discovery requests on a separate task, since reading the Raft log blocks the current task.
    let discovery = tokio::spawn({
        let bootstrap = bootstrap.clone();
        async move {
            endpoint.stop.run_until_cancelled(peer::serve_bootstrap(&peers, &bootstrap, &endpoint)).await;
            peers
        }
    });
    let stop_discovery = bootstrapped.drop_guard();

    let node = tokio::select! {
        node = Node::start(settings, bootstrap.clone(), tasks.clone(), store_sources) => node,
        never = admin::explain_wait(admin_socket, bootstrap.log().clone()) => match never {},
        never = report_start(&bootstrap, host) => match never {},
        () = host.stop_requested() => Err(NodeError::Stopped),
    };

    drop(stop_discovery);
    let peers = discovery.await.expect("accepting peers never panics");
    Ok((node?, peers))
}
