//! Tracks how much of `repl sub`'s output its reader has taken, so that a saved cursor skips nothing in a pipe.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use rustix::fs::{FileType, fstat};
use rustix::io::ioctl_fionread;
use tokio::time::sleep;

/// The kernel has no event for an empty pipe.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The cursors of what was printed, until the reader has taken it.
#[derive(Debug, Default)]
pub(super) struct Printed {
    bytes: u64,
    /// Each cursor with the number of bytes that were printed up to it, oldest first.
    cursors: VecDeque<(u64, String)>,
}

impl Printed {
    /// Records that this many more bytes were printed, which reach up to `cursor`.
    pub(super) fn record(&mut self, bytes: usize, cursor: Option<String>) {
        self.bytes += bytes as u64;
        let Some(cursor) = cursor else { return };
        self.cursors.pop_back_if(|(printed, _)| *printed == self.bytes);
        self.cursors.push_back((self.bytes, cursor));
    }

    pub(super) fn has_cursor(&self) -> bool {
        !self.cursors.is_empty()
    }

    /// Removes the cursors up to which the reader has taken everything, and returns the last of them.
    pub(super) fn pop_taken(&mut self) -> Option<String> {
        let taken = self.bytes.checked_sub(unread_bytes())?;
        let count = self.cursors.partition_point(|(printed, _)| *printed <= taken);
        self.cursors.drain(..count).next_back().map(|(_, cursor)| cursor)
    }
}

/// Waits until the reader has taken all output.
pub(super) async fn wait_until_taken() {
    while unread_bytes() > 0 {
        sleep(POLL_INTERVAL).await;
    }
}

/// The bytes that wait in standard output, if that is a pipe.
fn unread_bytes() -> u64 {
    let is_pipe = fstat(io::stdout()).is_ok_and(|status| FileType::from_raw_mode(status.st_mode) == FileType::Fifo);
    if is_pipe { ioctl_fionread(io::stdout()).unwrap_or(0) } else { 0 }
}
