//! `slowloris`: publish latency during a slowloris attack, and how soon the attackers are disconnected.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::Serialize;
use tokio::time::sleep;

use super::{measure_each, sleep_seconds};
use crate::load::attackers::Attackers;
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::meter::counts::to_f64;
use crate::meter::histogram::Summary;
use crate::parse;
use crate::report::{self, Report, Row, ms, number};
use crate::systems::{RunningSystem, Selection, Setup, System};
use crate::wire::SubscribeEndpoint;

const POLL_EVERY: Duration = Duration::from_millis(200);

/// Timeout for disconnecting all attackers.
const GIVE_UP_AFTER: Duration = Duration::from_secs(120);

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "repl", help = Selection::HELP)]
    #[serde(skip)]
    pub(crate) systems: Selection,
    /// Connections that send request headers one byte at a time.
    #[arg(long, value_name = "N", default_value = "5000", value_parser = parse::count)]
    pub(crate) slow_requests: usize,
    /// Streams that are never read.
    #[arg(long, value_name = "N", default_value = "1000", value_parser = parse::count)]
    pub(crate) streams: usize,
    /// Connections that take turns publishing.
    #[arg(long, value_name = "N", default_value = "8", value_parser = parse::count)]
    pub(crate) publishers: usize,
    /// Messages per second, regardless of responses.
    #[arg(long, value_name = "N", default_value = "100", value_parser = parse::rate)]
    pub(crate) rate: f64,
    /// Bytes of a message's value.
    #[arg(long, value_name = "N", default_value = "1000", value_parser = parse::value_bytes)]
    pub(crate) value_bytes: usize,
    /// Seconds to measure, both before and during the attack.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    pub(crate) system: System,
    /// Publish latency before the attack.
    #[serde(rename = "calm")]
    baseline: Summary,
    attacked: Summary,
    memory_kib_before: u64,
    memory_kib_max: u64,
    /// Time until all slow-header connections were closed, from when all attackers were connected.
    #[serde(rename = "heads_gone_seconds")]
    slow_requests_closed_seconds: f64,
    #[serde(rename = "all_gone_seconds")]
    all_closed_seconds: f64,
    server_cores: f64,
    /// Cores used by the load generator.
    load_cores: f64,
    failed: u64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let under_test = options.systems.under_test(options.setup.clone(), System::uses_repl_api);
    let mut report = Report::begin("slowloris", &under_test.setup, options.clone())?;
    let Options { slow_requests, streams, publishers, .. } = options;
    let workload = format!("{slow_requests} slow requests, {streams} streams");
    let measure = async |running: &mut RunningSystem| measure(running, options).await;
    measure_each(&mut report, &under_test, slow_requests + streams + publishers, &workload, measure).await?;
    Ok(report)
}

async fn measure(running: &RunningSystem, options: &Options) -> Result<Measurement> {
    let publishers = || {
        let pace = Pace::Rate(options.rate);
        Publishers::start(Load::new(running.publish_endpoint.clone(), options.publishers, options.value_bytes, pace))
    };
    let baseline = publishers()?;
    sleep_seconds(1.0).await;
    baseline.measure(true);
    sleep_seconds(options.seconds).await;
    let baseline = baseline.stop().await?;
    let SubscribeEndpoint::Sse { servers, path, .. } = running.subscribe_endpoint()? else {
        unreachable!("repl speaks SSE")
    };
    let server = *servers.first().context("no server")?;
    let memory_kib_before = running.memory()?.rss_kib;

    let load = publishers()?;
    let attackers = Attackers::start(server, options.slow_requests, options.streams, path).await?;
    let connected = Instant::now();
    let begin = running.snapshot().await?;
    load.measure(true);
    let (mut memory_kib_max, mut slow_requests_closed, mut end) = (0, None, None);
    let (all_closed, end) = loop {
        sleep(POLL_EVERY).await;
        memory_kib_max = memory_kib_max.max(running.memory()?.rss_kib);
        let elapsed = connected.elapsed();
        if attackers.trickling() == 0 {
            slow_requests_closed.get_or_insert(elapsed);
        }
        if end.is_none() && elapsed.as_secs_f64() >= options.seconds {
            load.measure(false);
            end = Some(running.snapshot().await?);
        }
        let streams = running.counters().await?.get("http_streams");
        match end.take() {
            Some(end) if slow_requests_closed.is_some() && streams < 1.0 => break (elapsed, end),
            unfinished => end = unfinished,
        }
        ensure!(elapsed < GIVE_UP_AFTER, "attackers are still connected after {} s", GIVE_UP_AFTER.as_secs());
    };
    let interval = begin.until(end);
    let totals = load.stop().await?;
    Ok(Measurement {
        system: running.system,
        baseline: baseline.latencies.summary(),
        attacked: totals.latencies.summary(),
        memory_kib_before,
        memory_kib_max,
        slow_requests_closed_seconds: slow_requests_closed.unwrap_or(all_closed).as_secs_f64(),
        all_closed_seconds: all_closed.as_secs_f64(),
        server_cores: interval.server_cores(),
        load_cores: interval.load_cores(),
        failed: baseline.refused + baseline.unknown + totals.refused + totals.unknown,
    })
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &[
        "system",
        // The baseline, before the attack.
        "calm p50 ms",
        "calm p99 ms",
        "attacked p50 ms",
        "attacked p99 ms",
        "memory + MiB",
        // The time until the connections with slow request headers were closed.
        "heads gone after s",
        "all gone after s",
        "server cores",
        "load cores",
        "failed",
    ];

    fn cells(&self) -> Vec<String> {
        let Self { baseline, attacked, .. } = self;
        let start = [self.system.name().to_owned()];
        let latencies = [baseline.p50_us, baseline.p99_us, attacked.p50_us, attacked.p99_us].map(ms);
        let increase = to_f64(self.memory_kib_max) - to_f64(self.memory_kib_before);
        let values = [
            increase / 1024.0,
            self.slow_requests_closed_seconds,
            self.all_closed_seconds,
            self.server_cores,
            self.load_cores,
        ];
        let end = [report::count(usize::try_from(self.failed).unwrap_or(usize::MAX))];
        start.into_iter().chain(latencies).chain(values.map(number)).chain(end).collect()
    }

    fn violation(&self) -> Option<String> {
        (self.failed > 0).then(|| format!("{} publishes failed under attack", self.failed))
    }
}
