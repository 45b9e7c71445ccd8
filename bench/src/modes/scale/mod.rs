//! `scale`: one server with a topic for each of millions of users.
//!
//! [`comparison`] has the steps that `repl`, JetStream and Redis have in common, and [`client`] their protocols. `repl` then
//! goes through the operations of [`maintenance`]. A run can take many minutes, so each figure is printed as soon as it is
//! known, and stays in the report if a later step fails.

mod client;
mod comparison;
mod maintenance;
mod measurement;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use self::client::Dataset;
pub(crate) use self::measurement::{Figure, Measurement, Operation};
use crate::meter::affinity;
use crate::meter::counts::to_f64;
use crate::meter::process::ThreadTimes;
use crate::parse;
use crate::report::{Report, count};
use crate::systems::{RunningSystem, Selection, Setup, System};

pub(crate) const SYSTEMS: [System; 3] = [System::Repl, System::Jetstream1, System::RedisStreams];

/// This limit is higher than the number of connections that any step opens.
const CONNECTIONS_MAX: usize = 1_000;

/// With fewer topics, too few rows change for `repl` to take checkpoints by its defaults.
const DEFAULT_CHECKPOINTS_TOPICS_MIN: usize = 50_000;

/// The timeout of a step, and what each message adds to it: 17 minutes for ten million.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);
const STEP_TIMEOUT_PER_MESSAGE: Duration = Duration::from_micros(100);

/// A server is idle once it has used less than a tenth of a core for this long. `repl` looks for work every 200 ms.
const IDLE_FOR: Duration = Duration::from_millis(250);
const IDLE_WAIT_MAX: Duration = Duration::from_secs(10);

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "all", help = Selection::HELP)]
    #[serde(skip)]
    pub(crate) systems: Selection,
    /// Number of topics.
    #[arg(long, value_name = "N,…", default_value = "100000,1000000")]
    #[arg(value_parser = parse::count, value_delimiter = ',')]
    pub(crate) topics: Vec<usize>,
    /// Messages that each topic is filled with, up to 1000.
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse::count)]
    pub(crate) history: usize,
    /// Bytes of a message's value.
    #[arg(long, value_name = "N", default_value = "80", value_parser = parse::value_bytes)]
    pub(crate) value_bytes: usize,
    /// Seconds to measure each workload.
    #[arg(long, value_name = "SECONDS", default_value = "5", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

/// One system with one number of topics.
struct Run<'a> {
    options: &'a Options,
    running: RunningSystem,
    dataset: Dataset,
    row: Measurement,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let under_test = options.systems.under_test(options.setup.clone(), |system| SYSTEMS.contains(&system));
    let mut report = Report::begin("scale", &under_test.setup, options.clone())?;
    let _affinity = under_test.setup.pinned_core.map(affinity::avoid_core).transpose()?;
    let systems = report.installed_systems(&under_test);
    for &topics in &options.topics {
        for &system in &systems {
            let needed_mib = (topics * expected_bytes_per_topic(system)) >> 20;
            if needed_mib as u64 > report.machine.memory_mib {
                let [topics, needed] = [topics, needed_mib].map(count);
                report.skip(system, format!("{topics} topics would take about {needed} MiB of memory"));
                continue;
            }
            for error in measure(options, system, topics, &mut report).await {
                report.add(system, Err(error.context(format!("scale: {}, {topics} topics", system.name()))));
            }
        }
    }
    Ok(report)
}

/// Adds a row with what could be measured, and returns the failures.
async fn measure(
    options: &Options,
    system: System,
    topics: usize,
    report: &mut Report<Options, Measurement>,
) -> Vec<anyhow::Error> {
    let running = match system.start(&options.setup(topics), CONNECTIONS_MAX).await {
        Ok(running) => running,
        Err(error) => return vec![error],
    };
    report.version(&running);
    let dataset = Dataset::new(topics, options.history, options.value_bytes);
    let mut run = Run { options, running, row: Measurement::new(system, topics, dataset.messages), dataset };
    let failures = match run.compare().await {
        Ok(()) if system == System::Repl => run.maintain().await,
        Ok(()) => Vec::new(),
        Err(error) => vec![error],
    };
    report.rows.push(run.row);
    failures
}

/// A rough peak, which only decides whether a system is tried.
fn expected_bytes_per_topic(system: System) -> usize {
    match system {
        System::RedisStreams => 4_500,
        // A node and its learner.
        System::Repl => 1_500,
        _ => 600,
    }
}

impl Options {
    fn setup(&self, topics: usize) -> Setup {
        let mut flags = vec![
            "--auto-create=true",
            "--publish-timeout=5m",
            "--log-level=warn,repl::consensus::disk=info,repl::consensus::disk::checkpoint=debug",
        ];
        if topics < DEFAULT_CHECKPOINTS_TOPICS_MIN {
            flags.extend(["--checkpoint-interval=100ms", "--checkpoint-bytes=256KiB"]);
        }
        self.setup.with_flags(&flags)
    }

    fn duration(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }
}

impl Run<'_> {
    /// Gives work a timeout that grows with the data, and prints its failure at once.
    async fn step<T>(&mut self, name: &'static str, work: impl AsyncFnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let for_messages = STEP_TIMEOUT_PER_MESSAGE * u32::try_from(self.dataset.messages)?;
        let limit = STEP_TIMEOUT + for_messages + 2 * self.options.duration();
        let result = timeout(limit, Box::pin(work(self))).await.context("timed out").flatten().context(name);
        result.inspect_err(|error| self.row.print(format_args!("failed: {error:#}")))
    }
}

/// Lets a server finish the work that the last step has caused. A timeout is not an error.
async fn wait_until_idle(pid: u32) -> Result<()> {
    let began = Instant::now();
    loop {
        let before = ThreadTimes::read(pid)?;
        sleep(IDLE_FOR).await;
        if ThreadTimes::read(pid)?.since(&before) < IDLE_FOR / 10 || began.elapsed() > IDLE_WAIT_MAX {
            return Ok(());
        }
    }
}

fn mib(kib: u64) -> f64 {
    to_f64(kib) / 1024.0
}
