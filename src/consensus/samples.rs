//! The digests of a node's state at a few recent log entries, by which nodes compare their data all the time.
//!
//! A node takes a sample after the first entry of each period of cluster time. That depends only on the log, so all
//! nodes choose the same entries, without a command or a call. A node whose log stands still samples its last entry too.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::domain::{LogIndex, Timestamp};
use crate::state::Digest;

/// Each new sample makes the nodes exchange their whole health reports once.
pub(crate) const SAMPLE_PERIOD: Duration = Duration::from_secs(10);

/// Enough to compare a node that lags behind by a minute or two.
const SAMPLES_MAX: usize = 12;

/// The newest samples of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct DigestSamples(BTreeMap<LogIndex, Digest>);

impl DigestSamples {
    pub(crate) fn add(&mut self, entry: LogIndex, digest: Digest) {
        self.0.insert(entry, digest);
        if self.0.len() > SAMPLES_MAX {
            self.0.pop_first();
        }
    }

    /// The newest entry that both nodes have sampled.
    pub(crate) fn last_common_entry(&self, other: &Self) -> Option<LogIndex> {
        self.compare(other).next().map(|(entry, _)| entry)
    }

    /// Whether the nodes are equal at their newest common sample, and that isn't older than `since`.
    pub(crate) fn agrees_since(&self, other: &Self, since: LogIndex) -> bool {
        self.compare(other).next().is_some_and(|(entry, is_equal)| is_equal && entry >= since)
    }

    /// If the nodes differ at their newest common sample, the oldest sample since which they have differed.
    pub(crate) fn differs_since(&self, other: &Self) -> Option<LogIndex> {
        self.compare(other).take_while(|(_, is_equal)| !is_equal).last().map(|(entry, _)| entry)
    }

    /// The entries that both nodes have sampled, newest first, each with whether their digests are equal.
    fn compare(&self, other: &Self) -> impl Iterator<Item = (LogIndex, bool)> {
        self.0.iter().rev().filter_map(|(entry, digest)| Some((*entry, other.0.get(entry)? == digest)))
    }
}

/// The number of the period in which an entry with this timestamp lies.
pub(super) fn period_of(time: Timestamp) -> u128 {
    u128::from(time.as_millis()) / SAMPLE_PERIOD.as_millis()
}
