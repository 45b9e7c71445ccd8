//! The keys of the rows that are in segments.

use std::cmp::Ordering;
use std::ops::Deref;

use crate::state::rows::{self, METADATA_KEY_BYTES, PackedKey};

/// The key of a packed row, or the key of a metadata row padded with zeros. The padding doesn't change the sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key(pub(super) PackedKey);

impl Key {
    /// Parses the key of a packed row or a metadata row. Returns `None` for any other key, whose row belongs in sled.
    pub(super) fn parse(key: &[u8]) -> Option<Self> {
        Self::parse_prefix(key).and_then(|(key, rest)| rest.is_empty().then_some(key))
    }

    /// Parses the key at the start of `bytes`, and also returns the remaining bytes.
    pub(super) fn parse_prefix(bytes: &[u8]) -> Option<(Self, &[u8])> {
        if let Some((metadata, rest)) = bytes.split_first_chunk::<METADATA_KEY_BYTES>()
            && rows::is_metadata(metadata[0])
        {
            let mut padded = PackedKey::default();
            *padded.first_chunk_mut()? = *metadata;
            return Some((Self(padded), rest));
        }

        let (packed, rest) = bytes.split_at_checked(size_of::<PackedKey>())?;
        Some((Self(rows::packed_key(packed)?), rest))
    }

    pub(super) fn is_metadata(&self) -> bool {
        rows::is_metadata(self.0[0])
    }

    pub(super) fn packed(&self) -> Option<&PackedKey> {
        (!self.is_metadata()).then_some(&self.0)
    }

    /// The key as integers that sort like its bytes, and can be compared without calling `memcmp`.
    fn sort_key(&self) -> (u8, u128) {
        let [kind, numbers @ ..] = self.0;
        (kind, u128::from_be_bytes(numbers))
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        if self.is_metadata() { self.0.split_at(METADATA_KEY_BYTES).0 } else { &self.0 }
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
