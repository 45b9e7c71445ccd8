//! Routes events to the in-memory topic logs, and orders them relative to new subscriptions.

use std::borrow::Cow;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use super::BrokerShared;
use super::batch::Serial;
use super::frame::Encoding;
use super::ready_list::{ReadyList, SubscribedLog};
use super::subscriber_set::ReaderId;
use super::subscription_index::{PatternsId, SubscriptionIndex};
use super::topic_log::TopicLog;
use crate::domain::{Position, Selection, TopicName};
use crate::mercure::{Envelope, FilterIndex, StreamFilter};
use crate::state::Event;

/// Logs that a subscription leaves at a time. A pattern may have matched all topics, and applying waits for the lock. Few
/// in tests, so that their subscriptions take several turns.
const REMOVED_AT_ONCE: usize = if cfg!(test) { 2 } else { 1_024 };

/// Assigns serial numbers to events, and adds and removes subscriptions, under one lock. So each event comes either
/// before or after a subscription. Encoded events are appended later, without the lock; a subscription skips those with
/// earlier serial numbers than its own. The lock is the outermost one.
#[derive(Debug)]
pub(super) struct Registry {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The last event.
    head: StartPoint,
    /// One for each of [`Encoding::ALL`].
    indexes: [SubscriptionIndex; Encoding::ALL.len()],
    filters: FilterIndex<Arc<TopicLog>>,
}

/// A subscription gets what comes after this point.
#[derive(Clone, Copy, Debug)]
pub(super) struct StartPoint {
    pub(super) serial: Serial,
    pub(super) position: Position,
}

/// An event to encode and append to a log.
#[derive(Debug)]
pub(super) struct Append<'a> {
    pub(super) log: Arc<TopicLog>,
    pub(super) serial: Serial,
    pub(super) position: Position,
    pub(super) event: &'a Event,
}

/// What to do for a group of events.
#[derive(Debug)]
pub(super) struct Routed<'a> {
    /// In the order of their serial numbers.
    pub(super) appends: Vec<Append<'a>>,
    /// Logs that get no events after this group.
    pub(super) retired: Vec<Arc<TopicLog>>,
    /// Logs whose filters were too costly to try, each with the event. Their subscribers look for themselves, in history.
    pub(super) undecided: Vec<(Arc<TopicLog>, Serial)>,
    /// The position of the last event.
    pub(super) position: Position,
}

/// What to do when a snapshot has replaced the state.
#[derive(Debug)]
pub(super) struct Reset {
    /// Everything up to here is evicted.
    pub(super) evicted: Serial,
    pub(super) logs: Vec<Arc<TopicLog>>,
    /// The logs that get no further events.
    pub(super) retired: Vec<Arc<TopicLog>>,
}

impl Registry {
    pub(super) fn new(shared: &Arc<BrokerShared>) -> Self {
        let indexes = Encoding::ALL.map(|format| SubscriptionIndex::new(format, Arc::clone(shared)));
        let head = StartPoint { serial: Serial::default(), position: Position::ZERO };
        Self { state: Mutex::new(State { head, indexes, filters: FilterIndex::default() }) }
    }

    /// Where a subscription made now starts.
    pub(super) fn head(&self) -> StartPoint {
        self.lock().head
    }

    /// Adds a subscription to one topic by name.
    pub(super) fn add_single_topic_reader(
        &self,
        topic: &TopicName,
        format: Encoding,
    ) -> (StartPoint, Arc<TopicLog>, ReaderId) {
        let mut state = self.lock();
        let log = state.index(format).add_name(topic);
        let id = log.add_single_topic_reader();
        (state.head, log, id)
    }

    /// Adds a subscription to the Mercure hub. Streams with equal filters share a log.
    pub(super) fn add_filtered_reader(
        &self,
        filter: StreamFilter,
        shared: &Arc<BrokerShared>,
    ) -> (StartPoint, Arc<StreamFilter>, Arc<TopicLog>, ReaderId) {
        let State { head, filters, .. } = &mut *self.lock();
        let new_log = || Arc::new(TopicLog::new(TopicName::hub(), Encoding::Value, Arc::clone(shared)));
        let (filter, log) = filters.acquire(filter, new_log);
        (*head, filter, Arc::clone(log), log.add_single_topic_reader())
    }

    /// Adds a subscription to topic names and patterns. Returns the named logs; pattern matches go to `ready_list`,
    /// the subscription's queue of logs with new events.
    pub(super) fn add_multi_topic_reader(
        &self,
        mut selection: Selection,
        format: Encoding,
        ready_list: &Arc<ReadyList>,
    ) -> (StartPoint, Vec<SubscribedLog>, Option<PatternsId>) {
        let mut state = self.lock();
        let index = state.index(format);
        let mut subscribed = Vec::with_capacity(selection.topics.len());
        for topic in &selection.topics {
            let log = index.add_name(topic);
            let id = log.add_multi_topic_reader(Arc::clone(ready_list));
            subscribed.push(SubscribedLog { log, id, named: true });
        }
        let patterns = (!selection.patterns.is_empty()).then(|| {
            // Shares the names' memory with the logs.
            selection.topics = subscribed.iter().map(|entry| entry.log.name().clone()).collect();
            index.add_patterns(selection, Arc::clone(ready_list))
        });
        (state.head, subscribed, patterns)
    }

    pub(super) fn remove_single_topic_reader(
        &self,
        log: &Arc<TopicLog>,
        id: ReaderId,
        filter: Option<&StreamFilter>,
        wake: &mut Vec<Waker>,
    ) {
        let mut state = self.lock();
        match filter {
            Some(filter) => state.filters.release(filter),
            None => state.index(log.format()).remove(log, true),
        }
        log.remove(id, wake);
    }

    pub(super) fn remove_multi_topic_reader(
        &self,
        subscribed: &mut Vec<SubscribedLog>,
        format: Encoding,
        patterns: Option<PatternsId>,
        ready_list: &ReadyList,
        wake: &mut Vec<Waker>,
    ) {
        if let Some(id) = patterns {
            self.lock().index(format).remove_patterns(id);
        }
        // No log is added once the patterns are gone.
        ready_list.take(&mut Vec::new(), subscribed);
        for logs in std::mem::take(subscribed).chunks(REMOVED_AT_ONCE) {
            let mut state = self.lock();
            for SubscribedLog { log, id, named } in logs {
                state.index(format).remove(log, *named);
                log.remove(*id, wake);
            }
            drop(state);
            if logs.len() == REMOVED_AT_ONCE {
                // Otherwise this thread would have the lock again before a waiting one has woken up.
                std::thread::yield_now();
            }
        }
    }

    /// Assigns serial numbers to a group of events, and finds the logs that they go to.
    pub(super) fn route<'a>(&self, events: &'a [Event]) -> Routed<'a> {
        let mut state = self.lock();
        let State { head, indexes, filters } = &mut *state;
        indexes.iter_mut().for_each(SubscriptionIndex::retire_idle);
        let (mut appends, mut undecided) = (Vec::new(), Vec::new());
        for event in events {
            let name = &match event {
                Event::TopicCreated { name, .. } | Event::TopicDeleted { name, .. } => Cow::Borrowed(name),
                Event::Published(message) => Cow::Borrowed(&message.topic),
                Event::Presence { topic, .. } => Cow::Owned(topic.presence()),
                // A user went online or offline. Like presence, this goes to an internal topic.
                Event::Status { user, .. } => Cow::Owned(TopicName::status_of(user)),
            };
            *head = StartPoint { serial: head.serial.next(), position: event.position() };
            let StartPoint { serial, position } = *head;
            if let Event::Published(message) = event
                && name.is_hub()
            {
                if !filters.is_empty()
                    && let Some(update) = Envelope::of(message)
                {
                    for (log, is_certain) in filters.matching(&update) {
                        if is_certain {
                            appends.push(Append { log: Arc::clone(log), serial, position, event });
                        } else {
                            undecided.push((Arc::clone(log), serial));
                        }
                    }
                }
                continue;
            }
            for index in &mut *indexes {
                let log = index.find(name).cloned();
                match event {
                    Event::TopicCreated { .. } => {
                        index.topic_created(name);
                        continue;
                    }
                    Event::Published(_) | Event::Presence { .. } | Event::Status { .. } => {}
                    Event::TopicDeleted { .. } => index.topic_deleted(name),
                }
                appends.extend(log.map(|log| Append { log, serial, position, event }));
            }
        }
        Routed { appends, undecided, retired: state.take_retired(), position: state.head.position }
    }

    /// Jumps to a position, after recovery or when a snapshot has replaced the state.
    pub(super) fn reset(&self, position: Position, wake: &mut Vec<Waker>) -> Reset {
        let mut state = self.lock();
        let State { head, indexes, filters } = &mut *state;
        *head = StartPoint { serial: head.serial.next(), position };
        let evicted = head.serial;
        let logs = indexes.iter().flat_map(SubscriptionIndex::logs).chain(filters.values()).cloned().collect();
        for ready_list in indexes.iter_mut().flat_map(SubscriptionIndex::reset) {
            ready_list.set_evicted(evicted);
            wake.push(Waker::from(Arc::clone(ready_list)));
        }
        Reset { evicted, logs, retired: state.take_retired() }
    }

    pub(super) fn logs(&self) -> Vec<Arc<TopicLog>> {
        let state = self.lock();
        state.indexes.iter().flat_map(SubscriptionIndex::logs).chain(state.filters.values()).cloned().collect()
    }

    pub(super) fn log_count(&self) -> usize {
        let state = self.lock();
        state.indexes.iter().map(|index| index.logs().len()).sum::<usize>() + state.filters.values().len()
    }

    pub(super) fn subscribers(&self, topic: &TopicName) -> usize {
        self.lock().indexes.iter().map(|index| index.subscribers(topic)).sum()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics under this lock")
    }
}

impl State {
    fn index(&mut self, format: Encoding) -> &mut SubscriptionIndex {
        self.indexes.get_mut(format as usize).expect("there is one for each encoding")
    }

    fn take_retired(&mut self) -> Vec<Arc<TopicLog>> {
        self.indexes.iter_mut().flat_map(SubscriptionIndex::take_retired).collect()
    }
}
