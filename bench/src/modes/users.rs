//! `users`: each user has a topic of their own, and each message goes to one user. The cost of a publish with its
//! delivery, at a fixed rate.

use serde::Serialize;

use super::delivery;
use crate::report::figure::Figure;
use crate::report::{self, Row, latency, ms, number, optional};

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement(pub(crate) delivery::Measurement);

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &[
        "system",
        "users",
        "publishes/s",
        "CPU µs/message",
        "wire B/delivery",
        "p50 ms",
        "p99 ms",
        "max ms",
        "ack p50 ms",
        "ack p99 ms",
        "msgs/fsync",
        "server cores",
        // Used by the load generator.
        "load cores",
        "errors",
    ];

    fn cells(&self) -> Vec<String> {
        let Self(row) = self;
        let start = [row.system.name().to_owned(), report::count(row.subscribers)];
        let values = [row.publishes_per_second, row.server_us_per_delivery, row.wire_bytes_per_delivery].map(number);
        let acks = [row.ack.p50_us, row.ack.p99_us].map(ms);
        let end =
            [optional(row.messages_per_fsync), number(row.server_cores), number(row.load_cores), row.error_summary()];
        start.into_iter().chain(values).chain(latency(&row.delivery)).chain(acks).chain(end).collect()
    }

    fn violation(&self) -> Option<String> {
        self.0.violation()
    }

    fn compared(&self) -> Vec<Figure> {
        self.0.compared()
    }
}
