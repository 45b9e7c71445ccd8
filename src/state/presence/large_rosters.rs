//! Caches for topics with many members, so that a node needn't encode a whole member list for each watcher.
//!
//! None of this is part of the replicated state. Small topics have no entry, since there may be millions of them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{MEMBERS_PER_TOPIC_MAX, TopicRef};
use crate::domain::TopicName;
use crate::state::Machine;

/// A topic with this many members caches the encoding of its member list. A shorter list is cheap enough to encode for
/// each stream.
const LARGE_ROSTER_MEMBERS_MIN: usize = 32;

/// The encoded chunks of one version of a member list. The first stream that needs them encodes them for all streams.
pub(crate) type EncodedList = Arc<OnceLock<Box<[Bytes]>>>;

pub(super) type LargeRosters = BTreeMap<TopicName, LargeRoster>;

#[derive(Debug)]
pub(super) struct LargeRoster {
    /// All presence events of this topic after this version are still buffered for clients that resume.
    pub(super) events_buffered_after: u64,
    is_full: bool,
    list: EncodedList,
    /// The most recent earlier encoding of the member list, kept so that its unchanged chunks can be reused.
    previous_encoded_list: EncodedList,
}

impl LargeRoster {
    fn last_encoded_list(&self) -> EncodedList {
        Arc::clone(if self.list.get().is_some() { &self.list } else { &self.previous_encoded_list })
    }
}

impl Machine {
    /// The cache for the encoding of a topic's current member list, or `None` if the topic has too few members to have
    /// a cache.
    pub(crate) fn encoded_list(&self, topic: &TopicName) -> Option<EncodedList> {
        self.presence.large_rosters.get(topic).map(|room| Arc::clone(&room.list))
    }

    /// The most recent cached encoding of a topic's member list. The next encoding reuses its unchanged chunks.
    pub(crate) fn last_encoded_list(&self, topic: &TopicName) -> EncodedList {
        self.presence.large_rosters.get(topic).map(LargeRoster::last_encoded_list).unwrap_or_default()
    }

    /// A topic that has reached [`MEMBERS_PER_TOPIC_MAX`], if there is one.
    pub(crate) fn topic_at_member_limit(&self) -> Option<&TopicName> {
        self.presence.large_rosters.iter().find_map(|(name, room)| room.is_full.then_some(name))
    }

    /// Creates the member list caches for all topics with many members, after a restore.
    pub(in crate::state) fn index_large_rosters(&mut self) {
        for topic in self.presence.rosters.topics_with_at_least(LARGE_ROSTER_MEMBERS_MIN) {
            self.update_large_roster(&topic);
        }
    }

    /// Invalidates a topic's cached member list, and keeps a cache only if the topic has many members. Must be called
    /// whenever its members change.
    pub(super) fn update_large_roster(&mut self, topic: &TopicRef) {
        let Some(name) = self.name_of(topic).filter(|name| !name.is_hub()).cloned() else { return };
        let members = self.presence.rosters.count(topic);
        if members < LARGE_ROSTER_MEMBERS_MIN {
            self.presence.large_rosters.remove(&name);
            return;
        }

        let room = LargeRoster {
            events_buffered_after: self.presence.events_buffered_after(Some(&name)),
            is_full: members >= MEMBERS_PER_TOPIC_MAX,
            list: EncodedList::default(),
            previous_encoded_list: self.last_encoded_list(&name),
        };
        self.presence.large_rosters.insert(name, room);
    }
}
