//! A stream: everything that one subscriber gets, as encoded SSE events.
//!
//! It has four phases. *Waiting*: this node has yet to apply what the client has already seen on another node. *Topic
//! search*: the stream finds the topics that have something to read or to report. *History*: the stored messages after
//! the client's cursor, up to the position at which the subscription to the broker began. *Live*: what the broker
//! delivers. Since the subscription begins before history is read, there is no gap between the two, and no duplicate. A
//! client that is too slow for the broker goes back to history, where it holds one page, and a [window] of the topics
//! whose messages come next. After each window, it searches the remaining topics.
//!
//! A stream of the [latest] values has *rounds* in place of the topic search and history.
//!
//! Invariants:
//! - A `raw` stream that has to end before its topic's final message always signals an error. If it has sent only part
//!   of an event by then, it aborts the connection.
//! - A `recheck` never closes a stream whose client can't reconnect.
//! - A long member list is encoded once for each of its versions (`shared_list`). A client that already has an earlier
//!   version gets only the changes (`presence_watch`).
//! - A stream that gets an early `heartbeat` after its last event joins no write group.

mod auth;
mod backlog;
mod cache;
mod control;
mod ending;
mod heartbeat;
mod hub;
mod lag;
mod latest;
mod listing;
mod poll;
mod presence_watch;
mod queue;
mod raw;
mod reassembly;
mod recheck;
mod records;
mod registry;
mod request;
mod shared_list;
mod sink;
mod topic_search;
mod waiting;
mod window;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::time::{Instant, Sleep, sleep_until};
use tracing::error;

pub(crate) use self::auth::StreamAuth;
use self::auth::{ActiveAuth, wait_for_revocation};
use self::backlog::Replay;
pub(super) use self::cache::FrameCache;
use self::ending::EndState;
use self::heartbeat::EarlyHeartbeat;
pub(crate) use self::hub::HubStreamRequest;
use self::hub::HubStreamState;
pub(crate) use self::latest::LatestRequest;
use self::latest::{Latest, Round};
pub(crate) use self::listing::{ListStreams, StreamSummary};
use self::poll::Poll;
pub(crate) use self::poll::{PollRequest, PollToken};
pub(crate) use self::presence_watch::KnownVersions;
use self::presence_watch::PresenceWatch;
use self::queue::Queue;
use self::raw::RawStreamState;
pub(crate) use self::recheck::DeferredSessionCheck;
use self::recheck::{Recheck, wait_for_session_check};
use self::registry::Registration;
pub(super) use self::registry::StreamRegistry;
pub(crate) use self::registry::{StreamMetadata, StreamPhase, StreamStats, StreamView};
pub(crate) use self::request::Start;
pub(crate) use self::request::{StreamRequest, Subscriber};
use self::sink::StreamSink;
use self::topic_search::UnreadTopicSearch;
use self::waiting::VALIDATE_CURSOR_AFTER;
pub(super) use self::window::ReplayMemoryBudget;
use super::history::ReadError;
use super::migration::MigrationListener;
use super::presence::{PresenceGuard, PresenceUser};
use super::{CpuAccount, Node, NotReady};
use crate::broker::frame::{Control, GapReason};
use crate::broker::{Chunk, Cut, Delivery, Encoding, Feed, Sink, Subscription};
use crate::control::readiness::serves_streams;
use crate::domain::{Cursor, Position, Selection, Timestamp, TopicName, UserId};

/// How long to wait for the leader to answer a short request, such as one for its commit index.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The node can't open a stream now. The client should try again, here or on another node.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("this node serves no streams: {0}")]
pub(crate) struct NotServing(#[from] pub NotReady);

/// An open stream of one subscriber.
#[derive(Debug)]
pub(crate) struct Stream {
    node: Node,
    selection: Arc<Selection>,
    format: Encoding,
    subscription: Subscription,
    /// Every message of the selection up to here was sent, or reported as missing.
    position: Position,
    phase: Phase,
    kind: Kind,
    /// Set if the stream sends the latest values. A poll can do that too.
    latest: Option<Box<Latest>>,
    end_state: EndState,
    /// Whether the stream ends after the final message of its only topic.
    ends_with_topic: bool,
    /// The progress of reading history, or `None` while the stream is live.
    replay: Option<Box<Replay>>,
    cpu_account: CpuAccount,
    /// Whether `repl.ready` was sent, which happens once.
    has_sent_ready_event: bool,
    /// Whether a resumed stream has reported a gap, for the metrics. `None` if the stream didn't resume from a cursor,
    /// is a poll, or has been counted.
    resumed_with_gap: Option<bool>,
    history_bytes_max: u64,
    gap_topics_max: u16,
    has_detailed_gaps: bool,
    /// The queued events, which are sent before anything else.
    output_queue: Queue,
    last_sent: Instant,
    early_heartbeat: EarlyHeartbeat,
    /// Fires at the next heartbeat, recheck or deadline.
    timer: Pin<Box<Sleep>>,
    migration: MigrationListener,
    registration: Registration,
    /// The credential whose expiry or revocation ends the stream. It is boxed to keep streams without one small.
    auth: Option<Box<ActiveAuth>>,
    presence: Option<Box<PresenceGuard>>,
    presence_watch: Option<Box<PresenceWatch>>,
    recheck: Option<Box<Recheck>>,
}

/// The kind of a stream, with the state that is specific to that kind.
#[derive(Debug)]
enum Kind {
    Plain,
    Raw(Box<RawStreamState>),
    Hub(Box<HubStreamState>),
    Poll(Box<Poll>),
}

#[derive(Debug)]
enum Phase {
    /// Waits until this node has applied the last message that the client has seen.
    Waiting {
        since: Instant,
    },
    TopicSearch(Box<UnreadTopicSearch>),
    /// Replays stored messages up to where live delivery begins.
    History {
        upto: Position,
        gap_reason: GapReason,
    },
    /// Waits for its turn to begin a round.
    RoundDue,
    /// Sends the newest message of each topic that has changed.
    Round(Box<Round>),
    Live,
}

impl Node {
    /// Opens a stream.
    ///
    /// # Errors
    /// The node is starting or stopping, or has lost contact with the cluster.
    pub(crate) fn open_stream(&self, request: StreamRequest) -> Result<Stream, NotServing> {
        self.check_serving()?;
        let mut subscribed = request.selection.clone();
        let kind = if let Some(poll) = request.poll {
            Kind::Poll(Box::new(Poll::new(self, &request, poll)))
        } else {
            subscribed.topics.extend(request.presence_targets.internal_topics());
            if request.format == Encoding::Raw { Kind::Raw(Box::default()) } else { Kind::Plain }
        };
        let feed = Feed { encoding: request.format, reports_emptied_topics: request.latest.is_some() };
        let subscription = self.inner.broker.subscribe(subscribed, feed);
        Ok(self.start_stream(request, subscription, kind))
    }

    pub(super) fn check_serving(&self) -> Result<(), NotServing> {
        Ok(serves_streams(&self.inner.observer.state())?)
    }

    fn start_stream(&self, request: StreamRequest, subscription: Subscription, kind: Kind) -> Stream {
        let StreamRequest {
            selection,
            format,
            start,
            tail,
            latest,
            presence_user,
            presence_targets,
            known_versions,
            recheck_interval,
            poll,
            history_bytes_max,
            gap_topics_max,
            has_detailed_gaps,
            subscriber,
        } = request;
        let Subscriber { auth, key, allowed, address, cpu_account, deferred_session_check, needs_early_heartbeats } =
            subscriber;

        let from = subscription.start_position();
        let selection = Arc::new(selection);
        let subject = || UserId::parse(auth.as_ref()?.identity.subject.as_ref()?).ok();
        let metadata = StreamMetadata {
            address,
            user: presence_user.as_ref().map(|presence_user| presence_user.user.clone()).or_else(subject),
            selection: Arc::clone(&selection),
            watched: presence_targets.topics.len() + presence_targets.users.len(),
        };
        let registration = self.inner.streams.register(metadata, allowed, from);

        let issued_at = auth.as_ref().and_then(|auth| auth.identity.issued_at);
        let presence = presence_user.map(|user| Box::new(self.join_topics(user, issued_at, &selection)));
        let recheck = if presence.is_some() {
            recheck_interval.map(Recheck::after)
        } else {
            deferred_session_check.map(|check| {
                let delays_leaves = check.is_skipped && self.names_presence_topic(&selection);
                let guard = delays_leaves.then(|| self.overload().unchecked_streams.track());
                Recheck::for_deferred_session_check(check, guard)
            })
        };

        let known_versions = poll.and_then(|poll| poll.token).map_or(known_versions, PollToken::known_versions);
        // The end of a poll's response releases whatever its client holds back.
        let early_heartbeat =
            if needs_early_heartbeats && poll.is_none() { EarlyHeartbeat::Done } else { EarlyHeartbeat::Never };
        let last_sent = Instant::now();
        let mut stream = Stream {
            node: self.clone(),
            selection,
            format,
            subscription,
            position: from,
            phase: Phase::Live,
            kind,
            latest: latest.map(|request| Box::new(Latest::new(request))),
            end_state: EndState::Open,
            ends_with_topic: false,
            replay: None,
            cpu_account,
            has_sent_ready_event: false,
            resumed_with_gap: (matches!(start, Start::Cursor(_)) && poll.is_none()).then_some(false),
            history_bytes_max,
            gap_topics_max,
            has_detailed_gaps,
            output_queue: Queue::new(),
            last_sent,
            early_heartbeat,
            timer: Box::pin(sleep_until(last_sent + self.inner.settings.keep_alive)),
            migration: self.inner.migrations.listen(),
            registration,
            auth: auth.map(|auth| Box::new(ActiveAuth::new(self, auth, key))),
            presence,
            presence_watch: (!presence_targets.is_empty())
                .then(|| Box::new(PresenceWatch { targets: presence_targets, known_versions })),
            recheck: recheck.map(Box::new),
        };

        if stream.is_exempt_from_rebalancing() {
            stream.migration.mark_exempt_from_rebalancing(&self.inner.migrations);
        }
        stream.reset_timer();
        if stream.is_latest() {
            stream.start_latest(start, from);
        } else {
            stream.start(start, tail, from);
        }
        stream
    }

    /// The topics selected by name that were closed by a final message at or before this position.
    pub(crate) fn ended_topics(&self, selection: &Selection, position: Position) -> Vec<TopicName> {
        self.inner.consensus.replica().read(|machine| {
            let has_ended = |topic: &&TopicName| machine.final_position(topic).is_some_and(|last| last <= position);
            selection.topics.iter().filter(has_ended).cloned().collect()
        })
    }

    fn names_presence_topic(&self, selection: &Selection) -> bool {
        self.inner.consensus.replica().read(|machine| selection.topics.iter().any(|topic| machine.has_presence(topic)))
    }

    /// Subscribing by name makes a user present; subscribing by pattern doesn't.
    fn join_topics(
        &self,
        presence_user: PresenceUser,
        issued_at: Option<Timestamp>,
        selection: &Selection,
    ) -> PresenceGuard {
        let topics = selection.topics.iter().cloned().collect();
        self.inner.presence.join(presence_user, issued_at, topics, self.inner.settings.presence_grace)
    }
}

impl Stream {
    /// Charges `micros` of work to this stream's client. Yields to other tasks, and waits if the client has exceeded
    /// its budget.
    pub(crate) fn charge_cpu_time(&self, micros: usize) -> impl Future<Output = ()> + Send {
        self.node.charge_cpu_time(self.cpu_account, micros)
    }

    /// Returns the next chunk to write, which is never empty, or `None` at the stream's end. A long member list takes
    /// several chunks. While this call waits, the broker may write live messages straight to `connection`.
    ///
    /// Not cancel-safe: if the future is dropped, drop the stream too.
    pub(crate) async fn next_or_send(&mut self, connection: Option<&Arc<dyn Sink>>) -> Option<Chunk> {
        if let Some(latest) = &mut self.latest {
            latest.lag.end_write();
        }

        loop {
            if let Some(reassembly) = self.reassembly() {
                let Some(chunk) = Box::pin(self.continue_reassembly(reassembly)).await else { continue };
                return Some(self.record_sent(chunk));
            }
            if let Some(chunk) = self.output_queue.pop() {
                let chunk = if self.is_raw() { self.split_at_multipart_event_or_cut(chunk) } else { chunk };
                return Some(self.record_sent(chunk));
            }

            if self.end_state.has_ended() {
                self.registration.record_write_completed(self.stream_phase());
                return None;
            }
            if self.end_poll_if_due() {
                continue;
            }
            if self.reached_replay_limit() {
                return self.final_chunk(&Cut::ReplayLimit);
            }
            if self.end_state.deadline().is_some_and(|deadline| deadline <= Instant::now()) {
                return self.final_chunk(&Cut::Stopping);
            }

            // Control events carry a cursor, so they must wait while the stream is still searching for its start
            // position.
            let has_cursor =
                !matches!(self.phase, Phase::TopicSearch(_)) || self.registration.record.start_position().is_some();
            if has_cursor && let Some(reason) = self.auth.as_ref().and_then(|auth| auth.end_reason(&self.node)) {
                Box::pin(self.close_unauthorized(reason)).await;
                continue;
            }
            if has_cursor && (self.end_state.deadline().is_none() && self.announce_move() || self.announce_recheck()) {
                continue;
            }

            self.skip_ahead_if_lagging();
            self.registration.record_write_completed(self.stream_phase());
            let step = match self.phase {
                // These futures are boxed so that they take no memory while the stream is live, which it is most of the
                // time.
                Phase::Waiting { .. } => {
                    Box::pin(self.wait_until_cursor_applied()).await;
                    Ok(())
                }
                Phase::TopicSearch(_) => {
                    Box::pin(self.continue_topic_search()).await;
                    Ok(())
                }
                Phase::History { .. } => Box::pin(self.send_history_page()).await,
                Phase::RoundDue => {
                    Box::pin(self.begin_round_in_turn()).await;
                    Ok(())
                }
                Phase::Round(_) => Box::pin(self.continue_round()).await,
                Phase::Live if self.is_poll() => Box::pin(self.wait_for_poll_events()).await,
                Phase::Live => self.wait_for_live_events(connection).await,
            };
            if let Err(error) = step {
                error!(error = &error as &dyn std::error::Error, "can't read history, ending a stream");
                return self.final_chunk(&Cut::Unreadable);
            }
        }
    }

    fn queue(&mut self, chunk: Chunk) {
        if !self.end_state.has_ended() {
            self.output_queue.push(chunk);
            self.early_heartbeat = self.early_heartbeat.after_event();
        }
    }

    fn record_sent(&mut self, chunk: Chunk) -> Chunk {
        self.last_sent = Instant::now();
        self.registration.record_sent(chunk.as_ref().len(), self.position, self.last_sent);
        if let Some(latest) = &mut self.latest {
            latest.lag.begin_write(self.last_sent);
        }
        if self.early_heartbeat.is_pending() {
            self.reset_timer();
        }
        chunk
    }

    fn stream_phase(&self) -> StreamPhase {
        let is_slow = || self.replay.as_ref().is_some_and(|replay| replay.slow_stream_guard.is_some());
        match self.phase {
            Phase::Waiting { .. } => StreamPhase::Waiting,
            Phase::TopicSearch(_) | Phase::History { .. } | Phase::RoundDue | Phase::Round(_) => {
                if is_slow() {
                    StreamPhase::CatchingUp
                } else {
                    StreamPhase::History
                }
            }
            Phase::Live => StreamPhase::Live,
        }
    }

    async fn wait_for_live_events(&mut self, connection: Option<&Arc<dyn Sink>>) -> Result<(), ReadError> {
        // A write group doesn't wake this task, which therefore couldn't schedule an early heartbeat.
        let connection = connection.filter(|_| self.early_heartbeat == EarlyHeartbeat::Never);
        let auth = self.auth.as_deref();
        let record = &self.registration.record;
        let sink = move || -> Option<Box<dyn Sink>> {
            Some(Box::new(StreamSink {
                connection: Arc::clone(connection?),
                auth: auth.map(ActiveAuth::to_auth_check),
                record: Arc::clone(record),
            }))
        };

        tokio::select! {
            // Deliveries are checked first, which saves a busy stream the cost of polling the other branches.
            biased;
            delivery = self.subscription.next_or_send(sink, &mut self.position, &mut self.last_sent) => match delivery {
                // The stream's credential is revoked. These messages may be newer than the revocation, so they are
                // dropped.
                Delivery::Frames { .. } if self.is_revoked() => {}
                Delivery::Frames { chunk, position } => {
                    self.position = self.position.max(position);
                    self.push_messages(chunk);
                    if let Some(latest) = &mut self.latest {
                        latest.lag.aim_at(self.node.inner.broker.position());
                    }
                    if self.ends_with_topic && self.node.inner.broker.may_include_final_message(position) {
                        self.end_if_topic_ended();
                    }
                }
                Delivery::Behind => {
                    self.catch_up(GapReason::Overrun);
                    self.mark_slow();
                }
            },
            () = self.timer.as_mut() => self.keep_alive(),
            () = self.migration.wait_for_migration(&self.node.inner.migrations), if self.end_state.deadline().is_none() => {}
            () = wait_for_revocation(auth) => {}
            () = wait_for_session_check(&mut self.recheck) => {}
        }
        Ok(())
    }

    /// Counts the stream as slow until it is live again.
    fn mark_slow(&mut self) {
        self.replay().slow_stream_guard = Some(self.node.inner.streams.track_slow_stream());
    }

    fn push_messages(&mut self, frames: Chunk) {
        match &mut self.kind {
            Kind::Hub(hub) => hub.is_complete = true,
            Kind::Poll(poll) => poll.end_soon(),
            Kind::Plain | Kind::Raw(_) => {}
        }
        self.queue(frames);
    }

    /// Switches to live delivery. The client must have everything up to [`Self::position`], where the subscription
    /// begins.
    ///
    /// A stream that starts with the next message skips history: in a topic that stores nothing, messages that are
    /// applied but have not reached the broker yet would look like a gap.
    fn go_live(&mut self) {
        self.phase = Phase::Live;
        self.replay = None;
        self.announce_presence();
        self.announce_ready(self.position);

        if self.ends_with_topic {
            self.end_if_topic_ended();
        }
    }

    /// Sends `repl.ready` to a client that has everything up to `position`, unless it was sent before.
    fn announce_ready(&mut self, position: Position) {
        if self.has_sent_ready_event {
            return;
        }

        self.has_sent_ready_event = true;
        if let Some(with_gap) = self.resumed_with_gap.take() {
            self.node.inner.streams.record_resumed_stream(with_gap);
        }
        for topic in self.node.ended_topics(&self.selection, position) {
            self.push_control(&Control::End { topic: &topic });
        }
        self.push_control(&Control::Ready { cursor: &self.event_id() });
    }

    fn is_revoked(&self) -> bool {
        self.auth.as_ref().is_some_and(|auth| auth.is_revoked(&self.node))
    }

    /// Sets the timer for the next keep-alive, recheck or the end of the stream, whichever comes first.
    fn reset_timer(&mut self) {
        let keep_alive = self.heartbeat_due();
        let expires = self.auth.as_ref().map(|auth| auth.expires);
        let recheck = self.recheck.as_ref().and_then(|recheck| recheck.due);
        let others =
            [self.end_state.deadline(), self.topic_creation_deadline(), expires, recheck].into_iter().flatten();
        self.timer.as_mut().reset(others.fold(keep_alive, Instant::min));
    }

    /// The cursor from which a client resumes if it has received everything that was sent.
    pub(crate) fn cursor(&self) -> Cursor {
        Cursor { epoch: self.node.epoch(), position: self.position }
    }
}
