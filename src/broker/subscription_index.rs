//! Finds the in-memory logs that an event goes to: the log of its topic, and the logs of the patterns that match the
//! topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::BrokerShared;
use super::feed::Feed;
use super::ready_list::ReadyList;
use super::topic_log::{LogSelector, TopicLog};
use crate::domain::{PatternIndex, TopicName};

/// The topic names and patterns that have subscribers on this node for one feed, each with its log. The index
/// keeps no state for the topics that a pattern has matched.
#[derive(Debug)]
pub(super) struct SubscriptionIndex {
    feed: Feed,
    shared: Arc<BrokerShared>,
    /// A hash map would stop Raft's threads whenever it grows: rehashing 230,000 topics holds the lock for 0.4 s.
    topics: BTreeMap<TopicName, Entry>,
    patterns: PatternIndex<Entry>,
    fallback_patterns: PatternIndex<Entry>,
}

#[derive(Debug)]
struct Entry {
    log: Arc<TopicLog>,
    /// The number of subscriptions that read only this log.
    single_log_subscribers: usize,
    /// The subscriptions that also read other topic logs. Each is identified by the address of its [`ReadyList`], so
    /// that it counts as one subscriber even if several of its patterns match a topic.
    multi_log_subscribers: BTreeSet<usize>,
}

impl SubscriptionIndex {
    pub(super) fn new(feed: Feed, shared: Arc<BrokerShared>) -> Self {
        Self {
            feed,
            shared,
            topics: BTreeMap::new(),
            patterns: PatternIndex::default(),
            fallback_patterns: PatternIndex::default(),
        }
    }

    pub(super) fn feed(&self) -> Feed {
        self.feed
    }

    /// Returns the topic or pattern under which to register `selector`: `selector` itself, or a [broader
    /// pattern](LogSelector::FallbackPattern) if the index has no room for it.
    pub(super) fn broaden_if_index_full(&self, selector: &LogSelector) -> LogSelector {
        let substitute =
            if let LogSelector::Pattern(pattern) = selector { self.patterns.substitute(pattern) } else { None };
        substitute.map_or_else(|| selector.clone(), LogSelector::FallbackPattern)
    }

    /// Registers a subscription and returns the selector's log, which is created if necessary. `ready_list` is given if
    /// the subscription reads several logs.
    pub(super) fn add(&mut self, selector: &LogSelector, ready_list: Option<&ReadyList>) -> Arc<TopicLog> {
        let new = || {
            let log = Arc::new(TopicLog::new(selector.clone(), self.feed, Arc::clone(&self.shared)));
            Entry { log, single_log_subscribers: 0, multi_log_subscribers: BTreeSet::new() }
        };
        let entry = match selector {
            LogSelector::Topic(name) => self.topics.entry(name.clone()).or_insert_with(new),
            LogSelector::Pattern(pattern) => self.patterns.get_or_insert_with(pattern, new),
            LogSelector::FallbackPattern(pattern) => self.fallback_patterns.get_or_insert_with(pattern, new),
        };

        match ready_list {
            Some(ready_list) => _ = entry.multi_log_subscribers.insert(subscription_identity(ready_list)),
            None => entry.single_log_subscribers += 1,
        }
        Arc::clone(&entry.log)
    }

    /// Undoes [`Self::add`]. A log is removed when its last subscription is removed.
    pub(super) fn remove(&mut self, selector: &LogSelector, ready_list: Option<&ReadyList>) {
        let remove_subscriber = |entry: &mut Entry| {
            match ready_list {
                Some(ready_list) => _ = entry.multi_log_subscribers.remove(&subscription_identity(ready_list)),
                None => entry.single_log_subscribers -= 1,
            }
            entry.single_log_subscribers == 0 && entry.multi_log_subscribers.is_empty()
        };

        match selector {
            LogSelector::Topic(name) => {
                let is_unused = self.topics.get_mut(name).is_some_and(remove_subscriber);
                if is_unused {
                    self.topics.remove(name);
                }
            }
            LogSelector::Pattern(pattern) => self.patterns.remove_if(pattern, remove_subscriber),
            LogSelector::FallbackPattern(pattern) => self.fallback_patterns.remove_if(pattern, remove_subscriber),
        }
    }

    /// Finds the logs that get the events of the topic `name`. Only patterns with the first `shapes_max` shapes
    /// (wildcard layouts) are tried.
    pub(super) fn find(&self, name: &TopicName, shapes_max: usize) -> impl Iterator<Item = &Arc<TopicLog>> {
        self.entries(name, shapes_max).map(|entry| &entry.log)
    }

    /// Finds the logs of the fallback patterns that match the topic `name`. A fallback is a broader pattern that stands
    /// in for patterns for which the index has no room.
    pub(super) fn matching_fallback_logs(&self, name: &TopicName) -> impl Iterator<Item = &Arc<TopicLog>> {
        self.fallback_patterns.matching(name, usize::MAX).map(|entry| &entry.log)
    }

    /// Finds the logs of the patterns that may match one of `names`, but that [`Self::find`] skips because it tries
    /// only `shapes_max` wildcard layouts.
    pub(super) fn skipped_pattern_logs<'a>(
        &self,
        names: impl Iterator<Item = &'a TopicName>,
        shapes_max: usize,
    ) -> impl Iterator<Item = &Arc<TopicLog>> {
        self.patterns.left_out(names, shapes_max).map(|entry| &entry.log)
    }

    pub(super) fn logs(&self) -> impl Iterator<Item = &Arc<TopicLog>> {
        self.topics
            .values()
            .chain(self.patterns.values())
            .chain(self.fallback_patterns.values())
            .map(|entry| &entry.log)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.patterns.is_empty() && self.fallback_patterns.is_empty()
    }

    pub(super) fn log_count(&self) -> usize {
        self.topics.len() + self.patterns.len() + self.fallback_patterns.len()
    }

    /// Counts the subscriptions to a topic. A subscription counts once, however many of its patterns match.
    pub(super) fn subscribers(&self, name: &TopicName) -> usize {
        let mut entries: Vec<_> = self.entries(name, usize::MAX).collect();
        let single_log_subscribers: usize = entries.iter().map(|entry| entry.single_log_subscribers).sum();

        // Count the union of the sets, without copying the largest set.
        entries.sort_unstable_by_key(|entry| entry.multi_log_subscribers.len());
        let Some(Entry { multi_log_subscribers: largest, .. }) = entries.pop() else { return 0 };
        let others: BTreeSet<_> =
            entries.iter().flat_map(|entry| entry.multi_log_subscribers.difference(largest)).collect();
        single_log_subscribers + largest.len() + others.len()
    }

    fn entries(&self, name: &TopicName, shapes_max: usize) -> impl Iterator<Item = &Entry> {
        self.topics.get(name).into_iter().chain(self.patterns.matching(name, shapes_max))
    }
}

fn subscription_identity(ready_list: &ReadyList) -> usize {
    std::ptr::from_ref(ready_list).addr()
}
