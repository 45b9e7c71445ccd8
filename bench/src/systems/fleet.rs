//! A group of `repl` nodes, or of Centrifugo nodes with Redis, that can be killed, stopped and started one by one. The
//! nodes may be behind a proxy.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::time::{Instant, sleep};

use super::cpu_limit::CpuLimit;
use super::server::Server;
use super::{Cluster, Proxy, Setup, System, centrifugo, redis};
use crate::load::crowd::Route;
use crate::meter::counts::Counters;

const METRICS_TIMEOUT: Duration = Duration::from_secs(30);
const METRICS_RETRY: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct Fleet {
    nodes: Nodes,
    addresses: Vec<SocketAddr>,
    proxy: Option<(Server, Route)>,
    cpu_limits: Vec<CpuLimit>,
    /// The versions, and the settings that differ from the defaults.
    pub(crate) configuration: String,
    dir: TempDir,
}

#[derive(Debug)]
enum Nodes {
    Repl(Cluster),
    Centrifugo { nodes: Vec<(Server, SocketAddr)>, redis: Server },
}

impl Fleet {
    /// The default keep-alive interval of `repl`.
    pub(crate) const KEEP_ALIVE_SECONDS: usize = 15;

    /// Starts `count` nodes. `keep_alive_seconds` applies only to Centrifugo: `repl` takes it from the flags of
    /// `setup`.
    pub(crate) async fn start(system: System, setup: &Setup, count: usize, keep_alive_seconds: usize) -> Result<Self> {
        let dir = setup.temporary_dir()?;
        let (addresses, configuration, nodes) = if system == System::Centrifugo {
            let (server, address) =
                redis::run(setup, dir.path(), include_str!("../../peers/redis/pubsub.conf")).await?;
            let mut nodes = Vec::new();
            for number in 0..count {
                nodes.push(centrifugo::start_with_redis(setup, dir.path(), number, address, keep_alive_seconds).await?);
            }

            let configuration = format!(
                "Centrifugo {} with peers/centrifugo/crowd.toml, pings every {keep_alive_seconds}s; Redis {}, which stores nothing \
                 on disk and never fails",
                setup.version("centrifugo", "version")?,
                redis::version(address).await?
            );
            let addresses: Vec<_> = nodes.iter().map(|(_, address)| *address).collect();
            (addresses, configuration, Nodes::Centrifugo { nodes, redis: server })
        } else {
            let cluster = Cluster::start(setup, dir.path(), count, &[]).await?;
            let configuration = format!("repl {} {}", cluster.version(), cluster.settings().join(" "));
            (cluster.addresses(), configuration, Nodes::Repl(cluster))
        };

        Ok(Self { nodes, addresses, proxy: None, cpu_limits: Vec::new(), configuration, dir })
    }

    /// Puts a proxy for this many users in front of the nodes.
    pub(crate) async fn add_proxy(&mut self, proxy: &Proxy, setup: &Setup, users: usize) -> Result<()> {
        self.proxy = Some(proxy.start(setup, self.dir.path(), &self.addresses, users).await?);
        self.configuration = format!("{}, behind {}", self.configuration, proxy.describe(setup)?);
        Ok(())
    }

    pub(crate) fn route(&self) -> Route {
        self.proxy.as_ref().map_or_else(|| Route::Nodes(self.addresses.clone()), |(_, route)| route.clone())
    }

    /// Limits each running node, and Redis, to this many cores. A proxy has no limit.
    pub(crate) fn limit_cpu(&mut self, cores: f64) -> Result<()> {
        let pids: Vec<u32> = match &self.nodes {
            Nodes::Repl(cluster) => cluster.pids().collect(),
            Nodes::Centrifugo { nodes, redis } => {
                nodes.iter().map(|(node, _)| node.pid()).chain([redis.pid()]).collect()
            }
        };
        self.cpu_limits = pids.into_iter().map(|pid| CpuLimit::apply(pid, cores)).collect::<Result<_>>()?;
        self.configuration = format!("{}; {cores} cores for each server", self.configuration);
        Ok(())
    }

    pub(crate) fn lift_cpu_limits(&mut self) {
        self.cpu_limits.clear();
    }

    pub(crate) fn proxy_pid(&self) -> Option<u32> {
        self.proxy.as_ref().map(|(server, _)| server.pid())
    }

    /// The index of the leader, or `None` for Centrifugo, whose nodes are all alike.
    pub(crate) async fn leader(&self) -> Result<Option<usize>> {
        match &self.nodes {
            Nodes::Repl(cluster) => cluster.leader().await.map(Some),
            Nodes::Centrifugo { .. } => Ok(None),
        }
    }

    /// Fetches the metrics of each running node of `repl`. It retries, because a node at its connection limit closes new
    /// connections.
    pub(crate) async fn counters(&self) -> Result<Vec<Counters>> {
        let Nodes::Repl(cluster) = &self.nodes else { return Ok(Vec::new()) };
        let deadline = Instant::now() + METRICS_TIMEOUT;
        loop {
            match cluster.counters_of_each().await {
                Err(_) if Instant::now() < deadline => sleep(METRICS_RETRY).await,
                result => return result,
            }
        }
    }

    /// Sends a signal, and waits for the exit.
    pub(crate) async fn stop(&mut self, number: usize, signal: Signal) -> Result<()> {
        match &mut self.nodes {
            Nodes::Repl(cluster) => cluster.stop(number, signal).await,
            Nodes::Centrifugo { nodes, .. } => nodes.get_mut(number).context("no such node")?.0.end(signal).await,
        }
    }

    /// Starts a stopped node, and waits until it is ready, so that a rolling restart can go on to the next node.
    pub(crate) async fn restart(&mut self, number: usize) -> Result<()> {
        match &mut self.nodes {
            Nodes::Repl(cluster) => {
                cluster.restart(number).await?;
                cluster.wait_until_ready(number).await
            }
            Nodes::Centrifugo { nodes, .. } => {
                let (server, address) = nodes.get_mut(number).context("no such node")?;
                server.start_again()?;
                server.wait_for_port(*address).await
            }
        }
    }
}
