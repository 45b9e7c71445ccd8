//! `scale`: how start time, memory, checkpoints and the cost of a publish grow with the data that a node keeps.
//! A checkpoint flushes the applied state to disk.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use super::{measure_each, sleep_seconds, wait_until};
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::meter::counts::to_f64;
use crate::report::{self, Report, Row, number, optional};
use crate::systems::{RunningSystem, System, SystemsUnderTest};

/// Connections that fill the node. One request creates a topic and stores all its messages.
const PRELOAD_CONNECTIONS: usize = 256;

/// Connections that publish single messages to all topics in turn. Each message evicts another.
const PUBLISHERS: usize = 64;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[serde(skip)]
    pub(crate) under_test: SystemsUnderTest,
    /// One row per number of topics.
    pub(crate) topics: Vec<usize>,
    /// Messages that each topic keeps.
    pub(crate) history: usize,
    pub(crate) value_bytes: usize,
    pub(crate) seconds: f64,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    system: System,
    pub(crate) topics: usize,
    pub(crate) messages: usize,
    fill_seconds: f64,
    pub(crate) server_us_per_publish: f64,
    /// Mean duration of the checkpoints that ended while measuring.
    pub(crate) checkpoint_ms: Option<f64>,
    /// Under load.
    pub(crate) pss_mib: f64,
    /// Until the node is ready, after it was killed.
    pub(crate) start_seconds: f64,
    pub(crate) started_pss_mib: f64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut report = Report::begin("scale", &options.under_test.setup, options.clone())?;
    // The interval only matters with few topics: with many, checkpoints are due sooner.
    let under_test = options.under_test.with_flags(&[
        "--auto-create=true",
        &format!("--max-messages={}", options.history),
        "--checkpoint-interval=1s",
        "--log-level=warn,repl::consensus::disk::checkpoint=debug",
    ]);
    for topics in &options.topics {
        let measure = async |running: &mut RunningSystem| measure(options, running, *topics).await;
        measure_each(&mut report, &under_test, PRELOAD_CONNECTIONS + PUBLISHERS, &format!("{topics} topics"), measure)
            .await?;
    }
    Ok(report)
}

async fn measure(options: &Options, running: &mut RunningSystem, topics: usize) -> Result<Measurement> {
    let cluster = running.cluster.as_ref().context("only repl supports this mode")?;
    let load = Load::new(running.publish_endpoint.clone(), PUBLISHERS, options.value_bytes, Pace::ClosedLoop);
    let load = Load { topics, ..load };
    let began = Instant::now();
    Publishers::complete(Load {
        publishers: PRELOAD_CONNECTIONS,
        batch: options.history,
        requests: 0..topics,
        ..load.clone()
    })
    .await?;
    let fill_seconds = began.elapsed().as_secs_f64();

    // The checkpoint under way and the next one still write the initial data.
    let checkpoints = || cluster.checkpoints_ms().len();
    let (filled, load) = (checkpoints() + 2, Publishers::start(load)?);
    wait_until(|| checkpoints() >= filled).await;
    let (before, acknowledged, earlier) = (running.begin().await?, load.acknowledged(), checkpoints());
    // From the end of one checkpoint to the end of another, so that their cost is counted in full.
    sleep_seconds(options.seconds).await;
    let ended = checkpoints();
    wait_until(|| checkpoints() > ended).await;
    let published = load.acknowledged() - acknowledged;
    let interval = running.end(before, "publish", published).await?;
    let took_ms = cluster.checkpoints_ms().split_off(earlier);
    let pss_mib = to_f64(running.memory()?.pss_kib) / 1024.0;
    load.stop().await?.ensure_all_acknowledged()?;

    let start_seconds = running.restart().await?.as_secs_f64();
    let found = running.counters().await?.get("topics");
    ensure!(found >= to_f64(topics as u64), "{found} of {topics} topics are left after a restart");
    Ok(Measurement {
        system: running.system,
        topics,
        messages: topics * options.history,
        fill_seconds,
        server_us_per_publish: interval.server_us_per(published),
        checkpoint_ms: (!took_ms.is_empty()).then(|| took_ms.iter().sum::<f64>() / to_f64(took_ms.len() as u64)),
        pss_mib,
        start_seconds,
        started_pss_mib: to_f64(running.memory()?.pss_kib) / 1024.0,
    })
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &[
        "topics",
        "messages",
        "fill s",
        "CPU µs/publish",
        "PSS MiB",
        "start s",
        "PSS MiB after start",
        "checkpoint ms",
    ];

    fn cells(&self) -> Vec<String> {
        let counts = [self.topics, self.messages].map(report::count);
        let values =
            [self.fill_seconds, self.server_us_per_publish, self.pss_mib, self.start_seconds, self.started_pss_mib];
        counts.into_iter().chain(values.map(number)).chain([optional(self.checkpoint_ms)]).collect()
    }

    fn violation(&self) -> Option<String> {
        None
    }
}
