//! Publishing a batch of messages to one topic.

use std::collections::BTreeMap;

use super::log::{Event, Outcome, Published, Refusal, Reply};
use super::topics::keys::IdempotencyRecord;
use super::topics::topic::TopicId;
use super::{DedupWindow, Machine};
use crate::domain::{DefaultSettings, Fingerprint, IdempotencyKey, NewMessage, TopicName, TopicSettings, WriterSeq};

/// What to do with one message of a batch. The whole batch is decided before the state changes.
pub(super) enum MessageDecision {
    Store,
    /// The topic knows the message's idempotency key, so the reply describes the original message.
    Duplicate(Published),
    /// The message has the same idempotency key as the earlier message with this index in the batch.
    SameAs(usize),
}

impl MessageDecision {
    fn stores_message(&self) -> bool {
        matches!(self, Self::Store)
    }
}

/// The topic that a batch is published to.
pub(super) enum TargetTopic {
    Existing(TopicId),
    /// The topic has to be created with these settings.
    New(TopicSettings),
}

impl Machine {
    /// Publishes all messages, or none. `first` is the writer seq of the first message, if the publisher assigns them.
    pub(super) fn publish(
        &mut self,
        name: &TopicName,
        messages: Vec<NewMessage>,
        create: Option<DefaultSettings>,
        first: Option<WriterSeq>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let (target, decisions) = self.plan_publish(name, &messages, create, first, window)?;
        let highest_writer_seq = first.and_then(|first| {
            let last_stored = decisions.iter().rposition(MessageDecision::stores_message)?;
            Some(first.plus(last_stored))
        });
        let id = match target {
            TargetTopic::Existing(id) => id,
            TargetTopic::New(new) => self.create(name, new, events).id,
        };

        let published = self.append_to(id, window, events, |appender| {
            let mut published: Vec<Published> = Vec::with_capacity(decisions.len());
            for (message, decision) in messages.into_iter().zip(decisions) {
                published.push(match decision {
                    MessageDecision::Store => appender.append(message),
                    MessageDecision::Duplicate(first) => first,
                    MessageDecision::SameAs(index) => {
                        let first = published.get(index).expect("an earlier message of the batch");
                        Published { repeated: true, ..*first }
                    }
                });
            }

            appender.topic.keys.prune_excess(window);
            if let Some(highest) = highest_writer_seq {
                appender.topic.update_rare_fields(|rare| rare.writer_seq = highest);
            }
            published
        });
        Ok(Reply::Published(published))
    }

    /// Validates a publish and finds its duplicates, without changing the state.
    pub(super) fn plan_publish(
        &self,
        name: &TopicName,
        messages: &[NewMessage],
        create: Option<DefaultSettings>,
        first: Option<WriterSeq>,
        window: DedupWindow,
    ) -> Result<(TargetTopic, Vec<MessageDecision>), Refusal> {
        let Some(topic) = self.topics.get(name) else {
            let default = create.ok_or(Refusal::TopicNotFound)?;
            if self.has_ended_and_expired(name) {
                return Err(Refusal::TopicEnded);
            }
            self.check_topic_quota(name)?;
            return Ok((
                TargetTopic::New(self.new_topic_settings(name, default)),
                find_duplicates(messages, |_| None)?,
            ));
        };

        let decisions = find_duplicates(messages, |key| topic.keys.get(key, window, self.time))?;
        // These checks apply only if a message is new, so that retrying a stored batch succeeds even after the topic
        // has ended.
        if let Some(line) = decisions.iter().position(MessageDecision::stores_message) {
            if first.is_some_and(|first| first.plus(line) <= topic.writer_seq()) {
                return Err(Refusal::WriterSeqReused { line });
            }
            if topic.closed {
                return Err(Refusal::TopicEnded);
            }
        }
        Ok((TargetTopic::Existing(topic.id), decisions))
    }
}

/// Decides what to do with each message of a batch, given the known idempotency keys.
fn find_duplicates<'a>(
    messages: &[NewMessage],
    find_stored_key: impl Fn(&IdempotencyKey) -> Option<&'a IdempotencyRecord>,
) -> Result<Vec<MessageDecision>, Refusal> {
    let mut earlier: BTreeMap<&IdempotencyKey, (usize, Fingerprint)> = BTreeMap::new();
    let mut decisions = Vec::with_capacity(messages.len());
    for (index, message) in messages.iter().enumerate() {
        let Some((key, fingerprint)) = &message.key else {
            decisions.push(MessageDecision::Store);
            continue;
        };

        let (first, decision) = if let Some(record) = find_stored_key(key) {
            (record.fingerprint, MessageDecision::Duplicate(record.duplicate_reply()))
        } else if let Some((index, fingerprint)) = earlier.get(key) {
            (*fingerprint, MessageDecision::SameAs(*index))
        } else {
            earlier.insert(key, (index, *fingerprint));
            (*fingerprint, MessageDecision::Store)
        };

        if first != *fingerprint {
            return Err(Refusal::KeyReused { line: index });
        }

        decisions.push(decision);
    }
    Ok(decisions)
}
