//! What one node knows about a user, and how far back in time its records are complete.

use serde::{Deserialize, Serialize};

use super::record::Time;
use super::{Coverage, PublishReport, Record};
use crate::domain::{NodeId, Timestamp};

/// The report of each node in the cluster, or `None` for a node that didn't answer.
pub(crate) type Reports = [(NodeId, Option<NodeReport>)];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(crate) open: Vec<OpenCoverage>,
    /// How many of the user's open streams are omitted from `open`.
    pub(crate) unlisted: usize,
    /// The user's history, oldest first.
    pub(crate) records: Vec<Record>,
    pub(crate) horizon: Horizon,
    /// `None` if the question involves no topic.
    pub(crate) topic: Option<TopicReport>,
}

/// What a node knows about the topic in question.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TopicReport {
    /// Whether the token of any of the user's open streams allows the topic, or `None` if that is unknown.
    pub(crate) may_read: Option<bool>,
    pub(crate) publishes: PublishReport,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OpenCoverage {
    pub(crate) coverage: Coverage,
    /// Whether the stream reads the topic that the operator asks about. `coverage` can't always tell, since its list of
    /// topics may be truncated.
    pub(crate) has_topic: bool,
    pub(crate) is_stalled: bool,
}

/// How far back a node's records are complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Horizon {
    /// Nothing has been dropped since the node started at this time.
    Started(Timestamp),
    /// The time of the newest record that may have been dropped.
    Dropped(Timestamp),
    /// The node keeps no records.
    Off,
}

impl Horizon {
    pub(super) fn new(is_on: bool, now: Timestamp) -> Self {
        if is_on { Self::Started(now) } else { Self::Off }
    }

    /// Returns the horizon after a record with the time `dropped` was evicted. A horizon never moves back, even if the
    /// clock does.
    pub(super) fn after_dropping(self, dropped: Timestamp) -> Self {
        Self::Dropped(dropped.max(self.time().unwrap_or_default()))
    }

    pub(crate) fn time(self) -> Option<Timestamp> {
        match self {
            Self::Started(time) | Self::Dropped(time) => Some(time),
            Self::Off => None,
        }
    }
}

pub(super) fn answered(reports: &Reports) -> impl Iterator<Item = (NodeId, &NodeReport)> {
    reports.iter().filter_map(|(node, report)| Some((*node, report.as_ref()?)))
}

/// Describes whether a node has answered, and how far back its records reach.
pub(crate) fn describe_node(node: NodeId, report: Option<&NodeReport>) -> String {
    match report.map(|report| report.horizon) {
        None => format!("Node {node} didn't answer: it is down or unreachable."),
        Some(Horizon::Started(time)) => format!("Node {node} has records since it started at {}.", Time(time)),
        Some(Horizon::Dropped(time)) => {
            format!("Node {node} has records since {}. Older ones were evicted.", Time(time))
        }
        Some(Horizon::Off) => format!("Node {node} knows only its open streams: --user-history-bytes is 0."),
    }
}
