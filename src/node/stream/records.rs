//! Records a stream's start, gaps and end among its user's recent events, which are used to diagnose missed messages.

use super::{Kind, Phase, Stream};
use crate::broker::frame::GapReason;
use crate::diagnosis::{EndReason, Event, Loss, Name, Names};
use crate::domain::{Position, TopicName, UserId};
use crate::state::Missed;

impl Stream {
    /// The stream's number on this node.
    pub(crate) fn id(&self) -> u64 {
        self.registration.id
    }

    pub(crate) fn user(&self) -> Option<&UserId> {
        self.registration.record.metadata.user.as_ref()
    }

    /// The topics, patterns or Mercure selectors that the stream reads.
    pub(crate) fn names(&self) -> Names {
        match self.hub() {
            Some(hub) => hub.filter.subscribed().map(|selector| Name::Selector(selector.into())).collect(),
            None => Names::from(&*self.selection),
        }
    }

    /// Records the stream's start in its user's history, once it is certain to be served. `asked` is what the client
    /// requested, if that may be more than the stream reads.
    pub(crate) fn record_start_in_user_history(&mut self, asked: Option<Names>) {
        if self.try_continue_poll_series() {
            return;
        }

        self.record_user_event(|| {
            let (asked, narrowed) = match (asked, self.names()) {
                (Some(asked), reads) if asked != reads => (asked, Some(reads)),
                (_, reads) => (reads, None),
            };
            Event::Opened {
                stream: self.diagnostic_stream_id(),
                asked,
                narrowed,
                after: self.registration.record.start_position(),
            }
        });
    }

    /// Ends the stream as stalled because its connection has timed out, which can happen without a blocked write.
    pub(crate) fn mark_stalled(&mut self) {
        self.end_state.end(EndReason::Stalled);
    }

    /// Records the stream's end in its user's history. Call this before dropping the stream, so that a diagnosis always
    /// finds it either open or recorded.
    pub(crate) fn record_end_in_user_history(&mut self) -> EndReason {
        let record = &self.registration.record;
        if self.is_reassembling() {
            self.registration.record_retained_messages_omitted(self.position);
        }
        let reason = self.end_state.end(if record.is_stalled() { EndReason::Stalled } else { EndReason::Closed });
        self.record_user_event(|| Event::Ended { coverage: record.coverage(self.diagnostic_stream_id()), reason });
        reason
    }

    /// Records a gap in the user's history. `next` is the position of the next available message of any topic.
    pub(super) fn record_gap_in_user_history(
        &self,
        after: Position,
        reason: GapReason,
        topics: &[TopicName],
        next: Position,
    ) {
        // A gap can't extend beyond the position where live delivery begins, because the broker delivers later messages
        // even if their topics have evicted them.
        let live_after = if let Phase::History { upto, .. } = self.phase { upto } else { self.position };
        self.registration.record_evicted_messages_omitted(live_after);

        let last_lost = |topic| {
            let missed = self.replay.as_ref().and_then(|replay| replay.reported_gaps.get(topic)?.missed);
            let missed = missed.map(Missed::up_to);
            missed.unwrap_or_default().max(Position::new(next.get().saturating_sub(1))).min(live_after)
        };

        self.record_user_event(|| Event::Gap {
            stream: self.diagnostic_stream_id(),
            loss: match reason {
                GapReason::Retention => Loss::Expired,
                GapReason::Overrun => Loss::Overrun,
                GapReason::Recreated => Loss::Deleted,
                GapReason::Epoch => Loss::ForeignCursor,
            },
            topics: topics.iter().cloned().map(Name::Topic).collect(),
            after,
            up_to: topics.iter().map(last_lost).collect(),
        });
    }

    fn diagnostic_stream_id(&self) -> u64 {
        self.poll().map_or(self.id(), |poll| poll.series)
    }

    /// Returns whether this is a poll that continues earlier polls, which diagnostics show as one stream. A poll
    /// without a token adopts the id of the user's polls that ended at its cursor.
    fn try_continue_poll_series(&mut self) -> bool {
        let Kind::Poll(poll) = &mut self.kind else { return false };
        if !poll.is_first() {
            return true;
        }

        let record = &self.registration.record;
        let find = |user| self.node.inner.user_history.lock().series_before(user, &record.coverage(poll.series));
        let Some(series) = record.metadata.user.as_ref().and_then(find) else { return false };
        poll.series = series;
        true
    }

    fn record_user_event(&self, event: impl FnOnce() -> Event) {
        if let Some(user) = self.user() {
            self.node.record_user_event(user, event());
        }
    }
}
