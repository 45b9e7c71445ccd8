//! The members by topic.

use std::collections::BTreeSet;
use std::ops::Range;

use super::TopicRef;
use crate::domain::{Offset, SortedSet, UserId};

/// The row ids by topic and user. All topics share one set, since most have a single member.
#[derive(Debug, Default)]
pub(super) struct Rosters(SortedSet<(TopicRef, UserId, u64)>);

impl Rosters {
    pub(super) fn row_id(&self, topic: &TopicRef, user: &UserId) -> Option<u64> {
        let offset = self.0.partition_point(|row| (&row.0, &row.1) < (topic, user));
        let (found, member, row_id) = self.0.get(offset)?;
        ((found, member) == (topic, user)).then_some(*row_id)
    }

    pub(super) fn count(&self, topic: &TopicRef) -> usize {
        self.0.count(&self.range(topic, None))
    }

    /// The members of a topic whose user ids come after `after`, sorted, with their row ids.
    pub(super) fn members(
        &self,
        topic: &TopicRef,
        after: Option<&UserId>,
    ) -> impl Iterator<Item = (&UserId, u64)> + use<'_> {
        self.0.range(self.range(topic, after)).map(|(_, user, row_id)| (user, *row_id))
    }

    pub(super) fn row_ids(&self, topic: &TopicRef) -> Vec<u64> {
        self.members(topic, None).map(|(_, row_id)| row_id).collect()
    }

    /// The first topic with members for which `is_before` doesn't hold.
    pub(super) fn first_topic(&self, is_before: impl Fn(&TopicRef) -> bool) -> Option<&TopicRef> {
        self.0.get(self.0.partition_point(|row| is_before(&row.0))).map(|row| &row.0)
    }

    pub(super) fn topics_with_at_least(&self, members: usize) -> BTreeSet<TopicRef> {
        // The set is sorted by topic, so a topic has enough members if it is at both ends of a window of that length.
        let topics = || self.0.range(self.0.all()).map(|row| &row.0);
        let windows = topics().zip(topics().skip(members - 1));
        windows.filter(|(first, last)| first == last).map(|(topic, _)| topic.clone()).collect()
    }

    pub(super) fn insert(&mut self, topic: &TopicRef, user: &UserId, row_id: u64) {
        self.0.insert((topic.clone(), user.clone(), row_id));
    }

    pub(super) fn remove(&mut self, topic: &TopicRef, user: &UserId, row_id: u64) {
        self.0.remove(&(topic.clone(), user.clone(), row_id));
    }

    fn range(&self, topic: &TopicRef, after: Option<&UserId>) -> Range<Offset> {
        let start = self.0.partition_point(|row| (&row.0, Some(&row.1)) <= (topic, after));
        start..self.0.partition_point(|row| row.0 <= *topic)
    }
}
