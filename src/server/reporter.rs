//! Tells the program that runs a server how its node is doing.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::interval;
use tokio_util::sync::CancellationToken;

use super::host::{Host, OwnedEvent};
use super::{RunError, StartupReport, ready_file};
use crate::config::Config;
use crate::node::{ClusterView, Node, Role};

/// Interval between status lines ([`OwnedEvent::Condition`]).
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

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
        }
    }
}

/// The status of a node in one line.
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
