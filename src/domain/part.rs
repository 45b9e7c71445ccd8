//! Parts of an event that is too large for one message. Writers split it, and raw streams join it.

use std::fmt;

/// Which part of its event a message is, and of how many. Both count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) number: usize,
    count: usize,
}

impl Part {
    /// Its value is a part as text, such as `2/3`.
    pub(crate) const HEADER: &str = "repl.part";

    /// Fits the default `--message-bytes-max` even if JSON takes six bytes for each.
    const BYTES_MAX: usize = 10_000;

    /// Enough for the key, the type and the headers of a part.
    const OVERHEAD_BYTES: usize = 512;

    /// How much text a part has, for a node with this limit for messages. `None` if that is too low for parts.
    pub(crate) fn bytes_within(message_bytes_max: usize) -> Option<usize> {
        let room = message_bytes_max.checked_sub(Self::OVERHEAD_BYTES).filter(|room| *room >= Self::OVERHEAD_BYTES)?;
        Some(Self::BYTES_MAX.min(room / 6))
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (number, count) = text.split_once('/')?;
        let part = Self { number: number.parse().ok()?, count: count.parse().ok()? };
        (1..=part.count).contains(&part.number).then_some(part)
    }

    pub(crate) fn is_last(self) -> bool {
        self.number == self.count
    }

    /// As the clients do it, so that writers of the same event store the same messages.
    pub(crate) fn split(mut text: &str, bytes_max: usize) -> impl Iterator<Item = (Self, &str)> {
        let mut texts = Vec::new();
        while !text.is_empty() {
            let (first, rest) = text.split_at(text.floor_char_boundary(bytes_max));
            texts.push(first);
            text = rest;
        }
        let count = texts.len();
        (1..).map(move |number| Self { number, count }).zip(texts)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}
