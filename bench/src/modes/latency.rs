//! `latency`: latency at a moderate rate, and the cost of a delivery without batching. An open loop: latencies count
//! from when a message should have been sent.

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use super::delivery::{self, LoadLimit, Workload};
use crate::parse;
use crate::report::plot::Plot;
use crate::report::{self, Report, Row, latency, ms, number};
use crate::systems::{Clients, Selection, Setup, System};

#[derive(Args, Debug)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "repl", help = Selection::HELP)]
    pub(crate) systems: Selection,
    /// Streams that are open.
    #[arg(long, value_name = "N,…", default_value = "1000", value_parser = parse::count, value_delimiter = ',')]
    pub(crate) subscribers: Vec<usize>,
    /// Connections that take turns publishing.
    #[arg(long, value_name = "N", default_value = "8", value_parser = parse::count)]
    pub(crate) publishers: usize,
    /// Messages per second, regardless of responses.
    #[arg(long, value_name = "N", default_value = "20", value_parser = parse::rate)]
    pub(crate) rate: f64,
    /// Bytes of a message's value.
    #[arg(long, value_name = "N", default_value = "150", value_parser = parse::value_bytes)]
    pub(crate) value_bytes: usize,
    /// Seconds to measure each workload.
    #[arg(long, value_name = "SECONDS", default_value = "5", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    /// Seconds of load before measuring.
    #[arg(long = "warm-up", value_name = "SECONDS", default_value = "1", value_parser = parse::seconds)]
    pub(crate) warm_up_seconds: f64,
    #[command(flatten)]
    pub(crate) clients: Clients,
    #[command(flatten)]
    pub(crate) setup: Setup,
}

/// The result of a workload at a fixed rate.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement(pub(crate) delivery::Measurement);

pub(crate) async fn run(options: &Options) -> Result<Report<Workload, Measurement>> {
    let setup = Setup { clients: options.clients, ..options.setup.clone() };
    let workload = Workload {
        under_test: options.systems.under_test(setup, System::fans_out),
        subscribers: options.subscribers.clone(),
        publishers: options.publishers,
        limit: LoadLimit::Rate(options.rate),
        batch: 1,
        value_bytes: options.value_bytes,
        seconds: options.seconds,
        warm_up_seconds: options.warm_up_seconds,
    };
    delivery::run("latency", &workload, Measurement).await
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &[
        "system",
        "subscribers",
        "publishes/s",
        "CPU µs/delivery",
        "wire B/delivery",
        "p50 ms",
        "p90 ms",
        "p99 ms",
        "max ms",
        "ack p50 ms",
        "ack p99 ms",
        "server cores",
        // Used by the load generator.
        "load cores",
        "errors",
    ];

    fn cells(&self) -> Vec<String> {
        let Self(row) = self;
        let [p50, p99, max] = latency(&row.delivery);
        let start = [row.system.name().to_owned(), report::count(row.subscribers)];
        let values = [row.publishes_per_second, row.server_us_per_delivery, row.wire_bytes_per_delivery].map(number);
        let latencies = [p50, ms(row.delivery.p90_us), p99, max, ms(row.ack.p50_us), ms(row.ack.p99_us)];
        let end = [number(row.server_cores), number(row.load_cores), row.error_summary()];
        start.into_iter().chain(values).chain(latencies).chain(end).collect()
    }

    fn violation(&self) -> Option<String> {
        self.0.violation()
    }

    fn plots(rows: &[Self]) -> Vec<Plot> {
        // One bar per system, for the largest number of subscribers.
        let most = rows.iter().map(|Self(row)| row.subscribers).max().unwrap_or(0);
        let rows: Vec<_> = rows.iter().map(|Self(row)| row).filter(|row| row.subscribers == most).collect();
        let bars = |y: fn(&delivery::Measurement) -> f64| {
            rows.iter().map(|row| (row.system.name().to_owned(), y(row))).collect()
        };
        vec![
            Plot::bars(
                "paced-cpu",
                &format!("Server CPU of one delivery, {most} subscribers, nothing to coalesce"),
                "µs / delivery",
                bars(|row| row.server_us_per_delivery),
            ),
            Plot::bars(
                "paced-latency",
                &format!("Publish to delivery, 99th percentile, {most} subscribers"),
                "ms",
                bars(|row| row.delivery.p99_us as f64 / 1_000.0),
            ),
        ]
    }
}
