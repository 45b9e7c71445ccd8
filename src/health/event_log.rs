//! The cluster's event log: each problem (a [`Finding`]) is recorded once when it begins, and once when it ends.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use jiff::SignedDuration;
use serde::Serialize;

use super::finding::{Key, format_rfc3339_seconds};
use super::{Finding, FindingCode, Health, Observations, ObservedNode, Severity};
use crate::domain::Timestamp;

const EVENTS_MAX: usize = 200;

/// The number of consecutive health checks that must report a finding before it is logged as an event. A single late
/// reply from a node thus causes no event.
const DEBOUNCE: u32 = 2;

/// The longer debounce for a missing leader, which leaves time to finish an election or to detect which nodes are down.
const DEBOUNCE_NO_LEADER: u32 = 4;

/// Something that happened to the cluster.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Event {
    /// A serial number, which starts at 1 each time the node starts.
    id: u64,
    /// When the event was recorded, in milliseconds since 1970.
    at: u64,
    pub(crate) status: Severity,
    pub(crate) text: String,
    /// The finding whose start this event records.
    #[serde(skip)]
    pub(crate) finding: Option<Finding>,
}

/// Turns successive health checks into events, and keeps the most recent ones.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    events: VecDeque<Event>,
    open: BTreeMap<Key, OpenFinding>,
    outage: Option<Outage>,
    /// The cluster's nodes at the last update.
    members: Vec<ObservedNode>,
}

#[derive(Debug)]
struct OpenFinding {
    finding: Finding,
    since: Timestamp,
    updates: u32,
    is_recorded: bool,
}

/// A period in which writes fail. Its cause may change.
#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Timestamp,
    is_recorded: bool,
}

impl EventLog {
    /// Takes this node's observations and their evaluation. Returns the new events.
    pub(crate) fn update(&mut self, observations: &Observations, health: &Health, now: Timestamp) -> Vec<Event> {
        let mut notices = self.update_members(observations);
        notices.extend(self.close_resolved(observations, health, now));
        let mut events: Vec<Event> = notices.into_iter().map(|text| self.record(text, None, now)).collect();

        // Record an outage after the findings that may have caused it.
        let (outages, others): (Vec<_>, Vec<_>) = health.findings.iter().partition(|finding| finding.code.is_outage());
        for finding in others.into_iter().chain(outages) {
            events.extend(self.raise(finding, health, now));
        }
        events
    }

    pub(crate) fn record(&mut self, text: String, finding: Option<Finding>, now: Timestamp) -> Event {
        let status = finding.as_ref().map_or(Severity::Ok, |finding| finding.status);
        self.push(status, text, finding, now)
    }

    /// Records a warning that doesn't affect the cluster's health.
    pub(crate) fn record_warning(&mut self, text: String, now: Timestamp) -> Event {
        self.push(Severity::Warning, text, None, now)
    }

    fn push(&mut self, status: Severity, text: String, finding: Option<Finding>, now: Timestamp) -> Event {
        let id = self.events.back().map_or(1, |last| last.id + 1);
        let event = Event { id, at: now.as_millis(), status, text, finding };
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(event.clone());
        event
    }

    /// Returns the events at or after `since`, oldest first.
    pub(crate) fn events(&self, since: Timestamp) -> Vec<Event> {
        self.events.iter().filter(|event| event.at >= since.as_millis()).cloned().collect()
    }

    /// The highest severity among the unresolved findings that have an event.
    pub(crate) fn status(&self) -> Severity {
        let recorded = self.open.values().filter(|open| open.is_recorded);
        recorded.map(|open| open.finding.status).max().unwrap_or_default()
    }

    /// When a finding began.
    pub(crate) fn since(&self, finding: &Finding) -> Option<Timestamp> {
        if finding.code.is_outage()
            && let Some(outage) = self.outage
        {
            return Some(outage.since);
        }
        self.open.get(&finding.key()).map(|open| open.since)
    }

    /// Stores the current members, and returns an event text for each node that has joined or was removed.
    fn update_members(&mut self, observations: &Observations) -> Vec<String> {
        let before = mem::replace(&mut self.members, observations.nodes.clone());
        if before.is_empty() {
            return Vec::new();
        }

        let lacks = |nodes: &[ObservedNode], node: &ObservedNode| nodes.iter().all(|other| other.id != node.id);
        let joined = observations.nodes.iter().filter(|node| lacks(&before, node));
        let removed = before.iter().filter(|node| lacks(&observations.nodes, node));
        let joined = joined.map(|node| format!("Node {node} has joined the cluster."));
        joined.chain(removed.map(|node| format!("Node {node} was removed from the cluster."))).collect()
    }

    /// Removes resolved findings, and returns the texts of their events.
    fn close_resolved(&mut self, observations: &Observations, health: &Health, now: Timestamp) -> Vec<String> {
        let mut texts = Vec::new();
        let is_reported = |key: Key| health.findings.iter().any(|finding| finding.key() == key);
        self.open.retain(|&(code, id), open| {
            let node = observations.nodes.iter().find(|node| Some(node.id.get()) == id);
            if code == FindingCode::CertificateExpiring && is_reported((FindingCode::CertificateExpired, id)) {
                return false;
            }

            // A finding may vanish only because its node now has a worse problem, as when a lagging node goes down.
            // Don't report such a finding as resolved.
            let is_masked = node.is_some_and(|node| match code {
                FindingCode::NodeLagging | FindingCode::NodePartitioned => {
                    !(health.writable && node.is_available() && node.has_leader_contact)
                }
                _ => node.down_reason.is_some(),
            });
            if is_reported((code, id)) || (is_masked && open.is_recorded) {
                return true;
            }

            if open.is_recorded
                && let Some(resolution) = open.finding.resolution(node)
            {
                texts.push(format!("{resolution}, after {}.", elapsed(open.since, now)));
            }
            false
        });

        if health.writable
            && let Some(Outage { since, is_recorded: true }) = self.outage.take()
        {
            texts.push(format!("Writes work again, after {}.", elapsed(since, now)));
        }
        texts
    }

    /// Counts one more occurrence of a finding. Returns its event once it reaches the debounce threshold.
    fn raise(&mut self, finding: &Finding, health: &Health, now: Timestamp) -> Option<Event> {
        let outage = if finding.code.is_outage() {
            Some(self.outage.get_or_insert(Outage { since: now, is_recorded: false }))
        } else {
            None
        };
        let new = || OpenFinding { finding: finding.clone(), since: now, updates: 0, is_recorded: false };
        let open = self.open.entry(finding.key()).or_insert_with(new);

        // These findings get a new event when their text changes, since the problem may be a new one: a slow node may
        // be down now, or an accidental difference in access settings may have joined an intended one.
        let records_changes = matches!(finding.code, FindingCode::NodeDown | FindingCode::AccessSettingsDiffer);
        if records_changes && open.finding.text != finding.text {
            open.finding = finding.clone();
            if open.is_recorded {
                open.updates = 0;
            }
        }

        open.updates = open.updates.saturating_add(1);
        let debounce = if finding.code == FindingCode::NoLeader { DEBOUNCE_NO_LEADER } else { DEBOUNCE };
        if open.updates != debounce {
            return None;
        }

        open.is_recorded = true;
        let reduces_redundancy = matches!(
            finding.code,
            FindingCode::NodeDown | FindingCode::NodePartitioned | FindingCode::DiskFull | FindingCode::DiskStalled
        );
        let text = match outage {
            Some(outage) => {
                outage.is_recorded = true;
                format!("Writes have been unavailable since {}. {}", format_rfc3339_seconds(outage.since), finding.text)
            }
            None if reduces_redundancy && health.writable => format!("{} {}", finding.text, health.summary),
            None => finding.text.clone(),
        };
        Some(self.record(text, Some(finding.clone()), now))
    }
}

/// Formats the time between `since` and `now`, such as `2m 5s`.
fn elapsed(since: Timestamp, now: Timestamp) -> String {
    format!("{:#}", SignedDuration::from_secs(now.since(since).as_secs().cast_signed()))
}
