//! A system while it runs: its endpoints, and the CPU time and memory of its processes.

use std::io;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;
use tempfile::TempDir;

use super::server::Server;
use super::{Clients, Cluster, Setup, StartedSystem, System, centrifugo, etcd, nats, nchan, redis};
use crate::meter::counts::{Counters, Interval, Snapshot, to_f64};
use crate::meter::disk;
use crate::meter::process::{self, Memory};
use crate::print_progress;
use crate::wire::jetstream::Jetstream;
use crate::wire::{PublishEndpoint, SubscribeEndpoint};

/// The number of messages that a channel of Nchan or Centrifugo keeps, according to their configurations.
const HISTORY_MAX: usize = 4096;

#[derive(Debug)]
pub(crate) struct RunningSystem {
    pub(crate) system: System,
    pub(crate) version: String,
    pub(crate) clients: Clients,
    pub(crate) publish_endpoint: PublishEndpoint,
    /// Where to subscribe, or `None` if the system has no push subscriptions.
    pub(crate) subscribe_endpoint: Option<SubscribeEndpoint>,
    /// The `repl` cluster, if the system is `repl` or is built on it.
    pub(crate) cluster: Option<Cluster>,
    servers: Vec<Server>,
    profiler_markers: bool,
    dir: TempDir,
}

impl RunningSystem {
    pub(super) fn new(system: System, setup: &Setup, started: StartedSystem, dir: TempDir) -> Self {
        let StartedSystem { version, publish_endpoint, subscribe_endpoint, cluster, servers } = started;
        let Setup { clients, profiler_markers, .. } = *setup;
        Self { system, clients, version, publish_endpoint, subscribe_endpoint, cluster, servers, profiler_markers, dir }
    }

    /// Fetches the metrics of `repl`, summed over all nodes. They are empty for other systems.
    pub(crate) async fn counters(&self) -> Result<Counters> {
        match &self.cluster {
            Some(cluster) => cluster.counters().await,
            None => Ok(Counters::default()),
        }
    }

    /// Reads the CPU time and the metrics of all the system's processes.
    pub(crate) async fn snapshot(&self) -> Result<Snapshot> {
        let counters = self.counters().await?;
        Snapshot::new(self.cpu_time()?, counters)
    }

    /// Whether the system's processes have used enough CPU time since `then` for the kernel to count it.
    pub(crate) fn has_worked_since(&self, then: &Snapshot) -> bool {
        self.cpu_time().is_ok_and(|now| now > then.servers)
    }

    fn cpu_time(&self) -> Result<Duration> {
        self.pids().into_iter().map(process::cpu_time).sum()
    }

    /// Begins a measurement.
    pub(crate) async fn begin(&self) -> Result<Snapshot> {
        if self.profiler_markers {
            let followers = self.followers().await?;
            let name = |pid| format!("{}={pid}", if followers.contains(&pid) { "follower" } else { "server" });
            print_progress(format_args!("begin {}", self.pids().into_iter().map(name).collect::<Vec<_>>().join(" ")));

            // This blocks only the current thread. The load runs on others.
            io::stdin().read_line(&mut String::new()).context("can't wait for the profiler")?;
        }
        self.snapshot().await
    }

    /// Ends a measurement, in which an operation was done this many times.
    pub(crate) async fn end(&self, begin: Snapshot, operation: &str, count: u64) -> Result<Interval> {
        let interval = begin.until(self.snapshot().await?);
        if self.profiler_markers {
            print_progress(format_args!(
                "end {operation} {} {}",
                interval.per_second(count),
                interval.server_us_per(count)
            ));
        }
        Ok(interval)
    }

    /// Kills the first server, and starts it again. Returns how long it took to serve its data.
    pub(crate) async fn restart(&mut self) -> Result<Duration> {
        if let Some(cluster) = &mut self.cluster {
            cluster.kill(0);
            let began = Instant::now();
            cluster.restart(0).await?;
            return Ok(began.elapsed());
        }

        let server = self.servers.first_mut().context("no server is running")?;
        server.stop(Signal::KILL);

        let began = Instant::now();
        server.start_again()?;
        server.wait_for("data", async || competitor_topics(&self.publish_endpoint).await.ok()).await?;
        Ok(began.elapsed())
    }

    /// Counts the topics on the first server.
    pub(crate) async fn topics(&self) -> Result<f64> {
        match &self.cluster {
            Some(cluster) => Ok(cluster.counters_of(0).await?.get("topics")),
            None => competitor_topics(&self.publish_endpoint).await.map(to_f64),
        }
    }

    pub(crate) fn first_pid(&self) -> Result<u32> {
        self.pids().first().copied().context("no server is running")
    }

    /// The processes of `repl`'s followers.
    pub(crate) async fn followers(&self) -> Result<Vec<u32>> {
        let Some(cluster) = &self.cluster else { return Ok(Vec::new()) };
        let leader = cluster.leader().await?;
        Ok(cluster.pids().enumerate().filter(|(node, _)| *node != leader).map(|(_, pid)| pid).collect())
    }

    /// The memory of all the system's processes.
    pub(crate) fn memory(&self) -> Result<Memory> {
        self.pids().into_iter().map(process::memory).sum()
    }

    /// See [`disk::written_bytes`].
    pub(crate) fn disk_bytes(&self) -> Option<u64> {
        disk::written_bytes(self.dir.path())
    }

    fn pids(&self) -> Vec<u32> {
        let nodes = self.cluster.iter().flat_map(Cluster::pids);
        nodes.chain(self.servers.iter().map(Server::pid)).flat_map(process::tree).collect()
    }

    /// # Errors
    /// The system has no push subscriptions.
    pub(crate) fn subscribe_endpoint(&self) -> Result<&SubscribeEndpoint> {
        self.subscribe_endpoint.as_ref().with_context(|| format!("{} has no subscribers", self.system.name()))
    }

    /// The endpoints of another topic, which keeps this many messages for subscribers that resume.
    pub(crate) async fn topic_with_history(&self, messages: usize) -> Result<(PublishEndpoint, SubscribeEndpoint)> {
        if let Some(cluster) = &self.cluster {
            cluster.create_topic_with_retention("missed:0", messages).await?;
            return Ok((cluster.publish_endpoint("missed"), cluster.subscribe_endpoint("missed")));
        }

        ensure!(messages <= HISTORY_MAX, "{} keeps only {HISTORY_MAX} messages", self.system.name());
        let SubscribeEndpoint::Sse { servers, .. } = self.subscribe_endpoint()? else { bail!("it has no history") };
        match (self.system, servers.as_slice()) {
            (System::Nchan, [address]) => Ok(nchan::endpoints(self.clients, *address, "missed_")),
            (System::Centrifugo, [address]) => Ok(centrifugo::history_endpoints(self.clients, *address)),
            _ => bail!("it has no history"),
        }
    }

    /// Counts the stored messages, if the system reports them.
    pub(crate) async fn stored(&self, topics: usize) -> Result<Option<u64>> {
        match (self.system, &self.cluster, &self.publish_endpoint) {
            (system, Some(cluster), _) if !system.is_hub() => cluster.stored("bench", topics).await.map(Some),
            (
                System::JetstreamSync | System::Jetstream | System::Jetstream1,
                _,
                PublishEndpoint::Nats { server, .. },
            ) => nats::stored(*server).await.map(Some),
            (System::RedisStreams, _, PublishEndpoint::Redis { server }) => redis::stored(*server).await.map(Some),
            (System::Etcd, _, PublishEndpoint::Http(publish_endpoint)) => {
                etcd::stored(publish_endpoint).await.map(Some)
            }
            _ => Ok(None),
        }
    }
}

async fn competitor_topics(endpoint: &PublishEndpoint) -> Result<u64> {
    match endpoint {
        PublishEndpoint::Nats { server, .. } => Ok(Jetstream::open(*server).await?.state().await?.num_subjects),
        PublishEndpoint::Redis { server } => redis::streams(*server).await,
        PublishEndpoint::Http(_) => bail!("it doesn't count its topics"),
    }
}
