//! The topic search phase of a stream: finds the topics that have history to send, and reports the gaps before that
//! history.

use std::ops::ControlFlow;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::auth::wait_for_revocation;
use super::window::{MemoryReservation, ReplayTopicWindow, UNRESERVED_TOPICS_MAX};
use super::{Phase, Start, Stream};
use crate::broker::frame::GapReason;
use crate::domain::{Cursor, Position};
use crate::node::CpuAccount;
use crate::state::{HistoryScan, HistoryScanResult, WantedMessages};

#[derive(Debug)]
pub(super) struct UnreadTopicSearch {
    scan: HistoryScan,
    upto: Position,
    gap_reason: GapReason,
    /// The client's cursor if it is [foreign](crate::node::cursors), which is reported as a gap.
    foreign_cursor: Option<Cursor>,
    /// The pending request for a share of the node's memory budget, which a stream needs to replay very many topics at
    /// once.
    pending_reservation: Option<oneshot::Receiver<MemoryReservation>>,
    reservation: Option<MemoryReservation>,
}

impl Stream {
    /// Enters the stream's first phase. `from` is the position at which its subscription to the broker begins.
    pub(super) fn start(&mut self, start: Start, tail: Option<u64>, from: Position) {
        let wanted = match (start, tail) {
            (Start::Now, None) => {
                self.registration.record_start(from);
                return self.go_live();
            }
            (Start::Now, Some(count)) => {
                // The stream sends only the last `count` messages of each topic. With several topics, it may thus skip
                // messages that are newer than the first one that it sends.
                if self.selection.topics.len() > 1 || !self.selection.patterns.is_empty() {
                    self.registration.record_retained_messages_omitted(from);
                }
                WantedMessages::Tail(count)
            }
            (Start::Earliest, _) => WantedMessages::Retained,
            (Start::Since(time), _) => WantedMessages::Since(time),
            (Start::Cursor(cursor), _) if self.node.is_foreign(cursor) => {
                return self.start_with_foreign_cursor(cursor, from);
            }
            (Start::Cursor(Cursor { position, .. }), _) => {
                self.position = position;
                self.registration.record_start(position);
                if position > from {
                    return self.begin_waiting_for_cursor();
                }
                WantedMessages::After(position)
            }
        };
        self.begin_topic_search(self.new_topic_search(wanted, from, GapReason::Retention));
    }

    /// Reports a gap, and then sends all retained messages up to `from`.
    pub(super) fn start_with_foreign_cursor(&mut self, cursor: Cursor, from: Position) {
        self.registration.forget_start();
        let search = self.new_topic_search(WantedMessages::Retained, from, GapReason::Retention);
        self.begin_topic_search(UnreadTopicSearch { foreign_cursor: Some(cursor), ..search });
    }

    /// Subscribes to the broker again, and reads the messages before the new subscription from history.
    pub(super) fn catch_up(&mut self, gap_reason: GapReason) {
        if self.is_latest() {
            return self.request_round();
        }

        let upto = self.subscription.resubscribe();
        self.begin_topic_search(self.new_topic_search(WantedMessages::After(self.position), upto, gap_reason));
    }

    /// Continues after the topics in memory have been replayed: searches for the remaining topics with unread messages,
    /// or switches to live delivery if there are none.
    pub(super) fn search_more_topics_or_go_live(&mut self, upto: Position, gap_reason: GapReason) {
        let replay = self.replay();
        let scan_context = replay.scan_context;
        let search_cost = std::mem::take(&mut replay.search_cost);
        let Some((after, topics)) = std::mem::take(&mut replay.window).into_next_start_and_size() else {
            self.position = self.position.max(upto);
            return self.go_live();
        };

        self.position = after;
        let pending_reservation = if topics > UNRESERVED_TOPICS_MAX {
            Some(self.node.request_replay_memory(self.cpu_account, topics, search_cost))
        } else {
            None
        };
        self.begin_topic_search(UnreadTopicSearch {
            pending_reservation,
            ..self.new_topic_search(WantedMessages::Rest(after, scan_context), upto, gap_reason)
        });
    }

    fn new_topic_search(&self, wanted: WantedMessages, upto: Position, gap_reason: GapReason) -> UnreadTopicSearch {
        let scan = HistoryScan::new(Arc::clone(&self.selection), wanted, upto);
        UnreadTopicSearch { scan, upto, gap_reason, foreign_cursor: None, pending_reservation: None, reservation: None }
    }

    fn begin_topic_search(&mut self, search: UnreadTopicSearch) {
        self.phase = Phase::TopicSearch(Box::new(search));
    }

    /// Does a bounded amount of the search for topics with unread messages. Enters the history phase when the search is
    /// complete.
    pub(super) async fn continue_topic_search(&mut self) {
        if self.announce_deletions() {
            return;
        }

        // A `repl.gap` event names up to `gap_topics_max` topics. Collect more than that, since gaps that were already
        // reported are filtered out later.
        let gaps_max = usize::from(self.gap_topics_max) + self.replay().reported_gaps.len();
        let Phase::TopicSearch(search) = &mut self.phase else { return };
        if let Some(pending_reservation) = &mut search.pending_reservation {
            tokio::select! {
                reservation = pending_reservation => {
                    search.pending_reservation = None;
                    search.reservation = reservation.ok();
                }
                () = self.timer.as_mut() => self.keep_alive(),
                () = self.migration.wait_for_migration(&self.node.inner.migrations), if self.end_state.deadline().is_none() => {}
                () = wait_for_revocation(self.auth.as_deref()) => {}
            }
            return;
        }

        let UnreadTopicSearch { upto, gap_reason, foreign_cursor, .. } = **search;
        let topics_max = search.reservation.as_ref().map_or(UNRESERVED_TOPICS_MAX, |reservation| reservation.topics);
        match self.node.inner.consensus.replica().read(|machine| search.scan.step(machine)) {
            ControlFlow::Continue(search_cost) => {
                // If the stream has reserved memory for this search, its client was charged for the CPU time then, and
                // isn't charged again.
                let cpu_account = if search.reservation.is_some() { CpuAccount::default() } else { self.cpu_account };
                let found = &mut search.scan.found;
                // Trimming the found topics to `topics_max` takes linear time, so it is done only once there are 25%
                // too many.
                if found.unread.next.len() > topics_max + topics_max / 4 {
                    found.unread.keep_earliest_topics(topics_max);
                }

                let after = found.start_after;
                let deleted = found.truncate_gaps(gaps_max);
                if !deleted.is_empty() {
                    // Deletion events need a cursor. `after` is valid here, since deletions are found only once the
                    // start position is known.
                    self.start_after(after, upto);
                    self.replay().unreported_deletions = deleted;
                }

                self.replay().search_cost += search_cost;
                self.node.charge_cpu_time(cpu_account, search_cost).await;
                self.keep_alive();
            }
            ControlFlow::Break(mut found) => {
                found.unread.keep_earliest_topics(topics_max);
                let window =
                    ReplayTopicWindow::new(&self.node, std::mem::take(&mut found.unread), search.reservation.take());
                let replay = self.replay();
                replay.window = window;
                replay.scan_context = found.scan_context;
                replay.unreported_deletions = found.truncate_gaps(gaps_max);

                self.phase = Phase::History { upto, gap_reason };
                self.start_after(found.start_after, upto);
                self.announce_found_gaps(found, upto, gap_reason, foreign_cursor);
            }
        }
    }

    fn start_after(&mut self, after: Position, upto: Position) {
        self.position = after;
        if self.registration.record.start_position().is_none() {
            self.registration.record_evicted_messages_omitted(upto);
            self.registration.record_start(after);
        }
    }

    fn announce_found_gaps(
        &mut self,
        found: HistoryScanResult,
        upto: Position,
        gap_reason: GapReason,
        foreign_cursor: Option<Cursor>,
    ) {
        let HistoryScanResult { first_readable: first, gaps, has_unnamed_gap, truncated_topics: truncated, .. } = found;
        let gaps = gaps.into_vec();
        let truncated = truncated.into_vec();
        let next = first.unwrap_or_else(|| self.node.cursor().position.max(upto).next());

        if let Some(cursor) = foreign_cursor {
            self.announce_gap(cursor, GapReason::Epoch, &[], next);
        } else if self.is_revoked() {
            // A revoked stream reports no gaps. Rewind its cursor, so that the client learns of them when it resumes.
            if !truncated.is_empty() {
                self.position = Position::ZERO;
            }
        } else if truncated.is_empty() {
            self.announce_gaps(gap_reason, gaps, has_unnamed_gap, next);
        } else {
            let beginning = Cursor { epoch: self.node.epoch(), position: Position::ZERO };
            self.announce_gap(beginning, gap_reason, &truncated, next);
        }
    }
}
