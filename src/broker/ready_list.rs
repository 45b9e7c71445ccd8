//! An epoll-style ready list: how in-memory topic logs notify a subscription that reads several of them.

use std::sync::Arc;
use std::task::{Wake, Waker};

use parking_lot::Mutex;

use super::subscriber_set::SubscriberId;
use super::topic_log::TopicLog;

/// One of the logs that a subscription reads, and the subscription's subscriber id in that log.
pub(super) type SubscribedLog = (Arc<TopicLog>, SubscriberId);

/// The logs that have new events for a subscription. A log adds itself at its first event after the subscription has
/// caught up with it. Each log is therefore in the list at most once, and a poll visits only the logs that have
/// changed. Used as a waker, the list wakes the task that polls the subscription. Its lock is last in the lock order.
#[derive(Debug, Default)]
pub(super) struct ReadyList {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    waker: Option<Waker>,
    ready_logs: Vec<SubscribedLog>,
}

impl ReadyList {
    pub(super) fn push(&self, log: Arc<TopicLog>, id: SubscriberId) {
        self.state.lock().ready_logs.push((log, id));
    }

    /// Moves all logs from this list to the end of `ready_logs`.
    pub(super) fn drain_into(&self, ready_logs: &mut Vec<SubscribedLog>) {
        ready_logs.append(&mut self.state.lock().ready_logs);
    }

    /// Registers the task to wake. Returns `false` if a topic log already has new events, so the task must not wait.
    pub(super) fn register(&self, waker: &Waker) -> bool {
        let mut state = self.state.lock();
        match &mut state.waker {
            Some(known) => known.clone_from(waker),
            unknown => *unknown = Some(waker.clone()),
        }
        state.ready_logs.is_empty()
    }
}

impl Wake for ReadyList {
    fn wake(self: Arc<Self>) {
        let waker = self.state.lock().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
