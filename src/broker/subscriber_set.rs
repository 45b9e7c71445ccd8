//! The subscriptions that read one in-memory topic log, and which of them the next flush waits for. A *flush* releases
//! pending events to them. A *ready list* is a subscription's queue of logs with new events.

use std::sync::Arc;
use std::task::Waker;

use slab::Slab;

use super::ready_list::ReadyList;

/// The progress of a subscription in one topic log. It determines whether the log wakes the subscription, and whether
/// the next batch waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReaderState {
    /// The reader has caught up. At the next event, the topic log adds itself to the reader's queue of logs to poll.
    /// Only subscriptions to several logs use this state.
    Idle,
    /// The reader has read all flushed events, and the next flush wakes it.
    Waiting,
    /// The reader was woken for the last batch, and is still writing it to its client. The next batch waits for it.
    Writing,
    /// The reader is new or slow, so new batches are released without waiting for it.
    CatchingUp,
    /// A [write group](super::write_group) reads the log on the subscription's behalf, and writes to its socket.
    Suspended,
}

/// Identifies a subscription among the readers of one topic log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReaderId {
    SingleTopic(u32),
    MultiTopic(u32),
}

/// The subscriptions that read one log. Subscriptions that also read other logs are notified through their ready lists.
#[derive(Debug, Default)]
pub(super) struct SubscriberSet {
    single_topic: Slab<Reader<Option<Waker>>>,
    multi_topic: Slab<Reader<Arc<ReadyList>>>,
    counts: StateCounts,
}

#[derive(Debug)]
struct Reader<T> {
    notify: T,
    state: ReaderState,
}

/// The number of readers in each state.
#[derive(Debug, Default)]
struct StateCounts {
    idle: usize,
    waiting: usize,
    writing: usize,
    catching_up: usize,
    suspended: usize,
}

impl StateCounts {
    fn count_mut(&mut self, state: ReaderState) -> &mut usize {
        match state {
            ReaderState::Idle => &mut self.idle,
            ReaderState::Waiting => &mut self.waiting,
            ReaderState::Writing => &mut self.writing,
            ReaderState::CatchingUp => &mut self.catching_up,
            ReaderState::Suspended => &mut self.suspended,
        }
    }

    fn transition(&mut self, state: &mut ReaderState, to: ReaderState) {
        *self.count_mut(*state) -= 1;
        *self.count_mut(to) += 1;
        *state = to;
    }
}

impl SubscriberSet {
    /// Adds a reader in the `CatchingUp` state, since it may have to read history first.
    pub(super) fn add_single_topic_reader(&mut self) -> ReaderId {
        self.counts.catching_up += 1;
        ReaderId::SingleTopic(key(self.single_topic.insert(Reader { notify: None, state: ReaderState::CatchingUp })))
    }

    pub(super) fn add_multi_topic_reader(&mut self, ready_list: Arc<ReadyList>) -> ReaderId {
        self.counts.catching_up += 1;
        let slot = self.multi_topic.insert(Reader { notify: ready_list, state: ReaderState::CatchingUp });
        ReaderId::MultiTopic(key(slot))
    }

    pub(super) fn remove(&mut self, id: ReaderId) {
        let state = match id {
            ReaderId::SingleTopic(key) => self.single_topic.try_remove(key as usize).map(|reader| reader.state),
            ReaderId::MultiTopic(key) => self.multi_topic.try_remove(key as usize).map(|reader| reader.state),
        };
        if let Some(state) = state {
            *self.counts.count_mut(state) -= 1;
        }
    }

    pub(super) fn is_waiting(&self, id: ReaderId) -> bool {
        let state = match id {
            ReaderId::SingleTopic(key) => self.single_topic.get(key as usize).map(|reader| reader.state),
            ReaderId::MultiTopic(key) => self.multi_topic.get(key as usize).map(|reader| reader.state),
        };
        state == Some(ReaderState::Waiting)
    }

    pub(super) fn set_state(&mut self, id: ReaderId, to: ReaderState) {
        let state = match id {
            ReaderId::SingleTopic(key) => self.single_topic.get_mut(key as usize).map(|reader| &mut reader.state),
            ReaderId::MultiTopic(key) => self.multi_topic.get_mut(key as usize).map(|reader| &mut reader.state),
        };
        if let Some(state) = state {
            self.counts.transition(state, to);
        }
    }

    /// Sets the waker that the next flush wakes. This does nothing for a subscription to several logs, whose waker is
    /// in its ready list.
    pub(super) fn set_waker(&mut self, id: ReaderId, waker: &Waker) {
        if let ReaderId::SingleTopic(key) = id
            && let Some(reader) = self.single_topic.get_mut(key as usize)
        {
            match &mut reader.notify {
                Some(known) => known.clone_from(waker),
                unknown => *unknown = Some(waker.clone()),
            }
        }
    }

    /// Announces a new event to the readers that had caught up: moves each from `Idle` to `Waiting`, and calls `notify`
    /// with its queue of logs to poll.
    pub(super) fn notify_idle(&mut self, mut notify: impl FnMut(&ReadyList, ReaderId)) {
        if self.counts.idle == 0 {
            return;
        }

        for (at, reader) in &mut self.multi_topic {
            if reader.state == ReaderState::Idle {
                self.counts.transition(&mut reader.state, ReaderState::Waiting);
                notify(&reader.notify, ReaderId::MultiTopic(key(at)));
            }
        }
    }

    /// Moves all waiting readers to `Writing`, and collects their wakers.
    pub(super) fn wake_waiting(&mut self, wakers: &mut Vec<Waker>) {
        if self.counts.waiting == 0 {
            return;
        }

        wakers.reserve(self.counts.waiting);
        for (_, reader) in &mut self.single_topic {
            if reader.state == ReaderState::Waiting {
                self.counts.transition(&mut reader.state, ReaderState::Writing);
                wakers.extend(reader.notify.take());
            }
        }

        for (_, reader) in &mut self.multi_topic {
            if reader.state == ReaderState::Waiting {
                self.counts.transition(&mut reader.state, ReaderState::Writing);
                wakers.push(Waker::from(Arc::clone(&reader.notify)));
            }
        }
    }

    /// Marks the readers that are still writing the last batch as `CatchingUp`, so that they no longer delay the next
    /// batch.
    pub(super) fn stop_waiting_for_writers(&mut self) {
        let single_topic = self.single_topic.iter_mut().map(|(_, reader)| &mut reader.state);
        for state in single_topic.chain(self.multi_topic.iter_mut().map(|(_, reader)| &mut reader.state)) {
            if *state == ReaderState::Writing {
                self.counts.transition(state, ReaderState::CatchingUp);
            }
        }
    }

    pub(super) fn single_topic_reader_count(&self) -> usize {
        self.single_topic.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.single_topic.is_empty() && self.multi_topic.is_empty()
    }

    pub(super) fn has_waiting(&self) -> bool {
        self.counts.waiting > 0
    }

    pub(super) fn has_writing(&self) -> bool {
        self.counts.writing > 0
    }

    /// Whether every reader has taken all flushed events.
    pub(super) fn have_all_caught_up(&self) -> bool {
        self.counts.writing == 0 && self.counts.catching_up == 0
    }
}

fn key(key: usize) -> u32 {
    u32::try_from(key).expect("a log has fewer than 2^32 readers")
}
