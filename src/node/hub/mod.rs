//! The Mercure hub: publishing to its topic, resuming after an id, and its active subscriptions.

mod index;

use std::error::Error;
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tracing::error;

pub(super) use self::index::UpdateIndex;
use super::presence::PresenceGuard;
use super::stream::LEADER_TIMEOUT;
use super::{Node, PresenceUser, ReadError, Start, Stored, WriteError, ticker};
use crate::domain::{
    Cursor, MemberData, NewMessage, Position, Retention, RetentionChange, SettingsChange, TopicName, TopicSettings,
    UserId,
};
use crate::mercure::event_id;
use crate::state::{Command, Machine};

/// How often the leader compares the hub's topic with its settings.
const SETTINGS_INTERVAL: Duration = Duration::from_millis(250);

/// Where a stream resumes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResumePoint {
    pub(crate) start: Start,
    /// Whether all updates after the client's id are still kept.
    pub(crate) is_complete: bool,
}

impl Node {
    /// Publishes a Mercure update. The first one creates the hub's topic with these settings.
    pub(crate) async fn publish_update(
        &self,
        message: NewMessage,
        settings: TopicSettings,
        deadline: Instant,
    ) -> Result<Stored, WriteError> {
        let mut stored =
            self.publish_with_auto_create(TopicName::hub(), vec![message], Some(settings), deadline).await?;
        Ok(stored.pop().expect("each message has an outcome"))
    }

    /// The resume point for a `Last-Event-ID`. `None` if this node can't determine it now.
    pub(crate) async fn resume_hub(&self, id: &str) -> Option<ResumePoint> {
        let find = || async {
            // An id that the hub assigned holds the id of the cluster's history (epoch) and a position.
            if let Some(position) = event_id::parse(id, self.epoch()) {
                return Some(Some(position).filter(|position| *position <= self.cursor().position));
            }
            let log = |error: &ReadError| error!(error = error as &dyn Error, "can't read the history of the hub");
            Some(self.update_index().await.inspect_err(log).ok()?.find(id))
        };
        let mut position = find().await?;
        if position.is_none() && id != event_id::EARLIEST {
            // The id may come from a node that is ahead of this one.
            self.read_barrier(Instant::now() + LEADER_TIMEOUT).await.ok()?;
            position = find().await?;
        }
        let Some(position) = position else { return Some(ResumePoint { start: Start::Earliest, is_complete: false }) };
        let missed_updates = self.inner.consensus.replica().read(|machine| machine.gap(&TopicName::hub(), position));
        let start = Start::Cursor(Cursor { epoch: self.epoch(), position });
        Some(ResumePoint { start, is_complete: missed_updates.is_none() })
    }

    /// Adds subscriptions to the hub topic's presence. No grace period: a client that reconnects is a new subscriber.
    pub(super) fn register_active_subscriptions(&self, subscriptions: Vec<PresenceUser>) -> Box<[PresenceGuard]> {
        let join = |member| self.inner.presence.join(member, vec![TopicName::hub()], Duration::ZERO);
        subscriptions.into_iter().map(join).collect()
    }

    /// Waits until a local subscription is listed, so that its subscriber sees itself. Doesn't wait out an election.
    pub(crate) async fn wait_until_subscription_listed(&self, member: &UserId) {
        let consensus = &self.inner.consensus;
        let is_listed =
            |machine: &Machine| machine.presence_entry(&TopicName::hub(), member, consensus.node()).is_some();
        let mut reports = self.inner.presence_reports.subscribe();
        let listed = async { while !consensus.replica().read(is_listed) && reports.changed().await.is_ok() {} };
        let _ = timeout(LEADER_TIMEOUT, listed).await;
    }

    /// The active subscriptions of the whole cluster, and the cursor after which their changes follow.
    pub(crate) async fn hub_subscriptions(&self, deadline: Instant) -> Result<(Vec<MemberData>, Cursor), WriteError> {
        self.read_barrier(deadline).await?;
        let hub = TopicName::hub();
        // The roster lists the topic's presence members: here, one for each subscription.
        let (roster, position) = self.inner.consensus.replica().read(|machine| {
            let position = machine.topic(&hub).map_or(Position::ZERO, |info| info.last_position);
            (machine.roster(&hub, None, usize::MAX).unwrap_or_default(), position)
        });
        let subscriptions = roster.members.into_iter().filter_map(|member| member.data).collect();
        Ok((subscriptions, Cursor { epoch: self.epoch(), position }))
    }

    /// While this node is the leader, applies these settings to the hub's topic. Never completes.
    pub(crate) async fn configure_hub(self, settings: TopicSettings) {
        let Retention { max_messages, max_bytes, max_age_seconds } = settings.retention;
        let [max_messages, max_bytes, max_age_seconds] = [max_messages, max_bytes, max_age_seconds].map(Some);
        let retention = RetentionChange { max_messages, max_bytes, max_age_seconds };
        let change = SettingsChange { retention, presence: Some(settings.presence) };
        let mut ticks = ticker(SETTINGS_INTERVAL);
        loop {
            ticks.tick().await;
            let name = TopicName::hub();
            let command = match self.topic(&name) {
                _ if !self.inner.consensus.is_leader() => continue,
                // Otherwise the first update creates it.
                None if settings.presence => Command::CreateTopic { name, settings: change, default: settings },
                Some(topic) if topic.info.settings != settings => Command::ChangeTopic { name, change },
                None | Some(_) => continue,
            };
            // If it fails, the next tick tries again.
            let _ = self.write(&command, false, Instant::now() + LEADER_TIMEOUT).await;
        }
    }
}
