//! Caches for topics with many members, so that a node needn't encode a whole member list for each watcher.
//!
//! None of this is part of the replicated state. Small topics have no entry, since there may be millions of them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{MEMBERS_PER_TOPIC_MAX, TopicRef};
use crate::domain::TopicName;
use crate::state::Machine;

/// A topic with this many members is a large room. A shorter list is cheap enough to encode for each stream.
const MEMBERS_MIN: usize = 32;

/// The encoded chunks of one version of a member list. The first stream that needs them encodes them for all streams.
pub(crate) type EncodedList = Arc<OnceLock<Box<[Bytes]>>>;

pub(super) type LargeRooms = BTreeMap<TopicName, LargeRoom>;

#[derive(Debug)]
pub(super) struct LargeRoom {
    /// All changes of this room after this version are among the recent events.
    pub(super) remembered_after: u64,
    is_full: bool,
    list: EncodedList,
    /// The last version before `list` that was encoded.
    earlier_list: EncodedList,
}

impl LargeRoom {
    fn last_encoded_list(&self) -> EncodedList {
        Arc::clone(if self.list.get().is_some() { &self.list } else { &self.earlier_list })
    }
}

impl Machine {
    /// The cache for the current member list of a topic. `None` unless the topic is a large room.
    pub(crate) fn encoded_list(&self, topic: &TopicName) -> Option<EncodedList> {
        self.presence.large_rooms.get(topic).map(|room| Arc::clone(&room.list))
    }

    /// The newest version of a large room's member list that was encoded. The next version reuses its unchanged pieces.
    pub(crate) fn last_encoded_list(&self, topic: &TopicName) -> EncodedList {
        self.presence.large_rooms.get(topic).map(LargeRoom::last_encoded_list).unwrap_or_default()
    }

    /// A topic that has reached [`MEMBERS_PER_TOPIC_MAX`], if there is one.
    pub(crate) fn full_room(&self) -> Option<&TopicName> {
        self.presence.large_rooms.iter().find_map(|(name, room)| room.is_full.then_some(name))
    }

    /// Finds the large rooms of a state that has just been restored.
    pub(in crate::state) fn index_large_rooms(&mut self) {
        for topic in self.presence.rosters.topics_with_at_least(MEMBERS_MIN) {
            self.update_large_room(&topic);
        }
    }

    /// Outdates a topic's encoded list, and updates whether it is a large room. Must be called whenever its members
    /// change.
    pub(super) fn update_large_room(&mut self, topic: &TopicRef) {
        let Some(name) = self.name_of(topic).filter(|name| !name.is_hub()).cloned() else { return };
        let members = self.presence.rosters.count(topic);
        if members < MEMBERS_MIN {
            self.presence.large_rooms.remove(&name);
            return;
        }

        let room = LargeRoom {
            remembered_after: self.presence.remembered_after(Some(&name)),
            is_full: members >= MEMBERS_PER_TOPIC_MAX,
            list: EncodedList::default(),
            earlier_list: self.last_encoded_list(&name),
        };
        self.presence.large_rooms.insert(name, room);
    }
}
