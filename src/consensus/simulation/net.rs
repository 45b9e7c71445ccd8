//! The simulated network: delays messages, and loses them where it is partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, pending};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use openraft::OptionalSend;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::super::disk::state_machine::{Snapshot, SnapshotData};
use super::super::timing::runtime::scale_timeout;
use super::super::types::{RaftNode, TypeConfig, Vote};
use super::ephemerals::Request;
use super::world::Process;
use crate::domain::{NodeId, Timestamp};

/// The delay of a message between nodes of one site, in microseconds, and between continents.
const NEAR_MICROS: Range<u64> = 0..5_000;
const FAR_MICROS: Range<u64> = 110_000..125_000;

/// One in this many messages is lost even without a partition.
const LOSS_ONE_IN: u32 = 200;

/// The network and its nodes. Cheap to clone.
#[derive(Clone)]
pub(super) struct SimNetwork(Arc<Mutex<Inner>>);

struct Inner {
    rng: fastrand::Rng,
    started: Instant,
    latency_micros: Range<u64>,
    cut: BTreeSet<(NodeId, NodeId)>,
    processes: BTreeMap<NodeId, Process>,
    /// The nodes that should be members.
    desired: BTreeSet<NodeId>,
    /// The last request of each ephemeral node.
    requests: BTreeMap<NodeId, Request>,
    /// These neither send nor receive, whatever happens to the links.
    hung: BTreeSet<NodeId>,
    /// When the last message from the first node reached the second.
    arrived: BTreeMap<(NodeId, NodeId), Instant>,
}

impl SimNetwork {
    pub(super) fn new(seed: u64, high_latency: bool) -> Self {
        let rng = fastrand::Rng::with_seed(seed);
        Self(Arc::new(Mutex::new(Inner {
            rng,
            started: Instant::now(),
            latency_micros: if high_latency { FAR_MICROS } else { NEAR_MICROS },
            cut: BTreeSet::new(),
            processes: BTreeMap::new(),
            desired: BTreeSet::new(),
            requests: BTreeMap::new(),
            hung: BTreeSet::new(),
            arrived: BTreeMap::new(),
        })))
    }

    pub(super) fn shortest_round_trip(&self) -> Duration {
        Duration::from_micros(2 * self.0.lock().latency_micros.start)
    }

    /// The wall clock of all nodes and clients. That of the process stands still.
    pub(super) fn now(&self) -> Timestamp {
        Timestamp::now().plus(self.0.lock().started.elapsed())
    }

    pub(super) fn connect(&self, node: NodeId, process: Process) {
        self.0.lock().processes.insert(node, process);
    }

    pub(super) fn disconnect(&self, node: NodeId) -> Option<Process> {
        self.0.lock().processes.remove(&node)
    }

    pub(super) fn process(&self, node: NodeId) -> Option<Process> {
        self.0.lock().processes.get(&node).cloned()
    }

    pub(super) fn processes(&self) -> Vec<Process> {
        self.0.lock().processes.values().cloned().collect()
    }

    pub(super) fn add_desired_member(&self, node: NodeId) {
        self.0.lock().desired.insert(node);
    }

    pub(super) fn remove_desired_member(&self, node: NodeId) {
        self.0.lock().desired.remove(&node);
    }

    pub(super) fn desired_members(&self) -> BTreeSet<NodeId> {
        self.0.lock().desired.clone()
    }

    pub(super) fn request(&self, node: NodeId, request: Request) {
        self.0.lock().requests.insert(node, request);
    }

    /// Those of the ephemeral nodes that can send them.
    pub(super) fn requests(&self) -> Vec<(NodeId, Request)> {
        let inner = self.0.lock();
        let can_send = |node: &NodeId| inner.processes.contains_key(node) && !inner.hung.contains(node);
        inner.requests.clone().into_iter().filter(|(node, _)| can_send(node)).collect()
    }

    pub(super) fn set_hung(&self, node: NodeId, is_hung: bool) {
        let hung = &mut self.0.lock().hung;
        hung.remove(&node);
        hung.extend(is_hung.then_some(node));
    }

    pub(super) fn last_contact(&self, from: NodeId, to: NodeId) -> Option<Instant> {
        self.0.lock().arrived.get(&(from, to)).copied()
    }

    /// Cuts the links between this node and all running ones, in both directions.
    pub(super) fn isolate(&self, node: NodeId) {
        let inner = &mut *self.0.lock();
        let others = inner.processes.keys().filter(|other| **other != node);
        inner.cut.extend(others.flat_map(|other| [(node, *other), (*other, node)]));
    }

    pub(super) fn cut_one_way(&self, from: NodeId, to: NodeId) {
        self.0.lock().cut.insert((from, to));
    }

    pub(super) fn heal(&self) {
        self.0.lock().cut.clear();
    }

    /// Delays one message. Returns whether it arrives.
    async fn transmit(&self, from: NodeId, to: NodeId) -> bool {
        let (latency, lost) = {
            let inner = &mut *self.0.lock();
            (Duration::from_micros(inner.rng.u64(inner.latency_micros.clone())), inner.rng.u32(..LOSS_ONE_IN) == 0)
        };
        sleep(latency).await;
        let inner = &mut *self.0.lock();
        let is_cut = inner.cut.contains(&(from, to)) || inner.hung.contains(&from) || inner.hung.contains(&to);
        inner.arrived.extend((!lost && !is_cut).then(|| ((from, to), Instant::now())));
        !lost && !is_cut
    }

    /// Calls another node. Never completes if the request or the response is lost; `None` if that node doesn't run.
    pub(super) async fn call<T, A: Future<Output = T>>(
        &self,
        from: NodeId,
        to: NodeId,
        handler: impl FnOnce(Process) -> A,
    ) -> Option<T> {
        if !self.transmit(from, to).await {
            return pending().await;
        }
        let callee = self.process(to)?;
        let incarnation = callee.incarnation;
        let response = handler(callee).await;
        // If it has crashed in the meantime, there is no response.
        let is_alive = self.process(to).is_some_and(|process| process.incarnation == incarnation);
        if is_alive && self.transmit(to, from).await { Some(response) } else { pending().await }
    }
}

/// The network of one node.
#[derive(Clone)]
pub(super) struct Network {
    pub(super) net: SimNetwork,
    pub(super) own: NodeId,
}

/// A connection to one node.
pub(super) struct Connection {
    network: Network,
    target: NodeId,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: NodeId, _member: &RaftNode) -> Connection {
        Connection { network: self.clone(), target }
    }
}

type RpcError = RPCError<TypeConfig>;

impl Connection {
    async fn call<T, E: std::error::Error + 'static, A: Future<Output = Result<T, E>> + Send>(
        &self,
        action: RPCTypes,
        option: &RPCOption,
        handler: impl FnOnce(Process) -> A + Send,
    ) -> Result<T, RpcError> {
        let Network { net, own } = &self.network;
        // openraft's timeouts are scaled up on a slow network.
        let limit = scale_timeout(option.soft_ttl());
        match timeout(limit, net.call(*own, self.target, handler)).await {
            Ok(Some(response)) => response.map_err(|error| NetworkError::new(&error).into()),
            Ok(None) => Err(Unreachable::from_string("no such node").into()),
            Err(_) => Err(Timeout { action, id: *own, target: self.target, timeout: limit }.into()),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let handler = |process: Process| async move { process.raft.append_entries(request).await };
        self.call(RPCTypes::AppendEntries, &option, handler).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let handler = |process: Process| async move { process.raft.vote(request).await };
        self.call(RPCTypes::Vote, &option, handler).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let handler = |process: Process| async move { process.raft.pre_vote(request).await };
        self.call(RPCTypes::PreVote, &option, handler).await
    }

    async fn full_snapshot(
        &mut self,
        _vote: Vote,
        _snapshot: Snapshot,
        _cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        unreachable!("nothing is purged, so nobody needs a snapshot")
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let handler = |process: Process| async move { process.raft.handle_transfer_leader(request).await };
        self.call(RPCTypes::TransferLeader, &option, handler).await
    }
}
