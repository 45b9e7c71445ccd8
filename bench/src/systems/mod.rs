//! The systems under test: `repl` and others.
//!
//! A [`System`] is started for one measurement, with an empty directory and a fixed configuration, and killed
//! afterwards. While it runs, the load only needs to know where to publish and subscribe, and which processes to
//! measure, so load, in-flight limit and checks are the same for all systems. Each system has a file here, and its
//! configuration in `bench/peers`.

mod axum;
mod baseline;
mod centrifugo;
mod clients;
mod cloud;
mod cpu_limit;
mod etcd;
mod fleet;
mod mercure;
mod nats;
mod nchan;
mod node;
mod postgres;
mod postgres_home;
mod proxy;
mod redis;
mod repl;
mod running;
mod selection;
mod server;
mod setup;

use std::env;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Serialize, Serializer};

pub(crate) use self::axum::serve as serve_axum;
pub(crate) use self::baseline::serve as serve_baseline;
pub(crate) use self::clients::Clients;
pub(crate) use self::cloud::{Cloud, Disk, SERVE_VOLUME, Volume, serve_volume};
pub(crate) use self::cpu_limit::CpuLimit;
pub(crate) use self::fleet::Fleet;
pub(crate) use self::mercure::{PATH as HUB_PATH, TOKEN as HUB_TOKEN};
pub(crate) use self::postgres::Postgres;
pub(crate) use self::proxy::{Proxy, ProxyKind};
pub(crate) use self::repl::Cluster;
pub(crate) use self::running::RunningSystem;
pub(crate) use self::selection::{Selection, SystemsUnderTest};
use self::server::{Server, free_address};
pub(crate) use self::setup::Setup;
use self::setup::competitor_file;
use crate::wire::http::{self, Body};
use crate::wire::{Client, PublishEndpoint, SubscribeEndpoint, SubscribedWhen, Transport};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum System {
    Repl,
    Repl3,
    ReplHub,
    ReplHub3,
    Mercure,
    Centrifugo,
    Nchan,
    Node,
    NodeRedis,
    NodeRepl,
    Axum,
    /// A minimal server: a lower bound for the cost of a delivery.
    Baseline,
    Nats,
    JetstreamSync,
    Jetstream,
    Jetstream1,
    RedisStreams,
    Etcd,
}

impl System {
    pub(crate) const ALL: [Self; 18] = [
        Self::Repl,
        Self::Repl3,
        Self::ReplHub,
        Self::ReplHub3,
        Self::Mercure,
        Self::Centrifugo,
        Self::Nchan,
        Self::Node,
        Self::NodeRedis,
        Self::NodeRepl,
        Self::Axum,
        Self::Baseline,
        Self::Nats,
        Self::JetstreamSync,
        Self::Jetstream,
        Self::Jetstream1,
        Self::RedisStreams,
        Self::Etcd,
    ];

    /// The name on the command line and in tables.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Repl => "repl",
            Self::Repl3 => "repl-3",
            Self::ReplHub => "repl-hub",
            Self::ReplHub3 => "repl-hub-3",
            Self::Mercure => "mercure",
            Self::Centrifugo => "centrifugo",
            Self::Nchan => "nchan",
            Self::Node => "node",
            Self::NodeRedis => "node-redis",
            Self::NodeRepl => "node-repl",
            Self::Axum => "axum",
            Self::Baseline => "floor",
            Self::Nats => "nats",
            Self::JetstreamSync => "jetstream-sync",
            Self::Jetstream => "jetstream",
            Self::Jetstream1 => "jetstream-1",
            Self::RedisStreams => "redis-streams",
            Self::Etcd => "etcd",
        }
    }

    pub(crate) fn configuration(self) -> &'static str {
        match self {
            Self::Repl => "one node, defaults",
            Self::Repl3 => "three nodes, defaults",
            Self::ReplHub => "one node, as a Mercure hub",
            Self::ReplHub3 => "three nodes, as a Mercure hub",
            Self::Mercure => "the reference Mercure hub, with Bolt",
            Self::Centrifugo => "one node, memory engine, no history, unidirectional SSE",
            Self::Nchan => "nginx with Nchan, one worker, EventSource",
            Self::Node => "Node.js, one process, SSE by hand",
            Self::NodeRedis => "Node.js with Redis Pub/Sub, SSE by hand",
            Self::NodeRepl => "Node.js publishes to one node of repl, which its subscribers read",
            Self::Axum => "axum `Sse` over a tokio broadcast channel, TCP_NODELAY",
            Self::Baseline => "minimal server: acks a publish, then writes the same bytes to each socket",
            Self::Nats => "NATS core, one server, its own protocol; acknowledged by PONG",
            Self::JetstreamSync => "three servers, R3, files, `sync_interval: always`",
            Self::Jetstream => "three servers, R3, files, default `sync_interval` (2 min: not durable)",
            Self::Jetstream1 => "one server, files, default `sync_interval` (2 min: not durable)",
            Self::RedisStreams => "one server, `XADD`, `appendfsync always`",
            Self::Etcd => "three members, its JSON gateway",
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|system| system.name() == name)
    }

    /// Whether the system pushes messages to subscribers.
    pub(crate) fn fans_out(self) -> bool {
        self < Self::JetstreamSync
    }

    /// Whether the system stores acknowledged messages.
    pub(crate) fn stores_messages(self) -> bool {
        matches!(self, Self::Repl | Self::Repl3) || self.is_hub() || !self.fans_out()
    }

    /// Whether the system is used through the Mercure protocol.
    pub(crate) fn is_hub(self) -> bool {
        matches!(self, Self::ReplHub | Self::ReplHub3 | Self::Mercure)
    }

    /// Whether the system is used through `repl`'s own API.
    pub(crate) fn uses_repl_api(self) -> bool {
        matches!(self, Self::Repl | Self::Repl3)
    }

    /// The number of nodes, if the system is `repl`.
    pub(crate) fn repl_nodes(self) -> Option<usize> {
        match self {
            Self::Repl | Self::ReplHub => Some(1),
            Self::Repl3 | Self::ReplHub3 => Some(3),
            _ => None,
        }
    }

    /// Whether a request can publish this many messages.
    pub(crate) fn takes_batches_of(self, messages: usize) -> bool {
        messages == 1 || self.uses_repl_api()
    }

    /// Whether the system can be set up for these clients.
    pub(crate) fn serves(self, clients: Clients) -> bool {
        clients == Clients::default() || self.uses_repl_api() || matches!(self, Self::Nchan | Self::Centrifugo)
    }

    /// Whether a subscriber that reconnects can get the messages that it has missed.
    pub(crate) fn resumes(self) -> bool {
        self.uses_repl_api() || matches!(self, Self::Nchan | Self::Centrifugo)
    }

    /// Why the system can't be measured, if a file that it needs is missing.
    pub(crate) fn skip_reason(self, setup: &Setup) -> Option<String> {
        let needs: &[&str] = match self {
            Self::Repl | Self::Repl3 | Self::ReplHub | Self::ReplHub3 | Self::Axum | Self::Baseline => &[],
            Self::Centrifugo => centrifugo::REQUIRED_FILES,
            Self::Mercure => mercure::REQUIRED_FILES,
            Self::Nchan => nchan::REQUIRED_FILES,
            Self::Node | Self::NodeRepl => node::REQUIRED_FILES,
            Self::NodeRedis => node::REQUIRED_FILES_WITH_REDIS,
            Self::Nats | Self::JetstreamSync | Self::Jetstream | Self::Jetstream1 => nats::REQUIRED_FILES,
            Self::RedisStreams => redis::REQUIRED_FILES,
            Self::Etcd => etcd::REQUIRED_FILES,
        };

        let missing: Vec<_> = needs.iter().copied().filter(|name| setup.find(name).is_none()).collect();
        let remedy = if self == Self::Mercure { "put it on PATH" } else { "run bench/peers/install" };
        (!missing.is_empty()).then(|| format!("no {} here: {remedy}", missing.join(", ")))
    }

    /// Starts the system, ready for this many connections.
    ///
    /// # Errors
    /// The system doesn't start.
    pub(crate) async fn start(self, setup: &Setup, connections: usize) -> Result<RunningSystem> {
        let dir = setup.temporary_dir()?;
        let flags = ["--max-connections", &(connections + 100).to_string()];
        let nodes = self.repl_nodes().unwrap_or(1);

        let started = match self {
            Self::Repl | Self::NodeRepl | Self::Repl3 => {
                let cluster = Cluster::start(setup, dir.path(), nodes, &flags).await?;
                cluster.create_topics("bench", 1).await?;
                match self {
                    Self::NodeRepl => node::start_with_repl(setup, dir.path(), cluster).await,
                    _ => Ok(StartedSystem::repl(cluster)),
                }
            }
            Self::ReplHub | Self::ReplHub3 => mercure::start_repl(setup, dir.path(), nodes, &flags).await,
            Self::Mercure => mercure::start_reference(setup, dir.path()).await,
            Self::Nchan => nchan::start(setup, dir.path()).await,
            Self::Node => node::start(setup, dir.path()).await,
            Self::NodeRedis => node::start_with_redis(setup, dir.path()).await,
            Self::Axum => StartedSystem::built_in(setup, dir.path(), "serve-axum", "0.8").await,
            Self::Baseline => {
                StartedSystem::built_in(setup, dir.path(), "serve-floor", env!("CARGO_PKG_VERSION")).await
            }
            Self::Centrifugo => centrifugo::start(setup, dir.path()).await,
            Self::Nats => nats::start_core(setup, dir.path()).await,
            Self::JetstreamSync => nats::start_jetstream(setup, dir.path(), true).await,
            Self::Jetstream => nats::start_jetstream(setup, dir.path(), false).await,
            Self::Jetstream1 => nats::start_single_jetstream(setup, dir.path()).await,
            Self::RedisStreams => redis::start(setup, dir.path()).await,
            Self::Etcd => etcd::start(setup, dir.path()).await,
        };

        let started = started.with_context(|| format!("{} failed to start", self.name()))?;
        Ok(RunningSystem::new(self, setup, started, dir))
    }
}

impl Serialize for System {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.name())
    }
}

#[derive(Debug)]
struct StartedSystem {
    version: String,
    publish_endpoint: PublishEndpoint,
    subscribe_endpoint: Option<SubscribeEndpoint>,
    cluster: Option<Cluster>,
    servers: Vec<Server>,
}

impl StartedSystem {
    /// A system that is published to over HTTP, with the bare value as the body, and subscribed to over SSE.
    fn sse(version: String, address: SocketAddr, paths: [&str; 2], servers: Vec<Server>) -> Self {
        let (publish_endpoint, subscribe_endpoint) = sse_endpoints(Transport::Http1, address, paths);
        Self { version, publish_endpoint, subscribe_endpoint: Some(subscribe_endpoint), cluster: None, servers }
    }

    /// Starts a server that is part of this program.
    async fn built_in(setup: &Setup, dir: &Path, mode: &str, version: &str) -> Result<Self> {
        let address = free_address()?;
        let mut command = setup.command(&env::current_exe().context("can't find this program")?);
        command.args([mode, &address.to_string()]);

        let mut server = Server::start(command, &dir.join("log"))?;
        server.wait_for_port(address).await?;
        Ok(Self::sse(version.to_owned(), address, ["/bench"; 2], vec![server]))
    }

    fn repl(cluster: Cluster) -> Self {
        Self {
            version: cluster.version().to_owned(),
            publish_endpoint: cluster.publish_endpoint("bench"),
            subscribe_endpoint: Some(cluster.audience_endpoint()),
            cluster: Some(cluster),
            servers: Vec::new(),
        }
    }
}

/// Returns the endpoints of a server that takes the bare value as the body, and whose streams are live once they have
/// their headers.
fn sse_endpoints(
    transport: Transport,
    address: SocketAddr,
    [publish, subscribe]: [&str; 2],
) -> (PublishEndpoint, SubscribeEndpoint) {
    let publish = http::PublishEndpoint {
        servers: vec![address],
        path: publish.to_owned(),
        body: Body::Bare,
        client: Client::backend(transport),
    };
    let subscribe = SubscribeEndpoint::Sse {
        servers: vec![address],
        path: subscribe.to_owned(),
        subscribed_when: SubscribedWhen::HeadersReceived,
        client: Client::subscriber(transport),
    };
    (PublishEndpoint::Http(publish), subscribe)
}
