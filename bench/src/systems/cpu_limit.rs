//! A CPU limit that needs no privileges. Like the bandwidth control of a Linux cgroup, it pauses a process that has used its quota
//! until the next period begins.

use std::convert::Infallible;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal, setpriority_process};

use crate::meter::process::ThreadTimes;

/// The default period of a cgroup.
const PERIOD: Duration = Duration::from_millis(100);

const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1);
const HIGHEST_PRIORITY: i32 = -20;

/// Limits a process until this is dropped, or the process ends.
#[derive(Debug)]
pub(crate) struct CpuLimit {
    _lift: Sender<Infallible>,
}

struct Limiter {
    pid: u32,
    /// A pidfd of the process. Unlike a process id, it is never reused for another process.
    process: OwnedFd,
    quota: Duration,
    lifted: Receiver<Infallible>,
}

impl CpuLimit {
    pub(crate) fn apply(pid: u32, cores: f64) -> Result<Self> {
        let id = Pid::from_raw(pid.try_into()?).context("the process id is zero")?;
        let process = pidfd_open(id, PidfdFlags::empty()).context("can't open a process to limit its CPU")?;
        let times = ThreadTimes::read(pid)?;
        let (lift, lifted) = mpsc::channel();
        let limiter = Limiter { pid, process, quota: PERIOD.mul_f64(cores), lifted };

        thread::Builder::new().name("cpu-limit".to_owned()).spawn(move || {
            // Raise this thread's priority, so that it pauses the process on time. Without the permission to do so, the
            // pauses may come late under load.
            let _ = setpriority_process(None, HIGHEST_PRIORITY);
            // The limiter fails when the process has ended, which needs no handling.
            let _ = limiter.run(times);
        })?;
        Ok(Self { _lift: lift })
    }
}

impl Limiter {
    fn run(&self, mut times: ThreadTimes) -> Result<()> {
        let mut period_ends = Instant::now() + PERIOD;
        let mut used = Duration::ZERO;
        loop {
            let earlier = std::mem::replace(&mut times, ThreadTimes::read(self.pid)?);
            used += times.since(&earlier);

            // Unused quota is lost, and an excess is charged to the next period.
            let now = Instant::now();
            while period_ends <= now {
                period_ends += PERIOD;
                used = used.saturating_sub(self.quota);
            }

            let mut wait = period_ends - now;
            if used < self.quota {
                self.signal(Signal::CONT)?;
                wait = wait.min((self.quota - used).max(CHECK_INTERVAL_MIN));
            } else {
                self.signal(Signal::STOP)?;
            }
            if self.lifted.recv_timeout(wait) == Err(RecvTimeoutError::Disconnected) {
                return self.signal(Signal::CONT);
            }
        }
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(pidfd_send_signal(&self.process, signal)?)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::super::server::Server;
    use super::*;

    #[tokio::test]
    async fn a_busy_process_is_paused_at_its_limit_and_continues_when_that_is_lifted() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "while :; do :; done"]);
        let mut busy = Server::start(command, &dir.path().join("log")).unwrap();
        let status = format!("/proc/{}/status", busy.pid());
        let is_paused = || std::fs::read_to_string(&status).unwrap().contains("(stopped)");

        let limit = CpuLimit::apply(busy.pid(), 0.000_001).unwrap();
        busy.wait_for("pause", async || is_paused().then_some(())).await.unwrap();
        drop(limit);
        busy.wait_for("end of the pause", async || (!is_paused()).then_some(())).await.unwrap();
    }
}
