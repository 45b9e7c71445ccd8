//! Retries opening an essential file while the process has run out of file descriptors.

use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use rustix::io::Errno;
use tracing::error;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The number of threads that are waiting for a descriptor. It is global because the descriptor limit applies to the
/// whole process.
static WAITING_THREADS: AtomicUsize = AtomicUsize::new(0);

/// Calls `open` until it succeeds, or fails for a reason other than a lack of descriptors. To callers, the wait looks
/// like a slow disk.
pub(super) fn retry_while_exhausted<T>(mut open: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut opened = open();
    if let Err(error) = &opened
        && is_exhausted(error)
    {
        error!(error = error as &dyn std::error::Error, "waiting for a file descriptor (LimitNOFILE, ulimit -n)");
        WAITING_THREADS.fetch_add(1, Ordering::Relaxed);
        while opened.as_ref().is_err_and(is_exhausted) {
            thread::park_timeout(RETRY_INTERVAL);
            opened = open();
        }
        WAITING_THREADS.fetch_sub(1, Ordering::Relaxed);
    }
    opened
}

/// Whether a storage operation is blocked because the process has run out of file descriptors.
pub(crate) fn lacks_descriptors() -> bool {
    WAITING_THREADS.load(Ordering::Relaxed) > 0
}

pub(super) fn is_exhausted(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}
