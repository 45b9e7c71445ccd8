//! The log of joins and leaves: messages in an ordinary topic, appended by the entry that changes the members.
//!
//! Within one log topic, the joins and leaves of a user and topic alternate, and begin with a join. So members are
//! logged as having left when their topic stops using a log, and as having joined when it begins to.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use super::TopicRef;
use crate::domain::{EventType, Headers, JsonText, NewMessage, Timestamp, TopicName, UserId};
use crate::state::{DedupWindow, Event, Machine, TopicId};

const CHANGES_PER_MESSAGE_MAX: usize = 256;

/// The size limit for the joins and leaves in one message. It leaves room for the rest of the SSE event in the 64 KiB
/// buffer that many clients have.
const CHANGES_BYTES_MAX: usize = 62 * 1024;

/// How long a warning lasts after joins or leaves couldn't be published to their presence log topic, unless that topic
/// becomes writable earlier.
const LOST_CHANGES_WARNING_DURATION: Duration = Duration::from_secs(600);

/// A join or a leave.
#[derive(Debug, Serialize)]
pub(super) struct MemberChange {
    pub(super) user: UserId,
    pub(super) event: MemberEvent,
    /// The number of the topic's members after the change.
    pub(super) members: usize,
    /// Whether the user is a member of any topic afterwards.
    pub(super) online: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum MemberEvent {
    Joined,
    Left,
}

#[derive(Serialize)]
struct LoggedChange<'a> {
    topic: &'a str,
    #[serde(flatten)]
    change: &'a MemberChange,
}

/// Counts the joins and leaves that were dropped because their log topic was missing or had ended. It is not
/// replicated.
#[derive(Debug, Default)]
pub(in crate::state) struct UnloggedPresenceChanges {
    count: u64,
    /// The presence log topic that most recently couldn't be written, and when that happened.
    last_loss: Option<(TopicName, Timestamp)>,
}

impl Machine {
    /// Publishes joins and leaves as messages, each to the topic that its own topic's `presence_log` setting names.
    pub(super) fn log_presence(
        &mut self,
        changes: &[(TopicRef, MemberChange)],
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) {
        let mut logs: BTreeMap<TopicName, Vec<String>> = BTreeMap::new();
        for (topic, change) in changes {
            let Some((name, log)) = self.name_of(topic).zip(self.presence_log_of(topic).cloned()) else { continue };
            let logged = LoggedChange { topic: name.as_str(), change };
            logs.entry(log).or_default().push(serde_json::to_string(&logged).expect("its keys are strings"));
        }

        for (log, changes) in logs {
            let Some(id) = self.writable_topic(&log) else {
                self.unlogged_presence_changes.count += changes.len() as u64;
                self.unlogged_presence_changes.last_loss = Some((log, self.time));
                continue;
            };
            for message in pack_into_messages(&changes) {
                self.append(id, message, window, events);
            }
        }
    }

    /// Changes or removes the topic to which a topic's joins and leaves are published. Current members are recorded as
    /// leaving in the old one, and as joining in the new one.
    pub(in crate::state) fn move_presence_log(
        &mut self,
        id: TopicId,
        log: Option<TopicName>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) {
        self.log_all_members(&TopicRef::Existing(id), MemberEvent::Left, window, events);
        self.topics.update(id, window, |topic| Arc::make_mut(&mut topic.settings).presence_log = log);
        self.log_all_members(&TopicRef::Existing(id), MemberEvent::Joined, window, events);
    }

    /// Logs a join or a leave for each member of a topic, without changing its members.
    pub(super) fn log_all_members(
        &mut self,
        topic: &TopicRef,
        event: MemberEvent,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) {
        let users: Vec<_> = self.presence.rosters.members(topic, None).map(|(user, _)| user).collect();
        let change = |(members, user): (usize, &UserId)| {
            (topic.clone(), MemberChange { user: user.clone(), event, members, online: true })
        };
        let changes: Vec<_> = match event {
            MemberEvent::Joined => (1..).zip(users).map(change).collect(),
            MemberEvent::Left => users.into_iter().enumerate().rev().map(change).collect(),
        };
        self.log_presence(&changes, window, events);
    }

    /// How many joins and leaves couldn't be logged since this state machine was created or restored.
    pub(crate) fn lost_presence_changes(&self) -> u64 {
        self.unlogged_presence_changes.count
    }

    /// A topic to which joins or leaves recently couldn't be published, and which is still missing or ended.
    pub(crate) fn broken_presence_log(&self, now: Timestamp) -> Option<TopicName> {
        let (log, lost_at) = self.unlogged_presence_changes.last_loss.as_ref()?;
        let is_recent = now.since(*lost_at) < LOST_CHANGES_WARNING_DURATION;
        if is_recent && self.writable_topic(log).is_none() { Some(log.clone()) } else { None }
    }

    fn writable_topic(&self, name: &TopicName) -> Option<TopicId> {
        self.topics.get(name).filter(|topic| !topic.closed).map(|topic| topic.id)
    }
}

/// Packs joins and leaves, each a JSON object, into messages of limited size.
fn pack_into_messages(mut changes: &[String]) -> impl Iterator<Item = NewMessage> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |change: &&String| {
            bytes += change.len() + 1;
            bytes <= CHANGES_BYTES_MAX
        };
        let count = changes.iter().take(CHANGES_PER_MESSAGE_MAX).take_while(fits).count();
        let packed = changes.split_off(..count).filter(|packed| !packed.is_empty())?;

        let value = JsonText::parse(&format!(r#"{{"changes":[{}]}}"#, packed.join(","))).expect("JSON");
        Some(NewMessage::new(value, Headers::default(), Some(EventType::parse("presence").expect("a type")), None))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn presence_changes_are_packed_into_messages_of_at_most_256_changes_and_64_kib() {
        let counts = |count: usize, len: usize| -> Vec<usize> {
            let changes = vec![format!("{:?}", "x".repeat(len)); count];
            let count = |message: NewMessage| {
                assert!(message.size_bytes() < 63 * 1024);
                message.value.as_str().matches(',').count() + 1
            };
            pack_into_messages(&changes).map(count).collect()
        };
        assert_eq!(counts(600, 80), [256, 256, 88]);
        assert_eq!(counts(100, 1_100), [57, 43]);
    }
}
