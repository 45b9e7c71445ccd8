//! Queries about presence: member lists, the status of users, and what nodes have to report again.

use std::collections::VecDeque;

use super::{Presence, Roster, UserStatus};
use crate::domain::{MemberData, NodeId, Timestamp, TopicName, UserId};
use crate::state::Machine;

impl Machine {
    /// Whether a topic exists and has presence, or is missing and has members.
    pub(crate) fn has_presence(&self, topic: &TopicName) -> bool {
        self.presence_topic(topic).is_some()
    }

    /// The first `limit` members of a topic after `after`. `None` unless it [has presence](Self::has_presence).
    pub(crate) fn roster(&self, topic: &TopicName, after: Option<&UserId>, limit: usize) -> Option<Roster> {
        let topic = self.presence_topic(topic)?;
        let Presence { rows, rosters, version, .. } = &self.presence;
        let rows = rosters.members(&topic, after).take(limit).filter_map(|(_, row_id)| rows.get(row_id));
        Some(Roster {
            version: *version,
            count: rosters.count(&topic),
            members: rows.map(|row| row.member()).collect(),
        })
    }

    pub(crate) fn online_since(&self, user: &UserId) -> Option<Timestamp> {
        self.presence.online_since(user)
    }

    /// The number of the cluster's latest presence event, comparable with [`Roster::version`].
    pub(crate) fn presence_version(&self) -> u64 {
        self.presence.version
    }

    /// Where a user is online. `None` if offline.
    pub(crate) fn user_status(&self, user: &UserId) -> Option<UserStatus> {
        let rows = self.presence.users.rows(user.as_str()).filter_map(|row_id| self.presence.rows.get(row_id));
        let topics = rows.filter_map(|row| {
            let name = self.name_of(&row.topic)?.clone();
            Some((name, row.since, row.nodes.as_slice().to_vec()))
        });
        Some(UserStatus { since: self.presence.online_since(user)?, topics: topics.collect() })
    }

    /// The data of a user who reads a topic through a node. `None` if the user isn't known to do so.
    pub(crate) fn presence_entry(&self, topic: &TopicName, user: &UserId, node: NodeId) -> Option<Option<&MemberData>> {
        let (data, nodes) = self.member(topic, user)?;
        nodes.contains(&node).then_some(data)
    }

    /// The data of a member, and the nodes through which they read the topic.
    pub(crate) fn member(&self, topic: &TopicName, user: &UserId) -> Option<(Option<&MemberData>, &[NodeId])> {
        let row_id = self.presence.rosters.row_id(&self.presence_topic(topic)?, user)?;
        let row = self.presence.rows.get(row_id)?;
        Some((row.data.as_ref(), row.nodes.as_slice()))
    }

    /// The users who read topics through a node.
    pub(crate) fn presence_entries(&self, node: NodeId) -> impl Iterator<Item = (&TopicName, &UserId)> {
        self.presence_entries_from(node, 0).map(|(_, topic, user)| (topic, user))
    }

    /// The topics and users that are present through a node, from `row_id` on. Each pair comes with the row id at which
    /// to continue.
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
    pub(crate) fn nodes_with_presence(&self) -> impl Iterator<Item = NodeId> {
        self.presence.nodes.keys().copied()
    }

    /// The number of members of all topics.
    pub(crate) fn member_count(&self) -> usize {
        self.presence.rows.len()
    }

    /// Increases when nodes may have to report their subscribers again: presence was enabled on a topic, or cleared for
    /// a node that may still be running.
    pub(crate) fn presence_resets(&self) -> u64 {
        self.presence.report_request_count
    }

    /// The topics whose subscribers nodes must report again, as requested since [`Self::presence_resets`] had this
    /// value. Returns `None` if any topic may be affected.
    pub(crate) fn topics_to_report_again_since(&self, resets: u64) -> Option<Vec<TopicName>> {
        let count = self.presence.report_request_count.checked_sub(resets)?;
        Some(last_n(&self.presence.topics_to_report_again, count)?.cloned().collect())
    }

    /// Counts *partial leaves*: a member leaves one node, but stays on another node that may have different data for
    /// them. The remaining node then reports its data again.
    pub(crate) fn partial_leaves(&self) -> u64 {
        self.presence.partial_leaves
    }

    /// The members whose data must be reported again because they left one of their nodes since
    /// [`Self::partial_leaves`] had this value. Returns `None` if they are no longer all known.
    pub(crate) fn partial_leaves_since(&self, leaves: u64) -> Option<Vec<(TopicName, UserId)>> {
        let count = self.presence.partial_leaves.checked_sub(leaves)?;
        let row_ids = last_n(&self.presence.member_rows_to_report_again, count)?;
        let rows = row_ids.filter_map(|row_id| self.presence.rows.get(*row_id));
        Some(rows.filter_map(|row| Some((self.name_of(&row.topic)?.clone(), row.user.clone()))).collect())
    }
}

/// The last `count` items, or `None` if there are fewer.
fn last_n<T>(items: &VecDeque<T>, count: u64) -> Option<impl Iterator<Item = &T>> {
    let start = items.len().checked_sub(usize::try_from(count).ok()?)?;
    Some(items.range(start..))
}
