use std::collections::BTreeMap;

use super::log::outcome::{Event, Outcome, Published, Refusal, Reply};
use super::topics::keys::IdempotencyRecord;
use super::topics::policies::{NewTopic, PolicyRow};
use super::topics::tombstones::{LastOffsets, Tombstone};
use super::topics::topic::{Topic, TopicId};
use super::topics::topic_map::Due;
use super::{AddedCommand, AnyCommand, AnyEntry, Command, DedupWindow, Entry, FormatVersion, Machine};
use crate::domain::{
    AddedTopicChange, AddedTopicSettings, Expiry, Fingerprint, IdempotencyKey, LogIndex, NewMessage, NodeId, Position,
    SettingsChange, TopicName, TopicSettings,
};

/// What to do with one message of a batch. Decided for all of them before anything changes.
enum Decision {
    Store,
    /// Its idempotency key is known: reply with the first message.
    Duplicate(Published),
    /// It has the key of an earlier message of the batch, with this index.
    SameAs(usize),
}

/// The settings that a command sets.
struct Change {
    settings: SettingsChange,
    expiry: Option<Expiry>,
    added: AddedTopicChange,
}

/// The topic that a batch is published to.
enum Target<'a> {
    Existing(&'a Topic),
    /// To be created once the batch is known to be accepted.
    New(NewTopic),
}

impl Machine {
    /// Applies a committed entry. Returns the outcomes of its commands, in order, and appends the events in log order.
    /// Every node computes the same result.
    ///
    /// First the clock advances to the entry's timestamp, and expired items are removed; publishing evicts by number
    /// and bytes only. So with an age limit of zero, messages stay until the next entry.
    pub fn apply(&mut self, index: LogIndex, entry: Entry, events: &mut Vec<Event>) -> Vec<Outcome> {
        self.apply_any(index, entry.into(), events)
    }

    /// As [`Self::apply`], for an entry of any format version.
    pub(crate) fn apply_any(&mut self, index: LogIndex, entry: AnyEntry, events: &mut Vec<Event>) -> Vec<Outcome> {
        self.skip(index);
        self.time = self.time.max(entry.time);
        let AnyEntry { time: _, key_window: dedup_window, quotas, commands } = entry;
        (self.quotas, self.window) = (quotas, dedup_window);
        self.format = commands.iter().map(AnyCommand::format).fold(self.format, FormatVersion::max);
        for due in self.topics.expire(self.time, dedup_window, &mut self.payloads) {
            match due {
                Due::End(topic) => self.end_idle_topic(topic, dedup_window, events),
                Due::Deletion(name) => {
                    let is_gone = self.format >= FormatVersion::ADDED && self.final_position(&name).is_some();
                    let deleted = self.delete_topic(name, is_gone, dedup_window, events);
                    debug_assert_eq!(deleted, Ok(Reply::TopicDeleted));
                }
            }
        }
        self.access.expire(self.time);
        commands.into_iter().map(|command| self.execute(command, dedup_window, events)).collect()
    }

    /// Marks a Raft-internal entry as applied. It doesn't change the state.
    pub fn skip(&mut self, index: LogIndex) {
        self.applied = index;
    }

    fn execute(&mut self, command: AnyCommand, window: DedupWindow, events: &mut Vec<Event>) -> Outcome {
        let (command, added) = match command {
            AnyCommand::Released(command) => (command, AddedTopicChange::default()),
            AnyCommand::Added(AddedCommand::WithSettings(command, added)) => (*command, added),
            AnyCommand::Added(AddedCommand::Upgrade) => return Ok(Reply::Ticked),
            AnyCommand::Added(AddedCommand::Lift(target)) => {
                self.access.revocations.remove(&target);
                return Ok(Reply::Ticked);
            }
            AnyCommand::Added(AddedCommand::ForgetKeys { total_max }) => {
                self.topics.forget_keys(total_max, window);
                return Ok(Reply::Ticked);
            }
            AnyCommand::Added(AddedCommand::PublishLines(lines)) => return self.publish_lines(lines, window, events),
            AnyCommand::Added(AddedCommand::Feed { after_batch, rows }) => {
                self.feed(after_batch, rows, window, events);
                return Ok(Reply::Ticked);
            }
            AnyCommand::Added(AddedCommand::Advance { epoch, to }) => {
                let before = self.webhook.map_or(Position::ZERO, |(_, position)| position);
                self.webhook = Some((epoch, to.min(self.position).max(before)));
                return Ok(Reply::Ticked);
            }
        };
        let set = |settings, expiry| Change { settings, expiry, added: added.clone() };
        match command {
            Command::CreateTopic { name, settings, default } => {
                self.create_topic(&name, set(settings, None), default, events)
            }
            Command::CreateTopicWithExpiry { name, settings, default, expiry } => {
                self.create_topic(&name, set(settings, Some(expiry)), default, events)
            }
            Command::ChangeTopic { name, change } => self.change_topic(&name, set(change, None), window, events),
            Command::ChangeTopicWithExpiry { name, change, expiry } => {
                self.change_topic(&name, set(change, Some(expiry)), window, events)
            }
            Command::DeleteTopic { name } => self.delete_topic(name, false, window, events),
            Command::Publish { topic, messages, create } => self.publish(&topic, messages, create, window, events),
            Command::AllotNode => Ok(Reply::NodeAllotted(self.allocate_node_id())),
            Command::Tick => Ok(Reply::Ticked),
            // Hashes the state, so that nodes can be compared at this entry.
            Command::Mark => {
                self.record_digest();
                Ok(Reply::Marked { entry: self.applied })
            }
            Command::CreateTicket { id, ticket, expires_at } => self.create_ticket(id, ticket, expires_at, self.quotas),
            Command::Revoke { whom: target, until } => self.revoke(target, until),
            Command::Attend { node, joined, left } => self.update_presence(node, joined, left, window, events),
            Command::Dismiss { node } => self.clear_node_presence(node, window, events),
            Command::SetPolicy { pattern, policy } => {
                self.set_policy(PolicyRow { pattern, policy, added: added.applied_to(&AddedTopicSettings::default()) })
            }
            Command::DeletePolicy { pattern } => self.delete_policy(&pattern),
        }
    }

    fn allocate_node_id(&mut self) -> NodeId {
        self.highest_node_id = self.highest_node_id.next();
        self.highest_node_id
    }

    fn create_topic(
        &mut self,
        name: &TopicName,
        Change { settings: wanted, expiry, added }: Change,
        default: TopicSettings,
        events: &mut Vec<Event>,
    ) -> Outcome {
        if let Some(topic) = self.topics.get(name) {
            let (settings, info) = (topic.settings(), topic.info());
            let matches = settings == wanted.applied_to(settings)
                && expiry.is_none_or(|expiry| expiry == info.expiry)
                && topic.added_settings() == added.applied_to(&topic.added_settings());
            return if matches {
                Ok(Reply::TopicExists(info))
            } else {
                Err(Refusal::TopicExists { existing: settings })
            };
        }
        self.check_topic_quota(name)?;
        let new = self.new_topic(name, default);
        let new = NewTopic {
            settings: wanted.applied_to(new.settings),
            expiry: expiry.unwrap_or(new.expiry),
            added: added.applied_to(&new.added),
        };
        Ok(Reply::TopicCreated(self.create(name, new, events).info()))
    }

    fn check_topic_quota(&self, name: &TopicName) -> Result<(), Refusal> {
        // The Mercure hub's internal topics are exempt.
        if name.is_hub() || (self.topic_count() as u64) < self.quotas.topics {
            Ok(())
        } else {
            Err(Refusal::TopicsFull)
        }
    }

    pub(super) fn create(&mut self, name: &TopicName, new: NewTopic, events: &mut Vec<Event>) -> &Topic {
        // Where deleted topics of the same name ended, to tell resuming clients what they missed.
        let predecessor_offsets = self.tombstones.take_last_offsets(name);
        events.push(Event::TopicCreated { name: name.clone(), position: self.position });
        if new.settings.presence {
            self.presence.count_reset(name.clone());
        }
        self.topics.create(name.clone(), new, self.time, predecessor_offsets)
    }

    fn change_topic(
        &mut self,
        name: &TopicName,
        Change { settings: change, expiry, added }: Change,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let topic = self.topics.get(name).ok_or(Refusal::TopicNotFound)?;
        let (id, before) = (topic.id, topic.settings());
        let settings = change.applied_to(before);
        let new_log = added.presence_log.filter(|log| *log != topic.presence_log);
        if settings.presence != before.presence {
            self.reset_presence(id, window, events);
        }
        if let Some(log) = new_log {
            self.move_presence_log(id, log, window, events);
        }
        let (now, payloads) = (self.time, &mut self.payloads);
        let info = self.topics.update(id, window, |topic| {
            topic.retention = settings.retention;
            topic.presence = settings.presence;
            let end = added.end.applied_to(topic.end);
            if end.after_seconds != topic.end.after_seconds {
                topic.end_set_at = now;
            }
            topic.end = end;
            if let Some(expiry) = expiry.filter(|expiry| *expiry != topic.expiry) {
                topic.expiry = expiry;
                topic.expiry_set_at = now;
            }
            topic.enforce_retention(now, payloads);
            topic.info()
        });
        Ok(Reply::TopicChanged(info.expect("the topic is there")))
    }

    fn end_idle_topic(&mut self, id: TopicId, window: DedupWindow, events: &mut Vec<Event>) {
        self.position = self.position.next();
        let (now, position, payloads) = (self.time, self.position, &mut self.payloads);
        events
            .extend(self.topics.update(id, window, |topic| Event::Published(topic.end_idle(position, now, payloads))));
    }

    fn delete_topic(
        &mut self,
        name: TopicName,
        is_gone: bool,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let id = self.topics.get(&name).filter(|topic| topic.presence).map(|topic| topic.id);
        if let Some(id) = id {
            self.reset_presence(id, window, events);
        }
        let topic = self.topics.remove(&name).ok_or(Refusal::TopicNotFound)?;
        let last_position = topic.last_position.max(topic.predecessor_offsets.last_position);
        if !topic.keys.retained().is_empty() {
            self.lost_keys.add(name.clone(), self.time);
        }
        topic.evict_all(&mut self.payloads);
        let offsets = LastOffsets { last_position, deleted_at: Some(self.position) };
        self.tombstones.add(Tombstone { name: name.clone(), offsets, is_gone }, self.format);
        events.push(Event::TopicDeleted { name, position: self.position });
        Ok(Reply::TopicDeleted)
    }

    fn publish(
        &mut self,
        name: &TopicName,
        messages: Vec<NewMessage>,
        create: Option<TopicSettings>,
        window: DedupWindow,
        events: &mut Vec<Event>,
    ) -> Outcome {
        let target = match self.topics.get(name) {
            Some(topic) => Target::Existing(topic),
            None => {
                let default = create.ok_or(Refusal::TopicNotFound)?;
                if self.is_gone(name) {
                    return Err(Refusal::TopicEnded);
                }
                self.check_topic_quota(name)?;
                Target::New(self.new_topic(name, default))
            }
        };
        let decisions = plan(&messages, |key| match target {
            Target::Existing(topic) => topic.keys.get(key, window, self.time),
            Target::New(_) => None,
        })?;
        let id = match target {
            // A final message has closed the topic; only duplicates still succeed.
            Target::Existing(topic) if topic.closed && decisions.iter().any(|one| matches!(one, Decision::Store)) => {
                return Err(Refusal::TopicEnded);
            }
            Target::Existing(topic) => topic.id,
            Target::New(new) => self.create(name, new, events).id,
        };
        let (now, position, payloads) = (self.time, &mut self.position, &mut self.payloads);
        let published = self.topics.update(id, window, |topic| {
            let mut published: Vec<Published> = Vec::with_capacity(decisions.len());
            for (message, decision) in messages.into_iter().zip(decisions) {
                published.push(match decision {
                    Decision::Store => {
                        *position = position.next();
                        let message = topic.append(message, *position, now, payloads);
                        let published = Published::of(&message);
                        events.push(Event::Published(message));
                        published
                    }
                    Decision::Duplicate(first) => first,
                    Decision::SameAs(index) => {
                        let first = published.get(index).expect("an earlier message of the batch");
                        Published { repeated: true, ..*first }
                    }
                });
            }
            topic.keys.prune_excess(window);
            published
        });
        Ok(Reply::Published(published.expect("the topic was there, or was created")))
    }
}

/// Decides what to do with each message of a batch, given the known idempotency keys.
fn plan<'a>(
    messages: &[NewMessage],
    known: impl Fn(&IdempotencyKey) -> Option<&'a IdempotencyRecord>,
) -> Result<Vec<Decision>, Refusal> {
    let mut earlier: BTreeMap<&IdempotencyKey, (usize, Fingerprint)> = BTreeMap::new();
    let mut decisions = Vec::with_capacity(messages.len());
    for (index, message) in messages.iter().enumerate() {
        let Some((key, fingerprint)) = &message.key else {
            decisions.push(Decision::Store);
            continue;
        };
        let (first, decision) = if let Some(record) = known(key) {
            (record.fingerprint, Decision::Duplicate(record.duplicate_reply()))
        } else if let Some((index, fingerprint)) = earlier.get(key) {
            (*fingerprint, Decision::SameAs(*index))
        } else {
            earlier.insert(key, (index, *fingerprint));
            (*fingerprint, Decision::Store)
        };
        if first != *fingerprint {
            return Err(Refusal::KeyReused { line: index });
        }
        decisions.push(decision);
    }
    Ok(decisions)
}
