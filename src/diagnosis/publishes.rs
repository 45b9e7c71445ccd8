//! The last publish to each topic that a node has refused. One that succeeds isn't noted: the topic's position shows it.
//!
//! Anybody can cause a refusal, so these have their own room, and displace no record of a user.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Horizon;
use crate::domain::{Position, Timestamp, TopicName};

/// Those of a few batches. With the longest names and reasons they take about 3 MiB.
pub(super) const TOPICS_MAX: usize = 4_096;

/// `None` stands for the topics of a request that was refused before they were read.
type Target = Option<TopicName>;

#[derive(Debug)]
pub(crate) struct RefusedPublishes {
    /// Each with its number among all that were added.
    by_target: BTreeMap<Target, (u64, Arc<RefusedPublish>)>,
    by_age: BTreeMap<u64, Target>,
    added: u64,
    horizon: Horizon,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RefusedPublish {
    pub(crate) time: Timestamp,
    /// The last position that its node had applied.
    pub(crate) after: Position,
    pub(crate) source: Source,
    /// What follows "because". It quotes nothing of the message, and names no publisher.
    pub(crate) reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Source {
    Request,
    /// A request that may be a stranger's, or whose message may have been stored after all.
    Doubtful,
    Outbox,
}

/// What a node knows of the refused publishes to one topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PublishReport {
    pub(super) last: Option<RefusedPublish>,
    /// The last one whose topics aren't known.
    pub(super) unread: Option<RefusedPublish>,
    pub(super) horizon: Horizon,
}

impl RefusedPublishes {
    pub(crate) fn new(is_on: bool, now: Timestamp) -> Self {
        Self { by_target: BTreeMap::new(), by_age: BTreeMap::new(), added: 0, horizon: Horizon::new(is_on, now) }
    }

    pub(crate) fn add(&mut self, targets: Vec<Target>, refused: RefusedPublish) {
        if self.horizon == Horizon::Off {
            return;
        }
        let refused = Arc::new(refused);
        for target in targets {
            self.added += 1;
            if let Some((number, _)) = self.by_target.insert(target.clone(), (self.added, Arc::clone(&refused))) {
                self.by_age.remove(&number);
            }
            self.by_age.insert(self.added, target);
            if self.by_age.len() > TOPICS_MAX
                && let Some((_, oldest)) = self.by_age.pop_first()
                && let Some((_, dropped)) = self.by_target.remove(&oldest)
            {
                self.horizon = self.horizon.without(dropped.time);
            }
        }
    }

    pub(crate) fn of(&self, topic: &TopicName) -> PublishReport {
        let get = |target| self.by_target.get(&target).map(|(_, refused)| RefusedPublish::clone(refused));
        PublishReport { last: get(Some(topic.clone())), unread: get(None), horizon: self.horizon }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Request | Self::Doubtful => "publish to",
            Self::Outbox => "row of the outbox for",
        })
    }
}
