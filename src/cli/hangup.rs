//! Detects that the terminal of this process was closed.
//!
//! SIGHUP is not a reliable sign of that. It also asks a node to reload its files, and a shell may forward it before the
//! terminal is gone.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::time::Duration;

use rustix::fs::{FileType, fstat};
use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How the shell runs this process.
#[derive(Clone, Copy, Debug)]
pub(super) enum Job {
    Foreground,
    Background,
}

/// Waits until the controlling terminal is closed, and returns how the process ran until then. Returns `None` immediately if
/// there is no controlling terminal.
pub(super) fn wait() -> impl Future<Output = Option<Job>> {
    let initial = File::open("/dev/tty").ok().and_then(|terminal| Some((current_job(&terminal)?, terminal)));
    async move {
        let (mut last_job, terminal) = initial?;
        while let Some(job) = current_job(&terminal) {
            last_job = job;
            sleep(POLL_INTERVAL).await;
        }
        Some(last_job)
    }
}

/// Whether standard input and standard error are redirected away from the terminal, as `nohup` does. A pipe on standard
/// error doesn't count as redirected, because task runners copy such a pipe to their own terminal.
pub(super) fn is_detached() -> bool {
    let is_piped = fstat(io::stderr())
        .is_ok_and(|stat| matches!(FileType::from_raw_mode(stat.st_mode), FileType::Fifo | FileType::Socket));
    !io::stdin().is_terminal() && !io::stderr().is_terminal() && !is_piped
}

/// Whether this process is in the terminal's foreground or background. Returns `None` once the terminal is closed.
fn current_job(terminal: &File) -> Option<Job> {
    let foreground = tcgetpgrp(terminal).ok()?;
    Some(if foreground == getpgrp() { Job::Foreground } else { Job::Background })
}
