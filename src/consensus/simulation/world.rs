//! Starts and stops nodes with simulated disks and a simulated network.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use uuid::Uuid;

use super::super::disk::checkpoint::CheckpointOptions;
use super::super::disk::exports::SnapshotExports;
use super::super::disk::replica::{Replica, StoreMetadata};
use super::super::disk::state_machine::StateMachine;
use super::super::options::{self, Timing};
use super::super::proposer::Proposer;
use super::super::types::{ProposeError, Proposed, Raft};
use super::disk::Disk;
use super::ephemerals;
use super::members::{manage_membership, member};
use super::net::{Network, SimNetwork};
use crate::broker::{Broker, BrokerOptions};
use crate::domain::{Epoch, NodeId};
use crate::state::{DedupWindow, EncodedCommand, Machine, Outcome, Quotas};
use crate::storage::Store;

/// The first members. Others join later.
pub(super) const INITIAL_MEMBERS: [NodeId; 3] = [NodeId::new(1), NodeId::new(2), NodeId::new(3)];

/// No checkpoints are taken: sled is tested on real disks.
const NO_CHECKPOINTS: CheckpointOptions = CheckpointOptions {
    bytes: u64::MAX,
    rows: usize::MAX,
    interval: Duration::from_secs(u64::MAX / 4),
    log_keep_segments: u64::MAX,
};

/// Timeout of a publish.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);

/// A running node, until it crashes. Cheap to clone.
#[derive(Clone)]
pub(super) struct Process {
    /// Identifies this run of the node.
    pub(super) incarnation: u64,
    pub(super) raft: Raft,
    pub(super) replica: Replica,
    pub(super) broker: Broker,
    proposer: Proposer,
    /// Ends the node's tasks when the last handle is dropped.
    _alive: Arc<DropGuard>,
}

/// The outcome of a command.
pub(super) enum WriteResult {
    /// Also by the node that it was sent to.
    Applied(Outcome),
    NotProposed,
    Unknown,
}

/// Identifies the cluster's history in cursors.
pub(super) fn epoch() -> Epoch {
    Epoch::from_seed([7; 16])
}

/// The simulated cluster.
pub(super) struct World {
    pub(super) net: SimNetwork,
    seed: u64,
    disks_ignore_fsync: bool,
    /// The disk of every node that ever existed.
    disks: BTreeMap<NodeId, Disk>,
    /// Directory of the checkpoint stores, which stay empty.
    dir: PathBuf,
    incarnations: u64,
}

impl World {
    /// Needs an empty directory.
    pub(super) fn new(seed: u64, disks_ignore_fsync: bool, high_latency: bool, dir: PathBuf) -> Self {
        Self {
            net: SimNetwork::new(seed, high_latency),
            seed,
            disks_ignore_fsync,
            disks: BTreeMap::new(),
            dir,
            incarnations: 0,
        }
    }

    pub(super) async fn bootstrap(&mut self) {
        for node in INITIAL_MEMBERS {
            self.net.add_desired_member(node);
            self.start(node).await;
        }
        let members = INITIAL_MEMBERS.map(|node| (node, member(node)));
        let first_node = self.net.process(INITIAL_MEMBERS[0]).expect("it has started");
        first_node.raft.initialize(BTreeMap::from(members)).await.expect("its disk is empty");
    }

    /// Starts a node with the content of its disk.
    pub(super) async fn start(&mut self, node: NodeId) {
        self.incarnations += 1;
        let incarnation = self.incarnations;
        let dir = self.dir.join(incarnation.to_string());
        let store = Store::open(&dir.join("state")).expect("an empty store");
        let exports = SnapshotExports::default();
        let (broker, producer, timer) = Broker::new(epoch(), BrokerOptions::default());
        let replica = Replica::new(Machine::new(), StoreMetadata::default(), store);
        let machine = StateMachine::new(replica.clone(), None, exports, NO_CHECKPOINTS, producer, dir);
        let config = options::config(Uuid::from_u128(7), Timing::default()).expect("a valid config");
        let network = Network { net: self.net.clone(), own: node };
        let disk = self.disks.entry(node).or_insert_with(|| Disk::new(self.seed ^ node.get(), self.disks_ignore_fsync));
        let log = disk.open();
        let raft = Raft::new(node, Arc::new(config), network, log, machine).await.expect("the log is whole");
        raft.runtime_config().elect(true);
        let net = self.net.clone();
        let latency = net.shortest_round_trip();
        let (proposer, proposing) =
            Proposer::new(raft.clone(), move || latency, move || net.now(), DedupWindow::default(), Quotas::default());
        let stop = CancellationToken::new();
        let managing = manage_membership(node, raft.clone(), replica.clone(), self.net.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(proposing));
        tokio::spawn(stop.clone().run_until_cancelled_owned(timer.run()));
        tokio::spawn(stop.clone().run_until_cancelled_owned(managing));
        let process = Process { incarnation, raft, replica, broker, proposer, _alive: Arc::new(stop.drop_guard()) };
        self.net.connect(node, process);
    }

    /// Adds a new node with an empty disk.
    pub(super) async fn add(&mut self) {
        let newest = self.voters().next_back().expect("there are initial members").get();
        let node = NodeId::new(newest + 1);
        self.net.add_desired_member(node);
        self.start(node).await;
    }

    pub(super) fn disk(&self, node: NodeId) -> &Disk {
        &self.disks[&node]
    }

    /// Stops former members.
    pub(super) fn stop_removed(&self) {
        if self.net.has_converged() {
            self.removed().for_each(|node| self.crash(node));
        }
    }

    /// The former members that were stopped.
    pub(super) fn departed(&self) -> Vec<NodeId> {
        self.removed().filter(|node| self.net.process(*node).is_none()).collect()
    }

    /// All that ever existed.
    fn voters(&self) -> impl DoubleEndedIterator<Item = NodeId> {
        self.disks.range(..ephemerals::FIRST_ID).map(|(node, _)| *node)
    }

    fn removed(&self) -> impl Iterator<Item = NodeId> {
        let desired = self.net.desired_members();
        self.voters().filter(move |node| !desired.contains(node))
    }

    /// How many nodes have joined or left.
    pub(super) fn changes(&self) -> usize {
        self.voters().count() - INITIAL_MEMBERS.len() + self.removed().count()
    }

    /// Simulates a power failure. The tasks of the node may run for another moment, but can neither write nor send.
    pub(super) fn crash(&self, node: NodeId) {
        if let Some(process) = self.net.disconnect(node) {
            self.disks[&node].cut_power();
            tokio::spawn(async move { drop(process.raft.shutdown().await) });
        }
    }
}

impl SimNetwork {
    /// Sends a command to a node, which proposes it if it is the leader, and otherwise forwards it to the leader that
    /// it knows.
    pub(super) async fn write(&self, node: NodeId, command: EncodedCommand) -> WriteResult {
        let Some(process) = self.process(node) else { return WriteResult::NotProposed };
        let written = timeout(PUBLISH_TIMEOUT, self.write_via(node, &process, command)).await;
        // A crashed node doesn't respond.
        let is_alive = self.process(node).is_some_and(|now| now.incarnation == process.incarnation);
        written.ok().filter(|_| is_alive).unwrap_or(WriteResult::Unknown)
    }

    async fn write_via(&self, node: NodeId, process: &Process, command: EncodedCommand) -> WriteResult {
        let term = process.raft.metrics().borrow_watched().current_term;
        let leader = process.raft.metrics().borrow_watched().current_leader;
        let proposed = match leader {
            None => Err(ProposeError::NotLeader),
            Some(leader) if leader == node => process.proposer.propose(vec![command], None).await,
            Some(leader) => {
                let handler = |leader: Process| async move { leader.proposer.propose(vec![command], Some(term)).await };
                self.call(node, leader, handler).await.unwrap_or(Err(ProposeError::NotLeader))
            }
        };
        match proposed {
            Ok(Proposed { index, outcomes }) => {
                // Clients read their own writes.
                let mut progress = process.replica.progress();
                let applied = progress.wait_for(|progress| progress.index >= Some(index)).await.is_ok();
                match outcomes.into_iter().next() {
                    Some(outcome) if applied => WriteResult::Applied(outcome),
                    outcome => panic!("{outcome:?}"),
                }
            }
            Err(ProposeError::NotLeader | ProposeError::Stopping) => WriteResult::NotProposed,
            Err(ProposeError::Unknown) => WriteResult::Unknown,
        }
    }
}
