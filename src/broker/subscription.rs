//! The broker's output: a subscriber's read handle.
//! A *log* is the in-memory buffer of the latest events of a topic or a pattern. It exists while it has subscribers.
//! A *write group* is one task that writes to the sockets of several subscribers that have caught up.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use tokio::time::Instant;

use super::batch::Serial;
use super::chunk::Chunk;
use super::feed::Feed;
use super::merge::LogMerge;
use super::registry::StartPoint;
use super::subscriber_set::SubscriberId;
use super::topic_log::{LogPollResult, LogSelector, TopicLog};
use super::write_group::{GroupMembership, GroupedSubscriber, SUBSCRIBERS_MIN, SentBatch, Sink, is_single_small_frame};
use super::{Inner, wake_all};
use crate::domain::{Position, Selection};
use crate::mercure::StreamFilter;

/// The result of reading from a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// Complete SSE frames, ready to be written. Subscribers of one name or pattern share the same bytes.
    Frames {
        /// One batch of frames. If more batches are ready, the next call returns immediately.
        chunk: Chunk,
        /// The position of the last frame. A client that has these frames resumes after it.
        position: Position,
    },
    /// Some frames after the last delivery have been dropped. Read them from history: after the last delivered
    /// position, up to the position that [`Subscription::resubscribe`] returns. Every read returns `Behind` until
    /// `resubscribe` is called.
    Behind,
}

/// A cursor into the logs of the selected names and patterns. An idle subscription to one log takes 80 bytes. A
/// subscription to several logs takes about 400 bytes plus 60 per log. These sizes don't depend on how much is
/// published, or to how many topics.
pub(crate) struct Subscription {
    inner: Arc<Inner>,
    source: LogSource,
    /// The node-local number of the event after which the next delivery begins.
    serial: Serial,
    position: Position,
    start_position: Position,
    is_behind: bool,
    /// Whether the subscription may join a write group (one task that writes for several subscribers). A group sends
    /// only batches of one small event, so the last delivery must have been such a batch.
    may_join_write_group: bool,
}

enum LogSource {
    /// A subscription to a single topic log, whose batches need no merging.
    SingleLog {
        log: Arc<TopicLog>,
        id: SubscriberId,
        /// Mercure hub only: the topic selectors and read permissions that filter this log.
        filter: Option<Arc<StreamFilter>>,
    },
    Merge(Box<LogMerge>),
}

impl Subscription {
    pub(super) fn new(inner: Arc<Inner>, selection: Selection, feed: Feed) -> Self {
        let (start, source) = match LogSelector::from_selection(selection).as_slice() {
            [selector] => {
                let (start, log, id) = inner.registry.add_single_log_subscriber(selector, feed);
                (start, LogSource::SingleLog { log, id, filter: None })
            }
            selectors => {
                let (start, merge) = LogMerge::new(&inner.registry, selectors, feed);
                (start, LogSource::Merge(Box::new(merge)))
            }
        };
        Self::starting_at(inner, start, source)
    }

    pub(super) fn filtered(inner: Arc<Inner>, filter: StreamFilter) -> (Self, Arc<StreamFilter>) {
        let (start, filter, log, id) = inner.registry.add_filtered_subscriber(filter, &inner.shared);
        (Self::starting_at(inner, start, LogSource::SingleLog { log, id, filter: Some(Arc::clone(&filter)) }), filter)
    }

    fn starting_at(inner: Arc<Inner>, StartPoint { serial, position }: StartPoint, source: LogSource) -> Self {
        inner.shared.counters.subscriptions.fetch_add(1, Ordering::Relaxed);
        Self {
            inner,
            source,
            serial,
            position,
            start_position: position,
            is_behind: false,
            may_join_write_group: false,
        }
    }

    /// The subscription delivers the events after this position. Earlier events must be read from history.
    pub(crate) fn start_position(&self) -> Position {
        self.start_position
    }

    /// Waits for the next frames. This method is cancel-safe: dropping its future loses no frames.
    pub(crate) async fn next(&mut self) -> Delivery {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// Waits for the next frames. Meanwhile, a [task that writes for several subscribers](super::write_group) may send
    /// batches directly to the connection that `sink` returns. That stops when the future is dropped. `position` and
    /// `sent_at` then describe the last batch that was sent this way, if any.
    pub(crate) fn next_or_send<'a>(
        &'a mut self,
        sink: impl Fn() -> Option<Box<dyn Sink>>,
        position: &'a mut Position,
        sent_at: &'a mut Instant,
    ) -> impl Future<Output = Delivery> {
        let mut call = PendingDelivery { subscription: self, membership: None, position, sent_at };
        poll_fn(move |context| call.poll(context, &sink))
    }

    /// Polls for the next frames. This is the poll-based form of [`Self::next`].
    pub(crate) fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Delivery> {
        if self.is_behind {
            return Poll::Ready(Delivery::Behind);
        }

        let mut wakers = Vec::new();
        let polled = match &mut self.source {
            LogSource::SingleLog { log, id, .. } => log.poll_frames(*id, self.serial, context.waker(), &mut wakers),
            LogSource::Merge(merge) => merge.poll_frames(self.serial, context.waker(), &mut wakers),
        };
        wake_all(wakers);

        match polled {
            LogPollResult::Pending => Poll::Pending,
            LogPollResult::Behind => {
                self.is_behind = true;
                self.inner.shared.counters.count_fell_behind();
                Poll::Ready(Delivery::Behind)
            }
            LogPollResult::Ready(batch) => {
                self.serial = batch.serial;
                self.position = batch.position;
                self.may_join_write_group = is_single_small_frame(&batch);
                self.inner.shared.counters.record_delivery(&batch, 1);
                Poll::Ready(Delivery::Frames { chunk: batch.chunk, position: batch.position })
            }
        }
    }

    /// A position from which a client may resume without missing anything, for subscriptions that had no message for a
    /// while. `None` if there is something to deliver.
    pub(crate) fn resume_position(&mut self) -> Option<Position> {
        // The position is read before the logs are checked. A frame that arrives in between can then never be skipped.
        let arrived = self.inner.shared.position();
        let has_more = match &mut self.source {
            LogSource::SingleLog { log, .. } => log.has_frame_after(self.serial),
            LogSource::Merge(merge) => merge.has_frame_after(self.serial),
        };

        if self.is_behind || has_more { None } else { Some(arrived.max(self.position)) }
    }

    /// Restarts the subscription after [`Delivery::Behind`]. Deliveries continue after the returned position, and the
    /// events up to it must be read from history.
    pub(crate) fn resubscribe(&mut self) -> Position {
        let StartPoint { serial, position } = self.inner.registry.last_routed();
        self.serial = serial;
        self.position = position;
        self.start_position = position;
        self.is_behind = false;
        self.may_join_write_group = false;
        position
    }
}

/// The state of a pending call of [`Subscription::next_or_send`]. Dropping it leaves the write group.
struct PendingDelivery<'a> {
    subscription: &'a mut Subscription,
    membership: Option<GroupMembership>,
    position: &'a mut Position,
    sent_at: &'a mut Instant,
}

impl PendingDelivery<'_> {
    fn poll(&mut self, context: &mut Context<'_>, sink: impl Fn() -> Option<Box<dyn Sink>>) -> Poll<Delivery> {
        if let Some(membership) = &self.membership {
            ready!(membership.poll_released(context));
            self.leave_group();
        }

        let polled = self.subscription.poll_next(context);

        // A subscription that has caught up with a popular topic joins a write group. One task then writes the next
        // batches for all subscribers in the group, which is cheaper than waking each subscriber's task.
        let Subscription { inner, source, serial, may_join_write_group, .. } = &*self.subscription;
        if polled.is_pending()
            && *may_join_write_group
            && let LogSource::SingleLog { log, id, .. } = source
            && log.single_log_subscriber_count() >= SUBSCRIBERS_MIN
            && let sink @ Some(_) = sink()
        {
            let member = GroupedSubscriber {
                subscriber: *id,
                joined_after_serial: *serial,
                last_sent: None,
                sink,
                waker: context.waker().clone(),
            };
            self.membership = GroupMembership::join(log, &inner.shared, member);
        }
        polled
    }

    /// Leaves the write group, if any, and advances the subscription past the batches that the group has sent.
    fn leave_group(&mut self) {
        if let Some(SentBatch { serial, position, at }) = self.membership.take().and_then(GroupMembership::leave) {
            self.subscription.serial = serial;
            self.subscription.position = position;
            *self.position = position.max(*self.position);
            *self.sent_at = at;
        }
    }
}

impl Drop for PendingDelivery<'_> {
    fn drop(&mut self) {
        self.leave_group();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut wakers = Vec::new();
        match &mut self.source {
            LogSource::SingleLog { log, id, filter } => {
                self.inner.registry.remove_single_log_subscriber(log, *id, filter.as_deref(), &mut wakers);
            }
            LogSource::Merge(merge) => merge.remove_from(&self.inner.registry, &mut wakers),
        }
        wake_all(wakers);
        self.inner.shared.counters.subscriptions.fetch_sub(1, Ordering::Relaxed);
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let logs = match &self.source {
            LogSource::SingleLog { .. } => 1,
            LogSource::Merge(merge) => merge.log_count(),
        };
        f.debug_struct("Subscription")
            .field("logs", &logs)
            .field("start_position", &self.start_position)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}
