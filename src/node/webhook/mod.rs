//! The webhook's topics and cursor in the replicated state, and the status that only the leader knows.

mod feed;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

pub(crate) use self::feed::{FeedPage, LostMessages, WebhookFeed};
use super::stream::LEADER_TIMEOUT;
use super::wire::AskWebhook;
use super::write::WriteError;
use super::{AdminCommandError, CpuAccount, Inner, Node};
use crate::control::webhook::should_set_topics;
use crate::domain::{Cursor, NodeId, Position, Selection, Timestamp, TopicName};
use crate::rpc::Channel;
use crate::state::{Command, FormatVersion, HistoryScan, Machine, Missed, View, WantedMessages};

/// How long to wait for the leader's response.
const STATUS_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// What the webhook of this node shares with the operator, the health checks and the outbox.
#[derive(Debug, Default)]
pub(crate) struct WebhookState {
    status: Mutex<WebhookStatus>,
    /// The cursor up to which the receiver has acknowledged everything. `None` unless this node leads.
    pub(crate) acknowledged: watch::Sender<Option<Cursor>>,
    /// The undeliverable message or gap that the operator has asked the webhook to skip.
    delivery_to_skip: Mutex<Option<StuckDelivery>>,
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
    /// Why the last request to the webhook's receiver has failed.
    pub(crate) failure: Option<String>,
    pub(crate) stuck: Option<StuckDelivery>,
    /// Whether the receiver accepts requests without the message or gap that keeps failing, so that skipping it would
    /// help. This field isn't sent to other nodes.
    #[serde(skip)]
    pub(crate) receiver_accepts_other_messages: bool,
    /// When the receiver last acknowledged a message. This field isn't sent to other nodes.
    #[serde(skip)]
    pub(crate) acknowledged_at: Option<Instant>,
    /// The status of the last response or the error, and its time.
    pub(crate) last_answer: Option<(Timestamp, String)>,
    /// The most recent loss of messages.
    pub(crate) loss: Option<WebhookLoss>,
}

/// A message or a gap that blocks the webhook, because its delivery has failed even when it was sent alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StuckDelivery {
    pub(crate) position: Position,
    /// The topic of the undeliverable message, or `None` if the webhook is stuck on a gap.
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
    }

    pub(crate) fn lag(&self) -> Duration {
        self.oldest.map_or(Duration::ZERO, |oldest| Timestamp::now().since(oldest))
    }
}

impl WebhookState {
    pub(crate) fn status(&self) -> WebhookStatus {
        self.status.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut WebhookStatus)) {
        change(&mut self.status.lock());
    }

    pub(crate) async fn skip_requested(&self) {
        self.skip_requested.notified().await;
    }

    /// Consumes the operator's skip request, and returns whether it names `first`, the next message or gap to deliver.
    pub(crate) fn take_skip_request(&self, first: &StuckDelivery) -> bool {
        self.delivery_to_skip.lock().take().is_some_and(|skip| skip == *first)
    }

    /// Returns the webhook's status. If `skip` is the position of the message or gap that blocks delivery, also tells
    /// the webhook to skip it.
    pub(crate) fn answer(&self, AskWebhook { skip }: AskWebhook) -> WebhookStatus {
        let status = self.status();
        if let Some(stuck) = status.stuck.as_ref().filter(|stuck| Some(stuck.position) == skip) {
            *self.delivery_to_skip.lock() = Some(stuck.clone());
            self.skip_requested.notify_one();
        }
        status
    }
}

impl Node {
    pub(crate) fn webhook(&self) -> &WebhookState {
        &self.inner.webhook
    }

    /// Returns the leader's id and the status of its webhook. If the webhook is stuck on a message or gap at the
    /// position `skip`, it skips that delivery.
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
        Ok((
            node,
            peer.ask(&request, STATUS_REQUEST_TIMEOUT).await.map_err(|_| AdminCommandError::Unreachable { node })?,
        ))
    }

    /// Why a message was deleted, or has expired. `None` if it hasn't.
    pub(crate) fn removal_reason(
        &self,
        topic: &TopicName,
        position: Position,
        created_at: Timestamp,
    ) -> Option<Missed> {
        self.inner.consensus.replica().read(|machine| machine.removal_reason(topic, position, created_at))
    }

    /// Writes this node's webhook topics to the replicated state, if that is due. After a failure, the next call tries again.
    pub(super) async fn replicate_webhook_topics(&self) {
        let Inner { consensus, observer, settings, .. } = &*self.inner;
        let own = &settings.webhook_topics;
        let differing = |machine: &Machine| {
            let replicated = machine.webhook_topics();
            (machine.format() >= FormatVersion::V12 && replicated != own).then(|| replicated.clone())
        };

        if let Some(replicated) = consensus.replica().read(differing)
            && should_set_topics(&observer.state(), own, &replicated)
        {
            let _ =
                Box::pin(self.write(&Command::SetWebhookTopics(own.clone()), Instant::now() + LEADER_TIMEOUT)).await;
        }
    }

    /// Whether the backlog is full, or `None` if the cluster doesn't keep one for this node's webhook yet.
    pub(crate) fn is_webhook_backlog_full(&self) -> Option<bool> {
        let is_kept = |machine: &Machine| *machine.webhook_topics() == self.inner.settings.webhook_topics;
        self.inner.consensus.replica().read(|machine| is_kept(machine).then(|| machine.is_webhook_backlog_full()))
    }

    /// The cursor after which the next leader's webhook would resume.
    pub(crate) fn webhook_cursor(&self) -> Option<Cursor> {
        self.inner.consensus.replica().read(Machine::webhook_cursor)
    }

    /// The cursor after which the webhook resumes. If the cluster has none yet, this saves a cursor before the first
    /// selected message published at `since` or later.
    pub(crate) async fn load_or_init_webhook_cursor(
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
        let mut scan =
            HistoryScan::new(Arc::new(selection.clone()), WantedMessages::Since(since), self.cursor().position)
                .with_view(View::WithBacklog);
        let start = loop {
            match replica.read(|machine| scan.step(machine)) {
                ControlFlow::Continue(work) => self.charge_cpu_time(CpuAccount::default(), work).await,
                ControlFlow::Break(found) => break Cursor { epoch: self.epoch(), position: found.start_after },
            }
        };
        self.save_webhook_cursor(start, deadline).await?;
        Ok(start)
    }

    /// Replicates the webhook's cursor, unless the saved cursor has already reached it.
    pub(crate) async fn save_webhook_cursor(
        &self,
        Cursor { epoch, position }: Cursor,
        deadline: Instant,
    ) -> Result<(), WriteError> {
        if self.webhook_cursor().is_some_and(|saved| saved.epoch == epoch && saved.position >= position) {
            return Ok(());
        }
        self.write(&Command::AdvanceWebhookCursor { epoch, to: position }, deadline).await.map(drop)
    }
}
