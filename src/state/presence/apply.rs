//! Applies presence commands, and turns their changes into events.

use std::sync::Arc;

use super::admission::MemberSlot;
use super::{MemberLimit, Presence, PresenceChanges, PresenceEntry, TopicRef};
use crate::domain::{Headers, NewMessage, NodeId, TopicName, UserId};
use crate::state::log::{Event, Outcome, Reply};
use crate::state::{DedupWindow, Machine, TopicId};

impl Machine {
    /// Applies the joins and leaves that a node has reported. Joins come first, so that a user who switches topics
    /// stays online. The reply counts the joins that were skipped because of a limit.
    pub(in crate::state) fn update_presence(
        &mut self,
        node: NodeId,
        joined: Vec<PresenceEntry>,
        left: Vec<(TopicName, UserId)>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let mut changes = PresenceChanges::default();
        let mut skipped = 0;
        for presence_entry in joined {
            let Some(topic) = self.presence_topic(&presence_entry.topic) else { continue };
            if self.join(topic, presence_entry, node, &mut changes).is_err() {
                skipped += 1;
            }
        }

        for (topic, user) in left {
            let row_id = self.presence_topic(&topic).and_then(|topic| self.presence.rosters.row_id(&topic, &user));
            if let Some(row_id) = row_id {
                self.presence.leave(row_id, node, &mut changes);
            }
        }

        self.publish_hub_subscription_changes(&mut changes, window, events);
        self.emit_presence_events(changes, window, events);
        Ok(Reply::PresenceUpdated { skipped })
    }

    /// Records that a user reads a topic through a node.
    pub(super) fn join(
        &mut self,
        topic: TopicRef,
        entry: PresenceEntry,
        node: NodeId,
        changes: &mut PresenceChanges,
    ) -> Result<(), MemberLimit> {
        if let Some(row_id) = self.presence.rosters.row_id(&topic, &entry.user) {
            self.presence.update(row_id, node, entry, changes);
            return Ok(());
        }

        let slot = self.find_member_slot(&topic, &entry.topic, &entry.user, 0)?;
        self.presence.add_member(topic, entry, node, self.time, changes);

        // At a member limit, the new member replaces another. Evict after adding, so that a user who replaces their own
        // membership stays online.
        if let MemberSlot::Taken(row_id) = slot {
            self.presence.remove(row_id, changes);
        }
        Ok(())
    }

    /// Removes a node's subscribers. The reply, `PresenceCleared`, counts the members who left as a result.
    pub(in crate::state) fn clear_node_presence(
        &mut self,
        node: NodeId,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let mut changes = PresenceChanges::default();
        for row_id in self.presence.nodes.get(&node).cloned().unwrap_or_default() {
            self.presence.leave(row_id, node, &mut changes);
        }
        self.presence.request_full_report();

        let members = changes.topics.values().map(|change| change.left.len() as u64).sum();
        self.publish_hub_subscription_changes(&mut changes, window, events);
        self.emit_presence_events(changes, window, events);
        Ok(Reply::PresenceCleared { members })
    }

    /// Removes all members of a topic that is deleted, or whose presence setting changes.
    pub(in crate::state) fn reset_presence(&mut self, topic: TopicId, window: DedupWindow, events: &mut Vec<Event>) {
        self.presence.request_topic_report(self.topics.by_id(topic).expect("the topic exists").name.clone());
        self.remove_members(&TopicRef::Existing(topic), window, events);
    }

    pub(super) fn remove_members(&mut self, topic: &TopicRef, window: DedupWindow, events: &mut Vec<Event>) {
        let mut changes = PresenceChanges::default();
        for row_id in self.presence.rosters.row_ids(topic) {
            self.presence.remove(row_id, &mut changes);
        }
        self.emit_presence_events(changes, window, events);
    }

    /// Publishes joins and leaves in the Mercure hub's topic as messages. In Mercure they are ordinary updates, which a
    /// resuming client must not miss. They go to the hub's topic for subscriptions if it exists, and otherwise to the
    /// hub's main topic.
    fn publish_hub_subscription_changes(
        &mut self,
        changes: &mut PresenceChanges,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) {
        let Some(id) = self.topics.get(&TopicName::hub()).map(|topic| topic.id) else { return };
        let Some(change) = changes.topics.remove(&TopicRef::Existing(id)) else { return };

        let joined = change.joined.into_iter().filter_map(|member| Some((member.data?, true)));
        let left = changes
            .departed_members_data
            .remove(&TopicRef::Existing(id))
            .into_iter()
            .flatten()
            .map(|data| (data, false));
        let id = self.topics.get(&TopicName::hub_subscriptions()).map_or(id, |topic| topic.id);

        self.append_to(id, window, events, |appender| {
            for (data, is_present) in joined.chain(left) {
                appender.append(NewMessage::new(
                    data.into_json(),
                    Headers::for_presence_change(is_present),
                    None,
                    None,
                ));
            }
        });
    }

    pub(super) fn emit_presence_events(
        &mut self,
        changes: PresenceChanges,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) {
        self.log_presence(&changes.log, window, events);

        let position = self.position;
        let now = self.time;
        let mut emit = |presence: &mut Presence, event: Event| {
            presence.buffer_event(event.clone(), now);
            events.push(event);
        };

        for (topic, change) in changes.topics {
            self.update_large_roster(&topic);
            let Some(topic) = self.name_of(&topic).cloned() else { continue };
            for change in change.split().into_iter().map(Arc::new) {
                self.presence.version += 1;
                let version = self.presence.version;
                emit(&mut self.presence, Event::Presence { topic: topic.clone(), position, version, change });
            }
        }

        // A user who came online and left again within this command gets no status event.
        let is_online = |user: &UserId| self.presence.is_online(user);
        let came_online = changes.came_online.iter().filter(|user| is_online(user));
        let gone = changes.left.iter().filter(|user| !is_online(user) && !changes.came_online.contains(user));
        for user in came_online.chain(gone).cloned().collect::<Vec<_>>() {
            self.presence.version += 1;
            let version = self.presence.version;
            let since = self.presence.online_since(&user);
            emit(&mut self.presence, Event::Status { user, position, version, since });
        }
    }
}
