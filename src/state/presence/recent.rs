//! The latest presence events, for clients that resume or poll. They are not replicated, and never affect the result of
//! a command.
//!
//! A client can claim to have any version. To keep it from reading who was present in the past, an event is withheld
//! once it is old or its topic is deleted. A withheld event stays in the buffer, because it shows which clients have
//! missed a change and need the current member list.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::Presence;
use crate::domain::{Timestamp, TopicName};
use crate::state::{Event, Machine};

/// The buffered presence events mention at most this many users in total. That takes 4 MiB if all users have presence
/// data of the maximum size.
const BUFFERED_USERS_MAX: usize = 4_096;

/// Presence events older than this are not replayed to resuming clients. It is long enough for a client to reconnect
/// after a failover.
const REPLAY_AGE_MAX: Duration = Duration::from_secs(60);

/// A buffer of the latest presence events, for replay to clients that resume. The events have consecutive versions.
#[derive(Debug, Default)]
pub(super) struct RecentEvents {
    events: VecDeque<(Timestamp, Event)>,
    user_count: usize,
    /// The topics that have buffered events, tracked so that a deleted topic's events can be withheld.
    topics: BTreeMap<TopicName, TopicVersions>,
}

#[derive(Debug, Default)]
struct TopicVersions {
    /// The version of the topic's newest event.
    newest_version: u64,
    /// The events up to this version belong to a deleted topic of the same name.
    deleted_up_to_version: u64,
}

impl Presence {
    /// Buffers the newest presence event for clients that resume, and drops the oldest events if the buffer is full.
    pub(super) fn buffer_event(&mut self, event: Event, now: Timestamp) {
        let RecentEvents { events, user_count, topics } = &mut self.recent;
        if let Event::Presence { topic, version, .. } = &event {
            topics.entry(topic.clone()).or_default().newest_version = *version;
        }

        // Drop old events before pushing the new one, because pushing onto a full queue would double its capacity.
        *user_count += user_count_of_event(&event);
        while *user_count > BUFFERED_USERS_MAX
            && let Some((_, oldest)) = events.pop_front()
        {
            *user_count -= user_count_of_event(&oldest);
            let Event::Presence { topic, version, .. } = oldest else { continue };
            if topics.get(&topic).is_some_and(|versions| versions.newest_version == version) {
                topics.remove(&topic);
            }
            if let Some(room) = self.large_rosters.get_mut(&topic) {
                room.events_buffered_after = version;
            }
        }
        events.push_back((now, event));
    }

    /// Keeps a topic's buffered presence events from being replayed to clients, because the topic is being deleted.
    pub(in crate::state) fn hide_events_of(&mut self, topic: &TopicName) {
        if let Some(versions) = self.recent.topics.get_mut(topic) {
            versions.deleted_up_to_version = versions.newest_version;
        }
    }

    /// The version after which all presence events of `topic`, or of all topics if it is `None`, are still buffered. A
    /// topic with many members tracks this separately, so that its clients can resume however busy other topics are.
    pub(super) fn events_buffered_after(&self, topic: Option<&TopicName>) -> u64 {
        let room = topic.and_then(|topic| self.large_rosters.get(topic));
        room.map_or(self.version - self.recent.events.len() as u64, |room| room.events_buffered_after)
    }
}

impl Machine {
    /// Whether this node has reached `version`, and still has all later events. If `topic` is given, only its events
    /// are considered.
    pub(crate) fn remembers_presence_since(&self, topic: Option<&TopicName>, version: u64) -> bool {
        (self.presence.events_buffered_after(topic)..=self.presence.version).contains(&version)
    }

    /// The presence events after a version, as far as they are remembered, each with its time.
    pub(crate) fn presence_events_since(&self, version: u64) -> impl Iterator<Item = &(Timestamp, Event)> {
        let older = version.saturating_sub(self.presence.events_buffered_after(None));
        self.presence.recent.events.iter().skip(usize::try_from(older).unwrap_or(usize::MAX))
    }

    /// Whether a buffered presence event must be withheld from resuming clients, because it is too old or its topic was
    /// deleted.
    pub(crate) fn is_withheld_from_replay(&self, event: &Event, age: Duration) -> bool {
        if age > REPLAY_AGE_MAX {
            return true;
        }
        let Event::Presence { topic, version, .. } = event else { return false };
        self.presence.recent.topics.get(topic).is_some_and(|versions| *version <= versions.deleted_up_to_version)
    }
}

fn user_count_of_event(event: &Event) -> usize {
    if let Event::Presence { change, .. } = event { change.user_count().max(1) } else { 1 }
}
