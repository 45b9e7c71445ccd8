//! Control events of a stream: gaps (missed messages), keep-alive, end, and move to another node.

use std::time::Duration;

use tokio::time::Instant;

use super::{EndState, HubStreamState, Kind, KnownVersions, Phase, Stream, raw};
use crate::broker::frame::{self, AuthReason, Control, GapReason};
use crate::control::isolation::{Evacuation, StreamAction};
use crate::diagnosis::EndReason;
use crate::domain::{Cursor, Position, TopicName};
use crate::node::migration::{MigrationScope, StreamMigration};
use crate::state::{Gap, Missed};

/// The most reported gaps that a stream remembers in order not to repeat them. Beyond that, it may report a gap twice.
const REMEMBERED_GAPS_MAX: usize = 512;

/// How many deleted topics are reported to a client at a time. This limits the queued events to the size of a page of
/// history.
const DELETIONS_PER_BATCH_MAX: usize = 128;

impl Stream {
    /// Reports the gaps after [`Self::position`] that were not reported yet. `next` is the position of the next
    /// available message.
    pub(super) fn announce_gaps(
        &mut self,
        gap_reason: GapReason,
        gaps: Vec<(TopicName, Gap)>,
        has_unnamed_gap: bool,
        next: Position,
    ) {
        let position = self.position;
        let reported_gaps = &mut self.replay().reported_gaps;
        reported_gaps.retain(|_, gap| gap.missed.is_some_and(|missed| position < missed.up_to()));
        if reported_gaps.len() > REMEMBERED_GAPS_MAX {
            reported_gaps.clear();
        }

        let mut evicted = Vec::new();
        let mut recreated = Vec::new();
        let mut deleted = Vec::new();
        for (topic, gap) in gaps {
            let reported = reported_gaps.insert(topic.clone(), gap).unwrap_or_default();
            if gap.missed != reported.missed {
                match gap.missed {
                    Some(Missed::Evicted { up_to }) => evicted.push((topic.clone(), up_to)),
                    Some(Missed::Deleted { up_to }) => recreated.push((topic.clone(), up_to)),
                    None => {}
                }
            }
            if gap.deleted && !reported.deleted {
                deleted.push(topic);
            }
        }

        if !evicted.is_empty() {
            self.announce_losses(gap_reason, evicted, next);
        }
        if !recreated.is_empty() {
            self.announce_losses(GapReason::Recreated, recreated, next);
        }
        // This gap needs its own event, because clients assume that a gap which names topics affects only those topics.
        if has_unnamed_gap {
            self.announce_gap(self.cursor(), GapReason::Recreated, &[], next);
        }

        for topic in deleted {
            self.push_control(&Control::Topic { topic: &topic, deleted: true });
        }
    }

    /// Reports one gap for several topics. `losses` has each topic with the position of its last missed message.
    fn announce_losses(&mut self, reason: GapReason, mut losses: Vec<(TopicName, Position)>, next: Position) {
        losses.truncate(self.gap_topics_max.into());
        let topics: Vec<_> = losses.iter().map(|(topic, _)| topic.clone()).collect();
        if !self.has_detailed_gaps {
            return self.announce_gap(self.cursor(), reason, &topics, next);
        }

        // A recreated topic may have evicted newer messages too, for which there is no separate gap.
        if reason == GapReason::Recreated {
            self.node.inner.consensus.replica().read(|machine| {
                for (topic, last_missed) in &mut losses {
                    if let Some(Gap { missed: Some(later), .. }) = machine.gap(topic, *last_missed) {
                        *last_missed = later.up_to();
                    }
                }
            });
        }

        let gap = self.record_gap(self.cursor(), reason, &topics, next);
        if let Some(poll) = self.poll_mut() {
            poll.note_control_event(&gap);
        }

        let mut encoded = String::new();
        frame::detailed_gap(&gap, losses.iter().map(|(_, last_missed)| *last_missed), self.cursor(), &mut encoded);
        self.queue(encoded.as_bytes().into());
    }

    /// Tells the client of the next batch of deleted topics that were found while catching up. Returns whether there
    /// were any.
    pub(super) fn announce_deletions(&mut self) -> bool {
        let deleted = &mut self.replay().unreported_deletions;
        let next: Vec<_> = deleted.drain(..deleted.len().min(DELETIONS_PER_BATCH_MAX)).collect();
        for topic in &next {
            self.push_control(&Control::Topic { topic, deleted: true });
        }
        !next.is_empty()
    }

    /// Reports a gap to the client, and records it in the user's history. `next` is the position of the next available
    /// message.
    pub(super) fn announce_gap(&mut self, requested: Cursor, reason: GapReason, topics: &[TopicName], next: Position) {
        let gap = self.record_gap(requested, reason, topics, next);
        self.push_control(&gap);
    }

    /// Records a gap in the stream's state and in the user's history, and returns the event that reports it.
    fn record_gap<'a>(
        &mut self,
        requested: Cursor,
        reason: GapReason,
        topics: &'a [TopicName],
        next: Position,
    ) -> Control<'a> {
        let first_available = Cursor { epoch: self.node.epoch(), position: next };
        let topics = topics.get(..self.gap_topics_max.into()).unwrap_or(topics);

        self.record_gap_in_user_history(requested.position, reason, topics, next);
        if let Some(with_gap) = &mut self.resumed_with_gap {
            *with_gap = true;
        }
        if let (GapReason::Epoch, Some(watch)) = (reason, &mut self.presence_watch) {
            // The client's cursor is foreign, so its versions of the member lists are invalid too.
            watch.known_versions = KnownVersions::Nothing;
        }
        if self.hub().is_some_and(HubStreamState::ends_at_gap) {
            self.end_state.end(EndReason::Cut);
        }

        Control::Gap { requested, first_available, reason, topics }
    }

    pub(super) fn push_control(&mut self, control: &Control<'_>) {
        if let Some(poll) = self.poll_mut() {
            poll.note_control_event(control);
        }

        let mut encoded = String::new();
        match &self.kind {
            Kind::Raw(_) => raw::encode_control(control, &mut encoded),
            Kind::Hub(hub) if !hub.control_events => encoded.push_str(frame::COMMENT),
            Kind::Plain | Kind::Hub(_) | Kind::Poll(_) => frame::control(control, self.event_id(), &mut encoded),
        }
        self.queue(encoded.as_bytes().into());
    }

    /// On an idle stream, sends an SSE comment, or the new cursor if there were messages in other topics.
    pub(super) fn keep_alive(&mut self) {
        self.cut_if_topic_never_created();
        if self.heartbeat_due() <= Instant::now() {
            let early_heartbeat = self.early_heartbeat;
            let resume_at = match self.phase {
                // An early heartbeat is always a comment, which is the cheapest to write.
                Phase::Live if early_heartbeat.is_pending() => None,
                Phase::Live => self.subscription.resume_position().filter(|resume_at| *resume_at > self.position),
                Phase::Waiting { .. }
                | Phase::TopicSearch(_)
                | Phase::History { .. }
                | Phase::RoundDue
                | Phase::Round(_) => None,
            };
            match resume_at {
                Some(resume_at) => {
                    self.position = resume_at;
                    self.push_control(&Control::Cursor { cursor: self.cursor() });
                }
                None => self.queue(frame::COMMENT.as_bytes().into()),
            }
            self.last_sent = Instant::now();
            self.early_heartbeat = early_heartbeat.after_heartbeat();
        }
        self.reset_timer();
    }

    /// Ends a stream whose authorization has ended. The client will request a new token at once, so the event is
    /// delayed until a new token would be valid.
    pub(super) async fn close_unauthorized(&mut self, reason: AuthReason) {
        self.push_control(&Control::Auth { reason });
        self.end_state.end(match reason {
            AuthReason::Expired => EndReason::Expired,
            AuthReason::Revoked => EndReason::Revoked,
        });
        if let Some(subject) = self.auth.take().and_then(|auth| auth.identity.subject) {
            self.node.wait_until_new_tokens_are_valid(subject).await;
        }
    }

    /// Sends a move event if this stream is being migrated to another node. Returns whether it did.
    pub(super) fn announce_move(&mut self) -> bool {
        let Some(migration) = self.migration.take_new_migration(&self.node.inner.migrations) else { return false };
        let is_eligible = match migration.scope {
            MigrationScope::All => true,
            MigrationScope::Isolated(evacuation) => return self.announce_evacuation(&migration, evacuation),
            // An automatic rebalancing, which sets `max_generation`, is more careful than an operator's: it moves only
            // streams that their clients could reopen.
            MigrationScope::Surplus { max_generation, .. } => {
                !self.is_exempt_from_rebalancing() && (max_generation.is_none() || self.can_be_reopened())
            }
        };
        if !is_eligible || !self.migration.try_join_migration(&migration) {
            return false;
        }

        // A poll on a draining node needs no move event, since the node rejects the next poll anyway. It ends at a
        // random time instead, so that clients don't all reconnect at once.
        if migration.scope == MigrationScope::All
            && let Some(poll) = self.poll_mut()
        {
            poll.end_within(migration.window);
            return false;
        }

        let end = migration.random_close_time();
        self.begin_move(&migration, migration.window, Some(end));
        if let Some(presence) = &mut self.presence
            && matches!(migration.scope, MigrationScope::Surplus { .. })
        {
            presence.expect_reconnect_after_close(end);
        }
        true
    }

    /// Tells the client to leave this node, which is cut off from the cluster, unless the stream is to be kept or has
    /// already had the same instruction. Returns whether it sent a move event.
    fn announce_evacuation(&mut self, migration: &StreamMigration, evacuation: Evacuation) -> bool {
        if self.is_raw() {
            return false;
        }
        let action = if self.is_presence_member() { evacuation.members } else { evacuation.others };
        if !self.migration.update_isolation_action(action) {
            return false;
        }

        match action {
            StreamAction::Keep => return false,
            StreamAction::Ask => self.begin_move(migration, migration.window, None),
            StreamAction::Close => self.begin_move(migration, Duration::ZERO, Some(Instant::now())),
        }
        self.migration.try_join_migration(migration);
        true
    }

    /// Asks the client to move within `window`. The stream is closed at the deadline, if there is one.
    fn begin_move(&mut self, migration: &StreamMigration, window: Duration, deadline: Option<Instant>) {
        let within_ms = u64::try_from(window.as_millis()).unwrap_or(u64::MAX);
        self.push_control(&Control::Move { nodes: &migration.shuffled_target_urls(), within_ms });
        self.end_state = EndState::Moving { deadline };
        self.reset_timer();
    }

    /// Whether this stream is exempt from load rebalancing. The reader of a raw stream may not be able to resume, and
    /// moving an active Mercure subscription would announce that its subscriber has left.
    pub(super) fn is_exempt_from_rebalancing(&self) -> bool {
        self.is_raw() || self.hub().is_some() && self.is_presence_member()
    }

    /// Whether this stream makes its user a presence member, or appears among the Mercure hub's active subscriptions.
    pub(super) fn is_presence_member(&self) -> bool {
        (self.presence.is_some() || self.hub().is_some()) && self.node.names_presence_topic(&self.selection)
    }
}
