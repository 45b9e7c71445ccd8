//! Parts of an event that is too large for one message. Writers split it, and raw streams join it.

use std::fmt;

/// Identifies a message as part `number` of an event with `count` parts. Numbers start at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) number: usize,
    count: usize,
}

impl Part {
    /// The message header that marks a part, with a value such as `2/3`.
    pub(crate) const HEADER: &str = "repl.part";

    /// The maximum length of a part's text. It fits the default `--message-bytes-max` even if JSON escapes every byte
    /// as six bytes.
    const BYTES_MAX: usize = 10_000;

    /// The space reserved for the idempotency key, the type and the headers of a part.
    const OVERHEAD_BYTES: usize = 512;

    /// Returns the maximum length of a part's text under this message size limit, or `None` if the limit is too low to
    /// split events.
    pub(crate) fn bytes_within(message_bytes_max: usize) -> Option<usize> {
        let room = message_bytes_max.checked_sub(Self::OVERHEAD_BYTES)?;
        if room < Self::OVERHEAD_BYTES {
            return None;
        }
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

    /// Splits `text` into parts of at most `bytes_max`. The client libraries split in the same way, so that all writers
    /// of an event store the same messages.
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
