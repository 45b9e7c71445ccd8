//! Decides whether a user may become a member, and which member is evicted when a limit is reached.
//!
//! Members of topics that don't exist are evicted first, since any reader can name such topics. Otherwise [fair
//! eviction](crate::state::holders) applies, separately among users and among the hub's subscribers. The selected user
//! loses their newest membership.

use thiserror::Error;

use super::{MEMBERS_PER_TOPIC_MAX, MEMBERSHIPS_PER_USER_MAX, Presence, TopicRef};
use crate::domain::{TopicName, UserId};
use crate::state::Machine;
use crate::state::holders::RowsByHolder;

/// The limit that keeps a user from becoming a member.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MemberLimit {
    #[error("a user is a member of at most {} topics", MEMBERSHIPS_PER_USER_MAX)]
    User,
    #[error("a topic has at most {} members", MEMBERS_PER_TOPIC_MAX)]
    Topic,
    #[error("the cluster has as many members as --max-members allows")]
    Cluster,
    #[error("the hub lists as many subscriptions as --mercure-max-subscriptions allows")]
    Hub,
}

/// Whether a new member fits within the member limits, or has to replace another member.
#[derive(Clone, Copy, Debug)]
pub(super) enum MemberSlot {
    Free,
    /// The slot belongs to the member with this row id, who has to be evicted.
    Taken(u64),
}

impl Machine {
    pub(crate) fn is_member(&self, name: &TopicName, user: &UserId) -> bool {
        self.presence_topic(name).is_some_and(|topic| self.presence.rosters.row_id(&topic, user).is_some())
    }

    /// The limit that would keep a non-member from joining this topic, after `pending_joins` other joins by the same
    /// user.
    pub(crate) fn member_limit(&self, name: &TopicName, user: &UserId, pending_joins: usize) -> Option<MemberLimit> {
        let topic = self.presence_topic(name).unwrap_or_else(|| TopicRef::missing(name, None));
        self.find_member_slot(&topic, name, user, pending_joins).err()
    }

    /// Finds a slot for a user who is not yet a member of this topic.
    pub(super) fn find_member_slot(
        &self,
        topic: &TopicRef,
        name: &TopicName,
        user: &UserId,
        pending_joins: usize,
    ) -> Result<MemberSlot, MemberLimit> {
        let Presence { rosters, users, missing_topic_members, subscribers, .. } = &self.presence;
        let usage = self.limit_usage();
        let limits = self.limits;

        let newest_slot = |holders: &RowsByHolder, holder: Option<&str>| {
            if !self.evicts_fairly() {
                return None;
            }
            holders.rows(holder?).next_back().map(MemberSlot::Taken)
        };
        let slot_of_largest_holder =
            |holders: &RowsByHolder, newcomer: &str| newest_slot(holders, holders.eviction_victim_for(newcomer));

        if users.count(user.as_str()) + pending_joins >= MEMBERSHIPS_PER_USER_MAX {
            Err(MemberLimit::User)
        } else if name.is_hub() && usage.subscriptions >= limits.subscriptions {
            slot_of_largest_holder(subscribers, subscriber_of(user)).ok_or(MemberLimit::Hub)
        } else if !name.is_hub() && rosters.count(topic) >= MEMBERS_PER_TOPIC_MAX {
            Err(MemberLimit::Topic)
        } else if usage.members < limits.members || name.is_hub() && self.evicts_fairly() {
            Ok(MemberSlot::Free)
        } else {
            let slot = match topic {
                TopicRef::Existing(_) => newest_slot(missing_topic_members, missing_topic_members.largest())
                    .or_else(|| slot_of_largest_holder(users, user.as_str())),
                TopicRef::Missing(_) => slot_of_largest_holder(missing_topic_members, user.as_str()),
            };
            slot.ok_or(MemberLimit::Cluster)
        }
    }
}

/// Extracts the subscriber from the id of a member of the hub's topic, which has the form `<subscriber>/<selector
/// number>`.
pub(super) fn subscriber_of(subscription: &UserId) -> &str {
    subscription.as_str().split('/').next().unwrap_or_default()
}
