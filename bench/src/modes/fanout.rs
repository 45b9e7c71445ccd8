//! `fanout`: throughput to the subscribers of one topic, and the cost of a delivery.

use serde::Serialize;

use super::delivery;
use crate::report::figure::Figure;
use crate::report::plot::{Plot, lines};
use crate::report::{self, Row, latency, ms, number, repl_only};

/// The result of a saturated workload.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement(pub(crate) delivery::Measurement);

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
