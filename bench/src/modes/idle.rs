//! `idle`: memory and CPU time per idle subscriber.

use std::time::Duration;

use anyhow::{Error, Result};
use clap::Args;
use serde::Serialize;
use tokio::task::JoinSet;

use super::{measure_each, sleep_seconds};
use crate::load::subscribers;
use crate::meter::counts::to_f64;
use crate::parse;
use crate::report::plot::Plot;
use crate::report::{self, Report, Row, number};
use crate::systems::{Clients, RunningSystem, Selection, Setup, System};
use crate::wire::Stream;

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "repl", help = Selection::HELP)]
    #[serde(skip)]
    pub(crate) systems: Selection,
    /// Streams that are open.
    #[arg(long, value_name = "N,…", default_value = "1000,10000", value_parser = parse::count, value_delimiter = ',')]
    pub(crate) subscribers: Vec<usize>,
    /// Seconds over which they open. One heartbeat interval spreads their timers evenly.
    #[arg(long = "arrival", value_name = "SECONDS", default_value = "0", value_parser = parse::seconds)]
    pub(crate) arrival_seconds: f64,
    /// Seconds to hold them open.
    #[arg(long, value_name = "SECONDS", default_value = "3", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) clients: Clients,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    pub(crate) system: System,
    pub(crate) clients: Clients,
    pub(crate) subscribers: usize,
    rss_kib_before: u64,
    rss_kib: u64,
    pss_kib_before: u64,
    pss_kib: u64,
    pub(crate) pss_kib_per_subscriber: f64,
    rss_kib_per_subscriber: f64,
    server_cores: f64,
    server_us_per_subscriber_second: f64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let setup = Setup { clients: options.clients, ..options.setup.clone() };
    let under_test = options.systems.under_test(setup, System::fans_out);
    let mut report = Report::begin("idle", &under_test.setup, options.clone())?;
    // Each count gets freshly started servers, since they may not release memory.
    for subscribers in &options.subscribers {
        let workload = format!("{subscribers} subscribers");
        let measure = async |running: &mut RunningSystem| measure(running, *subscribers, options).await;
        measure_each(&mut report, &under_test, *subscribers, &workload, measure).await?;
    }
    Ok(report)
}

async fn measure(running: &RunningSystem, count: usize, options: &Options) -> Result<Measurement> {
    // Make one request of each kind first, to exclude one-time allocations.
    drop(subscribers::open(running.subscribe_endpoint()?, 1).await?);
    running.counters().await?;
    let before = running.memory()?;
    // If the streams open at once, their heartbeats are due together, which makes them cheaper.
    let arrival = Duration::from_secs_f64(options.arrival_seconds);
    let streams = subscribers::open_over(running.subscribe_endpoint()?, count, arrival).await?;
    let mut readers: JoinSet<_> = streams.into_iter().map(keep_reading).collect();
    let start = running.begin().await?;
    sleep_seconds(options.seconds).await;
    let interval = running.end(start, "stream", count as u64).await?;
    let after = running.memory()?;
    if let Some(error) = readers.try_join_next() {
        return Err(error?.context("an idle stream has ended"));
    }
    readers.shutdown().await;
    let per_subscriber = |before: u64, after: u64| (to_f64(after) - to_f64(before)) / to_f64(count as u64);
    Ok(Measurement {
        system: running.system,
        clients: running.clients,
        subscribers: count,
        rss_kib_before: before.rss_kib,
        rss_kib: after.rss_kib,
        pss_kib_before: before.pss_kib,
        pss_kib: after.pss_kib,
        pss_kib_per_subscriber: per_subscriber(before.pss_kib, after.pss_kib),
        rss_kib_per_subscriber: per_subscriber(before.rss_kib, after.rss_kib),
        server_cores: interval.server_cores(),
        server_us_per_subscriber_second: interval.server_cores() * 1e6 / to_f64(count as u64),
    })
}

/// Reads heartbeats and answers pings, until the stream fails.
async fn keep_reading(mut stream: Stream) -> Error {
    loop {
        if let Err(error) = stream.read(|_| ()).await {
            return error;
        }
    }
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &[
        "system",
        "subscribers",
        "KiB each (PSS)",
        "KiB each (RSS)",
        "PSS MiB before",
        "PSS MiB",
        "server cores",
        "CPU µs/s each",
    ];

    fn cells(&self) -> Vec<String> {
        let mib = |kib: u64| to_f64(kib) / 1024.0;
        let values = [
            self.pss_kib_per_subscriber,
            self.rss_kib_per_subscriber,
            mib(self.pss_kib_before),
            mib(self.pss_kib),
            self.server_cores,
            self.server_us_per_subscriber_second,
        ];
        let start = [self.system.name().to_owned(), report::count(self.subscribers)];
        start.into_iter().chain(values.map(number)).collect()
    }

    fn violation(&self) -> Option<String> {
        None
    }

    fn plots(rows: &[Self]) -> Vec<Plot> {
        let most = rows.iter().map(|row| row.subscribers).max().unwrap_or(0);
        let rows = rows.iter().filter(|row| row.subscribers == most);
        let bars = rows.map(|row| (row.system.name().to_owned(), row.pss_kib_per_subscriber)).collect();
        vec![Plot::bars(
            "idle",
            &format!("Memory of the server for each of {most} idle subscribers"),
            "KiB (PSS)",
            bars,
        )]
    }
}
