//! Format versions of log entries and checkpoints, for clusters with mixed releases.
//!
//! Each version only adds commands and kinds of stored records. An entry has the lowest version that its commands need,
//! so an older release can read everything until a newer feature is used. Nodes propose such a command only when all of
//! them can read it. It permanently raises the version of the state: older releases can no longer take part, and refuse
//! the log and the checkpoints that follow.

use super::codec::CodecError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FormatVersion(u8);

impl FormatVersion {
    /// The version of a new cluster.
    pub const FIRST: Self = Self(6);

    /// Adds policies, topic expiry, and final messages that close a topic.
    pub const POLICIES: Self = Self(7);

    /// Adds the topic of the Mercure hub.
    pub const HUB: Self = Self(8);

    /// Adds publishes to many topics, the outbox, the webhook, lifting, the limit for all keys, how topics end, presence logs,
    /// summaries of deleted topics, and the hub's topic for subscriptions.
    pub(crate) const ADDED: Self = Self(9);

    /// The newest one that this program can read.
    pub const NEWEST: Self = Self::ADDED;

    /// `None` if this program can't read it.
    #[must_use]
    pub fn new(version: u8) -> Option<Self> {
        (Self::FIRST.0..=Self::NEWEST.0).contains(&version).then_some(Self(version))
    }

    #[must_use]
    pub const fn get(self) -> u8 {
        self.0
    }

    /// Reads the version byte, and returns the bytes after it.
    pub(in crate::state) fn take(bytes: &[u8]) -> Result<(Self, &[u8]), CodecError> {
        let (&found, rest) = bytes.split_first().ok_or(CodecError::Empty)?;
        let format = Self::new(found).ok_or(CodecError::Version { found, expected: Self::NEWEST.0 })?;
        Ok((format, rest))
    }
}
