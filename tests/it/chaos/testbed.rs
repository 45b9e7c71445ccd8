//! The infrastructure of a scenario: its nodes with their disks and network, the webhook's receiver, and the database.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::process::Signal;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::churn::DELETED_PATTERN;
use super::context::{Context, backend_token};
use super::fault::Fault;
use super::history::{self, Clock, StoredState};
use super::recorder::Recorder;
use super::scenario::{Feature, Retention, Scenario};
use super::stalls::ProgressTracker;
use super::topics::{self, Topics, position, text};
use super::violation::Violation;
use super::webhook::Webhook;
use super::{late_commands, outbox};
use crate::support::ca::TestCa;
use crate::support::cluster::{
    Client, Cluster, ClusterView, FsyncFaults, Message, Network, Node, Postgres, hub, wait_until,
};
use crate::support::ext4::{Ext4, PowerSwitch};
use crate::support::tokens;

/// The largest size that a fault grows the cluster to.
pub(super) const NODES_MAX: usize = 5;

pub(super) struct Testbed {
    /// This field is dropped first, because its nodes use the disks and servers in the other fields.
    pub(super) cluster: Cluster,
    pub(super) scenario: Arc<Scenario>,
    pub(super) program: PathBuf,
    /// One disk for each node, or none at all.
    pub(super) disks: Vec<Ext4>,
    /// One fsync interceptor for each node, or none at all.
    pub(super) fsyncs: Vec<FsyncFaults>,
    /// The nodes whose files a fault has corrupted.
    pub(super) damaged: BTreeSet<usize>,
    pub(super) webhook: Option<Webhook>,
    pub(super) postgres: Option<Postgres>,
    pub(super) recorder: Recorder,
    pub(super) progress: ProgressTracker,
    roots: Option<Arc<RootCertStore>>,
    _hub_key: Option<hub::KeyFile>,
}

impl Testbed {
    /// Prepares everything but the nodes.
    pub(super) async fn new(scenario: Scenario, program: &Path) -> Self {
        let mut cluster = Cluster::without_nodes(&[]);
        let recorder = Recorder::default();
        let progress = ProgressTracker::default();
        let network = scenario.faults().any(Fault::needs_network).then(|| Network::new(NODES_MAX));
        let own_host = network.as_ref().map_or("127.0.0.1".to_owned(), Network::own_address);
        let hosts = network.iter().flat_map(|network| (0..NODES_MAX).map(|node| network.address(node)));
        let hosts: Vec<String> = hosts.chain(["127.0.0.1".to_owned(), own_host.clone()]).collect();
        let disks = (0..scenario.nodes).filter_map(|_| scenario.disk_bytes.map(Ext4::new)).collect();

        let mut arguments = scenario.arguments();
        let mut add_file_flag =
            |flag: &str, file: &Path| arguments.extend([flag.to_owned(), file.display().to_string()]);
        let authority = scenario.has(Feature::Tls).then(TestCa::new);
        if let Some(authority) = &authority {
            let files = authority.issue(&cluster.path(""), "node", &Vec::from_iter(hosts.iter().map(String::as_str)));
            add_file_flag("--tls-cert", &files.certificate);
            add_file_flag("--tls-key", &files.key);
        }

        if scenario.has(Feature::Revocations) {
            fs::write(cluster.path("token-secret"), tokens::SECRET).expect("written");
            add_file_flag("--token-secret-file", &cluster.path("token-secret"));
        }

        let postgres =
            if scenario.has(Feature::Outbox) { Some(outbox::database(&cluster.path("url")).await) } else { None };
        if postgres.is_some() {
            add_file_flag("--outbox-url-file", &cluster.path("url"));
        }

        let hub_key = scenario.has(Feature::Hub).then(hub::KeyFile::new);
        arguments.extend(hub_key.iter().flat_map(|key| key.arguments(&[])).map(str::to_owned));

        let mut webhook = None;
        if scenario.has(Feature::Webhook) {
            let started = Webhook::start(scenario.receiver, &own_host, &recorder, &progress).await;
            arguments.extend(webhook.insert(started).arguments());
        }

        let pem = authority.map(|authority| authority.pem);
        cluster.client = Client::with(pem.as_deref(), backend_token(&scenario).as_deref());
        cluster.configure(arguments, network);

        Self {
            cluster,
            scenario: Arc::new(scenario),
            program: program.to_owned(),
            disks,
            fsyncs: Vec::new(),
            damaged: BTreeSet::new(),
            webhook,
            postgres,
            recorder,
            progress,
            roots: pem.as_deref().map(roots),
            _hub_key: hub_key,
        }
    }

    pub(super) async fn start_nodes(&mut self) {
        for number in 0..self.scenario.nodes {
            self.cluster.prepare_on(self.disks.get(number));
            let directory = self.cluster.path(&format!("node-{}", number + 1));
            let node = &mut self.cluster.nodes[number];
            if self.scenario.faults().any(Fault::needs_fsyncs) {
                let fsync = FsyncFaults::new(&directory);
                node.set_fsync_faults(fsync.clone());
                self.fsyncs.push(fsync);
            }
            if let Some(round_trip) = self.scenario.round_trip {
                node.set_distance(round_trip).await;
            }
            node.set_program(&self.program);
            node.start().await;
        }

        self.cluster.allow_rejoining();
        self.wait_for_recovery().await;
    }

    pub(super) fn context(&self) -> Context {
        Context {
            scenario: Arc::clone(&self.scenario),
            nodes: self.cluster.urls(),
            roots: self.roots.clone(),
            recorder: self.recorder.clone(),
            progress: self.progress.clone(),
            clock: Clock::default(),
        }
    }

    /// Whether the scenario has what the fault needs.
    pub(super) fn can_inject(&self, fault: Fault) -> bool {
        match fault {
            Fault::PowerCut | Fault::FullDisk | Fault::FillTopic | Fault::DiskWatermark => !self.disks.is_empty(),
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
    pub(super) async fn wait_until_caught_up(&self) {
        let positions = async || {
            let mut positions = Vec::new();
            for node in &self.cluster.nodes {
                let response = self.cluster.client.get(node.url(), "/cursor").await;
                if response.status != 200 {
                    return None;
                }
                positions.push(position(response.json()["cursor"].as_str()?));
            }
            Some(positions)
        };

        let newest = wait_until("all nodes report their cursor", positions).await.into_iter().max();
        wait_until("all nodes catch up", async || (positions().await?.into_iter().min() >= newest).then_some(())).await;
    }

    /// The index of the newest entry that the first node knows to be committed.
    pub(super) async fn committed_index(&self) -> u64 {
        let Cluster { client, nodes, .. } = &self.cluster;
        wait_until("the commit index", async || client.metric(nodes[0].url(), "repl_raft_committed_index").await).await
    }

    /// Waits until each node has compared its data with another's by itself, at this entry or a later one.
    pub(super) async fn wait_until_compared(&self, entry: u64) {
        for node in &self.cluster.nodes {
            wait_until("the node compares its data", async || {
                let compared = self.cluster.client.metric(node.url(), "repl_data_compared_index").await;
                compared.filter(|compared| *compared >= entry)
            })
            .await;
        }
    }

    /// Discards what was written without an fsync, on all nodes at once. All processes are suspended first, so that no node
    /// acknowledges an fsync that another disk has already lost.
    pub(super) async fn cut_power(&mut self) {
        let switches: Vec<_> = self.disks.iter().map(Ext4::power_switch).collect();
        let nodes = &mut self.cluster.nodes;
        for node in &*nodes {
            node.signal(Signal::STOP);
        }
        for node in &*nodes {
            node.wait_until_suspended().await;
        }

        switches.into_iter().for_each(PowerSwitch::cut_power);
        nodes.iter_mut().for_each(Node::kill);
        self.disks.iter().for_each(Ext4::restart);
    }

    /// Reads what each node stores. Publishing must have stopped. Waits until all messages with an age limit have
    /// expired.
    pub(super) async fn stored_states(&self, topics: &Topics) -> BTreeMap<String, StoredState> {
        loop {
            self.wait_until_caught_up().await;
            let digests = self.digests().await;
            let mut nodes = BTreeMap::new();
            for node in &self.cluster.nodes {
                let topics = self.stored(node.url(), topics).await;
                let digest = &digests[&node.startup_info().node];
                nodes.insert(node.url().to_owned(), StoredState { topics, digest: digest.clone() });
            }

            // A write with an unknown outcome may have been committed meanwhile, if a partition had delayed it.
            self.wait_until_caught_up().await;
            let first = self.cluster.url(0);
            if self.stored(first, topics).await == nodes[first].topics {
                return nodes;
            }
        }
    }

    /// Reads the messages of a node. Topics that the workloads delete appear by name only.
    async fn stored(&self, url: &str, topics: &Topics) -> BTreeMap<String, Vec<history::Message>> {
        let mut stored = BTreeMap::new();
        for pattern in [DELETED_PATTERN, late_commands::PATTERN] {
            stored.extend(self.topics(url, pattern).await.into_iter().map(|name| (name, vec![])));
        }

        for topic in topics.all() {
            let has_age_limit = matches!(topics.retention(&topic), Some(Retention::Seconds(_)));
            let is_final = |messages: &Vec<Message>| !has_age_limit || messages.is_empty();
            let messages = async || self.cluster.client.messages(url, &topic).await.filter(is_final);
            stored.insert(topic.clone(), wait_until(&format!("the final messages of {topic}"), messages).await);
        }

        self.check_times(stored.values().flatten().collect());
        stored.into_iter().map(|(topic, messages)| (topic, messages.iter().map(topics::to_history).collect())).collect()
    }

    /// Lists the names of a node's topics that match `pattern`, which must end with `*`.
    pub(super) async fn topics(&self, url: &str, pattern: &str) -> Vec<String> {
        let path = format!("/topics?prefix={}", pattern.trim_end_matches('*'));
        let page = async || Some(self.cluster.client.get(url, &path).await).filter(|response| response.status == 200);
        let page = wait_until("the list of topics", page).await.json();
        page["topics"].as_array().expect("a list").iter().map(|topic| text(&topic["name"])).collect()
    }

    /// Checks that timestamps never decrease in the order of positions.
    fn check_times(&self, mut messages: Vec<&Message>) {
        messages.sort_by_cached_key(|message| position(&message.id));
        if let Some(pair) = messages.windows(2).find(|pair| pair[1].created_at < pair[0].created_at) {
            self.recorder.report(Violation::TimestampRegression { id: pair[1].id.clone() });
        }
    }

    /// Runs `repl cluster verify` until it can compare all nodes. Returns the state digest of each node, by id.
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
