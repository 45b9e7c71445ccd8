//! An index of the Mercure hub's history, so that a resuming client doesn't read every other client's updates.
//!
//! It is not replicated, and costs a publish nothing: it catches up with the topic when a client resumes.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use tokio::sync::MutexGuard;

use crate::domain::{Position, Selection, TopicName};
use crate::mercure::{Envelope, StreamFilter};
use crate::node::{Node, ReadError, history};
use crate::state::{MessageSource, PageLimit};

/// Page size for catching up.
const PAGE: PageLimit = PageLimit { messages: 4096, bytes: 4 * 1024 * 1024 };

/// Maximum number of updates that one search returns.
const RESULTS_MAX: usize = 256;

/// The metadata ([`Envelope`]) of all retained updates.
#[derive(Debug, Default)]
pub(in crate::node) struct UpdateIndex {
    /// Everything up to this position has been added.
    position: Position,
    envelopes: BTreeMap<Position, Arc<Envelope>>,
    /// Inverted index by the hash of a [`Key`]. Hashes may collide, so each hit is checked against its envelope.
    postings: BTreeSet<(u64, Position)>,
    hasher: RandomState,
}

#[derive(Clone, Copy, Hash)]
enum Key<'a> {
    Topic(&'a str),
    Id(&'a str),
}

impl Node {
    /// The index, with everything that this node has applied.
    pub(in crate::node) async fn update_index(&self) -> Result<MutexGuard<'_, UpdateIndex>, ReadError> {
        let mut index = self.inner.mercure_index.lock().await;
        let (replica, hub) = (self.inner.consensus.replica(), Selection::topic(TopicName::hub()));
        let (oldest, newest) =
            replica.read(|machine| (machine.first(&hub, Position::ZERO, machine.position()), machine.position()));
        index.remove_before(oldest.unwrap_or(newest.next()));
        while index.position < newest {
            let page = replica.read(|machine| machine.read(&hub, index.position, newest, PAGE));
            // Each slot is a message in memory, or its location in the store.
            let end = page.slots.last().filter(|_| page.more).map_or(newest, MessageSource::position);
            for message in history::load(replica, page.slots).await? {
                if let Some(envelope) = Envelope::of(&message) {
                    index.insert(message.position, envelope);
                }
            }
            index.position = end;
            if page.more {
                tokio::task::yield_now().await;
            }
        }
        Ok(index)
    }
}

impl UpdateIndex {
    /// The oldest update to which its publisher gave this id.
    pub(super) fn find(&self, id: &str) -> Option<Position> {
        let mut candidates = self.postings(Key::Id(id), Position::ZERO);
        candidates.find(|position| self.envelopes.get(position).is_some_and(|update| update.id.as_deref() == Some(id)))
    }

    /// The next updates after `after` that may pass `filter`, and how far the search got (at most `upto`).
    pub(in crate::node) fn candidates(
        &self,
        filter: &StreamFilter,
        after: Position,
        upto: Position,
    ) -> (Vec<(Position, Arc<Envelope>)>, Position) {
        let candidates: BTreeSet<Position> = match filter.exact_topics() {
            Some(topics) => {
                topics.into_iter().flat_map(|topic| self.postings(Key::Topic(topic), after).take(RESULTS_MAX)).collect()
            }
            None => self.envelopes.range(after.next()..).take(RESULTS_MAX).map(|(position, _)| *position).collect(),
        };
        let end = candidates.iter().nth(RESULTS_MAX - 1).map_or(upto, |last| upto.min(*last));
        let with_envelope = |position: &Position| Some((*position, Arc::clone(self.envelopes.get(position)?)));
        (candidates.range(..=end).filter_map(with_envelope).collect(), end)
    }

    fn postings(&self, key: Key<'_>, after: Position) -> impl Iterator<Item = Position> {
        let hash = self.hasher.hash_one(key);
        self.postings.range((hash, after.next())..).map_while(move |(found, at)| (*found == hash).then_some(*at))
    }

    fn insert(&mut self, position: Position, envelope: Envelope) {
        self.postings.extend(keys(&envelope).map(|key| (self.hasher.hash_one(key), position)));
        self.envelopes.insert(position, Arc::new(envelope));
    }

    fn remove_before(&mut self, oldest: Position) {
        while let Some(evicted) = self.envelopes.first_entry().filter(|first| *first.key() < oldest) {
            let (position, envelope) = evicted.remove_entry();
            for key in keys(&envelope) {
                self.postings.remove(&(self.hasher.hash_one(key), position));
            }
        }
    }
}

fn keys(envelope: &Envelope) -> impl Iterator<Item = Key<'_>> {
    envelope.topics().map(|topic| Key::Topic(topic.as_str())).chain(envelope.id.as_deref().map(Key::Id))
}
