//! What travels in the log and back: entries, commands, their outcomes, and the encodings of all formats.

pub(super) mod codec;
pub(super) mod command;
pub(super) mod entry;
pub(super) mod format;
pub(super) mod outcome;
