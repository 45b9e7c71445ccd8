//! Finds a stream's updates in the hub's history, without scanning the updates for all other clients.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::selector::Literal;
use super::{Envelope, Selector, StreamFilter};
use crate::domain::{Position, lookup_hash};

/// The maximum number of words from an update's topics that are indexed, which bounds the memory per update. A search
/// for any pattern returns the updates with more words as possible matches.
const WORDS_MAX: usize = 64;

/// The maximum number of candidates that one search returns.
const CANDIDATES_MAX: usize = 256;

/// A search ends early after this many index lookups.
const LOOKUPS_MAX: usize = 8_192;

/// An inverted index of updates.
#[derive(Debug, Default)]
pub(crate) struct UpdateIndex {
    envelopes: BTreeMap<Position, Arc<Envelope>>,
    /// Pairs of a [`Key`]'s hash and the position of an update with that key. Hashes may collide, so each hit must be
    /// checked against its envelope.
    postings: BTreeSet<(u64, Position)>,
}

#[derive(Clone, Copy, Hash)]
enum Key<'a> {
    Topic(&'a str),
    Word(&'a str),
    ManyWords,
    Public,
    Id(&'a str),
}

/// The result of a search.
#[derive(Debug)]
pub(crate) struct Candidates {
    /// A superset of the updates that pass the filter, up to `searched`.
    pub(crate) updates: Vec<(Position, Arc<Envelope>)>,
    /// The position up to which the search is complete.
    pub(crate) searched: Position,
    pub(crate) lookups: usize,
}

/// Selectors, each with a lower bound for the position of the next update that it matches.
type Heads<'a> = Vec<(&'a Selector, Position)>;

const NEVER: Position = Position::new(u64::MAX);

impl UpdateIndex {
    pub(crate) fn insert(&mut self, position: Position, envelope: Envelope) {
        self.postings.extend(keys(&envelope).into_iter().map(|key| (key, position)));
        self.envelopes.insert(position, Arc::new(envelope));
    }

    pub(crate) fn remove(&mut self, position: Position) {
        for key in self.envelopes.remove(&position).iter().flat_map(|envelope| keys(envelope)) {
            self.postings.remove(&(key, position));
        }
    }

    /// Returns the next updates after `after` that may have this publisher-assigned id. The caller must compare the
    /// ids, since hashes can collide.
    pub(crate) fn with_id(&self, id: &str, after: Position) -> Vec<(Position, Arc<Envelope>)> {
        let positions = self.postings(Key::Id(id), after.next());
        positions.filter_map(|position| self.update(position)).take(CANDIDATES_MAX).collect()
    }

    /// Returns the next updates after `after`, and up to `upto`, that may pass a filter. The search alternately skips
    /// to the next update that the stream subscribes to, and to the next that it may read (a leapfrog join), since
    /// either condition may rule out most updates.
    pub(crate) fn candidates(&self, filter: &StreamFilter, after: Position, upto: Position) -> Candidates {
        let [mut subscribed, mut readable] = filter
            .selectors()
            .map(|selectors| selectors.iter().map(|selector| (selector, after)).collect::<Heads<'_>>());
        let mut updates = Vec::new();
        let mut lookups = 0;
        let mut from = after.next();

        while from <= upto && updates.len() < CANDIDATES_MAX && lookups < LOOKUPS_MAX {
            let next_subscribed = self.advance_heads(&mut subscribed, from, &mut lookups);
            let next_public = self.next(Key::Public, next_subscribed);
            let next_readable = next_public.min(self.advance_heads(&mut readable, next_subscribed, &mut lookups));
            if next_readable == next_subscribed && next_readable <= upto {
                updates.extend(self.update(next_readable));
                from = next_readable.next();
            } else {
                from = next_readable;
            }
        }

        Candidates { updates, searched: upto.min(Position::new(from.get() - 1)), lookups }
    }

    /// Recomputes each selector's next possible match in `heads` if it lies before `from`. Returns a lower bound for
    /// the next position that any of the selectors matches.
    fn advance_heads(&self, heads: &mut Heads<'_>, from: Position, lookups: &mut usize) -> Position {
        for (selector, head) in heads.iter_mut().filter(|(_, head)| *head < from) {
            *head = self.envelopes.range(from..).next().map_or(NEVER, |(position, _)| *position);
            for literal in selector.literals() {
                *lookups += 1;
                *head = match literal {
                    Literal::Exact(topic) => self.next(Key::Topic(topic), *head),
                    Literal::Word(word) => self.next(Key::Word(word), *head).min(self.next(Key::ManyWords, *head)),
                    Literal::Prefix(_) | Literal::PathPrefix(_) => *head,
                };
            }
        }

        heads.iter().map(|(_, head)| *head).min().unwrap_or(NEVER)
    }

    fn next(&self, key: Key<'_>, from: Position) -> Position {
        self.postings(key, from).next().unwrap_or(NEVER)
    }

    fn postings(&self, key: Key<'_>, from: Position) -> impl Iterator<Item = Position> + use<'_> {
        let hash = lookup_hash(key);
        self.postings.range((hash, from)..=(hash, NEVER)).map(|(_, position)| *position)
    }

    pub(crate) fn update(&self, position: Position) -> Option<(Position, Arc<Envelope>)> {
        Some((position, Arc::clone(self.envelopes.get(&position)?)))
    }
}

/// Returns the hashes of all keys under which an update is indexed.
fn keys(envelope: &Envelope) -> Vec<u64> {
    let mut words = BTreeSet::new();
    for topic in envelope.topics() {
        words.extend(topic.words().map(|word| lookup_hash(Key::Word(word))));
        if words.len() > WORDS_MAX {
            words = BTreeSet::from([lookup_hash(Key::ManyWords)]);
            break;
        }
    }

    let others = [envelope.id.as_deref().map(Key::Id), (!envelope.is_private()).then_some(Key::Public)];
    let topics = envelope.topics().map(|topic| Key::Topic(topic.as_str()));
    topics.chain(others.into_iter().flatten()).map(lookup_hash).chain(words).collect()
}
