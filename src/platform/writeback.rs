//! Large files go to the disk in steps.
//!
//! Left to itself, the kernel collects gigabytes and then writes them at once. Each sync of the log on that disk, and so each
//! publish, waits behind them.

use std::fs::File;
use std::io::{self, Write};

/// A disk that takes 200 MB a second writes this in about 40 ms.
const STEP_BYTES: usize = 8 * 1024 * 1024;

/// Counts what a file has got since its last sync.
#[derive(Debug, Default)]
pub(crate) struct Unsynced(usize);

impl Unsynced {
    /// Adds a write, and returns whether that completes a step.
    pub(crate) fn is_due_with(&mut self, bytes: usize) -> bool {
        self.0 += bytes;
        let is_due = self.0 >= STEP_BYTES;
        self.0 %= STEP_BYTES;
        is_due
    }
}

/// Syncs a file after each step, but not at its end.
#[derive(Debug)]
pub(crate) struct SyncingWriter<'a>(&'a File, Unsynced);

impl<'a> SyncingWriter<'a> {
    pub(crate) fn new(file: &'a File) -> Self {
        Self(file, Unsynced::default())
    }
}

impl Write for SyncingWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.1.is_due_with(bytes.len()) {
            self.0.sync_data()?;
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_is_due_once_for_each_step() {
        let mut unsynced = Unsynced::default();
        let due = [STEP_BYTES - 1, 1, 1, 3 * STEP_BYTES, 1].map(|bytes| unsynced.is_due_with(bytes));
        assert_eq!(due, [false, true, false, true, false]);
    }
}
