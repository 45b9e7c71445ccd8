//! Turns the cluster state into [`health`](crate::health) checks, and keeps their events and the last hour of load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::capacity::is_full;
use super::connection_checks::connection_findings;
use super::removals::Removals;
use super::report::{HealthReport, LinkFailure};
use super::{ClusterState, Member, NodeState};
use crate::consensus::types::NodeKind;
use crate::domain::{ClockOffset, NodeId, Timestamp};
use crate::health::{DownReason, Event, EventLog, Finding, Health, LoadHistory, Observations, ObservedNode};

/// How long a removed node is reported after it has tried to come back: long enough for a monitor to see it.
const REMOVED_NODE_WARNING_TTL: Duration = Duration::from_secs(300);

/// How far the clock of each node is from cluster time.
pub(crate) type ClockOffsets = BTreeMap<NodeId, ClockOffset>;

/// Tracks the cluster's health over time. Each [`ClusterState`] passed to it must include this node's complete report.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    pub(crate) event_log: EventLog,
    pub(crate) history: LoadHistory,
    removals: Removals,
    /// When this node first noticed the removal of each former member.
    removal_noticed_at: BTreeMap<NodeId, Timestamp>,
    /// Removed nodes that have tried to come back, and when.
    returned: BTreeMap<NodeId, (Instant, Finding)>,
    /// The nodes that were overloaded at their last report.
    overloaded: BTreeSet<NodeId>,
}

impl Monitor {
    /// Samples the cluster's health and load, and returns the new events. `removed` lists all former nodes.
    pub(crate) fn step(
        &mut self,
        cluster: &ClusterState,
        clocks: &ClockOffsets,
        removed: &[NodeId],
        time: Timestamp,
    ) -> Vec<Event> {
        // A node that is still joining knows nothing about the cluster yet.
        if cluster.member(cluster.node).is_none() {
            return Vec::new();
        }

        self.returned.retain(|_, (at, _)| cluster.now - *at < REMOVED_NODE_WARNING_TTL);
        for member in &cluster.members {
            self.removals.observe_member(member.id, member.responds(), cluster.now);
        }
        for node in removed {
            self.removals.observe_removed(*node, cluster.now);
            self.removal_noticed_at.entry(*node).or_insert(time);
        }

        let observations = self.observations(cluster, clocks);
        let mut events = self.event_log.update(&observations, &Health::of(&observations), time);
        events.extend(self.overload_events(cluster, time));

        let responding = cluster.members.iter().filter(|member| member.responds());
        let counters = responding.filter_map(|member| Some((member.id, member.report.as_ref()?.counters.clone()?)));
        self.history.add(counters.collect(), self.event_log.status(), time);
        events
    }

    pub(crate) fn health(&self, cluster: &ClusterState, clocks: &ClockOffsets) -> Health {
        let mut health = Health::of(&self.observations(cluster, clocks));
        for finding in &mut health.findings {
            finding.since = self.event_log.since(finding).map(Timestamp::as_millis);
        }
        health
    }

    /// Records that a node was notified of its removal from the cluster.
    pub(crate) fn record_removed(&mut self, node: NodeId, url: &str, now: Instant) {
        if self.removals.notify(node, now) {
            self.returned.insert(node, (now, Finding::removed_node(node, url)));
        }
    }

    /// The findings about removed nodes that have tried to come back.
    pub(crate) fn returned_nodes(&self) -> impl Iterator<Item = Finding> {
        self.returned.values().map(|(_, finding)| finding.clone())
    }

    /// The most recently removed of these nodes, and an upper bound on the time of its removal.
    pub(crate) fn last_removal(&self, removed: Vec<NodeId>, time: Timestamp) -> Option<(NodeId, Timestamp)> {
        let with_time = |node: NodeId| (node, self.removal_noticed_at.get(&node).copied().unwrap_or(time));
        removed.into_iter().map(with_time).max_by_key(|(_, time)| *time)
    }

    /// Records when a node's overload begins and ends. Overload is not a finding, since it is part of an ordinary failover, and
    /// must not change the exit code of `repl check`.
    fn overload_events(&mut self, cluster: &ClusterState, time: Timestamp) -> Vec<Event> {
        self.overloaded.retain(|node| cluster.member(*node).is_some());

        let mut events = Vec::new();
        for member in cluster.members.iter().filter(|member| member.responds()) {
            let node = member.id;
            let is_overloaded = member.reports(|report| report.overloaded);
            if is_overloaded && self.overloaded.insert(node) {
                let text = format!("Node {node} is overloaded and sheds load: new clients have to wait or retry.");
                events.push(self.event_log.record_warning(text, time));
            } else if !is_overloaded && self.overloaded.remove(&node) {
                events.push(self.event_log.record(format!("Node {node} is no longer overloaded."), None, time));
            }
        }
        events
    }

    fn observations(&self, cluster: &ClusterState, clocks: &ClockOffsets) -> Observations {
        // A node only counts as lagging if it has fewer messages than another node had a few seconds ago.
        let lag_threshold = self.history.lag_threshold();
        let connection_findings = connection_findings(cluster);

        let observe = |member: &Member| {
            let is_ephemeral = member.kind == NodeKind::Ephemeral;
            // Ephemeral nodes start all the time, and copying the data is a normal part of that.
            let is_starting = member.reports(|report| report.counters.is_none());
            let is_copying = is_ephemeral && is_starting;
            let is_behind = member.status.as_ref().is_some_and(|status| status.messages < lag_threshold);
            let lags = is_behind && member.lag > 0 && !is_copying;

            // A new node learns the members from its first snapshot. Until then it reports no leader, even if it hears one.
            let is_empty = member.status.as_ref().is_some_and(|status| status.messages == 0);
            let is_new = is_starting && is_empty && !member.is_voter();

            let reported = member.report.iter().flat_map(|report| report.findings.clone());
            let link = link_finding(cluster, member).or_else(|| connection_findings.get(&member.id).cloned());
            ObservedNode {
                id: member.id,
                url: member.addresses.client.clone(),
                is_voter: member.is_voter(),
                is_ephemeral,
                is_draining: member.state == NodeState::Draining,
                down_reason: down_reason(cluster, member),
                has_leader_contact: is_copying || is_new || !member.reports(|report| report.leaderless),
                has_room: !is_full(member, cluster.local.written_bytes + 1),
                lag: if lags { Some(member.lag) } else { None },
                clock_offset: clocks.get(&member.id).copied(),
                stream_connections: member.report.as_deref().and_then(HealthReport::stream_connections),
                access: member.report.as_ref().and_then(|report| report.access.clone()),
                findings: reported.chain(link).collect(),
            }
        };

        Observations {
            node: cluster.node,
            leader: cluster.leader().map(|leader| leader.id),
            writable: cluster.is_writable(),
            is_starting_in_working_cluster: is_starting_in_working_cluster(cluster),
            nodes: cluster.members.iter().map(observe).collect(),
        }
    }
}

fn is_starting_in_working_cluster(cluster: &ClusterState) -> bool {
    let has_ready_peer = cluster.others().any(|other| other.responds() && other.reports(|report| report.ready));
    // A new node knows no members until its first snapshot has arrived, but only a working cluster could have admitted it.
    let is_new = cluster.members.is_empty();
    !cluster.local.has_started_serving && (has_ready_peer || is_new)
}

/// The peers that this node can't call, for [`HealthReport::failed_links`].
pub(crate) fn failed_links(cluster: &ClusterState) -> BTreeMap<u64, LinkFailure> {
    let failure = |peer: &Member| match &peer.down_reason {
        Some(DownReason::OneWay(cause)) => Some(LinkFailure { is_one_way: true, cause: cause.clone() }),
        _ if peer.is_voter() && peer.is_lost() => {
            Some(LinkFailure { is_one_way: false, cause: format!("{}: no response", peer.addresses.peer) })
        }
        _ => None,
    };
    cluster.others().filter_map(|peer| Some((peer.id.get(), failure(peer)?))).collect()
}

/// Why a node doesn't respond. This also consults the other nodes' reports: a joining node calls only its `--join`
/// address and the leader, so those two may be the only nodes to know that it is running.
fn down_reason(cluster: &ClusterState, member: &Member) -> Option<DownReason> {
    let own = member.down_reason.clone()?;
    if matches!(own, DownReason::Starting(_)) {
        return Some(own);
    }

    let reports = cluster.members.iter().filter(|other| other.responds()).filter_map(|other| other.report.as_ref());
    let one_way =
        reports.filter_map(|report| report.failed_links.get(&member.id.get())).find(|failure| failure.is_one_way);
    Some(one_way.map_or(own, |failure| DownReason::OneWay(failure.cause.clone())))
}

/// The finding if `caller` reports that it can't call a voter that responds to this node. The report may date from when
/// the voter was down. It is therefore believed only if the voter's own calls reach `caller`, or if the voter reports
/// the failure too.
fn link_finding(cluster: &ClusterState, caller: &Member) -> Option<Finding> {
    let report = caller.report.as_ref()?;
    if report.leaderless {
        return None;
    }

    cluster.voters().filter(|voter| voter.responds()).find_map(|voter| {
        let failure = report.failed_links.get(&voter.id.get())?;
        let confirms = |other: &HealthReport| !other.leaderless && other.failed_links.contains_key(&caller.id.get());
        let is_broken = failure.is_one_way || voter.reports(confirms);
        if is_broken { Some(Finding::peer_unreachable(caller.id, voter.id, failure.cause.clone())) } else { None }
    })
}

/// The finding about a setting that must be the same on all nodes, and is not.
pub(crate) fn settings_finding(cluster: &ClusterState, own: &BTreeMap<String, String>) -> Option<Finding> {
    cluster.others().find_map(|other| {
        let settings = &other.report.as_ref()?.settings;
        let (flag, _) = own.iter().find(|(flag, own)| settings.get(*flag).is_some_and(|value| value != *own))?;
        Some(Finding::settings_differ(cluster.node, other.id, flag))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::consensus::Role;
    use crate::control::capacity::disk_shortage;
    use crate::control::testing::{cluster, member, report};
    use crate::health::{Counters, FindingCode, Severity};

    fn health(cluster: &ClusterState) -> Health {
        Monitor::default().health(cluster, &ClockOffsets::new())
    }

    fn codes(health: &Health) -> Vec<&'static str> {
        health.findings.iter().map(|finding| finding.code.name()).collect()
    }

    proptest! {
        #[test]
        fn a_reported_failure_tolerance_means_that_publishes_survive_the_loss_of_any_voter(nodes in "[uf](u|u|u|f|[sdxq]){0,4}[el]{0,2}") {
            let before = cluster(&nodes);
            let can_lose_one = health(&before).failure_tolerance > 0;
            for (index, lost) in before.voters().enumerate() {
                let mut after = before.clone();
                after.members[index] = member(lost.id.get(), 'x');
                prop_assert!(!can_lose_one || after.has_majority(Member::is_up) && disk_shortage(&after, 1).is_none());
            }
        }
    }

    #[test]
    fn overload_emits_a_warning_event_but_the_cluster_stays_healthy() {
        let mut cluster = cluster("uuu");
        let mut monitor = Monitor::default();
        let events = [true, true, false].map(|is_overloaded| {
            report(&mut cluster, 2).overloaded = is_overloaded;
            assert_eq!(health(&cluster).summary, "Healthy. Can lose 1 more node.");
            let events = monitor.step(&cluster, &ClockOffsets::new(), &[], Timestamp::default());
            events.iter().map(|event| event.status).collect::<Vec<_>>()
        });
        assert_eq!(events, [vec![Severity::Warning], vec![], vec![Severity::Ok]]);
    }

    #[test]
    fn a_node_with_a_nearly_full_disk_does_not_count_towards_the_failure_tolerance() {
        assert_eq!(["uuu", "uuf", "uuuuf"].map(|nodes| health(&cluster(nodes)).failure_tolerance), [1, 0, 1]);
    }

    #[test]
    fn unreachable_ephemeral_nodes_do_not_affect_cluster_health() {
        let mut cluster = cluster("uuuxqs");
        for node in &mut cluster.members[3..] {
            node.kind = NodeKind::Ephemeral;
            node.role = Role::Learner;
        }
        assert_eq!(health(&cluster).summary, "Healthy. Can lose 1 more node.");
    }

    #[test]
    fn an_ephemeral_node_is_reported_as_lagging_only_after_its_initial_sync() {
        let mut cluster = cluster("ue");
        let mut monitor = Monitor::default();
        cluster.members[1].lag = 100;
        report(&mut cluster, 1).counters = Some(Counters { position: 100, ..Counters::default() });
        for second in 0..10 {
            assert!(
                monitor.step(&cluster, &ClockOffsets::new(), &[], Timestamp::from_millis(second * 1_000)).is_empty()
            );
        }
        report(&mut cluster, 2).counters = Some(Counters::default());
        assert_eq!(codes(&monitor.health(&cluster, &ClockOffsets::new())), ["node_lags"]);
    }

    #[test]
    fn a_new_node_that_awaits_its_first_snapshot_is_not_reported_as_partitioned() {
        for (nodes, counters, is_cut_off) in
            [("uul", None, false), ("uul", Some(Counters::default()), true), ("uuu", None, true)]
        {
            let mut cluster = cluster(nodes);
            report(&mut cluster, 3).leaderless = true;
            report(&mut cluster, 3).counters = counters;
            assert_eq!(health(&cluster).has(FindingCode::NodePartitioned), is_cut_off, "{nodes}");
        }
    }

    #[test]
    fn a_starting_node_without_a_leader_reports_an_outage_only_if_no_other_node_is_ready() {
        for (nodes, has_started_serving, is_peer_ready, expected) in [
            ("uuu", false, true, (Severity::Warning, "node_cut_off")),
            ("uuu", false, false, (Severity::Critical, "no_leader")),
            ("uuu", true, true, (Severity::Critical, "no_leader")),
            ("uxx", false, true, (Severity::Critical, "no_quorum")),
        ] {
            let mut cluster = cluster(nodes);
            cluster.members[0].role = Role::Follower;
            cluster.local.has_started_serving = has_started_serving;
            report(&mut cluster, 2).ready = is_peer_ready;
            report(&mut cluster, 3).ready = false;

            let health = health(&cluster);
            assert_eq!((health.status, codes(&health)[0]), expected, "{nodes} {has_started_serving} {is_peer_ready}");
        }
    }

    #[test]
    fn a_new_node_that_the_leader_has_not_reached_reports_no_outage_but_its_join_problems() {
        let mut cluster = cluster("");
        cluster.local.has_started_serving = false;
        let mut health = health(&cluster);
        health.explain_outage(&["timed out".to_owned()]);
        assert_eq!((health.status, health.findings[0].cause.as_deref()), (Severity::Warning, Some("timed out")));
    }

    #[test]
    fn a_node_is_reported_as_running_while_another_node_hears_from_it() {
        let mut cluster = cluster("uux");
        report(&mut cluster, 2).failed_links.insert(3, LinkFailure { is_one_way: true, cause: String::new() });
        assert!(health(&cluster).findings[0].text.contains("is running"));
    }

    #[test]
    fn a_peer_link_is_reported_as_broken_if_it_is_one_way_or_both_ends_report_a_failure() {
        for (links, is_one_way, findings) in
            [(&[(2, 1)][..], true, 1), (&[(2, 3)], false, 0), (&[(2, 3), (3, 2)], false, 2)]
        {
            let mut cluster = cluster("uuu");
            for (from, to) in links {
                report(&mut cluster, *from).failed_links.insert(*to, LinkFailure { is_one_way, cause: String::new() });
            }
            let health = health(&cluster);
            assert_eq!(codes(&health), vec!["peer_unreachable"; findings]);
            assert_eq!(health.failure_tolerance, usize::from(findings == 0));
        }
    }
}
