//! Presence: which users read which topics, through which nodes.
//!
//! A *member* of a topic is a user who reads it through at least one node. Nodes report changes of their own
//! subscribers in batches ([`super::log::Command::UpdatePresence`]), and the leader clears the presence of a node that is
//! gone ([`super::log::Command::ClearPresence`]). So a user who moves from one node to another stays a member. Nothing
//! here depends on time: timeouts are applied before a command is proposed.

mod log;
mod missing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub(super) use self::log::LostChanges;
use self::log::{MemberChange, MemberEvent};
pub(super) use self::missing::TopicRef;
use super::log::codec::{self, CodecError};
use super::log::{Event, Outcome, Reply};
use super::persist::row_set::RowSet;
use super::topics::topic::TopicId;
use super::{DedupWindow, Machine};
use crate::domain::{Headers, MemberData, NewMessage, NodeId, Position, Timestamp, TopicName, UserId};

/// Every new presence subscriber receives the whole member list.
pub const MEMBERS_PER_TOPIC_MAX: usize = 5_000;

/// For all topics together. A member takes about half a kilobyte without its data.
pub const MEMBERS_MAX: usize = 200_000;

/// For the Mercure hub's topic, whose members are subscriptions. It has no presence subscribers.
const HUB_MEMBERS_MAX: usize = MEMBERS_MAX / 2;

/// Topics that one user can be a member of, so that one user can't use up [`MEMBERS_MAX`].
pub const MEMBERSHIPS_PER_USER_MAX: usize = 1_000;

/// Members in one event: a quarter of a megabyte with the largest data.
const MEMBERS_PER_EVENT_MAX: usize = 256;

/// Resets, and partial leaves, that are remembered: more than happen between two reports of a node.
const REMEMBERED_MAX: usize = 8_192;

/// A user who reads a topic through some node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PresenceEntry {
    pub topic: TopicName,
    pub user: UserId,
    pub data: Option<MemberData>,
}

/// A member of a topic, as other users see them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PresentUser {
    pub user: UserId,
    /// When the user became a member, by the leader's clock.
    pub since: Timestamp,
    /// From the user's token.
    pub data: Option<MemberData>,
}

/// The members of a topic, or a page of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Increases with every presence event of the cluster. The roster includes the events up to this one.
    pub version: u64,
    /// The number of all members.
    pub count: usize,
    /// Sorted by user id.
    pub members: Vec<PresentUser>,
}

/// How the members of a topic have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RosterChange {
    pub joined: Vec<PresentUser>,
    /// Members whose data has changed.
    pub updated: Vec<PresentUser>,
    pub left: Vec<UserId>,
}

/// Where a user is online.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserStatus {
    /// When the user came online, by the leader's clock. They have been a member of some topic ever since.
    pub since: Timestamp,
    /// The user's topics, each with the join time and the nodes that they read it through.
    pub topics: Vec<(TopicName, Timestamp, Vec<NodeId>)>,
}

/// A member of a topic, as stored in its row (key-value record) of a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct MemberRow {
    pub(super) topic: TopicRef,
    pub(super) user: UserId,
    since: Timestamp,
    /// When the user came online, in any topic.
    online_since: Timestamp,
    data: Option<MemberData>,
    pub(super) nodes: BTreeSet<NodeId>,
}

/// The members of all topics, numbered in the order of arrival.
#[derive(Debug)]
pub(super) struct Presence {
    pub(super) rows: RowSet<MemberRow>,
    rosters: BTreeMap<TopicRef, BTreeMap<UserId, u64>>,
    users: BTreeMap<UserId, BTreeSet<u64>>,
    nodes: BTreeMap<NodeId, BTreeSet<u64>>,
    pub(super) version: u64,
    /// See [`Machine::presence_resets`]. Not part of the state.
    resets: u64,
    /// The topics of the last resets, as far as these were of one topic each.
    reset_topics: VecDeque<TopicName>,
    /// See [`Machine::partial_leaves`]. Not part of the state.
    partial_leaves: u64,
    /// The rows of the last ones.
    partly_left: VecDeque<u64>,
}

/// The changes of one command.
#[derive(Debug, Default)]
struct Changes {
    topics: BTreeMap<TopicRef, RosterChange>,
    /// Users who were offline before.
    came_online: BTreeSet<UserId>,
    /// Users who may be offline now.
    left: BTreeSet<UserId>,
    /// The data of members who have left, by topic.
    left_data: BTreeMap<TopicRef, Vec<MemberData>>,
    /// The joins and leaves, in order.
    log: Vec<(TopicRef, MemberChange)>,
}

impl MemberRow {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let (topic, rest) = TopicRef::take(bytes)?;
        let (user, since, online_since, data, nodes) = codec::decode_unversioned(rest)?;
        Ok(Self { topic, user, since, online_since, data, nodes })
    }

    fn member(&self) -> PresentUser {
        PresentUser { user: self.user.clone(), since: self.since, data: self.data.clone() }
    }
}

impl Presence {
    pub(super) fn starting_at(next: u64, version: u64) -> Self {
        let (rosters, users, nodes) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self {
            rows: RowSet::starting_at(next),
            rosters,
            users,
            nodes,
            version,
            resets: 0,
            reset_topics: VecDeque::new(),
            partial_leaves: 0,
            partly_left: VecDeque::new(),
        }
    }

    /// Adds a member from the store. `false` if it exists, has no nodes, or its row id is invalid.
    pub(super) fn restore(&mut self, row_id: u64, row: MemberRow) -> bool {
        let is_valid = self.row_id(&row.topic, &row.user).is_none() && !row.nodes.is_empty();
        self.index(row_id, &row);
        self.rows.restore(row_id, row) && is_valid
    }

    fn row_id(&self, topic: &TopicRef, user: &UserId) -> Option<u64> {
        self.rosters.get(topic)?.get(user).copied()
    }

    fn online_since(&self, user: &UserId) -> Option<Timestamp> {
        let row_id = self.users.get(user)?.first()?;
        Some(self.rows.get(*row_id)?.online_since)
    }

    /// Records that a user reads a topic through a node. `false` if a limit is reached.
    fn join(
        &mut self,
        topic: TopicRef,
        presence_entry: PresenceEntry,
        node: NodeId,
        now: Timestamp,
        changes: &mut Changes,
    ) -> bool {
        let PresenceEntry { topic: name, user, data } = presence_entry;
        if let Some(row_id) = self.row_id(&topic, &user) {
            let Some(mut row) = self.rows.get(row_id).cloned() else { return true };
            let is_new_here = row.nodes.insert(node);
            let has_new_data = row.data != data;
            if has_new_data {
                row.data = data;
                changes.topics.entry(topic).or_default().updated.push(row.member());
            }
            if is_new_here || has_new_data {
                self.rows.replace(row_id, row);
            }
            self.nodes.entry(node).or_default().insert(row_id);
            return true;
        }
        let user_memberships = self.users.get(&user).map_or(0, BTreeSet::len);
        let members_max = if name.is_hub() { HUB_MEMBERS_MAX } else { MEMBERS_PER_TOPIC_MAX };
        let members = self.rosters.get(&topic).map_or(0, BTreeMap::len);
        let is_full = members >= members_max || self.rows.len() >= MEMBERS_MAX;
        if is_full || user_memberships >= MEMBERSHIPS_PER_USER_MAX {
            return false;
        }
        let online_since = self.online_since(&user).unwrap_or_else(|| {
            changes.came_online.insert(user.clone());
            now
        });
        let row = MemberRow { topic, user, since: now, online_since, data, nodes: BTreeSet::from([node]) };
        changes.topics.entry(row.topic.clone()).or_default().joined.push(row.member());
        self.index(self.rows.next(), &row);
        changes.log.push(self.change(&row, MemberEvent::Joined));
        self.rows.insert(row);
        true
    }

    /// Records that a user no longer reads a topic through a node.
    fn leave(&mut self, row_id: u64, node: NodeId, changes: &mut Changes) {
        let Some(mut row) = self.rows.get(row_id).cloned() else { return };
        if !row.nodes.remove(&node) {
            return;
        }
        let is_gone = row.nodes.is_empty();
        self.rows.replace(row_id, row);
        if is_gone {
            self.remove(row_id, changes);
        } else {
            self.partial_leaves += 1;
            if self.partly_left.len() == REMEMBERED_MAX {
                self.partly_left.pop_front();
            }
            self.partly_left.push_back(row_id);
        }
        remove_row_id(&mut self.nodes, &node, row_id);
    }

    fn index(&mut self, row_id: u64, row: &MemberRow) {
        self.rosters.entry(row.topic.clone()).or_default().insert(row.user.clone(), row_id);
        self.users.entry(row.user.clone()).or_default().insert(row_id);
        for node in &row.nodes {
            self.nodes.entry(*node).or_default().insert(row_id);
        }
    }

    fn remove(&mut self, row_id: u64, changes: &mut Changes) {
        let Some(row) = self.rows.remove(row_id) else { return };
        if let Some(roster) = self.rosters.get_mut(&row.topic) {
            roster.remove(&row.user);
            if roster.is_empty() {
                self.rosters.remove(&row.topic);
            }
        }
        remove_row_id(&mut self.users, &row.user, row_id);
        changes.log.push(self.change(&row, MemberEvent::Left));
        changes.topics.entry(row.topic.clone()).or_default().left.push(row.user.clone());
        changes.left_data.entry(row.topic).or_default().extend(row.data);
        changes.left.insert(row.user);
    }

    /// The change that has just been made.
    fn change(&self, MemberRow { topic, user, .. }: &MemberRow, event: MemberEvent) -> (TopicRef, MemberChange) {
        let (members, online) = (self.rosters.get(topic).map_or(0, BTreeMap::len), self.users.contains_key(user));
        (topic.clone(), MemberChange { user: user.clone(), event, members, online })
    }

    /// Makes nodes report all their subscribers again.
    pub(super) fn count_reset_of_all(&mut self) {
        self.resets += 1;
        self.reset_topics.clear();
    }

    /// Makes nodes report their subscribers of a topic again.
    pub(super) fn count_reset(&mut self, topic: TopicName) {
        self.resets += 1;
        if self.reset_topics.len() == REMEMBERED_MAX {
            self.reset_topics.pop_front();
        }
        self.reset_topics.push_back(topic);
    }
}

/// Removes a row id from the set of a key, and the set when it is empty.
fn remove_row_id<K: Ord>(sets: &mut BTreeMap<K, BTreeSet<u64>>, key: &K, row_id: u64) {
    if let Some(row_ids) = sets.get_mut(key) {
        row_ids.remove(&row_id);
        if row_ids.is_empty() {
            sets.remove(key);
        }
    }
}

impl Machine {
    /// Applies a node's report. Joins come first, so that a user who switches topics stays online. The reply,
    /// `Attended`, counts the joins that were skipped because of a limit.
    pub(super) fn update_presence(
        &mut self,
        node: NodeId,
        joined: Vec<PresenceEntry>,
        left: Vec<(TopicName, UserId)>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let mut changes = Changes::default();
        let mut skipped = 0;
        for presence_entry in joined {
            let Some(topic) = self.with_presence(&presence_entry.topic) else { continue };
            if !self.presence.join(topic, presence_entry, node, self.time, &mut changes) {
                skipped += 1;
            }
        }
        for (topic, user) in left {
            let row_id = self.with_presence(&topic).and_then(|topic| self.presence.row_id(&topic, &user));
            if let Some(row_id) = row_id {
                self.presence.leave(row_id, node, &mut changes);
            }
        }
        self.record_hub_members(&mut changes, window, events);
        self.emit_presence(changes, window, events);
        Ok(Reply::Attended { passed_over: skipped })
    }

    /// Removes a node's subscribers. The reply, `Dismissed`, counts the members who left as a result.
    pub(super) fn clear_node_presence(
        &mut self,
        node: NodeId,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let mut changes = Changes::default();
        for row_id in self.presence.nodes.get(&node).cloned().unwrap_or_default() {
            self.presence.leave(row_id, node, &mut changes);
        }
        self.presence.count_reset_of_all();
        let members = changes.topics.values().map(|change| change.left.len() as u64).sum();
        self.record_hub_members(&mut changes, window, events);
        self.emit_presence(changes, window, events);
        Ok(Reply::Dismissed { members })
    }

    /// Removes all members of a topic that is deleted, or whose presence setting changes.
    pub(super) fn reset_presence(&mut self, topic: TopicId, window: DedupWindow, events: &mut Vec<Event>) {
        self.presence.count_reset(self.topics.by_id(topic).expect("the topic exists").name.clone());
        self.remove_members(&TopicRef::Existing(topic), window, events);
    }

    fn remove_members(&mut self, topic: &TopicRef, window: DedupWindow, events: &mut Vec<Event>) {
        let row_ids: Vec<u64> =
            self.presence.rosters.get(topic).into_iter().flatten().map(|(_, row_id)| *row_id).collect();
        let mut changes = Changes::default();
        for row_id in row_ids {
            let nodes = self.presence.rows.get(row_id).map(|row| row.nodes.clone()).unwrap_or_default();
            for node in nodes {
                self.presence.leave(row_id, node, &mut changes);
            }
        }
        self.emit_presence(changes, window, events);
    }

    /// Publishes joins and leaves in the Mercure hub's topic as messages. In Mercure they are updates like any other,
    /// which a client that resumes must not miss. They have a topic of their own, once its format has begun.
    fn record_hub_members(&mut self, changes: &mut Changes, window: DedupWindow, events: &mut Vec<Event>) {
        let Some(id) = self.topics.get(&TopicName::hub()).map(|topic| topic.id) else { return };
        let Some(change) = changes.topics.remove(&TopicRef::Existing(id)) else { return };
        let joined = change.joined.into_iter().filter_map(|member| Some((member.data?, true)));
        let left = changes.left_data.remove(&TopicRef::Existing(id)).into_iter().flatten().map(|data| (data, false));
        let id = self.topics.get(&TopicName::hub_subscriptions()).map_or(id, |topic| topic.id);
        let (now, position, payloads) = (self.time, &mut self.position, &mut self.payloads);
        self.topics.update(id, window, |topic| {
            for (data, is_present) in joined.chain(left) {
                let message = NewMessage::new(data.into_json(), Headers::for_presence_change(is_present), None, None);
                *position = position.next();
                events.push(Event::Published(topic.append(message, *position, now, payloads)));
            }
        });
    }

    fn emit_presence(&mut self, changes: Changes, window: DedupWindow, events: &mut Vec<Event>) {
        self.log_presence(&changes.log, window, events);
        let position = self.position;
        for (topic, change) in changes.topics {
            let Some(topic) = self.name_of(&topic).cloned() else { continue };
            for change in change.split() {
                self.presence.version += 1;
                let version = self.presence.version;
                events.push(Event::Presence { topic: topic.clone(), position, version, change: Arc::new(change) });
            }
        }
        let is_online = |user: &UserId| self.presence.users.contains_key(user);
        let came_online = changes.came_online.iter().filter(|user| is_online(user));
        let gone = changes.left.iter().filter(|user| !is_online(user) && !changes.came_online.contains(user));
        for user in came_online.chain(gone).cloned().collect::<Vec<_>>() {
            self.presence.version += 1;
            let (since, version) = (self.presence.online_since(&user), self.presence.version);
            events.push(Event::Status { user, position, version, since });
        }
    }

    /// Whether a topic exists and has presence, or is missing and has members.
    #[must_use]
    pub fn has_presence(&self, topic: &TopicName) -> bool {
        self.with_presence(topic).is_some()
    }

    /// The first `limit` members of a topic after `after`. `None` unless it [has presence](Self::has_presence).
    #[must_use]
    pub fn roster(&self, topic: &TopicName, after: Option<&UserId>, limit: usize) -> Option<Roster> {
        let topic = self.with_presence(topic)?;
        let version = self.presence.version;
        let Some(roster) = self.presence.rosters.get(&topic) else {
            return Some(Roster { version, ..Roster::default() });
        };
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let row_ids = roster.range::<UserId, _>((start, Bound::Unbounded)).map(|(_, row_id)| row_id).take(limit);
        let members = row_ids.filter_map(|row_id| self.presence.rows.get(*row_id)).map(MemberRow::member);
        Some(Roster { version, count: roster.len(), members: members.collect() })
    }

    #[must_use]
    pub fn online_since(&self, user: &UserId) -> Option<Timestamp> {
        self.presence.online_since(user)
    }

    /// See [`Roster::version`].
    #[must_use]
    pub fn presence_version(&self) -> u64 {
        self.presence.version
    }

    /// Where a user is online. `None` if offline.
    #[must_use]
    pub fn user_status(&self, user: &UserId) -> Option<UserStatus> {
        let rows = self.presence.users.get(user)?.iter().filter_map(|row_id| self.presence.rows.get(*row_id));
        let topics = rows.filter_map(|row| {
            let name = self.name_of(&row.topic)?.clone();
            Some((name, row.since, row.nodes.iter().copied().collect()))
        });
        Some(UserStatus { since: self.presence.online_since(user)?, topics: topics.collect() })
    }

    /// The data of a user who reads a topic through a node. `None` if the user isn't known to do so.
    #[must_use]
    pub fn presence_entry(&self, topic: &TopicName, user: &UserId, node: NodeId) -> Option<Option<&MemberData>> {
        let row_id = self.presence.row_id(&self.with_presence(topic)?, user)?;
        let row = self.presence.rows.get(row_id)?;
        row.nodes.contains(&node).then_some(row.data.as_ref())
    }

    /// The users who read topics through a node.
    pub fn presence_entries(&self, node: NodeId) -> impl Iterator<Item = (&TopicName, &UserId)> {
        self.presence_entries_from(node, 0).map(|(_, topic, user)| (topic, user))
    }

    /// As [`Self::presence_entries`], from a row on. Each comes with the row after it.
    pub(crate) fn presence_entries_from(
        &self,
        node: NodeId,
        row_id: u64,
    ) -> impl Iterator<Item = (u64, &TopicName, &UserId)> {
        let row_ids = self.presence.nodes.get(&node).into_iter().flat_map(move |row_ids| row_ids.range(row_id..));
        row_ids.filter_map(|row_id| {
            let row = self.presence.rows.get(*row_id)?;
            Some((row_id + 1, self.name_of(&row.topic)?, &row.user))
        })
    }

    /// The nodes that have subscribers.
    pub fn nodes_with_presence(&self) -> impl Iterator<Item = NodeId> {
        self.presence.nodes.keys().copied()
    }

    /// The number of members of all topics.
    #[must_use]
    pub fn member_count(&self) -> usize {
        self.presence.rows.len()
    }

    /// Increases when nodes may have to report their subscribers again: presence was enabled on a topic, or cleared for
    /// a node that may still be running.
    #[must_use]
    pub fn presence_resets(&self) -> u64 {
        self.presence.resets
    }

    /// The topics that were reset since [`Self::presence_resets`] had this value. `None` if any may have been.
    pub(crate) fn topics_reset_since(&self, resets: u64) -> Option<Vec<TopicName>> {
        Some(last(&self.presence.reset_topics, self.presence.resets.checked_sub(resets)?)?.cloned().collect())
    }

    /// Increases when a member leaves one node and stays on another, which then reports its own data for them again.
    pub(crate) fn partial_leaves(&self) -> u64 {
        self.presence.partial_leaves
    }

    /// Who has left in this way since [`Self::partial_leaves`] had this value. `None` if anyone may have.
    pub(crate) fn partly_left_since(&self, leaves: u64) -> Option<Vec<(TopicName, UserId)>> {
        let row_ids = last(&self.presence.partly_left, self.presence.partial_leaves.checked_sub(leaves)?)?;
        let rows = row_ids.filter_map(|row_id| self.presence.rows.get(*row_id));
        Some(rows.filter_map(|row| Some((self.name_of(&row.topic)?.clone(), row.user.clone()))).collect())
    }
}

/// `None` if there are fewer.
fn last<T>(items: &VecDeque<T>, count: u64) -> Option<impl Iterator<Item = &T>> {
    Some(items.range(items.len().checked_sub(usize::try_from(count).ok()?)?..))
}

impl RosterChange {
    /// Splits the change into parts of at most [`MEMBERS_PER_EVENT_MAX`].
    fn split(self) -> Vec<Self> {
        let count = self.joined.len() + self.updated.len() + self.left.len();
        if count <= MEMBERS_PER_EVENT_MAX {
            return vec![self];
        }
        let joined =
            self.joined.chunks(MEMBERS_PER_EVENT_MAX).map(|part| Self { joined: part.to_vec(), ..Self::default() });
        let updated =
            self.updated.chunks(MEMBERS_PER_EVENT_MAX).map(|part| Self { updated: part.to_vec(), ..Self::default() });
        let left = self.left.chunks(MEMBERS_PER_EVENT_MAX).map(|part| Self { left: part.to_vec(), ..Self::default() });
        joined.chain(updated).chain(left).collect()
    }
}

impl Event {
    /// The position of the message, or the last one assigned before the event.
    #[must_use]
    pub fn position(&self) -> Position {
        match self {
            Self::TopicCreated { position, .. }
            | Self::TopicDeleted { position, .. }
            | Self::Presence { position, .. }
            | Self::Status { position, .. } => *position,
            Self::Published(message) => message.position,
        }
    }
}
