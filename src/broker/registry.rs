//! Routes events to the in-memory topic logs, and orders them relative to new subscriptions.

#![expect(
    clippy::disallowed_types,
    reason = "poisoning: after a panic, a half-updated index would make subscribers miss events silently"
)]

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;

use super::BrokerShared;
use super::batch::{SHARED_FRAME_BYTES_MIN, Serial};
use super::feed::Feed;
use super::frame::Encoding;
use super::ready_list::{ReadyList, SubscribedLog};
use super::subscriber_set::SubscriberId;
use super::subscription_index::SubscriptionIndex;
use super::topic_log::{LogSelector, TopicLog};
use crate::domain::{Position, TopicName};
use crate::mercure::{Envelope, FilterIndex, StreamFilter};
use crate::state::Event;

/// The number of pattern shapes (wildcard layouts) that are always matched against events, regardless of the memory
/// budget. It is enough for all patterns of up to five name levels.
const PATTERN_SHAPES_MIN: usize = 128;

/// The approximate memory that a buffered event takes in addition to the size of its message.
const EVENT_OVERHEAD_BYTES: usize = 128;

/// Assigns serial numbers to events, and adds and removes subscriptions, under one lock. So each event comes either
/// before or after a subscription. Encoded events are appended later, without the lock; a subscription skips those with
/// earlier serial numbers than its own. The lock is the outermost one.
#[derive(Debug)]
pub(super) struct Registry {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// The serial number and position of the last routed event.
    last_routed: StartPoint,
    /// The subscribed names and patterns, with one index for each feed in the order of [`Feed::all`].
    indexes: Vec<SubscriptionIndex>,
    filters: FilterIndex<Arc<TopicLog>>,
}

/// The point in the order of events after which a subscription's deliveries begin.
#[derive(Clone, Copy, Debug)]
pub(super) struct StartPoint {
    pub(super) serial: Serial,
    pub(super) position: Position,
}

/// An event, and the in-memory topic log to which it must be appended.
#[derive(Debug)]
pub(super) struct PendingAppend<'a> {
    pub(super) log: Arc<TopicLog>,
    pub(super) serial: Serial,
    pub(super) position: Position,
    pub(super) event: &'a Event,
}

/// The in-memory topic logs that a group of events affects.
#[derive(Debug)]
pub(super) struct RoutedEvents<'a> {
    /// The appends to perform, ordered by serial number.
    pub(super) appends: Vec<PendingAppend<'a>>,
    /// The logs whose filters or patterns were too costly to match, each with the serial number of the event that it
    /// may miss. These logs are reset, so that their subscribers read from history instead.
    pub(super) logs_to_reset: Vec<(Arc<TopicLog>, Serial)>,
    /// The position of the last event.
    pub(super) position: Position,
}

impl Registry {
    pub(super) fn new(shared: &Arc<BrokerShared>) -> Self {
        let indexes = Feed::all().map(|feed| SubscriptionIndex::new(feed, Arc::clone(shared))).collect();
        let last_routed = StartPoint { serial: Serial::default(), position: Position::ZERO };
        Self { state: Mutex::new(State { last_routed, indexes, filters: FilterIndex::default() }) }
    }

    /// The serial number and position of the last routed event, after which a new subscription would start.
    pub(super) fn last_routed(&self) -> StartPoint {
        self.lock().last_routed
    }

    /// Adds a subscription to one name or pattern.
    pub(super) fn add_single_log_subscriber(
        &self,
        selector: &LogSelector,
        feed: Feed,
    ) -> (StartPoint, Arc<TopicLog>, SubscriberId) {
        let mut state = self.lock();
        let index = state.index(feed);
        let log = index.add(&index.broaden_if_index_full(selector), None);
        let id = log.add_single_log_subscriber();
        (state.last_routed, log, id)
    }

    /// Adds a subscription to the Mercure hub. Streams with equal filters share one in-memory log of events.
    pub(super) fn add_filtered_subscriber(
        &self,
        filter: StreamFilter,
        shared: &Arc<BrokerShared>,
    ) -> (StartPoint, Arc<StreamFilter>, Arc<TopicLog>, SubscriberId) {
        let State { last_routed, filters, .. } = &mut *self.lock();
        let new_log = || {
            Arc::new(TopicLog::new(LogSelector::Topic(TopicName::hub()), Encoding::Value.into(), Arc::clone(shared)))
        };
        let (filter, log) = filters.acquire(filter, new_log);
        (*last_routed, filter, Arc::clone(log), log.add_single_log_subscriber())
    }

    /// Adds a subscription to several names and patterns. `ready_list` is its queue of logs with new events.
    pub(super) fn add_multi_log_subscriber(
        &self,
        selectors: &[LogSelector],
        feed: Feed,
        ready_list: &Arc<ReadyList>,
    ) -> (StartPoint, Box<[SubscribedLog]>) {
        let mut state = self.lock();
        let index = state.index(feed);

        let mut seen = BTreeSet::new();
        let mut subscribed = Vec::with_capacity(selectors.len());
        for selector in selectors {
            let selector = index.broaden_if_index_full(selector);
            // A full index replaces patterns with broader ones, so several patterns may resolve to the same topic log.
            // The subscription must read that log only once.
            if seen.insert(selector.clone()) {
                let log = index.add(&selector, Some(ready_list));
                let id = log.add_multi_log_subscriber(Arc::clone(ready_list));
                subscribed.push((log, id));
            }
        }

        (state.last_routed, subscribed.into_boxed_slice())
    }

    pub(super) fn remove_single_log_subscriber(
        &self,
        log: &Arc<TopicLog>,
        id: SubscriberId,
        filter: Option<&StreamFilter>,
        wakers: &mut Vec<Waker>,
    ) {
        let mut state = self.lock();
        match filter {
            Some(filter) => state.filters.release(filter),
            None => state.index(log.feed()).remove(log.selector(), None),
        }
        log.remove(id, wakers);
    }

    pub(super) fn remove_multi_log_subscriber(
        &self,
        subscribed: &[SubscribedLog],
        ready_list: &ReadyList,
        wakers: &mut Vec<Waker>,
    ) {
        let mut state = self.lock();
        for (log, id) in subscribed {
            state.index(log.feed()).remove(log.selector(), Some(ready_list));
            log.remove(*id, wakers);
        }
    }

    /// Assigns serial numbers to a group of events, and finds the logs that they go to.
    pub(super) fn route<'a>(&self, events: &'a [Event], budget_bytes: usize) -> RoutedEvents<'a> {
        let shapes_max = pattern_shapes_within_budget(events, budget_bytes);
        let mut state = self.lock();
        let State { last_routed, indexes, filters } = &mut *state;

        let mut appends = Vec::new();
        let mut logs_to_reset = Vec::new();
        for event in events {
            *last_routed = StartPoint { serial: last_routed.serial.next(), position: event.position() };
            let StartPoint { serial, position } = *last_routed;

            let name = &match event {
                Event::TopicCreated { .. } => continue,
                Event::TopicDeleted { name, .. } | Event::TopicEmptied { name, .. } => Cow::Borrowed(name),
                Event::Published(message) => Cow::Borrowed(&message.topic),
                Event::Presence { topic, .. } => Cow::Owned(topic.presence()),
                // A user went online or offline. Like presence, this goes to an internal topic.
                Event::Status { user, .. } => Cow::Owned(TopicName::status_of(user)),
            };

            // Mercure updates are routed by stream filter instead of by topic name.
            if let Event::Published(message) = event
                && name.is_hub()
            {
                if !filters.is_empty()
                    && let Some(update) = Envelope::of(message)
                {
                    for (log, is_certain) in filters.matching(&update) {
                        if is_certain {
                            appends.push(PendingAppend { log: Arc::clone(log), serial, position, event });
                        } else {
                            logs_to_reset.push((Arc::clone(log), serial));
                        }
                    }
                }
                continue;
            }

            for index in indexes.iter().filter(|index| !index.is_empty() && index.feed().includes(event)) {
                let logs = index.find(name, shapes_max);
                appends.extend(logs.map(|log| PendingAppend { log: Arc::clone(log), serial, position, event }));
                logs_to_reset.extend(index.matching_fallback_logs(name).map(|log| (Arc::clone(log), serial)));
            }
        }

        // To bound the cost, only `shapes_max` wildcard layouts were matched above. The other patterns may have missed
        // events, so their logs are reset, which makes their subscribers read from history.
        for index in indexes.iter().filter(|index| !index.is_empty()) {
            let topics = events.iter().filter(|event| index.feed().includes(event)).filter_map(topic_of);
            let skipped_pattern_logs = index.skipped_pattern_logs(topics, shapes_max);
            logs_to_reset.extend(skipped_pattern_logs.map(|log| (Arc::clone(log), last_routed.serial)));
        }

        RoutedEvents { appends, logs_to_reset, position: last_routed.position }
    }

    /// Jumps to a position, after recovery or when a snapshot has replaced the state. Returns the serial number up to
    /// which all frames count as evicted, and the logs that the caller must reset to that number.
    pub(super) fn reset(&self, position: Position) -> (Serial, Vec<Arc<TopicLog>>) {
        let mut state = self.lock();
        state.last_routed = StartPoint { serial: state.last_routed.serial.next(), position };
        (state.last_routed.serial, state.logs())
    }

    pub(super) fn logs(&self) -> Vec<Arc<TopicLog>> {
        self.lock().logs()
    }

    pub(super) fn log_count(&self) -> usize {
        let state = self.lock();
        state.indexes.iter().map(SubscriptionIndex::log_count).sum::<usize>() + state.filters.values().len()
    }

    pub(super) fn subscribers(&self, topic: &TopicName) -> usize {
        self.lock().indexes.iter().map(|index| index.subscribers(topic)).sum()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics under this lock")
    }
}

impl State {
    fn index(&mut self, feed: Feed) -> &mut SubscriptionIndex {
        self.indexes.get_mut(feed.number()).expect("there is one for each feed")
    }

    fn logs(&self) -> Vec<Arc<TopicLog>> {
        self.indexes.iter().flat_map(SubscriptionIndex::logs).chain(self.filters.values()).cloned().collect()
    }
}

/// The topic of an event, or `None` if the event is of a kind that pattern subscriptions don't receive.
pub(super) fn topic_of(event: &Event) -> Option<&TopicName> {
    match event {
        Event::Published(message) => Some(&message.topic),
        Event::TopicDeleted { name, .. } | Event::TopicEmptied { name, .. } => Some(name),
        Event::TopicCreated { .. } | Event::Presence { .. } | Event::Status { .. } => None,
    }
}

/// The number of pattern shapes (wildcard layouts) for which copies of `events` fit into the memory budget, but at
/// least [`PATTERN_SHAPES_MIN`]. A limit is needed because each shape costs a lookup and perhaps a copy per event, and
/// subscribers control how many shapes there are.
fn pattern_shapes_within_budget(events: &[Event], budget_bytes: usize) -> usize {
    let bytes = |event: &Event| if let Event::Published(message) = event { message.size_bytes() } else { 0 };
    let group_bytes: usize =
        events.iter().map(|event| EVENT_OVERHEAD_BYTES + bytes(event).min(SHARED_FRAME_BYTES_MIN)).sum();
    (budget_bytes / group_bytes.max(1)).max(PATTERN_SHAPES_MIN)
}
