//! The machines of a world: its nodes, with disks and a network of their own, the webhook's receiver and the database.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::process::Signal;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::breach::Breach;
use super::churn::DOOMED;
use super::fault::Fault;
use super::history::{self, Clock, StoredState};
use super::honesty::Flows;
use super::journal::Journal;
use super::outbox;
use super::scene::{Scene, TOKEN_SECRET, backend_token};
use super::topics::{self, Topics, position, text};
use super::webhook::Receiver;
use super::world::{Feature, Retention, World};
use crate::ca::TestCa;
use crate::cluster::{Client, Cluster, ClusterView, FsyncFaults, Message, Network, Node, Postgres, hub, wait_until};
use crate::ext4::{Ext4, PowerSwitch};

/// Nodes of the cluster during a fault.
pub(super) const NODES_MAX: usize = 5;

pub(super) struct Testbed {
    /// Dropped first, as its nodes use the rest.
    pub(super) cluster: Cluster,
    pub(super) world: Arc<World>,
    pub(super) program: PathBuf,
    /// One for each node, or none.
    pub(super) disks: Vec<Ext4>,
    /// The same.
    pub(super) fsyncs: Vec<FsyncFaults>,
    /// The nodes that have met damage in their files, which a fault has made.
    pub(super) damaged: BTreeSet<usize>,
    pub(super) receiver: Option<Receiver>,
    pub(super) postgres: Option<Postgres>,
    pub(super) journal: Journal,
    pub(super) flows: Flows,
    roots: Option<Arc<RootCertStore>>,
    _hub_key: Option<hub::KeyFile>,
}

impl Testbed {
    /// Prepares everything but the nodes. What this machine can't offer is a skip, and is left out.
    pub(super) async fn new(mut world: World, program: &Path) -> Self {
        // 0.2.0 doesn't have the setting.
        world.erase_within = world.erase_within.filter(|_| knows(program, "--erase-within"));
        world.ephemerals = world.ephemerals && knows(program, "--ephemeral");
        world.tiny_limits = world.tiny_limits && knows(program, "--max-members");
        let (mut cluster, journal, flows) = (Cluster::without_nodes(&[]), Journal::default(), Flows::default());
        let network = world.faults().any(Fault::needs_network).then(|| Network::new(NODES_MAX)).flatten();
        let own_host = network.as_ref().map_or("127.0.0.1".to_owned(), Network::own_address);
        let hosts = network.iter().flat_map(|network| (0..NODES_MAX).map(|node| network.address(node)));
        let hosts: Vec<String> = hosts.chain(["127.0.0.1".to_owned(), own_host.clone()]).collect();
        let disk = |_| world.disk_bytes.and_then(Ext4::new);
        let disks = (0..world.nodes).map(disk).collect::<Option<_>>().unwrap_or_default();

        let mut arguments = world.arguments();
        let mut name_file = |flag: &str, file: &Path| arguments.extend([flag.to_owned(), file.display().to_string()]);
        let authority = world.has(Feature::Tls).then(TestCa::new);
        if let Some(authority) = &authority {
            let files = authority.issue(&cluster.path(""), "node", &Vec::from_iter(hosts.iter().map(String::as_str)));
            name_file("--tls-cert", &files.certificate);
            name_file("--tls-key", &files.key);
        }
        if world.has(Feature::Revocations) {
            fs::write(cluster.path("token-secret"), TOKEN_SECRET).expect("written");
            name_file("--token-secret-file", &cluster.path("token-secret"));
        }
        let postgres = if world.has(Feature::Outbox) { outbox::database(&cluster.path("url")).await } else { None };
        if postgres.is_some() {
            name_file("--outbox-url-file", &cluster.path("url"));
        }
        let hub_key = world.has(Feature::Hub).then(hub::KeyFile::new);
        arguments.extend(hub_key.iter().flat_map(|key| key.arguments(&[])).map(str::to_owned));
        let mut receiver = None;
        if world.has(Feature::Webhook) {
            let secret = cluster.path("webhook-secret");
            let started = Receiver::start(world.receiver, &own_host, &secret, &journal, &flows).await;
            arguments.extend(receiver.insert(started).arguments.clone());
        }

        let pem = authority.map(|authority| authority.pem);
        cluster.client = Client::with(pem.as_deref(), backend_token(&world).as_deref());
        cluster.configure(arguments, network);
        let (world, program, roots) = (Arc::new(world), program.to_owned(), pem.as_deref().map(roots));
        let (fsyncs, damaged, _hub_key) = (Vec::new(), BTreeSet::new(), hub_key);
        Self { cluster, world, program, disks, fsyncs, damaged, receiver, postgres, journal, flows, roots, _hub_key }
    }

    pub(super) async fn start_nodes(&mut self) {
        for number in 0..self.world.nodes {
            self.cluster.prepare_on(self.disks.get(number));
            let directory = self.cluster.path(&format!("node-{}", number + 1));
            let node = &mut self.cluster.nodes[number];
            if self.world.faults().any(Fault::needs_fsyncs)
                && let Some(fsync) = FsyncFaults::new(&directory)
            {
                node.set_fsync_faults(fsync.clone());
                self.fsyncs.push(fsync);
            }
            node.set_program(&self.program);
            node.start().await;
        }
        self.cluster.allow_rejoining();
        self.wait_for_recovery().await;
    }

    pub(super) fn scene(&self) -> Scene {
        let (world, nodes, roots) = (Arc::clone(&self.world), self.cluster.urls(), self.roots.clone());
        Scene { world, nodes, roots, journal: self.journal.clone(), flows: self.flows.clone(), clock: Clock::default() }
    }

    /// Whether this machine has what the fault needs.
    pub(super) fn can_inject(&self, fault: Fault) -> bool {
        match fault {
            Fault::PowerCut | Fault::FullDisk | Fault::Hoard | Fault::Clutter => !self.disks.is_empty(),
            Fault::DatabaseDown | Fault::DatabaseHangs | Fault::RowsHidden => self.postgres.is_some(),
            _ if fault.needs_fsyncs() => !self.fsyncs.is_empty(),
            _ => !fault.needs_network() || self.cluster.has_network(),
        }
    }

    /// Waits until all nodes vote and are ready.
    pub(super) async fn wait_for_recovery(&self) {
        let voters = self.cluster.ids();
        let all_vote =
            |view: &ClusterView| view.leader.is_some() && view.ids(|member| member.role != "learner") == voters;
        self.cluster.wait_for_views("all nodes vote", all_vote).await;
        for node in &self.cluster.nodes {
            self.cluster.client.wait_for_readyz(node.url(), 200).await;
        }
    }

    /// Waits until every node has all messages that any of them has now.
    pub(super) async fn wait_until_level(&self) {
        let positions = async || {
            let mut positions = Vec::new();
            for node in &self.cluster.nodes {
                let response = self.cluster.client.get(node.url(), "/cursor").await;
                positions.push(position(Some(response).filter(|one| one.status == 200)?.json()["cursor"].as_str()?));
            }
            Some(positions)
        };
        let newest = wait_until("all nodes tell their cursor", positions).await.into_iter().max();
        wait_until("all nodes catch up", async || (positions().await?.into_iter().min() >= newest).then_some(())).await;
    }

    /// Discards what was written without an fsync, on all nodes at once. All processes are suspended first, so that no node
    /// acknowledges an fsync that another disk has already lost.
    pub(super) async fn cut_power(&mut self) {
        let switches: Vec<_> = self.disks.iter().map(Ext4::power_switch).collect();
        let nodes = &mut self.cluster.nodes;
        nodes.iter().for_each(|node| node.signal(Signal::STOP));
        for node in &*nodes {
            node.wait_until_suspended().await;
        }
        switches.into_iter().for_each(PowerSwitch::cut_power);
        nodes.iter_mut().for_each(Node::kill);
        self.disks.iter().for_each(Ext4::restart);
    }

    /// What every node stores, once nothing is published any more and all that ages has expired.
    pub(super) async fn stored_states(&self, topics: &Topics) -> BTreeMap<String, StoredState> {
        loop {
            self.wait_until_level().await;
            let (digests, mut nodes) = (self.digests().await, BTreeMap::new());
            for node in &self.cluster.nodes {
                let (topics, digest) = (self.stored(node.url(), topics).await, &digests[&node.startup_info().node]);
                nodes.insert(node.url().to_owned(), StoredState { topics, digest: digest.clone() });
            }
            // A write whose outcome was unknown may have arrived meanwhile, from the socket of a node that was cut off.
            self.wait_until_level().await;
            let first = self.cluster.url(0);
            if self.stored(first, topics).await == nodes[first].topics {
                return nodes;
            }
        }
    }

    /// The messages of a node. Of the topics that are deleted in time, it has only the names.
    async fn stored(&self, url: &str, topics: &Topics) -> BTreeMap<String, Vec<history::Message>> {
        let mut stored: BTreeMap<_, _> =
            self.topics(url, DOOMED).await.into_iter().map(|name| (name, vec![])).collect();
        for topic in topics.all() {
            let ages = matches!(topics.retention(&topic), Some(Retention::Seconds(_)));
            let is_final = |messages: &Vec<Message>| !ages || messages.is_empty();
            let messages = async || self.cluster.client.messages(url, &topic).await.filter(is_final);
            stored.insert(topic.clone(), wait_until(&format!("the final messages of {topic}"), messages).await);
        }
        self.check_times(stored.values().flatten().collect());
        stored.into_iter().map(|(topic, messages)| (topic, messages.iter().map(topics::to_history).collect())).collect()
    }

    /// The names of the topics of a node that match a pattern with a final `*`.
    pub(super) async fn topics(&self, url: &str, pattern: &str) -> Vec<String> {
        let path = format!("/topics?prefix={}", pattern.trim_end_matches('*'));
        let page = async || Some(self.cluster.client.get(url, &path).await).filter(|response| response.status == 200);
        let page = wait_until("the list of topics", page).await.json();
        page["topics"].as_array().expect("a list").iter().map(|topic| text(&topic["name"])).collect()
    }

    fn check_times(&self, mut messages: Vec<&Message>) {
        messages.sort_by_cached_key(|message| position(&message.id));
        if let Some(pair) = messages.windows(2).find(|pair| pair[1].created_at < pair[0].created_at) {
            self.journal.breach(Breach::TimeWentBack { id: pair[1].id.clone() });
        }
    }

    /// The state checksum of each node by id, from `repl cluster verify`, once it could compare all of them.
    async fn digests(&self) -> BTreeMap<u64, String> {
        wait_until("all nodes can be compared", async || {
            let (_, text) = self.cluster.nodes[0].try_admin(&["verify"]).await;
            let digest = |line: &str| {
                let (node, digest) = line.strip_prefix("node ")?.split_once("  ")?;
                Some((node.parse().ok()?, digest.to_owned()))
            };
            let digests: BTreeMap<_, _> = text.lines().filter_map(digest).collect();
            let is_complete = self.cluster.ids().iter().all(|node| digests.contains_key(node));
            (is_complete && !text.contains("not all nodes")).then_some(digests)
        })
        .await
    }
}

fn roots(pem: &str) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pem.as_bytes()).expect("PEM")).expect("a certificate");
    Arc::new(roots)
}

fn knows(program: &Path, flag: &str) -> bool {
    let help = std::process::Command::new(program).arg("--help").output().expect("it starts");
    String::from_utf8_lossy(&help.stdout).contains(flag)
}
