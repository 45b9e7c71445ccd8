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

/// Timers count whole milliseconds, so there is no shorter delay.
const DELAY_MIN: Duration = Duration::from_millis(1);

/// If fewer frames arrived during a round, a coalescing delay is not worthwhile.
const DELAY_FRAMES_MIN: usize = 8;

/// Whose events a log holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Topic(TopicName),
    /// Those of all topics that match.
    Pattern(Pattern),
    /// None. It stands in for patterns that the index has no room for, and is reset by each event that may concern them.
    Substitute(Pattern),
}

impl Subject {
    /// The logs that a selection reads. A name that one of its patterns matches needs none.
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
    /// For a pattern: a bit for the hash of each topic that has had a frame since the ring was empty.
    topic_bits: u64,
    readers: SubscriberSet,
    /// The number of the current round.
    round: u64,
    /// A timeout is scheduled for this round.
    has_timer: bool,
    round_began: Option<Instant>,
    /// The round has ended; the next flush waits this long for more frames.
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
    /// Caught up. The next frame puts the log on the ready list.
    Idle,
    /// Frames are pending. The next flush wakes the subscription.
    AwaitingFlush,
    /// Not parked: poll again.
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
                topic.inspect(|name| state.topic_bits |= 1 << (lookup_hash(name) % 64))
            }
        };
        state.ring.push(info, topic, frame, self.shared.options.batch_bytes_max);
        state.readers.notify_idle(|ready_list, id| ready_list.push(Arc::clone(self), id));
    }

    /// Flushes the pending frames unless they have to wait. In that case, returns the round to [end](Self::force_flush)
    /// after [`BrokerOptions::round_max`], once for each round.
    pub(super) fn flush(self: &Arc<Self>, wake: &mut Vec<Waker>) -> Option<u64> {
        self.change(|state, shared| {
            if !state.ring.has_pending() {
                return None;
            }
            if state.ring.pending_bytes() >= shared.options.ring_bytes_max {
                state.force_flush(shared, wake);
                return None;
            }
            if state.readers.has_waiting() && !state.readers.has_writing() && state.delay.is_none() {
                state.start_round(shared, wake);
                return None;
            }
            // If no subscriber is waiting, the next frames may as well join the batch.
            (!std::mem::replace(&mut state.has_timer, true)).then_some(state.round)
        })
    }

    /// Ends a round, if it is still the current one.
    pub(super) fn force_flush(self: &Arc<Self>, round: u64, wake: &mut Vec<Waker>) {
        self.change(|state, shared| {
            if state.round == round && state.ring.has_pending() {
                state.force_flush(shared, wake);
            }
        });
    }

    pub(super) fn add_single_topic_reader(&self) -> ReaderId {
        self.lock().readers.add_single_topic_reader()
    }

    /// Adds a subscription to several logs, which polls this one once it has read its history.
    pub(super) fn add_multi_topic_reader(&self, ready_list: Arc<ReadyList>) -> ReaderId {
        self.lock().readers.add_multi_topic_reader(ready_list)
    }

    /// Call it before the topic's final message is appended.
    pub(super) fn set_final_message(&self, position: Position) {
        self.lock().final_message = Some(position);
    }

    /// `position` is that of a batch's last frame.
    pub(super) fn may_include_final_message(&self, position: Position) -> bool {
        self.lock().final_message >= Some(position)
    }

    pub(super) fn single_topic_reader_count(&self) -> usize {
        self.lock().readers.single_topic_reader_count()
    }

    pub(super) fn joinable_group(&self) -> &JoinableGroup {
        &self.joinable_group
    }

    /// Neither wakes a reader nor keeps batches for it until [`Self::resume`]. `false` if it has a batch to take.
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

    pub(super) fn remove(self: &Arc<Self>, id: ReaderId, wake: &mut Vec<Waker>) {
        self.change(|state, shared| state.remove(id, shared, wake));
    }

    /// The next batch after `after`, for a single-log subscription. If there is none, registers `waker`.
    pub(super) fn take(
        self: &Arc<Self>,
        id: ReaderId,
        after: Serial,
        waker: &Waker,
        wake: &mut Vec<Waker>,
    ) -> Polled<BatchSlice> {
        self.change(|state, shared| {
            let polled = state.poll(id, after, shared, wake, |ring| ring.batch_after(after));
            if let Polled::Pending = polled {
                state.readers.set_state(id, ReaderState::Waiting);
                state.readers.set_waker(id, waker);
                state.clear_if_taken();
            }
            polled
        })
    }

    /// The last sealed frame, if it comes after `after`.
    pub(super) fn peek(&self, after: Serial) -> Polled<Serial> {
        let state = self.lock();
        if state.ring.evicted() > after {
            return Polled::Behind;
        }
        state.ring.sealed_after(after).map_or(Polled::Pending, Polled::Ready)
    }

    /// The first frame after `after`, sealed or not.
    pub(super) fn first_after(&self, after: Serial) -> Polled<Serial> {
        let state = self.lock();
        if state.ring.evicted() > after {
            return Polled::Behind;
        }
        state.ring.first_after(after).map_or(Polled::Pending, Polled::Ready)
    }

    /// The sealed frames after `after` that are in one batch.
    pub(super) fn batch_after(&self, after: Serial) -> Option<BatchSlice> {
        let state = self.lock();
        if state.ring.evicted() > after { None } else { state.ring.batch_after(after) }
    }

    /// Copies frames that follow those in `out`, up to and including `until`, sealed or not. Continues with the serial number of
    /// the next frame. Breaks if `out` is full, or the log has dropped frames that it lacks.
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

    /// Parks a subscription to several logs that has everything up to `after`, if there is nothing new.
    pub(super) fn park(self: &Arc<Self>, id: ReaderId, after: Serial, wake: &mut Vec<Waker>) -> ParkResult {
        self.change(|state, shared| {
            let Polled::Pending = state.poll(id, after, shared, wake, |ring| ring.sealed_after(after)) else {
                return ParkResult::HasData;
            };
            let (to, parked) = if state.ring.appended() > after {
                (ReaderState::Waiting, ParkResult::AwaitingFlush)
            } else {
                (ReaderState::Idle, ParkResult::Idle)
            };
            state.readers.set_state(id, to);
            state.clear_if_taken();
            parked
        })
    }

    /// Drops all frames. Subscriptions that have not taken everything up to `evicted` are behind.
    pub(super) fn reset(self: &Arc<Self>, evicted: Serial, wake: &mut Vec<Waker>) {
        self.change(|state, _| {
            state.ring.reset(evicted);
            state.round += 1;
            (state.has_timer, state.delay) = (false, None);
            state.readers.notify_idle(|ready_list, id| ready_list.push(Arc::clone(self), id));
            state.readers.wake_waiting(wake);
        });
    }

    /// The last sealed frame, if any batch is kept.
    pub(super) fn last_flushed_serial(&self) -> Option<Serial> {
        self.lock().ring.last_flushed_serial()
    }

    /// Drops all batches, whether they have been taken or not.
    pub(super) fn drop_batches(self: &Arc<Self>) {
        self.change(|state, _| state.ring.evict(0));
    }

    /// Changes the state, and counts the memory that it uses. Sets a timer if a delay began.
    fn change<R>(self: &Arc<Self>, change: impl FnOnce(&mut State, &BrokerShared) -> R) -> R {
        let mut state = self.lock();
        let (buffered_bytes, was_delayed) = (state.ring.buffered_bytes(), state.delay.is_some());
        let result = change(&mut state, &self.shared);
        self.shared.counters.update_buffered_bytes(buffered_bytes, state.ring.buffered_bytes());
        if let Some(within) = state.delay.filter(|_| !was_delayed)
            && let Some(jobs) = self.shared.jobs.upgrade()
        {
            // Fails if the timer was dropped.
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
    /// Calls `read` for a subscription that has read up to `after`. If it was the last one writing, the round may end.
    fn poll<T>(
        &mut self,
        id: ReaderId,
        after: Serial,
        shared: &BrokerShared,
        wake: &mut Vec<Waker>,
        read: impl Fn(&Ring) -> Option<T>,
    ) -> Polled<T> {
        if self.ring.evicted() > after {
            self.readers.set_state(id, ReaderState::CatchingUp);
            self.end_round_if_over(shared, wake);
            return Polled::Behind;
        }
        if let Some(found) = read(&self.ring) {
            return Polled::Ready(found);
        }
        if !self.readers.is_waiting(id) {
            self.readers.set_state(id, ReaderState::CatchingUp);
            if self.end_round_if_over(shared, wake) {
                // The others have been woken for the next round. This one takes part without being woken.
                self.readers.set_state(id, ReaderState::Writing);
                return read(&self.ring).map_or(Polled::Pending, Polled::Ready);
            }
        }
        Polled::Pending
    }

    /// Seals the pending frames and wakes all waiting subscribers.
    fn start_round(&mut self, shared: &BrokerShared, wake: &mut Vec<Waker>) {
        let sealed = self.ring.seal(self.keep_bytes_max(shared));
        shared.counters.flushed(sealed.batches, sealed.frames);
        self.round += 1;
        self.has_timer = false;
        self.round_began = Some(Instant::now());
        self.delay = None;
        self.readers.wake_waiting(wake);
        self.clear_if_taken();
    }

    /// What the ring keeps for subscribers that are catching up.
    ///
    /// The log of a pattern keeps about as much as those of its topics would, but no more than is free in the first half of the
    /// budget. So the logs of stalled subscribers even out, and leave room for others.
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
    fn force_flush(&mut self, shared: &BrokerShared, wake: &mut Vec<Waker>) {
        if self.readers.has_writing() {
            shared.counters.forced_flush();
        }
        self.readers.stop_waiting_for_writers();
        self.start_round(shared, wake);
    }

    /// Starts the next round, or the delay before it, if no subscriber is writing and frames are pending. Returns whether a
    /// round has started.
    fn end_round_if_over(&mut self, shared: &BrokerShared, wake: &mut Vec<Waker>) -> bool {
        if !self.ring.has_pending() || self.readers.has_writing() || self.delay.is_some() {
            return false;
        }
        self.delay = self.delay_after_round(&shared.options);
        if self.delay.is_none() {
            self.start_round(shared, wake);
        }
        self.delay.is_none()
    }

    fn remove(&mut self, id: ReaderId, shared: &BrokerShared, wake: &mut Vec<Waker>) {
        self.readers.remove(id);
        if self.readers.is_empty() {
            self.ring.reset(self.ring.appended());
            return;
        }
        if self.readers.has_waiting() {
            self.end_round_if_over(shared, wake);
        }
        self.clear_if_taken();
    }

    fn clear_if_taken(&mut self) {
        if self.readers.has_taken_all() {
            self.ring.clear();
            if !self.ring.has_pending() {
                self.topic_bits = 0;
            }
        }
    }
}
