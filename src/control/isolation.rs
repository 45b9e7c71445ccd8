//! Decides when a node that the cluster has left behind sends its streams to other nodes.
//!
//! The streams of such a node still get heartbeats, so nothing else would make their clients reconnect. The node first asks
//! them to move, and later closes those that stay. Closing is safe only if another node is ready: otherwise many proxies
//! respond with an error, after which an `EventSource` never reconnects.
//!
//! - Presence members move when the node can't write, because a leader elsewhere would [remove them](super::grace).
//! - Raw streams stay, because their readers may be unable to resume.
//! - All other streams move when the node can't deliver, and the rest of the cluster may have a leader.

use std::mem;
use std::time::Duration;

use tokio::time::Instant;

use super::failure_detector::LEADERLESS_AFTER;
use super::rebalancer::urls;
use super::timing::{CLIENT_SILENCE_MAX, RETURN_SHORT, SUSPECT_AFTER};
use super::{ClusterState, Member};
use crate::health::DownReason;

/// How long a problem must last before clients are asked to move.
const ASK_AFTER: Duration = Duration::from_secs(5);

/// The time that clients are given to move to another node. Each waits a random delay of up to a third of it, so that
/// they don't all reconnect at once.
pub(crate) const ASK_WINDOW: Duration = Duration::from_secs(3);

/// How long a problem must last before streams are closed, if another node is known to be ready.
const CLOSE_AFTER: Duration = Duration::from_secs(10);

// `ASK_AFTER` must outlast an election plus the time for which a dead node's last report is still trusted, so that
// neither makes clients move.
const _: () = assert!(ASK_AFTER.as_millis() > LEADERLESS_AFTER.as_millis() + SUSPECT_AFTER.as_millis());
// Presence members must move before the leader can remove them. The leader allows only `RETURN_SHORT` for reconnecting
// if a firewall makes this node look as if it had exited.
const _: () = assert!(ASK_AFTER.as_secs() + ASK_WINDOW.as_secs() < RETURN_SHORT.as_secs());
const _: () = assert!(ASK_AFTER.as_secs() + ASK_WINDOW.as_secs() < CLOSE_AFTER.as_secs());

/// What a node does with one kind of stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum StreamAction {
    #[default]
    Keep,
    /// Sends `repl.move`, and leaves the stream open.
    Ask,
    /// Sends `repl.move`, and closes the stream for the clients that don't know that event.
    Close,
}

/// What a node does with its streams. Each decision replaces the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Evacuation {
    pub(crate) members: StreamAction,
    pub(crate) others: StreamAction,
}

#[derive(Debug, Default)]
pub(crate) struct Isolation {
    closes_when_cut_off: bool,
    unwritable: Stopwatch,
    /// How long this node has been unable to deliver messages while another node might be able to.
    possibly_left_behind: Stopwatch,
    /// How long this node has been unable to deliver messages while another node is known to be ready.
    certainly_left_behind: Stopwatch,
    /// The index of the last applied entry at the previous step.
    applied: u64,
    decision: Evacuation,
}

impl Isolation {
    pub(crate) fn new(closes_when_cut_off: bool) -> Self {
        Self { closes_when_cut_off, ..Self::default() }
    }

    /// Returns the decision only if it has changed, since announcing it wakes all streams.
    pub(crate) fn step(&mut self, cluster: &ClusterState) -> Option<Evacuation> {
        // A stopping node is already moving all of its streams away, and a new decision would override that.
        if cluster.local.is_stopping {
            return None;
        }

        let decision = Evacuation { members: self.decide_members(cluster), others: self.decide_others(cluster) };
        let previous = mem::replace(&mut self.decision, decision);
        if decision == previous { None } else { Some(decision) }
    }

    fn decide_members(&mut self, cluster: &ClusterState) -> StreamAction {
        let has_peers = cluster.others().next().is_some();
        let unwritable_for = self.unwritable.measure(cluster, has_peers && !cluster.is_writable());
        let majority_may_run = cluster.has_majority(|voter| voter.id != cluster.node && !voter.has_exited());

        if unwritable_for >= CLIENT_SILENCE_MAX && majority_may_run {
            StreamAction::Close
        } else if unwritable_for >= ASK_AFTER {
            StreamAction::Ask
        } else {
            StreamAction::Keep
        }
    }

    fn decide_others(&mut self, cluster: &ClusterState) -> StreamAction {
        // A node that applies entries is delivering, however slow it is and however many heartbeats it misses.
        let has_applied = mem::replace(&mut self.applied, cluster.local.applied) != cluster.local.applied;
        let delivers = has_applied || (cluster.has_committing_leader() && !cluster.local.is_replication_stalled);

        let has_ready_peer = cluster.others().any(is_ready);
        let is_cut_off = cluster.has_majority(is_out_of_reach);
        let possible_for = self.possibly_left_behind.measure(cluster, !delivers && (has_ready_peer || is_cut_off));
        let certain_for = self.certainly_left_behind.measure(cluster, !delivers && has_ready_peer);

        if certain_for >= CLOSE_AFTER || (self.closes_when_cut_off && possible_for >= CLIENT_SILENCE_MAX) {
            StreamAction::Close
        } else if possible_for >= ASK_AFTER {
            StreamAction::Ask
        } else {
            StreamAction::Keep
        }
    }
}

/// The URLs to which streams are sent: those of the nodes that are known to be ready, or else those of all other nodes.
pub(crate) fn evacuation_targets(cluster: &ClusterState) -> Vec<String> {
    let ready = urls(cluster.others().filter(|node| is_ready(node)));
    if ready.is_empty() { urls(cluster.others()) } else { ready }
}

/// Whether a node serves clients, which implies that it has a leader that can commit.
fn is_ready(node: &Member) -> bool {
    node.responds() && node.reports(|report| report.ready)
}

/// Whether a node may be working normally although this node can't ask it.
fn is_out_of_reach(node: &Member) -> bool {
    matches!(node.down_reason, Some(DownReason::Unreachable(_) | DownReason::OneWay(_) | DownReason::Rejected(_)))
}

/// Measures how long a condition has held without interruption. Pauses of this process don't count.
#[derive(Debug, Default)]
struct Stopwatch {
    /// When the condition began to hold, and for how long the process had been suspended in total by then.
    started: Option<(Instant, Duration)>,
}

impl Stopwatch {
    fn measure(&mut self, cluster: &ClusterState, holds: bool) -> Duration {
        if !holds {
            self.started = None;
            return Duration::ZERO;
        }

        let (since, paused) = *self.started.get_or_insert((cluster.now, cluster.local.paused));
        (cluster.now - since).saturating_sub(cluster.local.paused - paused)
    }
}

#[cfg(test)]
mod tests {
    use StreamAction::{Ask, Close, Keep};

    use super::*;
    use crate::consensus::Role;
    use crate::control::testing::{SECOND, cluster, report};

    type Timeline = Vec<(u32, StreamAction)>;

    /// The cluster as node 1 sees it without contact with a leader. `nodes` has one letter per node, as for
    /// `testing::cluster`. The additional letter `n` is a node that is up but not ready.
    fn leaderless(nodes: &str) -> ClusterState {
        let mut cluster = cluster(nodes);
        cluster.members[0].role = Role::Follower;
        cluster.local.raft.leader = None;
        for (index, _) in nodes.match_indices('n') {
            report(&mut cluster, index + 1).ready = false;
        }
        cluster
    }

    fn following_node_2() -> ClusterState {
        let mut cluster = leaderless("uuu");
        cluster.members[1].role = Role::Leader;
        cluster
    }

    /// Simulates 100 s. Returns when the action changes for the streams of presence members, and for all other streams.
    fn timelines(mut isolation: Isolation, state_at: impl Fn(u32) -> ClusterState) -> [Timeline; 2] {
        let start = Instant::now();
        let mut timelines = [Timeline::new(), Timeline::new()];
        for second in 0..100 {
            let cluster = ClusterState { now: start + second * SECOND, ..state_at(second) };
            let Some(Evacuation { members, others }) = isolation.step(&cluster) else { continue };
            for (timeline, action) in timelines.iter_mut().zip([members, others]) {
                if action != timeline.last().map_or(Keep, |(_, last)| *last) {
                    timeline.push((second, action));
                }
            }
        }
        timelines
    }

    /// When the action changes for streams without presence, on a node with `closes_when_cut_off` set.
    fn others(state_at: impl Fn(u32) -> ClusterState) -> Timeline {
        let [_, others] = timelines(Isolation::new(true), state_at);
        others
    }

    #[test]
    fn presence_streams_are_asked_to_move_once_and_closed_only_if_a_majority_may_run_elsewhere() {
        for (nodes, expected) in [("uuq", &[][..]), ("uxq", &[(5, Ask)]), ("uqq", &[(5, Ask), (30, Close)])] {
            let [members, _] = timelines(Isolation::default(), |_| cluster(nodes));
            assert_eq!(members, expected, "{nodes}");
        }
    }

    #[test]
    fn streams_without_presence_are_closed_if_another_node_is_ready() {
        for nodes in ["uuu", "uqu", "uqqe", "unqqu"] {
            let expected = [[(5, Ask), (30, Close)], [(5, Ask), (10, Close)]];
            assert_eq!(timelines(Isolation::default(), |_| leaderless(nodes)), expected, "{nodes}");
        }
    }

    #[test]
    fn a_cut_off_node_closes_streams_without_presence_only_if_configured_to() {
        for nodes in ["uqq", "unqqq", "uxqqq"] {
            let [_, by_default] = timelines(Isolation::default(), |_| leaderless(nodes));
            assert_eq!(by_default, [(5, Ask)], "{nodes}");
            assert_eq!(others(|_| leaderless(nodes)), [(5, Ask), (30, Close)], "{nodes}");
        }
    }

    #[test]
    fn streams_without_presence_stay_open_during_a_slow_election_and_without_a_majority() {
        for nodes in ["unn", "unq", "unx", "uss", "uxx", "uxq", "unxqq", "uq", "u"] {
            assert_eq!(others(|_| leaderless(nodes)), [], "{nodes}");
        }
    }

    #[test]
    fn streams_without_presence_stay_open_if_their_node_is_the_last_to_recover_from_an_outage() {
        let recovery = |second| match second {
            0..60 => leaderless("uxx"),
            60..64 => leaderless("uuu"),
            _ => following_node_2(),
        };
        assert_eq!(others(recovery), []);
    }

    #[test]
    fn streams_without_presence_stay_open_on_a_node_that_is_slow_paused_or_cannot_call_its_leader() {
        let slow = |second: u32| {
            let mut cluster = leaderless("uuu");
            cluster.local.applied = (second / 4).into();
            cluster
        };
        assert_eq!(others(slow), []);

        let paused = |second: u32| {
            let mut cluster = leaderless("uuu");
            cluster.local.paused = second * SECOND;
            cluster
        };
        assert_eq!(others(paused), []);

        let mut one_way = following_node_2();
        one_way.members[1].down_reason = Some(DownReason::OneWay(String::new()));
        assert_eq!(others(|_| one_way.clone()), []);
    }

    #[test]
    fn streams_are_closed_if_heartbeats_arrive_but_replication_is_stalled() {
        let mut stalled = following_node_2();
        stalled.local.is_replication_stalled = true;
        assert_eq!(others(|_| stalled.clone()), [(5, Ask), (10, Close)]);

        let mut outdated_leader = following_node_2();
        report(&mut outdated_leader, 2).stalled_term = Some(1);
        assert_eq!(others(|_| outdated_leader.clone()), [(5, Ask), (10, Close)]);
    }

    #[test]
    fn streams_asked_to_move_stay_open_if_the_node_recovers_or_the_majority_fails() {
        for later in [following_node_2(), leaderless("uxx")] {
            let state_at = |second| if second < 8 { leaderless("uuu") } else { later.clone() };
            assert_eq!(others(state_at), [(5, Ask), (8, Keep)]);
        }
    }

    #[test]
    fn an_isolated_node_redirects_streams_to_ready_nodes_if_any_are_known() {
        assert_eq!(evacuation_targets(&leaderless("unuq")), ["3"]);
        assert_eq!(evacuation_targets(&leaderless("uqq")), ["2", "3"]);
    }
}
