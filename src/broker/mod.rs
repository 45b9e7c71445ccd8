//! Fan-out: hands what this node has applied to the subscribers that are connected to it.
//!
//! Writing to a socket takes about 5 µs, and one more message in the same write 60 ns. Throughput therefore depends on
//! the number of writes, so the broker batches. Each topic name and each pattern with subscribers on this node has one
//! shared in-memory *log* per [`Feed`] in use. A message is encoded once, as an SSE *frame*, and added
//! to the pending frames of its topic's log, and of the log of each pattern that matches. A *flush* turns the pending
//! frames into an immutable batch, and every subscriber writes the same bytes.
//!
//! A subscription is a cursor into one or several logs. The caller has already narrowed its patterns to the
//! subscriber's permissions, so a subscriber of a log may read all of it. The topic of the Mercure hub instead has one
//! log per stream filter (topic selectors plus read permissions).
//!
//! Subscribers set the pace: a log flushes when all subscribers that took the last batch are ready for more. The time
//! from one flush to the next is a flush *cycle*.
//!
//! | file | content |
//! |---|---|
//! | `producer` | input: groups of applied events |
//! | `frame` | encodes events as Server-Sent Events |
//! | `registry` | orders events and subscriptions by *serial numbers* |
//! | `subscription_index` | finds the logs for a topic's events, by name and by pattern |
//! | `topic_log` | one log: a `ring` of `batch`es, its `subscriber_set`, and when to flush |
//! | `subscription` | output: a cursor into one log, or a `merge` of several, which a `ready_list` notifies |
//! | `write_group` | writes for the subscribers of a popular topic that have caught up, without waking their tasks |
//! | `chunk` | frames in the form in which connections write them |
//! | `tap` | output: messages that are not encoded, for the webhook |
//! | `flush_timer` | a background task: ends cycles that time out, keeps memory within its budget |
//!
//! The broker does *not* store history. It keeps only what a subscriber may be about to take; one that falls behind is
//! notified, reads from the store, and subscribes again. It has no queue for each subscriber either: nothing that
//! belongs to one subscriber grows with what is published, and nothing is kept for a topic that only patterns select.
//! It knows nothing of Raft, and never waits for a subscriber.
//!
//! Invariants:
//!
//! - A subscription gets each event of its topics after [`Subscription::start_position`] exactly once, in log order
//!   over all its topics, or [`Delivery::Behind`].
//! - A chunk names a topic only if all its frames belong to it, since that allows compressing them together.
//! - Frames are appended in one order over all logs: if one is visible, so are all before it.
//! - Locks are taken in the order registry, log, ready list. Each is private to its file and held for a few lines.
//!   Nothing is woken, encoded or awaited under one.
//! - A write group's lock comes before a log's, and is held while the group writes. The producer never takes it.

mod batch;
mod chunk;
mod cut;
mod feed;
mod flush_timer;
pub(crate) mod frame;
mod merge;
mod producer;
mod ready_list;
mod registry;
mod ring;
mod stats;
mod subscriber_set;
mod subscription;
mod subscription_index;
mod tap;
#[cfg(test)]
mod tests;
mod topic_log;
mod write_group;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Waker;
use std::time::Duration;

use tokio::sync::mpsc;

pub(crate) use chunk::{Chunk, ChunkBuffer};
pub(crate) use cut::Cut;
pub(crate) use feed::Feed;
pub(crate) use flush_timer::FlushTimer;
pub(crate) use frame::Encoding;
pub(crate) use producer::Producer;
pub(crate) use stats::BrokerStats;
pub(crate) use stats::DeliveryCounts;
pub(crate) use subscription::{Delivery, Subscription};
pub(crate) use tap::{Tap, Tapped};
#[cfg(test)]
pub(crate) use write_group::SUBSCRIBERS_MIN;
pub(crate) use write_group::Sink;

use self::flush_timer::FlushTimerJob;
use self::registry::Registry;
use self::stats::Counters;
use self::tap::TapSlot;
use crate::domain::{Epoch, Position, Selection, TopicName};
use crate::histogram::DurationHistogram;
use crate::mercure::StreamFilter;

/// Limits of a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BrokerOptions {
    /// The flush timeout: how long a message waits for subscribers that are still writing the last batch. A longer
    /// timeout gives popular topics larger batches, but a connection that stalls delays the other subscribers once by
    /// this time.
    pub(crate) flush_timeout: Duration,
    /// How long the broker waits to collect a larger batch, as a multiple of the time that subscribers took to write
    /// the last batch. The delay is skipped if it would exceed [`Self::flush_timeout`]. A write costs nearly the same for
    /// one event as for a hundred, so with a hundred subscribers and thousands of messages a second it pays to wait.
    pub(crate) delay_factor: u32,
    /// The size of a batch in bytes, unless a single frame is larger. Beyond 64 KiB, larger writes save next to
    /// nothing.
    pub(crate) batch_bytes_max: usize,
    /// The bytes that a log keeps for subscribers that are catching up. The same amount of pending bytes forces a
    /// flush. While less than half of the budget is in use, the log of a pattern keeps this much for each of up to 64
    /// topics.
    pub(crate) ring_bytes_max: usize,
    /// The memory budget for the buffered events of all topics together, however many subscribers have stalled.
    pub(crate) budget_bytes_max: usize,
}

impl Default for BrokerOptions {
    fn default() -> Self {
        Self {
            flush_timeout: Duration::from_millis(8),
            delay_factor: 3,
            batch_bytes_max: 64 * 1024,
            ring_bytes_max: 256 * 1024,
            budget_bytes_max: 64 * 1024 * 1024,
        }
    }
}

/// Creates subscriptions. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Broker {
    inner: Arc<Inner>,
}

/// The state that all handles of a broker share.
struct Inner {
    shared: Arc<BrokerShared>,
    registry: Arc<Registry>,
    tap: TapSlot,
    /// Sends work to the background task. All other senders are weak, so the task ends when this one is dropped.
    jobs: mpsc::UnboundedSender<FlushTimerJob>,
}

/// State shared with the topic logs.
#[derive(Debug)]
struct BrokerShared {
    /// Identifies the cluster's history; the first part of a cursor (SSE id).
    epoch: Epoch,
    options: BrokerOptions,
    counters: Counters,
    jobs: mpsc::WeakUnboundedSender<FlushTimerJob>,
    /// The position up to which all events have been appended to the in-memory topic logs.
    position: AtomicU64,
    /// The position of the newest final message: one that ends its topic.
    last_final_message_position: AtomicU64,
}

impl BrokerShared {
    fn position(&self) -> Position {
        Position::new(self.position.load(Ordering::Acquire))
    }

    fn is_over_budget(&self) -> bool {
        self.counters.buffered_bytes() > self.options.budget_bytes_max
    }
}

impl Broker {
    /// A broker at position zero, with its producer handle and its background task, which the caller runs.
    pub(crate) fn new(epoch: Epoch, options: BrokerOptions) -> (Self, Producer, FlushTimer) {
        let (jobs, receiver) = mpsc::unbounded_channel();
        let shared = Arc::new(BrokerShared {
            epoch,
            options,
            counters: Counters::default(),
            jobs: jobs.downgrade(),
            position: AtomicU64::default(),
            last_final_message_position: AtomicU64::default(),
        });

        let registry = Arc::new(Registry::new(&shared));
        let timer = FlushTimer::new(Arc::clone(&shared), Arc::clone(&registry), receiver);
        let inner = Arc::new(Inner { shared, registry, tap: TapSlot::default(), jobs });
        (Self { inner: Arc::clone(&inner) }, Producer::new(inner), timer)
    }

    /// Creates a subscription. It delivers what comes after [`Subscription::start_position`]; the rest is history.
    /// Topics need not exist.
    pub(crate) fn subscribe(&self, selection: Selection, feed: impl Into<Feed>) -> Subscription {
        Subscription::new(Arc::clone(&self.inner), selection, feed.into())
    }

    /// Creates a subscription to the Mercure updates that match `filter`. Subscriptions with equal filters share one
    /// buffer of events, and the returned `Arc`.
    pub(crate) fn subscribe_filtered(&self, filter: StreamFilter) -> (Subscription, Arc<StreamFilter>) {
        Subscription::filtered(Arc::clone(&self.inner), filter)
    }

    /// The position up to which all events are available to subscriptions.
    pub(crate) fn position(&self) -> Position {
        self.inner.shared.position()
    }

    /// Whether a delivery that ends at `position` may include a message that ends its topic.
    pub(crate) fn may_include_final_message(&self, position: Position) -> bool {
        position.get() <= self.inner.shared.last_final_message_position.load(Ordering::Acquire)
    }

    /// The number of subscriptions to a topic, by name or by pattern. Once patterns with 512 different wildcard layouts
    /// are in use, subscriptions to long patterns with further layouts are not counted.
    pub(crate) fn subscribers(&self, topic: &TopicName) -> usize {
        self.inner.registry.subscribers(topic)
    }

    /// The publish-to-delivery latency of the oldest message in each delivered batch. It has millisecond resolution,
    /// and compares the leader's clock with this node's clock.
    pub(crate) fn delivery_latency(&self) -> DurationHistogram {
        self.inner.shared.counters.delivery_latency.clone()
    }

    pub(crate) fn delivery_counts(&self) -> DeliveryCounts {
        self.inner.shared.counters.delivery_counts()
    }

    pub(crate) fn stats(&self) -> BrokerStats {
        self.inner.shared.counters.snapshot(self.inner.registry.log_count())
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Broker").field("position", &self.position()).finish_non_exhaustive()
    }
}

/// Wakes the subscribers whose wakers were collected under a log's lock.
fn wake_all(wakers: impl IntoIterator<Item = Waker>) {
    for waker in wakers {
        waker.wake();
    }
}
