//! Stores whose rows are trimmed, or lost: what is retained stays, and what is lost is never passed over in silence.

use std::collections::BTreeSet;
use std::convert::Infallible;

use proptest::prelude::*;

use super::replica::{Replica, Rows, restore};
use super::{entry_at, name};
use crate::domain::{DefaultSettings, Headers, IdempotencyKey, JsonText, NewMessage, Position, Retention};
use crate::state::log::Command;
use crate::state::rows::{self, PackedKey};
use crate::state::{DamagedRowContent, DedupWindow, LostTopic, Machine, Salvage, View, eviction};

const TOPICS: [&str; 3] = ["a", "b", "c"];

/// Each step publishes some messages to a topic, and may take a checkpoint. Topics keep 12 messages, and 9 keys.
fn replica() -> impl Strategy<Value = Replica> {
    let steps = prop::collection::vec((0..TOPICS.len(), 1..5_usize, any::<bool>()), 1..30);
    steps.prop_map(|steps| {
        let mut replica = Replica::default();
        for (time, (topic, count, checkpoints)) in (0..).zip(steps) {
            let message = |number| {
                let key = IdempotencyKey::parse(&format!("{time} {number}")).expect("a key");
                NewMessage::new(JsonText::parse(&time.to_string()).expect("JSON"), Headers::default(), None, Some(key))
            };
            let retention = Retention { max_messages: 12, ..Retention::default() };
            let create = Some(DefaultSettings { retention, presence: false });
            let publish =
                Command::Publish { topic: name(TOPICS[topic]), messages: (0..count).map(message).collect(), create };
            let mut entry = entry_at(time, vec![publish]);
            entry.dedup_window = DedupWindow { max_keys: 9, ..entry.dedup_window };
            replica.apply(&entry);
            if checkpoints {
                replica.checkpoint();
            }
        }
        replica.checkpoint();
        replica
    })
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.machine.fmt(f)
    }
}

fn trimmed(rows: &Rows) -> Rows {
    let trim = |(key, value): (&Vec<u8>, &Vec<u8>)| {
        let Some(key) = rows::packed_key(key) else { return Some((key.clone(), value.clone())) };
        let topic = eviction::topic_key(&key);
        let boundaries = eviction::boundaries(&topic, &rows[&topic]).expect("a topic");
        let boundary = boundaries
            .into_iter()
            .find(|boundary| eviction::same_kind_and_topic(boundary, &key))
            .expect("one of each kind");
        eviction::trim(key, value.clone(), &boundary).map(|(key, value)| (key.to_vec(), value))
    };
    rows.iter().filter_map(trim).collect()
}

fn packed(rows: &Rows) -> impl DoubleEndedIterator<Item = (PackedKey, Vec<u8>)> {
    rows.iter().filter_map(|(key, value)| Some((rows::packed_key(key)?, value.clone())))
}

fn salvage(rows: &Rows) -> Machine {
    let mut salvage = Salvage::new();
    rows.iter().try_for_each(|(key, value)| salvage.add::<Infallible>(key, value)).expect("decodable");
    salvage.finish().expect("consistent")
}

/// Of the retained messages, by topic and seq.
fn positions(machine: &Machine) -> Vec<Position> {
    machine.topics.all().flat_map(|topic| topic.kept.range(0..u64::MAX).map(|meta| meta.position)).collect()
}

fn without(rows: &Rows, is_lost: &[bool]) -> Rows {
    let lost: BTreeSet<_> =
        packed(rows).zip(is_lost).filter(|(_, is_lost)| **is_lost).map(|((key, _), _)| key.to_vec()).collect();
    rows.clone().into_iter().filter(|(key, _)| !lost.contains(key)).collect()
}

#[test]
fn a_damaged_row_of_idempotency_keys_is_rebuilt_only_if_its_keys_are_in_memory() {
    let mut replica = Replica::default();
    for key in ["first", "second"] {
        let key = IdempotencyKey::parse(key).expect("a key");
        let message = NewMessage::new(JsonText::parse("1").expect("JSON"), Headers::default(), None, Some(key));
        let create = Some(DefaultSettings::default());
        replica.apply(&entry_at(7, vec![Command::Publish { topic: name("a"), messages: vec![message], create }]));
        replica.checkpoint();
    }

    // Rows of idempotency keys sort after rows of messages.
    let all: Vec<_> = packed(&replica.rows).collect();
    let [_, _, (lost, _), (intact, value)] = all.as_slice() else { panic!("{all:?}") };
    let machine = salvage(&without(&replica.rows, &[false, false, true, false]));

    assert!(matches!(machine.damaged_row_content(lost, Some(intact)), DamagedRowContent::Lost));
    let DamagedRowContent::Known(rebuilt) = machine.damaged_row_content(intact, None) else { panic!("not rebuilt") };
    assert_eq!(rebuilt, [(intact.to_vec(), value.clone())]);
}

proptest! {
    #[test]
    fn trimming_evicted_messages_from_rows_keeps_exactly_the_retained_messages(replica in replica()) {
        let trimmed = trimmed(&replica.rows);
        let messages = packed(&trimmed).flat_map(|(key, value)| rows::decode_messages(&name("a"), &key, &value)).flatten();
        prop_assert_eq!(messages.map(|message| message.position).collect::<Vec<_>>(), positions(&replica.machine));
        prop_assert_eq!(positions(&restore(trimmed).expect("consistent")), positions(&replica.machine));
    }

    #[test]
    fn salvage_puts_placeholders_at_or_after_lost_messages_and_drops_them_once_rows_are_repaired(
        replica in replica(),
        is_lost in prop::collection::vec(prop::bool::weighted(0.3), 60),
    ) {
        let damaged = without(&replica.rows, &is_lost);
        let mut salvaged = Replica::default();
        (salvaged.machine, salvaged.rows) = (salvage(&damaged), replica.rows.clone());
        let intact = packed(&trimmed(&damaged)).flat_map(|(key, value)| rows::decode_messages(&name("a"), &key, &value)).flatten().map(|message| message.position).collect::<BTreeSet<_>>();
        let (real, guessed) = (positions(&replica.machine), positions(&salvaged.machine));
        prop_assert_eq!(real.len(), guessed.len());
        for (real, guessed) in real.iter().zip(&guessed) {
            let is_right = if intact.contains(real) { guessed == real } else { guessed >= real && !intact.contains(guessed) };
            prop_assert!(is_right);
        }
        prop_assert_eq!(salvaged.machine.has_placeholders(), restore(damaged).is_err());

        salvaged.checkpoint();
        let whole = salvage(&salvaged.rows);
        prop_assert!(!whole.has_placeholders());
        prop_assert_eq!(positions(&whole), real);
    }

    #[test]
    fn a_lost_topic_row_loses_only_that_topic(replica in replica(), number in any::<prop::sample::Index>()) {
        let lost = *number.get(&Vec::from_iter(replica.machine.topics.all()));
        let (lost_key, mut salvage) = (rows::RowKey::Topic(lost.id).encode(), Salvage::new());
        for (key, value) in &replica.rows {
            if *key == lost_key {
                prop_assert!(!salvage.add_damaged(key, &[]), "it may yet be read");
                prop_assert!(salvage.add_damaged(key, &[value[..4].to_vec(), Vec::new()]));
            } else {
                salvage.add::<Infallible>(key, value).expect("decodable");
            }
        }
        let mut salvaged = Replica::default();
        (salvaged.machine, salvaged.rows) = (salvage.finish().expect("consistent"), replica.rows.clone());
        prop_assert_eq!(salvaged.machine.lost_topics(), [LostTopic { id: lost.id, names: [lost.name.clone()].into() }]);

        salvaged.checkpoint();
        let restored = restore(salvaged.rows).expect("all of its rows are deleted");
        let mut others = replica.machine.topic_infos("", None, usize::MAX);
        others.retain(|topic| topic.name != lost.name);
        prop_assert_eq!(restored.topic_infos("", None, usize::MAX), others);
        prop_assert!(restored.loss_reason(&lost.name, lost.last_position(), View::Retained).is_some());
    }

    #[test]
    fn a_backup_of_damaged_rows_restores_the_newest_messages_of_each_topic(
        replica in replica(),
        is_lost in prop::collection::vec(prop::bool::weighted(0.3), 60),
    ) {
        let damaged = without(&replica.rows, &is_lost);
        let (mut backup, mut left_out) = (damaged.clone(), 0);
        for (key, value) in &mut backup {
            let newest_first = |keys: std::ops::Range<Vec<u8>>| {
                packed(&damaged).rev().filter(move |(key, _)| keys.contains(&key.to_vec())).map(Ok::<_, Infallible>)
            };
            let Ok(topic) = eviction::evict_up_to_lost_records(key, value, newest_first);
            left_out += topic.map_or(0, |topic| topic.messages);
        }
        let restored = restore(trimmed(&backup)).expect("consistent");
        prop_assert_eq!(positions(&restored).len() as u64 + left_out, positions(&replica.machine).len() as u64);
        for (topic, original) in restored.topics.all().zip(replica.machine.topics.all()) {
            let last_left_out = original.kept.range(0..topic.kept.numbers().start).next_back();
            prop_assert!(last_left_out.is_none_or(|meta| restored.loss_reason(&topic.name, meta.position, View::Retained).is_some()));
        }
    }
}
