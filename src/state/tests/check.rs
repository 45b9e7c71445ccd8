//! A check accepts exactly the rows from which a state machine can be restored.

use std::convert::Infallible;

use proptest::prelude::*;
use proptest::sample::Index;

use super::properties::entry;
use super::replica::{Replica, Rows, restore};
use super::restore::rows;
use super::{entry_at, name};
use crate::domain::{DefaultSettings, Headers, JsonText, NewMessage};
use crate::state::log::Command;
use crate::state::{CheckpointSummary, Inconsistency, Machine, RestoreError};

fn check(rows: &Rows) -> Result<CheckpointSummary, RestoreError<Infallible>> {
    let read = || rows.iter().map(|(key, value)| Ok((key.clone(), value.clone())));
    Machine::validate_rows(read(), || Ok(read()))
}

fn assert_agree_after(rows: &Rows, change: impl FnOnce(&mut Rows)) {
    let mut rows = rows.clone();
    change(&mut rows);
    let restored = restore(rows.clone()).map(|machine| CheckpointSummary {
        applied: machine.applied(),
        position: machine.position(),
        time: machine.time(),
        topics: machine.topic_count(),
        messages: machine.topics.all().map(|topic| topic.info().messages).sum(),
    });
    let checked = check(&rows);
    assert_eq!(checked.as_ref().ok(), restored.as_ref().ok(), "{checked:?}, but restored {restored:?}: {rows:?}");
}

fn flipped(bytes: &[u8], bit: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[bit / 8] ^= 1 << (bit % 8);
    bytes
}

/// Topics `t0`, `t1` and so on, with one message each.
fn topics(count: u64) -> Rows {
    let publish = |number| Command::Publish {
        topic: name(&format!("t{number}")),
        messages: vec![NewMessage::new(JsonText::parse("1").expect("JSON"), Headers::default(), None, None)],
        create: Some(DefaultSettings::default()),
    };
    let mut replica = Replica::default();
    replica.apply(&entry_at(7, (0..count).map(publish).collect()));
    replica.checkpoint();
    replica.rows
}

#[test]
fn verifying_and_restoring_a_store_give_the_same_result_for_every_flipped_bit() {
    let rows = rows();
    for (key, value) in &rows {
        for bit in 0..value.len() * 8 {
            assert_agree_after(&rows, |rows| drop(rows.insert(key.clone(), flipped(value, bit))));
        }
        for bit in 0..key.len() * 8 {
            assert_agree_after(&rows, |rows| {
                rows.remove(key);
                rows.insert(flipped(key, bit), value.clone());
            });
        }
    }
}

#[test]
fn verifying_a_store_finds_a_topic_name_that_is_used_twice() {
    let mut rows = topics(3);
    rows.values_mut().find(|value| value.starts_with(b"\x02t2")).expect("the topic's row")[2] = b'0';
    assert!(matches!(check(&rows), Err(RestoreError::Contradiction(Inconsistency::Topic(id))) if id.get() == 3));
}

#[test]
fn checking_a_store_keeps_only_a_hash_per_topic_in_memory() {
    let rows = topics(5_000);
    let memory = allocation_counter::measure(|| assert_eq!(check(&rows).expect("intact").messages, 5_000));
    assert!(memory.bytes_max < 10 * 5_000, "{memory:?}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn verifying_and_restoring_a_store_give_the_same_result_for_missing_and_changed_rows(
        entries in prop::collection::vec((entry(), any::<bool>()), 0..40),
        bit: Index,
    ) {
        let mut replica = Replica::default();
        for (entry, is_saved) in entries {
            replica.apply(&entry);
            if is_saved {
                replica.checkpoint();
            }
        }
        let rows = replica.rows;
        assert_agree_after(&rows, |_| {});
        for ((key, value), next) in rows.iter().zip(rows.keys().cycle().skip(1)) {
            let flip = |bytes: &[u8]| flipped(bytes, bit.index(bytes.len() * 8));
            assert_agree_after(&rows, |rows| drop(rows.remove(key)));
            assert_agree_after(&rows, |rows| drop(rows.insert(key.clone(), flip(value))));
            assert_agree_after(&rows, |rows| drop(rows.insert(flip(key), value.clone())));
            assert_agree_after(&rows, |rows| drop(rows.insert(next.clone(), value.clone())));
        }
    }
}
