//! The shared in-memory log of one topic or pattern for one feed. It holds *frames*: encoded SSE events.

#![expect(
    clippy::disallowed_types,
    reason = "poisoning: after a panic, a half-updated ring would make subscribers miss events silently"
)]

use std::fmt;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use super::batch::{BatchSlice, FrameBytes, FrameInfo, MergedFrames, Serial};
use super::feed::Feed;
use super::flush_timer::FlushTimerJob;
use super::ready_list::ReadyList;
use super::ring::Ring;
use super::subscriber_set::{SubscriberId, SubscriberSet, SubscriberState};
use super::write_group::JoinableGroup;
use super::{BrokerOptions, BrokerShared};
use crate::domain::{Pattern, Position, Selection, TopicName, lookup_hash};

/// The shortest time for which a flush is delayed to collect a larger batch. Timers have a resolution of one
/// millisecond.
const COALESCING_DELAY_MIN: Duration = Duration::from_millis(1);

/// The number of events that must have arrived since the last flush for the next flush to be delayed. With fewer,
/// waiting for a larger batch isn't worthwhile.
const COALESCING_FRAMES_MIN: usize = 8;

/// The topic or pattern whose events a log holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LogSelector {
    Topic(TopicName),
    /// The log holds the events of all topics that match the pattern.
    Pattern(Pattern),
    /// A broader pattern that stands in for patterns for which the index has no room. Its log holds no events. Each
    /// matching event resets the log, so that its subscribers read from history.
    FallbackPattern(Pattern),
}

impl LogSelector {
    /// The selectors of the logs that a selection reads. A topic name is omitted if one of the selection's patterns
    /// already matches it.
    pub(super) fn from_selection(Selection { topics, patterns }: Selection) -> Vec<Self> {
        let named = topics.into_iter().filter(|name| !patterns.iter().any(|pattern| pattern.matches(name)));
        named.map(Self::Topic).chain(patterns.iter().cloned().map(Self::Pattern)).collect()
    }
}

/// The frames of a [`LogSelector`], and the subscriptions that read them.
///
/// A *cycle* begins when a flush turns the pending frames into immutable batches and wakes all waiting subscribers. It
/// ends when they are all ready for more, which means that they have written what they got. Frames that arrive in the
/// meantime stay pending. So batches grow with the load, and need no configured size. If no subscriber is writing, a
/// frame is flushed at once.
///
/// When cycles run back to back, writes are most of the work, and a batch is no larger than what is published in one
/// cycle. So a cycle in which much was published is followed by a coalescing delay, unless it took so long that
/// batches are large anyway.
///
/// Two things that look harmless would undo this. If a subscriber could flush the pending frames while others are
/// writing, it would get a batch of one, and so would the next (a convoy). And if a cycle had no bound, everyone would
/// wait for one stalled connection; so [`super::FlushTimer`] forces a flush after a timeout.
///
/// Lock order: the broker's map of topic logs, this log, then a subscription's ready list (its queue of logs with new
/// frames). Methods return wakers instead of waking.
pub(super) struct TopicLog {
    selector: LogSelector,
    feed: Feed,
    shared: Arc<BrokerShared>,
    state: Mutex<State>,
    /// The write group (one task that writes for several subscribers) that further subscribers can join.
    joinable_group: JoinableGroup,
}

#[derive(Debug, Default)]
struct State {
    ring: Ring,
    /// Estimates how many topics a pattern's log holds. Each topic that has had a frame since the ring was last empty
    /// sets one bit, chosen by its hash.
    topic_hash_bitmap: u64,
    subscribers: SubscriberSet,
    /// The number of the current cycle (the interval between two flushes). Timers carry it, so that a stale timer can
    /// be ignored.
    flush_cycle: u64,
    /// Whether a timer is scheduled that flushes the pending events if the subscribers take too long.
    has_flush_timer: bool,
    last_flush_at: Option<Instant>,
    /// How long the next flush is being delayed to collect a larger batch, or `None` if it isn't being delayed.
    coalescing_delay: Option<Duration>,
    /// The position of the last message that ended a topic, if any.
    final_message_position: Option<Position>,
}

/// The result of polling a log.
#[derive(Debug)]
pub(super) enum LogPollResult<T> {
    Ready(T),
    /// No new events are available to the subscriber yet.
    Pending,
    /// Unread frames have been evicted.
    Behind,
}

/// The result of registering a subscription to several logs as a waiter on one of them.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParkResult {
    /// The subscription has caught up. At the next event, the log adds itself to the subscription's queue of logs to
    /// poll.
    Idle,
    /// The log has new events that it hasn't flushed yet. It wakes the subscription when it flushes them.
    AwaitingFlush,
    /// The subscription was not parked, and must poll the log again.
    HasData,
}

impl TopicLog {
    pub(super) fn new(selector: LogSelector, feed: Feed, shared: Arc<BrokerShared>) -> Self {
        Self { selector, feed, shared, state: Mutex::default(), joinable_group: JoinableGroup::default() }
    }

    pub(super) fn selector(&self) -> &LogSelector {
        &self.selector
    }

    pub(super) fn feed(&self) -> Feed {
        self.feed
    }

    /// Buffers an encoded event until the next flush. Calls must come in the order of the serial numbers, across all
    /// topic logs: a subscription that merges several logs assumes that it was notified of all earlier events.
    pub(super) fn append(self: &Arc<Self>, info: FrameInfo, topic: Option<&TopicName>, frame: FrameBytes<'_>) {
        let mut state = self.lock();
        if state.subscribers.is_empty() || info.serial <= state.ring.last_evicted_serial() {
            return;
        }

        let topic = match &self.selector {
            LogSelector::Topic(name) => Some(name),
            LogSelector::Pattern(_) | LogSelector::FallbackPattern(_) => {
                if let Some(name) = topic {
                    state.topic_hash_bitmap |= 1 << (lookup_hash(name) % 64);
                }
                topic
            }
        };

        state.ring.push(info, topic, frame, self.shared.options.batch_bytes_max);
        state.subscribers.notify_idle(|ready_list, id| ready_list.push(Arc::clone(self), id));
    }

    /// Flushes the pending events to the subscribers, or defers that until they are ready for more. The first deferral
    /// since the last flush returns the current cycle's number. The caller must then schedule [`Self::force_flush`]
    /// with it after [`BrokerOptions::flush_timeout`].
    pub(super) fn flush(self: &Arc<Self>, wakers: &mut Vec<Waker>) -> Option<u64> {
        self.update_state(|state, shared| {
            if !state.ring.has_pending() {
                return None;
            }
            if state.ring.pending_bytes() >= shared.options.ring_bytes_max {
                state.force_flush(shared, wakers);
                return None;
            }
            if state.subscribers.has_waiting() && !state.subscribers.has_writing() && state.coalescing_delay.is_none() {
                state.flush_and_wake_subscribers(shared, wakers);
                return None;
            }

            // The subscribers are still busy, or the log is collecting a larger batch, so the events stay pending. One
            // timer is enough to bound their wait.
            if state.has_flush_timer {
                return None;
            }
            state.has_flush_timer = true;
            Some(state.flush_cycle)
        })
    }

    /// Flushes the pending events without waiting for slow subscribers. It does nothing if `flush_cycle` is stale,
    /// which means that the log was flushed or reset after the timer was set.
    pub(super) fn force_flush(self: &Arc<Self>, flush_cycle: u64, wakers: &mut Vec<Waker>) {
        self.update_state(|state, shared| {
            if state.flush_cycle == flush_cycle && state.ring.has_pending() {
                state.force_flush(shared, wakers);
            }
        });
    }

    pub(super) fn add_single_log_subscriber(&self) -> SubscriberId {
        self.lock().subscribers.add_single_log_subscriber()
    }

    /// Adds a subscription that reads several logs. It polls this log once it has read its history.
    pub(super) fn add_multi_log_subscriber(&self, ready_list: Arc<ReadyList>) -> SubscriberId {
        self.lock().subscribers.add_multi_log_subscriber(ready_list)
    }

    /// Records the position of a message that ends its topic. It must be called before that message is appended.
    pub(super) fn set_final_message(&self, position: Position) {
        self.lock().final_message_position = Some(position);
    }

    /// Whether a batch whose last frame is at `position` may include a message that ends its topic.
    pub(super) fn may_include_final_message(&self, position: Position) -> bool {
        self.lock().final_message_position >= Some(position)
    }

    pub(super) fn single_log_subscriber_count(&self) -> usize {
        self.lock().subscribers.single_log_subscriber_count()
    }

    pub(super) fn joinable_group(&self) -> &JoinableGroup {
        &self.joinable_group
    }

    /// Suspends a subscriber: until [`Self::resume`], the log neither wakes it nor keeps batches for it. Returns
    /// `false`, and does nothing, unless the subscriber is waiting for the next flush.
    pub(super) fn suspend(&self, id: SubscriberId) -> bool {
        let subscribers = &mut self.lock().subscribers;
        let is_waiting = subscribers.is_waiting(id);
        if is_waiting {
            subscribers.set_state(id, SubscriberState::Suspended);
        }
        is_waiting
    }

    pub(super) fn resume(&self, id: SubscriberId) {
        self.lock().subscribers.set_state(id, SubscriberState::CatchingUp);
    }

    pub(super) fn remove(self: &Arc<Self>, id: SubscriberId, wakers: &mut Vec<Waker>) {
        self.update_state(|state, shared| state.remove(id, shared, wakers));
    }

    /// Returns the next batch after the serial number `after`, for a subscription that reads only this log. If there is
    /// none, registers `waker`.
    pub(super) fn poll_frames(
        self: &Arc<Self>,
        id: SubscriberId,
        after: Serial,
        waker: &Waker,
        wakers: &mut Vec<Waker>,
    ) -> LogPollResult<BatchSlice> {
        self.update_state(|state, shared| {
            let polled = state.poll(id, after, shared, wakers, |ring| ring.batch_after(after));
            if let LogPollResult::Pending = polled {
                state.subscribers.set_state(id, SubscriberState::Waiting);
                state.subscribers.set_waker(id, waker);
                state.free_batches_if_all_read();
            }
            polled
        })
    }

    /// The serial number of the last frame that was flushed to subscribers, if it is greater than `after`.
    pub(super) fn last_flushed_serial_after(&self, after: Serial) -> LogPollResult<Serial> {
        let state = self.lock();
        if state.ring.last_evicted_serial() > after {
            return LogPollResult::Behind;
        }
        state.ring.last_flushed_serial_after(after).map_or(LogPollResult::Pending, LogPollResult::Ready)
    }

    /// The serial number of the first frame after `after`, whether that frame is flushed or pending.
    pub(super) fn first_serial_after(&self, after: Serial) -> LogPollResult<Serial> {
        let state = self.lock();
        if state.ring.last_evicted_serial() > after {
            return LogPollResult::Behind;
        }
        state.ring.first_serial_after(after).map_or(LogPollResult::Pending, LogPollResult::Ready)
    }

    /// The next flushed frames after the serial number `after`, up to the end of their batch.
    pub(super) fn batch_after(&self, after: Serial) -> Option<BatchSlice> {
        let state = self.lock();
        if state.ring.last_evicted_serial() > after { None } else { state.ring.batch_after(after) }
    }

    /// Copies this log's frames into `out`, which merges several logs for one subscriber. It copies flushed and pending
    /// frames, from where `out` ends up to and including the serial number `until`.
    ///
    /// Returns `Continue` with the serial number of this log's next frame, if any. Returns `Break` if the merge must
    /// stop, because no frame fitted into `out`, or because the log has evicted frames that `out` still needs.
    pub(super) fn copy_frames(
        &self,
        until: Serial,
        bytes_max: usize,
        out: &mut MergedFrames,
    ) -> ControlFlow<(), Option<Serial>> {
        let ring = &self.lock().ring;
        let after = out.serial();
        if ring.last_evicted_serial() > after {
            return ControlFlow::Break(());
        }

        match ring.copy_frames(until, bytes_max, out).or_else(|| ring.first_serial_after(out.serial())) {
            Some(next) if next <= until && out.serial() == after => ControlFlow::Break(()),
            next => ControlFlow::Continue(next),
        }
    }

    /// Whether a frame was appended after the serial number `after`, even if it has been dropped.
    pub(super) fn has_frame_after(&self, after: Serial) -> bool {
        self.lock().ring.last_appended_serial() > after
    }

    /// Registers a subscription to several logs as a waiter on this log, unless there is something to read after the
    /// serial number `after`.
    pub(super) fn park(self: &Arc<Self>, id: SubscriberId, after: Serial, wakers: &mut Vec<Waker>) -> ParkResult {
        self.update_state(|state, shared| {
            let LogPollResult::Pending =
                state.poll(id, after, shared, wakers, |ring| ring.last_flushed_serial_after(after))
            else {
                return ParkResult::HasData;
            };

            let parked = if state.ring.last_appended_serial() > after {
                state.subscribers.set_state(id, SubscriberState::Waiting);
                ParkResult::AwaitingFlush
            } else {
                state.subscribers.set_state(id, SubscriberState::Idle);
                ParkResult::Idle
            };
            state.free_batches_if_all_read();
            parked
        })
    }

    /// Drops all frames. Subscriptions that haven't read up to the serial number `last_evicted_serial` must catch up
    /// from history.
    pub(super) fn reset(self: &Arc<Self>, last_evicted_serial: Serial, wakers: &mut Vec<Waker>) {
        self.update_state(|state, _| {
            state.ring.reset(last_evicted_serial);
            state.flush_cycle += 1;
            state.has_flush_timer = false;
            state.coalescing_delay = None;

            state.subscribers.notify_idle(|ready_list, id| ready_list.push(Arc::clone(self), id));
            state.subscribers.wake_waiting(wakers);
        });
    }

    /// The serial number of the last flushed frame, if the log still holds any batch.
    pub(super) fn last_flushed_serial(&self) -> Option<Serial> {
        self.lock().ring.last_flushed_serial()
    }

    /// Frees memory by dropping all flushed batches. Subscribers that haven't read them must catch up from history.
    pub(super) fn drop_batches(self: &Arc<Self>) {
        self.update_state(|state, _| state.ring.evict(0));
    }

    /// Runs `update` under the lock, and updates the broker's memory counter. Schedules a flush if `update` has started
    /// a delay to collect a larger batch.
    fn update_state<R>(self: &Arc<Self>, update: impl FnOnce(&mut State, &BrokerShared) -> R) -> R {
        let mut state = self.lock();
        let buffered_bytes = state.ring.buffered_bytes();
        let was_delayed = state.coalescing_delay.is_some();

        let result = update(&mut state, &self.shared);
        self.shared.counters.update_buffered_bytes(buffered_bytes, state.ring.buffered_bytes());

        if !was_delayed
            && let Some(delay) = state.coalescing_delay
            && let Some(jobs) = self.shared.jobs.upgrade()
        {
            // Sending fails only if the `FlushTimer` was dropped.
            let _ =
                jobs.send(FlushTimerJob::FlushAfter { log: Arc::clone(self), flush_cycle: state.flush_cycle, delay });
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics under this lock")
    }
}

impl fmt::Debug for TopicLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicLog").field("subject", &self.selector).field("feed", &self.feed).finish_non_exhaustive()
    }
}

impl State {
    /// Calls `read` for a subscription that has read up to the serial number `after`. If the next flush was waiting
    /// only for this subscription, the call may trigger that flush.
    fn poll<T>(
        &mut self,
        id: SubscriberId,
        after: Serial,
        shared: &BrokerShared,
        wakers: &mut Vec<Waker>,
        read: impl Fn(&Ring) -> Option<T>,
    ) -> LogPollResult<T> {
        if self.ring.last_evicted_serial() > after {
            self.subscribers.set_state(id, SubscriberState::CatchingUp);
            self.flush_if_subscribers_ready(shared, wakers);
            return LogPollResult::Behind;
        }
        if let Some(found) = read(&self.ring) {
            return LogPollResult::Ready(found);
        }

        if !self.subscribers.is_waiting(id) {
            self.subscribers.set_state(id, SubscriberState::CatchingUp);
            if self.flush_if_subscribers_ready(shared, wakers) {
                // This poll has triggered a flush, which woke the waiting subscribers. This subscriber is already
                // running, so it takes the new batch directly.
                self.subscribers.set_state(id, SubscriberState::Writing);
                return read(&self.ring).map_or(LogPollResult::Pending, LogPollResult::Ready);
            }
        }
        LogPollResult::Pending
    }

    /// Turns the pending events into immutable batches, and wakes all waiting subscribers to write them.
    fn flush_and_wake_subscribers(&mut self, shared: &BrokerShared, wakers: &mut Vec<Waker>) {
        let flushed = self.ring.flush(self.retained_bytes_max(shared));
        shared.counters.count_flush(flushed.batches, flushed.frames);

        self.flush_cycle += 1;
        self.has_flush_timer = false;
        self.last_flush_at = Some(Instant::now());
        self.coalescing_delay = None;

        self.subscribers.wake_waiting(wakers);
        self.free_batches_if_all_read();
    }

    /// The number of bytes that the log keeps for subscribers that are catching up.
    ///
    /// A pattern's log may keep `ring_bytes_max` for each of its topics. Beyond a single topic's allowance, it is
    /// limited to what is free in the first half of the broker's memory budget, so that stalled subscribers leave room
    /// for other logs.
    fn retained_bytes_max(&self, shared: &BrokerShared) -> usize {
        let BrokerOptions { ring_bytes_max, budget_bytes_max, .. } = shared.options;
        if shared.is_over_budget() {
            return 0;
        }

        let for_topics = ring_bytes_max.saturating_mul(self.topic_hash_bitmap.count_ones() as usize);
        let free = (budget_bytes_max / 2).saturating_sub(shared.counters.buffered_bytes());
        for_topics.min(free).max(ring_bytes_max)
    }

    /// How long to delay the next flush to collect a larger batch, or `None` if a delay isn't worthwhile.
    fn next_coalescing_delay(&self, options: &BrokerOptions) -> Option<Duration> {
        let BrokerOptions { delay_factor, flush_timeout, .. } = *options;
        let coalescing_delay = self.last_flush_at?.elapsed() * delay_factor;
        let is_worthwhile = self.ring.pending_frames() >= COALESCING_FRAMES_MIN
            && (COALESCING_DELAY_MIN..=flush_timeout).contains(&coalescing_delay);
        is_worthwhile.then_some(coalescing_delay)
    }

    /// Flushes the pending events without waiting for the subscribers that are still writing the last batch.
    fn force_flush(&mut self, shared: &BrokerShared, wakers: &mut Vec<Waker>) {
        if self.subscribers.has_writing() {
            shared.counters.count_forced_flush();
        }
        self.subscribers.stop_waiting_for_writing_subscribers();
        self.flush_and_wake_subscribers(shared, wakers);
    }

    /// Flushes the pending events if no subscriber is still writing the last batch, or starts a delay to collect more
    /// events. Returns whether it has flushed.
    fn flush_if_subscribers_ready(&mut self, shared: &BrokerShared, wakers: &mut Vec<Waker>) -> bool {
        if !self.ring.has_pending() || self.subscribers.has_writing() || self.coalescing_delay.is_some() {
            return false;
        }

        self.coalescing_delay = self.next_coalescing_delay(&shared.options);
        if self.coalescing_delay.is_none() {
            self.flush_and_wake_subscribers(shared, wakers);
        }
        self.coalescing_delay.is_none()
    }

    fn remove(&mut self, id: SubscriberId, shared: &BrokerShared, wakers: &mut Vec<Waker>) {
        self.subscribers.remove(id);
        if self.subscribers.is_empty() {
            self.ring.reset(self.ring.last_appended_serial());
            return;
        }

        if self.subscribers.has_waiting() {
            self.flush_if_subscribers_ready(shared, wakers);
        }
        self.free_batches_if_all_read();
    }

    /// Frees the flushed batches if every subscriber has taken them.
    fn free_batches_if_all_read(&mut self) {
        if self.subscribers.have_all_caught_up() {
            self.ring.clear();
            if !self.ring.has_pending() {
                self.topic_hash_bitmap = 0;
            }
        }
    }
}
