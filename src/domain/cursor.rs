//! Cursors: the text form of a position, which clients send back to resume.

use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::Position;

/// Identifies the history that positions belong to. It is the same on all nodes of a cluster, and only changes when the
/// cluster is recovered or restored, so that a cursor of another history never matches by accident.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Epoch([u8; Epoch::LEN]);

impl Epoch {
    /// The length in characters. With 32^8 values, two clusters practically never have the same epoch.
    pub(crate) const LEN: usize = 8;

    /// Crockford's base 32, in lower case: no letter looks like a digit.
    const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

    /// Takes the first 40 bits of `seed`, which should be random.
    pub(crate) fn from_seed(seed: [u8; 16]) -> Self {
        let mut bits = seed.iter().take(5).fold(0_u64, |bits, byte| bits << 8 | u64::from(*byte));
        Self(std::array::from_fn(|_| {
            let digit = usize::try_from(bits & 31).expect("five bits");
            bits >>= 5;
            Self::ALPHABET.get(digit).copied().expect("five bits index 32 digits")
        }))
    }

    fn parse(text: &str) -> Option<Self> {
        let bytes: [u8; Self::LEN] = text.as_bytes().try_into().ok()?;
        bytes.iter().all(|byte| Self::ALPHABET.contains(byte)).then_some(Self(bytes))
    }

    /// Returns the 40 bits that [`Self::from_seed`] took from the seed.
    pub(crate) fn bits(self) -> u64 {
        let digit = |letter: &u8| Self::ALPHABET.partition_point(|other| other < letter) as u64;
        self.0.iter().rev().fold(0, |bits, letter| bits << 5 | digit(letter))
    }

    /// The epoch as text: `[0-9a-z]`.
    pub(crate) fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("the alphabet is ASCII")
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// `<epoch>-<position>`: a point in the cluster's total order. As an SSE `id` it needs no escaping. It is short and only
/// has `[A-Za-z0-9._-]`, so cross-origin reconnects need no preflight (Fetch standard, CORS-safelisted request header).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Cursor {
    pub(crate) epoch: Epoch,
    /// The position after which a stream resumes. The client has received or skipped everything up to it.
    pub(crate) position: Position,
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("not a cursor: send an `id` exactly as it was received")]
pub(crate) struct CursorError;

impl Cursor {
    /// Represents an event id that isn't a cursor, such as an id from another server. Its epoch matches no cluster.
    pub(crate) const UNKNOWN: Self = Self { epoch: Epoch([b'0'; Epoch::LEN]), position: Position::ZERO };

    /// # Errors
    /// The text is not a cursor.
    pub(crate) fn parse(text: &str) -> Result<Self, CursorError> {
        let (epoch, position) = text.split_once('-').ok_or(CursorError)?;
        let epoch = Epoch::parse(epoch).ok_or(CursorError)?;

        // `u64::from_str` also accepts a sign and leading zeros. Then a position would have several text forms.
        if position.is_empty() || !position.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(CursorError);
        }
        if position.len() > 1 && position.starts_with('0') {
            return Err(CursorError);
        }

        let position = position.parse().map_err(|_| CursorError)?;
        Ok(Self { epoch, position: Position::new(position) })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.epoch, self.position)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_cursor_can_be_parsed_from_its_text(seed: [u8; 16], position: u64) {
            let cursor = Cursor { epoch: Epoch::from_seed(seed), position: Position::new(position) };
            prop_assert_eq!(Cursor::parse(&cursor.to_string()), Ok(cursor));
        }

        #[test]
        fn any_text_parses_as_a_cursor_or_fails_with_an_error(text: String) {
            if let Ok(cursor) = Cursor::parse(&text) {
                prop_assert_eq!(cursor.to_string(), text);
            }
        }
    }

    #[test]
    fn malformed_cursors_are_refused() {
        let good = Cursor { epoch: Epoch::from_seed([7; 16]), position: Position::new(7) }.to_string();
        let epoch = good.strip_suffix("-7").expect("position 7");
        for text in ["", "-", "7", epoch, &format!("{epoch}-"), &format!("{epoch}-+7"), &format!("{epoch}-07")] {
            assert_eq!(Cursor::parse(text), Err(CursorError), "{text:?}");
        }
        assert_eq!(Cursor::parse(&format!("{epoch}-18446744073709551616")), Err(CursorError));
    }
}
