//! Presence: which users read which topics, through which nodes.
//!
//! A *member* of a topic is a user who reads it through at least one node. Nodes report changes of their own
//! subscribers in batches ([`super::log::Command::UpdatePresence`]), and the leader clears the presence of a node that
//! is gone ([`super::log::Command::ClearPresence`]). So a user who moves from one node to another stays a member.
//! Nothing here depends on time: timeouts are applied before a command is proposed.
//!
//! Invariants:
//! - Presence never creates a topic. A topic that doesn't exist has no row: only the rows of its members store its name
//!   (`missing`).
//! - A client that resumes gets no change that is older than 60 s, or that precedes the deletion of its topic
//!   (`recent`).

mod admission;
mod apply;
mod large_rosters;
mod log;
mod missing;
mod queries;
mod recent;
mod rosters;
mod row;
mod selectors;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

pub(crate) use self::admission::MemberLimit;
use self::admission::subscriber_of;
pub(crate) use self::large_rosters::EncodedList;
use self::large_rosters::LargeRosters;
pub(super) use self::log::UnloggedPresenceChanges;
use self::log::{MemberChange, MemberEvent};
pub(super) use self::missing::TopicRef;
use self::recent::RecentEvents;
use self::rosters::Rosters;
pub(super) use self::row::MemberRow;
use self::row::Nodes;
use self::selectors::Selectors;
use super::holders::RowsByHolder;
use super::persist::row_set::RowSet;
use crate::domain::{MemberData, NodeId, Timestamp, TopicName, UserId};

/// The limit on a topic's members. It is needed because every new presence subscriber receives the whole member list.
pub(crate) const MEMBERS_PER_TOPIC_MAX: usize = 5_000;

/// The default limit on the members of all topics together.
pub(crate) const MEMBERS_MAX: usize = 200_000;

/// Topics that one user can be a member of, so that one user can't use up [`MEMBERS_MAX`].
pub(crate) const MEMBERSHIPS_PER_USER_MAX: usize = 1_000;

/// The maximum number of members in one event. With the largest member data, they take a quarter of a megabyte.
const MEMBERS_PER_EVENT_MAX: usize = 256;

/// The capacity of each queue of topics or members that nodes must report again. Fewer than this accumulate between two
/// reports of a node.
const REPORT_REQUESTS_KEPT_MAX: usize = 8_192;

/// A user who reads a topic through some node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PresenceEntry {
    pub(crate) topic: TopicName,
    pub(crate) user: UserId,
    pub(crate) data: Option<MemberData>,
}

/// A member of a topic, as other users see them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PresentUser {
    pub(crate) user: UserId,
    /// When the user became a member, by the leader's clock.
    pub(crate) since: Timestamp,
    /// The presence data from the user's token.
    pub(crate) data: Option<MemberData>,
}

/// The members of a topic, or a page of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roster {
    /// Increases with every presence event of the cluster. The roster includes the events up to this one.
    pub(crate) version: u64,
    /// The number of all members.
    pub(crate) count: usize,
    /// Sorted by user id.
    pub(crate) members: Vec<PresentUser>,
}

/// How the members of a topic have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RosterChange {
    pub(crate) joined: Vec<PresentUser>,
    /// Members whose data has changed.
    pub(crate) updated: Vec<PresentUser>,
    pub(crate) left: Vec<UserId>,
}

/// Where a user is online.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UserStatus {
    /// When the user came online, by the leader's clock. They have been a member of some topic ever since.
    pub(crate) since: Timestamp,
    /// The user's topics, each with the join time and the nodes that they read it through.
    pub(crate) topics: Vec<(TopicName, Timestamp, Vec<NodeId>)>,
}

/// The members of all topics, numbered in the order of arrival.
#[derive(Debug)]
pub(super) struct Presence {
    /// One metadata row per member. The rows are boxed to save memory, because the B-tree's nodes stay half empty.
    pub(super) rows: RowSet<Box<MemberRow>>,
    rosters: Rosters,
    users: RowsByHolder,
    /// The members of topics that don't exist, by user. They are evicted first at the member limit.
    missing_topic_members: RowsByHolder,
    /// The members of the Mercure hub's topic, which are subscriptions, by subscriber.
    subscribers: RowsByHolder,
    selectors: Selectors,
    nodes: BTreeMap<NodeId, BTreeSet<u64>>,
    pub(super) version: u64,
    recent: RecentEvents,
    large_rosters: LargeRosters,
    /// Counts the requests that nodes report their subscribers again, so that a node can notice new requests. It is not
    /// replicated.
    report_request_count: u64,
    /// The topics whose subscribers the nodes were most recently asked to report again. A request for all topics clears
    /// this list.
    topics_to_report_again: VecDeque<TopicName>,
    /// Counts how often a member left one node but stayed on another, which must then report the member's data again.
    /// It is not replicated.
    partial_leaves: u64,
    /// The row ids of the members who most recently left one of their nodes, and whose data must be reported again.
    member_rows_to_report_again: VecDeque<u64>,
    /// The row ids of members for whom different nodes may have reported different data. This set is not replicated.
    rows_with_conflicting_data: BTreeSet<u64>,
}

/// The presence changes that one command has made, collected to be emitted as events afterwards.
#[derive(Debug, Default)]
struct PresenceChanges {
    topics: BTreeMap<TopicRef, RosterChange>,
    /// Users who joined a topic while they were a member of none.
    came_online: BTreeSet<UserId>,
    /// Users who left a topic. They are offline now unless they are still a member of some topic.
    left: BTreeSet<UserId>,
    /// The data of members who have left, by topic.
    departed_members_data: BTreeMap<TopicRef, Vec<MemberData>>,
    /// The joins and leaves, in order.
    log: Vec<(TopicRef, MemberChange)>,
}

impl Presence {
    pub(super) fn starting_at(next_row_id: u64, version: u64) -> Self {
        Self {
            rows: RowSet::starting_at(next_row_id),
            rosters: Rosters::default(),
            users: RowsByHolder::default(),
            missing_topic_members: RowsByHolder::default(),
            subscribers: RowsByHolder::default(),
            selectors: Selectors::default(),
            nodes: BTreeMap::new(),
            version,
            recent: RecentEvents::default(),
            large_rosters: LargeRosters::new(),
            report_request_count: 0,
            topics_to_report_again: VecDeque::new(),
            partial_leaves: 0,
            member_rows_to_report_again: VecDeque::new(),
            rows_with_conflicting_data: BTreeSet::new(),
        }
    }

    /// Adds a member from the store. `false` if it exists, has no nodes, or its row id is invalid.
    pub(super) fn restore(&mut self, row_id: u64, row: MemberRow, is_hub_subscription: bool) -> bool {
        let nodes = row.nodes.as_slice().len();
        if nodes == 0 || self.rosters.row_id(&row.topic, &row.user).is_some() || self.rows.get(row_id).is_some() {
            return false;
        }

        if nodes > 1 {
            self.rows_with_conflicting_data.insert(row_id);
        }
        self.index_member(row_id, &row, is_hub_subscription);
        self.rows.restore(row_id, Box::new(row))
    }

    pub(super) fn subscription_count(&self) -> usize {
        self.subscribers.len()
    }

    fn is_online(&self, user: &UserId) -> bool {
        self.users.count(user.as_str()) > 0
    }

    fn online_since(&self, user: &UserId) -> Option<Timestamp> {
        Some(self.rows.get(self.users.rows(user.as_str()).next()?)?.online_since)
    }

    /// Adds a user who is not yet a member of this topic.
    fn add_member(
        &mut self,
        topic: TopicRef,
        entry: PresenceEntry,
        node: NodeId,
        now: Timestamp,
        changes: &mut PresenceChanges,
    ) {
        let PresenceEntry { topic: name, user, data } = entry;
        let online_since = self.online_since(&user).unwrap_or_else(|| {
            changes.came_online.insert(user.clone());
            now
        });

        let row = MemberRow { topic, user, since: now, online_since, data, nodes: Nodes::One(node) };
        changes.topics.entry(row.topic.clone()).or_default().joined.push(row.member());
        self.index_member(self.rows.next(), &row, name.is_hub());
        changes.log.push(self.to_member_change(&row, MemberEvent::Joined));
        self.rows.insert(Box::new(row));
    }

    /// Records that a member reads through a node, with this data.
    fn update(&mut self, row_id: u64, node: NodeId, entry: PresenceEntry, changes: &mut PresenceChanges) {
        let PresenceEntry { topic, data, .. } = entry;
        let Some(row) = self.rows.get(row_id) else { return };
        if row.data == data && row.nodes.as_slice().contains(&node) {
            return;
        }

        self.rows.update(row_id, |row| {
            row.nodes.insert(node);
            if row.data != data {
                self.selectors.remove(row_id, row);
                row.data = data;
                if topic.is_hub() {
                    self.selectors.insert(row_id, row);
                }
                changes.topics.entry(row.topic.clone()).or_default().updated.push(row.member());
                if row.nodes.as_slice().len() > 1 {
                    self.rows_with_conflicting_data.insert(row_id);
                }
            }
        });
        self.nodes.entry(node).or_default().insert(row_id);
    }

    /// Records that a user no longer reads a topic through a node.
    fn leave(&mut self, row_id: u64, node: NodeId, changes: &mut PresenceChanges) {
        let Some(row) = self.rows.get(row_id) else { return };
        let nodes = row.nodes.as_slice();
        if !nodes.contains(&node) {
            return;
        }

        let others = nodes.len() - 1;
        if others == 0 {
            return self.remove(row_id, changes);
        }

        self.rows.update(row_id, |row| row.nodes.remove(node));
        self.remove_from_node(row_id, node);

        // The member's data may have come from the node that they left, so the remaining nodes have to report theirs
        // again.
        let has_conflicting_data = if others == 1 {
            self.rows_with_conflicting_data.remove(&row_id)
        } else {
            self.rows_with_conflicting_data.contains(&row_id)
        };
        if has_conflicting_data {
            self.partial_leaves += 1;
            if self.member_rows_to_report_again.len() == REPORT_REQUESTS_KEPT_MAX {
                self.member_rows_to_report_again.pop_front();
            }
            self.member_rows_to_report_again.push_back(row_id);
        }
    }

    fn index_member(&mut self, row_id: u64, row: &MemberRow, is_hub_subscription: bool) {
        let MemberRow { topic, user, nodes, .. } = row;
        self.index_by_topic(row_id, topic, user);
        self.users.insert(user.to_shared(), row_id);
        if is_hub_subscription {
            self.subscribers.insert(subscriber_of(user).into(), row_id);
            self.selectors.insert(row_id, row);
        }
        for node in nodes.as_slice() {
            self.nodes.entry(*node).or_default().insert(row_id);
        }
    }

    fn index_by_topic(&mut self, row_id: u64, topic: &TopicRef, user: &UserId) {
        self.rosters.insert(topic, user, row_id);
        if matches!(topic, TopicRef::Missing(_)) {
            self.missing_topic_members.insert(user.to_shared(), row_id);
        }
    }

    /// Removes a member, through whichever nodes they read.
    fn remove(&mut self, row_id: u64, changes: &mut PresenceChanges) {
        let Some(row) = self.rows.remove(row_id) else { return };
        self.remove_from_topic(row_id, &row.topic, &row.user);
        self.users.remove(row.user.as_str(), row_id);
        self.subscribers.remove(subscriber_of(&row.user), row_id);
        self.selectors.remove(row_id, &row);
        for node in row.nodes.as_slice() {
            self.remove_from_node(row_id, *node);
        }
        self.rows_with_conflicting_data.remove(&row_id);

        changes.log.push(self.to_member_change(&row, MemberEvent::Left));
        let MemberRow { topic, user, data, .. } = *row;
        changes.topics.entry(topic.clone()).or_default().left.push(user.clone());
        changes.departed_members_data.entry(topic).or_default().extend(data);
        changes.left.insert(user);
    }

    fn remove_from_topic(&mut self, row_id: u64, topic: &TopicRef, user: &UserId) {
        self.rosters.remove(topic, user, row_id);
        self.missing_topic_members.remove(user.as_str(), row_id);
    }

    fn remove_from_node(&mut self, row_id: u64, node: NodeId) {
        if let Some(row_ids) = self.nodes.get_mut(&node) {
            row_ids.remove(&row_id);
            if row_ids.is_empty() {
                self.nodes.remove(&node);
            }
        }
    }

    /// Builds the presence log's record of a join or leave. The indexes must already reflect the change.
    fn to_member_change(
        &self,
        MemberRow { topic, user, .. }: &MemberRow,
        event: MemberEvent,
    ) -> (TopicRef, MemberChange) {
        let members = self.rosters.count(topic);
        let online = self.is_online(user);
        (topic.clone(), MemberChange { user: user.clone(), event, members, online })
    }

    /// Makes nodes report all their subscribers again.
    pub(super) fn request_full_report(&mut self) {
        self.report_request_count += 1;
        self.topics_to_report_again.clear();
    }

    /// Makes nodes report their subscribers of a topic again.
    pub(super) fn request_topic_report(&mut self, topic: TopicName) {
        self.report_request_count += 1;
        if self.topics_to_report_again.len() == REPORT_REQUESTS_KEPT_MAX {
            self.topics_to_report_again.pop_front();
        }
        self.topics_to_report_again.push_back(topic);
    }
}

impl RosterChange {
    fn user_count(&self) -> usize {
        self.joined.len() + self.updated.len() + self.left.len()
    }

    /// Splits the change into parts of at most [`MEMBERS_PER_EVENT_MAX`].
    fn split(self) -> Vec<Self> {
        if self.user_count() <= MEMBERS_PER_EVENT_MAX {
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

#[cfg(test)]
impl Presence {
    /// The indexes that a restore rebuilds, for tests to compare.
    pub(in crate::state) fn indexes(&self) -> impl std::fmt::Debug {
        (&self.rosters, &self.users, &self.missing_topic_members, &self.subscribers, &self.selectors, &self.nodes)
    }
}
