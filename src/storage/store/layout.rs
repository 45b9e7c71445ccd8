//! The layout of rows (key-value pairs) in sled, and the checksum of all of them.
//!
//! ```text
//! HEADER key          → crc32c u32 · value length u32 · the first 4 KiB of the value
//! FRAGMENT key n u32  → the following 4 KiB, for n = 1, 2, …
//! SEGMENT number u64  → the segment's record in the manifest
//! ```
//!
//! Headers are sorted by key, so a range takes one seek in either direction. Two keys never share a fragment, since its
//! number has a fixed width. The checksum covers the key and the whole value, so that a mix of fragments from different
//! versions is detected.

use std::ops::Range;

use super::error::StoreError;

/// The size of the fragments into which values are split. sled writes each tree node as a whole, and puts nodes above
/// 128 KiB in separate files that it never syncs. A leaf may temporarily have up to 20 rows (it is split above 16, and
/// merged below 4). Values of 7,000 bytes were seen in such files, but never values of 6,000 bytes.
const FRAGMENT_BYTES: usize = 4096;

/// The maximum length of a key. It keeps sled's index nodes, which have up to 256 keys, below the 128 KiB at which sled
/// moves a node to a file that it never syncs.
pub const KEY_BYTES_MAX: usize = 400;

/// The maximum length of a value, which bounds the memory for a single row.
pub const VALUE_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The key prefix of the database's internal entries, such as its version and its checksum.
const INTERNAL_KEY_PREFIX: u8 = 0;
const HEADER_KEY_PREFIX: u8 = 1;
const FRAGMENT_KEY_PREFIX: u8 = 2;
const SEGMENT_KEY_PREFIX: u8 = 3;

/// The checksum and length of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RowHeader {
    crc: u32,
    value_len: u32,
}

impl RowHeader {
    const BYTES: usize = 8;

    /// The header for a new row.
    ///
    /// # Errors
    /// [`StoreError::TooLarge`].
    pub(super) fn new(key: &[u8], value: &[u8]) -> Result<Self, StoreError> {
        check_row_size(key, value).map(|value_len| Self { crc: crc(key, value), value_len })
    }

    /// Decodes a stored header, and the first fragment of the value.
    pub(super) fn decode(stored: &[u8]) -> Option<(Self, &[u8])> {
        let (crc, rest) = stored.split_first_chunk::<4>()?;
        let (value_len, first) = rest.split_first_chunk::<4>()?;
        let header = Self { crc: u32::from_le_bytes(*crc), value_len: u32::from_le_bytes(*value_len) };
        Some((header, first))
    }

    /// Splits a row into sled entries: one with the header and the value's first 4 KiB, and one for each further 4 KiB.
    pub(super) fn encode<'a>(self, key: &'a [u8], value: &'a [u8]) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + 'a {
        let (first, rest) = value.split_at(value.len().min(FRAGMENT_BYTES));
        let mut stored = Vec::with_capacity(Self::BYTES + first.len());
        stored.extend_from_slice(&self.crc.to_le_bytes());
        stored.extend_from_slice(&self.value_len.to_le_bytes());
        stored.extend_from_slice(first);

        let fragments = rest
            .chunks(FRAGMENT_BYTES)
            .zip(1..)
            .map(|(fragment, number)| (fragment_key(key, number), fragment.to_vec()));
        std::iter::once((header_key(key), stored)).chain(fragments)
    }

    /// The numbers of the additional sled entries that hold the value beyond its first 4 KiB.
    pub(super) fn fragment_numbers(self) -> Range<u32> {
        let fragment_bytes = u32::try_from(FRAGMENT_BYTES).expect("4 KiB");
        1..self.value_len.div_ceil(fragment_bytes).max(1)
    }

    /// Whether key and value match the checksum.
    pub(super) fn matches_row(self, key: &[u8], value: &[u8]) -> bool {
        u32::try_from(value.len()) == Ok(self.value_len) && crc(key, value) == self.crc
    }
}

/// The number of all rows, and the sum of their checksums, updated with each commit. Since sled's recovery skips what
/// it can't read, this is what detects missing rows, and rows with an older value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StoreChecksum {
    pub(super) rows: u64,
    sum: u64,
}

impl StoreChecksum {
    pub(super) fn add(&mut self, key: &[u8], header: RowHeader) {
        self.rows = self.rows.wrapping_add(1);
        self.sum = self.sum.wrapping_add(Self::fingerprint(key, header));
    }

    pub(super) fn remove(&mut self, key: &[u8], header: RowHeader) {
        self.rows = self.rows.wrapping_sub(1);
        self.sum = self.sum.wrapping_sub(Self::fingerprint(key, header));
    }

    pub(super) fn encode(self) -> [u8; 16] {
        (u128::from(self.rows) << 64 | u128::from(self.sum)).to_le_bytes()
    }

    pub(super) fn decode(stored: [u8; 16]) -> Self {
        let both = u128::from_le_bytes(stored);
        let half = |bits: u128| u64::try_from(bits & u128::from(u64::MAX)).expect("64 bits");
        Self { rows: half(both >> 64), sum: half(both) }
    }

    /// A row's contribution to the sum. The upper half is the key's checksum, which reveals a missing row. The lower
    /// half is the checksum of key and value, which reveals an outdated value.
    fn fingerprint(key: &[u8], header: RowHeader) -> u64 {
        u64::from(crc32c::crc32c(key)) << 32 | u64::from(header.crc)
    }
}

/// sled's key for one of the database's internal entries.
pub(super) fn internal_key(name: &str) -> Vec<u8> {
    prefixed(INTERNAL_KEY_PREFIX, name.as_bytes())
}

/// sled's key for the header of a row. Sorted like the rows' keys.
pub(super) fn header_key(key: &[u8]) -> Vec<u8> {
    prefixed(HEADER_KEY_PREFIX, key)
}

/// Extracts a row's key from sled's key for its header. This is the inverse of [`header_key`].
pub(super) fn row_key(stored: &[u8]) -> &[u8] {
    stored.get(1..).unwrap_or_default()
}

/// The range of all keys of rows.
pub(super) fn all_keys() -> Range<Vec<u8>> {
    Vec::new()..vec![u8::MAX; KEY_BYTES_MAX + 1]
}

/// The smallest key that is greater than `key`.
pub(super) fn key_after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// sled's key for a record of the manifest.
pub(super) fn segment_key(number: u64) -> Vec<u8> {
    prefixed(SEGMENT_KEY_PREFIX, &number.to_be_bytes())
}

/// sled's key for one of the 4 KiB fragments into which a long value is split.
pub(super) fn fragment_key(key: &[u8], number: u32) -> Vec<u8> {
    let mut stored = prefixed(FRAGMENT_KEY_PREFIX, key);
    stored.extend_from_slice(&number.to_be_bytes());
    stored
}

fn prefixed(prefix: u8, key: &[u8]) -> Vec<u8> {
    let mut stored = Vec::with_capacity(1 + key.len());
    stored.push(prefix);
    stored.extend_from_slice(key);
    stored
}

/// Checks that the key and the value are within their size limits, and returns the value's length.
pub(super) fn check_row_size(key: &[u8], value: &[u8]) -> Result<u32, StoreError> {
    check_length("key", key, KEY_BYTES_MAX)?;
    check_length("value", value, VALUE_BYTES_MAX)
}

fn check_length(what: &'static str, bytes: &[u8], max: usize) -> Result<u32, StoreError> {
    let too_large = StoreError::TooLarge { what, len_bytes: bytes.len() };
    if bytes.len() > max {
        return Err(too_large);
    }
    u32::try_from(bytes.len()).map_err(|_| too_large)
}

fn crc(key: &[u8], value: &[u8]) -> u32 {
    // The key's length is included, so that moving a byte from the key to the value changes the checksum.
    let len = u64::try_from(key.len()).expect("a length fits 64 bits").to_le_bytes();
    crc32c::crc32c_append(crc32c::crc32c_append(crc32c::crc32c(&len), key), value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_values_are_split_into_fragments_of_bounded_size() {
        let fragments =
            |len: usize| RowHeader::new(b"key", &vec![7; len]).map(|header| header.fragment_numbers().count()).ok();
        let cases = [
            (0, 0),
            (1, 0),
            (FRAGMENT_BYTES, 0),
            (FRAGMENT_BYTES + 1, 1),
            (3 * FRAGMENT_BYTES, 2),
            (3 * FRAGMENT_BYTES + 1, 3),
        ];
        for (len, expected) in cases {
            assert_eq!(fragments(len), Some(expected), "{len} bytes");
            let value = vec![7; len];
            let header = RowHeader::new(b"key", &value).expect("fits");
            let rows: Vec<_> = header.encode(b"key", &value).collect();
            assert_eq!(rows.len(), 1 + expected, "{len} bytes");
            assert!(rows.iter().all(|(_, stored)| stored.len() <= RowHeader::BYTES + FRAGMENT_BYTES));
        }
    }

    #[test]
    fn moving_a_byte_between_key_and_value_is_detected() {
        let header = RowHeader::new(b"ab", b"c").expect("fits");
        assert!(header.matches_row(b"ab", b"c"));
        assert!(!header.matches_row(b"a", b"bc"));
        assert!(!header.matches_row(b"ab", b"d"));
    }

    #[test]
    fn the_checksum_of_all_rows_detects_missing_rows_and_old_values() {
        let row = |value: &[u8]| RowHeader::new(b"key", value).expect("fits");
        let mut checksum = StoreChecksum::default();
        checksum.add(b"key", row(b"old"));
        let before = checksum;
        checksum.remove(b"key", row(b"old"));
        assert_eq!(checksum, StoreChecksum::default());
        checksum.add(b"key", row(b"new"));
        assert_ne!(checksum, before);
        assert_eq!(StoreChecksum::decode(checksum.encode()), checksum);
    }
}
