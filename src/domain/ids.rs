//! Numeric ids as distinct types.

use serde::{Deserialize, Serialize};

macro_rules! number {
    ($(#[$doc:meta])* $vis:vis $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        $vis struct $name(u64);

        impl $name {
            $vis const fn new(value: u64) -> Self {
                Self(value)
            }

            $vis const fn get(self) -> u64 {
                self.0
            }

            $vis const fn next(self) -> Self {
                Self(self.0 + 1)
            }
        }

        impl From<u64> for $name {
            fn from(value: u64) -> Self {
                Self(value)
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

number! {
    /// A node of the cluster. Allocated by the cluster, with 1 for the first node, and never reused: a node that returned
    /// without its data, but with its old id, could form a second majority.
    pub NodeId
}
number! {
    /// The index of an entry in the Raft log. Not all entries are messages, so it is not a position.
    pub LogIndex
}
number! {
    /// The number of a message in the cluster's order: 1, 2, 3 …, without gaps, assigned when the message is applied. 0 is
    /// before the first message.
    pub(crate) Position
}
number! {
    /// The number of a message in its topic: from 1, without gaps.
    pub(crate) Seq
}

impl Position {
    /// Before the first message.
    pub(crate) const ZERO: Self = Self(0);
}

/// The number of a message among those of its writer, from 1. Unlike a [`Seq`], it doesn't count what others publish.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct WriterSeq(u64);

impl WriterSeq {
    pub(crate) const fn new(value: u64) -> Self {
        Self(value)
    }

    pub(crate) const fn plus(self, messages: usize) -> Self {
        Self(self.0.saturating_add(messages as u64))
    }
}
