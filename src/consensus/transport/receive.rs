//! Handles Raft's requests from the peer port.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, pin_mut};
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tokio_stream::wrappers::ReceiverStream;
use tracing::{info, warn};

use super::call::{Body, Call};
use super::wire::{
    Append, AppendReply, InstallSnapshot, OpenSnapshot, RaftCall, RequestPreVote, RequestVote, Timestamped,
    TransferLeader,
};
use crate::consensus::Consensus;
use crate::consensus::disk::snapshot::{SnapshotError, SnapshotSource};
use crate::consensus::disk::state_machine::{Snapshot, SnapshotData};
use crate::consensus::timing::runtime::RaftInstant;
use crate::consensus::types::{Raft, TypeConfig, Vote};
use crate::rpc::{Channel, Replier, Request};

/// Queue capacity of one session (a run of pipelined appends).
const QUEUED_APPENDS_MAX: usize = 64;

/// The reason for rejecting the snapshot of a former leader.
const TERM_ENDED_TEXT: &str = "the term in which the snapshot was offered has ended";

impl Consensus {
    /// Handles one of Raft's requests. Returns `None` if the type code isn't Raft's, the body can't be decoded, or this
    /// node has failed, has diverged or can't write to its disk.
    pub(crate) async fn handle_request(&self, kind: u8, body: &Bytes) -> Option<Bytes> {
        if self.has_diverged() {
            return None;
        }

        let raft = &self.inner.raft;
        let own_vote = || raft.server_metrics().borrow_watched().vote;
        Some(match RaftCall::decode(kind, body)? {
            RaftCall::Append(Append { request, .. }, respond) => {
                if !self.is_append_consistent(&request).await {
                    return None;
                }

                let heartbeat = request.entries.is_empty().then_some(request.vote);
                let reply = tokio::select! {
                    biased;
                    reply = append(raft, request) => reply?,
                    Some(reply) = self.answer_heartbeat_while_busy(heartbeat) => reply,
                };

                // A node that can't flush doesn't acknowledge even heartbeats, so that the leader doesn't count on it.
                if self.is_log_blocked() {
                    return None;
                }
                self.record_append(&reply);
                respond(&reply)
            }
            RaftCall::RequestVote(RequestVote(candidacy), respond) => {
                respond(&Timestamped::now(raft.vote(candidacy.to_vote_request(own_vote())).await.ok()?))
            }
            RaftCall::RequestPreVote(RequestPreVote(candidacy), respond) => {
                respond(&Timestamped::now(raft.pre_vote(candidacy.to_vote_request(own_vote())).await.ok()?))
            }
            RaftCall::TransferLeader(TransferLeader(request), respond) => {
                self.record_leadership_transfer(request.from_leader().leader_id.term);
                respond(&Timestamped::now(raft.handle_transfer_leader(request).await.ok()?))
            }
            RaftCall::InstallSnapshot(request, _) if !self.is_snapshot_consistent(&request) => return None,
            RaftCall::InstallSnapshot(request, respond) => respond(&self.install_snapshot(request).await),
            RaftCall::OpenSnapshot(OpenSnapshot { purged }, respond) => {
                respond(&self.offer_snapshot(purged).await.map_err(|error| error.to_string()))
            }
            RaftCall::ReadSnapshot(request, respond) => respond(&self.inner.exports.read(&request).await),
            RaftCall::DescribeStore(_, respond) => respond(&self.describe_store().await),
            RaftCall::Identify(_, respond) => respond(&self.inner.member.peer),
        })
    }

    /// Creates the pipeline that passes one connection's append requests to openraft in order.
    pub(crate) fn new_append_pipeline(&self) -> AppendPipeline {
        AppendPipeline { consensus: self.clone(), session: None }
    }

    /// Answers a heartbeat from `leader` if openraft doesn't. openraft answers none while it installs a snapshot, so
    /// the leader would consider this node down. The reply confirms the leader but acknowledges no entry. Returns
    /// `None` if this node's vote is not for that leader, or its disk is full or stalled.
    async fn answer_heartbeat_while_busy(&self, leader: Option<Vote>) -> Option<AppendReply> {
        let leader = leader?;
        // Wait before answering the heartbeat in openraft's place, so that its own reply, which may be a rejection,
        // normally comes first.
        sleep(self.inner.timing.heartbeat / 6).await;

        // The vote is read with `external_request`, because openraft's `with_raft_state` logs an error if it is
        // cancelled.
        let (sender, vote) = oneshot::channel();
        self.inner.raft.external_request(|state| sender.send(*state.vote_ref()).unwrap_or_default()).await.ok()?;
        let is_current_leader = vote.await.ok()? == leader;
        if is_current_leader && self.can_store() { Some(Ok(None)) } else { None }
    }

    /// Records that the leader has sent an append, unless it was refused: then it may come from a former leader.
    fn record_append(&self, reply: &AppendReply) {
        if reply.is_ok() {
            *self.inner.last_append.lock() = RaftInstant::now();
        }
    }

    /// Fetches and installs a leader's snapshot. openraft rejects the snapshot once this node has seen a later term, so
    /// nothing is fetched from then on.
    async fn install_snapshot(&self, request: InstallSnapshot) -> Result<Vote, String> {
        let InstallSnapshot { vote, offer, source, .. } = request;
        // Only one installation may run at a time. The leader may time out and ask again while the first one is still
        // running.
        let mut receiver = self.inner.snapshot_install_lock.lock().await;

        let term = vote.leader_id.term;
        let has_term_ended = || self.leadership().term > term;
        if has_term_ended() {
            return Err(TERM_ENDED_TEXT.to_owned());
        }

        let replica = &self.inner.replica;
        let snapshot = if replica.read_state(|state| state.applied) >= offer.meta.last_log_id {
            // This node already has the snapshot's entries, for example because its response to an earlier attempt was
            // lost. openraft ignores such a snapshot, so nothing is downloaded.
            SnapshotData::Store(replica.store())
        } else {
            // The log gets no entries until the snapshot is installed.
            replica.store().pacer().suspend();

            let source = SnapshotSource::new(self.inner.peers.connect(&source, None, Channel::Snapshot));
            let has_refused = self.refused_snapshot().is_some();
            let mut receiving = Box::pin(receiver.receive(&source, &offer, replica));
            let received = tokio::select! {
                received = &mut receiving => received,
                true = self.wait(|now| now.term > term) => {
                    source.cancel();
                    receiving.await
                }
            };

            SnapshotData::Received(Box::new(received.map_err(|error| {
                if matches!(error, SnapshotError::Gone) && has_term_ended() {
                    info!(term, "ending a snapshot transfer, because its leader's term has ended");
                    return TERM_ENDED_TEXT.to_owned();
                }

                // A probe always fails, and a lack of space is logged only once.
                let is_expected = if error.is_disk_full() { has_refused } else { offer.is_probe() };
                if !is_expected {
                    warn!(error = &error as &dyn std::error::Error, "can't fetch the snapshot");
                }
                error.to_string()
            })?))
        };

        let snapshot = Snapshot { meta: offer.meta, snapshot };
        let installed = self.inner.raft.install_full_snapshot(vote, snapshot).await;
        installed.map(|response| response.vote).map_err(|error| error.to_string())
    }
}

/// Passes one append to openraft, and waits for the reply. Returns `None` after a fatal error, when this node is
/// stopping.
async fn append(raft: &Raft, request: AppendEntriesRequest<TypeConfig>) -> Option<AppendReply> {
    let replies = raft.stream_append(futures_util::stream::iter([request]));
    pin_mut!(replies);
    Some(replies.next().await?.ok()?.map_err(Into::into))
}

/// Passes the appends of one connection to openraft in order, without waiting for one to be flushed before the next.
///
/// A *session* is a run of consecutive appends. It ends with the first one that openraft refuses; the rest of it is
/// dropped, and the leader starts a new session.
#[derive(Debug)]
pub(crate) struct AppendPipeline {
    consensus: Consensus,
    session: Option<AppendSession>,
}

#[derive(Debug)]
struct AppendSession {
    number: u64,
    requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    /// The handles for answering the pending append requests, oldest first.
    repliers: Arc<Mutex<VecDeque<Replier>>>,
}

impl AppendPipeline {
    /// Queues an append, which is answered once it is flushed. `None` if the body can't be decoded, or this node has
    /// diverged.
    pub(crate) async fn push(&mut self, request: Request) -> Option<()> {
        let Append { session: number, request: append } = Append::decode(&request.payload).ok()?;
        if !self.consensus.is_append_consistent(&append).await {
            return None;
        }

        if self.session.as_ref().is_none_or(|session| session.number != number) {
            self.session = Some(AppendSession::start(&self.consensus, number));
        }
        let session = self.session.as_ref()?;

        session.repliers.lock().push_back(request.replier);
        if session.requests.send(append).await.is_err() {
            // openraft has stopped reading this run of appends, so the pending ones get no response.
            session.repliers.lock().clear();
        }
        Some(())
    }
}

impl AppendSession {
    fn start(consensus: &Consensus, number: u64) -> Self {
        let (requests, receiver) = mpsc::channel(QUEUED_APPENDS_MAX);
        let repliers = Arc::new(Mutex::new(VecDeque::<Replier>::new()));

        let waiting = repliers.clone();
        let replies = consensus.inner.raft.stream_append(ReceiverStream::new(receiver));
        let consensus = consensus.clone();
        tokio::spawn(async move {
            pin_mut!(replies);
            while let Some(Ok(reply)) = replies.next().await {
                let reply = reply.map_err(Into::into);
                consensus.record_append(&reply);
                let Some(replier) = waiting.lock().pop_front() else { return };
                let _ = replier.respond(Append::respond(&reply));
            }
            waiting.lock().clear();
        });
        Self { number, requests, repliers }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::poll;

    use super::super::wire::SnapshotOffer;
    use super::*;
    use crate::consensus::leadership::MAJORITY_TIMEOUT;
    use crate::consensus::testing::{TEST_TIMEOUT, start_first_node, start_first_node_on};
    use crate::consensus::types::{LogId, Membership, RaftEntry, SnapshotMeta, StoredMembership};
    use crate::consensus::{Inner, Timing};
    use crate::domain::NodeId;
    use crate::state::Command;
    use crate::storage::{Log, LogOptions};

    /// The vote of another node that is the leader in this term.
    fn vote(term: u64) -> Vote {
        Vote::new_committed(term, NodeId::new(2))
    }

    async fn handle<C: Call>(consensus: &Consensus, request: C) -> C::Response {
        let response = consensus.handle_request(C::KIND, &request.encode()).await.expect("a response");
        Body::decode(&response).expect("readable")
    }

    #[tokio::test]
    async fn a_snapshot_of_applied_entries_is_not_fetched() {
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        let applied: Option<LogId> = consensus.inner.replica.read_state(|state| state.applied);
        let meta = SnapshotMeta { last_log_id: applied, ..Default::default() };
        let offer = SnapshotOffer { meta, bytes: 1_000_000, digest: [7; 32] };
        // No node listens there.
        let request =
            InstallSnapshot { vote: vote(9), offer, source: "127.0.0.1:1".to_owned(), term_starts: Vec::new() };
        assert_eq!(handle(&consensus, request).await, Ok(vote(9)));
    }

    #[tokio::test]
    async fn a_snapshot_fetch_is_aborted_or_refused_once_its_leaders_term_has_ended() {
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        let silent_source = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let install = || {
            let last_log_id = Some(LogId { leader_id: 9.into(), index: 100 });
            let meta = SnapshotMeta { last_log_id, ..Default::default() };
            let offer = SnapshotOffer { meta, bytes: 1_000_000, digest: [7; 32] };
            let source = silent_source.local_addr().expect("bound").to_string();
            Box::pin(handle(&consensus, InstallSnapshot { vote: vote(9), offer, source, term_starts: Vec::new() }))
        };

        // The node's own term is older than the request's, as on a new node.
        let mut installing = install();
        let _connection = tokio::select! {
            reply = &mut installing => panic!("{reply:?}"),
            connection = silent_source.accept() => connection,
        };

        let request =
            AppendEntriesRequest { vote: vote(10), prev_log_id: None, entries: Vec::new(), leader_commit: None };
        handle(&consensus, Append { session: 1, request }).await.expect("it is accepted");
        assert_eq!(installing.await, Err(TERM_ENDED_TEXT.to_owned()));
        assert_eq!(install().await, Err(TERM_ENDED_TEXT.to_owned()));
    }

    #[tokio::test]
    async fn only_an_accepted_append_counts_as_contact_with_the_leader() {
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        let append = async |term: u64| {
            let (entries, prev_log_id, leader_commit) = (Vec::new(), None, None);
            let request = AppendEntriesRequest { vote: vote(term), prev_log_id, entries, leader_commit };
            handle(&consensus, Append { session: 1, request }).await.is_ok()
        };
        let last_append = || *consensus.inner.last_append.lock();
        let before = last_append();
        assert!(!append(0).await, "from a former leader");
        assert_eq!(last_append(), before);
        assert!(append(9).await);
        assert!(last_append() > before);
    }

    #[tokio::test]
    async fn a_heartbeat_is_answered_before_earlier_entries_are_flushed_until_the_disk_stalls() {
        static DISK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let sync = |file: &std::fs::File| {
            drop(DISK.blocking_lock());
            file.sync_data()
        };
        let dir = tempfile::tempdir().expect("a directory");
        // Opening flushes too.
        let path = dir.path().join("log");
        let log = tokio::task::spawn_blocking(move || Log::open(&path, LogOptions { sync, ..LogOptions::default() }));
        let log = log.await.expect("no panic").expect("an empty log");
        let timing = Timing { election_min: TEST_TIMEOUT, election_max: 2 * TEST_TIMEOUT, ..Timing::default() };
        let consensus = start_first_node_on(log, dir.path(), timing, None).await;
        let voters = Membership::new_with_defaults(vec![[1, 2].map(NodeId::new).into()], []);
        consensus.read_index().await.expect("its first entries are applied");
        let applied = consensus.inner.replica.read_state(|state| state.applied).expect("an entry");
        let id = |after: u64| LogId { leader_id: 9.into(), index: applied.index + after };
        let append = async |prev: LogId, entries: Vec<RaftEntry>| {
            let request = AppendEntriesRequest { vote: vote(9), prev_log_id: Some(prev), entries, leader_commit: None };
            handle(&consensus, Append { session: 1, request }).await
        };
        let joined = vec![RaftEntry { log_id: id(1), payload: openraft::EntryPayload::Membership(voters) }];
        assert_eq!(append(applied, joined).await, Ok(Some(id(1))));

        let disk = DISK.lock().await;
        let entry = vec![RaftEntry { log_id: id(2), payload: openraft::EntryPayload::Blank }];
        let mut appended = Box::pin(append(id(1), entry));
        assert!(poll!(&mut appended).is_pending());
        consensus.wait(|now| now.last == Some(id(2).index)).await;
        let heartbeat = tokio::time::timeout(TEST_TIMEOUT, append(id(1), Vec::new())).await;
        assert!(matches!(heartbeat, Ok(Ok(confirmed)) if confirmed <= Some(id(1))), "{heartbeat:?}");
        assert!(poll!(&mut appended).is_pending(), "an entry is confirmed only when it is flushed");

        let request =
            AppendEntriesRequest { vote: vote(9), prev_log_id: Some(id(1)), entries: Vec::new(), leader_commit: None };
        let (heartbeat, mut beats) = (Append { session: 1, request }.encode(), tokio::time::interval(timing.heartbeat));
        let until_unanswered = async {
            while consensus.handle_request(Append::KIND, &heartbeat).await.is_some() {
                beats.tick().await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, until_unanswered).await.expect("the disk counts as stalled");
        drop(disk);
        assert_eq!(appended.await, Ok(Some(id(2))));
    }

    #[tokio::test]
    async fn a_heartbeat_is_answered_while_a_snapshot_is_installed() {
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        let Inner { raft, replica, .. } = &*consensus.inner;
        // The installation waits behind this.
        raft.external_state_machine_request(|_| Box::pin(std::future::pending())).await.expect("it runs");
        let last_log_id = Some(LogId { leader_id: 9.into(), index: 100 });
        let voters = Membership::new_with_defaults(vec![[1, 2].map(NodeId::new).into()], []);
        let meta = SnapshotMeta { last_log_id, last_membership: StoredMembership::new(last_log_id, voters) };
        let snapshot = Snapshot { meta, snapshot: SnapshotData::Store(replica.store()) };
        let heartbeat = async {
            consensus.wait(|now| now.term == 9).await;
            let request =
                AppendEntriesRequest { vote: vote(9), prev_log_id: None, entries: Vec::new(), leader_commit: None };
            handle(&consensus, Append { session: 1, request }).await
        };
        tokio::select! {
            installed = Box::pin(raft.install_full_snapshot(vote(9), snapshot)) => panic!("{installed:?}"),
            reply = tokio::time::timeout(TEST_TIMEOUT, Box::pin(heartbeat)) => assert_eq!(reply, Ok(Ok(None))),
        }
    }

    #[tokio::test]
    async fn proposals_wait_while_a_successor_catches_up() {
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        // Any command will do: a tick only expires old data.
        let mut propose = Box::pin(consensus.propose(vec![Command::Tick.encode()]));
        let paused = consensus.inner.proposer.pause().await;
        let last_log_index = consensus.leadership().last;
        assert!(poll!(&mut propose).is_pending());
        drop(paused);
        tokio::time::timeout(TEST_TIMEOUT, propose).await.expect("in time").expect("it is the leader");
        assert!(consensus.leadership().last > last_log_index);
    }

    #[tokio::test]
    async fn a_leader_that_transfers_leadership_waits_for_its_successor_before_it_campaigns_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let consensus = start_first_node(dir.path(), Timing::default(), None).await;
        let (term, began) = (consensus.leadership().term, RaftInstant::now());
        // There is no such node.
        consensus.transfer_to(NodeId::new(2), "of a test", None).await;
        let elected = consensus.wait(|now| now.term > term && now.leader == Some(consensus.node()));
        assert_eq!(tokio::time::timeout(TEST_TIMEOUT, elected).await, Ok(true));
        assert!(began.elapsed() >= MAJORITY_TIMEOUT);
    }

    #[tokio::test]
    async fn a_leadership_transfer_returns_immediately_on_a_follower() {
        let dir = tempfile::tempdir().expect("a directory");
        let timing = Timing { election_min: TEST_TIMEOUT, election_max: 2 * TEST_TIMEOUT, ..Timing::default() };
        let consensus = start_first_node(dir.path(), timing, None).await;
        let voters = Membership::new_with_defaults(vec![[1, 2].map(NodeId::new).into()], []);
        consensus.read_index().await.expect("its first entries are applied");
        let prev_log_id = consensus.inner.replica.read_state(|state| state.applied);
        let log_id = LogId { leader_id: 9.into(), index: prev_log_id.expect("an entry").index + 1 };
        let entries = vec![RaftEntry { log_id, payload: openraft::EntryPayload::Membership(voters) }];
        let request = AppendEntriesRequest { vote: vote(9), prev_log_id, entries, leader_commit: None };
        handle(&consensus, Append { session: 1, request }).await.expect("it is accepted");
        consensus.wait(|now| now.leader == Some(NodeId::new(2))).await;
        assert!(consensus.has_leader_contact());
        assert!(poll!(Box::pin(consensus.transfer_leadership())).is_ready());
    }
}
