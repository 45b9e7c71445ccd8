//! `publish`: throughput and cost of acknowledged messages, which are durable for `repl`.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use super::{measure_each, sleep_seconds, wait_until};
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::meter::counts::{ratio, to_f64};
use crate::meter::histogram::Summary;
use crate::meter::process;
use crate::parse;
use crate::report::figure::{Figure, Kind};
use crate::report::plot::{Plot, lines};
use crate::report::{self, Report, Row, latency, number, repl_only};
use crate::systems::{RunningSystem, Selection, Setup, System};

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "repl,repl-3", help = Selection::HELP)]
    #[serde(skip)]
    pub(crate) systems: Selection,
    /// Publishing connections, each with one request at a time.
    #[arg(long, value_name = "N,…", default_value = "1,64,256", value_parser = parse::count, value_delimiter = ',')]
    pub(crate) publishers: Vec<usize>,
    /// Messages per request; more than one are sent as NDJSON, which only repl takes.
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse::count)]
    pub(crate) batch: usize,
    /// Give each message an idempotency key.
    #[arg(long = "keys")]
    #[serde(rename = "keys")]
    pub(crate) idempotency_keys: bool,
    /// Topics to publish to.
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse::count)]
    pub(crate) topics: usize,
    /// Bytes of a message's value.
    #[arg(long, value_name = "N", default_value = "200", value_parser = parse::value_bytes)]
    pub(crate) value_bytes: usize,
    /// Publish only to the leader, as with other systems, instead of all nodes.
    #[arg(long)]
    pub(crate) leader_only: bool,
    /// Seconds to measure each workload.
    #[arg(long, value_name = "SECONDS", default_value = "5", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    /// Seconds of load before measuring.
    #[arg(long = "warm-up", value_name = "SECONDS", default_value = "1", value_parser = parse::seconds)]
    pub(crate) warm_up_seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

/// The result of one workload.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    pub(crate) system: System,
    pub(crate) publishers: usize,
    pub(crate) batch: usize,
    pub(crate) acks_per_second: f64,
    pub(crate) ack: Summary,
    /// Cores used by all nodes.
    server_cores: f64,
    pub(crate) acks_per_server_cpu_second: f64,
    /// The memory of all processes at the end.
    pub(crate) pss_mib: f64,
    /// Per node, since each node writes and fsyncs every message. This and the next fields are only known for `repl`.
    messages_per_fsync: f64,
    entries_per_fsync: f64,
    messages_per_entry: f64,
    fsync_ms: f64,
    /// The bytes written to disk per message and node, including what other programs write to that disk meanwhile.
    disk_bytes_per_message: Option<f64>,
    /// CPU time of one follower.
    pub(crate) follower_us_per_entry: Option<f64>,
    elections: f64,
    /// Cores used by the load generator.
    load_cores: f64,
    /// Counts for the whole run, not only while measuring.
    acknowledged: u64,
    /// Messages whose publish has an unknown outcome.
    unknown: u64,
    refused: u64,
    /// Number of messages stored, if the system reports it.
    stored: Option<u64>,
    /// Log entries, summed over nodes.
    entries: f64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    // axum stores nothing: it shows what the HTTP request alone costs.
    let is_supported =
        |system: System| (system.stores_messages() || system == System::Axum) && system.takes_batches_of(options.batch);
    let under_test = options.systems.under_test(options.setup.clone(), is_supported);
    let mut report = Report::begin("publish", &under_test.setup, options.clone())?;
    for publishers in &options.publishers {
        let workload = format!("{publishers} publishers");
        let measure = async |running: &mut RunningSystem| measure(options, running, *publishers).await;
        measure_each(&mut report, &under_test, *publishers, &workload, measure).await?;
    }
    Ok(report)
}

async fn measure(options: &Options, running: &RunningSystem, publishers: usize) -> Result<Measurement> {
    let mut publish_endpoint = running.publish_endpoint.clone();
    if let Some(cluster) = &running.cluster {
        if running.system.uses_repl_api() {
            cluster.create_topics("bench", options.topics).await?;
        }
        if options.leader_only {
            publish_endpoint = cluster.leader_endpoint(publish_endpoint).await?;
        }
    }
    let followers = running.followers().await?;
    let follower_time = || followers.iter().copied().map(process::cpu_time).sum::<Result<Duration>>();
    let begin = running.snapshot().await?;
    let load = Publishers::start(Load {
        topics: options.topics,
        batch: options.batch,
        key_prefix: options.idempotency_keys.then(|| "key".to_owned()),
        ..Load::new(publish_endpoint, publishers, options.value_bytes, Pace::ClosedLoop)
    })?;
    sleep_seconds(options.warm_up_seconds).await;
    let (before, acknowledged_before) = (running.begin().await?, load.acknowledged());
    let (follower_before, disk_before) = (follower_time()?, running.disk_bytes());
    load.measure(true);
    sleep_seconds(options.seconds).await;
    wait_until(|| load.acknowledged() > acknowledged_before).await;
    load.measure(false);
    let acknowledged = load.acknowledged() - acknowledged_before;
    let follower_us = follower_time()?.saturating_sub(follower_before).as_secs_f64() * 1e6;
    let disk_bytes = running.system.repl_nodes().and_then(|_| Some(running.disk_bytes()? - disk_before?));
    let interval = running.end(before, "publish", acknowledged).await?;
    let totals = load.stop().await?;

    let nodes = running.system.repl_nodes().unwrap_or(1);
    let (fsyncs, entries) =
        (interval.increase("log_fsync_duration_seconds_count"), interval.increase("log_entries_total"));
    let messages_of_all_nodes = to_f64(acknowledged) * to_f64(nodes as u64);
    let follower_entries = entries * to_f64(followers.len() as u64) / to_f64(nodes as u64);
    Ok(Measurement {
        system: running.system,
        publishers,
        batch: options.batch,
        acks_per_second: interval.per_second(acknowledged),
        ack: totals.latencies.summary(),
        server_cores: interval.server_cores(),
        acks_per_server_cpu_second: interval.per_server_cpu_second(acknowledged),
        pss_mib: to_f64(running.memory()?.pss_kib) / 1024.0,
        messages_per_fsync: ratio(messages_of_all_nodes, fsyncs),
        entries_per_fsync: ratio(entries, fsyncs),
        messages_per_entry: ratio(messages_of_all_nodes, entries),
        fsync_ms: ratio(interval.increase("log_fsync_duration_seconds_sum") * 1_000.0, fsyncs),
        disk_bytes_per_message: disk_bytes.map(|bytes| ratio(to_f64(bytes), messages_of_all_nodes)),
        follower_us_per_entry: (follower_entries > 0.0).then(|| follower_us / follower_entries),
        elections: interval.elections(nodes),
        load_cores: interval.load_cores(),
        acknowledged: totals.acknowledged,
        unknown: totals.unknown,
        refused: totals.refused,
        stored: running.stored(options.topics).await?,
        entries: begin.until(running.snapshot().await?).increase("log_entries_total"),
    })
}

impl Measurement {
    /// Checks that all acknowledged messages are stored, and none that was not sent. Skipped for systems that don't
    /// report a count.
    fn error_summary(&self) -> Option<String> {
        let Self { acknowledged, unknown, refused, stored, .. } = *self;
        let stored = stored.unwrap_or(acknowledged);
        let exact = (acknowledged..=acknowledged + unknown).contains(&stored);
        (!exact || unknown + refused > 0).then(|| {
            format!("{acknowledged} messages acknowledged, {stored} stored, {refused} refused, {unknown} unknown")
        })
    }
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &[
        "system",
        "publishers",
        "batch",
        "acks/s",
        "p50 ms",
        "p99 ms",
        "max ms",
        "server cores",
        "acks/CPU-s",
        "msgs/fsync",
        "entries/fsync",
        "fsync ms",
        "elections",
        "disk B/msg",
        "follower µs/entry",
        "load cores",
        "errors",
    ];

    fn cells(&self) -> Vec<String> {
        let [p50, p99, max] = latency(&self.ack);
        let start = [self.system.name().to_owned(), report::count(self.publishers), report::count(self.batch)];
        let start = start.into_iter().chain([number(self.acks_per_second), p50, p99, max]);
        let values = [self.server_cores, self.acks_per_server_cpu_second].map(number);
        let repl_values = [self.messages_per_fsync, self.entries_per_fsync, self.fsync_ms, self.elections];
        let repl_values = repl_values.map(|value| repl_only(self.system, value));
        let [disk, follower] = [self.disk_bytes_per_message, self.follower_us_per_entry].map(report::optional);
        let errors = self.error_summary().unwrap_or_else(|| "–".to_owned());
        start.chain(values).chain(repl_values).chain([disk, follower, number(self.load_cores), errors]).collect()
    }

    fn violation(&self) -> Option<String> {
        self.system.repl_nodes()?;
        self.error_summary().map(|errors| format!("{}, {} publishers: {errors}", self.system.name(), self.publishers))
    }

    fn compared(&self) -> Vec<Figure> {
        vec![
            Figure::new("publishers: acks/s", Kind::Throughput, self.acks_per_second),
            Figure::p50("publishers: ack", self.ack),
            Figure::p99("publishers: ack", self.ack),
            Figure::new("nodes: acks/CPU-s", Kind::Throughput, self.acks_per_server_cpu_second),
            Figure::new("nodes: elections", Kind::Incidents, self.elections),
        ]
    }

    fn plots(rows: &[Self]) -> Vec<Plot> {
        let by = |y: fn(&Self) -> f64| {
            let name = |row: &Self| match row.batch {
                1 => row.system.name().to_owned(),
                batch => format!("{}, batches of {batch}", row.system.name()),
            };
            lines(rows.iter().map(|row| (name(row), row.publishers as f64, y(row))))
        };
        vec![
            Plot::lines(
                "acks-per-cpu",
                "Durable publishes per second of server CPU",
                ("publishers, one request at a time each", "acks / CPU-s"),
                by(|row| row.acks_per_server_cpu_second),
            ),
            Plot::lines(
                "acks",
                "Durable publishes per second",
                ("publishers, one request at a time each", "acks / s"),
                by(|row| row.acks_per_second),
            ),
        ]
    }
}
