//! What one node knows about a user, and how far back that reaches.

use serde::{Deserialize, Serialize};

use super::record::Time;
use super::{Coverage, PublishReport, Record};
use crate::domain::{NodeId, Timestamp};

/// One for each member of the cluster: `None` if it didn't answer.
pub(crate) type Reports = [(NodeId, Option<NodeReport>)];

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub(crate) open: Vec<OpenCoverage>,
    /// How many further streams the user has open.
    pub(crate) unlisted: usize,
    /// Oldest first.
    pub(crate) records: Vec<Record>,
    pub(crate) horizon: Horizon,
    /// `None` without a topic in question, and from an older release.
    #[serde(skip)]
    pub(crate) topic: Option<TopicReport>,
}

/// What a node knows about the topic in question.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TopicReport {
    /// Whether the token of any of the user's open streams allows it. `None` if that isn't known of any.
    pub(crate) may_read: Option<bool>,
    pub(crate) publishes: PublishReport,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OpenCoverage {
    pub(crate) coverage: Coverage,
    /// Whether it reads the topic in question, which its coverage may omit.
    pub(crate) has_topic: bool,
    pub(crate) is_stalled: bool,
}

/// From when on a node has all records of a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Horizon {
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

    /// Once a record of this time is dropped. It never moves back, even if the clock does.
    pub(super) fn without(self, dropped: Timestamp) -> Self {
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

/// A sentence that says how much a node's report is worth.
pub(crate) fn describe_node(node: NodeId, report: Option<&NodeReport>) -> String {
    match report.map(|report| report.horizon) {
        None => format!("Node {node} didn't answer: it is down or unreachable, or runs an older release."),
        Some(Horizon::Started(time)) => format!("Node {node} has records since it started at {}.", Time(time)),
        Some(Horizon::Dropped(time)) => {
            format!("Node {node} has records since {}. Older ones were evicted.", Time(time))
        }
        Some(Horizon::Off) => format!("Node {node} knows only its open streams: --user-history-bytes is 0."),
    }
}
