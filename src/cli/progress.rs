//! Progress of long operations, shown on standard error if it is a terminal.

use std::io::{self, IsTerminal, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The time between updates. The first update waits as long, so that short operations show nothing.
pub(super) const INTERVAL: Duration = Duration::from_millis(500);

/// Moves to the start of the line, and clears it (ECMA-48).
const CLEAR_LINE: &str = "\r\x1b[K";

/// Shows the progress of an operation until it is dropped, and then clears the line.
#[derive(Debug)]
pub(super) struct Progress {
    what: Arc<Mutex<String>>,
    bytes: Arc<AtomicU64>,
    display: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Progress {
    pub(super) fn start(what: &str) -> Self {
        let what = Arc::new(Mutex::new(what.to_owned()));
        let bytes = Arc::new(AtomicU64::new(0));

        let display = io::stderr().is_terminal().then(|| {
            let (end, ended) = mpsc::channel();
            let what = Arc::clone(&what);
            let bytes = Arc::clone(&bytes);
            let begun = Instant::now();
            let show = move || {
                while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    let line = line(&what.lock(), begun.elapsed(), bytes.load(Ordering::Relaxed));
                    write(&format!("{CLEAR_LINE}{line}"));
                }
                write(CLEAR_LINE);
            };
            (end, thread::spawn(show))
        });
        Self { what, bytes, display }
    }

    pub(super) fn is_shown(&self) -> bool {
        self.display.is_some()
    }

    /// Sets the description that the progress line shows.
    pub(super) fn describe(&self, what: &str) {
        what.clone_into(&mut self.what.lock());
    }

    /// Wraps a writer to count its bytes.
    pub(super) fn counting<W: Write>(&self, out: W) -> Counting<W> {
        Counting { out, bytes: Arc::clone(&self.bytes) }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some((end, display)) = self.display.take() {
            drop(end);
            // Waits until the line is cleared.
            let _ = display.join();
        }
    }
}

#[derive(Debug)]
pub(super) struct Counting<W> {
    out: W,
    bytes: Arc<AtomicU64>,
}

impl<W: Write> Write for Counting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.out.write(bytes)?;
        self.bytes.fetch_add(count.try_into().unwrap_or(u64::MAX), Ordering::Relaxed);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

fn line(what: &str, elapsed: Duration, bytes: u64) -> String {
    let seconds = elapsed.as_secs();
    match bytes {
        0 => format!("{what}, {seconds} s"),
        1..1_048_576 => format!("{what}, {seconds} s, {} KiB", bytes / 1024),
        _ => format!("{what}, {seconds} s, {} MiB", bytes / 1_048_576),
    }
}

fn write(text: &str) {
    // Failing to show progress is no reason to fail.
    let _ = io::stderr().write_all(text.as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_line_shows_the_elapsed_time_and_the_size() {
        let line = |bytes| line("saving", Duration::from_millis(61_900), bytes);
        assert_eq!(line(0), "saving, 61 s");
        assert_eq!(line(1_536), "saving, 61 s, 1 KiB");
        assert_eq!(line(3_000_000_000), "saving, 61 s, 2861 MiB");
    }

    #[test]
    fn written_bytes_are_counted() {
        let progress = Progress::start("saving");
        let mut out = Vec::new();
        progress.counting(&mut out).write_all(b"abc").expect("written");
        assert_eq!((out.as_slice(), progress.bytes.load(Ordering::Relaxed)), (&b"abc"[..], 3));
    }
}
