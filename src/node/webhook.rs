//! The webhook's progress: its replicated cursor, and the status that only the leader knows.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::wire::AskWebhook;
use super::write::WriteError;
use super::{AdminCommandError, Node, Payer};
use crate::domain::{Cursor, NodeId, Position, Selection, Timestamp, TopicName};
use crate::rpc::Channel;
use crate::state::log::Command;
use crate::state::{Machine, Missed, Survey, Wanted};

/// How long to wait for the leader's response.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// What the webhook of this node shares with the operator and the health checks.
#[derive(Debug, Default)]
pub(crate) struct WebhookState {
    status: Mutex<WebhookStatus>,
    /// What the operator wants to skip.
    skip: Mutex<Option<Stuck>>,
    skip_requested: Notify,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WebhookStatus {
    /// Whether a webhook is configured on this node.
    pub(crate) is_on: bool,
    /// The number of messages that the receiver has acknowledged.
    pub(crate) delivered: u64,
    pub(crate) failures: u64,
    pub(crate) gaps: u64,
    /// When the oldest undelivered message was published. `None` if there is none, or if this node isn't the leader.
    pub(crate) oldest: Option<Timestamp>,
    /// Why the last attempt has failed.
    pub(crate) failure: Option<String>,
    pub(crate) stuck: Option<Stuck>,
    /// Whether the receiver accepts requests that omit the stuck item. This field isn't sent to other nodes.
    #[serde(skip)]
    pub(crate) accepts_others: bool,
    /// Whether requests have failed for so long that evicted messages are dropped. This field isn't sent to other
    /// nodes.
    #[serde(skip)]
    pub(crate) is_down: bool,
    /// The status of the last response or the error, and its time.
    pub(crate) last_answer: Option<(Timestamp, String)>,
    /// The most recent loss of messages.
    pub(crate) loss: Option<WebhookLoss>,
}

/// A message or a gap that has failed in a request of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stuck {
    pub(crate) position: Position,
    /// `None` for a gap.
    pub(crate) topic: Option<TopicName>,
}

/// Records that messages were lost before the receiver had acknowledged them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WebhookLoss {
    pub(crate) at: Timestamp,
    pub(crate) cause: String,
}

impl WebhookStatus {
    pub(crate) fn clear_failure(&mut self) {
        self.failure = None;
        self.stuck = None;
        self.is_down = false;
    }

    pub(crate) fn lag(&self) -> Duration {
        self.oldest.map_or(Duration::ZERO, |oldest| Timestamp::now().since(oldest))
    }
}

impl WebhookState {
    pub(crate) fn status(&self) -> WebhookStatus {
        lock(&self.status).clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut WebhookStatus)) {
        change(&mut lock(&self.status));
    }

    pub(crate) async fn skip_requested(&self) {
        self.skip_requested.notified().await;
    }

    /// Consumes the operator's skip request, and returns whether it was for `first`.
    pub(crate) fn take_skip(&self, first: &Stuck) -> bool {
        lock(&self.skip).take().is_some_and(|skip| skip == *first)
    }

    /// Requests a skip if `skip` is the position of the stuck item. Returns the status from before the skip.
    pub(crate) fn answer(&self, AskWebhook { skip }: AskWebhook) -> WebhookStatus {
        let status = self.status();
        if let Some(stuck) = status.stuck.as_ref().filter(|stuck| Some(stuck.position) == skip) {
            *lock(&self.skip) = Some(stuck.clone());
            self.skip_requested.notify_one();
        }
        status
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics under this lock")
}

impl Node {
    pub(crate) fn webhook(&self) -> &WebhookState {
        &self.inner.webhook
    }

    /// Returns the leader's id and the status of its webhook. If the leader's stuck item has the position `skip`, the
    /// item is skipped.
    pub(crate) async fn ask_webhook(
        &self,
        skip: Option<Position>,
    ) -> Result<(NodeId, WebhookStatus), AdminCommandError> {
        let consensus = &self.inner.consensus;
        let request = AskWebhook { skip };
        let (node, member) = consensus.leader().ok_or(AdminCommandError::NoLeader)?;
        if node == consensus.node() {
            return Ok((node, self.webhook().answer(request)));
        }

        let peer = consensus.peers().connect(&member.peer, Some(node), Channel::Status);
        Ok((node, peer.ask(&request, ASK_TIMEOUT).await.map_err(|_| AdminCommandError::Unreachable { node })?))
    }

    /// Why the message that a topic had at this position is gone. `None` if it isn't.
    pub(crate) fn loss(&self, topic: &TopicName, position: Position) -> Option<Missed> {
        self.inner.consensus.replica().read(|machine| machine.loss(topic, position))
    }

    /// See [`Machine::was_displaced`].
    pub(crate) fn was_displaced(&self, topic: &TopicName, created_at: Timestamp) -> bool {
        self.inner.consensus.replica().read(|machine| machine.was_displaced(topic, created_at))
    }

    /// The cursor after which the next leader's webhook would resume.
    pub(crate) fn webhook_cursor(&self) -> Option<Cursor> {
        self.inner.consensus.replica().read(Machine::webhook_cursor)
    }

    /// The position of [`Self::webhook_cursor`], regardless of its epoch.
    pub(crate) fn webhook_position(&self) -> Position {
        self.webhook_cursor().map_or(Position::ZERO, |cursor| cursor.position)
    }

    /// The cursor after which the webhook resumes. If the cluster has none yet, this saves a cursor before the first
    /// selected message published at `since` or later.
    pub(crate) async fn webhook_start(
        &self,
        selection: &Selection,
        since: Timestamp,
        deadline: Instant,
    ) -> Result<Cursor, WriteError> {
        self.read_barrier(deadline).await?;
        if let Some(cursor) = self.webhook_cursor() {
            return Ok(cursor);
        }

        let replica = self.inner.consensus.replica();
        let mut survey = Survey::new(Arc::new(selection.clone()), Wanted::Since(since), self.cursor().position);
        let start = loop {
            match replica.read(|machine| survey.step(machine)) {
                ControlFlow::Continue(work) => self.pace(Payer::default(), work).await,
                ControlFlow::Break(found) => break Cursor { epoch: self.epoch(), position: found.after },
            }
        };
        self.save_webhook(start, deadline).await?;
        Ok(start)
    }

    /// Replicates the webhook's cursor, unless the saved cursor has already reached it.
    pub(crate) async fn save_webhook(
        &self,
        Cursor { epoch, position }: Cursor,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        if self.webhook_cursor().is_some_and(|saved| saved.epoch == epoch && saved.position >= position) {
            return Ok(());
        }
        self.write(&Command::Advance { epoch, to: position }, deadline).await.map(drop)
    }
}
