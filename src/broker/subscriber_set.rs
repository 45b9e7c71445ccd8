//! The subscriptions that read one in-memory topic log, and which of them the next flush waits for. A *flush* releases
//! pending events to them. A *ready list* is a subscription's queue of logs with new events.

use std::sync::Arc;
use std::task::Waker;

use slab::Slab;

use super::ready_list::ReadyList;

/// The progress of a subscription in one topic log. It determines whether the log wakes the subscription, and whether
/// the next batch waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SubscriberState {
    /// The subscriber has caught up. At the next event, the topic log adds itself to the subscriber's queue of logs to
    /// poll. Only subscriptions to several logs use this state.
    Idle,
    /// The subscriber has read all flushed events, and the next flush wakes it.
    Waiting,
    /// The subscriber was woken for the last batch, and is still writing it to its client. The next batch waits for it.
    Writing,
    /// The subscriber is new or slow, so new batches are flushed without waiting for it.
    CatchingUp,
    /// A [write group](super::write_group) reads the log on the subscription's behalf, and writes to its socket.
    Suspended,
}

/// Identifies a subscription among the subscribers of one topic log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SubscriberId {
    SingleLog(u32),
    MultiLog(u32),
}

/// The subscriptions that read one log. Subscriptions that also read other logs are notified through their ready lists.
#[derive(Debug, Default)]
pub(super) struct SubscriberSet {
    single_log: Slab<Subscriber<Option<Waker>>>,
    multi_log: Slab<Subscriber<Arc<ReadyList>>>,
    counts: StateCounts,
}

#[derive(Debug)]
struct Subscriber<T> {
    notify: T,
    state: SubscriberState,
}

/// The number of subscribers in each state.
#[derive(Debug, Default)]
struct StateCounts {
    idle: usize,
    waiting: usize,
    writing: usize,
    catching_up: usize,
    suspended: usize,
}

impl StateCounts {
    fn count_mut(&mut self, state: SubscriberState) -> &mut usize {
        match state {
            SubscriberState::Idle => &mut self.idle,
            SubscriberState::Waiting => &mut self.waiting,
            SubscriberState::Writing => &mut self.writing,
            SubscriberState::CatchingUp => &mut self.catching_up,
            SubscriberState::Suspended => &mut self.suspended,
        }
    }

    fn transition(&mut self, state: &mut SubscriberState, to: SubscriberState) {
        *self.count_mut(*state) -= 1;
        *self.count_mut(to) += 1;
        *state = to;
    }
}

impl SubscriberSet {
    /// Adds a subscriber in the `CatchingUp` state, since it may have to read history first.
    pub(super) fn add_single_log_subscriber(&mut self) -> SubscriberId {
        self.counts.catching_up += 1;
        SubscriberId::SingleLog(slab_key_to_u32(
            self.single_log.insert(Subscriber { notify: None, state: SubscriberState::CatchingUp }),
        ))
    }

    pub(super) fn add_multi_log_subscriber(&mut self, ready_list: Arc<ReadyList>) -> SubscriberId {
        self.counts.catching_up += 1;
        let slot = self.multi_log.insert(Subscriber { notify: ready_list, state: SubscriberState::CatchingUp });
        SubscriberId::MultiLog(slab_key_to_u32(slot))
    }

    pub(super) fn remove(&mut self, id: SubscriberId) {
        let state = match id {
            SubscriberId::SingleLog(key) => self.single_log.try_remove(key as usize).map(|subscriber| subscriber.state),
            SubscriberId::MultiLog(key) => self.multi_log.try_remove(key as usize).map(|subscriber| subscriber.state),
        };
        if let Some(state) = state {
            *self.counts.count_mut(state) -= 1;
        }
    }

    pub(super) fn is_waiting(&self, id: SubscriberId) -> bool {
        let state = match id {
            SubscriberId::SingleLog(key) => self.single_log.get(key as usize).map(|subscriber| subscriber.state),
            SubscriberId::MultiLog(key) => self.multi_log.get(key as usize).map(|subscriber| subscriber.state),
        };
        state == Some(SubscriberState::Waiting)
    }

    pub(super) fn set_state(&mut self, id: SubscriberId, to: SubscriberState) {
        let state = match id {
            SubscriberId::SingleLog(key) => {
                self.single_log.get_mut(key as usize).map(|subscriber| &mut subscriber.state)
            }
            SubscriberId::MultiLog(key) => self.multi_log.get_mut(key as usize).map(|subscriber| &mut subscriber.state),
        };
        if let Some(state) = state {
            self.counts.transition(state, to);
        }
    }

    /// Sets the waker that the next flush wakes. This does nothing for a subscription to several logs, whose waker is
    /// in its ready list.
    pub(super) fn set_waker(&mut self, id: SubscriberId, waker: &Waker) {
        if let SubscriberId::SingleLog(key) = id
            && let Some(subscriber) = self.single_log.get_mut(key as usize)
        {
            match &mut subscriber.notify {
                Some(known) => known.clone_from(waker),
                unknown => *unknown = Some(waker.clone()),
            }
        }
    }

    /// Announces a new event to the subscribers that had caught up: moves each from `Idle` to `Waiting`, and calls
    /// `notify` with its queue of logs to poll.
    pub(super) fn notify_idle(&mut self, mut notify: impl FnMut(&ReadyList, SubscriberId)) {
        if self.counts.idle == 0 {
            return;
        }

        for (at, subscriber) in &mut self.multi_log {
            if subscriber.state == SubscriberState::Idle {
                self.counts.transition(&mut subscriber.state, SubscriberState::Waiting);
                notify(&subscriber.notify, SubscriberId::MultiLog(slab_key_to_u32(at)));
            }
        }
    }

    /// Moves all waiting subscribers to `Writing`, and collects their wakers.
    pub(super) fn wake_waiting(&mut self, wakers: &mut Vec<Waker>) {
        if self.counts.waiting == 0 {
            return;
        }

        wakers.reserve(self.counts.waiting);
        for (_, subscriber) in &mut self.single_log {
            if subscriber.state == SubscriberState::Waiting {
                self.counts.transition(&mut subscriber.state, SubscriberState::Writing);
                wakers.extend(subscriber.notify.take());
            }
        }

        for (_, subscriber) in &mut self.multi_log {
            if subscriber.state == SubscriberState::Waiting {
                self.counts.transition(&mut subscriber.state, SubscriberState::Writing);
                wakers.push(Waker::from(Arc::clone(&subscriber.notify)));
            }
        }
    }

    /// Marks the subscribers that are still writing the last batch as `CatchingUp`, so that they no longer delay the
    /// next batch.
    pub(super) fn stop_waiting_for_writing_subscribers(&mut self) {
        let single_log = self.single_log.iter_mut().map(|(_, subscriber)| &mut subscriber.state);
        for state in single_log.chain(self.multi_log.iter_mut().map(|(_, subscriber)| &mut subscriber.state)) {
            if *state == SubscriberState::Writing {
                self.counts.transition(state, SubscriberState::CatchingUp);
            }
        }
    }

    pub(super) fn single_log_subscriber_count(&self) -> usize {
        self.single_log.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.single_log.is_empty() && self.multi_log.is_empty()
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.counts.waiting > 0
    }

    pub(super) fn has_writing(&self) -> bool {
        self.counts.writing > 0
    }

    /// Whether every subscriber has taken all flushed events.
    pub(super) fn have_all_caught_up(&self) -> bool {
        self.counts.writing == 0 && self.counts.catching_up == 0
    }
}

fn slab_key_to_u32(key: usize) -> u32 {
    u32::try_from(key).expect("a log has fewer than 2^32 subscribers")
}
