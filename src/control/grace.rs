//! Decides when absent presence members are removed. Their grace period runs only while their clients can reconnect.
//!
//! A client that lost its stream through a fault first gets a *return time*, to notice the loss and to wait out its
//! backoff. The return time begins when a node is lost, and again after each *outage*: a time in which this node
//! refused streams, or was suspended. After the return time and the grace period, the leader removes the members of a
//! lost node, and each node removes its own absent members.
//!
//! Clients *queue* while a node as a whole turns streams away. Grace periods are extended while clients queue at any
//! node, since an absent member may be among them. Likewise, a grace period doesn't end before the users who had
//! connected by then are authenticated and listed. Rejections by a per-user or per-address limit extend no grace
//! period.
//!
//! Every node tracks these times, since any node may become the leader. They are not stored in the log.

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use tokio::time::Instant;

use super::ClusterState;
use super::readiness::serves_streams;
use super::timing::{DOWN_AFTER, RETURN_SHORT, return_time_after};
use crate::domain::NodeId;

/// An outage counts as over only after this node has served streams again for this long. A node that was suspended
/// needs that time to read its sockets, and to notice which streams it has lost.
const OUTAGE_SETTLES_AFTER: Duration = Duration::from_secs(1);

/// The longest that waiting clients can delay the removal of an absent presence member. Without a limit, anybody could
/// keep members listed by overloading a node.
const QUEUE_WAIT_MAX: Duration = Duration::from_secs(10 * 60);

/// Decides when the grace periods of absent users are over.
#[derive(Debug)]
pub(crate) struct Grace {
    /// The value of `--presence-grace`.
    period: Duration,
    /// The return time if a node is silent, or after streams were refused for [`DOWN_AFTER`].
    long: Duration,
    /// The time of the last call of `step`.
    observed: Instant,
    /// The Raft term at the last step.
    term: u64,
    /// The total time for which this node had been suspended, as of the last step.
    paused: Duration,
    outage: Option<Outage>,
    /// The last time that any node reported clients waiting to connect.
    queue_seen: Option<Instant>,
    /// An upper bound on how long a user at any node has been waiting to be authenticated or listed as present.
    pending_for: Duration,
    nodes: BTreeMap<NodeId, OtherNode>,
    /// The time by which clients that were disconnected when this node started can have reconnected.
    back_after_start: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    began: Instant,
    last_seen: Instant,
    /// The part of the outage in which this node was suspended.
    paused: Duration,
}

#[derive(Debug)]
struct OtherNode {
    /// Whether the node is up, or else how it was first lost. `Silent` never changes to `Exited`: a rebooted machine
    /// refuses new connections, but has not closed its old ones, so its clients may still be waiting.
    contact: Contact,
    back_by: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    Up,
    /// The node's process has ended, which closed its connections, so its clients know that they must reconnect.
    Exited,
    /// The node doesn't respond, or was removed from the cluster. Its clients may still be waiting on dead connections.
    Silent,
}

impl Grace {
    pub(crate) fn new(cluster: &ClusterState, period: Duration, long: Duration, back_after_start: Instant) -> Self {
        Self {
            period,
            long,
            observed: cluster.now,
            term: cluster.local.raft.term,
            paused: cluster.local.paused,
            outage: None,
            queue_seen: None,
            pending_for: Duration::ZERO,
            nodes: BTreeMap::new(),
            back_after_start,
        }
    }

    /// Updates the deadlines from the cluster's state. `with_members` lists the nodes that have presence members. If
    /// this node has just recovered from an outage, returns the time until which absent members must stay listed.
    pub(crate) fn step(&mut self, cluster: &ClusterState, with_members: &[NodeId]) -> Option<Instant> {
        let ClusterState { now, ref local, .. } = *cluster;
        let pause = local.paused.saturating_sub(mem::replace(&mut self.paused, local.paused));
        if serves_streams(cluster).is_err() || local.is_loading || pause >= DOWN_AFTER {
            let outage =
                self.outage.get_or_insert(Outage { began: self.observed, last_seen: now, paused: Duration::ZERO });
            outage.last_seen = now;
            outage.paused += pause;
        }

        self.observed = now;
        self.observe_queues(cluster);
        self.observe_nodes(&contacts(cluster, with_members), now);

        // A node that only the last leader could reach is cut off from now on.
        if mem::replace(&mut self.term, local.raft.term) != local.raft.term {
            self.postpone_all(now + self.return_time());
        }

        let outage = self.outage.take_if(|outage| now - outage.last_seen >= OUTAGE_SETTLES_AFTER)?;
        let back_by = now + self.return_time_after_outage(outage);
        self.postpone_all(back_by);
        Some(back_by + self.period)
    }

    /// The cutoff for removing absent members: their grace period must have ended by this time. It lies in the past
    /// while clients are waiting to connect or to be listed. `None` during an outage, when nobody is removed.
    pub(crate) fn expired_by(&self) -> Option<Instant> {
        let has_queue = self.queue_seen.is_some_and(|seen| self.observed <= seen + self.period);
        let wait = if has_queue { QUEUE_WAIT_MAX } else { self.pending_for.min(QUEUE_WAIT_MAX) };
        self.observed.checked_sub(wait).filter(|_| self.outage.is_none())
    }

    /// Whether a node is lost, and its users have had the grace period to come back.
    pub(crate) fn is_overdue(&self, node: NodeId) -> bool {
        let lost = self.nodes.get(&node).filter(|node| node.contact != Contact::Up);
        lost.is_some_and(|node| Some(node.back_by + self.period) <= self.expired_by())
    }

    /// For each other node, how long its clients would need to reconnect if that node restarted now. Yields nothing
    /// while this node has an outage.
    pub(crate) fn after_restart(&self) -> impl Iterator<Item = (NodeId, Duration)> {
        let nodes = self.nodes.iter().filter(|_| self.outage.is_none());
        nodes.map(|(id, node)| (*id, node.back_by.duration_since(self.observed).max(self.return_time())))
    }

    fn observe_queues(&mut self, cluster: &ClusterState) {
        let running = || cluster.members.iter().filter(|member| !member.is_lost());
        if running().any(|member| member.reports(|report| report.expects_clients)) {
            self.queue_seen = Some(cluster.now);
        }
        let waits = running().filter_map(|member| Some(member.report.as_ref()?.longest_user_wait? + member.status_age));
        self.pending_for = waits.max().unwrap_or_default();
    }

    fn observe_nodes(&mut self, contacts: &BTreeMap<NodeId, Contact>, now: Instant) {
        self.nodes.retain(|id, _| contacts.contains_key(id));
        let mut lost = Vec::new();
        for (&id, &contact) in contacts {
            let node =
                self.nodes.entry(id).or_insert(OtherNode { contact: Contact::Up, back_by: self.back_after_start });
            if node.contact == Contact::Up && contact != Contact::Up {
                lost.push(id);
            }
            if node.contact == Contact::Up || contact == Contact::Up {
                node.contact = contact;
            }
        }
        // A node only counts as lost after `DOWN_AFTER`, so its clients have already had that long to reconnect.
        let back_by = now + self.return_time().saturating_sub(DOWN_AFTER);
        for (_, node) in self.nodes.iter_mut().filter(|(id, _)| lost.contains(id)) {
            node.back_by = node.back_by.max(back_by);
        }
    }

    /// How long clients may need to reconnect. While any node is silent, all clients get the long time, because each
    /// may try that node first and wait for a timeout.
    fn return_time(&self) -> Duration {
        if self.nodes.values().any(|node| node.contact == Contact::Silent) { self.long } else { RETURN_SHORT }
    }

    fn return_time_after_outage(&self, outage: Outage) -> Duration {
        // Refused clients soon reach their longest backoff, whereas the requests to a suspended node just wait.
        let refused_for = (outage.last_seen - outage.began).saturating_sub(outage.paused);
        if refused_for >= DOWN_AFTER {
            return self.long;
        }
        return_time_after(outage.paused, self.long).max(self.return_time())
    }

    fn postpone_all(&mut self, back_by: Instant) {
        self.nodes.values_mut().for_each(|node| node.back_by = node.back_by.max(back_by));
    }
}

/// The `Contact` state of each other node, including removed nodes that still have presence members.
fn contacts(cluster: &ClusterState, with_members: &[NodeId]) -> BTreeMap<NodeId, Contact> {
    let contact = |id| match cluster.member(id) {
        Some(member) if !member.is_lost() => Contact::Up,
        Some(member) if member.has_exited() => Contact::Exited,
        Some(_) | None => Contact::Silent,
    };
    let nodes = cluster.members.iter().map(|member| &member.id).chain(with_members);
    nodes.filter(|id| **id != cluster.node).map(|id| (*id, contact(*id))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::testing::{SECOND, cluster, member, report};
    use crate::control::timing::RETURN_LONG;

    const PERIOD: Duration = Duration::from_secs(10);
    const NODE: NodeId = NodeId::new(2);

    /// A node that observes [`NODE`] and others, once a second.
    struct Scenario {
        grace: Grace,
        cluster: ClusterState,
    }

    impl Scenario {
        fn new(nodes: &str) -> Self {
            let cluster = cluster(nodes);
            Self { grace: Grace::new(&cluster, PERIOD, RETURN_LONG, cluster.now), cluster }
        }

        /// Runs one step per second. If the last step ends an outage, returns the seconds that clients get to
        /// reconnect.
        fn run(&mut self, seconds: u64) -> Option<u64> {
            let mut kept_until = None;
            for _ in 0..seconds {
                self.cluster.now += SECOND;
                kept_until = self.grace.step(&self.cluster, &[NODE]);
            }
            kept_until.map(|until| (until - PERIOD - self.cluster.now).as_secs())
        }

        /// The seconds from the next step until the presence members of `NODE` may be removed, if fewer than 200.
        fn seconds_until_overdue(&mut self) -> Option<u64> {
            (0..200).find(|_| {
                self.run(1);
                self.grace.is_overdue(NODE)
            })
        }
    }

    #[test]
    fn users_of_a_lost_node_get_more_time_to_reconnect_if_any_node_is_unresponsive() {
        // The expected times are three seconds short, because a node has been silent that long when it counts as lost.
        for (nodes, seconds) in
            [("uxu", Some(22)), ("uqu", Some(67)), ("uxquu", Some(67)), ("u", Some(67)), ("usq", None)]
        {
            assert_eq!(Scenario::new(nodes).seconds_until_overdue(), seconds, "{nodes}");
        }
    }

    #[test]
    fn a_silent_node_that_restarts_and_exits_does_not_shorten_the_grace_period_of_its_users() {
        let mut scenario = Scenario::new("uqu");
        for letter in "qxux".chars() {
            scenario.cluster.members[1] = member(2, letter);
            scenario.run(5);
        }
        assert_eq!(scenario.seconds_until_overdue(), Some(67 - 20));
    }

    #[test]
    fn the_grace_period_starts_again_after_an_outage() {
        for (outage, return_time) in [(1, 15), (3, 60), (500, 60)] {
            let mut scenario = Scenario::new("uxu");
            scenario.run(20);
            scenario.cluster.local.is_leaderless = true;
            assert_eq!(scenario.run(outage), None);
            assert!(!scenario.grace.is_overdue(NODE));
            scenario.cluster.local.is_leaderless = false;
            assert_eq!(scenario.run(1), Some(return_time));
            assert_eq!(scenario.seconds_until_overdue(), Some(return_time + 9));
        }
    }

    #[test]
    fn the_grace_period_is_extended_for_a_limited_time_while_a_node_expects_more_clients() {
        let mut scenario = Scenario::new("uxu");
        report(&mut scenario.cluster, 3).expects_clients = true;
        assert_eq!(scenario.seconds_until_overdue(), None);
        report(&mut scenario.cluster, 3).expects_clients = false;
        assert_eq!(scenario.seconds_until_overdue(), Some(PERIOD.as_secs()));

        let mut scenario = Scenario::new("uxu");
        report(&mut scenario.cluster, 1).expects_clients = true;
        scenario.run(QUEUE_WAIT_MAX.as_secs());
        assert_eq!(scenario.seconds_until_overdue(), Some(22));
    }

    #[test]
    fn slow_sign_ins_extend_the_grace_period_only_by_the_time_that_one_takes() {
        let mut scenario = Scenario::new("uxu");
        report(&mut scenario.cluster, 3).longest_user_wait = Some(3 * SECOND);
        scenario.cluster.members[2].status_age = SECOND;
        assert_eq!(scenario.seconds_until_overdue(), Some(22 + 4));
    }

    #[test]
    fn a_burst_of_streams_does_not_extend_the_grace_period() {
        let mut scenario = Scenario::new("uuu");
        scenario.run(1);
        scenario.cluster.members[0].streams = 9_000;
        scenario.run(1);
        assert_eq!(scenario.grace.expired_by(), Some(scenario.cluster.now));
    }

    #[test]
    fn the_longer_a_node_was_paused_the_more_time_its_users_get_to_reconnect() {
        for (nodes, pause, return_time) in [("uuu", 3, 15), ("uuu", 6, 18), ("uuu", 500, 60), ("uuq", 6, 60)] {
            let mut scenario = Scenario::new(nodes);
            scenario.cluster.now += pause * SECOND;
            scenario.cluster.local.paused += pause * SECOND;
            assert_eq!(scenario.run(2), Some(return_time), "{nodes}, {pause} s");
        }
    }

    #[test]
    fn a_new_leader_restarts_the_grace_period_for_the_users_of_a_silent_node() {
        let mut scenario = Scenario::new("uqu");
        scenario.run(500);
        scenario.cluster.local.raft.term += 1;
        assert_eq!(scenario.seconds_until_overdue(), Some(70));
    }

    #[test]
    fn a_restarted_node_is_told_how_long_its_clients_may_take_to_reconnect() {
        for (nodes, seconds) in [("uxu", 15), ("uqu", 47)] {
            let mut scenario = Scenario::new(nodes);
            scenario.run(10);
            scenario.cluster.members[1] = member(2, 'u');
            scenario.run(1);
            assert_eq!(scenario.grace.after_restart().next(), Some((NODE, seconds * SECOND)));
            scenario.cluster.local.is_leaderless = true;
            scenario.run(1);
            assert_eq!(scenario.grace.after_restart().next(), None);
        }
    }
}
