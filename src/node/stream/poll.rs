//! Long polling: a stream that ends once it has delivered something, for proxies that pass on only complete responses.
//!
//! The node keeps nothing between two polls. The cursor says which messages the client has, and a [`PollToken`] says
//! the same about presence and deletions, which have no position. So any node can serve the next poll.

use std::fmt;
use std::future::pending;
use std::str::FromStr;
use std::time::Duration;

use serde_json::json;
use tokio::time::{Instant, sleep_until};

use super::{Kind, KnownVersions, LEADER_TIMEOUT, Phase, Start, Stream, StreamRequest, VALIDATE_CURSOR_AFTER};
use crate::broker::frame::{self, Control, GapReason};
use crate::broker::{Delivery, Subscription};
use crate::diagnosis::{EndReason, POLL_SERIES};
use crate::domain::{Position, Selection};
use crate::node::HandoverAddress;
use crate::node::Node;
use crate::node::history::ReadError;
use crate::state::Machine;

/// A poll collects events for at least this long, so that a busy topic causes two requests a second.
const EVENT_COLLECTION_TIME: Duration = Duration::from_millis(500);

/// A poll ends after this many bytes of history, since a buffering proxy delivers nothing until the response ends.
const HISTORY_BYTES_MAX: u64 = 1024 * 1024;

/// How long the next poll may take to arrive before the grace period of a member begins.
const NEXT_POLL_WITHIN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub(crate) struct PollRequest {
    /// How long the poll stays open if it has nothing to deliver.
    pub(crate) wait: Duration,
    /// The token with which the previous poll ended.
    pub(crate) token: Option<PollToken>,
    /// The [handover](crate::node::handovers) for the next poll, if this one sets cookies.
    pub(crate) handover: Option<HandoverAddress>,
}

/// The state that a client passes from one poll to the next in the URL. Unused fields are 0, so that the URL rarely
/// changes: browsers cache a CORS preflight by its URL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PollToken {
    /// An id that a client's consecutive polls share, so that diagnostics show them as one stream.
    pub(crate) series: u64,
    /// The client has all changes of presence up to this version.
    presence_version: u64,
    /// [`Poll::deletion_version`] if the poll has reported a deletion, or else 0. An unchanged version tells
    /// the next poll that the client already knows the deletions that it finds.
    deletion_version: u64,
    /// The handover for the next poll, if any.
    pub(crate) handover: Option<HandoverAddress>,
}

/// The state that is specific to a poll.
#[derive(Debug)]
pub(super) struct Poll {
    opened: Instant,
    deadline: Instant,
    previous_token: Option<PollToken>,
    pub(super) series: u64,
    /// Wakes the poll when watched presence changes. The delivered events are discarded: the poll reads the changes
    /// from the state, which also has their version.
    presence_changes: Option<Subscription>,
    /// A number that grows with each deletion that the poll could report, as of its opening. The next poll compares it to
    /// detect new deletions.
    deletion_version: u64,
    /// Whether a topic deletion that this poll reports may be news to the client. Only then does it end the poll early.
    may_have_new_deletion: bool,
    has_reported_deletion: bool,
    /// Whether the client knows that the cluster has never had a message. Each of its polls gets `repl.reset` again.
    knows_cluster_is_empty: bool,
    handover: Option<HandoverAddress>,
}

impl PollToken {
    fn new_series() -> u64 {
        fastrand::u64(POLL_SERIES)
    }
}

impl Poll {
    pub(super) fn new(
        node: &Node,
        request: &StreamRequest,
        PollRequest { wait, token, handover }: PollRequest,
    ) -> Self {
        let opened = Instant::now();
        let watched =
            Selection { topics: request.presence_targets.internal_topics().collect(), ..Selection::default() };
        let version_of = if request.latest.is_some() { Machine::removal_version } else { Machine::deletion_count };
        let deletion_version = node.inner.consensus.replica().read(version_of);
        let is_behind = || request.start != Start::Cursor(node.cursor());

        let presence_changes =
            if watched.topics.is_empty() { None } else { Some(node.inner.broker.subscribe(watched, request.format)) };
        Self {
            opened,
            deadline: opened + wait,
            previous_token: token,
            series: token.map_or_else(PollToken::new_series, |token| token.series),
            presence_changes,
            deletion_version,
            may_have_new_deletion: token.map_or_else(is_behind, |token| token.deletion_version != deletion_version),
            has_reported_deletion: false,
            knows_cluster_is_empty: node.cursor().position == Position::ZERO && !is_behind(),
            handover,
        }
    }

    pub(super) fn is_first(&self) -> bool {
        self.previous_token.is_none()
    }

    /// Shortens the poll to [`EVENT_COLLECTION_TIME`], because it has something to deliver.
    pub(super) fn end_soon(&mut self) {
        self.deadline = self.deadline.min(self.opened + EVENT_COLLECTION_TIME);
    }

    /// Ends the poll at a random time in this window, unless it ends sooner.
    pub(super) fn end_within(&mut self, window: Duration) {
        self.deadline = self.deadline.min(Instant::now() + window.mul_f64(fastrand::f64()));
    }

    /// Notes a control event, and ends the poll soon unless every poll would repeat that event.
    pub(super) fn note_control_event(&mut self, control: &Control<'_>) {
        match control {
            Control::Ready { .. } | Control::End { .. } | Control::Cursor { .. } => return,
            Control::Topic { .. } => {
                self.has_reported_deletion = true;
                if !self.may_have_new_deletion {
                    return;
                }
            }
            Control::Reset {} if self.knows_cluster_is_empty => return,
            // The client's cursor is foreign, so the token from its previous poll is invalid too.
            Control::Gap { reason: GapReason::Epoch, .. } => self.previous_token = None,
            Control::Gap { .. }
            | Control::Reset {}
            | Control::Roster { .. }
            | Control::Presence { .. }
            | Control::Status { .. }
            | Control::Auth { .. }
            | Control::Move { .. } => {}
        }
        self.end_soon();
    }

    fn next_token(&self, presence_version: u64) -> PollToken {
        PollToken {
            series: self.series,
            presence_version,
            deletion_version: if self.has_reported_deletion { self.deletion_version } else { 0 },
            handover: self.handover,
        }
    }
}

impl Stream {
    pub(crate) fn is_poll(&self) -> bool {
        self.poll().is_some()
    }

    pub(super) fn poll(&self) -> Option<&Poll> {
        if let Kind::Poll(poll) = &self.kind { Some(poll) } else { None }
    }

    pub(super) fn poll_mut(&mut self) -> Option<&mut Poll> {
        if let Kind::Poll(poll) = &mut self.kind { Some(poll) } else { None }
    }

    /// Waits for live messages, a presence change or the poll's deadline, and queues the resulting events.
    pub(super) async fn wait_for_poll_events(&mut self) -> Result<(), ReadError> {
        let Some(poll) = self.poll_mut() else { return Ok(()) };
        let deadline = poll.deadline;
        let mut changes = poll.presence_changes.take();
        tokio::select! {
            result = self.wait_for_live_events(None) => result?,
            () = wait_for_presence_change(changes.as_mut()) => if !self.is_revoked() { self.announce_presence() },
            () = sleep_until(deadline) => {}
        }
        if let Some(poll) = self.poll_mut() {
            poll.presence_changes = changes;
        }
        Ok(())
    }

    /// Ends a poll with `repl.poll`, if that is due. Returns whether it did.
    pub(super) fn end_poll_if_due(&mut self) -> bool {
        let Some(poll) = self.poll().filter(|poll| self.is_poll_due_to_end(poll)) else { return false };

        let presence_version =
            self.presence_watch.as_ref().and_then(|watch| watch.known_versions.of(None)).unwrap_or_default();
        let token = if self.has_sent_ready_event {
            Some(poll.next_token(presence_version))
        } else {
            poll.previous_token.map(|token| PollToken { handover: poll.handover, ..token })
        };
        if matches!(self.phase, Phase::Live) {
            self.position = self.position.max(self.subscription.resume_position().unwrap_or_default());
        }

        let mut event = String::new();
        let next = token.map(|token| token.to_string()).unwrap_or_default();
        frame::event("repl.poll", &json!({ "next": next }), self.event_id(), &mut event);
        self.queue(event.as_bytes().into());

        self.end_state.end(EndReason::Closed);
        if let Some(presence) = &mut self.presence {
            presence.expect_reconnect_by(Instant::now() + NEXT_POLL_WITHIN);
        }
        true
    }

    fn is_poll_due_to_end(&self, poll: &Poll) -> bool {
        match self.phase {
            Phase::Live => poll.deadline <= Instant::now(),
            // The client's cursor is ahead of this node. The poll stays open long enough to ask the leader whether the
            // cursor is valid, or the client could poll with an invalid one forever.
            Phase::Waiting { .. } => {
                poll.deadline.max(poll.opened + VALIDATE_CURSOR_AFTER + LEADER_TIMEOUT) <= Instant::now()
            }
            Phase::RoundDue | Phase::Round(_) if self.has_sent_ready_event && poll.deadline <= Instant::now() => true,
            Phase::TopicSearch(_) | Phase::History { .. } | Phase::RoundDue | Phase::Round(_) => self
                .replay
                .as_ref()
                .is_some_and(|replay| replay.bytes_sent >= HISTORY_BYTES_MAX.min(self.history_bytes_max)),
        }
    }
}

async fn wait_for_presence_change(changes: Option<&mut Subscription>) {
    let Some(changes) = changes else { return pending().await };
    if matches!(changes.next().await, Delivery::Behind) {
        changes.resubscribe();
    }
}

impl PollToken {
    pub(super) fn known_versions(self) -> KnownVersions {
        KnownVersions::All(self.presence_version)
    }
}

impl fmt::Display for PollToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.series, self.presence_version, self.deletion_version)?;
        self.handover.iter().try_for_each(|handover| write!(f, ".{handover}"))
    }
}

impl FromStr for PollToken {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut fields = text.splitn(4, '.');
        let mut number = || fields.next().and_then(|number| number.parse().ok()).ok_or(());
        let series = number()?;
        let presence_version = number()?;
        let deletion_version = number()?;

        // A node of 0.10.0 names only itself, and keeps its handover under the series.
        let of_previous_release = |keeper: &str| HandoverAddress::parse(&format!("{keeper}.{series}"));
        let handover =
            fields.next().and_then(|text| HandoverAddress::parse(text).or_else(|| of_previous_release(text)));

        let token = Self { series, presence_version, deletion_version, handover };
        if POLL_SERIES.contains(&token.series) { Ok(token) } else { Err(()) }
    }
}
