//! Which peers respond, whether Raft makes progress, and when this node itself was paused.
//!
//! A pause doesn't count as silence of the others. Otherwise a node that got no CPU for some seconds would consider all of
//! them down.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::capacity::DiskReading;
use super::report::{HealthReport, Status};
use super::timing::{DOWN_AFTER, PAUSED_AFTER, POLL_INTERVAL, SUSPECT_AFTER};
use super::{ClusterState, Member, NodeState};
use crate::domain::NodeId;
use crate::health::{DownReason, StartPhase};

/// A node counts as leaderless after this long without contact with a leader. An ordinary election takes less time.
pub(super) const LEADERLESS_AFTER: Duration = Duration::from_millis(1_500);

/// A leader counts as stalled if it has pending entries and commits none for this long. With the default write timeout,
/// the writes in those entries have timed out by then.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// A node's replication counts as stalled if the node lags and applies no entry for this long. Such a node may still
/// get the leader's heartbeats, for example if it has no room for a snapshot.
const REPLICATION_STALLED_AFTER: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(crate) struct FailureDetector {
    peers: BTreeMap<NodeId, Peer>,
    last_tick: Instant,
    paused: Duration,
    leaderless_for: Duration,
    stalled_for: Duration,
    /// The commit index at the last tick.
    committed: Option<u64>,
    replication_stalled_for: Duration,
    /// The index of the last applied entry at the last tick.
    applied: u64,
}

/// A peer's reply to a status request.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: Arc<Status>,
    pub(crate) report: Option<Arc<HealthReport>>,
    /// The number of messages in the cluster at the time of the poll. Lag is measured against this number, so that it
    /// doesn't grow as the reply ages.
    pub(crate) cluster_messages: u64,
    /// How much this node's log had written at the time of the poll.
    pub(crate) written_bytes: u64,
}

#[derive(Debug)]
struct Peer {
    reply: Option<Reply>,
    /// The time of the last reply. Before the first one, when this node learned of the peer.
    replied_at: Instant,
    /// When the peer last sent any traffic. A busy node may fail to respond in time, and still take part in Raft.
    last_contact: Instant,
    /// Why polls have failed since the last reply.
    failure: Option<DownReason>,
    /// What the peer is doing, if it says that it is starting.
    start_phase: Option<StartPhase>,
    /// Since when no connection to the peer can be opened.
    unreachable_since: Option<Instant>,
    /// The connection error, if the peer can't be reached although its own traffic still arrives.
    one_way: Option<String>,
}

impl FailureDetector {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            peers: BTreeMap::new(),
            last_tick: now,
            paused: Duration::ZERO,
            leaderless_for: Duration::ZERO,
            stalled_for: Duration::ZERO,
            committed: None,
            replication_stalled_for: Duration::ZERO,
            applied: 0,
        }
    }

    /// Advances the time. `last_contact` tells when any traffic last came from a node.
    pub(crate) fn tick(&mut self, cluster: &ClusterState, last_contact: impl Fn(NodeId) -> Option<Instant>) {
        let now = cluster.now;
        let running = self.running_until(now) - self.last_tick;
        let pause = now - self.running_until(now);
        if !pause.is_zero() {
            self.paused += running + pause;
        }
        self.last_tick = now;

        self.peers.retain(|id, _| cluster.member(*id).is_some());
        for member in cluster.others() {
            let peer = self.peers.entry(member.id).or_insert_with(|| Peer::new(None, now));
            peer.replied_at = now.min(peer.replied_at + pause);
            peer.last_contact =
                now.min(peer.last_contact + pause).max(last_contact(member.id).unwrap_or(peer.replied_at));
            if now - peer.last_contact >= DOWN_AFTER {
                peer.unreachable_since = None;
                peer.one_way = None;
            }
        }

        let raft = &cluster.local.raft;
        let is_stalled = cluster.is_leader() && raft.last > raft.committed && raft.committed == self.committed;
        self.stalled_for = if is_stalled { self.stalled_for + running } else { Duration::ZERO };
        self.leaderless_for = if cluster.leader().is_none() { self.leaderless_for + running } else { Duration::ZERO };
        self.committed = raft.committed;

        let makes_progress = cluster.local.applied != self.applied || cluster.local.is_loading;
        if lags_behind_leader(cluster) && !makes_progress {
            self.replication_stalled_for += running;
        } else {
            self.replication_stalled_for = Duration::ZERO;
        }
        self.applied = cluster.local.applied;
    }

    pub(crate) fn record_reply(&mut self, node: NodeId, reply: Reply, now: Instant) {
        self.peers.insert(node, Peer::new(Some(reply), now));
    }

    /// Records why a node doesn't respond. A fatal error is kept until the node responds again.
    pub(crate) fn record_failure(&mut self, node: NodeId, reason: DownReason) {
        if let Some(peer) = self.peers.get_mut(&node)
            && !matches!(peer.failure, Some(DownReason::Failed(_) | DownReason::Diverged))
        {
            peer.failure = Some(reason);
        }
    }

    /// Records the start-up phase that a node reports, if any. A starting node isn't expected to accept calls, so the
    /// earlier failures to connect to it are forgotten.
    pub(crate) fn record_start_phase(&mut self, node: NodeId, phase: Option<StartPhase>) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        peer.start_phase = phase;
        if phase.is_some() {
            peer.unreachable_since = None;
            peer.one_way = None;
        }
    }

    /// Records that no connection to a node could be opened. `heard` is when traffic last came from it before that attempt.
    /// A node that sends traffic between two failed attempts is running, but can't be reached at its address.
    pub(crate) fn record_unreachable(&mut self, node: NodeId, cause: String, heard: Option<Instant>, now: Instant) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        let unreachable_since = *peer.unreachable_since.get_or_insert(now);

        // Ignore traffic that arrived just after the first failure: the node may have sent it before exiting.
        if heard.is_some_and(|heard| heard > unreachable_since + POLL_INTERVAL) {
            peer.one_way = Some(cause);
        }
    }

    /// Whether a node is polled at every tick: it has never responded, or it is a leader that can't commit.
    pub(crate) fn is_urgent(&self, member: &Member) -> bool {
        let has_failed = self.peers.get(&member.id).is_some_and(|peer| peer.failure.is_some());
        let is_stalled_leader = !has_failed && member.reports(|report| report.stalled_term.is_some());
        member.status.is_none() || is_stalled_leader
    }

    /// The highest number of messages that another node has reported.
    pub(crate) fn most_messages(&self) -> u64 {
        self.peers.values().filter_map(|peer| Some(peer.reply.as_ref()?.status.messages)).max().unwrap_or_default()
    }

    /// Adds the detector's observations to a cluster state. Problems are reported after a delay, but cleared
    /// immediately.
    pub(crate) fn complete(&self, cluster: &mut ClusterState) {
        cluster.local.paused = self.paused;
        cluster.local.leaderless_for = self.leaderless_for;
        cluster.local.is_leaderless = self.leaderless_for >= LEADERLESS_AFTER && cluster.leader().is_none();
        cluster.local.are_commits_stalled =
            self.stalled_for >= STALLED_AFTER && cluster.local.raft.committed == self.committed;
        cluster.local.is_replication_stalled =
            self.replication_stalled_for >= REPLICATION_STALLED_AFTER && cluster.local.applied == self.applied;

        let now = self.running_until(cluster.now);
        for member in &mut cluster.members {
            if let Some(peer) = self.peers.get(&member.id) {
                peer.describe(member, now);
            }
            if member.status.is_none() {
                member.report = Some(Arc::default());
            }
        }
    }

    /// The current time for measuring silence. It stops advancing if a tick is overdue.
    fn running_until(&self, now: Instant) -> Instant {
        now.min(self.last_tick + PAUSED_AFTER)
    }
}

impl Peer {
    fn new(reply: Option<Reply>, now: Instant) -> Self {
        Self {
            reply,
            replied_at: now,
            last_contact: now,
            failure: None,
            start_phase: None,
            unreachable_since: None,
            one_way: None,
        }
    }

    fn describe(&self, member: &mut Member, now: Instant) {
        member.silence = now - self.last_contact;
        member.status_age = now - self.replied_at;

        let is_draining = self.reply.as_ref().is_some_and(|reply| reply.status.draining);
        let is_overdue = self.reply.is_none() || member.status_age >= SUSPECT_AFTER;
        member.state = match (is_overdue, is_draining) {
            _ if member.is_lost() => NodeState::Down,
            (true, true) => NodeState::Down,
            (true, false) => NodeState::Suspect,
            (false, true) => NodeState::Draining,
            (false, false) => NodeState::Up,
        };
        member.down_reason = if member.responds() { None } else { Some(self.down_reason(member.silence)) };

        let Some(Reply { status, report, cluster_messages, written_bytes }) = &self.reply else { return };
        member.status = Some(Arc::clone(status));
        member.report.clone_from(report);
        member.lag = cluster_messages.saturating_sub(status.messages);

        let counters = report.as_ref().and_then(|report| report.counters.as_ref());
        member.streams = counters.map_or(status.connections, |counters| counters.streams);
        let disk = report.as_ref().and_then(|report| report.disk);
        member.disk = disk.map(|disk| DiskReading { disk, written_bytes: *written_bytes });
    }

    fn down_reason(&self, silence: Duration) -> DownReason {
        if let Some(phase) = self.start_phase {
            return DownReason::Starting(phase);
        }

        match self.one_way.clone().map(DownReason::OneWay).or_else(|| self.failure.clone()) {
            None | Some(DownReason::Unreachable(_)) if silence < POLL_INTERVAL => DownReason::Slow,
            reason => reason.unwrap_or(DownReason::Unreachable(None)),
        }
    }
}

/// Whether the last known leader has reported messages that this node hasn't applied.
fn lags_behind_leader(cluster: &ClusterState) -> bool {
    let messages = |node: NodeId| Some(cluster.member(node)?.status.as_ref()?.messages);
    cluster.local.raft.leader.and_then(messages) > messages(cluster.node)
}

#[cfg(test)]
mod tests {
    use NodeState::{Down, Draining, Suspect, Up};

    use super::*;
    use crate::control::readiness::serves_streams;
    use crate::control::testing::{SECOND, cluster};

    const PEER: NodeId = NodeId::new(2);

    struct Scenario {
        detector: FailureDetector,
        cluster: ClusterState,
        /// Whether the peer keeps sending traffic.
        sends: bool,
        /// When the peer last sent traffic.
        heard: Option<Instant>,
    }

    impl Scenario {
        /// Creates a cluster of two nodes, in which the peer has just responded to a status request.
        fn new(draining: bool, sends: bool) -> Self {
            let cluster = cluster("uu");
            let mut detector = FailureDetector::new(cluster.now);
            let status = Arc::new(Status { draining, ..Status::default() });
            detector.record_reply(
                PEER,
                Reply { status, report: None, cluster_messages: 0, written_bytes: 0 },
                cluster.now,
            );
            Self { detector, heard: Some(cluster.now), cluster, sends }
        }

        /// Advances the time by `tenths` tenths of a second, and returns the peer.
        fn run(&mut self, tenths: u32) -> &Member {
            for _ in 0..tenths {
                self.cluster.now += SECOND / 10;
                if self.sends {
                    self.heard = Some(self.cluster.now);
                }
                self.detector.tick(&self.cluster, |_| self.heard);
            }
            self.detector.complete(&mut self.cluster);
            &self.cluster.members[1]
        }
    }

    #[test]
    fn a_node_that_misses_polls_becomes_suspect_and_is_marked_down_only_if_it_sends_nothing() {
        for (draining, sends, expected) in [
            (false, false, [Up, Suspect, Suspect, Down]),
            (true, false, [Draining, Down, Down, Down]),
            (false, true, [Up, Suspect, Suspect, Suspect]),
        ] {
            assert_eq!([21, 22, 29, 30].map(|tenths| Scenario::new(draining, sends).run(tenths).state), expected);
        }
    }

    #[test]
    fn a_pause_of_this_node_is_reported_and_does_not_count_as_silence() {
        let mut scenario = Scenario::new(false, false);
        scenario.cluster.now += 60 * SECOND;
        assert_eq!([0, 1].map(|tenths| scenario.run(tenths).silence), [PAUSED_AFTER; 2]);
        scenario.run(100);
        assert_eq!(scenario.cluster.local.paused.as_secs(), 60);
    }

    #[test]
    fn a_node_that_refuses_connections_counts_as_exited_unless_it_keeps_sending() {
        for (sends, expected) in [(false, DownReason::Down), (true, DownReason::OneWay("refused".to_owned()))] {
            let mut scenario = Scenario::new(false, sends);
            for _ in 0..3 {
                scenario.run(9);
                scenario.detector.record_failure(PEER, DownReason::Down);
                scenario.detector.record_unreachable(PEER, "refused".to_owned(), scenario.heard, scenario.cluster.now);
            }
            assert_eq!(scenario.run(0).down_reason, Some(expected));
            scenario.sends = false;
            assert!(scenario.run(30).has_exited());
        }
    }

    #[test]
    fn a_lagging_node_refuses_new_streams_after_fifteen_seconds_without_progress() {
        let mut scenario = Scenario::new(false, true);
        scenario.cluster.local.raft.leader = Some(PEER);
        scenario.run(200);
        assert!(serves_streams(&scenario.cluster).is_ok(), "the cluster is only idle");

        let status = Arc::new(Status { messages: 1, ..Status::default() });
        let reply = Reply { status, report: None, cluster_messages: 0, written_bytes: 0 };
        scenario.detector.record_reply(PEER, reply, scenario.cluster.now);
        for (tenths, applied, serves) in [(0, 0, true), (149, 0, true), (150, 1, true), (1, 1, false), (0, 2, true)] {
            scenario.cluster.local.applied = applied;
            scenario.run(tenths);
            assert_eq!(serves_streams(&scenario.cluster).is_ok(), serves, "{tenths} {applied}");
        }
    }

    #[test]
    fn a_leader_is_stalled_after_five_seconds_and_recovers_with_its_next_commit() {
        let mut scenario = Scenario::new(false, true);
        scenario.cluster.local.raft.last = Some(2);
        for (tenths, committed, is_writable) in [(49, None, true), (1, None, false), (0, Some(1), true)] {
            scenario.cluster.local.raft.committed = committed;
            scenario.run(tenths);
            assert_eq!(scenario.cluster.is_writable(), is_writable, "{tenths}");
        }
    }
}
