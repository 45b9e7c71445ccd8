//! Serializes the writes that would create the same topic.
//!
//! A write is charged to its user's limits before it is proposed, by what this node knows at that time. Without these
//! locks, each of several concurrent writes to a missing topic would be charged for creating it.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::Node;
use crate::domain::TopicName;

/// The topics that writes through this node are creating. Each has a token that is cancelled when its lock is released.
#[derive(Debug, Default)]
pub(super) struct CreationLocks(Mutex<HashMap<TopicName, CancellationToken>>);

/// Locks some missing topics until it is dropped.
#[derive(Debug)]
pub(crate) struct CreationLock<'a> {
    locks: &'a CreationLocks,
    topics: Vec<TopicName>,
}

impl Node {
    /// Waits until no other write is creating any of `topics`, and then locks the topics that still don't exist.
    pub(crate) async fn lock_topic_creation(&self, mut topics: Vec<TopicName>) -> CreationLock<'_> {
        loop {
            topics.retain(|topic| !self.knows_topic(topic));
            match self.inner.creation_locks.try_lock(&topics) {
                Ok(lock) => return lock,
                Err(released) => released.cancelled().await,
            }
        }
    }
}

impl CreationLocks {
    /// Locks all of the topics or none, so that two batches can't deadlock. The error is the token of a locked topic.
    fn try_lock(&self, topics: &[TopicName]) -> Result<CreationLock<'_>, CancellationToken> {
        let mut locked = self.0.lock();
        if let Some(released) = topics.iter().find_map(|topic| locked.get(topic)) {
            return Err(released.clone());
        }
        locked.extend(topics.iter().map(|topic| (topic.clone(), CancellationToken::new())));
        Ok(CreationLock { locks: self, topics: topics.to_vec() })
    }
}

impl Drop for CreationLock<'_> {
    fn drop(&mut self) {
        let mut locked = self.locks.0.lock();
        for released in self.topics.iter().filter_map(|topic| locked.remove(topic)) {
            released.cancel();
        }
    }
}
