//! The crash test workload for the write-ahead log.

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use fastrand::Rng;
use repl::testing::{Log, LogOptions};

use super::history::{Model, Step};
use crate::workload::{Fsync, Workload};

/// Random calls to a log with small segments, many of them concurrent.
#[derive(Default)]
pub(crate) struct LogWorkload {
    model: Model,
}

/// The maximum number of calls with a callback that are not durable yet.
const PENDING_CALLBACKS_MAX: u64 = 32;

/// How far the child may be ahead of the last acknowledgement that was read.
const STEPS_AHEAD_MAX: u64 = 2_000;

fn options(fsync: Fsync) -> LogOptions {
    let small = LogOptions { segment_bytes: 64 * 1024, cache_bytes: 16 * 1024, ..LogOptions::default() };
    match fsync {
        Fsync::Enabled => small,
        Fsync::Skipped => LogOptions { sync: |_| Ok(()), ..small },
    }
}

impl Workload for LogWorkload {
    const NAME: &'static str = "log";
    const STEPS: u64 = 400;
    const STEP_TIME_MAX: Duration = Duration::from_millis(10);
    // One step in ten has no callback.
    const IN_FLIGHT_MAX: u64 = 4 * PENDING_CALLBACKS_MAX;

    fn run(dir: &Path, seed: u64, fsync: Fsync, acknowledge: impl Fn(u64) + Clone + Send + 'static) {
        let log = Log::open(dir, options(fsync)).expect("opens");
        let mut model = Model::of(&log);
        let mut rng = Rng::with_seed(seed);
        let (sender, receiver) = mpsc::channel();
        let mut in_flight = 0;
        for number in 0.. {
            let step = model.random_step(&mut rng);
            model.apply(&step);
            if !matches!(step, Step::Committed(_)) {
                in_flight += 1;
            }
            let (sender, acknowledge) = (sender.clone(), acknowledge.clone());
            step.queue(&log, move |outcome| {
                if outcome.is_ok() {
                    acknowledge(number);
                }
                let _ = sender.send(outcome);
            });
            while in_flight >= PENDING_CALLBACKS_MAX {
                in_flight -= 1;
                if receiver.recv().expect("the log calls back").is_err() {
                    return;
                }
            }
        }
    }

    fn verify(&mut self, dir: &Path, seed: u64, acknowledged: Option<u64>) -> Result<u64, String> {
        let log = Log::open(dir, options(Fsync::Enabled)).map_err(|error| error.to_string())?;
        let found = Model::of(&log);
        let mut rng = Rng::with_seed(seed);
        let acknowledged = acknowledged.map_or(0, |last| last + 1);
        for _ in 0..acknowledged {
            let step = self.model.random_step(&mut rng);
            self.model.apply(&step);
        }
        for extra_steps in 0..STEPS_AHEAD_MAX {
            if self.model == found {
                return Ok(extra_steps);
            }
            for part in self.model.random_step(&mut rng).parts() {
                self.model.apply(&part);
                if self.model == found {
                    return Ok(extra_steps + 1);
                }
            }
        }
        Err(format!("after {acknowledged} acknowledged steps, the log has an unexpected content"))
    }
}
