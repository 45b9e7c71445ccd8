//! The survey phase of a stream: finds the topics that have history to send, and reports the gaps before that history.

use std::ops::ControlFlow;
use std::sync::Arc;

use tokio::sync::oneshot;

use super::auth::revocation;
use super::window::{BASE_TOPICS, Share, Window};
use super::{Phase, Start, Stream};
use crate::broker::frame::GapReason;
use crate::domain::{Cursor, Position};
use crate::node::Payer;
use crate::state::{Found, Survey, Wanted};

#[derive(Debug)]
pub(super) struct Surveying {
    survey: Survey,
    upto: Position,
    gap_reason: GapReason,
    /// The client's cursor, if it belongs to another history.
    foreign_cursor: Option<Cursor>,
    /// The pending request for a share of the window budget, which a large window needs.
    pending_share: Option<oneshot::Receiver<Share>>,
    share: Option<Share>,
}

impl Stream {
    /// Enters the stream's first phase. `from` is the position at which its subscription to the broker begins.
    pub(super) fn start(&mut self, start: Start, tail: Option<u64>, from: Position) {
        let (wanted, foreign_cursor) = match (start, tail) {
            (Start::Now, None) => {
                self.registration.record_start(from);
                return self.go_live();
            }
            (Start::Now, Some(count)) => {
                // The tail of one topic may begin before that of another.
                if self.selection.topics.len() > 1 || !self.selection.patterns.is_empty() {
                    self.registration.record_skips(from);
                }
                (Wanted::Tail(count), None)
            }
            (Start::Earliest, _) => (Wanted::Retained, None),
            (Start::Since(time), _) => (Wanted::Since(time), None),
            (Start::Cursor(cursor), _) if cursor.epoch != self.node.epoch() => (Wanted::Retained, Some(cursor)),
            (Start::Cursor(Cursor { position, .. }), _) => {
                self.position = position;
                self.registration.record_start(position);
                if position > from {
                    return self.begin_waiting();
                }
                (Wanted::After(position), None)
            }
        };

        self.begin_survey(Surveying { foreign_cursor, ..self.surveying(wanted, from, GapReason::Retention) });
    }

    /// Subscribes to the broker again, and reads the messages before the new subscription from history.
    pub(super) fn catch_up(&mut self, gap_reason: GapReason) {
        let upto = self.subscription.resubscribe();
        self.begin_survey(self.surveying(Wanted::After(self.position), upto, gap_reason));
    }

    /// Finishes a window. Surveys the messages that the window left out, or goes live if there are none.
    pub(super) fn leave_window(&mut self, upto: Position, gap_reason: GapReason) {
        let replay = self.replay();
        let surveyed = replay.surveyed;
        let work = std::mem::take(&mut replay.work);
        let Some((after, topics)) = std::mem::take(&mut replay.window).into_next() else {
            self.position = self.position.max(upto);
            return self.go_live();
        };

        self.position = after;
        let pending_share =
            if topics > BASE_TOPICS { Some(self.node.request_share(self.payer, topics, work)) } else { None };
        self.begin_survey(Surveying {
            pending_share,
            ..self.surveying(Wanted::Rest(after, surveyed), upto, gap_reason)
        });
    }

    fn surveying(&self, wanted: Wanted, upto: Position, gap_reason: GapReason) -> Surveying {
        let survey = Survey::new(Arc::clone(&self.selection), wanted, upto);
        Surveying { survey, upto, gap_reason, foreign_cursor: None, pending_share: None, share: None }
    }

    fn begin_survey(&mut self, surveying: Surveying) {
        self.phase = Phase::Survey(Box::new(surveying));
    }

    /// Takes one step of the survey.
    pub(super) async fn survey(&mut self) {
        if self.announce_deletions() {
            return;
        }

        // Keep enough gaps to fill an event even after those that were already reported are removed.
        let gaps_max = usize::from(self.gap_topics_max) + self.replay().announced.len();
        let Phase::Survey(surveying) = &mut self.phase else { return };
        if let Some(pending_share) = &mut surveying.pending_share {
            tokio::select! {
                share = pending_share => {
                    surveying.pending_share = None;
                    surveying.share = share.ok();
                }
                () = self.timer.as_mut() => self.keep_alive(),
                () = self.migration.begun(&self.node.inner.migrations), if self.ending.deadline().is_none() => {}
                () = revocation(self.auth.as_deref()) => {}
            }
            return;
        }

        let Surveying { upto, gap_reason, foreign_cursor, .. } = **surveying;
        let topics_max = surveying.share.as_ref().map_or(BASE_TOPICS, |share| share.topics);
        match self.node.inner.consensus.replica().read(|machine| surveying.survey.step(machine)) {
            ControlFlow::Continue(work) => {
                // A survey with a share was paid for in advance.
                let payer = if surveying.share.is_some() { Payer::default() } else { self.payer };
                let found = &mut surveying.survey.found;
                // Truncating takes time proportional to the window's size, so it waits until the excess is a quarter.
                if found.unread.next.len() > topics_max + topics_max / 4 {
                    found.unread.keep_first(topics_max);
                }

                let after = found.after;
                let deleted = found.keep_gaps(gaps_max);
                if !deleted.is_empty() {
                    // Only a survey that knows where the stream starts finds gaps.
                    self.start_after(after, upto);
                    self.replay().deleted = deleted;
                }

                self.replay().work += work;
                self.node.pace(payer, work).await;
                self.keep_alive();
            }
            ControlFlow::Break(mut found) => {
                found.unread.keep_first(topics_max);
                let window = Window::new(&self.node, std::mem::take(&mut found.unread), surveying.share.take());
                let replay = self.replay();
                replay.window = window;
                replay.surveyed = found.surveyed;
                replay.deleted = found.keep_gaps(gaps_max);

                self.phase = Phase::History { upto, gap_reason };
                self.start_after(found.after, upto);
                self.announce_found(found, upto, gap_reason, foreign_cursor);
            }
        }
    }

    fn start_after(&mut self, after: Position, upto: Position) {
        self.position = after;
        if self.registration.record.start().is_none() {
            self.registration.record_holes(upto);
            self.registration.record_start(after);
        }
    }

    fn announce_found(&mut self, found: Found, upto: Position, gap_reason: GapReason, foreign_cursor: Option<Cursor>) {
        let Found { first, gaps, has_unnamed_gap, truncated, .. } = found;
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
