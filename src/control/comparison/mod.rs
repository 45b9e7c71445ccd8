//! Compares this node's data with that of the others, and decides when it replaces its store.
//!
//! Each node judges only itself, from the [samples](DigestSamples) in the health reports. A missing sample proves
//! nothing. The node's data is *wrong* if it differs from that of the node that an operator has chosen or, without such a
//! choice, from that of a majority of the voters.
//!
//! Invariants:
//! - A difference alone never makes a node unready.
//! - A node stops to replace its store only while all other voters are ready, and no two voters stop at once. A wrong
//!   verdict therefore costs one snapshot, and never the quorum.
//! - Unless an operator asks for it, a node tries that at most once a day.

#[cfg(test)]
mod tests;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::timing::DOWN_AFTER;
use super::{ClusterState, Member};
use crate::consensus::{DigestSamples, SAMPLE_PERIOD};
use crate::domain::{LogIndex, NodeId};
use crate::health::{Finding, ReplacementObstacle};

/// The least time between two attempts of a node to replace its store by itself.
const REPLACEMENT_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

/// How long an operator's choice lasts if the voters don't come to agree, as when one is down. It must not decide a
/// later difference.
const CHOICE_TTL: Duration = Duration::from_secs(24 * 60 * 60);

/// For how long nothing may speak against replacing the store. Meanwhile, a busy cluster takes another sample, the other
/// nodes hear of the intention, and a rolling restart stops its next node.
const ANNOUNCEMENT_TIME: Duration = SAMPLE_PERIOD.saturating_add(DOWN_AFTER);

/// An operator's choice of the node whose data is right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeepData {
    pub(crate) node: NodeId,
    /// An entry at which the nodes differed. The choice ends when all voters agree at this entry or a later one.
    pub(crate) entry: LogIndex,
}

#[derive(Debug)]
pub(crate) struct Comparison {
    /// The operator's choice, and when it expires.
    choice: Option<(KeepData, Instant)>,
    /// When the node may next replace its store by itself.
    may_replace_from: Instant,
    last_applied: u64,
    /// When the last applied entry is sampled if no other follows. `None` once it is.
    idle_sample_at: Option<Instant>,
    announcement: Option<Announcement>,
    finding: Option<Finding>,
    compared_up_to: LogIndex,
}

/// The intention to replace the store, and since when the node has had nothing to wait for.
#[derive(Clone, Copy, Debug)]
struct Announcement {
    since: Instant,
    /// The total time for which the process had been paused by then.
    paused: Duration,
}

/// What the samples say about this node's data.
#[derive(Debug)]
enum Verdict<'a> {
    /// No node is known to differ, or those that do are wrong.
    Right,
    /// This node differs, and no majority agrees with either.
    Undecided(NodeId),
    /// These nodes have the right data.
    Wrong(Vec<&'a Member>),
}

/// Another node, and its samples.
type Sampled<'a> = (&'a Member, &'a DigestSamples);

impl Comparison {
    /// `since_replacement` is the time since the node last tried to replace its store, if it ever has.
    pub(crate) fn new(now: Instant, since_replacement: Option<Duration>) -> Self {
        let wait = since_replacement.map_or(Duration::ZERO, |age| REPLACEMENT_INTERVAL.saturating_sub(age));
        Self {
            choice: None,
            may_replace_from: now + wait,
            last_applied: 0,
            idle_sample_at: None,
            announcement: None,
            finding: None,
            compared_up_to: LogIndex::default(),
        }
    }

    pub(crate) fn choose(&mut self, choice: KeepData, now: Instant) {
        self.choice = Some((choice, now + CHOICE_TTL));
    }

    /// Whether the node should sample its last entry now, because no other has followed it for a whole period.
    pub(crate) fn is_idle_sample_due(&mut self, cluster: &ClusterState) -> bool {
        if self.last_applied != cluster.local.applied {
            self.last_applied = cluster.local.applied;
            self.idle_sample_at = Some(cluster.now + SAMPLE_PERIOD);
        }
        self.idle_sample_at.take_if(|due_at| *due_at <= cluster.now).is_some()
    }

    /// Compares this node's samples with those of the others. If it should replace its store now, returns the nodes that
    /// have the right data. `has_room` says whether the disk has room for a second store.
    pub(crate) fn step<'a>(
        &mut self,
        cluster: &'a ClusterState,
        own: &DigestSamples,
        has_room: impl FnOnce() -> bool,
    ) -> Option<Vec<&'a Member>> {
        let others: Vec<Sampled<'_>> =
            cluster.others().filter_map(|member| Some((member, &member.report.as_ref()?.samples))).collect();
        let compared = others.iter().filter_map(|(_, samples)| own.last_common_entry(samples));
        self.compared_up_to = compared.fold(self.compared_up_to, LogIndex::max);

        self.choice.take_if(|(choice, expires_at)| *expires_at <= cluster.now || is_settled(*choice, cluster, own));
        let verdict = match self.choice {
            Some((choice, _)) => verdict_of_operator(choice, own, &others),
            None => verdict_of_majority(cluster, own, &others),
        };

        let earlier_announcement = self.announcement.take();
        self.finding = None;
        let right = match verdict {
            Verdict::Right => return None,
            Verdict::Undecided(other) => {
                self.finding = Some(Finding::data_differs(cluster.node, other));
                return None;
            }
            Verdict::Wrong(right) => right,
        };

        let mut obstacle = self.lasting_obstacle(cluster, &right, has_room);
        if obstacle.is_none() {
            obstacle = awaited_node(cluster, &right).map(ReplacementObstacle::Awaits);

            // After a pause, the reports of the other nodes may be outdated, so the time begins again then too.
            let paused = cluster.local.paused;
            let continued = earlier_announcement.filter(|earlier| earlier.paused == paused && obstacle.is_none());
            self.announcement = continued.or(Some(Announcement { since: cluster.now, paused }));
        }
        self.finding = Some(Finding::data_is_wrong(cluster.node, right.first()?.id, obstacle));

        let was_announced = cluster.now - self.announcement?.since >= ANNOUNCEMENT_TIME;
        was_announced.then_some(right)
    }

    pub(crate) fn finding(&self) -> Option<Finding> {
        self.finding.clone()
    }

    /// Whether this node replaces its store as soon as the other nodes allow that.
    pub(crate) fn replaces_store(&self) -> bool {
        self.announcement.is_some()
    }

    /// The newest entry at which this node's data was compared with another node's, or 0.
    pub(crate) fn compared_up_to(&self) -> LogIndex {
        self.compared_up_to
    }

    /// What keeps this node from replacing its store even while all other nodes are ready.
    fn lasting_obstacle(
        &self,
        cluster: &ClusterState,
        right: &[&Member],
        has_room: impl FnOnce() -> bool,
    ) -> Option<ReplacementObstacle> {
        let release = |member: &Member| Some(member.status.as_ref()?.version.clone());
        let own_release = cluster.member(cluster.node).and_then(release);
        let has_other_release = |member: &&Member| member.status.is_some() && release(member) != own_release;

        if let Some(other) = cluster.voters().chain(right.iter().copied()).find(has_other_release) {
            Some(ReplacementObstacle::OtherRelease(other.id))
        } else if self.choice.is_none() && cluster.now < self.may_replace_from {
            Some(ReplacementObstacle::TriedRecently)
        } else if !has_room() {
            Some(ReplacementObstacle::NoRoom)
        } else {
            None
        }
    }
}

fn verdict_of_operator<'a>(choice: KeepData, own: &DigestSamples, others: &[Sampled<'a>]) -> Verdict<'a> {
    match others.iter().find(|(member, _)| member.id == choice.node) {
        Some((chosen, samples)) if own.differs_since(samples).is_some() => Verdict::Wrong(vec![chosen]),
        Some(_) | None => Verdict::Right,
    }
}

fn verdict_of_majority<'a>(cluster: &ClusterState, own: &DigestSamples, others: &[Sampled<'a>]) -> Verdict<'a> {
    let differing = others.iter().filter_map(|(member, samples)| Some((own.differs_since(samples)?, member.id)));
    let Some((since, other)) = differing.max() else { return Verdict::Right };

    // An agreement from before the difference began says nothing about who is right.
    let agreeing_voters = |with: &DigestSamples| -> Vec<&'a Member> {
        let agrees = |(member, samples): &&Sampled<'a>| member.is_voter() && with.agrees_since(samples, since);
        others.iter().filter(agrees).map(|(member, _)| *member).collect()
    };
    let contains = |nodes: &[&Member], voter: &Member| nodes.iter().any(|node| node.id == voter.id);

    let supporters = agreeing_voters(own);
    if cluster.has_majority(|voter| voter.id == cluster.node || contains(&supporters, voter)) {
        return Verdict::Right;
    }

    let opponents = others.iter().filter(|(_, samples)| own.differs_since(samples).is_some());
    let mut groups = opponents.map(|(_, samples)| agreeing_voters(samples));
    match groups.find(|group| cluster.has_majority(|voter| contains(group, voter))) {
        Some(majority) => Verdict::Wrong(majority),
        None => Verdict::Undecided(other),
    }
}

/// Whether a choice has been carried out, or its node is gone.
fn is_settled(choice: KeepData, cluster: &ClusterState, own: &DigestSamples) -> bool {
    let mut concerned = cluster.others().filter(|member| member.is_voter() || member.id == choice.node);
    let agrees = |member: &Member| member.reports(|report| own.agrees_since(&report.samples, choice.entry));
    cluster.member(choice.node).is_none() || concerned.all(agrees)
}

/// A voter or a source of the new store that isn't ready, or a voter that replaces its own store first.
fn awaited_node(cluster: &ClusterState, right: &[&Member]) -> Option<NodeId> {
    let is_ready = |member: &Member| member.is_up() && member.reports(|report| report.ready);
    let goes_first = |member: &Member| member.id < cluster.node && member.reports(|report| report.replaces_store);

    let other_voters = cluster.others().filter(|member| member.is_voter());
    let mut needed = other_voters.chain(right.iter().copied());
    needed.find(|member| !is_ready(member) || goes_first(member)).map(|member| member.id)
}
