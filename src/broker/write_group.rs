//! Writes a log's batches to many subscribers from one task.
//!
//! Waking and polling a subscriber's own task costs a third as much as the write itself, mostly in cache misses. So a
//! subscription that has caught up with a popular topic joins a *write group*: it suspends its own reading of the
//! topic's log, and the group reads for all its members and writes to their [`Sink`]s. A member reads for itself again
//! as soon as its sink refuses a batch, or its task has something else to do.
//!
//! Groups are for topics whose subscribers keep up. The scheduler polls a group as often as a single subscriber,
//! so on a saturated node groups would starve the others. A group therefore dissolves when batches grow, or pile up.
//!
//! The in-memory log keeps a batch until all active subscribers have taken it. The group is itself a subscriber of the
//! log. Its members are suspended and resumed under the group's lock, at a point when the group has not read further
//! than they have, so the switch loses no batch.

#![expect(clippy::disallowed_types, reason = "poisoning: after a panic, members could miss a batch, or get it twice")]

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};

use slab::Slab;
use tokio::task::AbortHandle;
use tokio::task::coop::consume_budget;
use tokio::time::Instant;

use super::batch::{BatchSlice, Serial};
use super::chunk::Chunk;
use super::subscriber_set::SubscriberId;
use super::topic_log::{LogPollResult, TopicLog};
use super::{BrokerShared, wake_all};
use crate::domain::Position;

/// The number of subscribers from which a log uses write groups. With fewer, a group's task and memory don't pay off.
pub(crate) const SUBSCRIBERS_MIN: usize = 8;

/// The maximum size of a group, which keeps its task from occupying a thread for long. Larger groups would save little
/// more.
pub(super) const SUBSCRIBERS_PER_GROUP_MAX: usize = 16;

/// The largest batch that a group writes. Compared with a larger write, waking the subscriber's own task costs little.
const BATCH_BYTES_MAX: usize = 4 * 1024;

/// Whether a batch is a single small event, which is all that a write group sends. Larger batches are a sign of load,
/// under which each subscriber writes for itself.
pub(super) fn is_single_small_frame(batch: &BatchSlice) -> bool {
    batch.frames == 1 && batch.chunk.as_ref().len() <= BATCH_BYTES_MAX
}

/// A subscriber's connection.
pub(crate) trait Sink: Send + Sync {
    /// Sends a whole chunk, whose last event is at `position`, or sends nothing and returns `false`. It never waits.
    fn try_send(&self, chunk: &Chunk, position: Position, now: Instant) -> bool;
}

/// The last batch that the group has written to a subscriber's connection. The subscriber continues after it.
#[derive(Clone, Copy, Debug)]
pub(super) struct SentBatch {
    /// The serial number of the batch's last event.
    pub(super) serial: Serial,
    pub(super) position: Position,
    pub(super) at: Instant,
}

/// A subscription to whose connection the group's task writes.
pub(super) struct GroupedSubscriber {
    pub(super) subscriber: SubscriberId,
    /// The serial number of the last frame that the subscriber read before it joined. The group may not have reached
    /// that frame yet.
    pub(super) joined_after_serial: Serial,
    pub(super) last_sent: Option<SentBatch>,
    /// The subscriber's connection, or `None` once the subscriber reads the log for itself again.
    pub(super) sink: Option<Box<dyn Sink>>,
    pub(super) waker: Waker,
}

/// The newest group of a log, which subscribers can join until it is full.
#[derive(Default)]
pub(super) struct JoinableGroup(parking_lot::Mutex<Weak<WriteGroup>>);

struct WriteGroup {
    log: Arc<TopicLog>,
    shared: Arc<BrokerShared>,
    subscriber: SubscriberId,
    state: Mutex<State>,
}

struct State {
    /// The serial number up to which all frames were offered to the connections of the group's subscribers.
    last_offered_serial: Serial,
    members: Slab<GroupedSubscriber>,
    /// The group's task, or `None` once the group is closed.
    task: Option<AbortHandle>,
}

/// A subscription's handle to its write group. The owner must call [`Self::leave`], because dropping the handle doesn't
/// leave the group.
pub(super) struct GroupMembership {
    group: Arc<WriteGroup>,
    key: usize,
}

impl GroupMembership {
    /// Adds a subscriber to the newest write group of a topic log, or starts a group. Returns `None` if a batch has
    /// arrived in the meantime, which the subscriber must then read itself.
    pub(super) fn join(log: &Arc<TopicLog>, shared: &Arc<BrokerShared>, member: GroupedSubscriber) -> Option<Self> {
        let mut joinable = log.joinable_group().0.lock();
        if let Some(group) = joinable.upgrade() {
            let mut state = group.lock();
            if state.task.is_some() && state.members.len() < SUBSCRIBERS_PER_GROUP_MAX {
                return group.admit(&mut state, member);
            }
        }

        let state =
            Mutex::new(State { last_offered_serial: member.joined_after_serial, members: Slab::new(), task: None });
        let group = Arc::new(WriteGroup {
            log: Arc::clone(log),
            shared: Arc::clone(shared),
            subscriber: log.add_single_log_subscriber(),
            state,
        });
        *joinable = Arc::downgrade(&group);

        let mut state = group.lock();
        state.task = Some(tokio::spawn(Arc::clone(&group).run()).abort_handle());
        group.admit(&mut state, member)
    }

    /// Returns `Ready` once the group no longer writes for this subscriber.
    pub(super) fn poll_released(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.group.lock();
        match state.members.get_mut(self.key).filter(|member| member.sink.is_some()) {
            Some(member) => {
                member.waker.clone_from(cx.waker());
                Poll::Pending
            }
            None => Poll::Ready(()),
        }
    }

    /// Removes the subscriber from the group. Returns the last batch that the group has sent for it, after which the
    /// subscriber continues on its own.
    pub(super) fn leave(self) -> Option<SentBatch> {
        let mut state = self.group.lock();
        let mut member = state.members.remove(self.key);
        member.resume(&self.group.log);
        if state.members.is_empty() {
            self.group.close(&mut state);
        }
        member.last_sent
    }
}

impl WriteGroup {
    fn admit(self: &Arc<Self>, state: &mut State, member: GroupedSubscriber) -> Option<GroupMembership> {
        if self.log.suspend(member.subscriber) {
            return Some(GroupMembership { group: Arc::clone(self), key: state.members.insert(member) });
        }
        if state.members.is_empty() {
            self.close(state);
        }
        None
    }

    /// Writes each new batch to the members' connections, until the group is closed.
    async fn run(self: Arc<Self>) {
        loop {
            poll_fn(|cx| self.poll_batch(cx)).await;
            consume_budget().await;
        }
    }

    fn poll_batch(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if state.task.is_none() {
            return Poll::Pending;
        }

        let mut wakers = Vec::new();
        let polled = self.log.poll_frames(self.subscriber, state.last_offered_serial, cx.waker(), &mut wakers);
        // Wake the other subscribers first, so that they write in parallel with this group.
        wake_all(wakers.drain(..));

        match polled {
            LogPollResult::Pending => return Poll::Pending,
            LogPollResult::Ready(batch) if self.may_write(&batch) => self.write(&mut state, &batch, &mut wakers),
            LogPollResult::Ready(_) | LogPollResult::Behind => self.close(&mut state),
        }

        drop(state);
        wake_all(wakers);
        Poll::Ready(())
    }

    /// Whether the group may write this batch. It may not under load, or if the batch may hold the topic's final
    /// message, since each subscriber has to end its own stream.
    fn may_write(&self, batch: &BatchSlice) -> bool {
        is_single_small_frame(batch)
            && matches!(self.log.last_flushed_serial_after(batch.serial), LogPollResult::Pending)
            && !self.log.may_include_final_message(batch.position)
    }

    fn write(&self, state: &mut State, batch: &BatchSlice, wakers: &mut Vec<Waker>) {
        let sent = SentBatch { serial: batch.serial, position: batch.position, at: Instant::now() };
        let mut accepted = 0;

        for (_, member) in &mut state.members {
            let Some(sink) = &member.sink else { continue };
            if member.joined_after_serial >= sent.serial {
                continue;
            }

            if sink.try_send(&batch.chunk, sent.position, sent.at) {
                member.last_sent = Some(sent);
                accepted += 1;
            } else {
                member.resume(&self.log);
                wakers.push(member.waker.clone());
            }
        }

        state.last_offered_serial = sent.serial;
        self.shared.counters.record_delivery(batch, accepted);
    }

    /// Dissolves the group, so that its members read the topic log themselves again. The group unsubscribes from the
    /// log last, so that the log keeps the batches that the members haven't read.
    fn close(&self, state: &mut State) {
        let Some(task) = state.task.take() else { return };
        task.abort();

        let mut wakers = Vec::new();
        for (_, member) in &mut state.members {
            member.resume(&self.log);
            wakers.push(member.waker.clone());
        }

        self.log.remove(self.subscriber, &mut wakers);
        wake_all(wakers);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics under this lock")
    }
}

impl GroupedSubscriber {
    fn resume(&mut self, log: &TopicLog) {
        if self.sink.take().is_some() {
            log.resume(self.subscriber);
        }
    }
}
