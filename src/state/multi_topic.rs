//! Publishing to many topics in one command.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use serde::{Deserialize, Serialize};

use super::log::{Event, Outcome, Published, Refusal, Reply};
use super::topics::topic::TopicId;
use super::{DedupWindow, Machine};
use crate::domain::{DefaultSettings, Fingerprint, IdempotencyKey, NewMessage, TopicName};

/// One item of a batch that publishes to many topics: a message and its topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BatchItem {
    pub(crate) topic: TopicName,
    pub(crate) message: NewMessage,
    /// Settings to create the topic with if it doesn't exist. With `None`, a missing topic is an error.
    pub(crate) create: Option<DefaultSettings>,
}

/// A topic, and messages that a publish sends to it. A publish may have several of these for the same topic.
pub(crate) type TopicMessages<'a> = (&'a TopicName, &'a [NewMessage]);

/// Why a [`BatchItem`] can't be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ItemRefusal {
    TopicNotFound,
    TopicEnded,
    TopicsFull,
    KeyReused,
    /// The message alone exceeds its topic's retention limit in bytes.
    TooLarge {
        bytes_max: u64,
    },
}

/// Whether an accepted message of a multi-topic batch is stored, or answered as a duplicate.
#[derive(Debug)]
pub(super) enum ItemDecision {
    /// Store the message in this topic. The id is `None` if the topic didn't exist before the batch.
    Store(Option<TopicId>),
    /// The topic knows the item's idempotency key, so the reply describes the original message.
    Duplicate(Published),
    /// The item has the same topic and idempotency key as the item with this index among the accepted items.
    SameAs(usize),
}

/// The changes that a batch's messages accepted so far will make, against which its later messages are validated.
#[derive(Debug, Default)]
struct BatchPlan<'a> {
    accepted_count: usize,
    created_topics: BTreeSet<&'a TopicName>,
    ended_topics: BTreeSet<&'a TopicName>,
    keys: BTreeMap<(&'a IdempotencyKey, &'a TopicName), (usize, Fingerprint)>,
}

impl BatchItem {
    pub(crate) fn topic_messages(&self) -> TopicMessages<'_> {
        (&self.topic, slice::from_ref(&self.message))
    }
}

impl Machine {
    /// Publishes a multi-topic batch atomically: if any message is refused, none is stored.
    pub(super) fn publish_items(
        &mut self,
        items: Vec<BatchItem>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let decisions = self.decide_whole_batch(&items, window).map_err(|refused| Refusal::Item(Some(refused)))?;
        Ok(Reply::Published(self.store_items(items.into_iter().zip(decisions), window, events)))
    }

    /// Predicts which message of a multi-topic batch would be refused first, and why, using the limits of the last
    /// applied entry.
    pub(crate) fn first_refused_item(&self, items: &[BatchItem]) -> Option<(usize, ItemRefusal)> {
        self.decide_whole_batch(items, self.dedup_window).err()
    }

    fn decide_whole_batch(
        &self,
        items: &[BatchItem],
        window: DedupWindow,
    ) -> Result<Vec<ItemDecision>, (usize, ItemRefusal)> {
        let decisions = self.decide_items(items.iter(), window).enumerate();
        decisions.map(|(index, decision)| decision.map_err(|refusal| (index, refusal))).collect()
    }

    /// Decides whether each message of a batch is stored, refused or a duplicate, as if the accepted messages before it
    /// were already stored.
    pub(super) fn decide_items<'a>(
        &'a self,
        items: impl Iterator<Item = &'a BatchItem>,
        window: DedupWindow,
    ) -> impl Iterator<Item = Result<ItemDecision, ItemRefusal>> {
        let mut plan = BatchPlan::default();
        items.map(move |item| {
            let decision = plan.add(self, item, window)?;
            plan.accepted_count += 1;
            Ok(decision)
        })
    }

    pub(super) fn store_items(
        &mut self,
        accepted: impl Iterator<Item = (BatchItem, ItemDecision)>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Vec<Published> {
        let mut published: Vec<Published> = Vec::with_capacity(accepted.size_hint().0);
        for (BatchItem { topic, message, create }, decision) in accepted {
            published.push(match decision {
                ItemDecision::Store(id) => {
                    // An earlier item of the batch may have created the topic.
                    let id = id.or_else(|| Some(self.topics.get(&topic)?.id)).unwrap_or_else(|| {
                        let new = self.new_topic_settings(&topic, create.expect("its topic may be created"));
                        self.create(&topic, new, events).id
                    });
                    self.append(id, message, window, events)
                }
                ItemDecision::Duplicate(first) => first,
                ItemDecision::SameAs(index) => {
                    Published { repeated: true, ..*published.get(index).expect("an earlier item") }
                }
            });
        }
        published
    }
}

impl<'a> BatchPlan<'a> {
    fn add(
        &mut self,
        machine: &Machine,
        item: &'a BatchItem,
        window: DedupWindow,
    ) -> Result<ItemDecision, ItemRefusal> {
        let BatchItem { topic: name, message, create } = item;
        let topic = machine.topics.get(name);

        // Duplicates are detected first, so that a retry succeeds even if the topic has ended since.
        if let Some((key, fingerprint)) = &message.key {
            let stored = topic.and_then(|topic| topic.keys.get(key, window, machine.time));
            let stored = stored.map(|record| (record.fingerprint, ItemDecision::Duplicate(record.duplicate_reply())));
            let planned = || self.keys.get(&(key, name)).map(|(index, first)| (*first, ItemDecision::SameAs(*index)));
            if let Some((first, decision)) = stored.or_else(planned) {
                return if first == *fingerprint { Ok(decision) } else { Err(ItemRefusal::KeyReused) };
            }
        }

        let (retention, has_ended) = match topic {
            Some(topic) => (topic.settings.retention, topic.closed),
            None => {
                let new = machine.new_topic_settings(name, create.ok_or(ItemRefusal::TopicNotFound)?);
                (new.retention, machine.has_ended_and_expired(name))
            }
        };
        if has_ended || self.ended_topics.contains(name) {
            return Err(ItemRefusal::TopicEnded);
        }
        if !retention.can_hold(message.size_bytes()) {
            return Err(ItemRefusal::TooLarge { bytes_max: retention.max_bytes });
        }

        if topic.is_none() && !self.created_topics.contains(name) {
            if (machine.topic_count() + self.created_topics.len()) as u64 >= machine.quotas.topics {
                return Err(ItemRefusal::TopicsFull);
            }
            self.created_topics.insert(name);
        }

        if message.end {
            self.ended_topics.insert(name);
        }
        if let Some((key, fingerprint)) = &message.key {
            self.keys.insert((key, name), (self.accepted_count, *fingerprint));
        }
        Ok(ItemDecision::Store(topic.map(|topic| topic.id)))
    }
}
