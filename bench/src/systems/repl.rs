//! `repl`: the released program, with a data directory on disk for each node.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Duration, sleep};

use super::clients::{write, write_identity};
use super::cloud::{Cloud, Disk, Relay, Volume};
use super::server::{START_TIMEOUT, Server, free_address};
use super::{Clients, Setup};
use crate::load::audience::Audience;
use crate::meter::counts::Counters;
use crate::wire::http::{self, Body, Connection};
use crate::wire::{Client, PublishEndpoint, SubscribeEndpoint, SubscribedWhen, TOKEN_SECRET, token};

const READY_FILE: &str = "ready.json";

const POLL_EVERY: Duration = Duration::from_millis(10);

/// The number of concurrent requests when creating or counting topics.
const CONCURRENCY: usize = 64;

/// The most voters of a cluster. Further nodes stay learners.
const VOTERS_MAX: usize = 5;

/// A flag that lifts the limit on topics, for the modes with many topics.
const MAX_TOPICS: &str = "--max-topics=100000000";

/// A running cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    nodes: Vec<Node>,
    clients: Clients,
    /// The client that publishes, and manages topics.
    backend: Client,
}

#[derive(Debug)]
struct Node {
    setup: Setup,
    dir: PathBuf,
    flags: Vec<String>,
    /// The node's process, or `None` while the node is down.
    server: Option<Server>,
    ready: ReadyFile,
    /// The volume is declared after the server, so that it is unmounted after the server has exited.
    volume: Option<Volume>,
    _relay: Option<Relay>,
}

/// The contents of the `--ready-file` that a node writes once it serves requests.
#[derive(Clone, Debug, Deserialize)]
struct ReadyFile {
    version: String,
    node: u64,
    listen: SocketAddr,
    peer: String,
}

#[derive(Debug, Deserialize)]
struct ClusterStatus {
    leader: Option<u64>,
    nodes: Vec<Member>,
}

#[derive(Debug, Deserialize)]
struct Member {
    role: String,
    state: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Topic {
    next_seq: u64,
}

impl Cluster {
    /// Starts nodes, and waits until the cluster is complete. `flags` apply to each node.
    pub(super) async fn start(setup: &Setup, dir: &Path, nodes: usize, flags: &[&str]) -> Result<Self> {
        ensure!(setup.repl.is_file(), "there is no server at {}: build it, or pass --repl", setup.repl.display());

        let setup = &for_clients(setup, dir)?;
        let mut cluster = Self { nodes: Vec::new(), clients: setup.clients, backend: backend(setup) };
        for number in 1..=nodes {
            let role = match cluster.nodes.first() {
                Some(first) => vec!["--join", first.ready.peer.as_str()],
                None if nodes > 1 => vec!["--bootstrap"],
                None => vec![],
            };
            let flags = [&role, flags].concat();
            let node = Node::start(setup, &dir.join(number.to_string()), &flags).await?;
            cluster.nodes.push(node);
        }

        cluster.wait_for_voters().await?;
        Ok(cluster)
    }

    /// Waits until every node sees all others as up, and as many voters as there can be.
    pub(crate) async fn wait_for_voters(&self) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        for node in &self.nodes {
            loop {
                let status: ClusterStatus = node.get("/cluster").await?;
                let up = || status.nodes.iter().filter(|member| member.state == "up");
                let voting = up().filter(|member| member.role != "learner").count();
                let nodes = self.nodes.len();
                if status.leader.is_some() && up().count() == nodes && voting == nodes.min(VOTERS_MAX) {
                    break;
                }

                ensure!(Instant::now() < deadline, "only {voting} of {nodes} nodes are voters");
                sleep(POLL_EVERY).await;
            }
        }
        Ok(())
    }

    /// Waits for a leader, and returns its index.
    pub(crate) async fn leader(&self) -> Result<usize> {
        let deadline = Instant::now() + START_TIMEOUT;
        let leader = loop {
            let status: ClusterStatus = self.running()?.get("/cluster").await?;
            if let Some(leader) = status.leader {
                break leader;
            }
            ensure!(Instant::now() < deadline, "the cluster has no leader");
            sleep(POLL_EVERY).await;
        };

        let at = self.nodes.iter().position(|node| node.ready.node == leader);
        at.context("the leader is none of the nodes that were started")
    }

    /// Starts another node that doesn't vote, and waits until it serves.
    pub(crate) async fn add_learner(&mut self) -> Result<()> {
        self.add_node(&["--learner"]).await
    }

    /// Starts another node that may vote, and waits until it is ready.
    pub(crate) async fn add_voter(&mut self) -> Result<()> {
        self.add_node(&[]).await?;
        self.wait_until_ready(self.nodes.len() - 1).await
    }

    async fn add_node(&mut self, flags: &[&str]) -> Result<()> {
        let first = self.nodes.first().context("no such node")?;
        let dir = first.dir.with_file_name((self.nodes.len() + 1).to_string());
        let flags = [&["--join", first.ready.peer.as_str()], flags].concat();
        let node = Node::start(&first.setup, &dir, &flags).await?;
        self.nodes.push(node);
        Ok(())
    }

    /// The directory that has the first node's `data`.
    pub(crate) fn first_dir(&self) -> Result<&Path> {
        Ok(&self.nodes.first().context("no such node")?.dir)
    }

    /// The nodes' imitated volumes, if they have any.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = &Volume> {
        self.nodes.iter().filter_map(|node| node.volume.as_ref())
    }

    pub(crate) fn signal(&self, number: usize, signal: Signal) -> Result<()> {
        self.server(number)?.signal(signal)
    }

    /// Kills a node without a shutdown.
    pub(crate) fn kill(&mut self, number: usize) {
        if let Some(node) = self.nodes.get_mut(number) {
            node.server = None;
        }
    }

    /// Sends a node a signal, and waits for its exit.
    pub(super) async fn stop(&mut self, number: usize, signal: Signal) -> Result<()> {
        let server = self.nodes.get_mut(number).and_then(|node| node.server.take());
        server.context("the node is not running")?.end(signal).await
    }

    /// Waits until a node is ready, which means that the next one may be stopped.
    pub(super) async fn wait_until_ready(&self, number: usize) -> Result<()> {
        let node = self.nodes.get(number).context("no such node")?;
        let deadline = Instant::now() + START_TIMEOUT;
        while node.connect().await?.get("/readyz").await?.status != 200 {
            ensure!(Instant::now() < deadline, "the node doesn't get ready");
            sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    /// The flags that all nodes have, except those that name files.
    pub(super) fn settings(&self) -> Vec<&str> {
        let flags = self.nodes.iter().take(1).flat_map(|node| &node.setup.flags).map(String::as_str);
        flags.filter(|flag| !flag.contains('/')).chain([MAX_TOPICS]).collect()
    }

    /// Restarts a killed node with its data.
    pub(crate) async fn restart(&mut self, number: usize) -> Result<()> {
        let node = self.nodes.get_mut(number).context("no such node")?;
        let (server, ready) = run(&node.setup, &node.dir, &node.flags).await?;
        node.server = Some(server);
        node.ready = ready;
        Ok(())
    }

    /// Like [`Self::restart`], but doesn't wait until the node is ready.
    pub(crate) fn restart_in_background(&mut self, number: usize) -> Result<()> {
        let node = self.nodes.get_mut(number).context("no such node")?;
        node.server = Some(spawn(&node.setup, &node.dir, &node.flags)?);
        Ok(())
    }

    pub(crate) fn version(&self) -> &str {
        self.nodes.first().map_or("", |node| node.ready.version.as_str())
    }

    pub(crate) fn pid(&self, number: usize) -> Result<u32> {
        self.server(number).map(Server::pid)
    }

    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.nodes.iter().filter_map(|node| node.server.as_ref()).map(Server::pid)
    }

    /// The metrics of all running nodes, summed.
    pub(crate) async fn counters(&self) -> Result<Counters> {
        let mut sum = Counters::default();
        for counters in self.counters_of_each().await? {
            sum.add(&counters);
        }
        Ok(sum)
    }

    pub(crate) async fn counters_of_each(&self) -> Result<Vec<Counters>> {
        let mut each = Vec::new();
        for node in self.nodes.iter().filter(|node| node.server.is_some()) {
            each.push(node.counters().await?);
        }
        Ok(each)
    }

    pub(crate) async fn counters_of(&self, number: usize) -> Result<Counters> {
        self.nodes.get(number).context("no such node")?.counters().await
    }

    /// The Raft term of the first node.
    pub(crate) async fn term(&self) -> Result<f64> {
        Ok(self.counters_of(0).await?.get("raft_term"))
    }

    /// What a node has logged since its last start.
    pub(crate) fn log(&self, number: usize) -> String {
        self.nodes.get(number).and_then(|node| fs::read_to_string(node.dir.join("log")).ok()).unwrap_or_default()
    }

    /// Runs a command of `repl`. Returns its peak memory in KiB, unless it ended too soon to be measured.
    pub(crate) async fn run_command(&self, arguments: &[&str]) -> Result<Option<u64>> {
        let node = self.running()?;
        let mut command = Command::new(&node.setup.repl);
        command.args(arguments);
        Server::start(command, &node.dir.join("command.log"))?.watch_until_exit().await
    }

    /// How long each checkpoint (flush of state to disk) of the first node took, if its log level shows them.
    pub(crate) fn checkpoints_ms(&self) -> Vec<f64> {
        let log = self.log(0);
        let words = log.lines().filter(|line| line.contains("checkpoint")).flat_map(str::split_whitespace);
        words.filter_map(|word| word.strip_prefix("elapsed_ms=")?.parse().ok()).collect()
    }

    /// Where to publish to topics of this name, on all running nodes.
    pub(crate) fn publish_endpoint(&self, name: &str) -> PublishEndpoint {
        PublishEndpoint::Http(http::PublishEndpoint {
            servers: self.addresses(),
            path: format!("/topics/{name}:{{topic}}"),
            body: Body::Repl,
            client: self.backend.clone(),
        })
    }

    /// Restricts an endpoint to the leader.
    pub(crate) async fn leader_endpoint(&self, mut endpoint: PublishEndpoint) -> Result<PublishEndpoint> {
        let leader = self.nodes.get(self.leader().await?).context("no such node")?.ready.listen;
        if let PublishEndpoint::Http(http) = &mut endpoint {
            http.servers = vec![leader];
        }
        Ok(endpoint)
    }

    /// Where to subscribe to the first topic of this name, on all running nodes.
    pub(crate) fn subscribe_endpoint(&self, name: &str) -> SubscribeEndpoint {
        self.stream_endpoint(format!("/topics/{name}:0/sse"), &[format!("{name}:0")])
    }

    /// Where the benchmark's subscribers connect to read the `bench` topics.
    pub(super) fn audience_endpoint(&self) -> SubscribeEndpoint {
        let topics = self.clients.topics("bench:", "shared:");
        match self.clients.audience {
            Audience::Everyone => self.subscribe_endpoint("bench"),
            Audience::OneUser => self.stream_endpoint(format!("/sse?topic={}", topics.join("&topic=")), &topics),
        }
    }

    fn stream_endpoint(&self, path: String, topics: &[String]) -> SubscribeEndpoint {
        let Clients { transport, tokens, compress, .. } = self.clients;
        let mut client = Client::subscriber(transport);

        if tokens {
            let claims = json!({ "repl": { "subscribe": topics } });
            client = client.with_token(claims).with_headers("authorization: Bearer {token}\r\n");
        }
        if compress {
            client = client.accepting_gzip();
        }

        let subscribed_when = SubscribedWhen::ServerConfirms;
        let endpoint = SubscribeEndpoint::Sse { servers: self.addresses(), path, subscribed_when, client };
        if compress { endpoint.with("compress", "gzip") } else { endpoint }
    }

    /// The URL to publish to the first topic of this name.
    pub(super) fn url_of(&self, name: &str) -> Result<String> {
        Ok(format!("http://{}/topics/{name}:0", self.running()?.ready.listen))
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().filter(|node| node.server.is_some()).map(|node| node.ready.listen).collect()
    }

    /// Creates topics named `<name>:0`, `<name>:1` …
    pub(crate) async fn create_topics(&self, name: &str, count: usize) -> Result<()> {
        let name = name.to_owned();
        let body = move |topic: usize| json!({ "name": format!("{name}:{topic}") }).to_string();
        self.request_per_topic(count, move |topic| ("/topics".to_owned(), Some(body(topic)))).await.map(drop)
    }

    /// Creates a topic that retains this many messages of any size.
    pub(crate) async fn create_topic_with_retention(&self, topic: &str, messages: usize) -> Result<()> {
        let body = json!({ "name": topic, "retention": { "maxMessages": messages, "maxBytes": 1_u64 << 40 } });
        let mut connection = self.running()?.connect().await?;
        let response = connection.post("/topics", "content-type: application/json\r\n", &body.to_string()).await?;
        response.json::<Topic>(&[201]).map(drop).with_context(|| format!("can't create {topic}"))
    }

    /// Counts the messages that were published to these topics.
    pub(crate) async fn stored(&self, name: &str, topics: usize) -> Result<u64> {
        let name = name.to_owned();
        let topics = self.request_per_topic(topics, move |topic| (format!("/topics/{name}:{topic}"), None)).await?;
        Ok(topics.iter().map(|topic| topic.next_seq - 1).sum())
    }

    /// Sends one request for each topic. `request` returns its path, and a body if it is a POST.
    async fn request_per_topic(
        &self,
        count: usize,
        request: impl Fn(usize) -> (String, Option<String>) + Clone + Send + 'static,
    ) -> Result<Vec<Topic>> {
        let address = self.running()?.ready.listen;
        let mut tasks = JoinSet::new();
        for first in 0..CONCURRENCY.min(count) {
            let request = request.clone();
            let backend = self.backend.clone();
            tasks.spawn(async move {
                let mut connection = Connection::open_as(&backend, address).await?;
                let mut topics = Vec::new();
                for topic in (first..count).step_by(CONCURRENCY) {
                    let (path, body) = request(topic);
                    let response = match body {
                        Some(body) => connection.post(&path, "content-type: application/json\r\n", &body).await?,
                        None => connection.get(&path).await?,
                    };
                    topics.push(response.json(&[200, 201]).with_context(|| format!("{path} of topic {topic}"))?);
                }
                anyhow::Ok(topics)
            });
        }

        let mut all = Vec::with_capacity(count);
        while let Some(topics) = tasks.join_next().await {
            all.extend(topics.context("a task panicked")??);
        }
        Ok(all)
    }

    fn server(&self, number: usize) -> Result<&Server> {
        self.nodes.get(number).and_then(|node| node.server.as_ref()).context("the node is not running")
    }

    /// Returns any running node.
    fn running(&self) -> Result<&Node> {
        self.nodes.iter().find(|node| node.server.is_some()).context("no node is running")
    }
}

impl Node {
    async fn start(setup: &Setup, dir: &Path, flags: &[&str]) -> Result<Self> {
        fs::create_dir(dir).with_context(|| format!("can't create {}", dir.display()))?;
        let peer_listen = free_address()?;
        let mut flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        flags.extend([format!("--listen={}", free_address()?), format!("--peer-listen={peer_listen}")]);

        let Cloud { disk, rtt_ms } = setup.cloud;
        let round_trip = Duration::from_secs_f64(rtt_ms / 1e3);
        let relay = if round_trip.is_zero() { None } else { Some(Relay::start(peer_listen, round_trip).await?) };
        flags.extend(relay.iter().map(|relay| format!("--advertise-peer={}", relay.address)));

        let volume = if disk == Disk::Local {
            None
        } else {
            let data_dir = dir.join("data");
            Some(spawn_blocking(move || Volume::mount(disk, &data_dir)).await??)
        };

        let (server, ready) = run(setup, dir, &flags).await?;
        Ok(Self {
            setup: setup.clone(),
            dir: dir.to_owned(),
            flags,
            server: Some(server),
            ready,
            volume,
            _relay: relay,
        })
    }

    async fn connect(&self) -> Result<Connection> {
        Ok(Connection::open_as(&backend(&self.setup), self.ready.listen).await?)
    }

    async fn counters(&self) -> Result<Counters> {
        let mut connection = self.connect().await?;
        let response = connection.get("/metrics").await?;
        ensure!(response.status == 200, "/metrics returned {}", response.status);
        Ok(Counters::parse(&String::from_utf8_lossy(response.body)))
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        self.connect().await?.get(path).await?.json(&[200]).with_context(|| path.to_owned())
    }
}

/// Adds the flags for TLS and tokens, if the clients use them, and writes their files.
fn for_clients(setup: &Setup, dir: &Path) -> Result<Setup> {
    let mut setup = setup.clone();
    if setup.clients.transport.has_tls() {
        let [certificate, key] = write_identity(dir)?;
        setup.flags.extend([format!("--tls-cert={certificate}"), format!("--tls-key={key}")]);
    }
    if setup.clients.tokens {
        let secret = write(dir, "secret", TOKEN_SECRET)?;
        // The backend creates the topics of all users at once.
        setup.flags.extend([format!("--token-secret-file={secret}"), "--max-creation-rate=1000000".to_owned()]);

        let rights = json!({ "repl": { "publish": ["**"], "subscribe": ["**"], "manage": ["**"], "admin": true } });
        setup.authorization = format!("authorization: Bearer {}\r\n", token("backend", rights));
    }
    Ok(setup)
}

fn backend(setup: &Setup) -> Client {
    Client::backend(setup.clients.transport).with_headers(&setup.authorization)
}

/// Starts a node, and waits until it is ready.
async fn run(setup: &Setup, dir: &Path, flags: &[String]) -> Result<(Server, ReadyFile)> {
    let mut server = spawn(setup, dir, flags)?;
    let ready = server.wait_for("ready file", async || fs::read(dir.join(READY_FILE)).ok()).await?;
    Ok((server, serde_json::from_slice(&ready).context("can't parse the ready file")?))
}

fn spawn(setup: &Setup, dir: &Path, flags: &[String]) -> Result<Server> {
    let ready_file = dir.join(READY_FILE);
    let _ = fs::remove_file(&ready_file);

    let mut command = setup.command(&setup.repl);
    // The benchmark ignores the user's own settings.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("REPL_")) {
        command.env_remove(name);
    }
    if setup.trusts_own_certificate {
        let [certificate, _key] = write_identity(dir)?;
        command.env("SSL_CERT_FILE", certificate);
    }

    command.arg("--data-dir").arg(dir.join("data")).arg("--ready-file").arg(&ready_file);
    command.env("REPL_LOG_LEVEL", "warn").args(["--log-format", "text"]).args(flags).args(&setup.flags);
    command.arg(MAX_TOPICS);
    Server::start(command, &dir.join("log"))
}
