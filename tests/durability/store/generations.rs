//! Numbered generations of rows. Each is one commit. Its number determines the content of the store, so that a store can be
//! checked after a crash.
//!
//! Each generation rewrites the row with its number and some of a fixed set of rows of all sizes, adds new rows, and deletes
//! the oldest ones, so that sled keeps reusing parts of its file, and segments come and go.

use repl::testing::{Change, Store};

use super::files::{self, Rows};

/// Rows that are sometimes rewritten.
const REWRITTEN_ROWS: u64 = 120;

/// Generations whose new rows are kept.
const WINDOW: u64 = 10;

const LARGE_ROWS: u64 = 160;

const NUMBER_KEY: &[u8] = b"generation";

/// Returns the changes of a generation.
pub(crate) type Changes = fn(u64) -> Vec<Change>;

/// The expected content of a store.
#[derive(Debug, Default)]
pub(crate) struct Model {
    pub(crate) generation: u64,
    pub(crate) rows: Rows,
}

impl Model {
    /// Advances to a later generation.
    pub(crate) fn advance(&mut self, to: u64, changes: Changes) {
        (self.generation + 1..=to).for_each(|generation| files::commit(&mut self.rows, changes(generation)));
        self.generation = to;
    }
}

/// Commits the next generations up to this one.
pub(crate) fn commit_up_to(store: &Store, last: u64, changes: Changes) {
    for generation in number(store) + 1..=last {
        store.commit(changes(generation)).expect("commits");
    }
}

/// The generation of the store, if all rows belong to it.
///
/// # Errors
/// The rows belong to several generations.
pub(crate) fn verify(store: &Store, changes: Changes) -> Result<u64, String> {
    let found = number(store);
    let is_consistent = files::rows(store) == rows(found, changes);
    is_consistent.then_some(found).ok_or_else(|| format!("not all rows belong to generation {found}"))
}

/// The generation of the store, according to its own row.
pub(crate) fn number(store: &Store) -> u64 {
    let row = store.get(NUMBER_KEY).expect("reads");
    row.map_or(0, |row| u64::from_be_bytes(row.try_into().expect("eight bytes")))
}

/// The changes of a generation.
pub(crate) fn changes(generation: u64) -> Vec<Change> {
    let put = |key: String, seed: u64| Change::Put { key: key.into_bytes(), value: value(seed) };
    let mut changes = vec![put_number(generation)];
    for row in (0..REWRITTEN_ROWS).filter(|row| mix(generation ^ row << 32).is_multiple_of(4)) {
        changes.push(put(format!("slot/{row}"), generation ^ row << 32));
    }
    for row in 0..new_row_count(generation) {
        changes.push(put(format!("window/{generation:020}/{row}"), generation << 20 | row));
    }
    // Rows of members, which come, change and go.
    changes.extend((0..40).filter_map(|row| {
        let (key, seed) = (files::numbered_key(8, row), mix(generation ^ row << 40));
        match seed % 4 {
            0 => Some(Change::Delete { key }),
            1 => Some(Change::Put { key, value: bytes(seed, seed % 200) }),
            _ => None,
        }
    }));
    // Rows of messages, in three topics.
    let packed = |position: u64| [&[3][..], &(generation % 3).to_be_bytes(), &position.to_be_bytes()].concat();
    changes.extend((0..4).map(|row| Change::Put { key: packed(4 * generation + row), value: value(generation + row) }));
    if let Some(oldest) = generation.checked_sub(WINDOW) {
        changes.push(Change::DeleteRange { keys: packed(0)..=packed(4 * oldest), keep_last: true });
        let keys = format!("window/{oldest:020}/").into_bytes()..=format!("window/{oldest:020}/9").into_bytes();
        changes.push(Change::DeleteRange { keys, keep_last: false });
    }
    changes
}

/// Changes that make sled move a lot of data, in cycles of four: half of the large rows are written, all are written, most
/// shrink, all are deleted.
pub(crate) fn large_changes(generation: u64) -> Vec<Change> {
    let mut changes = vec![put_number(generation)];
    changes.extend((0..LARGE_ROWS).filter_map(|row| {
        let seed = mix(generation ^ row << 32);
        let key = format!("large/{row}").into_bytes();
        match generation % 4 {
            1 if seed.is_multiple_of(2) => None,
            1 | 2 => Some(Change::Put { key, value: bytes(seed, 8_000 + seed % 30_000) }),
            3 if seed.is_multiple_of(10) => None,
            3 => Some(Change::Put { key, value: bytes(seed, seed % 200) }),
            _ => Some(Change::Delete { key }),
        }
    }));
    changes
}

/// Mostly small changes, sometimes those of [`large_changes`].
pub(crate) fn varied_changes(generation: u64) -> Vec<Change> {
    let bits = mix(generation);
    let mut changes = if bits.is_multiple_of(3) { large_changes(bits / 3) } else { changes(generation) };
    changes.push(put_number(generation));
    changes
}

/// The rows after a generation.
pub(crate) fn rows(generation: u64, changes: Changes) -> Rows {
    let mut model = Model::default();
    model.advance(generation, changes);
    model.rows
}

fn put_number(generation: u64) -> Change {
    Change::Put { key: NUMBER_KEY.to_vec(), value: generation.to_be_bytes().to_vec() }
}

/// The number of new rows. Usually few, sometimes enough for several of sled's segments.
fn new_row_count(generation: u64) -> u64 {
    match mix(generation) % 8 {
        0 => 300,
        other => other * 6,
    }
}

fn value(seed: u64) -> Vec<u8> {
    let bits = mix(seed);
    let len = match bits % 20 {
        0 => bits % 20_000,
        1..4 => bits % 4_000,
        _ => bits % 300,
    };
    bytes(bits, len)
}

/// Bytes that look random.
fn bytes(bits: u64, len: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    for word in 0..len.div_ceil(8) {
        bytes.extend_from_slice(&(bits ^ mix(word)).to_le_bytes());
    }
    bytes.truncate(usize::try_from(len).expect("fits in usize"));
    bytes
}

/// A number that looks random: splitmix64.
fn mix(number: u64) -> u64 {
    let mut bits = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}
