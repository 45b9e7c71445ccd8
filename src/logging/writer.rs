//! A non-blocking log writer.
//!
//! A dedicated thread writes the lines. It may find a full disk, a pipe whose reader has exited, or one whose reader
//! has stalled. Then lines are lost and counted, and the program goes on.

use std::io::{self, Write};
use std::mem;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::counter::Counter;
use tracing::warn;
use tracing_subscriber::fmt::MakeWriter;

/// Buffer size: a few thousand lines, enough for a burst.
const PENDING_BYTES_MAX: usize = 1024 * 1024;

/// Timeout of the flush at exit: the reader may have stalled.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Queues log lines for the writer thread, without ever blocking or failing. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct LogWriter {
    shared: Arc<Shared>,
    lost: Counter,
}

#[derive(Debug, Default)]
struct Shared {
    pending: Mutex<Pending>,
    /// Notified when there are new lines, and when all are written.
    changed: Condvar,
}

#[derive(Debug, Default)]
struct Pending {
    lines: Vec<u8>,
    /// Whether the thread is still writing lines that it has taken.
    is_writing: bool,
}

impl LogWriter {
    /// Starts the thread. `lost` counts the lines that are lost.
    pub(super) fn start(out: impl Write + Send + 'static, lost: Counter) -> Self {
        let writer = Self { shared: Arc::default(), lost };
        let background = writer.clone();
        thread::spawn(move || background.run(out));
        writer
    }

    /// Writes lines as they come, for ever.
    fn run(&self, mut out: impl Write) {
        let mut reported_lost = 0;
        let mut is_torn = false;
        loop {
            for line in self.take().split_inclusive(|byte| *byte == b'\n') {
                // A failed write may have left a partial line, so start a new one.
                let separated = if is_torn { out.write_all(b"\n") } else { Ok(()) };
                is_torn = separated.and_then(|()| out.write_all(line)).is_err();
                if is_torn {
                    self.lost.inc();
                    continue;
                }

                let lost = self.lost.get();
                if lost > reported_lost {
                    let lines = lost - reported_lost;
                    reported_lost = lost;
                    warn!(lines, "dropped log lines that could not be written");
                }
            }
        }
    }

    /// Blocks until lines are pending, and takes all of them.
    fn take(&self) -> Vec<u8> {
        let mut pending = self.shared.pending.lock();
        pending.is_writing = false;
        self.shared.changed.notify_all();

        let has_none = |pending: &mut Pending| pending.lines.is_empty();
        self.shared.changed.wait_while(&mut pending, has_none);

        pending.is_writing = true;
        mem::take(&mut pending.lines)
    }

    /// Waits until all lines are written, or the time is up.
    pub(super) fn flush(&self) {
        self.flush_within(FLUSH_TIMEOUT);
    }

    fn flush_within(&self, timeout: Duration) {
        let is_busy = |pending: &mut Pending| pending.is_writing || !pending.lines.is_empty();
        self.shared.changed.wait_while_for(&mut self.shared.pending.lock(), is_busy, timeout);
    }
}

/// Expects one whole line per call, which is how `tracing_subscriber` writes.
impl Write for &LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut pending = self.shared.pending.lock();
        if pending.lines.len() + line.len() <= PENDING_BYTES_MAX {
            pending.lines.extend_from_slice(line);
            self.shared.changed.notify_all();
        } else {
            self.lost.inc();
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> &'a Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{self, Receiver, SyncSender};

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(60);

    /// Simulates a pipe whose reader takes one line at a time. Dropping the channel's receiver closes the pipe.
    struct Pipe(SyncSender<Vec<u8>>);

    impl Write for Pipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send(bytes.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn piped() -> (LogWriter, Counter, Receiver<Vec<u8>>) {
        let (pipe, reader) = mpsc::sync_channel(0);
        let lost = Counter::default();
        (LogWriter::start(Pipe(pipe), lost.clone()), lost, reader)
    }

    fn log(writer: &LogWriter, line: &[u8]) {
        writer.make_writer().write_all(line).expect("it never fails");
    }

    #[test]
    fn lines_arrive_in_order() {
        let (writer, lost, reader) = piped();
        let lines = [b"one\n", b"two\n"];
        lines.iter().for_each(|line| log(&writer, *line));
        let read = lines.map(|_| reader.recv_timeout(DEADLINE).expect("a line"));
        assert_eq!((read, lost.get()), (lines.map(|line| line.to_vec()), 0));
    }

    #[test]
    fn a_stalled_log_reader_causes_dropped_lines_but_does_not_block_logging() {
        let (writer, lost, reader) = piped();
        let line = [&[b'x'; 1023][..], b"\n"].concat();
        // The buffer holds 1,024 of these lines. The writer thread takes up to 1,024 more before it blocks on the pipe,
        // and the rest are lost.
        (0..3_000).for_each(|_| log(&writer, &line));
        let missing = lost.get();
        assert!((3_000 - 2 * 1_024..=3_000 - 1_024).contains(&missing), "{missing}");
        let read = reader.iter().take(usize::try_from(3_000 - missing).expect("a few")).filter(|read| *read == line);
        assert_eq!(read.count() as u64 + missing, 3_000);
    }

    #[test]
    fn log_lines_written_to_a_closed_pipe_are_counted_as_lost() {
        let (writer, lost, reader) = piped();
        drop(reader);
        log(&writer, b"one\n");
        log(&writer, b"two\n");
        writer.flush_within(DEADLINE);
        assert_eq!(lost.get(), 2);
    }

    #[test]
    fn a_line_that_follows_a_partly_written_one_starts_on_a_new_line() {
        /// A disk that is full after five bytes, until somebody makes room.
        #[derive(Clone, Default)]
        struct Disk(Arc<Mutex<(Vec<u8>, bool)>>);

        impl Write for Disk {
            fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
                let (written, has_space) = &mut *self.0.lock();
                let fits = if *has_space { bytes.len() } else { bytes.len().min(5 - written.len()) };
                written.extend(bytes.iter().take(fits));
                if fits == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(fits) }
            }

            fn flush(&mut self) -> io::Result<()> {
                Ok(())
            }
        }

        let disk = Disk::default();
        let lost = Counter::default();
        let writer = LogWriter::start(disk.clone(), lost.clone());
        log(&writer, b"incomplete\n");
        writer.flush_within(DEADLINE);
        disk.0.lock().1 = true;
        log(&writer, b"whole\n");
        writer.flush_within(DEADLINE);
        assert_eq!((disk.0.lock().0.as_slice(), lost.get()), (&b"incom\nwhole\n"[..], 1));
    }
}
