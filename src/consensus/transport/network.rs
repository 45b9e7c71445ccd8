//! openraft's network, implemented by [`rpc`](crate::rpc): one connection each for appends, control traffic (heartbeats
//! and votes) and snapshots, so that none delays another.
//!
//! openraft's timeouts are [scaled up on a slow network](crate::consensus::timing::runtime); those of this module use
//! real time.

use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt, stream};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{EntryPayload, OptionalSend};
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::call::{AskError, Call};
use super::latency::NetworkLatency;
use super::peers::Peers;
use super::piggyback::CommitPiggyback;
use super::wire::{
    Append, InstallSnapshot, Ping, RequestPreVote, RequestVote, SnapshotOffer, Timestamped, TransferLeader,
};
use crate::consensus::disk::disk_space::scale_by_ratio;
use crate::consensus::disk::exports::SnapshotExports;
use crate::consensus::disk::replica::Replica;
use crate::consensus::disk::snapshot::FILE_ERROR_TEXT;
use crate::consensus::disk::state_machine::{Snapshot, SnapshotData};
use crate::consensus::send_window::{Pacing, SendWindow};
use crate::consensus::timing::busy_leader::LateReplies;
use crate::consensus::timing::log_clock::LogClock;
use crate::consensus::timing::runtime::scale_timeout;
use crate::consensus::types::{LogId, RaftEntry, RaftNode, TypeConfig, Vote};
use crate::domain::NodeId;
use crate::rpc::{CallError, Channel, Peer, Unanswered};

/// The number of append requests to one follower that may be unanswered on a local network. A few are enough, since
/// the follower's disk is the bottleneck.
const APPENDS_IN_FLIGHT: usize = 16;

/// The maximum number of unanswered append requests to a distant follower. Each entry in flight may need two: one with
/// the entry, and one with an earlier entry's commit.
const PIPELINED_APPENDS_MAX: usize = 128;

/// Timeout of one append, which the follower flushes. Any healthy disk is much faster: a slower follower counts as
/// down, and its connection as broken.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for fetching and installing a whole snapshot. Then the leader offers it again, and the follower resumes the
/// download.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// The minimum pause after a follower has rejected a snapshot. If the next attempt needs a new export, a
/// multiple of the export's duration is added to it.
const SNAPSHOT_RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
const SNAPSHOT_RETRY_DELAY_FACTOR: u32 = 4;
const SNAPSHOT_RETRY_DELAY_MAX: Duration = Duration::from_secs(2 * 60);

/// How long the leader waits for a follower to have room. It then exports a new snapshot anyway, in case it has
/// overestimated the size.
const DISK_SPACE_WAIT_MAX: Duration = Duration::from_secs(10 * 60);

/// Before resending entries of at least this size, a new leader asks whether the follower already has them, since
/// asking is faster than sending.
const APPEND_BYTES_WORTH_PROBING: usize = 1024 * 1024;

type RpcError = RPCError<TypeConfig>;

/// Opens the connections to the other nodes.
#[derive(Clone, Debug)]
pub(in crate::consensus) struct Network {
    pub(in crate::consensus) peers: Peers,
    /// This node's state machine and store, from which snapshots are exported.
    pub(in crate::consensus) replica: Replica,
    /// Timestamps log entries. It learns the other nodes' time from their responses.
    pub(in crate::consensus) clock: LogClock,
    /// Saves requests to followers by sending the commit index with the next entry instead of separately.
    pub(in crate::consensus) piggyback: CommitPiggyback,
    pub(in crate::consensus) late_replies: LateReplies,
    pub(in crate::consensus) latency: NetworkLatency,
    pub(in crate::consensus) exports: SnapshotExports,
    /// The address at which others read this node's snapshots.
    pub(in crate::consensus) own_address: String,
}

/// One connection to one node.
#[derive(Clone, Debug)]
pub(in crate::consensus) struct Connection {
    network: Network,
    target: NodeId,
    /// The node's address when openraft made this connection. openraft keeps the connection while this node is the
    /// leader, even if the address changes.
    address: String,
    channel: Channel,
}

impl Network {
    fn connect(&self, channel: Channel, target: NodeId, member: &RaftNode) -> Connection {
        Connection { network: self.clone(), target, address: member.peer.clone(), channel }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: NodeId, member: &RaftNode) -> Connection {
        self.connect(Channel::Append, target, member)
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, member: &RaftNode) -> Connection {
        self.connect(Channel::Control, target, member)
    }

    async fn new_snapshot_client(&mut self, target: NodeId, member: &RaftNode) -> Connection {
        self.connect(Channel::Snapshot, target, member)
    }
}

impl Connection {
    fn peer(&self) -> Peer {
        let peers = &self.network.peers;
        let current = peers.address(self.target);
        peers.connect(current.as_deref().unwrap_or(&self.address), Some(self.target), self.channel)
    }

    /// The connection for votes and transfers of leadership. openraft would use the append connection, where they would
    /// wait behind megabytes until it is too late.
    fn control_connection(&self) -> Self {
        Self { channel: Channel::Control, ..self.clone() }
    }

    async fn call<C: Call>(&self, request: &C, timeout: Duration, action: RPCTypes) -> Result<C::Response, RpcError> {
        self.peer().ask(request, timeout).await.map_err(|error| self.error(&error, action, timeout))
    }

    /// Makes a vote or leadership transfer call on the control connection, and records the other node's clock from the
    /// response.
    async fn call_and_record_peer_time<T>(
        &self,
        request: &impl Call<Response = Timestamped<T>>,
        option: &RPCOption,
        action: RPCTypes,
    ) -> Result<T, RpcError> {
        let Timestamped { response, time } =
            self.control_connection().call(request, scale_timeout(option.soft_ttl()), action).await?;
        self.network.clock.record_peer_time(self.target, time);
        Ok(response)
    }

    fn error(&self, error: &AskError, action: RPCTypes, timeout: Duration) -> RpcError {
        let error = match error {
            AskError::Call(error) => error,
            AskError::Undecodable(error) => return NetworkError::new(error).into(),
        };

        match error {
            // These errors are reported as `Unreachable`, which makes openraft back off before it retries.
            CallError::NotSent(_) | CallError::Refused(_) => Unreachable::new(error).into(),
            CallError::Unanswered(Unanswered::Expired { .. }) => {
                let id = self.network.peers.local().node.unwrap_or_default();
                Timeout { action, id, target: self.target, timeout }.into()
            }
            CallError::Unanswered(_) | CallError::TooLarge { .. } => NetworkError::new(error).into(),
        }
    }

    /// Removes the entries from an append if they are large and the follower already has them.
    ///
    /// A new leader finds the end of a follower's log by resending entries (up to about twenty appends), and nothing
    /// commits until then. An empty append works as well, by the Log Matching Property (Raft, section 5.3).
    async fn omit_known_entries(&self, full_append: Append) -> Append {
        let Append { session, ref request } = full_append;
        let last = request.entries.last().map(|entry| entry.log_id);
        let is_from_earlier_term = last.is_some_and(|last| last.leader_id.term < request.vote.leader_id.term);
        if !is_from_earlier_term || proposal_bytes(request) < APPEND_BYTES_WORTH_PROBING {
            return full_append;
        }

        let request = AppendEntriesRequest { prev_log_id: last, entries: Vec::new(), ..*request };
        let empty = Append { session, request };
        // The probe uses the control connection. On the append connection, a rejection would also discard the appends
        // that are queued behind it.
        let probed = self.control_connection().call(&empty, APPEND_TIMEOUT, RPCTypes::AppendEntries).await;
        if matches!(probed, Ok(Ok(matching)) if matching == last) { empty } else { full_append }
    }

    /// Makes the follower install a snapshot with at least the entries up to `min_id`, which openraft then counts as
    /// replicated.
    async fn send_snapshot(
        &mut self,
        vote: Vote,
        min_id: Option<LogId>,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        // Don't export anything for a follower that is unreachable.
        if let Err(AskError::Call(error)) = self.peer().ask(&Ping, APPEND_TIMEOUT).await {
            return Err(Unreachable::new(&error).into());
        }

        let network = &self.network;
        let begun = Instant::now();
        let transfer = network.exports.begin_transfer();
        // The export fails while a damaged store is being repaired. openraft then retries.
        let offer = network.exports.offer(&network.replica, min_id).await.map_err(|error| Unreachable::new(&error))?;
        let export_time = begun.elapsed();
        let live_store_bytes = self.live_store_bytes();

        let term_starts = network.replica.read_state(|state| state.term_starts.clone());
        let request = InstallSnapshot { vote, offer, source: network.own_address.clone(), term_starts };
        let reply = match self.call(&request, SNAPSHOT_TIMEOUT, RPCTypes::InstallSnapshot).await {
            Ok(reply) => reply,
            Err(RPCError::Timeout(error)) => return Err(error.into()),
            Err(RPCError::Unreachable(error)) => return Err(error.into()),
            Err(RPCError::Network(error)) => return Err(error.into()),
            Err(RPCError::RemoteError(error)) => match error.source {},
        };

        match reply {
            Ok(vote) => {
                transfer.complete();
                Ok(SnapshotResponse::new(vote))
            }
            Err(reason) => {
                transfer.abandon();

                // An export that is kept would expire during a long pause, and costs nothing to offer again.
                let retry_cost = if self.network.exports.current().is_some() { Duration::ZERO } else { export_time };
                let delay = SNAPSHOT_RETRY_DELAY_MIN + retry_cost * SNAPSHOT_RETRY_DELAY_FACTOR;
                sleep(delay.min(SNAPSHOT_RETRY_DELAY_MAX)).await;
                self.wait_for_disk_space(request, live_store_bytes).await;
                Err(Unreachable::from_string(reason).into())
            }
        }
    }

    /// Waits until a follower has room for a snapshot, to avoid exporting another one in vain. The leader probes by
    /// offering a snapshot that doesn't exist, which works because a follower checks its free space first. The offered
    /// size is that of the rejected snapshot, scaled by how much the store has grown or shrunk since.
    async fn wait_for_disk_space(&self, mut refused: InstallSnapshot, store_bytes_at_export: u64) {
        let bytes = refused.offer.bytes;
        let begun = Instant::now();
        refused.offer.digest = SnapshotOffer::PROBE_DIGEST;

        // The wait only serves to avoid the cost of a new export. So it ends if an exported snapshot exists: the leader
        // can offer that snapshot again for free, and the follower can resume its download.
        while self.network.exports.current().is_none() && begun.elapsed() < DISK_SPACE_WAIT_MAX {
            refused.offer.bytes = scale_by_ratio(bytes, self.live_store_bytes().max(1), store_bytes_at_export).max(1);
            if !matches!(self.peer().ask(&refused, APPEND_TIMEOUT).await, Ok(Err(reason)) if reason == FILE_ERROR_TEXT)
            {
                return;
            }
            debug!(peer = self.target.get(), "a follower has no room for a snapshot");
            sleep(SNAPSHOT_RETRY_DELAY_MIN).await;
        }
    }

    /// The approximate size of the store's live rows.
    fn live_store_bytes(&self) -> u64 {
        let store = self.network.replica.store();
        store.segments_bytes().saturating_sub(store.dead_bytes().reclaimable)
    }
}

fn proposal_bytes(request: &AppendEntriesRequest<TypeConfig>) -> usize {
    let bytes = |entry: &RaftEntry| match &entry.payload {
        EntryPayload::Normal(proposal) => proposal.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    };
    request.entries.iter().map(bytes).sum()
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RpcError> {
        let append = Append { session: self.network.peers.next_append_session_id(), request };
        let reply = self.call(&append, scale_timeout(option.soft_ttl()), RPCTypes::AppendEntries).await?;
        Ok(reply.map_err(Into::into))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<TypeConfig>, RpcError>>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let session = self.network.peers.next_append_session_id();
        let this = &*self;
        let requests = Box::pin(this.network.piggyback.filter(input, |request| request.entries.is_empty()));
        let window = SendWindow::new(APPENDS_IN_FLIGHT, Pacing::Immediate);

        // The appends are queued one after another, so that they arrive in order. Each is built only once it may be
        // sent, so that it includes all entries up to then.
        let queued =
            stream::unfold((requests, window, self.peer()), move |(mut requests, mut window, peer)| async move {
                window.ready(this.network.latency.to_node(this.target)).await;
                let request = requests.next().await?;
                let append = this.omit_known_entries(Append { session, request }).await;

                let in_flight = window.record_send(proposal_bytes(&append.request));
                let sent = peer.queue(&append, APPEND_TIMEOUT).await;
                Some(((sent, in_flight), (requests, window, peer)))
            });

        let replies = queued
            .map(move |(sent, in_flight)| async move {
                let error = |error: AskError| this.error(&error, RPCTypes::AppendEntries, APPEND_TIMEOUT);
                let sent_at = Instant::now();
                let (reply, _) = sent.map_err(error)?.response_with_rtt().await.map_err(error)?;
                drop(in_flight);

                let is_heartbeat = this.channel == Channel::Control;
                if is_heartbeat {
                    this.network.late_replies.record_reply(sent_at.elapsed());
                }
                Ok(reply.map_err(Into::into))
            })
            .buffered(PIPELINED_APPENDS_MAX);
        async move { Ok(replies.boxed()) }.boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.call_and_record_peer_time(&RequestVote(request.into()), &option, RPCTypes::Vote).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.call_and_record_peer_time(&RequestPreVote(request.into()), &option, RPCTypes::PreVote).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = self.send_snapshot(vote, snapshot.meta.last_log_id) => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        self.call_and_record_peer_time(&TransferLeader(request), &option, RPCTypes::TransferLeader).await
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::consensus::disk::replica::StoreMetadata;
    use crate::consensus::testing::endpoint;
    use crate::rpc;
    use crate::state::Machine;
    use crate::storage::Store;

    #[tokio::test]
    async fn a_vote_request_uses_the_control_channel_so_it_does_not_queue_behind_entries() {
        let dir = tempfile::tempdir().expect("a directory");
        let [own, other] = [1, 2].map(endpoint);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let member = RaftNode { peer: listener.local_addr().expect("bound").to_string(), ..RaftNode::default() };
        let store = Store::open(&dir.path().join("state")).expect("an empty store");
        let replica = Replica::new(Machine::new(), StoreMetadata::default(), store);
        let mut network = Network {
            late_replies: LateReplies::new(Duration::ZERO),
            latency: NetworkLatency::default(),
            peers: Peers::new(own),
            clock: LogClock::new(replica.clone()),
            replica,
            exports: SnapshotExports::default(),
            piggyback: CommitPiggyback::default(),
            own_address: String::new(),
        };
        // openraft sends votes through the client that it uses for entries.
        let mut client = network.new_client(NodeId::new(2), &member).await;
        let request = VoteRequest::new(Vote::new(1, NodeId::new(1)), None);
        tokio::spawn(async move { client.vote(request, RPCOption::new(Duration::from_secs(10))).await });
        let (stream, _) = listener.accept().await.expect("a caller");
        let mut accepted = rpc::Connection::accept(&other, stream, |_| None).await.expect("a node");
        assert_eq!(accepted.next_request().await.map(|request| request.kind), Some(RequestVote::KIND));
        assert_eq!(accepted.hello().channel, Channel::Control);
    }
}
