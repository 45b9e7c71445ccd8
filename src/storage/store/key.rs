//! The keys of the rows that are in segments.

use std::cmp::Ordering;
use std::ops::Deref;

use crate::state::rows::{self, METADATA_KEY_BYTES, PackedKey};

/// The key of a packed row, or that of a numbered one followed by zeros. Sorted like the key itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Key(pub(super) PackedKey);

impl Key {
    /// `None` for the key of a row that belongs in sled.
    pub(super) fn of(key: &[u8]) -> Option<Self> {
        Self::take(key).and_then(|(key, rest)| rest.is_empty().then_some(key))
    }

    /// The key with which these bytes begin, and the rest of them.
    pub(super) fn take(bytes: &[u8]) -> Option<(Self, &[u8])> {
        if let Some((numbered, rest)) = bytes.split_first_chunk::<METADATA_KEY_BYTES>()
            && rows::is_metadata(numbered[0])
        {
            let mut padded = PackedKey::default();
            *padded.first_chunk_mut()? = *numbered;
            return Some((Self(padded), rest));
        }
        let (packed, rest) = bytes.split_at_checked(size_of::<PackedKey>())?;
        Some((Self(rows::packed_key(packed)?), rest))
    }

    pub(super) fn is_numbered(&self) -> bool {
        rows::is_metadata(self.0[0])
    }

    pub(super) fn packed(&self) -> Option<&PackedKey> {
        (!self.is_numbered()).then_some(&self.0)
    }

    /// Numbers that compare as the bytes do, without a call of `memcmp`.
    fn order(&self) -> (u8, u128) {
        let [kind, numbers @ ..] = self.0;
        (kind, u128::from_be_bytes(numbers))
    }
}

impl Deref for Key {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        if self.is_numbered() { self.0.split_at(METADATA_KEY_BYTES).0 } else { &self.0 }
    }
}

impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.order().cmp(&other.order())
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
