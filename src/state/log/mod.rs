//! Log entries, their commands, the outcomes of commands, and their encodings in all formats.

pub(crate) mod codec;
mod command;
pub(super) mod encoding;
mod entry;
#[cfg(test)]
mod entry_tests;
mod format;
mod outcome;
#[cfg(test)]
mod tests;

pub(crate) use self::command::Command;
pub(crate) use self::command::EncodedCommand;
pub(crate) use self::encoding::serialize_outcomes;
pub(crate) use self::entry::Entry;
pub(crate) use self::entry::{DedupWindow, Quotas};
pub(crate) use self::format::FormatVersion;
pub(crate) use self::outcome::{Event, Published};
pub(crate) use self::outcome::{Outcome, Refusal, Reply};
