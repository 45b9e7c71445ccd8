//! One file per mode: its options, its measurement, and its row in the report.

pub(crate) mod costs;
pub(crate) mod crowd;
pub(crate) mod delivery;
pub(crate) mod distance;
pub(crate) mod failover;
pub(crate) mod fanout;
pub(crate) mod flood;
pub(crate) mod idle;
pub(crate) mod latency;
pub(crate) mod outbox;
pub(crate) mod publish;
pub(crate) mod released;
pub(crate) mod resume;
pub(crate) mod scale;
pub(crate) mod slowloris;
pub(crate) mod storage;
pub(crate) mod stress;
// Compares the results of the other modes with the performance targets.
pub(crate) mod targets;
pub(crate) mod users;
pub(crate) mod volume;

use std::time::Duration;

use anyhow::{Context, Result};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::meter::affinity;
use crate::print_progress;
use crate::report::{Report, Row};
use crate::systems::{RunningSystem, SystemsUnderTest};

/// Starts each installed system, ready for this many connections, measures a workload, and adds the result to the
/// report.
async fn measure_each<P: Serialize, R: Row>(
    report: &mut Report<P, R>,
    under_test: &SystemsUnderTest,
    connections: usize,
    workload: &str,
    measure: impl AsyncFn(&mut RunningSystem) -> Result<R>,
) -> Result<()> {
    let _affinity = under_test.setup.pinned_core.map(affinity::avoid_core).transpose()?;
    for system in report.installed_systems(under_test) {
        let what = format!("{}: {}, {workload}", report.mode, system.name());
        print_progress(format_args!("{what}"));
        let measured = async {
            let mut running = system.start(&under_test.setup, connections).await?;
            report.version(&running);
            measure(&mut running).await
        };
        let result = timeout(under_test.setup.timeout, measured).await.context("timed out").and_then(|result| result);
        report.add(system, result.context(what));
    }
    Ok(())
}

async fn sleep_seconds(seconds: f64) {
    sleep(Duration::from_secs_f64(seconds)).await;
}

/// Waits until the condition holds, or for about ten seconds. A timeout is not an error.
async fn wait_until(condition: impl Fn() -> bool) {
    const POLL_SECONDS: f64 = 0.01;
    const POLLS_MAX: usize = 1_000;
    for _ in 0..POLLS_MAX {
        if condition() {
            return;
        }
        sleep_seconds(POLL_SECONDS).await;
    }
}
