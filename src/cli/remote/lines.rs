//! Output of commands that keep running: results on standard output, and notices on standard error.

use std::error::Error;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;

use tokio::io::Interest;
use tokio::net::unix::pipe;

use crate::cli::escape;
use crate::cli::report::notice;
use crate::client::ClientError;

/// Prints a line, and flushes it. Returns its size in bytes.
pub(super) fn print(line: &str) -> io::Result<usize> {
    let line = escape::for_stdout(line);
    let mut out = io::stdout().lock();
    writeln!(out, "{line}")?;
    out.flush()?;
    Ok(line.len() + 1)
}

/// Separates the columns of a line: spaces on a terminal, else a tab for programs.
pub(super) fn separator() -> &'static str {
    if *escape::IS_TERMINAL { "  " } else { "\t" }
}

/// Runs `printing`, but fails with a broken pipe as soon as the reader of standard output exits. Otherwise only the
/// next write would detect the closed pipe, and on a quiet topic that write may never come.
pub(super) async fn until_reader_exits<T>(printing: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::select! {
        biased;
        result = printing => result,
        Ok(()) = stdout_closed() => Err(io::Error::from(ErrorKind::BrokenPipe).into()),
    }
}

/// Waits until the reader closes standard output. Fails if that can't be polled, as when it is a file.
async fn stdout_closed() -> io::Result<()> {
    // Unlike the checked constructor, this one leaves the descriptor in blocking mode, which `print` needs.
    let stdout = pipe::Sender::from_owned_fd_unchecked(io::stdout().as_fd().try_clone_to_owned()?)?;
    while !stdout.ready(Interest::WRITABLE).await?.is_write_closed() {
        // Clears the readiness, so that the next iteration waits for a new event.
        let _: io::Result<()> = stdout.try_io(|| Err(ErrorKind::WouldBlock.into()));
    }
    Ok(())
}

/// Whether the reader of standard output is gone.
pub(super) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| error.kind() == ErrorKind::BrokenPipe)
}

pub(super) fn report_retry(error: &ClientError) {
    let _ = writeln!(io::stderr(), "repl: retrying: {}", escape::escaped(&chain(error)));
}

fn chain(error: &ClientError) -> String {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

/// Reports once when the connection is lost, once if a proxy then responds in place of a node, and once when it is back.
#[derive(Debug)]
pub(super) struct ConnectionNotice {
    command: &'static str,
    is_lost: bool,
    has_reported_proxy_error: bool,
}

impl ConnectionNotice {
    pub(super) fn new(command: &'static str) -> Self {
        Self { command, is_lost: false, has_reported_proxy_error: false }
    }

    pub(super) fn lost(&mut self, error: Option<ClientError>) {
        let is_foreign = error.as_ref().is_some_and(ClientError::is_foreign);
        let is_first_proxy_error = is_foreign && !self.has_reported_proxy_error;
        if !self.is_lost || is_first_proxy_error {
            let why = error.map(|error| format!(": {}", chain(&error))).unwrap_or_default();
            notice(self.command, &format!("connection lost{why}; will resume when a server responds"));
        }
        self.is_lost = true;
        self.has_reported_proxy_error |= is_foreign;
    }

    pub(super) fn connected(&mut self) {
        self.has_reported_proxy_error = false;
        if std::mem::take(&mut self.is_lost) {
            notice(self.command, "connected again");
        }
    }
}
