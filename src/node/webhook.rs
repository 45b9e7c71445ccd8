//! How far the webhook has come: its replicated cursor, and what the leader alone knows.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::wire::AskWebhook;
use super::write::WriteError;
use super::{AdminCommandError, Node, Payer};
use crate::domain::{Cursor, NodeId, Position, Selection, Timestamp, TopicName};
use crate::rpc::Channel;
use crate::state::log::Command;
use crate::state::{Machine, Missed, Survey, Wanted};

/// For the leader's response.
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// A webhook keeps up if its lag is shorter than the first, and its last loss longer ago than the second.
const KEEPS_UP_LAG: Duration = Duration::from_secs(1);
const KEEPS_UP_SINCE_LOSS: Duration = Duration::from_secs(10);

/// What the webhook of this node shares with the outbox, the operator and the health checks.
#[derive(Debug, Default)]
pub(crate) struct WebhookState {
    status: Mutex<WebhookStatus>,
    /// What the operator wants to skip.
    skip: Mutex<Option<Stuck>>,
    /// The receiver has acknowledged all up to this cursor.
    acknowledged: watch::Sender<Option<Cursor>>,
    hasten: Notify,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WebhookStatus {
    /// Whether this node has the settings.
    pub(crate) is_on: bool,
    /// Messages that were acknowledged.
    pub(crate) delivered: u64,
    pub(crate) failures: u64,
    pub(crate) gaps: u64,
    /// When the oldest message that waits was published. `None` if none does, or this node isn't the leader.
    pub(crate) oldest: Option<Timestamp>,
    /// Why the last attempt has failed.
    pub(crate) failure: Option<String>,
    pub(crate) stuck: Option<Stuck>,
    /// The status of the last response or the error, and its time.
    pub(crate) last_answer: Option<(Timestamp, String)>,
    /// The latest.
    pub(crate) loss: Option<WebhookLoss>,
}

/// A message or a gap that has failed in a request of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stuck {
    pub(crate) position: Position,
    /// `None` for a gap.
    pub(crate) topic: Option<TopicName>,
}

/// Messages were gone before the receiver had acknowledged them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WebhookLoss {
    pub(crate) at: Timestamp,
    pub(crate) cause: String,
}

impl WebhookStatus {
    pub(crate) fn lag(&self) -> Duration {
        self.oldest.map_or(Duration::ZERO, |oldest| Timestamp::now().since(oldest))
    }

    pub(crate) fn keeps_up(&self) -> bool {
        let is_past = |loss: &WebhookLoss| Timestamp::now().since(loss.at) > KEEPS_UP_SINCE_LOSS;
        self.failure.is_none() && self.lag() < KEEPS_UP_LAG && self.loss.as_ref().is_none_or(is_past)
    }
}

impl WebhookState {
    pub(crate) fn status(&self) -> WebhookStatus {
        lock(&self.status).clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut WebhookStatus)) {
        change(&mut lock(&self.status));
    }

    pub(crate) fn acknowledge(&self, cursor: Cursor) {
        self.acknowledged.send_if_modified(|acknowledged| acknowledged.replace(cursor) != Some(cursor));
    }

    /// Changes with each acknowledgement from now on.
    pub(crate) fn progress(&self) -> watch::Receiver<Option<Cursor>> {
        self.acknowledged.subscribe()
    }

    /// Ends a backoff early.
    pub(crate) fn hasten(&self) {
        self.hasten.notify_one();
    }

    pub(crate) async fn hastened(&self) {
        self.hasten.notified().await;
    }

    /// Whether the operator has asked to skip this.
    pub(crate) fn take_skip(&self, first: &Stuck) -> bool {
        lock(&self.skip).take().is_some_and(|skip| skip == *first)
    }

    /// Returns the status from before the skip.
    pub(crate) fn answer(&self, AskWebhook { skip }: AskWebhook) -> WebhookStatus {
        let status = self.status();
        if let Some(stuck) = status.stuck.as_ref().filter(|stuck| Some(stuck.position) == skip) {
            *lock(&self.skip) = Some(stuck.clone());
            self.hasten();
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

    /// The leader, and the status of its webhook. If what is stuck there has the position `skip`, it is skipped.
    pub(crate) async fn ask_webhook(
        &self,
        skip: Option<Position>,
    ) -> Result<(NodeId, WebhookStatus), AdminCommandError> {
        let (consensus, request) = (&self.inner.consensus, AskWebhook { skip });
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

    /// The cursor after which the webhook goes on. A cluster's first one starts with the selected messages since a time.
    pub(crate) async fn webhook_start(
        &self,
        selection: &Selection,
        since: Timestamp,
        deadline: Instant,
    ) -> Result<Cursor, WriteError> {
        self.read_barrier(deadline).await?;
        let replica = self.inner.consensus.replica();
        if let Some(cursor) = replica.read(Machine::webhook_cursor) {
            return Ok(cursor);
        }
        let mut survey = Survey::new(Arc::new(selection.clone()), Wanted::Since(since), self.cursor().position);
        let start = loop {
            match replica.read(|machine| survey.step(machine)) {
                ControlFlow::Continue(work) => self.pace(Payer::default(), work).await,
                ControlFlow::Break(found) => break Cursor { epoch: self.epoch(), position: found.after },
            }
        };
        self.advance_webhook(start, deadline).await.map(|()| start)
    }

    /// Has the cluster remember what the receiver has acknowledged, unless it does already.
    pub(crate) async fn save_webhook(&self, deadline: Instant) -> Result<(), WriteError> {
        let saved = self.inner.consensus.replica().read(Machine::webhook_cursor);
        let is_news =
            |new: &Cursor| saved.is_none_or(|saved| saved.epoch != new.epoch || saved.position < new.position);
        let Some(cursor) = self.webhook().acknowledged.borrow().filter(is_news) else { return Ok(()) };
        self.advance_webhook(cursor, deadline).await
    }

    /// Records that the webhook needs no message up to a cursor any more.
    async fn advance_webhook(&self, Cursor { epoch, position }: Cursor, deadline: Instant) -> Result<(), WriteError> {
        self.write(&Command::Advance { epoch, to: position }, deadline).await.map(drop)
    }
}
