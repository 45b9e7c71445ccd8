//! What the programs of a cluster can read.
//!
//! A format adds commands and rows to the one before it, and changes none. An entry has the lowest format that its commands
//! need, so a cluster writes nothing that an older program can't read until somebody uses what that program lacks. Nodes
//! propose such a command only when all of them can read it. It raises the format of the state for good: older programs can't
//! take part any more, and refuse the log and the checkpoints that follow.

use super::codec::CodecError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Format(u8);

impl Format {
    /// The format of a new cluster.
    pub const FIRST: Self = Self(6);

    /// Adds policies, the expiry of topics, and their last messages.
    pub const POLICIES: Self = Self(7);

    /// Adds the topic of the Mercure hub.
    pub const HUB: Self = Self(8);

    /// The newest one that this program can read.
    pub const NEWEST: Self = Self::HUB;

    /// `None` if this program can't read it.
    #[must_use]
    pub fn new(version: u8) -> Option<Self> {
        (Self::FIRST.0..=Self::NEWEST.0).contains(&version).then_some(Self(version))
    }

    #[must_use]
    pub const fn get(self) -> u8 {
        self.0
    }

    /// Reads a format, and returns the bytes after it.
    pub(super) fn take(bytes: &[u8]) -> Result<(Self, &[u8]), CodecError> {
        let (&found, rest) = bytes.split_first().ok_or(CodecError::Empty)?;
        let format = Self::new(found).ok_or(CodecError::Version { found, expected: Self::NEWEST.0 })?;
        Ok((format, rest))
    }
}
