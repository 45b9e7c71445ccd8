//! Finds the in-memory logs that an event goes to: that of its topic, and those of the patterns that match it.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::BrokerShared;
use super::frame::Encoding;
use super::ready_list::ReadyList;
use super::topic_log::{Subject, TopicLog};
use crate::domain::{PatternIndex, TopicName};

/// The names and patterns that have subscribers here in one payload format, each with its log. It knows nothing of the topics
/// that a pattern has matched.
#[derive(Debug)]
pub(super) struct SubscriptionIndex {
    format: Encoding,
    shared: Arc<BrokerShared>,
    topics: HashMap<TopicName, Entry>,
    patterns: PatternIndex<Entry>,
    substitutes: PatternIndex<Entry>,
}

#[derive(Debug)]
struct Entry {
    log: Arc<TopicLog>,
    /// The subscriptions that read no other log.
    singles: usize,
    /// The others, by the addresses of their ready lists.
    merges: BTreeSet<usize>,
}

impl SubscriptionIndex {
    pub(super) fn new(format: Encoding, shared: Arc<BrokerShared>) -> Self {
        Self {
            format,
            shared,
            topics: HashMap::new(),
            patterns: PatternIndex::default(),
            substitutes: PatternIndex::default(),
        }
    }

    /// The subject whose log a subscription reads in place of this one.
    pub(super) fn admit(&self, subject: &Subject) -> Subject {
        let substitute = if let Subject::Pattern(pattern) = subject { self.patterns.substitute(pattern) } else { None };
        substitute.map_or_else(|| subject.clone(), Subject::Substitute)
    }

    /// The log for one more subscription, which has a ready list if it reads several.
    pub(super) fn add(&mut self, subject: &Subject, ready_list: Option<&ReadyList>) -> Arc<TopicLog> {
        let new = || {
            let log = Arc::new(TopicLog::new(subject.clone(), self.format, Arc::clone(&self.shared)));
            Entry { log, singles: 0, merges: BTreeSet::new() }
        };
        let entry = match subject {
            Subject::Topic(name) => self.topics.entry(name.clone()).or_insert_with(new),
            Subject::Pattern(pattern) => self.patterns.get_or_insert_with(pattern, new),
            Subject::Substitute(pattern) => self.substitutes.get_or_insert_with(pattern, new),
        };
        match ready_list {
            Some(ready_list) => _ = entry.merges.insert(address(ready_list)),
            None => entry.singles += 1,
        }
        Arc::clone(&entry.log)
    }

    /// Undoes [`Self::add`]. A log goes with its last subscription.
    pub(super) fn remove(&mut self, subject: &Subject, ready_list: Option<&ReadyList>) {
        let was_last = |entry: &mut Entry| {
            match ready_list {
                Some(ready_list) => _ = entry.merges.remove(&address(ready_list)),
                None => entry.singles -= 1,
            }
            entry.singles == 0 && entry.merges.is_empty()
        };
        match subject {
            Subject::Topic(name) if self.topics.get_mut(name).is_some_and(was_last) => _ = self.topics.remove(name),
            Subject::Topic(_) => {}
            Subject::Pattern(pattern) => self.patterns.remove_if(pattern, was_last),
            Subject::Substitute(pattern) => self.substitutes.remove_if(pattern, was_last),
        }
    }

    /// The logs for an event of a topic. Only patterns of the first `shapes_max` shapes are tried.
    pub(super) fn find(&self, name: &TopicName, shapes_max: usize) -> impl Iterator<Item = &Arc<TopicLog>> {
        self.entries(name, shapes_max).map(|entry| &entry.log)
    }

    /// The logs of the [substitutes](Subject::Substitute) that match.
    pub(super) fn substitutes(&self, name: &TopicName) -> impl Iterator<Item = &Arc<TopicLog>> {
        self.substitutes.matching(name, usize::MAX).map(|entry| &entry.log)
    }

    /// The logs whose patterns [`Self::find`] doesn't try, although they may match one of the names.
    pub(super) fn left_out<'a>(
        &self,
        names: impl Iterator<Item = &'a TopicName>,
        shapes_max: usize,
    ) -> impl Iterator<Item = &Arc<TopicLog>> {
        self.patterns.left_out(names, shapes_max).map(|entry| &entry.log)
    }

    pub(super) fn logs(&self) -> impl Iterator<Item = &Arc<TopicLog>> {
        self.topics.values().chain(self.patterns.values()).chain(self.substitutes.values()).map(|entry| &entry.log)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.topics.is_empty() && self.patterns.is_empty() && self.substitutes.is_empty()
    }

    pub(super) fn log_count(&self) -> usize {
        self.topics.len() + self.patterns.len() + self.substitutes.len()
    }

    /// A subscription counts once, however many of its patterns match. The readers of the most popular log aren't visited.
    pub(super) fn subscribers(&self, name: &TopicName) -> usize {
        let mut entries: Vec<_> = self.entries(name, usize::MAX).collect();
        let singles: usize = entries.iter().map(|entry| entry.singles).sum();
        entries.sort_unstable_by_key(|entry| entry.merges.len());
        let Some(Entry { merges: most, .. }) = entries.pop() else { return 0 };
        let others: BTreeSet<_> = entries.iter().flat_map(|entry| entry.merges.difference(most)).collect();
        singles + most.len() + others.len()
    }

    fn entries(&self, name: &TopicName, shapes_max: usize) -> impl Iterator<Item = &Entry> {
        self.topics.get(name).into_iter().chain(self.patterns.matching(name, shapes_max))
    }
}

fn address(ready_list: &ReadyList) -> usize {
    std::ptr::from_ref(ready_list).addr()
}
