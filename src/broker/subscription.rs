//! The broker's output: a subscriber's read handle.
//! A *log* is the in-memory buffer of the latest events of a topic or a pattern, kept while that has subscribers.
//! A *write group* is one task that writes to the sockets of several subscribers that have caught up.

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker, ready};

use tokio::time::Instant;

use super::Inner;
use super::batch::Serial;
use super::chunk::Chunk;
use super::frame::Encoding;
use super::merge::Merge;
use super::registry::StartPoint;
use super::subscriber_set::ReaderId;
use super::topic_log::{Polled, Subject, TopicLog};
use super::write_group::{GroupMember, GroupMembership, SUBSCRIBERS_MIN, Sent, Sink, is_small};
use crate::domain::{Position, Selection};
use crate::mercure::StreamFilter;

/// What a subscription gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// Complete SSE frames, ready to be written. Subscribers of one name or pattern share the same bytes.
    Frames {
        /// One batch. If there are more, the next call returns the next one at once.
        chunk: Chunk,
        /// The position of the last frame. A client that has these frames resumes after it.
        position: Position,
    },
    /// Some frames after the last delivery have been dropped. Read them from history: after the last position delivered, up
    /// to the one that [`Subscription::resubscribe`] returns. Until then every call returns this.
    Behind,
}

/// A cursor into the logs of the selected names and patterns. While idle, it takes 80 bytes for one of them, else about 400 and
/// 60 for each, however much is published, and to however many topics.
pub struct Subscription {
    inner: Arc<Inner>,
    source: Source,
    /// Everything up to this node-local event number has been delivered, or was history.
    serial: Serial,
    position: Position,
    start_position: Position,
    behind: bool,
    /// Whether `serial` is the end of a batch (a subscription may start in the middle of one), and that batch was small.
    may_join_group: bool,
}

enum Source {
    /// Delivers the batches of one log as they are.
    Topic {
        log: Arc<TopicLog>,
        id: ReaderId,
        /// Mercure hub only: the topic selectors and read permissions that filter this log.
        filter: Option<Arc<StreamFilter>>,
    },
    Merge(Box<Merge>),
}

impl Subscription {
    pub(super) fn new(inner: Arc<Inner>, selection: Selection, format: Encoding) -> Self {
        let (start, source) = match Subject::all_of(selection).as_slice() {
            [subject] => {
                let (start, log, id) = inner.registry.add_single_topic_reader(subject, format);
                (start, Source::Topic { log, id, filter: None })
            }
            subjects => {
                let (start, merge) = Merge::new(&inner.registry, subjects, format);
                (start, Source::Merge(Box::new(merge)))
            }
        };
        Self::starting(inner, start, source)
    }

    pub(super) fn filtered(inner: Arc<Inner>, filter: StreamFilter) -> (Self, Arc<StreamFilter>) {
        let (start, filter, log, id) = inner.registry.add_filtered_reader(filter, &inner.shared);
        (Self::starting(inner, start, Source::Topic { log, id, filter: Some(Arc::clone(&filter)) }), filter)
    }

    fn starting(inner: Arc<Inner>, StartPoint { serial, position }: StartPoint, source: Source) -> Self {
        inner.shared.counters.subscriptions.fetch_add(1, Ordering::Relaxed);
        Self { inner, source, serial, position, start_position: position, behind: false, may_join_group: false }
    }

    /// What comes after this position is delivered; everything up to it is history.
    #[must_use]
    pub fn start_position(&self) -> Position {
        self.start_position
    }

    /// The next frames. Cancel-safe: what a dropped call would have returned, the next one returns.
    pub async fn next(&mut self) -> Delivery {
        poll_fn(|context| self.poll_next(context)).await
    }

    /// As [`Self::next`], but in the meantime a [write group](super::write_group) may send batches to the sink. That stops
    /// when the future is dropped; `position` and `sent_at` are then those of the last batch sent, if there was one.
    pub(crate) fn next_or_send<'a>(
        &'a mut self,
        sink: impl Fn() -> Option<Box<dyn Sink>>,
        position: &'a mut Position,
        sent_at: &'a mut Instant,
    ) -> impl Future<Output = Delivery> {
        let mut waiting = Waiting { subscription: self, membership: None, position, sent_at };
        poll_fn(move |context| waiting.poll(context, &sink))
    }

    /// As [`Self::next`], for callers that poll.
    pub fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Delivery> {
        if self.behind {
            return Poll::Ready(Delivery::Behind);
        }
        let mut wake = Vec::new();
        let polled = match &mut self.source {
            Source::Topic { log, id, .. } => log.take(*id, self.serial, context.waker(), &mut wake),
            Source::Merge(merge) => merge.take(self.serial, context.waker(), &mut wake),
        };
        wake.into_iter().for_each(Waker::wake);
        match polled {
            Polled::Pending => Poll::Pending,
            Polled::Behind => {
                self.behind = true;
                self.inner.shared.counters.fell_behind();
                Poll::Ready(Delivery::Behind)
            }
            Polled::Ready(batch) => {
                (self.serial, self.position) = (batch.serial, batch.position);
                self.may_join_group = is_small(&batch);
                self.inner.shared.counters.delivered(&batch, 1);
                Poll::Ready(Delivery::Frames { chunk: batch.chunk, position: batch.position })
            }
        }
    }

    /// A position from which a client may resume without missing anything, for subscriptions that had no message for a
    /// while. `None` if there is something to deliver.
    pub fn resume_position(&mut self) -> Option<Position> {
        // Read first: a frame that arrives later only makes the result older than it could be.
        let arrived = self.inner.shared.position();
        let has_more = match &mut self.source {
            Source::Topic { log, .. } => log.has_after(self.serial),
            Source::Merge(merge) => merge.has_after(self.serial),
        };
        (!self.behind && !has_more).then(|| arrived.max(self.position))
    }

    /// After [`Delivery::Behind`]: continues after the returned position. Everything up to it is history.
    pub fn resubscribe(&mut self) -> Position {
        let StartPoint { serial, position } = self.inner.registry.head();
        (self.serial, self.position, self.start_position, self.behind) = (serial, position, position, false);
        self.may_join_group = false;
        position
    }
}

/// A call of [`Subscription::next_or_send`].
struct Waiting<'a> {
    subscription: &'a mut Subscription,
    membership: Option<GroupMembership>,
    position: &'a mut Position,
    sent_at: &'a mut Instant,
}

impl Waiting<'_> {
    fn poll(&mut self, context: &mut Context<'_>, sink: impl Fn() -> Option<Box<dyn Sink>>) -> Poll<Delivery> {
        if let Some(membership) = &self.membership {
            ready!(membership.poll_resumed(context));
            self.leave();
        }
        let polled = self.subscription.poll_next(context);
        let Subscription { inner, source, serial, may_join_group, .. } = &*self.subscription;
        if polled.is_pending()
            && *may_join_group
            && let Source::Topic { log, id, .. } = source
            && log.single_topic_reader_count() >= SUBSCRIBERS_MIN
            && let sink @ Some(_) = sink()
        {
            let member =
                GroupMember { reader: *id, joined_after: *serial, sent: None, sink, task: context.waker().clone() };
            self.membership = GroupMembership::join(log, &inner.shared, member);
        }
        polled
    }

    fn leave(&mut self) {
        if let Some(Sent { serial, position, at }) = self.membership.take().and_then(GroupMembership::leave) {
            (self.subscription.serial, self.subscription.position) = (serial, position);
            (*self.position, *self.sent_at) = (position.max(*self.position), at);
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.leave();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut wake = Vec::new();
        match &mut self.source {
            Source::Topic { log, id, filter } => {
                self.inner.registry.remove_single_topic_reader(log, *id, filter.as_deref(), &mut wake);
            }
            Source::Merge(merge) => merge.remove_from(&self.inner.registry, &mut wake),
        }
        wake.into_iter().for_each(Waker::wake);
        self.inner.shared.counters.subscriptions.fetch_sub(1, Ordering::Relaxed);
    }
}

impl fmt::Debug for Subscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let logs = match &self.source {
            Source::Topic { .. } => 1,
            Source::Merge(merge) => merge.log_count(),
        };
        f.debug_struct("Subscription")
            .field("logs", &logs)
            .field("start_position", &self.start_position)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}
