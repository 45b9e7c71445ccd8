//! Publishing to many topics in one command.

use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use serde::{Deserialize, Serialize};

use super::log::{Event, Outcome, Published, Refusal, Reply};
use super::topics::topic::TopicId;
use super::{DedupWindow, Machine};
use crate::domain::topic_settings::DefaultSettings;
use crate::domain::{Fingerprint, IdempotencyKey, NewMessage, TopicName};

/// One item of a batch that publishes to many topics: a message and its topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Line {
    pub(crate) topic: TopicName,
    pub(crate) message: NewMessage,
    /// Settings to create the topic with if it doesn't exist. With `None`, a missing topic is an error.
    pub(crate) create: Option<DefaultSettings>,
}

/// A topic, and messages that a publish sends to it. A publish may have several of these for the same topic.
pub(crate) type Part<'a> = (&'a TopicName, &'a [NewMessage]);

/// Why a [`Line`] can't be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LineRefusal {
    TopicNotFound,
    TopicEnded,
    TopicsFull,
    KeyReused,
    /// The message alone exceeds its topic's retention limit in bytes.
    TooLarge {
        bytes_max: u64,
    },
}

/// What to do with an accepted item.
#[derive(Debug)]
pub(super) enum Decision {
    /// Store the message in this topic. The id is `None` if the topic didn't exist before the batch.
    Store(Option<TopicId>),
    /// The topic knows the item's idempotency key, so the reply describes the original message.
    Duplicate(Published),
    /// The item has the same topic and idempotency key as the item with this index among the accepted items.
    SameAs(usize),
}

/// The changes that the items accepted so far will make once they are stored.
#[derive(Debug, Default)]
struct Plan<'a> {
    accepted: usize,
    created: BTreeSet<&'a TopicName>,
    ended: BTreeSet<&'a TopicName>,
    keys: BTreeMap<(&'a IdempotencyKey, &'a TopicName), (usize, Fingerprint)>,
}

impl Line {
    pub(crate) fn part(&self) -> Part<'_> {
        (&self.topic, slice::from_ref(&self.message))
    }
}

impl Machine {
    /// Stores all lines, or none.
    pub(super) fn publish_lines(&mut self, lines: Vec<Line>, window: DedupWindow, events: &mut Vec<Event>) -> Outcome {
        let decisions = self.decide_all(&lines, window).map_err(|refused| Refusal::Lines(Some(refused)))?;
        Ok(Reply::Published(self.store_lines(lines.into_iter().zip(decisions), window, events)))
    }

    /// The index of the first item that would be refused under the limits of the last entry, and the reason.
    pub(crate) fn first_refused(&self, lines: &[Line]) -> Option<(usize, LineRefusal)> {
        self.decide_all(lines, self.window).err()
    }

    fn decide_all(&self, lines: &[Line], window: DedupWindow) -> Result<Vec<Decision>, (usize, LineRefusal)> {
        let decisions = self.decide(lines.iter(), window).enumerate();
        decisions.map(|(index, decision)| decision.map_err(|refusal| (index, refusal))).collect()
    }

    /// Decides what to do with each item, as if the accepted items before it were already stored.
    pub(super) fn decide<'a>(
        &'a self,
        lines: impl Iterator<Item = &'a Line>,
        window: DedupWindow,
    ) -> impl Iterator<Item = Result<Decision, LineRefusal>> {
        let mut plan = Plan::default();
        lines.map(move |line| {
            let decision = plan.add(self, line, window)?;
            plan.accepted += 1;
            Ok(decision)
        })
    }

    pub(super) fn store_lines(
        &mut self,
        accepted: impl Iterator<Item = (Line, Decision)>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Vec<Published> {
        let mut published: Vec<Published> = Vec::with_capacity(accepted.size_hint().0);
        for (Line { topic, message, create }, decision) in accepted {
            published.push(match decision {
                Decision::Store(id) => {
                    // An earlier item of the batch may have created the topic.
                    let id = id.or_else(|| Some(self.topics.get(&topic)?.id)).unwrap_or_else(|| {
                        let new = self.new_topic(&topic, create.expect("its topic may be created"));
                        self.create(&topic, new, events).id
                    });
                    self.append(id, message, window, events)
                }
                Decision::Duplicate(first) => first,
                Decision::SameAs(index) => {
                    Published { repeated: true, ..*published.get(index).expect("an earlier line") }
                }
            });
        }
        published
    }

    /// Stores one message in a topic that exists.
    pub(super) fn append(
        &mut self,
        id: TopicId,
        message: NewMessage,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Published {
        self.position = self.position.next();
        let message = self.topics.update(id, window, |topic| {
            let message = topic.append(message, self.position, self.time, &mut self.payloads);
            topic.keys.prune_excess(window);
            message
        });

        let message = message.expect("the topic exists");
        let published = Published::of(&message);
        events.push(Event::Published(message));
        published
    }
}

impl<'a> Plan<'a> {
    fn add(&mut self, machine: &Machine, line: &'a Line, window: DedupWindow) -> Result<Decision, LineRefusal> {
        let Line { topic: name, message, create } = line;
        let topic = machine.topics.get(name);

        // Duplicates are detected first, so that a retry succeeds even if the topic has ended since.
        if let Some((key, content)) = &message.key {
            let stored = topic.and_then(|topic| topic.keys.get(key, window, machine.time));
            let stored = stored.map(|record| (record.fingerprint, Decision::Duplicate(record.duplicate_reply())));
            let planned = || self.keys.get(&(key, name)).map(|(index, first)| (*first, Decision::SameAs(*index)));
            if let Some((first, decision)) = stored.or_else(planned) {
                return if first == *content { Ok(decision) } else { Err(LineRefusal::KeyReused) };
            }
        }

        let (retention, has_ended) = match topic {
            Some(topic) => (topic.settings.retention, topic.closed),
            None => {
                let new = machine.new_topic(name, create.ok_or(LineRefusal::TopicNotFound)?);
                (new.retention, machine.is_gone(name))
            }
        };
        if has_ended || self.ended.contains(name) {
            return Err(LineRefusal::TopicEnded);
        }
        if !retention.can_hold(message.size_bytes()) {
            return Err(LineRefusal::TooLarge { bytes_max: retention.max_bytes });
        }

        if topic.is_none() && !self.created.contains(name) {
            if (machine.topic_count() + self.created.len()) as u64 >= machine.quotas.topics {
                return Err(LineRefusal::TopicsFull);
            }
            self.created.insert(name);
        }

        if message.end {
            self.ended.insert(name);
        }
        if let Some((key, content)) = &message.key {
            self.keys.insert((key, name), (self.accepted, *content));
        }
        Ok(Decision::Store(topic.map(|topic| topic.id)))
    }
}
