//! Streams of the Mercure hub: the updates in its topic that pass a subscriber's [`StreamFilter`].

use std::sync::Arc;

use super::{Kind, NotServing, Start, Stream, StreamRequest, Subscriber};
use crate::broker::Encoding;
use crate::broker::frame::GapReason;
use crate::domain::{Position, Selection, TopicName};
use crate::mercure::StreamFilter;
use crate::node::presence::PresenceGuard;
use crate::node::{Node, PresenceUser, ReadError};
use crate::state::{HistoryScan, View, WantedMessages};

/// The parameters of a stream of the hub. See [`StreamRequest`] for the shared fields.
#[derive(Debug)]
pub(crate) struct HubStreamRequest {
    pub(crate) filter: StreamFilter,
    pub(crate) start: Start,
    /// Whether the response's headers tell the client that it has missed no update since its `Last-Event-ID`.
    pub(crate) is_complete: bool,
    /// The subscriptions that are listed as active while the stream is open.
    pub(crate) subscriptions: Vec<PresenceUser>,
    /// Some Mercure clients pass every event to the application, so the broker's own (`repl.*`) are opt-in.
    pub(crate) control_events: bool,
    pub(crate) subscriber: Subscriber,
}

/// The state that is specific to a stream of the hub.
#[derive(Debug)]
pub(super) struct HubStreamState {
    pub(super) filter: Arc<StreamFilter>,
    pub(super) control_events: bool,
    /// Whether the client has an event id, and assumes that no update after it is missing.
    pub(super) is_complete: bool,
    /// The position up to which the hub's history has been searched for this stream's updates.
    searched_up_to: Position,
    /// Whether the stream has reported the updates that were lost to disk damage, which the index lacks.
    has_reported_damage: bool,
    _subscriptions: Box<[PresenceGuard]>,
}

impl HubStreamState {
    /// Whether a gap must end the stream. Without control events, only the headers of the next response can report the
    /// gap.
    pub(super) fn ends_at_gap(&self) -> bool {
        self.is_complete && !self.control_events
    }
}

impl Node {
    /// Opens a stream of the hub.
    pub(crate) fn hub_stream(&self, request: HubStreamRequest) -> Result<Stream, NotServing> {
        self.check_serving()?;
        let HubStreamRequest { filter, start, is_complete, subscriptions, control_events, subscriber } = request;
        let (subscription, filter) = self.inner.broker.subscribe_filtered(filter);
        let selection = Selection { topics: filter.hub_topics().collect(), ..Selection::default() };
        let hub = HubStreamState {
            filter,
            control_events,
            is_complete,
            searched_up_to: Position::ZERO,
            has_reported_damage: false,
            _subscriptions: self.register_active_subscriptions(subscriptions),
        };
        // A hub stream may replay any amount of history. With a limit, if a publisher reuses an id, a client that is
        // cut off would resume at the same update forever.
        let request = StreamRequest { subscriber, ..StreamRequest::new(selection, Encoding::Value, start) };
        Ok(self.start_stream(request, subscription, Kind::Hub(Box::new(hub))))
    }
}

impl Stream {
    pub(super) fn hub(&self) -> Option<&HubStreamState> {
        if let Kind::Hub(hub) = &self.kind { Some(hub) } else { None }
    }

    /// Fills the backlog with the next matching updates up to the position `upto`, and reports missed ones (gaps).
    pub(super) async fn fill_backlog_with_hub_updates(
        &mut self,
        upto: Position,
        gap_reason: GapReason,
    ) -> Result<(), ReadError> {
        let Kind::Hub(hub) = &mut self.kind else { return Ok(()) };
        let after = self.position.max(hub.searched_up_to);
        if after >= upto {
            return Ok(());
        }

        let (updates, searched_up_to) = self.node.next_hub_updates(&hub.filter, after, upto, self.cpu_account).await?;
        hub.searched_up_to = searched_up_to;
        let damaged = if hub.has_reported_damage {
            Vec::new()
        } else {
            self.node.topics_damaged_after(hub.filter.hub_topics(), after)
        };
        hub.has_reported_damage |= !damaged.is_empty();

        // Gaps are read after the search, so that they include updates that were evicted during it.
        let (gaps, next) = self.node.inner.consensus.replica().read(|machine| {
            let gap = |topic: &TopicName| Some((topic.clone(), machine.gap(topic, after)?));
            let kept = updates
                .iter()
                .find(|update| machine.loss_reason(&update.topic, update.position, View::Retained).is_none());
            let first = || {
                HistoryScan::new(Arc::clone(&self.selection), WantedMessages::After(after), upto)
                    .finish(machine)
                    .unread
                    .first()
            };
            let next = kept.map(|update| update.position).or_else(first);
            (self.selection.topics.iter().filter_map(gap).collect(), next.unwrap_or(upto.next()))
        });

        self.replay().backlog = updates;
        self.announce_gaps(gap_reason, gaps, false, next);
        if !damaged.is_empty() {
            self.announce_gap(self.cursor(), GapReason::Retention, &damaged, next);
        }
        Ok(())
    }
}
