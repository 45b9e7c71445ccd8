//! The digests of all topics: their sum, and what each was at a recent marker.
//!
//! A marker copies nothing, since entries wait for it. Instead, the first change of a topic after it saves the old digest.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use super::digest::{self, DIGEST_CHECKPOINTS_MAX, Digest};
use crate::domain::LogIndex;
use crate::state::topics::topic::{Topic, TopicId};
use crate::state::topics::topic_map::TopicMap;

/// Changes of topics after which a marker is forgotten. All saved digests together then take at most about 35 MB.
const CHANGES_MAX: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(in crate::state) struct TopicDigests {
    sum: Digest,
    changes: u64,
    /// Oldest first. Not a part of the state.
    markers: VecDeque<Marker>,
}

#[derive(Debug)]
struct Marker {
    entry: LogIndex,
    /// Topics from this id on were created later.
    next_id: TopicId,
    /// The count of changes at which it is forgotten.
    kept_until: u64,
    /// The digests of the topics that were changed or deleted between this marker and the next.
    saved: BTreeMap<TopicId, Digest>,
}

impl TopicDigests {
    pub(in crate::state) fn insert(&mut self, topic: &Topic) {
        self.sum.add(summand(topic));
    }

    /// Call it after a topic has changed, with its new row.
    pub(in crate::state) fn update(&mut self, topic: &mut Topic, row: &[u8]) {
        self.remove(topic);
        topic.row_digest = digest::of_topic_row(row);
        self.insert(topic);
    }

    pub(in crate::state) fn remove(&mut self, topic: &Topic) {
        self.sum.remove(summand(topic));
        if let Some(newest) = self.markers.back_mut().filter(|newest| topic.id < newest.next_id) {
            newest.saved.entry(topic.id).or_insert(topic.row_digest);
            self.changes += 1;
            self.markers.retain(|marker| self.changes < marker.kept_until);
        }
    }
}

impl TopicMap {
    /// Returns the sum of the digests, and remembers each for a while.
    pub(super) fn mark(&mut self, entry: LogIndex) -> Digest {
        debug_assert!(self.all().all(|topic| topic.row_digest == digest::of_topic(topic)));
        debug_assert_eq!(self.digests.sum, Digest::sum(self.all().map(summand)));
        let next_id = self.next_id();
        let TopicDigests { sum, changes, markers } = &mut self.digests;
        if markers.len() == DIGEST_CHECKPOINTS_MAX {
            markers.pop_front();
        }
        markers.push_back(Marker { entry, next_id, kept_until: *changes + CHANGES_MAX, saved: BTreeMap::new() });
        *sum
    }

    /// The digests that the first topics after an id had at a marker, unless it is forgotten.
    pub(super) fn digests_at(&self, entry: LogIndex, after: TopicId, limit: usize) -> Option<Vec<(TopicId, Digest)>> {
        let markers = &self.digests.markers;
        let (index, marker) = markers.iter().enumerate().rfind(|(_, marker)| marker.entry == entry)?;
        let ids = (Bound::Excluded(after), Bound::Unbounded);
        let saved = markers.range(index..).flat_map(|marker| marker.saved.range(ids).take(limit));
        let mut digests: Vec<_> = saved.map(|(id, digest)| (*id, *digest)).collect();
        digests.extend(self.after(after).take(limit).map(|topic| (topic.id, topic.row_digest)));
        digests.retain(|(id, _)| *id < marker.next_id);
        // The sort is stable, so each topic keeps the digest that was saved first.
        digests.sort_by_key(|(id, _)| *id);
        digests.dedup_by_key(|(id, _)| *id);
        digests.truncate(limit);
        Some(digests)
    }
}

fn summand(topic: &Topic) -> Digest {
    Digest::of([topic.id.get(), topic.row_digest.get()])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::topic_settings::TopicSettings;
    use crate::domain::{Timestamp, TopicName};
    use crate::state::DedupWindow;
    use crate::state::topics::tombstones::LastOffsets;

    #[test]
    fn a_marker_is_forgotten_after_many_changes() {
        let (mut topics, entry) = (TopicMap::new(TopicId::new(1)), LogIndex::new(7));
        let id =
            topics.create(TopicName::hub(), TopicSettings::default(), Timestamp::default(), LastOffsets::default()).id;
        topics.mark(entry);
        topics.digests.changes += CHANGES_MAX - 2;
        for is_kept in [true, false] {
            topics.update(id, DedupWindow::default(), |_| ());
            assert_eq!(topics.digests_at(entry, TopicId::default(), 1).is_some(), is_kept);
        }
    }
}
