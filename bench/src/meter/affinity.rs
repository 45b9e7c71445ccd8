//! Keeps the load generator off the core that servers are pinned to.

use std::fs;

use anyhow::{Context, Result};
use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};

/// Restores the CPU affinity of this process when dropped.
#[derive(Debug)]
pub(crate) struct AffinityGuard(CpuSet);

/// Moves this process off a core, unless it has no other.
pub(crate) fn avoid_core(core: usize) -> Result<AffinityGuard> {
    let before = allowed()?;
    let mut others = before;
    if before.count() > 1 && core < CpuSet::MAX_CPU {
        others.unset(core);
    }
    run_on(&others);
    Ok(AffinityGuard(before))
}

/// The last core that this process may run on.
pub(crate) fn last_core() -> Result<usize> {
    let cores = allowed()?;
    (0..CpuSet::MAX_CPU).rfind(|core| cores.is_set(*core)).context("the CPU affinity mask is empty")
}

impl Drop for AffinityGuard {
    fn drop(&mut self) {
        run_on(&self.0);
    }
}

fn allowed() -> Result<CpuSet> {
    sched_getaffinity(None).context("can't read the CPU affinity")
}

/// Affinity is set per thread, and new threads inherit it.
fn run_on(cores: &CpuSet) {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    for thread in threads.filter_map(|thread| Pid::from_raw(thread.file_name().to_str()?.parse().ok()?)) {
        // Fails if the thread has ended.
        let _ = sched_setaffinity(Some(thread), cores);
    }
}
