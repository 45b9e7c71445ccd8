//! The sum of all topics' digests, and each topic's digest as of a recent *marker*: an entry at which nodes are
//! compared.
//!
//! Copying all digests at a marker would delay log entries. Instead, a topic's first change after the marker saves its
//! old digest.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use super::digest::{self, Digest, RECENT_DIGESTS_MAX};
use crate::domain::LogIndex;
use crate::state::topics::topic::{Topic, TopicId};
use crate::state::topics::topic_map::TopicMap;

/// The topic digests that are saved for a comparison of nodes are dropped after this many changes of topics, which
/// limits them to about 35 MB.
const TOPIC_CHANGES_PER_MARKER_MAX: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(in crate::state) struct TopicDigests {
    sum: Digest,
    topic_change_count: u64,
    /// The recent log entries at which nodes are compared, oldest first, with the topics' digests as of then. They are
    /// not replicated.
    markers: VecDeque<DigestMarker>,
}

#[derive(Debug)]
struct DigestMarker {
    entry: LogIndex,
    /// Topics from this id on were created after `entry`, so they had no digest at that entry.
    next_id: TopicId,
    /// The saved digests are dropped when [`TopicDigests::topic_change_count`] reaches this value, which bounds their
    /// memory.
    drop_at_change_count: u64,
    /// The previous digests of the topics that were changed or deleted between `entry` and the next comparison of
    /// nodes.
    saved_digests: BTreeMap<TopicId, Digest>,
}

impl TopicDigests {
    pub(super) fn sum(&self) -> Digest {
        self.sum
    }

    pub(in crate::state) fn insert(&mut self, topic: &Topic) {
        self.sum.add(digest_with_topic_id(topic));
    }

    /// Updates the digest of a changed topic from its newly encoded row.
    pub(in crate::state) fn update(&mut self, topic: &mut Topic, row: &[u8]) {
        self.remove(topic);
        topic.row_digest = digest::of_topic_row(row);
        self.insert(topic);
    }

    pub(in crate::state) fn remove(&mut self, topic: &Topic) {
        self.sum.remove(digest_with_topic_id(topic));
        if let Some(newest) = self.markers.back_mut().filter(|newest| topic.id < newest.next_id) {
            newest.saved_digests.entry(topic.id).or_insert(topic.row_digest);
            self.topic_change_count += 1;
            self.markers.retain(|marker| self.topic_change_count < marker.drop_at_change_count);
        }
    }
}

impl TopicMap {
    /// Starts preserving each topic's digest as of `entry`, so that nodes can be compared later.
    pub(super) fn preserve_digests_at(&mut self, entry: LogIndex) {
        debug_assert!(self.all().all(|topic| topic.row_digest == digest::of_topic(topic)));
        debug_assert_eq!(self.digests.sum, Digest::sum(self.all().map(digest_with_topic_id)));

        let next_id = self.next_id();
        let TopicDigests { sum: _, topic_change_count, markers } = &mut self.digests;
        if markers.len() == RECENT_DIGESTS_MAX {
            markers.pop_front();
        }
        markers.push_back(DigestMarker {
            entry,
            next_id,
            drop_at_change_count: *topic_change_count + TOPIC_CHANGES_PER_MARKER_MAX,
            saved_digests: BTreeMap::new(),
        });
    }

    /// The digests that up to `limit` topics with ids above `after` had at `entry`. Returns `None` if the digests as of
    /// that entry are not kept.
    pub(super) fn digests_at(&self, entry: LogIndex, after: TopicId, limit: usize) -> Option<Vec<(TopicId, Digest)>> {
        let markers = &self.digests.markers;
        let (index, marker) = markers.iter().enumerate().rfind(|(_, marker)| marker.entry == entry)?;

        // A topic that has changed since `entry` has its old digest saved. For the others, the current digest applies.
        let ids = (Bound::Excluded(after), Bound::Unbounded);
        let saved_digests = markers.range(index..).flat_map(|marker| marker.saved_digests.range(ids).take(limit));
        let mut digests: Vec<_> = saved_digests.map(|(id, digest)| (*id, *digest)).collect();
        digests.extend(self.after(after).take(limit).map(|topic| (topic.id, topic.row_digest)));
        digests.retain(|(id, _)| *id < marker.next_id);

        // The sort is stable, so each topic keeps the digest that was saved first.
        digests.sort_by_key(|(id, _)| *id);
        digests.dedup_by_key(|(id, _)| *id);
        digests.truncate(limit);
        Some(digests)
    }
}

fn digest_with_topic_id(topic: &Topic) -> Digest {
    Digest::of([topic.id.get(), topic.row_digest.get()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Timestamp, TopicName, TopicSettings};
    use crate::state::DedupWindow;
    use crate::state::topics::tombstones::DeletedTopicPositions;

    #[test]
    fn digests_kept_for_verification_are_dropped_after_many_topic_changes() {
        let (mut topics, entry) = (TopicMap::new(TopicId::new(1)), LogIndex::new(7));
        let id = topics
            .create(TopicName::hub(), TopicSettings::default(), Timestamp::default(), DeletedTopicPositions::default())
            .id;
        topics.preserve_digests_at(entry);
        topics.digests.topic_change_count += TOPIC_CHANGES_PER_MARKER_MAX - 2;
        for is_kept in [true, false] {
            topics.update(id, DedupWindow::default(), |_| ());
            assert_eq!(topics.digests_at(entry, TopicId::default(), 1).is_some(), is_kept);
        }
    }
}
