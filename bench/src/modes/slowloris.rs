//! `slowloris`: publish latency during a slowloris attack, and how soon the attackers are disconnected.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tokio::time::sleep;

use super::{measure_each, sleep_seconds};
use crate::load::attackers::Attackers;
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::meter::counts::to_f64;
use crate::meter::histogram::Summary;
use crate::report::plot::Plot;
use crate::report::{self, Report, Row, ms, number};
use crate::systems::{RunningSystem, System, SystemsUnderTest};
use crate::wire::SubscribeEndpoint;

/// Polling interval.
const POLL_EVERY: Duration = Duration::from_millis(200);

/// Timeout for disconnecting all attackers.
const GIVE_UP_AFTER: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[serde(skip)]
    pub(crate) under_test: SystemsUnderTest,
    /// Connections that send request headers one byte at a time.
    pub(crate) heads: usize,
    /// Streams that are never read.
    pub(crate) streams: usize,
    pub(crate) publishers: usize,
    /// Messages per second, over all publishers.
    pub(crate) rate: f64,
    pub(crate) value_bytes: usize,
    pub(crate) seconds: f64,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    pub(crate) system: System,
    /// Publish latency before the attack.
    calm: Summary,
    attacked: Summary,
    memory_kib_before: u64,
    memory_kib_max: u64,
    /// Time until all slow-header connections were closed, from when all attackers were connected.
    heads_gone_seconds: f64,
    all_gone_seconds: f64,
    server_cores: f64,
    /// Cores used by the load generator.
    load_cores: f64,
    failed: u64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut report = Report::begin("slowloris", &options.under_test.setup, options.clone())?;
    let Options { heads, streams, publishers, .. } = options;
    let load = format!("{heads} heads, {streams} streams");
    let measure = async |running: &mut RunningSystem| measure(running, options).await;
    measure_each(&mut report, &options.under_test, heads + streams + publishers, &load, measure).await?;
    Ok(report)
}

async fn measure(running: &RunningSystem, options: &Options) -> Result<Measurement> {
    let publishers = || {
        let pace = Pace::Rate(options.rate);
        Publishers::start(Load::new(running.publish_endpoint.clone(), options.publishers, options.value_bytes, pace))
    };
    let calm = publishers()?;
    sleep_seconds(1.0).await;
    calm.measure(true);
    sleep_seconds(options.seconds).await;
    let calm = calm.stop().await?;
    let SubscribeEndpoint::Sse { servers, path, .. } = running.subscribe_endpoint()? else {
        unreachable!("repl speaks SSE")
    };
    let server = *servers.first().context("no server")?;
    let memory_kib_before = running.memory()?.rss_kib;

    let load = publishers()?;
    let attackers = Attackers::start(server, options.heads, options.streams, path).await?;
    let connected = Instant::now();
    let begin = running.snapshot().await?;
    load.measure(true);
    let (mut memory_kib_max, mut heads_gone, mut end) = (0, None, None);
    let (all_gone, end) = loop {
        sleep(POLL_EVERY).await;
        memory_kib_max = memory_kib_max.max(running.memory()?.rss_kib);
        let elapsed = connected.elapsed();
        if attackers.trickling() == 0 {
            heads_gone.get_or_insert(elapsed);
        }
        if end.is_none() && elapsed.as_secs_f64() >= options.seconds {
            load.measure(false);
            end = Some(running.snapshot().await?);
        }
        let streams = running.counters().await?.get("http_streams");
        match end.take() {
            Some(end) if heads_gone.is_some() && streams < 1.0 => break (elapsed, end),
            unfinished => end = unfinished,
        }
        ensure!(elapsed < GIVE_UP_AFTER, "attackers are still there after {} s", GIVE_UP_AFTER.as_secs());
    };
    let interval = begin.until(end);
    let totals = load.stop().await?;
    Ok(Measurement {
        system: running.system,
        calm: calm.latencies.summary(),
        attacked: totals.latencies.summary(),
        memory_kib_before,
        memory_kib_max,
        heads_gone_seconds: heads_gone.unwrap_or(all_gone).as_secs_f64(),
        all_gone_seconds: all_gone.as_secs_f64(),
        server_cores: interval.server_cores(),
        load_cores: interval.load_cores(),
        failed: calm.refused + calm.unknown + totals.refused + totals.unknown,
    })
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &[
        "system",
        "calm p50 ms",
        "calm p99 ms",
        "attacked p50 ms",
        "attacked p99 ms",
        "memory + MiB",
        "heads gone after s",
        "all gone after s",
        "server cores",
        "load cores",
        "failed",
    ];

    fn cells(&self) -> Vec<String> {
        let Self { calm, attacked, .. } = self;
        let start = [self.system.name().to_owned()];
        let latencies = [calm.p50_us, calm.p99_us, attacked.p50_us, attacked.p99_us].map(ms);
        let increase = to_f64(self.memory_kib_max) - to_f64(self.memory_kib_before);
        let figures =
            [increase / 1024.0, self.heads_gone_seconds, self.all_gone_seconds, self.server_cores, self.load_cores];
        let end = [report::count(usize::try_from(self.failed).unwrap_or(usize::MAX))];
        start.into_iter().chain(latencies).chain(figures.map(number)).chain(end).collect()
    }

    fn violation(&self) -> Option<String> {
        (self.failed > 0).then(|| format!("{} publishes failed under attack", self.failed))
    }

    fn plots(_: &[&Self]) -> Vec<Plot> {
        Vec::new()
    }
}
