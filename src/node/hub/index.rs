//! Keeps an index of the Mercure hub's history, and searches it.
//!
//! The index is not replicated, and adds no cost to publishes: it catches up with the hub's topics when a client
//! resumes.

use std::collections::{BTreeMap, VecDeque};

use tokio::sync::MutexGuard;
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;

use crate::domain::{Position, TopicName};
use crate::mercure::{Candidates, Envelope, StreamFilter, UpdateIndex};
use crate::node::{CpuAccount, Node, ReadError, history};
use crate::state::{HistoryRange, Machine, MessageRef, MessageSource, PageLimit, View};

/// How much of the Mercure hub's history is read at a time to add it to the index.
const INDEXING_PAGE_LIMIT: PageLimit = PageLimit { messages: 512, bytes: 4 * 1024 * 1024 };

/// The search index of all Mercure updates that the hub's topics retain.
#[derive(Debug, Default)]
pub(in crate::node) struct HubIndex {
    /// All updates up to this position have been indexed.
    indexed_up_to: Position,
    updates: UpdateIndex,
    /// The indexed positions in each of [`TopicName::hub_topics`]. The topics evict messages independently.
    positions_by_topic: [VecDeque<Position>; 2],
}

impl Node {
    /// Returns the next updates after `after` and up to `upto` that pass a filter, and the position that the search has
    /// reached. The list is empty only if there are no such updates.
    pub(in crate::node) async fn next_hub_updates(
        &self,
        filter: &StreamFilter,
        mut after: Position,
        upto: Position,
        cpu_account: CpuAccount,
    ) -> Result<(VecDeque<MessageRef>, Position), ReadError> {
        let mut found = VecDeque::new();
        while found.is_empty() && after < upto {
            let Candidates { updates, searched, lookups } =
                self.refreshed_hub_index().await?.updates.candidates(filter, after, upto);
            let work = lookups + updates.len() * filter.cost();
            let included = updates.into_iter().filter(|(_, update)| filter.includes(update));
            let positions: Vec<_> = included.map(|(position, _)| position).collect();

            let index = self.inner.mercure_index.lock().await;
            found
                .extend(positions.into_iter().map(|position| MessageRef { topic: index.topic_of(position), position }));
            drop(index);

            after = searched;
            self.charge_cpu_time(cpu_account, work).await;
        }
        Ok((found, after))
    }

    /// Resolves an update id that a publisher has chosen.
    ///
    /// Such ids needn't be unique. The search looks for a publisher with an update that has this id and passes the
    /// client's filter, and returns that publisher's oldest update with the id. Without such a publisher, it falls back
    /// to the oldest of all updates with the id.
    pub(super) async fn find_update(
        &self,
        id: &str,
        filter: &StreamFilter,
        cpu_account: CpuAccount,
    ) -> Result<Option<Position>, ReadError> {
        let mut after = Position::ZERO;
        let mut oldest = BTreeMap::new();
        loop {
            let updates = self.refreshed_hub_index().await?.updates.with_id(id, after);
            let Some((last, _)) = updates.last() else { break };
            after = *last;
            for (position, update) in updates.iter().filter(|(_, update)| update.id.as_deref() == Some(id)) {
                let oldest = *oldest.entry(update.publisher.clone()).or_insert(*position);
                if filter.includes(update) {
                    return Ok(Some(oldest));
                }
            }
            self.charge_cpu_time(cpu_account, updates.len() * filter.cost()).await;
        }

        let Some((publisher, position)) = oldest.into_iter().min_by_key(|(_, position)| *position) else {
            return Ok(None);
        };
        if self.inner.consensus.replica().read(|machine| machine.gap(&TopicName::hub(), Position::ZERO)).is_none() {
            return Ok(Some(position));
        }

        // Only updates that the client doesn't receive have this id, so the client may mean an evicted update with the
        // same id. Resume at the match only if that skips no other publisher's updates for this client.
        let mut after = Position::ZERO;
        loop {
            let (skipped, _) = self.next_hub_updates(filter, after, position, cpu_account).await?;
            let Some(last) = skipped.back() else { return Ok(Some(position)) };
            let index = self.inner.mercure_index.lock().await;
            let mut updates = skipped.iter().filter_map(|one| index.updates.update(one.position));
            if updates.any(|(_, other)| other.publisher != publisher) {
                return Ok(None);
            }
            after = last.position;
        }
    }

    /// Locks the index, and updates it with everything that this node has applied.
    async fn refreshed_hub_index(&self) -> Result<MutexGuard<'_, HubIndex>, ReadError> {
        let mut guard = self.inner.mercure_index.lock().await;
        let index = &mut *guard;
        let replica = self.inner.consensus.replica();
        let newest = replica.read(Machine::position);

        for (topic, positions) in TopicName::hub_topics().into_iter().zip(&mut index.positions_by_topic) {
            let read = |after, limit| {
                let range = HistoryRange { after, before: Some(newest.next()), reverse: false, view: View::Retained };
                replica.read(|machine| machine.history(&topic, range, limit)).unwrap_or_default()
            };

            let oldest = read(Position::ZERO, PageLimit { messages: 1, ..INDEXING_PAGE_LIMIT })
                .sources
                .first()
                .map_or(newest.next(), MessageSource::position);
            while let Some(evicted) = positions.front().copied().filter(|position| *position < oldest) {
                positions.pop_front();
                index.updates.remove(evicted);
                consume_budget().await;
            }

            // An earlier call may have been cancelled after it had indexed some of the new updates.
            let mut after = index.indexed_up_to.max(positions.back().copied().unwrap_or_default());
            while after < newest {
                let page = read(after, INDEXING_PAGE_LIMIT);
                let end = if page.more { page.sources.last().map_or(newest, MessageSource::position) } else { newest };
                let loaded = match history::load(replica, page.sources).await {
                    // A single node can't repair damaged updates, so they are left out of the index. Streams report
                    // them as a gap.
                    Err(error) if error.is_damage() && self.is_only_node() => {
                        history::load_up_to_damage(replica, read(after, INDEXING_PAGE_LIMIT).sources).await?
                    }
                    loaded => loaded?.map(|messages| (messages, None)),
                };
                let Some((messages, last_lost)) = loaded else { continue };

                after = last_lost.unwrap_or(end);
                for message in messages {
                    if let Some(envelope) = Envelope::of(&message) {
                        index.updates.insert(message.position, envelope);
                        positions.push_back(message.position);
                    }
                }
                if page.more {
                    yield_now().await;
                }
            }
        }

        index.indexed_up_to = newest;
        Ok(guard)
    }
}

impl HubIndex {
    fn topic_of(&self, position: Position) -> TopicName {
        let [_, subscriptions] = &self.positions_by_topic;
        if subscriptions.binary_search(&position).is_ok() { TopicName::hub_subscriptions() } else { TopicName::hub() }
    }
}
