//! A queue that holds each chunk of bytes back until it is due.

use std::io::{self, Write};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Instant;

/// The sender blocks while this many chunks wait.
const CHUNKS_MAX: usize = 1_024;

pub(super) struct Chunk {
    pub(super) due: Instant,
    pub(super) bytes: Vec<u8>,
}

pub(super) struct DelayLine(Receiver<Chunk>);

impl DelayLine {
    pub(super) fn new() -> (SyncSender<Chunk>, Self) {
        let (sender, receiver) = mpsc::sync_channel(CHUNKS_MAX);
        (sender, Self(receiver))
    }

    /// Writes the chunks in order, until the sender is dropped. This blocks a thread, because tokio's timers are only
    /// accurate to 1 ms.
    pub(super) fn drain_into(self, mut output: impl Write) -> io::Result<()> {
        for Chunk { due, bytes } in self.0 {
            #[expect(clippy::disallowed_methods, reason = "sleeps until a deadline, not for a condition")]
            thread::sleep(due.saturating_duration_since(Instant::now()));
            output.write_all(&bytes)?;
        }
        Ok(())
    }
}
