//! Tells the program that runs a server how its node is doing.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{interval, sleep};
use tokio_util::sync::CancellationToken;

use super::host::{Host, OwnedEvent};
use super::{RunError, StartupReport, ready_file};
use crate::config::Config;
use crate::node::{Bootstrap, ClusterView, Node, Role};

/// Interval between status lines ([`OwnedEvent::Condition`]).
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// The first status of a node. Reading the log blocks the task that reports, so this status may last without an update.
pub(crate) const LOADING_STATUS: &str = "starting: loading its data";

/// Reports the status of a running node.
pub(super) struct Reporter<'a> {
    pub(super) config: &'a Config,
    pub(super) listen: SocketAddr,
    pub(super) peer_listen: SocketAddr,
    pub(super) data_dir: PathBuf,
    pub(super) banner: Option<fn(&StartupReport)>,
}

impl Reporter<'_> {
    /// Reports until a stop is requested, or the node fails.
    pub(super) async fn run(self, node: &Node, host: &Host, stopping: &CancellationToken) -> Result<(), RunError> {
        let mut status = interval(STATUS_INTERVAL);
        let mut reported_ready = false;

        loop {
            let reported = tokio::select! {
                is_ready = node.wait_until_serving(), if !reported_ready => {
                    reported_ready = is_ready;
                    if is_ready { self.report_ready(node, host).await } else { Ok(()) }
                }
                _ = status.tick() => host.report(OwnedEvent::Condition(status_line(node))).await,
                () = host.stop_requested() => break,
                () = node.stop_requested() => break,
                () = stopping.cancelled() => {
                    node.report_fault().await;
                    return Err(failure(node));
                }
            };
            reported.map_err(RunError::Tell)?;
        }

        host.report(OwnedEvent::Stops).await.map_err(RunError::Tell)
    }

    /// Prints the banner, writes the ready file and notifies the host. The host comes last, since it may read the ready
    /// file as soon as it is notified.
    async fn report_ready(&self, node: &Node, host: &Host) -> io::Result<()> {
        let startup = self.startup_report(node);
        if let Some(print_banner) = self.banner {
            print_banner(&startup);
        }
        if let Some(path) = &self.config.ready_file {
            ready_file::write(path, &startup)?;
        }
        host.report(OwnedEvent::Serves(Box::new(startup))).await
    }

    fn startup_report(&self, node: &Node) -> StartupReport {
        let view = node.cluster();
        StartupReport {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            cluster: view.cluster.to_string(),
            node: view.node,
            listen: self.listen,
            url: self.config.client_url(self.listen),
            peer_listen: self.peer_listen,
            peer: self.config.peer_address(self.peer_listen),
            data_dir: self.data_dir.clone(),
            serves_tls: self.config.tls_cert.is_some(),
            asks_for_tokens: self.config.requires_auth(),
            serves_only_hub: self.config.serves_only_hub(),
        }
    }
}

/// Reports what a starting node is doing, until the future is dropped.
pub(super) async fn report_start(bootstrap: &Bootstrap, host: &Host) -> Infallible {
    loop {
        sleep(STATUS_INTERVAL).await;

        // A host that keeps failing stops the node once it runs.
        let _ = host.report(OwnedEvent::Condition(start_status_line(bootstrap))).await;
    }
}

fn start_status_line(bootstrap: &Bootstrap) -> String {
    if bootstrap.is_waiting_for_space() {
        return "starting: waiting for disk space".to_owned();
    }
    if bootstrap.is_member() {
        return LOADING_STATUS.to_owned();
    }

    let problem = bootstrap.log().lines().first().map(|problem| format!(" ({problem})"));
    format!("starting: waiting for other nodes{}", problem.unwrap_or_default())
}

/// The status of a running node in one line.
fn status_line(node: &Node) -> String {
    if node.is_loading() {
        return format!("node {}, not ready: it loads a snapshot", node.consensus().node());
    }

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
fn failure(node: &Node) -> RunError {
    node.expelled().cloned().map_or_else(|| RunError::Fault(node.fault()), RunError::Expelled)
}
