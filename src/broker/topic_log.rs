//! The shared in-memory log of one topic or pattern in one payload format. It holds *frames*: encoded SSE events.

use std::fmt;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;

use tokio::time::Instant;

use super::batch::{BatchSlice, FrameBytes, FrameInfo, Merged, Serial};
use super::flush_timer::Job;
use super::frame::Encoding;
use super::ready_list::ReadyList;
use super::ring::Ring;
use super::subscriber_set::{ReaderId, ReaderState, SubscriberSet};
use super::write_group::JoinableGroup;
use super::{BrokerOptions, BrokerShared};
use crate::domain::{Pattern, Position, Selection, TopicName, lookup_hash};

/// The shortest coalescing delay. Timers have a resolution of one millisecond.
const DELAY_MIN: Duration = Duration::from_millis(1);

/// The minimum number of frames that must arrive during a round for a coalescing delay to be worthwhile.
const DELAY_FRAMES_MIN: usize = 8;

/// The topic or pattern whose events a log holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Topic(TopicName),
    /// The log holds the events of all topics that match the pattern.
    Pattern(Pattern),
    /// A broader pattern that stands in for patterns for which the index has no room. Its log holds no events. Each
    /// matching event resets the log, so that its subscribers read from history.
    Substitute(Pattern),
}

impl Subject {
    /// The subjects of the logs that a selection reads. A topic name is omitted if one of the selection's patterns
    /// already matches it.
    pub(super) fn all_of(Selection { topics, patterns }: Selection) -> Vec<Self> {
        let named = topics.into_iter().filter(|name| !patterns.iter().any(|pattern| pattern.matches(name)));
        named.map(Self::Topic).chain(patterns.iter().cloned().map(Self::Pattern)).collect()
    }
}

/// The frames of a [`Subject`], and the subscriptions that read them.
///
/// A *round* begins when a flush seals the pending frames into immutable batches and wakes all waiting subscribers. It
/// ends when they are all ready for more, which means that they have written what they got. Frames that arrive in the
/// meantime stay pending. So batches grow with the load, and need no configured size. If no subscriber is writing, a
/// frame is flushed at once.
///
/// When rounds run back to back, writes are most of the work, and a batch is no larger than what is published in one
/// round. So a round in which much was published is followed by a coalescing delay, unless it took so long that
/// batches are large anyway.
///
/// Two things that look harmless would undo this. If a subscriber could seal the pending frames while others are writing,
/// it would get a batch of one, and so would the next (a convoy). And if a round had no bound, everyone would wait for one
/// stalled connection; so [`super::FlushTimer`] forces a flush after a timeout.
///
/// Lock order: the broker's map of topic logs, this log, then a subscription's ready list (its queue of logs with new
/// frames). Methods return wakers instead of waking.
pub(super) struct TopicLog {
    subject: Subject,
    format: Encoding,
    shared: Arc<BrokerShared>,
    state: Mutex<State>,
    /// The write group (one task that writes for several subscribers) that takes new members.
    joinable_group: JoinableGroup,
}

#[derive(Debug, Default)]
struct State {
    ring: Ring,
    /// Estimates how many topics a pattern's log holds. Each topic that has had a frame since the ring was last empty
    /// sets one bit, chosen by its hash.
    topic_bits: u64,
    readers: SubscriberSet,
    /// The number of the current round.
    round: u64,
    /// Whether a flush timeout is scheduled for this round.
    has_timer: bool,
    round_began: Option<Instant>,
    /// The coalescing delay, which is set while the round has ended and the next flush is waiting for more frames.
    delay: Option<Duration>,
    /// The position of the last message that closed a topic, if any.
    final_message: Option<Position>,
}

/// The result of polling a log.
#[derive(Debug)]
pub(super) enum Polled<T> {
    Ready(T),
    /// No new sealed frames.
    Pending,
    /// Unread frames have been evicted.
    Behind,
}

/// The result of registering a multi-topic subscription as a waiter on one of its logs.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ParkResult {
    /// The subscription has caught up. The next frame puts the log on its ready list.
    Idle,
    /// Frames are pending. The next flush wakes the subscription.
    AwaitingFlush,
    /// The subscription was not parked, and must poll the log again.
    HasData,
}

impl TopicLog {
    pub(super) fn new(subject: Subject, format: Encoding, shared: Arc<BrokerShared>) -> Self {
        Self { subject, format, shared, state: Mutex::default(), joinable_group: JoinableGroup::default() }
    }

    pub(super) fn subject(&self) -> &Subject {
        &self.subject
    }

    pub(super) fn format(&self) -> Encoding {
        self.format
    }

    /// Adds a frame to the pending ones. Serial numbers must rise over all logs, in the order of the calls: a
    /// subscription that sees a frame of one log relies on all logs with earlier frames being on its ready list.
    pub(super) fn append(self: &Arc<Self>, info: FrameInfo, topic: Option<&TopicName>, frame: FrameBytes<'_>) {
        let mut state = self.lock();
        if state.readers.is_empty() || info.serial <= state.ring.evicted() {
            return;
        }

        let topic = match &self.subject {
            Subject::Topic(name) => Some(name),
            Subject::Pattern(_) | Subject::Substitute(_) => {
                if let Some(name) = topic {
                    state.topic_bits |= 1 << (lookup_hash(name) % 64);
                }
                topic
            }
        };

        state.ring.push(info, topic, frame, self.shared.options.batch_bytes_max);
        state.readers.notify_idle(|ready_list, id| ready_list.push(Arc::clone(self), id));
    }

    /// Flushes the pending frames, unless they have to wait for the current round to end. The first time that a round
    /// defers a flush, this returns the round's number, and the caller must schedule [`Self::force_flush`] after
    /// [`BrokerOptions::round_max`].
    pub(super) fn flush(self: &Arc<Self>, wakers: &mut Vec<Waker>) -> Option<u64> {
        self.change(|state, shared| {
            if !state.ring.has_pending() {
                return None;
            }
            if state.ring.pending_bytes() >= shared.options.ring_bytes_max {
                state.force_flush(shared, wakers);
                return None;
            }
            if state.readers.has_waiting() && !state.readers.has_writing() && state.delay.is_none() {
                state.start_round(shared, wakers);
                return None;
            }

            // The flush is deferred even if no subscriber is waiting, since the next frames may as well join the batch.
            if state.has_timer {
                return None;
            }
            state.has_timer = true;
            Some(state.round)
        })
    }

    /// Ends a round, if it is still the current one.
    pub(super) fn force_flush(self: &Arc<Self>, round: u64, wakers: &mut Vec<Waker>) {
        self.change(|state, shared| {
            if state.round == round && state.ring.has_pending() {
                state.force_flush(shared, wakers);
            }
        });
    }

    pub(super) fn add_single_topic_reader(&self) -> ReaderId {
        self.lock().readers.add_single_topic_reader()
    }

    /// Adds a subscription that reads several logs. It polls this log once it has read its history.
    pub(super) fn add_multi_topic_reader(&self, ready_list: Arc<ReadyList>) -> ReaderId {
        self.lock().readers.add_multi_topic_reader(ready_list)
    }

    /// Records the position of a message that closes its topic. It must be called before that message is appended.
    pub(super) fn set_final_message(&self, position: Position) {
        self.lock().final_message = Some(position);
    }

    /// Whether a batch whose last frame is at `position` may include a message that closes its topic.
    pub(super) fn may_include_final_message(&self, position: Position) -> bool {
        self.lock().final_message >= Some(position)
    }

    pub(super) fn single_topic_reader_count(&self) -> usize {
        self.lock().readers.single_topic_reader_count()
    }

    pub(super) fn joinable_group(&self) -> &JoinableGroup {
        &self.joinable_group
    }

    /// Suspends a reader: until [`Self::resume`], the log neither wakes it nor keeps batches for it. Returns `false`,
    /// and does nothing, unless the reader is waiting for the next flush.
    pub(super) fn suspend(&self, id: ReaderId) -> bool {
        let readers = &mut self.lock().readers;
        let is_waiting = readers.is_waiting(id);
        if is_waiting {
            readers.set_state(id, ReaderState::Suspended);
        }
        is_waiting
    }

    pub(super) fn resume(&self, id: ReaderId) {
        self.lock().readers.set_state(id, ReaderState::CatchingUp);
    }

    pub(super) fn remove(self: &Arc<Self>, id: ReaderId, wakers: &mut Vec<Waker>) {
        self.change(|state, shared| state.remove(id, shared, wakers));
    }

    /// The next batch after `after`, for a single-log subscription. If there is none, registers `waker`.
    pub(super) fn take(
        self: &Arc<Self>,
        id: ReaderId,
        after: Serial,
        waker: &Waker,
        wakers: &mut Vec<Waker>,
    ) -> Polled<BatchSlice> {
        self.change(|state, shared| {
            let polled = state.poll(id, after, shared, wakers, |ring| ring.batch_after(after));
            if let Polled::Pending = polled {
                state.readers.set_state(id, ReaderState::Waiting);
                state.readers.set_waker(id, waker);
                state.clear_if_taken();
            }
            polled
        })
    }

    /// The serial number of the last sealed frame, if it is greater than `after`.
    pub(super) fn peek(&self, after: Serial) -> Polled<Serial> {
        let state = self.lock();
        if state.ring.evicted() > after {
            return Polled::Behind;
        }
        state.ring.sealed_after(after).map_or(Polled::Pending, Polled::Ready)
    }

    /// The serial number of the first frame after `after`, whether that frame is sealed or pending.
    pub(super) fn first_after(&self, after: Serial) -> Polled<Serial> {
        let state = self.lock();
        if state.ring.evicted() > after {
            return Polled::Behind;
        }
        state.ring.first_after(after).map_or(Polled::Pending, Polled::Ready)
    }

    /// The next sealed frames after the serial number `after`, up to the end of their batch.
    pub(super) fn batch_after(&self, after: Serial) -> Option<BatchSlice> {
        let state = self.lock();
        if state.ring.evicted() > after { None } else { state.ring.batch_after(after) }
    }

    /// Appends to `out` the sealed or pending frames after its last frame, up to and including `until`. Returns
    /// `Continue` with the serial number of this log's next frame. Returns `Break` if `out` is full, or if the log has
    /// evicted frames that `out` still needs.
    pub(super) fn copy(&self, until: Serial, bytes_max: usize, out: &mut Merged) -> ControlFlow<(), Option<Serial>> {
        let ring = &self.lock().ring;
        let after = out.serial();
        if ring.evicted() > after {
            return ControlFlow::Break(());
        }

        match ring.copy(until, bytes_max, out).or_else(|| ring.first_after(out.serial())) {
            Some(next) if next <= until && out.serial() == after => ControlFlow::Break(()),
            next => ControlFlow::Continue(next),
        }
    }

    /// Whether a frame was appended after `after`, even if it has been dropped.
    pub(super) fn has_after(&self, after: Serial) -> bool {
        self.lock().ring.appended() > after
    }

    /// Registers a subscription to several logs as a waiter on this log, unless there is something to read after the
    /// serial number `after`.
    pub(super) fn park(self: &Arc<Self>, id: ReaderId, after: Serial, wakers: &mut Vec<Waker>) -> ParkResult {
        self.change(|state, shared| {
            let Polled::Pending = state.poll(id, after, shared, wakers, |ring| ring.sealed_after(after)) else {
                return ParkResult::HasData;
            };

            let parked = if state.ring.appended() > after {
                state.readers.set_state(id, ReaderState::Waiting);
                ParkResult::AwaitingFlush
            } else {
                state.readers.set_state(id, ReaderState::Idle);
                ParkResult::Idle
            };
            state.clear_if_taken();
            parked
        })
    }

    /// Drops all frames. Subscriptions that have not taken everything up to `evicted` are behind.
    pub(super) fn reset(self: &Arc<Self>, evicted: Serial, wakers: &mut Vec<Waker>) {
        self.change(|state, _| {
            state.ring.reset(evicted);
            state.round += 1;
            state.has_timer = false;
            state.delay = None;

            state.readers.notify_idle(|ready_list, id| ready_list.push(Arc::clone(self), id));
            state.readers.wake_waiting(wakers);
        });
    }

    /// The serial number of the last sealed frame, if the log still holds any batch.
    pub(super) fn last_flushed_serial(&self) -> Option<Serial> {
        self.lock().ring.last_flushed_serial()
    }

    /// Drops all batches, whether they have been taken or not.
    pub(super) fn drop_batches(self: &Arc<Self>) {
        self.change(|state, _| state.ring.evict(0));
    }

    /// Runs `change` under the lock, and updates the broker's memory counter. Schedules a flush if `change` has started
    /// a coalescing delay.
    fn change<R>(self: &Arc<Self>, change: impl FnOnce(&mut State, &BrokerShared) -> R) -> R {
        let mut state = self.lock();
        let buffered_bytes = state.ring.buffered_bytes();
        let was_delayed = state.delay.is_some();

        let result = change(&mut state, &self.shared);
        self.shared.counters.update_buffered_bytes(buffered_bytes, state.ring.buffered_bytes());

        if !was_delayed
            && let Some(within) = state.delay
            && let Some(jobs) = self.shared.jobs.upgrade()
        {
            // Sending fails only if the `FlushTimer` was dropped.
            let _ = jobs.send(Job::FlushAfter { log: Arc::clone(self), round: state.round, within });
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics under this lock")
    }
}

impl fmt::Debug for TopicLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicLog").field("subject", &self.subject).field("format", &self.format).finish_non_exhaustive()
    }
}

impl State {
    /// Calls `read` for a subscription that has read up to `after`. If this subscription was the last one that was
    /// still writing, the round may end.
    fn poll<T>(
        &mut self,
        id: ReaderId,
        after: Serial,
        shared: &BrokerShared,
        wakers: &mut Vec<Waker>,
        read: impl Fn(&Ring) -> Option<T>,
    ) -> Polled<T> {
        if self.ring.evicted() > after {
            self.readers.set_state(id, ReaderState::CatchingUp);
            self.end_round_if_over(shared, wakers);
            return Polled::Behind;
        }
        if let Some(found) = read(&self.ring) {
            return Polled::Ready(found);
        }

        if !self.readers.is_waiting(id) {
            self.readers.set_state(id, ReaderState::CatchingUp);
            if self.end_round_if_over(shared, wakers) {
                // The other readers have been woken for the new round. This reader is already running, and joins the
                // round directly.
                self.readers.set_state(id, ReaderState::Writing);
                return read(&self.ring).map_or(Polled::Pending, Polled::Ready);
            }
        }
        Polled::Pending
    }

    /// Seals the pending frames and wakes all waiting subscribers.
    fn start_round(&mut self, shared: &BrokerShared, wakers: &mut Vec<Waker>) {
        let sealed = self.ring.seal(self.keep_bytes_max(shared));
        shared.counters.flushed(sealed.batches, sealed.frames);

        self.round += 1;
        self.has_timer = false;
        self.round_began = Some(Instant::now());
        self.delay = None;

        self.readers.wake_waiting(wakers);
        self.clear_if_taken();
    }

    /// The number of bytes that the ring keeps for subscribers that are catching up.
    ///
    /// The log of a pattern keeps about as much as separate logs for its topics would, but beyond one log's share, no
    /// more than is free in the first half of the budget. The logs of stalled subscribers therefore converge to similar
    /// sizes, and leave room for other logs.
    fn keep_bytes_max(&self, shared: &BrokerShared) -> usize {
        let BrokerOptions { ring_bytes_max, budget_bytes_max, .. } = shared.options;
        if shared.is_over_budget() {
            return 0;
        }

        let for_topics = ring_bytes_max.saturating_mul(self.topic_bits.count_ones() as usize);
        let free = (budget_bytes_max / 2).saturating_sub(shared.counters.buffered_bytes());
        for_topics.min(free).max(ring_bytes_max)
    }

    /// How long to wait for more frames after the round that just ended, if that is worthwhile.
    fn delay_after_round(&self, options: &BrokerOptions) -> Option<Duration> {
        let BrokerOptions { rest_per_round: delay_factor, round_max: flush_timeout, .. } = *options;
        let delay = self.round_began?.elapsed() * delay_factor;
        let is_worthwhile =
            self.ring.pending_frames() >= DELAY_FRAMES_MIN && (DELAY_MIN..=flush_timeout).contains(&delay);
        is_worthwhile.then_some(delay)
    }

    /// Starts the next round although some subscribers are still writing.
    fn force_flush(&mut self, shared: &BrokerShared, wakers: &mut Vec<Waker>) {
        if self.readers.has_writing() {
            shared.counters.forced_flush();
        }
        self.readers.stop_waiting_for_writers();
        self.start_round(shared, wakers);
    }

    /// Starts the next round, or the delay before it, if no subscriber is writing and frames are pending. Returns whether a
    /// round has started.
    fn end_round_if_over(&mut self, shared: &BrokerShared, wakers: &mut Vec<Waker>) -> bool {
        if !self.ring.has_pending() || self.readers.has_writing() || self.delay.is_some() {
            return false;
        }

        self.delay = self.delay_after_round(&shared.options);
        if self.delay.is_none() {
            self.start_round(shared, wakers);
        }
        self.delay.is_none()
    }

    fn remove(&mut self, id: ReaderId, shared: &BrokerShared, wakers: &mut Vec<Waker>) {
        self.readers.remove(id);
        if self.readers.is_empty() {
            self.ring.reset(self.ring.appended());
            return;
        }

        if self.readers.has_waiting() {
            self.end_round_if_over(shared, wakers);
        }
        self.clear_if_taken();
    }

    /// Frees the sealed batches if every reader has taken them.
    fn clear_if_taken(&mut self) {
        if self.readers.has_taken_all() {
            self.ring.clear();
            if !self.ring.has_pending() {
                self.topic_bits = 0;
            }
        }
    }
}
