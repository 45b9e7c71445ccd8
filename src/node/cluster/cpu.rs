//! The CPU usage of this process.

use std::sync::OnceLock;
use std::thread::available_parallelism;
use std::time::Duration;

use tokio::time::Instant;

use crate::platform::process_cpu_time;

/// Measures the CPU usage of this process over all cores.
#[derive(Debug, Default)]
pub(in crate::node) struct CpuMeter {
    last_sample: Option<(Instant, Duration)>,
    pub(super) utilization: Option<f64>,
}

impl CpuMeter {
    pub(super) fn measure(&mut self) {
        let used = process_cpu_time();
        let now = Instant::now();
        if let Some((then, before)) = self.last_sample.replace((now, used)) {
            let available = now.duration_since(then).as_secs_f64() * f64::from(cores());
            self.utilization = Some((used.saturating_sub(before).as_secs_f64() / available).clamp(0.0, 1.0));
        }
    }
}

/// The number of cores that this process may use. It is cached, because the lookup reads files and every new stream
/// needs it.
pub(super) fn cores() -> u32 {
    static CORES: OnceLock<u32> = OnceLock::new();
    *CORES.get_or_init(|| available_parallelism().ok().and_then(|cores| u32::try_from(cores.get()).ok()).unwrap_or(1))
}
