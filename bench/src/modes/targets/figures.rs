//! The tables and plots of the performance page: few columns, and the median of each metric.

use std::collections::BTreeSet;

use super::Options;
use super::evaluate::ms;
use super::plan::{FanoutRuns, Measurements, PublishRuns};
use super::runs::Runs;
use crate::report::plot::Plot;
use crate::report::{Row, Table, count, optional};
use crate::systems::System;

/// A column header, and the function that reads its value from a row.
type Column<R> = (&'static str, fn(&R) -> Option<f64>);

/// Tables by the name of their `<!-- marker -->` in the page.
pub(super) fn tables(results: &Measurements) -> Vec<(&'static str, Table)> {
    // Fan-out at a low, fixed publish rate.
    let paced = table(
        &results.paced,
        &["System"],
        |row| vec![name(row.0.system)],
        &[
            ("CPU µs/delivery", |row| Some(row.0.server_us_per_delivery)),
            ("Ack p50 ms", |row| Some(ms(row.0.ack.p50_us))),
            ("Delivery p50 ms", |row| Some(ms(row.0.delivery.p50_us))),
            ("Delivery p99 ms", |row| Some(ms(row.0.delivery.p99_us))),
        ],
    );
    let resume = table(
        &results.resume,
        &["Subscribers"],
        |row| vec![count(row.subscribers)],
        &[
            ("All caught up, s", |row| Some(row.caught_up_seconds)),
            ("Ack p99 before, ms", |row| Some(ms(row.baseline_ack.p99_us))),
            ("Ack p99 during, ms", |row| Some(ms(row.ack.p99_us))),
        ],
    );
    let failover = table(
        &results.failover,
        &["Leaders killed"],
        |row| vec![count(row.kills)],
        &[("Median ms", |row| Some(ms(row.downtime.p50_us))), ("Longest ms", |row| Some(ms(row.downtime.max_us)))],
    );
    vec![
        ("latency", paced),
        ("wide", results.by_subscribers.table()),
        ("publish", publishes(&results.publish)),
        ("batches", publishes(&results.batches)),
        // These two use the Mercure protocol.
        ("hub-fanout", results.hub_saturated.table()),
        ("hub-publish", publishes(&results.hub_publish)),
        ("resume", resume),
        ("failover", failover),
    ]
}

pub(super) fn plots(results: &Measurements, options: &Options) -> Vec<Plot> {
    let Measurements { paced, saturated, idle, publish, .. } = results;
    let cpu = bars(|system| paced.median(|row| row.0.system == system, |row| row.0.server_us_per_delivery));
    let deliveries = bars(|system| saturated.per_cpu_second(system));
    let memory = bars(|system| idle.median(|row| row.system == system, |row| row.pss_kib_per_subscriber));
    let acks = bars(|system| {
        publish
            .at(system, options.scaled(64), |row| row.acks_per_server_cpu_second)
            .filter(|_| system.stores_messages())
    });
    vec![
        Plot::bars("paced-cpu", "Server CPU of one delivery (less is better)", "µs", cpu),
        Plot::bars(
            "deliveries",
            "Deliveries per second of server CPU (more is better)",
            "deliveries / CPU-s",
            deliveries,
        ),
        Plot::bars("idle", "Server memory per idle subscriber (less is better)", "KiB", memory),
        Plot::bars(
            "acks-per-cpu",
            "Publishes per second of server CPU, 64 publishers (more is better)",
            "acks / CPU-s",
            acks,
        ),
    ]
}

impl FanoutRuns {
    pub(super) fn table(&self) -> Table {
        table(
            self,
            &["System", "Subscribers"],
            |row| vec![name(row.0.system), count(row.0.subscribers)],
            &[
                ("Publishes/s", |row| Some(row.0.publishes_per_second)),
                ("Deliveries/CPU-s", |row| Some(row.0.deliveries_per_server_cpu_second)),
                ("p99 ms", |row| Some(ms(row.0.delivery.p99_us))),
            ],
        )
    }
}

fn publishes(runs: &PublishRuns) -> Table {
    table(
        runs,
        &["System", "Publishers"],
        |row| vec![name(row.system), count(row.publishers)],
        &[
            ("Messages/s", |row| Some(row.acks_per_second)),
            ("CPU µs/message", |row| Some(1e6 / row.acks_per_server_cpu_second)),
            ("p50 ms", |row| Some(ms(row.ack.p50_us))),
            ("p99 ms", |row| Some(ms(row.ack.p99_us))),
        ],
    )
}

/// One row per workload; the first cells identify the workload.
pub(super) fn table<P, R: Row>(
    runs: &Runs<P, R>,
    headers: &[&'static str],
    workload: fn(&R) -> Vec<String>,
    columns: &[Column<R>],
) -> Table {
    let headers: Vec<_> = headers.iter().copied().chain(columns.iter().map(|(header, _)| *header)).collect();
    let line = |cells: Vec<String>| {
        let values = columns.iter().map(|(_, metric)| optional(runs.median(|row| workload(row) == cells, metric)));
        cells.iter().cloned().chain(values).collect()
    };
    let mut seen = BTreeSet::new();
    Table::new(&headers, runs.rows().map(workload).filter(|cells| seen.insert(cells.clone())).map(line).collect())
}

fn bars(metric: impl Fn(System) -> Option<f64>) -> Vec<(String, f64)> {
    System::ALL.into_iter().filter_map(|system| Some((name(system), metric(system)?))).collect()
}

pub(super) fn name(system: System) -> String {
    system.name().to_owned()
}
