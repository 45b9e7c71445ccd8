//! `outbox`: the latency from a PostgreSQL row to a subscriber at a low rate, and the throughput with a backlog.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::Serialize;
use tokio::time::{sleep, sleep_until};

use super::measure_each;
use crate::load::message::{Clock, PayloadCodec, SequenceTag};
use crate::load::sequence::DeliveryErrors;
use crate::load::subscribers::{self, Subscribers};
use crate::load::window::Window;
use crate::meter::counts::to_f64;
use crate::meter::histogram::Summary;
use crate::parse;
use crate::report::{Report, Row, latency, number};
use crate::systems::{Postgres, RunningSystem, Selection, Setup, System, SystemsUnderTest};

const INSERT: &str = "insert into repl_outbox (topic, value) select 'bench:0', unnest($1::text[])::json";

/// Waiting ends when nothing has arrived for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "repl,repl-3", help = Selection::HELP)]
    #[serde(skip)]
    pub(crate) systems: Selection,
    /// Transactions per second, each with one row.
    #[arg(long, value_name = "N", default_value = "100", value_parser = parse::rate)]
    pub(crate) rate: f64,
    /// Seconds to measure their latency.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    /// Rows that are then committed at once.
    #[arg(long, value_name = "N", default_value = "200000", value_parser = parse::count)]
    pub(crate) rows: usize,
    /// Bytes of a message's value.
    #[arg(long, value_name = "N", default_value = "150", value_parser = parse::value_bytes)]
    pub(crate) value_bytes: usize,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    system: System,
    /// The latency from the start of a single row's insert to its event, including the commit.
    delivery: Summary,
    /// The throughput, timed from the commit of all rows to the event of the last one.
    rows_per_second: f64,
    #[serde(rename = "faults")]
    errors: DeliveryErrors,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let SystemsUnderTest { systems, setup } = options.systems.under_test(options.setup.clone(), System::uses_repl_api);
    let mut report = Report::begin("outbox", &setup, options.clone())?;
    if !Postgres::is_installed() {
        report.skipped.insert("postgresql", "it is not installed".to_owned());
        return Ok(report);
    }
    for system in systems {
        let postgres = Postgres::start(&setup).await?;
        // The topic keeps all rows, so that the subscriber misses none if it falls behind.
        let (url_file, kept) = (postgres.url_file(), options.rows.max(1_000).to_string());
        let flags = ["--outbox-url-file", &url_file, "--max-messages", &kept, "--max-bytes", "100GB"];
        let under_test = SystemsUnderTest { systems: vec![system], setup: setup.with_flags(&flags) };
        let measure = async |running: &mut RunningSystem| measure(running, &postgres, options).await;
        measure_each(&mut report, &under_test, 1, &format!("{} rows", options.rows), measure).await?;
    }
    Ok(report)
}

async fn measure(running: &RunningSystem, postgres: &Postgres, options: &Options) -> Result<Measurement> {
    let (codec, clock, window) =
        (PayloadCodec::new(options.value_bytes), Clock::start(), Arc::new(Window::unbounded(1)));
    let streams = subscribers::open(running.subscribe_endpoint()?, 1).await?;
    let readers = Subscribers::start(streams, 1, 1, codec.clone(), clock, Arc::clone(&window));
    let (client, mut sent) = (postgres.connect().await?, 0);
    let statement = client.prepare(INSERT).await?;
    let mut insert = async |rows: usize| {
        let value = |_| {
            let mut value = String::new();
            sent += 1;
            codec.write(SequenceTag { publisher: 0, number: sent }, clock.now_us(), &mut value);
            value
        };
        let values: Vec<String> = (0..rows).map(value).collect();
        client.execute(&statement, &[&values]).await.map(|_| sent).context("can't insert")
    };
    // The arrival of this row shows that the leader has connected to the database.
    let mut last = insert(1).await?;
    wait_for_deliveries(&window, last).await?;

    readers.measure(true);
    let (began, mut due_seconds) = (Instant::now(), 0.0);
    while due_seconds < options.seconds {
        sleep_until((began + Duration::from_secs_f64(due_seconds)).into()).await;
        last = insert(1).await?;
        // The intervals are random, so that the inserts don't synchronise with the leader's polls.
        due_seconds += 2.0 * fastrand::f64() / options.rate;
    }
    wait_for_deliveries(&window, last).await?;
    readers.measure(false);

    last = insert(options.rows).await?;
    let committed = Instant::now();
    wait_for_deliveries(&window, last).await?;
    let rows_per_second = to_f64(u64::try_from(options.rows)?) / committed.elapsed().as_secs_f64();
    let delivery = readers.latencies();
    Ok(Measurement { system: running.system, delivery, rows_per_second, errors: readers.finish(&[last]).await?.errors })
}

async fn wait_for_deliveries(window: &Window, count: u64) -> Result<()> {
    let (mut delivered, mut progressed) = (0, Instant::now());
    while delivered < count {
        ensure!(progressed.elapsed() < STALL_TIMEOUT, "only {delivered} of {count} rows have arrived");
        sleep(Duration::from_millis(2)).await;
        if window.deliveries() > delivered {
            (delivered, progressed) = (window.deliveries(), Instant::now());
        }
    }
    Ok(())
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &["system", "p50 ms", "p99 ms", "max ms", "waiting rows/s"];

    fn cells(&self) -> Vec<String> {
        let [p50, p99, max] = latency(&self.delivery);
        vec![self.system.name().to_owned(), p50, p99, max, number(self.rows_per_second)]
    }

    fn violation(&self) -> Option<String> {
        (self.errors != DeliveryErrors::default()).then(|| format!("{:?}", self.errors))
    }
}
