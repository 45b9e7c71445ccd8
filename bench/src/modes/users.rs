//! `users`: each user has a topic of their own, and each message goes to one user. The cost of a publish with its
//! delivery, at a fixed rate.

use anyhow::Result;
use clap::Args;
use serde::Serialize;

use super::delivery::{self, LoadLimit, Workload};
use crate::load::audience::Audience;
use crate::parse;
use crate::report::figure::Figure;
use crate::report::{self, Report, Row, latency, ms, number, optional};
use crate::systems::{Clients, Selection, Setup, System};

#[derive(Args, Debug)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "repl", help = Selection::HELP)]
    pub(crate) systems: Selection,
    /// Users, each with a stream of their own topic and two shared ones.
    #[arg(long, value_name = "N,…", default_value = "2000", value_parser = parse::count, value_delimiter = ',')]
    pub(crate) users: Vec<usize>,
    /// Connections that take turns publishing.
    #[arg(long, value_name = "N", default_value = "8", value_parser = parse::count)]
    pub(crate) publishers: usize,
    /// Messages per second, each to one user, regardless of responses.
    #[arg(long, value_name = "N", default_value = "1000", value_parser = parse::rate)]
    pub(crate) rate: f64,
    /// Bytes of a message's value.
    #[arg(long, value_name = "N", default_value = "130", value_parser = parse::value_bytes)]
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

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement(pub(crate) delivery::Measurement);

pub(crate) async fn run(options: &Options) -> Result<Report<Workload, Measurement>> {
    let setup = Setup { clients: Clients { audience: Audience::OneUser, ..options.clients }, ..options.setup.clone() };
    let workload = Workload {
        under_test: options.systems.under_test(setup, System::fans_out),
        subscribers: options.users.clone(),
        publishers: options.publishers,
        limit: LoadLimit::Rate(options.rate),
        batch: 1,
        value_bytes: options.value_bytes,
        seconds: options.seconds,
        warm_up_seconds: options.warm_up_seconds,
    };
    delivery::run("users", &workload, Measurement).await
}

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
