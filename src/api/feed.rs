//! The samples that the web console and `repl top` receive each second.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::cluster::ClusterBody;
use super::topics::TopicBody;
use crate::health::{Counters, Event, Load, Point};

/// One update of the feed. `repl top` doesn't deserialize the fields that only the web console uses.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Sample {
    /// Time since the node started serving.
    pub(crate) time_ms: u64,
    pub(crate) cluster: ClusterBody,
    /// The position of the newest message, from before `topics` were read.
    #[serde(skip_deserializing)]
    pub(crate) position: u64,
    pub(crate) topics: Vec<TopicBody>,
    pub(crate) topic_count: usize,
    /// The time by this node's clock, in milliseconds since 1970.
    #[serde(skip_deserializing)]
    pub(crate) now: u64,
    pub(crate) node: Counters,
    /// The combined load of all nodes.
    pub(crate) load: Load,
    #[serde(skip_deserializing)]
    pub(crate) node_loads: BTreeMap<u64, Load>,
    #[serde(skip_deserializing)]
    pub(crate) history: History,
}

/// The load and the events of the cluster, oldest first.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct History {
    pub(crate) interval_ms: u128,
    pub(crate) points: Vec<Point>,
    pub(crate) events: Vec<Event>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_report_with_missing_fields_can_be_parsed() {
        let load: Load = serde_json::from_str(r#"{"deliveries":7.0,"streams":2}"#).expect("a load");
        assert_eq!((load.deliveries, load.streams), (7.0, 2));
    }
}
