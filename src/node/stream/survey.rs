//! The survey phase of a stream: finds the topics that have history for it, and reports the gaps before that.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::{Phase, Start, Stream};
use crate::broker::frame::GapReason;
use crate::domain::{Cursor, Position};
use crate::state::{Found, Survey, Wanted};

#[derive(Debug)]
pub(super) struct Surveying {
    survey: Survey,
    upto: Position,
    gap_reason: GapReason,
    /// The client's cursor, if it belongs to another history.
    foreign: Option<Cursor>,
}

impl Stream {
    /// `from`: where the subscription begins.
    pub(super) fn start(&mut self, start: Start, tail: Option<u64>, from: Position) {
        let (wanted, foreign) = match (start, tail) {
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
        self.begin_survey(wanted, from, GapReason::Retention, foreign);
    }

    /// Subscribes anew, and reads what comes before that from history.
    pub(super) fn catch_up(&mut self, gap_reason: GapReason) {
        let upto = self.subscription.resubscribe();
        self.begin_survey(Wanted::After(self.position), upto, gap_reason, None);
    }

    fn begin_survey(&mut self, wanted: Wanted, upto: Position, gap_reason: GapReason, foreign: Option<Cursor>) {
        let survey = Survey::new(Arc::clone(&self.selection), wanted, upto);
        self.phase = Phase::Survey(Box::new(Surveying { survey, upto, gap_reason, foreign }));
    }

    /// Takes one step.
    pub(super) async fn survey(&mut self) {
        let Phase::Survey(surveying) = &mut self.phase else { return };
        let Surveying { upto, gap_reason, foreign, .. } = **surveying;
        match self.node.inner.consensus.replica().read(|machine| surveying.survey.step(machine)) {
            ControlFlow::Continue(work) => {
                self.node.pace(self.payer, work).await;
                self.keep_alive();
            }
            ControlFlow::Break(Found { after, first, unread, gaps, has_unnamed_gap, truncated }) => {
                let (gaps, truncated) = (gaps.into_vec(), truncated.into_vec());
                (self.position, self.unread, self.phase) = (after, unread, Phase::History { upto, gap_reason });
                if self.registration.record.start().is_none() {
                    self.registration.record_holes(upto);
                    self.registration.record_start(after);
                }
                let next = first.unwrap_or_else(|| self.node.cursor().position.max(upto).next());
                if let Some(cursor) = foreign {
                    self.announce_gap(cursor, GapReason::Epoch, &[], next);
                } else if self.is_revoked() {
                    // Whoever resumes here must learn what was left unsaid.
                    self.position = if truncated.is_empty() { after } else { Position::ZERO };
                } else if truncated.is_empty() {
                    self.announce_gaps(gap_reason, gaps, has_unnamed_gap, next);
                } else {
                    let beginning = Cursor { epoch: self.node.epoch(), position: Position::ZERO };
                    self.announce_gap(beginning, gap_reason, &truncated, next);
                }
            }
        }
    }
}
