//! Members of topics that don't exist, such as the readers of a room in which nobody has written yet.
//!
//! Reading never creates a topic: the topic would outlast its readers, count towards the topic limit, and keep its
//! owner from creating it with other settings. A missing topic is only a name in the rows of its members, so nothing
//! remains when the last member leaves.

use std::sync::Arc;

use serde::{Deserialize, Serialize, Serializer};

use super::log::MemberEvent;
use super::{Presence, PresenceChanges, PresenceEntry};
use crate::domain::{DefaultSettings, NodeId, TopicName};
use crate::state::log::codec::{self, CodecError};
use crate::state::log::{Event, Outcome, Reply};
use crate::state::{DedupWindow, FormatVersion, Machine, TopicId};

/// The topic of a member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::state) enum TopicRef {
    Existing(TopicId),
    Missing(Arc<MissingTopic>),
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::state) struct MissingTopic {
    name: TopicName,
    /// The topic to which joins and leaves are published. It is fixed while there are members, so that each leave goes
    /// to the same topic as its join.
    presence_log: Option<TopicName>,
}

impl TopicRef {
    /// A reserved id that marks a nonexistent topic in a member's encoded row. A [`MissingTopic`] follows it.
    const MISSING_TOPIC_ID: TopicId = TopicId::new(0);

    pub(super) fn missing(name: &TopicName, presence_log: Option<TopicName>) -> Self {
        Self::Missing(Arc::new(MissingTopic { name: name.clone(), presence_log }))
    }

    /// Decodes a topic reference, and returns the bytes after it.
    pub(super) fn take(bytes: &[u8]) -> Result<(Self, &[u8]), CodecError> {
        match codec::take(bytes)? {
            (Self::MISSING_TOPIC_ID, rest) => {
                codec::take(rest).map(|(missing, rest)| (Self::Missing(Arc::new(missing)), rest))
            }
            (id, rest) => Ok((Self::Existing(id), rest)),
        }
    }
}

impl Serialize for TopicRef {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Existing(id) => id.serialize(to),
            Self::Missing(missing) => (Self::MISSING_TOPIC_ID, &**missing).serialize(to),
        }
    }
}

impl Machine {
    /// Whether the readers of a topic that doesn't exist count as its members. They do if the topic already has
    /// members. They also do if it would be created with presence, unless it was deleted and a publish wouldn't
    /// recreate it.
    pub(crate) fn missing_topic_has_presence(
        &self,
        name: &TopicName,
        default: DefaultSettings,
        is_created_by_publish: bool,
    ) -> bool {
        let may_be_created = || is_created_by_publish || self.tombstones.get(name).is_none();
        self.is_missing_topic(name)
            && (self.has_presence(name) || self.new_topic_settings(name, default).presence && may_be_created())
    }

    /// Adds members to topics that didn't exist when the node reported the joins. Some of the topics may exist by now.
    pub(in crate::state) fn join_missing_topics(
        &mut self,
        node: NodeId,
        joined: Vec<PresenceEntry>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let mut changes = PresenceChanges::default();
        let mut skipped = 0;
        for entry in joined {
            let name = &entry.topic;
            let topic = match self.presence_topic(name) {
                Some(topic) => topic,
                None if self.is_missing_topic(name) => {
                    TopicRef::missing(name, self.new_topic_settings(name, DefaultSettings::default()).presence_log)
                }
                None => continue,
            };
            if self.join(topic, entry, node, &mut changes).is_err() {
                skipped += 1;
            }
        }

        self.emit_presence_events(changes, window, events);
        Ok(Reply::PresenceUpdated { skipped })
    }

    /// Transfers the members of missing topics to the topics that were created in `events[first..]`. This runs after
    /// the command, so that no presence log message comes between the messages of a publish.
    pub(in crate::state) fn move_members_to_created_topics(
        &mut self,
        first: usize,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) {
        for index in first..events.len() {
            let Some(Event::TopicCreated { name, .. }) = events.get(index) else { continue };
            let Some(missing) = self.presence.find_missing_topic(name) else { continue };

            match self.presence_topic(name) {
                None => self.remove_members(&missing, window, events),
                Some(topic) if self.presence_log_of(&topic) == self.presence_log_of(&missing) => {
                    self.presence.move_members(&missing, &topic);
                }
                Some(topic) => {
                    self.log_all_members(&missing, MemberEvent::Left, window, events);
                    self.presence.move_members(&missing, &topic);
                    self.log_all_members(&topic, MemberEvent::Joined, window, events);
                }
            }
        }
    }

    /// Keeps the members of an expiring topic as members of a missing topic, since they haven't left. This applies only
    /// if the topic hasn't ended and a policy enables its presence.
    pub(in crate::state) fn keep_members_of_expiring_topic(&mut self, name: &TopicName) {
        // The check of the format is for replay only.
        if self.format >= FormatVersion::V10
            && let Some(topic) = self.topics.get(name).filter(|topic| topic.settings.presence && !topic.closed)
            && self.new_topic_settings(name, DefaultSettings::default()).presence
        {
            let missing = TopicRef::missing(name, topic.settings.presence_log.clone());
            self.presence.move_members(&TopicRef::Existing(topic.id), &missing);
        }
    }

    /// Looks up the topic under which members are listed: an existing topic with presence enabled, or a nonexistent one
    /// that has members.
    pub(super) fn presence_topic(&self, name: &TopicName) -> Option<TopicRef> {
        match self.topics.get(name) {
            Some(topic) => topic.settings.presence.then_some(TopicRef::Existing(topic.id)),
            None => self.presence.find_missing_topic(name),
        }
    }

    pub(super) fn name_of<'a>(&'a self, topic: &'a TopicRef) -> Option<&'a TopicName> {
        match topic {
            TopicRef::Existing(id) => Some(&self.topics.by_id(*id)?.name),
            TopicRef::Missing(missing) => Some(&missing.name),
        }
    }

    pub(super) fn presence_log_of<'a>(&'a self, topic: &'a TopicRef) -> Option<&'a TopicName> {
        match topic {
            TopicRef::Existing(id) => self.topics.by_id(*id)?.settings.presence_log.as_ref(),
            TopicRef::Missing(missing) => missing.presence_log.as_ref(),
        }
    }

    fn is_missing_topic(&self, name: &TopicName) -> bool {
        !self.has_topic(name) && !self.has_ended_and_expired(name) && !name.is_hub()
    }
}

impl Presence {
    /// The reference to a topic that doesn't exist, if users are members of it nevertheless.
    fn find_missing_topic(&self, name: &TopicName) -> Option<TopicRef> {
        let topic = self.rosters.first_topic(|topic| match topic {
            TopicRef::Existing(_) => true,
            TopicRef::Missing(missing) => missing.name < *name,
        })?;
        match topic {
            TopicRef::Missing(missing) if missing.name == *name => Some(topic.clone()),
            TopicRef::Missing(_) | TopicRef::Existing(_) => None,
        }
    }

    /// Moves all members without emitting events. Both references must have the same topic name, and `to` must have no
    /// members.
    fn move_members(&mut self, from: &TopicRef, to: &TopicRef) {
        for row_id in self.rosters.row_ids(from) {
            let user = self.rows.get(row_id).expect("a member has a row").user.clone();
            self.remove_from_topic(row_id, from, &user);
            self.index_by_topic(row_id, to, &user);
            self.rows.update(row_id, |row| row.topic = to.clone());
        }
    }
}
