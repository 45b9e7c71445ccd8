//! The write-ahead log and the checkpoint store after a SIGKILL of the process that writes to them.

use fastrand::Rng;
use tempfile::TempDir;

use super::log::LogWorkload;
use super::store::{MixedRowSizes, SnapshotImports, StoreWorkload};
use super::workload::{Fsync, Worker, Workload};

fn check_kills<W: Workload>(kills: u64) {
    let dir = TempDir::new().expect("a directory");
    let mut workload = W::default();
    let mut rng = Rng::with_seed(1);
    let mut steps = 0;
    for seed in 0..kills {
        let mut running = Worker::start::<W>(dir.path(), seed, Fsync::Enabled, &[]);
        running.wait_for_step(rng.u64(..W::STEPS));
        running.run_for(W::STEP_TIME_MAX.mul_f64(rng.f64()));
        let acknowledged = running.kill();
        steps += acknowledged.unwrap_or(0);
        let extra_steps = workload.verify(dir.path(), seed, acknowledged);
        let is_intact = extra_steps.as_ref().is_ok_and(|extra_steps| *extra_steps <= W::IN_FLIGHT_MAX);
        assert!(is_intact, "kill {seed}, {acknowledged:?} was acknowledged: {extra_steps:?}");
    }
    assert!(steps > kills * W::STEPS / 8, "only {steps} steps were acknowledged: too few for a useful test");
}

#[test]
fn a_killed_log_keeps_all_that_it_acknowledged() {
    check_kills::<LogWorkload>(100);
}

#[test]
#[ignore = "slow"]
fn a_killed_store_reopens_at_the_last_acknowledged_commit_or_the_one_in_progress() {
    check_kills::<StoreWorkload<MixedRowSizes>>(20);
}

#[test]
#[ignore = "slow"]
fn a_killed_import_leaves_the_old_rows_or_the_new_ones() {
    check_kills::<StoreWorkload<SnapshotImports>>(10);
}
