//! The latest presence events, for clients that resume or poll. They are not a part of the state: applying never reads them.

use std::collections::VecDeque;

use super::Presence;
use crate::domain::TopicName;
use crate::state::{Event, Machine};

/// The events name at most this many users, which takes 4 MiB if all have the largest data.
const USERS_MAX: usize = 4_096;

/// One event for each of the latest versions.
#[derive(Debug, Default)]
pub(super) struct RecentEvents {
    events: VecDeque<Event>,
    users: usize,
}

impl Presence {
    /// Adds the event of the current version, and forgets the oldest events.
    pub(super) fn remember(&mut self, event: Event) {
        let RecentEvents { events, users } = &mut self.recent;
        *users += users_in(&event);
        events.push_back(event);
        while *users > USERS_MAX
            && let Some(oldest) = events.pop_front()
        {
            *users -= users_in(&oldest);
            if let Event::Presence { topic, version, .. } = oldest
                && let Some(room) = self.large_rooms.get_mut(&topic)
            {
                room.remembered_after = version;
            }
        }
    }

    /// The version after which no event of a topic is forgotten or, without a topic, no event at all. A large room has its
    /// own, so that its watchers can resume however busy the other topics are.
    pub(super) fn remembered_after(&self, topic: Option<&TopicName>) -> u64 {
        let room = topic.and_then(|topic| self.large_rooms.get(topic));
        room.map_or(self.version - self.recent.events.len() as u64, |room| room.remembered_after)
    }
}

impl Machine {
    /// Whether this node has reached a version, and still has all later events of a topic or, without one, of everything.
    pub(crate) fn remembers_presence_since(&self, topic: Option<&TopicName>, version: u64) -> bool {
        (self.presence.remembered_after(topic)..=self.presence.version).contains(&version)
    }

    /// The presence events after a version, as far as they are remembered.
    pub(crate) fn presence_events_since(&self, version: u64) -> impl Iterator<Item = &Event> {
        let older = version.saturating_sub(self.presence.remembered_after(None));
        self.presence.recent.events.iter().skip(usize::try_from(older).unwrap_or(usize::MAX))
    }
}

fn users_in(event: &Event) -> usize {
    if let Event::Presence { change, .. } = event { change.users().max(1) } else { 1 }
}
