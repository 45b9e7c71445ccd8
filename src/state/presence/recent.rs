//! The latest presence events, for clients that resume or poll. They are not replicated, and never affect the result of
//! a command.
//!
//! A client can claim to have any version. So an event becomes *private* when it is old, or when its topic is deleted. A private
//! event is never sent. It is kept to tell the clients that have missed it, and need the current list, from those that haven't.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Presence;
use crate::domain::{Timestamp, TopicName};
use crate::state::{Event, Machine};

/// The events name at most this many users, which takes 4 MiB if all have the largest data.
const USERS_MAX: usize = 4_096;

/// Older events are private. This is long enough for a client to reconnect after a failover.
const AGE_MAX: Duration = Duration::from_secs(60);

/// One event for each of the latest versions.
#[derive(Debug, Default)]
pub(super) struct RecentEvents {
    events: VecDeque<(Timestamp, Event)>,
    users: usize,
    /// The topics of the events.
    topics: BTreeMap<TopicName, TopicVersions>,
}

#[derive(Debug, Default)]
struct TopicVersions {
    /// The version of the topic's newest event.
    newest: u64,
    /// The events up to this version belong to a deleted topic of the same name.
    deleted: u64,
}

impl Presence {
    /// Adds the event of the current version, and forgets the oldest events.
    pub(super) fn remember(&mut self, event: Event, now: Timestamp) {
        let RecentEvents { events, users, topics } = &mut self.recent;
        if let Event::Presence { topic, version, .. } = &event {
            topics.entry(topic.clone()).or_default().newest = *version;
        }

        // Room is made first, or a full queue would double its capacity.
        *users += users_in(&event);
        while *users > USERS_MAX
            && let Some((_, oldest)) = events.pop_front()
        {
            *users -= users_in(&oldest);
            let Event::Presence { topic, version, .. } = oldest else { continue };
            if topics.get(&topic).is_some_and(|versions| versions.newest == version) {
                topics.remove(&topic);
            }
            if let Some(room) = self.large_rooms.get_mut(&topic) {
                room.remembered_after = version;
            }
        }
        events.push_back((now, event));
    }

    /// Makes the events of a topic private, because it is being deleted.
    pub(in crate::state) fn hide_events_of(&mut self, topic: &TopicName) {
        if let Some(versions) = self.recent.topics.get_mut(topic) {
            versions.deleted = versions.newest;
        }
    }

    /// The version after which all events of `topic` are still remembered, or all events at all if `topic` is `None`. A
    /// large room tracks this version separately, so that its watchers can resume however busy the other topics are.
    pub(super) fn remembered_after(&self, topic: Option<&TopicName>) -> u64 {
        let room = topic.and_then(|topic| self.large_rooms.get(topic));
        room.map_or(self.version - self.recent.events.len() as u64, |room| room.remembered_after)
    }
}

impl Machine {
    /// Whether this node has reached `version`, and still has all later events. If `topic` is given, only its events
    /// are considered.
    pub(crate) fn remembers_presence_since(&self, topic: Option<&TopicName>, version: u64) -> bool {
        (self.presence.remembered_after(topic)..=self.presence.version).contains(&version)
    }

    /// The presence events after a version, as far as they are remembered, each with its time.
    pub(crate) fn presence_events_since(&self, version: u64) -> impl Iterator<Item = &(Timestamp, Event)> {
        let older = version.saturating_sub(self.presence.remembered_after(None));
        self.presence.recent.events.iter().skip(usize::try_from(older).unwrap_or(usize::MAX))
    }

    /// Whether a remembered presence event of this age must not be sent.
    pub(crate) fn is_private(&self, event: &Event, age: Duration) -> bool {
        if age > AGE_MAX {
            return true;
        }
        let Event::Presence { topic, version, .. } = event else { return false };
        self.presence.recent.topics.get(topic).is_some_and(|versions| *version <= versions.deleted)
    }
}

fn users_in(event: &Event) -> usize {
    if let Event::Presence { change, .. } = event { change.users().max(1) } else { 1 }
}
