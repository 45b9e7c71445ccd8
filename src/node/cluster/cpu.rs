//! The CPU usage of this process.

use std::time::Duration;

use tokio::time::Instant;

/// Measures the CPU usage of this process over all cores.
#[derive(Debug, Default)]
pub(in crate::node) struct CpuMeter {
    last: Option<(Instant, Duration)>,
    pub(super) utilization: Option<f64>,
}

impl CpuMeter {
    pub(super) fn measure(&mut self) {
        let Some(used) = cpu_time() else { return };
        let now = Instant::now();
        if let Some((then, before)) = self.last.replace((now, used)) {
            let available = now.duration_since(then).as_secs_f64() * f64::from(cores());
            self.utilization = Some((used.saturating_sub(before).as_secs_f64() / available).clamp(0.0, 1.0));
        }
    }
}

/// The cores that this process may use.
pub(super) fn cores() -> u32 {
    std::thread::available_parallelism().ok().and_then(|cores| u32::try_from(cores.get()).ok()).unwrap_or(1)
}

/// User and system time of this process; `None` where there is no `/proc`.
fn cpu_time() -> Option<Duration> {
    /// `USER_HZ`, which Linux has fixed at 100 for user space on all common architectures.
    const TICK: Duration = Duration::from_millis(10);
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The second field, the program's name, may contain spaces. After it, utime and stime are the 12th and 13th (proc(5)).
    let (_, rest) = stat.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace().skip(11);
    let (user, system): (u32, u32) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some(TICK * user.saturating_add(system))
}
