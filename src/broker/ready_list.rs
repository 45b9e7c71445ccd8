//! An epoll-style ready list: how in-memory topic logs notify a subscription that reads several of them.

use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Wake, Waker};

use super::batch::Serial;
use super::subscriber_set::ReaderId;
use super::topic_log::TopicLog;

/// One of the logs that a subscription reads.
#[derive(Clone, Debug)]
pub(super) struct SubscribedLog {
    pub(super) log: Arc<TopicLog>,
    pub(super) id: ReaderId,
    /// Selected by name, not by a pattern.
    pub(super) named: bool,
}

/// The logs that have something for a subscription. A log adds itself at its first event after the subscription went
/// idle there, so each log is in the list at most once, and polling costs only as much as has changed. As a waker, the
/// list wakes the task that polls the subscription. Its lock is the innermost one.
#[derive(Debug, Default)]
pub(super) struct ReadyList {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    waker: Option<Waker>,
    ready: Vec<(Arc<TopicLog>, ReaderId)>,
    new_logs: Vec<SubscribedLog>,
    evicted: Serial,
}

impl ReadyList {
    pub(super) fn push(&self, log: Arc<TopicLog>, id: ReaderId) {
        self.lock().ready.push((log, id));
    }

    /// Adds the log of one more topic that a pattern matches.
    pub(super) fn add_log(&self, entry: SubscribedLog) {
        self.lock().new_logs.push(entry);
    }

    /// Records that unread events up to serial number `evicted` have been dropped.
    pub(super) fn set_evicted(&self, evicted: Serial) {
        self.lock().evicted = evicted;
    }

    /// Moves the logs out; returns the last serial number that was evicted.
    pub(super) fn take(
        &self,
        ready: &mut Vec<(Arc<TopicLog>, ReaderId)>,
        subscribed: &mut Vec<SubscribedLog>,
    ) -> Serial {
        let mut state = self.lock();
        ready.append(&mut state.ready);
        subscribed.append(&mut state.new_logs);
        state.evicted
    }

    /// Sets the task to wake. `false` if a log is already ready, or events after `after` were evicted.
    pub(super) fn register(&self, waker: &Waker, after: Serial) -> bool {
        let mut state = self.lock();
        match &mut state.waker {
            Some(known) => known.clone_from(waker),
            unknown => *unknown = Some(waker.clone()),
        }
        state.ready.is_empty() && state.evicted <= after
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics under this lock")
    }
}

impl Wake for ReadyList {
    fn wake(self: Arc<Self>) {
        let waker = self.lock().waker.take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
