//! Stored positions that can't be right are corrected when the rows are loaded.

use super::replica::{Replica, restore};
use super::{entry_at, name};
use crate::domain::{DefaultSettings, Headers, JsonText, NewMessage, Position};
use crate::state::log::Command;
use crate::state::{FormatVersion, TOMBSTONES_MAX};

const ADDRESS: u64 = 0x200_0000_0000;

fn publish(topic: &str) -> Command {
    let message = NewMessage::new(JsonText::parse("1").expect("JSON"), Headers::default(), None, None);
    Command::Publish { topic: name(topic), messages: vec![message], create: Some(DefaultSettings::default()) }
}

fn publish_and_delete(topic: &str) -> [Command; 2] {
    [publish(topic), Command::DeleteTopic { name: name(topic) }]
}

/// Deletes a topic as the miscompiled release did, which stored another address on each node.
fn delete_wrongly(replica: &mut Replica, topic: &str, address: u64) {
    replica.apply(&entry_at(1, publish_and_delete(topic).into()));
    let tombstones = &mut replica.machine.tombstones;
    let row_id = tombstones.row_id(&name(topic)).expect("a tombstone");
    tombstones.rows.update(row_id, |tombstone| tombstone.positions.last_position = Position::new(address));
}

/// A node whose tombstones, topics and summaries of dropped tombstones all have the address.
fn replica_with(format: FormatVersion, address: u64) -> Replica {
    let mut replica = Replica::default();
    replica.machine.format = format;
    for topic in ["dropped", "dropped-and-recreated"] {
        delete_wrongly(&mut replica, topic, address);
    }
    let deletions = (0..TOMBSTONES_MAX + 1_000).flat_map(|number| publish_and_delete(&format!("other:{number}")));
    replica.apply(&entry_at(1, deletions.collect()));

    for topic in ["deleted", "recreated"] {
        delete_wrongly(&mut replica, topic, address);
    }
    replica.apply(&entry_at(1, vec![publish("recreated"), publish("dropped-and-recreated")]));
    replica.checkpoint();
    replica
}

#[test]
fn an_address_in_place_of_a_position_causes_no_gap_for_a_current_cursor_after_a_restart() {
    for format in [FormatVersion::FIRST, FormatVersion::NEWEST] {
        let replica = replica_with(format, ADDRESS);
        let restored = restore(replica.rows.clone()).expect("it is no damage");

        for topic in ["deleted", "recreated", "dropped", "dropped-and-recreated"].map(name) {
            assert_ne!(replica.machine.gap(&topic, restored.position()), None, "{topic}");
            assert_eq!(restored.gap(&topic, restored.position()), None, "{topic}");
            assert_ne!(restored.gap(&topic, Position::ZERO), None, "{topic}");
        }
    }
}

#[test]
fn nodes_with_different_addresses_store_the_same_rows_at_their_next_checkpoint() {
    let [one, other] = [ADDRESS, 2 * ADDRESS].map(|address| {
        let mut replica = replica_with(FormatVersion::NEWEST, address);
        replica.machine = restore(replica.rows.clone()).expect("it is no damage");
        replica.checkpoint();
        (replica.machine.digest(), replica.rows)
    });
    assert!(one == other);
}

#[test]
fn the_bound_for_topics_that_were_lost_to_damage_is_not_lowered() {
    let mut replica = Replica::default();
    replica.apply(&entry_at(1, publish_and_delete("older").into()));
    replica.apply(&entry_at(1, vec![publish("other"), publish("other")]));
    // A salvage does this, since it doesn't know the name of a lost topic.
    replica.machine.tombstones.dropped.up_to = replica.machine.position();
    replica.apply(&entry_at(1, vec![publish("lost")]));
    replica.checkpoint();

    let restored = restore(replica.rows.clone()).expect("the rows of a checkpoint");
    assert_eq!(restored.digest(), replica.machine.digest());
}
