//! Control events of a stream: gaps, presence, keep-alive, end, and move.

use tokio::time::Instant;

use super::{Phase, Stream};
use crate::broker::frame::{self, Control, GapReason};
use crate::domain::{Cursor, Position, TopicName};
use crate::state::{Gap, Machine, Missed};

/// Maximum number of topics that one `repl.gap` names.
const GAP_TOPICS_MAX: usize = 100;

impl Stream {
    /// Reports what is missing after [`Self::position`], unless that was done before.
    /// The next message that there is comes at `next`, if that is known.
    pub(super) fn announce_missed(
        &mut self,
        missed: GapReason,
        (gaps, forgotten): (Vec<(TopicName, Gap)>, bool),
        next: Option<Position>,
    ) {
        let (mut evicted, mut recreated, mut deleted) = (Vec::new(), Vec::new(), Vec::new());
        for (topic, gap) in gaps {
            let reported = self.announced.insert(topic.clone(), gap).unwrap_or_default();
            match gap.missed.filter(|_| gap.missed != reported.missed) {
                Some(Missed::Evicted { .. }) => evicted.push(topic.clone()),
                Some(Missed::Deleted { .. }) => recreated.push(topic.clone()),
                None => {}
            }
            if gap.deleted && !reported.deleted {
                deleted.push(topic);
            }
        }
        let requested = self.cursor();
        if !evicted.is_empty() {
            self.announce_gap(requested, missed, &evicted, next);
        }
        if !recreated.is_empty() || (forgotten && !self.forgotten_announced) {
            self.forgotten_announced |= forgotten;
            self.announce_gap(requested, GapReason::Recreated, &recreated, next);
        }
        for topic in deleted {
            self.push_control(&Control::Topic { topic: &topic, deleted: true });
        }
    }

    /// What is missing after [`Self::position`], and whether there may have been more topics, whose names are forgotten.
    pub(super) fn gaps(&self, machine: &Machine) -> (Vec<(TopicName, Gap)>, bool) {
        match &self.tails {
            None => {
                let gaps = machine.gaps(&self.selection, self.position);
                let forgotten = !self.selection.patterns.is_empty() && machine.forgot_deletions_after(self.position);
                (gaps.map(|(name, gap)| (name.clone(), gap)).collect(), forgotten)
            }
            Some(tails) => (tails.keys().filter_map(|topic| self.gap(machine, topic)).collect(), false),
        }
    }

    /// What is missing of a topic after [`Self::position`].
    pub(super) fn gap(&self, machine: &Machine, topic: &TopicName) -> Option<(TopicName, Gap)> {
        let tail = self.tails.as_ref().and_then(|tails| tails.get(topic));
        Some((topic.clone(), machine.gap(topic, tail.map_or(self.position, |from| self.position.max(*from)))?))
    }

    /// Reports the presence of watched topics and users. Clients skip later changes that this includes by their versions.
    pub(super) fn announce_presence(&mut self) {
        let Some(watched) = self.watched.take() else { return };
        for topic in &watched.topics {
            let roster = self.node.roster(topic, None, usize::MAX).unwrap_or_default();
            self.push_control(&Control::roster(topic, &roster));
        }
        for user in &watched.users {
            let (since, version) = self.node.online_since(user);
            self.push_control(&Control::status(user, version, since));
        }
        self.watched = Some(watched);
    }

    /// Looks for the next message in all topics unless its position is given.
    pub(super) fn announce_gap(
        &mut self,
        requested: Cursor,
        reason: GapReason,
        topics: &[TopicName],
        next: Option<Position>,
    ) {
        let first = next.unwrap_or_else(|| {
            self.node.inner.consensus.replica().read(|machine| {
                let first = machine.first(&self.selection, self.position, machine.position());
                first.unwrap_or(machine.position().next())
            })
        });
        let first_available = Cursor { epoch: self.node.epoch(), position: first };
        let topics = topics.get(..GAP_TOPICS_MAX).unwrap_or(topics);
        self.resumes = self.resumes.map(|_| true);
        self.push_control(&Control::Gap { requested, first_available, reason, topics });
    }

    pub(super) fn push_control(&mut self, control: &Control<'_>) {
        let mut block = String::new();
        if self.hub.as_ref().is_none_or(|hub| hub.control_events) {
            frame::control(control, self.cursor(), &mut block);
        } else {
            block.push_str(frame::COMMENT);
        }
        self.pending.push_back(block.as_bytes().into());
    }

    /// After silence, sends a comment, or the new cursor if there were messages in other topics.
    pub(super) fn keep_alive(&mut self) {
        let keep_alive = self.node.inner.settings.keep_alive;
        if self.last_sent.elapsed() >= keep_alive {
            let quiet = match self.phase {
                Phase::Live => self.subscription.quiet_position().filter(|quiet| *quiet > self.position),
                Phase::Waiting { .. } | Phase::History { .. } => None,
            };
            match quiet {
                Some(quiet) => {
                    self.position = quiet;
                    self.push_control(&Control::Cursor { cursor: self.cursor() });
                }
                None => self.pending.push_back(frame::COMMENT.as_bytes().into()),
            }
            self.last_sent = Instant::now();
        }
        self.reset_timer();
    }

    /// Ends the stream if its lease is over. Returns whether it is.
    pub(super) fn announce_end(&mut self) -> bool {
        let reason = self.lease.as_mut().and_then(|lease| lease.end_reason(&self.node));
        let Some(reason) = reason else { return false };
        self.push_control(&Control::Auth { reason });
        self.end = Some(Instant::now());
        self.lease = None;
        true
    }

    /// Tells the client to move if this node sends the stream elsewhere. Returns whether it does.
    pub(super) fn announce_move(&mut self) -> bool {
        let Some(migration) = self.migration.take(&self.node.inner.migrations) else { return false };
        let within_ms = u64::try_from(migration.window().as_millis()).unwrap_or(u64::MAX);
        self.push_control(&Control::Move { nodes: &migration.nodes(), within_ms });
        self.end = Some(migration.end());
        self.reset_timer();
        true
    }
}
