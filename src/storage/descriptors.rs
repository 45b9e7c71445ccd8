//! Opening a file that the node can't do without, when the process has run out of descriptors.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use tracing::error;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The threads that wait. Descriptors belong to the process, and so does this.
static WAITING: AtomicUsize = AtomicUsize::new(0);

/// Calls `open` until it fails for another reason than a lack of descriptors, or succeeds. To callers it looks like a slow disk.
pub(super) fn when_available<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut opened = open();
    if let Some(error) = opened.as_ref().err().filter(|error| is_lack(error)) {
        error!(error = error as &dyn std::error::Error, "waiting for a file descriptor (LimitNOFILE, ulimit -n)");
        WAITING.fetch_add(1, Ordering::Relaxed);
        while opened.as_ref().is_err_and(is_lack) {
            thread::park_timeout(RETRY_INTERVAL);
            opened = open();
        }
        WAITING.fetch_sub(1, Ordering::Relaxed);
    }
    opened
}

/// Whether the log or the store waits for a descriptor.
pub(crate) fn lacks_descriptors() -> bool {
    WAITING.load(Ordering::Relaxed) > 0
}

pub(super) fn is_lack(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}
