//! `repl sub --cursor-file`: the cursor up to which the reader has taken everything, kept for the next run.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{self, Path, PathBuf};
use std::time::Duration;
use std::{process, thread};

use anyhow::{Context, anyhow, ensure};
use futures_util::FutureExt;
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::lines::until_reader_exits;
use super::printed::{Printed, wait_until_taken};
use crate::cli::exit::UsageError;
use crate::domain::EventId;
use crate::text;

/// The pause after a write, so that a burst of messages shares an fsync.
const WRITE_PAUSE: Duration = Duration::from_millis(100);

/// How long to wait after SIGINT or SIGTERM for the reader to take what was printed, which it may never do.
const PRINT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct CursorFile {
    /// The absolute path. Symbolic links are resolved, since saving by rename would otherwise replace the link itself.
    path: PathBuf,
    /// The cursor that the file had when it was opened.
    cursor: Option<String>,
    printed: watch::Sender<Printed>,
}

impl CursorFile {
    /// Reads the cursor. A file that is missing or empty has none.
    ///
    /// # Errors
    /// The file contains something other than a cursor, or can't be read or replaced.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let open = || -> anyhow::Result<Self> {
            let path = fs::canonicalize(path).or_else(|_| path::absolute(path))?;
            let cursor = read(&path)?;
            // Fail now if the cursor can't be saved. After a later failure, the next run would print messages again.
            let temporary = temporary(&path);
            File::create(&temporary).and_then(|_| fs::remove_file(&temporary)).context("can't write to its folder")?;
            Ok(Self { path, cursor, printed: watch::Sender::default() })
        };
        open().with_context(|| UsageError::new(format!("can't use the cursor file {}", path.display())))
    }

    pub(super) fn cursor(&self) -> Option<String> {
        self.cursor.clone()
    }

    /// See [`Printed::record`].
    pub(super) fn advance(&self, bytes: usize, cursor: Option<String>) {
        self.printed.send_modify(|printed| printed.record(bytes, cursor));
    }

    /// Keeps the file up to date until `printing` has ended, and the reader has taken the output or has exited. SIGINT
    /// and SIGTERM end the process after a last write, with the exit code that shells expect (128 + signal). A separate
    /// thread writes the file and handles the signals, since printing may block the current thread.
    pub(super) async fn keep_during(&self, printing: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let signals = {
            let _context = runtime.enter();
            signal(SignalKind::interrupt()).and_then(|interrupt| Ok((interrupt, signal(SignalKind::terminate())?)))
        };

        let (stop, stopped) = oneshot::channel();
        let (finish, finished) = oneshot::channel();
        let writer = Writer { path: self.path.clone(), printed: self.printed.clone(), written: self.cursor() };
        let writing = thread::spawn(move || runtime.block_on(writer.run(signals?, stop, finished)));

        let printed = tokio::select! {
            biased;
            _ = stopped => Ok(()),
            printed = printing => printed,
        };

        let _ = until_reader_exits(wait_until_taken().map(Ok)).await;
        drop(finish);
        let written = writing.join().map_err(|_| anyhow!("the writer of the cursor file has panicked"))?;
        written.with_context(|| format!("can't write the cursor file {}", self.path.display()))?;
        printed
    }
}

struct Writer {
    path: PathBuf,
    printed: watch::Sender<Printed>,
    /// The cursor that is currently in the file.
    written: Option<String>,
}

impl Writer {
    /// Saves the cursor as it changes. On a signal, it drops `stop` to end the printing. `finished` completes when the
    /// printing has ended.
    async fn run(
        mut self,
        (mut interrupt, mut terminate): (Signal, Signal),
        stop: oneshot::Sender<()>,
        mut finished: oneshot::Receiver<()>,
    ) -> io::Result<()> {
        let mut printed = self.printed.subscribe();
        let mut next_write = Instant::now();
        let signal = loop {
            let changed = async {
                sleep_until(next_write).await;
                printed.wait_for(Printed::has_cursor).await.map(drop)
            };
            tokio::select! {
                Ok(()) = changed => self.write()?,
                _ = &mut finished => return self.write(),
                _ = interrupt.recv() => break SignalKind::interrupt(),
                _ = terminate.recv() => break SignalKind::terminate(),
            }
            next_write = Instant::now() + WRITE_PAUSE;
        };

        drop(stop);
        let _ = timeout(PRINT_TIMEOUT, finished).await;
        self.write()?;
        process::exit(128 + signal.as_raw_value())
    }

    /// Replaces the file atomically. Without the fsyncs, a power cut could leave it empty or missing, and the next run would
    /// skip messages.
    fn write(&mut self) -> io::Result<()> {
        let mut taken = None;
        self.printed.send_modify(|printed| taken = printed.pop_taken());
        let Some(cursor) = taken else { return Ok(()) };
        if self.written.as_ref() == Some(&cursor) {
            return Ok(());
        }

        let temporary = temporary(&self.path);
        let mut file = File::create(&temporary)?;
        file.write_all(format!("{cursor}\n").as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, &self.path)?;

        // Only the first rename has to be durable. If a later one is lost, an older cursor remains, which skips nothing.
        let is_first_cursor = self.written.is_none();
        self.written = Some(cursor);
        if is_first_cursor && let Some(folder) = self.path.parent() {
            File::open(folder)?.sync_all()?;
        }
        Ok(())
    }
}

fn read(path: &Path) -> anyhow::Result<Option<String>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        // Saving renames a new file over the path, which would destroy a device such as /dev/null.
        found => ensure!(found?.is_file(), "it is not a regular file"),
    }

    let text = text::read_to_string(path)?;
    let cursor = text.trim();
    ensure!(
        cursor.is_empty() || EventId::parse(cursor).is_ok(),
        "it has something other than a cursor: put the id of the last handled message there, or delete it to start at --from"
    );
    Ok((!cursor.is_empty()).then(|| cursor.to_owned()))
}

fn temporary(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}
