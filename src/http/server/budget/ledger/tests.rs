//! Which responses are cut, and when.

use super::*;

const MIB: usize = 1024 * 1024;
const MS: Duration = Duration::from_millis(1);

/// A connection may hold 4 MiB, and reserve 3.
fn ledger() -> Ledger {
    Ledger::new(16 * MIB)
}

fn page(connection: ConnectionId) -> Entry {
    let client = ([127, 0, 0, 1], 1).into();
    Entry {
        connection,
        client,
        bytes: MIB,
        follows_cut: false,
        unsent: vec![0; MIB].into(),
        _cut_signal: oneshot::channel().0,
    }
}

fn read(ledger: &mut Ledger, id: EntryId, bytes: usize, now: Instant) {
    for _ in 0..bytes / CHUNK_BYTES {
        ledger.next_chunk(id, now).expect("not cut");
    }
}

fn kept(ledger: &Ledger) -> Vec<EntryId> {
    ledger.entries.keys().copied().collect()
}

#[test]
fn at_the_bound_of_a_connection_its_longest_unread_response_is_cut() {
    let mut ledger = ledger();
    let start = Instant::now();
    let other = ledger.add_response(page(2), start);
    let [reading, _, second, third] = [1, 2, 3, 4].map(|age| ledger.add_response(page(1), start + age * MS));
    read(&mut ledger, reading, 2 * CHUNK_BYTES, start + 5 * MS);

    let newest = ledger.add_response(page(1), start + 6 * MS);
    assert_eq!(kept(&ledger), [other, reading, second, third, newest]);
}

#[test]
fn at_the_bound_of_the_node_the_longest_unread_response_of_any_connection_is_cut() {
    let mut ledger = ledger();
    let now = Instant::now();
    let ids: Vec<_> = (0..20).map(|connection| ledger.add_response(page(connection), now)).collect();
    assert_eq!(kept(&ledger), ids[4..]);
    assert_eq!(ledger.next_chunk(ids[0], now), None);

    for id in ids {
        ledger.remove(id);
    }
    assert_eq!(ledger.node.bytes, 0);
    assert!(ledger.connections.is_empty());
}

#[test]
fn the_responses_of_a_connection_that_reads_outlast_the_newer_ones_of_a_flood() {
    let mut ledger = ledger();
    let start = Instant::now();
    let reading = ledger.add_response(page(0), start);
    read(&mut ledger, reading, MIB - CHUNK_BYTES, start);
    let behind_it = ledger.add_response(page(0), start);

    for connection in 1..100 {
        ledger.add_response(page(connection), start + 500 * MS);
    }
    assert_eq!(kept(&ledger)[..2], [reading, behind_it]);
}

#[test]
fn the_response_of_a_new_connection_outlasts_those_of_connections_that_were_cut() {
    let mut ledger = ledger();
    let start = Instant::now();
    let new = ledger.add_response(page(0), start);

    for connection in 1..100 {
        ledger.add_response(Entry { follows_cut: true, ..page(connection) }, start + 500 * MS);
    }
    assert_eq!(kept(&ledger)[0], new);
}

#[test]
fn a_reservation_waits_for_responses_that_are_being_read_or_built() {
    let mut ledger = ledger();
    let start = Instant::now();
    let later = start + PATIENCE_MAX;
    ledger.add_reservation(page(1), later - BUILD_TIME);
    for _ in 0..2 {
        let id = ledger.add_response(page(1), start);
        read(&mut ledger, id, 2 * CHUNK_BYTES, later - MS);
    }

    let no_room = NoRoom { scope: Scope::Connection(1), may_cut_at: later - MS + PATIENCE_MAX };
    assert_eq!(ledger.make_room(1, MIB, later, later), Err(no_room));
    assert_eq!(ledger.make_room(2, MIB, later, later), Ok(()));
    assert!(ledger.cut.is_empty());
}

#[test]
fn slow_readers_delay_a_reservation_only_for_a_while() {
    let mut ledger = ledger();
    let start = Instant::now();
    let later = start + NODE_WAIT_MAX;
    for connection in 0..12 {
        ledger.add_response(page(connection), later - MS);
    }

    assert_eq!(ledger.make_room(12, MIB, start, later - MS), Err(NoRoom { scope: Scope::Node, may_cut_at: later }));
    assert_eq!(ledger.make_room(12, MIB, start, later), Ok(()));
    assert!(ledger.cut.is_empty(), "the last quarter has room");

    for connection in 12..16 {
        ledger.add_response(page(connection), later);
    }
    assert_eq!(ledger.make_room(16, MIB, start, later), Ok(()));
    assert_eq!(ledger.cut.len(), 1);
}

#[test]
fn a_flood_shortens_the_wait_for_room_and_readers_restore_it() {
    let mut ledger = ledger();
    let mut now = Instant::now();
    for connection in 0..100 {
        while let Err(NoRoom { may_cut_at, .. }) = ledger.make_room(connection, MIB, now, now) {
            now = may_cut_at;
        }
        ledger.add_response(page(connection), now);
    }
    assert_eq!(ledger.node.patience, PATIENCE_MIN);

    for id in kept(&ledger) {
        read(&mut ledger, id, MIB, now);
    }
    assert_eq!(ledger.node.patience, PATIENCE_MAX);
}
