//! `fanout`: throughput to the subscribers of one topic, and the cost of a delivery.

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use super::delivery::{self, LoadLimit, Workload};
use crate::parse;
use crate::report::figure::Figure;
use crate::report::plot::{Plot, lines};
use crate::report::{self, Report, Row, latency, ms, number, repl_only};
use crate::systems::{Clients, Selection, Setup};

#[derive(Args, Debug)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "repl", help = Selection::HELP)]
    pub(crate) systems: Selection,
    /// Streams that are open.
    #[arg(long, value_name = "N,…", default_value = "100,1000", value_parser = parse::count, value_delimiter = ',')]
    pub(crate) subscribers: Vec<usize>,
    /// Publishing connections, each with one request at a time.
    #[arg(long, value_name = "N", default_value = "32", value_parser = parse::count)]
    pub(crate) publishers: usize,
    /// Maximum number of messages sent but not yet delivered.
    #[arg(long, value_name = "N", default_value = "256", value_parser = parse::count)]
    pub(crate) in_flight: usize,
    /// Messages per request; more than one are sent as NDJSON, which only repl takes.
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse::count)]
    pub(crate) batch: usize,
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

/// The result of a saturated workload.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement(pub(crate) delivery::Measurement);

pub(crate) async fn run(options: &Options) -> Result<Report<Workload, Measurement>> {
    let setup = Setup { clients: options.clients, ..options.setup.clone() };
    let workload = Workload {
        under_test: options
            .systems
            .under_test(setup, |system| system.fans_out() && system.takes_batches_of(options.batch)),
        subscribers: options.subscribers.clone(),
        publishers: options.publishers,
        limit: LoadLimit::InFlight(options.in_flight),
        batch: options.batch,
        value_bytes: options.value_bytes,
        seconds: options.seconds,
        warm_up_seconds: options.warm_up_seconds,
    };
    delivery::run("fanout", &workload, Measurement).await
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &[
        "system",
        "subscribers",
        "publishes/s",
        "deliveries/s",
        "server cores",
        "publishes/CPU-s",
        "deliveries/CPU-s",
        "wire B/delivery",
        // Messages per socket read of a subscriber, and per batch that `repl` writes.
        "frames/read",
        "frames/batch",
        "B/delivery",
        "p50 ms",
        "p99 ms",
        "max ms",
        "ack p50 ms",
        // Different message orders among subscribers.
        "orders",
        "elections",
        // Used by the load generator.
        "load cores",
        "errors",
    ];

    fn cells(&self) -> Vec<String> {
        let Self(row) = self;
        let start = [row.system.name().to_owned(), report::count(row.subscribers)];
        let values = [
            row.publishes_per_second,
            row.deliveries_per_second,
            row.server_cores,
            row.publishes_per_server_cpu_second,
            row.deliveries_per_server_cpu_second,
            row.wire_bytes_per_delivery,
            row.frames_per_read,
        ];
        let repl_values = [row.frames_per_batch, row.bytes_per_delivery].map(|value| repl_only(row.system, value));
        let start = start.into_iter().chain(values.map(number)).chain(repl_values).chain(latency(&row.delivery));
        let end = [
            ms(row.ack.p50_us),
            report::count(row.distinct_orderings),
            repl_only(row.system, row.elections),
            number(row.load_cores),
        ];
        start.chain(end).chain([row.error_summary()]).collect()
    }

    fn violation(&self) -> Option<String> {
        self.0.violation()
    }

    fn compared(&self) -> Vec<Figure> {
        self.0.compared()
    }

    fn plots(rows: &[Self]) -> Vec<Plot> {
        let by = |y: fn(&delivery::Measurement) -> f64| {
            lines(rows.iter().map(|Self(row)| (row.system.name(), row.subscribers as f64, y(row))))
        };
        vec![
            Plot::lines(
                "deliveries",
                "Deliveries per second of server CPU",
                ("subscribers of one topic", "deliveries / CPU-s"),
                by(|row| row.deliveries_per_server_cpu_second),
            ),
            Plot::lines(
                "publishes",
                "Publishes per second",
                ("subscribers of one topic", "publishes / s"),
                by(|row| row.publishes_per_second),
            ),
        ]
    }
}
