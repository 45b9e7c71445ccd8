//! A cluster of real processes on this machine, in a temporary directory.
//!
//! Tests see the broker from outside: they start the program, send it signals, and speak HTTP. They never sleep, but wait for a
//! condition, up to a [deadline](wait) that only a failing test reaches. When a test fails, the end of each node's log is shown.
//! No process outlives its test.

mod buggy_proxy;
mod client;
mod fsync;
// Clients of the Mercure hub.
pub(crate) mod hub;
mod idle_connections;
mod network;
mod node;
mod peer_link;
mod postgres;
#[path = "../../../../bench/src/systems/postgres_home.rs"]
mod postgres_home;
pub(crate) mod preload;
mod proxy;
mod publisher;
mod receiver;
mod reserved_address;
mod server;
mod sse;
mod stalled_subscriber;
mod subscriber;
mod wait;
mod wall_clock;

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::thread;

use tempfile::TempDir;

pub(crate) use self::buggy_proxy::{Bug, BuggyProxy};
pub(crate) use self::client::{Client, ClusterView, Message, Response};
pub(crate) use self::fsync::FsyncFaults;
pub(crate) use self::idle_connections::{IdleConnections, SlowHeaders};
pub(crate) use self::network::Network;
pub(crate) use self::node::{Node, Usage, disk_bytes};
pub(crate) use self::postgres::{PgBouncer, Postgres};
pub(crate) use self::proxy::{HeldRequest, Proxy};
pub(crate) use self::publisher::Publisher;
pub(crate) use self::receiver::{Receiver, WebhookRequest};
pub(crate) use self::reserved_address::ReservedAddress;
pub(crate) use self::server::serve;
pub(crate) use self::sse::{Event, Parser};
pub(crate) use self::stalled_subscriber::StalledSubscriber;
pub(crate) use self::subscriber::{Observation, Subscriber, Subscription};
pub(crate) use self::wait::{DEADLINE, POLL_INTERVAL, poll_until, wait_until, with_timeout, within};
pub(crate) use self::wall_clock::WallClock;
use crate::support::ext4::Ext4;

/// Arguments for tests that an election would disturb. On a busy machine, a leader may not run for several seconds.
pub(crate) const STABLE_LEADER: [&str; 2] = ["--election-timeout", "5s"];

/// The text that a leader logs before it waits for its successor to take over.
pub(crate) const TRANSFER_LOG: &str = "handing leadership to node";

/// A cluster of node processes. The first node bootstraps it, and the others join.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Node>,
    pub(crate) client: Client,
    arguments: Vec<String>,
    directory: TempDir,
    /// The virtual network, if each node has a network namespace of its own.
    network: Option<Network>,
}

impl Cluster {
    /// Starts a cluster of `size` voters, and waits until every node sees all of them.
    pub(crate) async fn of(size: usize) -> Self {
        Self::with(size, &[]).await
    }

    /// Creates an empty cluster. Nodes that are added later get these arguments.
    pub(crate) fn without_nodes(arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
        let directory = tempfile::tempdir().expect("a temporary directory");
        Self { nodes: Vec::new(), client: Client::new(), arguments, directory, network: None }
    }

    /// Like [`Self::of`], but passes arguments to all nodes.
    pub(crate) async fn with(size: usize, arguments: &[&str]) -> Self {
        Self::build(size, arguments, None, &[]).await
    }

    /// Like [`Self::of`], but puts each node in a network namespace of its own. This needs root.
    pub(crate) async fn in_namespaces(size: usize) -> Self {
        Self::build(size, &[], Some(Network::new(size)), &[]).await
    }

    /// Like [`Self::with`], but runs the nodes in `network` if there is one, and puts the first nodes' data on `disks`.
    pub(crate) async fn build(size: usize, arguments: &[&str], network: Option<Network>, disks: &[Ext4]) -> Self {
        let mut cluster = Self::without_nodes(arguments);
        cluster.configure(Vec::new(), network);

        for number in 0..size {
            cluster.prepare_on(disks.get(number));
            cluster.nodes[number].start().await;
        }

        cluster.wait_for_voters(size).await;
        cluster
    }

    /// Gives all nodes more arguments, and a network. Call this before the first node is added.
    pub(crate) fn configure(&mut self, arguments: Vec<String>, network: Option<Network>) {
        self.arguments.extend(arguments);

        // In a virtual network, nodes don't listen on loopback, so they need a cluster secret and `--insecure`.
        if network.is_some() {
            // A flag can be given only once.
            self.arguments.retain(|argument| argument != "--insecure");
            self.arguments.push("--insecure".to_owned());
            self.share_secret();
        }

        self.network = network;
    }

    /// Gives all nodes a cluster secret. Call this before the first node is added.
    pub(crate) fn share_secret(&mut self) {
        let secret = self.path("cluster-secret");
        fs::write(&secret, "a secret that is long enough").expect("written");
        self.arguments.extend(["--cluster-secret-file", secret.to_str().expect("a UTF-8 path")].map(str::to_owned));
    }

    /// Like [`Self::prepare_next`], but puts the node's data on `disk` if there is one.
    pub(crate) fn prepare_on(&mut self, disk: Option<&Ext4>) {
        let number = self.prepare_next();
        if let Some(disk) = disk {
            symlink(disk.path(), self.nodes[number].data_dir()).expect("linked");
        }
    }

    /// Adds a node without starting it. The first one bootstraps the cluster, and later ones join through it. Returns its index.
    pub(crate) fn prepare_next(&mut self) -> usize {
        let number = self.nodes.len();
        let first_peer = self.nodes.first().map(|first| first.startup_info().peer.clone());
        let role = match &first_peer {
            Some(peer) => vec!["--join", peer.as_str()],
            None => vec!["--bootstrap"],
        };
        let Some(network) = &self.network else { return self.prepare(&role) };

        let listen = network.client_address(number);
        let peer_listen = network.peer_address(number);
        let namespace = network.namespace(number);
        let addresses = ["--listen", &listen, "--peer-listen", &peer_listen];
        self.prepare(&[&addresses, &role[..]].concat());
        self.nodes[number].set_namespace(namespace);
        number
    }

    pub(crate) fn has_network(&self) -> bool {
        self.network.is_some()
    }

    pub(crate) fn network(&self) -> &Network {
        self.network.as_ref().expect("it was built with a network")
    }

    /// Starts one more node, with these arguments besides the common ones. Returns its index.
    pub(crate) async fn add(&mut self, arguments: &[&str]) -> usize {
        let number = self.prepare(arguments);
        self.nodes[number].start().await;
        number
    }

    /// Like [`Self::add`], but doesn't start the node.
    pub(crate) fn prepare(&mut self, arguments: &[&str]) -> usize {
        let number = self.nodes.len();
        self.nodes.push(self.unlisted_node(&format!("node-{}", number + 1), arguments));
        number
    }

    /// Like [`Self::prepare`], but returns the node instead of adding it to [`Self::nodes`].
    pub(crate) fn unlisted_node(&self, name: &str, arguments: &[&str]) -> Node {
        let arguments: Vec<&str> = self.arguments.iter().map(String::as_str).chain(arguments.iter().copied()).collect();
        Node::new(&self.path(name), &arguments)
    }

    /// Returns a path in the cluster's temporary directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Keeps the cluster's directory, with the nodes' logs, after the cluster is dropped. Returns the directory's path.
    pub(crate) fn keep(&mut self) -> &Path {
        self.directory.disable_cleanup(true);
        self.directory.path()
    }

    /// Writes a file for `--token-secret-file`. Returns its path.
    pub(crate) fn write_token_secret(&self) -> String {
        let file = self.path("secret");
        fs::write(&file, "0123456789abcdef0123456789abcdef").expect("written");
        file.to_str().expect("a UTF-8 path").to_owned()
    }

    pub(crate) async fn kill_and_restart_all(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
        self.start_all().await;
    }

    /// Starts all nodes before waiting for any, as they need each other.
    pub(crate) async fn start_all(&mut self) {
        self.nodes.iter_mut().for_each(Node::spawn);
        for node in &mut self.nodes {
            node.wait_until_serving().await;
        }
    }

    /// Restarts all nodes with fsync fault injection. Returns each node's controls, by index.
    pub(crate) async fn restart_with_fsync_faults(&mut self) -> Vec<FsyncFaults> {
        let faults: Vec<FsyncFaults> =
            (1..=self.nodes.len()).map(|number| FsyncFaults::new(&self.path(&format!("node-{number}")))).collect();
        for (node, faults) in self.nodes.iter_mut().zip(&faults) {
            node.set_fsync_faults(faults.clone());
        }

        self.kill_and_restart_all().await;
        faults
    }

    /// Lets every node, including the first, rejoin through the others after it lost its data.
    pub(crate) fn allow_rejoining(&mut self) {
        let peers: Vec<String> = self.nodes.iter().map(|node| node.startup_info().peer.clone()).collect();
        for (number, node) in self.nodes.iter_mut().enumerate() {
            let others: Vec<String> = peers.iter().filter(|peer| **peer != peers[number]).cloned().collect();
            node.join_via(&others);
        }
    }

    /// Starts one more node, which joins through the first. Returns its index.
    pub(crate) async fn join(&mut self) -> usize {
        let number = self.prepare_next();
        self.nodes[number].start().await;
        number
    }

    pub(crate) fn url(&self, node: usize) -> &str {
        self.nodes[node].url()
    }

    /// The URLs of all nodes, by index.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.url().to_owned()).collect()
    }

    pub(crate) fn id(&self, node: usize) -> u64 {
        self.nodes[node].startup_info().node
    }

    /// The ids of all nodes, in ascending order. Some may be skipped: a node whose join response is lost retries, and
    /// gets a new id.
    pub(crate) fn ids(&self) -> Vec<u64> {
        let mut ids: Vec<u64> = self.nodes.iter().map(|node| node.startup_info().node).collect();
        ids.sort_unstable();
        ids
    }

    /// Waits until all running nodes agree on a leader, and returns its index.
    pub(crate) async fn leader(&mut self) -> usize {
        let leader = wait_until("all running nodes agree on a leader", async || {
            let mut leaders = Vec::new();
            for node in self.nodes.iter_mut().filter_map(|node| node.is_running().then_some(&*node)) {
                leaders.push(self.client.view(node.url()).await?.leader?);
            }

            let leader = *leaders.first()?;
            let number = self.nodes.iter().position(|node| node.startup_info().node == leader)?;
            let all_agree = leaders.iter().all(|other| *other == leader);
            (all_agree && self.nodes[number].is_running()).then_some(number)
        });
        leader.await
    }

    /// Waits for a leader, and returns the index of another node.
    pub(crate) async fn follower(&mut self) -> usize {
        let leader = self.leader().await;
        (leader + 1) % self.nodes.len()
    }

    /// Waits until a condition holds for every node's view of the cluster.
    pub(crate) async fn wait_for_views(&self, what: &str, matches: impl Fn(&ClusterView) -> bool) {
        for node in &self.nodes {
            self.client.wait_for_view(node.url(), what, &matches).await;
        }
    }

    /// Waits until every node sees a leader and this many voters, and is ready. The count alone is not enough: a node
    /// is listed as a voter while the cluster still needs a majority of the previous voters.
    pub(crate) async fn wait_for_voters(&self, count: usize) {
        self.wait_for_views(&format!("{count} voters"), |view| view.voters() == count && view.leader.is_some()).await;
        for node in &self.nodes {
            self.client.wait_for_readyz(node.url(), 200).await;
        }
    }

    /// Waits until every node stores exactly these messages of a topic.
    pub(crate) async fn wait_until_replicated(&self, topic: &str, messages: &[Message]) {
        for node in &self.nodes {
            self.client.wait_until_stored(node.url(), topic, messages).await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("--- data and logs of the nodes are kept in {}", self.keep().display());
        }
    }
}

/// Copies a directory recursively. Like a backup tool, it skips sockets.
pub(crate) fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        let kind = entry.file_type().expect("a type");
        let target = to.join(entry.file_name());
        if kind.is_dir() {
            copy_dir(&entry.path(), &target);
        } else if kind.is_file() {
            fs::copy(entry.path(), target).expect("a copy");
        }
    }
}
