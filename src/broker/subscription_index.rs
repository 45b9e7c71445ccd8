//! Finds the in-memory log of a topic by name, and creates it when a pattern matches.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::BrokerShared;
use super::frame::Encoding;
use super::matched_topics::{MATCHED_TOPICS_MAX, MatchedTopics};
use super::ready_list::{ReadyList, SubscribedLog};
use super::topic_log::TopicLog;
use crate::domain::{PatternIndex, Selection, TopicName};

/// The topics that have subscribers here in one payload format, each with its log.
///
/// Names are found by hash. Patterns are matched lazily: an event's topic is matched only against the patterns that were
/// added since the topic's last event. So adding patterns touches no topic, and a message costs one or two lookups however
/// many patterns there are.
#[derive(Debug)]
pub(super) struct SubscriptionIndex {
    format: Encoding,
    shared: Arc<BrokerShared>,
    topics: HashMap<TopicName, Topic>,
    patterns: BTreeMap<PatternsId, Patterns>,
    by_level: PatternIndex<PatternsId>,
    newest: PatternsId,
    matched: MatchedTopics,
    /// Topics without a log, with the newest patterns that they were matched against.
    unmatched: HashMap<TopicName, PatternsId>,
    /// Logs that were removed although they have subscribers. They get no more events.
    retired: Vec<Arc<TopicLog>>,
}

#[derive(Debug)]
struct Topic {
    log: Arc<TopicLog>,
    by_name: usize,
    by_pattern: usize,
    /// The newest patterns that it was matched against.
    matched: PatternsId,
    /// Deleted, or not known to exist.
    deleted: bool,
}

/// Identifies the patterns of one subscription. Later subscriptions have higher numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PatternsId(u64);

impl PatternsId {
    const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

#[derive(Debug)]
struct Patterns {
    /// The subscription's topic names and patterns.
    selection: Selection,
    /// Tells the subscription which logs have events, as in epoll.
    ready_list: Arc<ReadyList>,
}

impl SubscriptionIndex {
    /// Topics remembered as matching no pattern, so that their next message isn't matched again. About 6 MiB. Few in
    /// tests, so that they meet the limit.
    const UNMATCHED_MAX: usize = if cfg!(test) { 2 } else { 65_536 };

    pub(super) fn new(format: Encoding, shared: Arc<BrokerShared>) -> Self {
        Self {
            format,
            shared,
            topics: HashMap::new(),
            patterns: BTreeMap::new(),
            by_level: PatternIndex::default(),
            newest: PatternsId::default(),
            matched: MatchedTopics::default(),
            unmatched: HashMap::new(),
            retired: Vec::new(),
        }
    }

    /// The log of a topic, for one more subscription to its name.
    pub(super) fn add_name(&mut self, name: &TopicName) -> Arc<TopicLog> {
        let topic = get_or_insert_topic(&mut self.topics, &mut self.unmatched, name, self.format, &self.shared);
        topic.by_name += 1;
        Arc::clone(&topic.log)
    }

    /// Adds the patterns of a subscription. Logs matched only by pattern are added to its ready list.
    pub(super) fn add_patterns(&mut self, selection: Selection, ready_list: Arc<ReadyList>) -> PatternsId {
        self.newest = self.newest.next();
        selection.patterns.iter().for_each(|pattern| self.by_level.insert(pattern, self.newest));
        self.patterns.insert(self.newest, Patterns { selection, ready_list });
        self.newest
    }

    pub(super) fn remove_patterns(&mut self, id: PatternsId) {
        for pattern in self.patterns.remove(&id).iter().flat_map(|removed| &removed.selection.patterns) {
            self.by_level.remove(pattern, id);
        }
        if self.patterns.is_empty() {
            self.matched = MatchedTopics::default();
            self.unmatched = HashMap::new();
        }
    }

    /// Removes a subscription from a topic, and drops the topic if none is left. A deleted topic is dropped once it has
    /// no subscription by name.
    pub(super) fn remove(&mut self, log: &Arc<TopicLog>, named: bool) {
        // A log that was removed may have a successor of the same name.
        let Some(topic) = self.topics.get_mut(log.name()).filter(|topic| Arc::ptr_eq(&topic.log, log)) else { return };
        if named {
            topic.by_name -= 1;
        } else {
            topic.by_pattern -= 1;
        }
        let has_subscribers = topic.by_name + topic.by_pattern > 0;
        if !has_subscribers || topic.is_abandoned() {
            let abandoned = self.topics.remove(log.name()).filter(|_| has_subscribers);
            self.retired.extend(abandoned.map(|topic| topic.log));
        }
    }

    /// The log of a topic that has an event, if it has subscribers.
    pub(super) fn find(&mut self, name: &TopicName) -> Option<&Arc<TopicLog>> {
        self.match_new_patterns(name);
        self.topics.get(name).map(|topic| &topic.log)
    }

    pub(super) fn topic_created(&mut self, name: &TopicName) {
        if let Some(topic) = self.topics.get_mut(name) {
            topic.deleted = false;
        }
    }

    /// Removes the log unless there are subscriptions to the topic's name, which get its messages if it is created again.
    /// Subscriptions by pattern would otherwise collect the logs of short-lived topics.
    pub(super) fn topic_deleted(&mut self, name: &TopicName) {
        self.unmatched.remove(name);
        let Some(topic) = self.topics.get_mut(name) else { return };
        topic.deleted = true;
        if topic.is_abandoned() {
            self.retired.extend(self.topics.remove(name).map(|topic| topic.log));
        }
    }

    /// Forgets which topics exist: only subscriptions by name keep their logs. Returns the ready lists of all patterns,
    /// which may have missed topics that they never saw.
    pub(super) fn reset(&mut self) -> impl Iterator<Item = &Arc<ReadyList>> {
        self.unmatched = HashMap::new();
        for (_, topic) in self.topics.extract_if(|_, topic| {
            topic.deleted = true;
            topic.is_abandoned()
        }) {
            self.retired.push(topic.log);
        }
        self.patterns.values().map(|patterns| &patterns.ready_list)
    }

    /// Removes some logs that only patterns keep, if there are too many. A topic's next event gives it a new one. Call it
    /// between groups of events: the memory budget can't drop the frames of a removed log, so it must have none to come.
    pub(super) fn retire_idle(&mut self) {
        self.matched.sweep(|name| {
            let Some(topic) = self.topics.get(name).filter(|topic| topic.by_pattern > 0) else { return true };
            let is_spare = self.topics.len() > MATCHED_TOPICS_MAX && topic.by_name == 0 && topic.log.is_idle();
            if is_spare {
                self.retired.extend(self.topics.remove(name).map(|topic| topic.log));
            }
            is_spare
        });
    }

    pub(super) fn take_retired(&mut self) -> Vec<Arc<TopicLog>> {
        std::mem::take(&mut self.retired)
    }

    pub(super) fn logs(&self) -> impl ExactSizeIterator<Item = &Arc<TopicLog>> {
        self.topics.values().map(|topic| &topic.log)
    }

    pub(super) fn subscribers(&self, name: &TopicName) -> usize {
        self.topics.get(name).map_or(0, |topic| topic.by_name + topic.by_pattern)
    }

    /// Adds the topic's log to the subscriptions with matching patterns that were added since its last event.
    fn match_new_patterns(&mut self, name: &TopicName) {
        let Some((&newest, _)) = self.patterns.last_key_value() else { return };
        let known = self.topics.get(name).map(|topic| topic.matched);
        let seen = known.or_else(|| self.unmatched.get(name).copied()).unwrap_or_default();
        if seen >= newest {
            return;
        }
        let mut matching = self
            .by_level
            .candidates(name, seen.next())
            .into_iter()
            .filter_map(|id| self.patterns.get(&id))
            .filter(|patterns| !patterns.selection.topics.contains(name) && patterns.selection.contains(name))
            .peekable();
        if known.is_none() && matching.peek().is_none() {
            if self.unmatched.len() >= Self::UNMATCHED_MAX {
                self.unmatched.clear();
            }
            self.unmatched.insert(name.clone(), newest);
            return;
        }
        let topic = get_or_insert_topic(&mut self.topics, &mut self.unmatched, name, self.format, &self.shared);
        topic.matched = newest;
        for Patterns { ready_list, .. } in matching {
            if topic.by_pattern == 0 {
                self.matched.insert(name);
            }
            topic.by_pattern += 1;
            let log = Arc::clone(&topic.log);
            let id = log.add_idle_multi_topic_reader(Arc::clone(ready_list));
            ready_list.add_log(SubscribedLog { log, id, named: false });
        }
    }
}

impl Topic {
    /// Whether the topic is deleted, and has no subscription by name.
    fn is_abandoned(&self) -> bool {
        self.deleted && self.by_name == 0
    }
}

/// A function, not a method, so that the patterns can be borrowed at the same time.
fn get_or_insert_topic<'a>(
    topics: &'a mut HashMap<TopicName, Topic>,
    unmatched: &mut HashMap<TopicName, PatternsId>,
    name: &TopicName,
    format: Encoding,
    shared: &Arc<BrokerShared>,
) -> &'a mut Topic {
    topics.entry(name.clone()).or_insert_with(|| Topic {
        log: Arc::new(TopicLog::new(name.clone(), format, Arc::clone(shared))),
        by_name: 0,
        by_pattern: 0,
        matched: unmatched.remove(name).unwrap_or_default(),
        deleted: false,
    })
}
