//! Server processes, which are killed when they are dropped.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

use crate::meter::process;

/// Timeout for a server to start, or a cluster to form.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a server may take to become ready. A node that joins may have gigabytes to fetch first.
const READY_TIMEOUT: Duration = Duration::from_secs(900);

const POLL_EVERY: Duration = Duration::from_millis(10);

/// A running program and its children.
#[derive(Debug)]
pub(crate) struct Server {
    name: String,
    command: Command,
    child: Child,
    /// The file that receives the program's output.
    log: PathBuf,
}

impl Server {
    /// Starts a program, with its output in this file.
    pub(super) fn start(mut command: Command, log: &Path) -> Result<Self> {
        let name = Path::new(command.get_program()).file_name().unwrap_or_default().to_string_lossy().into_owned();
        let file = File::create(log).with_context(|| format!("can't write {}", log.display()))?;
        let stdout = file.try_clone().context("can't duplicate the log file handle")?;

        let child = command.stdin(Stdio::null()).stdout(stdout).stderr(file).spawn();
        let child = child.with_context(|| format!("can't start {name}"))?;
        Ok(Self { name, command, child, log: log.to_owned() })
    }

    /// Starts the program again, after [`Self::stop`].
    pub(super) fn start_again(&mut self) -> Result<()> {
        self.child = self.command.spawn().with_context(|| format!("can't start {}", self.name))?;
        Ok(())
    }

    /// Waits for a successful exit. Returns the program's peak memory in KiB, unless it ended too soon to be measured.
    pub(super) async fn watch_until_exit(mut self) -> Result<Option<u64>> {
        let mut peak_kib = None;
        loop {
            peak_kib = process::peak_kib(self.pid()).ok().or(peak_kib);
            if let Some(status) = self.child.try_wait()? {
                ensure!(status.success(), "{} failed, {status}: {}", self.name, log_tail(&self.log));
                return Ok(peak_kib);
            }
            sleep(POLL_EVERY).await;
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Sends a signal, and waits for the exit.
    pub(super) fn stop(&mut self, signal: Signal) {
        if matches!(self.child.try_wait(), Ok(None)) && kill_process(Pid::from_child(&self.child), signal).is_ok() {
            let _ = self.child.wait();
        }
    }

    /// Sends a signal, and waits for the exit without blocking.
    pub(super) async fn end(&mut self, signal: Signal) -> Result<()> {
        ensure!(self.child.try_wait()?.is_none(), "{} has exited by itself: {}", self.name, log_tail(&self.log));
        self.signal(signal)?;

        let deadline = Instant::now() + READY_TIMEOUT;
        while self.child.try_wait()?.is_none() {
            ensure!(Instant::now() < deadline, "{} doesn't exit: {}", self.name, log_tail(&self.log));
            sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    /// Polls until `probe` returns something.
    ///
    /// # Errors
    /// The program has exited, or it takes too long.
    pub(super) async fn wait_for<T>(&mut self, what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> Result<T> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            if let Some(found) = probe().await {
                return Ok(found);
            }

            let Self { name, child, log, .. } = self;
            if let Some(status) = child.try_wait().with_context(|| format!("can't tell whether {name} is running"))? {
                bail!("{name} exited, {status}: {}", log_tail(log));
            }
            ensure!(Instant::now() < deadline, "{name}: no {what}: {}", log_tail(log));
            sleep(POLL_EVERY).await;
        }
    }

    /// Waits until the server accepts connections.
    pub(super) async fn wait_for_port(&mut self, address: SocketAddr) -> Result<()> {
        self.wait_for("port", async || TcpStream::connect(address).await.ok().map(drop)).await
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The id of a process that has exited may belong to another process by now.
        if matches!(self.child.try_wait(), Ok(Some(_))) {
            return;
        }

        // Child processes are killed too, since they would survive. A failure means that the process has already
        // exited.
        for pid in process::tree(self.pid()) {
            if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
                let _ = kill_process(pid, Signal::KILL);
            }
        }
        let _ = self.child.wait();
    }
}

/// Returns the last lines of a log file.
fn log_tail(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().rev().take(5).collect();
    lines.into_iter().rev().collect::<Vec<_>>().join("\n")
}

/// Reserves a free port for the lifetime of this process, even while the server that uses it is down: a socket stays
/// bound to it, but never listens.
pub(super) fn free_address() -> Result<SocketAddr> {
    static BOUND: Mutex<Vec<TcpSocket>> = Mutex::new(Vec::new());
    let bound = || {
        let socket = TcpSocket::new_v4()?;
        // With SO_REUSEADDR on both sockets, the server can still listen on this port.
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        io::Result::Ok((socket.local_addr()?, socket))
    };

    let (address, socket) = bound().context("no free port")?;
    BOUND.lock().push(socket);
    Ok(address)
}

/// Writes a configuration from a template, with each `{name}` replaced by its value.
pub(super) fn configure(file: &Path, template: &str, values: &[(&str, &str)]) -> Result<()> {
    let mut text = template.to_owned();
    for (name, value) in values {
        text = text.replace(&format!("{{{name}}}"), value);
    }
    fs::write(file, text).with_context(|| format!("can't write {}", file.display()))
}
