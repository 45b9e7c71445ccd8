//! Restoring from a damaged or foreign store gives a specific error: never a panic, never an incomplete state machine.

use std::convert::Infallible;

use proptest::prelude::*;

use super::replica::{Replica, Rows, restore};
use super::{entry_at, name};
use crate::domain::{
    DefaultSettings, Headers, IdempotencyKey, JsonText, LogIndex, NewMessage, NodeId, Pattern, RevocationTarget,
    TicketId, Timestamp, TokenIdentity, TopicPolicy, UserId,
};
use crate::state::log::Command;
use crate::state::persist::rows::{self, RESERVED_CONSENSUS, RowKey};
use crate::state::{CodecError, Inconsistency, Machine, MachineBuilder, PresenceEntry, RestoreError, Ticket};

/// Commands that produce rows (the store's key-value records) of every kind.
pub(super) fn commands() -> Vec<Command> {
    let message = |value: &str| {
        let key = IdempotencyKey::parse(value).expect("a key");
        NewMessage::new(JsonText::parse(value).expect("JSON"), Headers::default(), None, Some(key))
    };
    let publish = |topic: &str| Command::Publish {
        topic: name(topic),
        messages: vec![message("1"), message("2")],
        create: Some(DefaultSettings { presence: true, ..DefaultSettings::default() }),
    };
    let ticket = Ticket {
        identity: TokenIdentity::default(),
        subscribe: vec![Pattern::parse("orders").expect("a pattern")],
        presence: Vec::new(),
        data: None,
    };
    let user = UserId::parse("ada").expect("a user");
    let presence_entry = PresenceEntry { topic: name("orders"), user, data: None };
    vec![
        publish("orders"),
        publish("billing"),
        publish("gone"),
        Command::DeleteTopic { name: name("gone") },
        Command::CreateTicket { id: TicketId::of("t"), ticket, expires_at: Timestamp::from_millis(9) },
        Command::Revoke { target: RevocationTarget::Subject("eve".to_owned()), until: Timestamp::from_millis(9) },
        Command::UpdatePresence { node: NodeId::new(1), joined: vec![presence_entry], left: Vec::new() },
        Command::SetPolicy { pattern: Pattern::parse("orders:*").expect("a pattern"), policy: TopicPolicy::default() },
    ]
}

/// Rows of every kind.
pub(super) fn rows() -> Rows {
    let mut replica = Replica::default();
    replica.apply(&entry_at(7, commands()));
    replica.checkpoint();
    replica.rows
}

#[test]
fn restoring_from_no_rows_gives_an_empty_machine() {
    let machine = restore(Rows::new()).expect("a new machine");
    assert_eq!((machine.applied(), machine.topic_count()), (LogIndex::new(0), 0));
}

#[test]
fn rows_that_belong_to_the_consensus_layer_are_ignored() {
    let mut rows = rows();
    rows.insert(vec![RESERVED_CONSENSUS, 7], vec![1, 2, 3]);
    assert_eq!(restore(rows).expect("the others are fine").topic_count(), 2);
}

#[test]
fn a_missing_row_is_detected() {
    for missing in rows().into_keys() {
        let mut rows = rows();
        rows.remove(&missing);
        let error = restore(rows).expect_err("a row is missing");
        match missing[0] {
            1 => assert!(matches!(error, RestoreError::MetaMissing), "{error}"),
            2 => assert!(matches!(error, RestoreError::Contradiction(Inconsistency::Orphan(_))), "{error}"),
            3 => assert!(matches!(error, RestoreError::Contradiction(Inconsistency::Messages(_))), "{error}"),
            4 => assert!(matches!(error, RestoreError::Contradiction(Inconsistency::Keys(_))), "{error}"),
            5 => assert!(matches!(error, RestoreError::Contradiction(Inconsistency::Tombstones)), "{error}"),
            9 => assert!(matches!(error, RestoreError::Contradiction(Inconsistency::Policies)), "{error}"),
            8 => assert!(matches!(error, RestoreError::Contradiction(Inconsistency::Presence)), "{error}"),
            _ => assert!(matches!(error, RestoreError::Contradiction(Inconsistency::Access)), "{error}"),
        }
    }
}

#[test]
fn messages_without_a_topic_row_are_refused_even_if_the_replaced_state_has_that_topic() {
    let mut rows = rows();
    let mut replaced = restore(rows.clone()).expect("the rows of a checkpoint");
    let id = replaced.topics.get(&name("billing")).expect("the newest topic").id;
    rows.remove(&RowKey::Topic(id).encode());

    let mut builder = MachineBuilder::reusing(replaced.take_topics());
    let error = rows.iter().try_for_each(|(key, value)| builder.add_row::<Infallible>(key, value));
    assert!(matches!(error, Err(RestoreError::Contradiction(Inconsistency::Orphan(orphan))) if orphan == id));
}

#[test]
fn a_duplicate_row_is_detected() {
    for (key, value) in rows() {
        let Some(last) = key.len().checked_sub(1).filter(|last| *last > 0) else { continue };
        let mut rows = rows();
        let mut copy = key.clone();
        copy[last] += 100;
        rows.insert(copy, value);
        assert!(restore(rows).is_err(), "a copy of {key:?}");
    }
}

#[test]
fn restoring_an_unknown_format_version_fails() {
    let mut rows = rows();
    rows.get_mut([1].as_slice()).expect("the meta row")[0] = 99;
    let error = restore(rows).expect_err("version 99");
    let RestoreError::Row { source, .. } = error else { panic!("{error}") };
    assert_eq!(source, CodecError::Version { found: 99, expected: crate::state::FormatVersion::NEWEST.get() });
}

#[test]
fn rows_of_the_previous_version_can_be_read() {
    let expected = restore(rows()).expect("the rows of a checkpoint");
    let mut rows = rows();
    // That version had one row per message and per idempotency key.
    for (key, value) in rows.clone() {
        match RowKey::parse(&key).expect("a key") {
            RowKey::Messages(id, _) => {
                let messages = rows::decode_messages(&name("t"), &key, &value).expect("a row of messages");
                for message in &messages {
                    rows.extend(rows::pack_messages(id, [message].into_iter()).map(|(key, row)| (key.encode(), row)));
                }
            }
            RowKey::IdempotencyKeys(id, first) => {
                for record in &rows::unpack_idempotency_keys(first, &value).expect("a row of idempotency keys") {
                    rows.extend(
                        rows::pack_idempotency_keys(id, [record].into_iter()).map(|(key, row)| (key.encode(), row)),
                    );
                }
            }
            _ => {}
        }
    }
    rows.get_mut([1].as_slice()).expect("the meta row")[0] = 5;
    let restored = restore(rows).expect("rows of a supported version");
    let [restored, expected] = [restored, expected].map(|mut machine| {
        machine.record_digest();
        machine.digest_checkpoint(machine.applied()).expect("just taken")
    });
    assert_eq!(restored, expected);
}

#[test]
fn errors_of_the_store_are_returned() {
    let error = Machine::restore([Err("out of order")]).expect_err("the store's error");
    assert!(matches!(error, RestoreError::Read("out of order")));
}

#[test]
fn restoring_a_row_with_an_unknown_key_fails_and_names_the_key() {
    for key in [vec![], vec![9], vec![2], vec![2, 0], vec![2; 10], vec![3; 9], vec![1, 0]] {
        let mut rows = rows();
        rows.insert(key.clone(), vec![]);
        assert!(matches!(restore(rows), Err(RestoreError::UnknownKey { key: named }) if named == key));
    }
}

proptest! {
    #[test]
    fn restoring_a_corrupted_or_truncated_row_never_panics(row in any::<prop::sample::Index>(), at in any::<prop::sample::Index>(), byte: u8, cut: bool) {
        let mut rows = rows();
        let key = row.get(&rows.keys().cloned().collect::<Vec<_>>()).clone();
        let value = rows.get_mut(&key).expect("a row");
        let at = at.index(value.len());
        if cut {
            value.truncate(at);
            prop_assert!(restore(rows).is_err());
        } else {
            value[at] = byte;
            drop(restore(rows));
        }
    }
}

#[test]
fn restore_detects_altered_but_well_formed_rows_by_their_digest() {
    let replaced = |kind: u8, from: &[u8], to: &[u8]| {
        let mut rows = rows();
        let (_, value) = rows.iter_mut().find(|(key, _)| key[0] == kind).expect("a row of this kind");
        let at = value.windows(from.len()).position(|window| window == from).expect("the row has these bytes");
        value[at..at + from.len()].copy_from_slice(to);
        restore(rows).expect_err("the digest no longer matches")
    };
    let error = replaced(3, b"\x011\x02{}", b"\x017\x02{}");
    assert!(matches!(error, RestoreError::Contradiction(Inconsistency::Messages(_))), "{error}");
    let error = replaced(4, b"\x011", b"\x017");
    assert!(matches!(error, RestoreError::Contradiction(Inconsistency::Keys(_))), "{error}");
}
