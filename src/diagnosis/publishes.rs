//! Records the last publish to each topic that this node has refused. Successful publishes need no record, since the
//! topic's position shows them.
//!
//! Anybody can cause a refusal, so these records have their own limit, and never evict a user's history.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Horizon;
use crate::domain::{Position, Timestamp, TopicName};

/// The maximum number of topics with a record, which is enough for a few batches. With the longest names and reasons,
/// the records take about 3 MiB.
pub(super) const TOPICS_MAX: usize = 4_096;

/// The topic of a refused publish, or `None` if the request was refused before its topics were parsed.
type Target = Option<TopicName>;

#[derive(Debug)]
pub(crate) struct RefusedPublishes {
    /// The last refusal for each topic, with its serial number, which is its key in `by_age`.
    by_target: BTreeMap<Target, (u64, Arc<RefusedPublish>)>,
    by_age: BTreeMap<u64, Target>,
    added: u64,
    horizon: Horizon,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RefusedPublish {
    pub(crate) time: Timestamp,
    /// The last position that the node had applied when it refused the publish.
    pub(crate) after: Position,
    pub(crate) source: Source,
    /// The reason, as a clause that follows "because". It neither quotes the message nor names the publisher.
    pub(crate) reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Source {
    Request,
    /// A request whose refusal doesn't prove that the application's message is missing: the sender was not
    /// authenticated, or the message may have been stored after all.
    Doubtful,
    Outbox,
}

/// What a node knows of the refused publishes to one topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PublishReport {
    pub(super) last: Option<RefusedPublish>,
    /// The last publish that was refused before its topics were parsed, and so may have included this topic.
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
                self.horizon = self.horizon.after_dropping(dropped.time);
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
