//! `topics`: whether the cost of publishes and deliveries depends on the number of topics, retained messages or
//! remembered idempotency keys.

use anyhow::{Context, Result};
use serde::Serialize;

use super::delivery::{self, LoadLimit};
use super::{measure_each, sleep_seconds, wait_until};
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::meter::counts::to_f64;
use crate::report::plot::{Plot, lines};
use crate::report::{self, Report, Row, number};
use crate::systems::{RunningSystem, System, SystemsUnderTest};

/// Messages per batch when filling a topic.
const BATCH: usize = 500;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[serde(skip)]
    pub(crate) under_test: SystemsUnderTest,
    /// One row per number of topics, which are published to in turn.
    pub(crate) topics: Vec<usize>,
    /// One row per number of retained messages.
    pub(crate) history: Vec<usize>,
    /// One row per number of remembered idempotency keys.
    pub(crate) keys: Vec<usize>,
    pub(crate) publishers: usize,
    /// Subscribers of the first topic, for the cost of a delivery.
    pub(crate) subscribers: usize,
    pub(crate) in_flight: usize,
    pub(crate) value_bytes: usize,
    pub(crate) seconds: f64,
    pub(crate) warm_up_seconds: f64,
}

/// The quantity that is varied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Dimension {
    Topics,
    History,
    Keys,
}

/// The cost at one value of a quantity.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    system: System,
    #[serde(rename = "growing")]
    pub(crate) dimension: Dimension,
    pub(crate) count: usize,
    publishes_per_second: f64,
    pub(crate) server_us_per_publish: f64,
    /// Only measured when varying topics.
    pub(crate) server_us_per_delivery: Option<f64>,
    pub(crate) pss_mib: f64,
    refused: u64,
    /// Messages whose publish has an unknown outcome.
    unknown: u64,
    /// A violated delivery guarantee, if any.
    #[serde(rename = "wrong")]
    violation: Option<String>,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut report = Report::begin("topics", &options.under_test.setup, options.clone())?;
    let each =
        |dimension: Dimension, counts: &[usize]| counts.iter().map(|count| (dimension, *count)).collect::<Vec<_>>();
    let cases = [
        each(Dimension::Topics, &options.topics),
        each(Dimension::History, &options.history),
        each(Dimension::Keys, &options.keys),
    ];
    for (dimension, count) in cases.concat() {
        let connections = options.publishers + options.subscribers;
        let workload = format!("{count} {}", dimension.name());
        let measure = async |running: &mut RunningSystem| measure(options, running, dimension, count).await;
        measure_each(&mut report, &options.under_test, connections, &workload, measure).await?;
    }
    Ok(report)
}

async fn measure(
    options: &Options,
    running: &RunningSystem,
    dimension: Dimension,
    count: usize,
) -> Result<Measurement> {
    let cluster = running.cluster.as_ref().context("only repl supports this mode")?;
    match dimension {
        Dimension::Topics => cluster.create_topics("many", count).await?,
        Dimension::History => cluster.create_topic_with_retention("many:0", count).await?,
        Dimension::Keys => cluster.create_topics("many", 1).await?,
    }
    let load = Load {
        topics: if dimension == Dimension::Topics { count } else { 1 },
        key_prefix: (dimension == Dimension::Keys).then(|| "key".to_owned()),
        ..Load::new(cluster.publish_endpoint("many"), options.publishers, options.value_bytes, Pace::ClosedLoop)
    };
    if dimension != Dimension::Topics {
        fill(&load, count).await?;
    }
    let load = Publishers::start(load)?;
    sleep_seconds(options.warm_up_seconds).await;
    let (before, acknowledged) = (running.begin().await?, load.acknowledged());
    sleep_seconds(options.seconds).await;
    wait_until(|| load.acknowledged() > acknowledged && running.has_worked_since(&before)).await;
    let published = load.acknowledged() - acknowledged;
    let interval = running.end(before, "publish", published).await?;
    let totals = load.stop().await?;

    let delivery = delivery::Options {
        under_test: options.under_test.clone(),
        subscribers: Vec::new(),
        publishers: options.publishers,
        limit: LoadLimit::InFlight(options.in_flight),
        batch: 1,
        value_bytes: options.value_bytes,
        seconds: options.seconds,
        warm_up_seconds: options.warm_up_seconds,
    };
    let delivery = match dimension {
        Dimension::Topics => Some(delivery::measure(running, options.subscribers, &delivery).await?),
        Dimension::History | Dimension::Keys => None,
    };
    Ok(Measurement {
        system: running.system,
        dimension,
        count,
        publishes_per_second: interval.per_second(published),
        server_us_per_publish: interval.server_us_per(published),
        server_us_per_delivery: delivery.as_ref().map(|delivery| delivery.server_us_per_delivery),
        pss_mib: to_f64(running.memory()?.pss_kib) / 1024.0,
        refused: totals.refused,
        unknown: totals.unknown,
        violation: delivery.and_then(|delivery| delivery.violation()),
    })
}

/// Publishes this many messages in batches, with their own keys if keys are used.
async fn fill(load: &Load, count: usize) -> Result<()> {
    let key_prefix = load.key_prefix.as_ref().map(|_| "old".to_owned());
    let filling = Publishers::start(Load { publishers: 4, batch: BATCH.min(count), key_prefix, ..load.clone() })?;
    while filling.acknowledged() < count as u64 {
        sleep_seconds(0.01).await;
    }
    filling.stop().await.map(drop)
}

impl Dimension {
    fn name(self) -> &'static str {
        match self {
            Self::Topics => "topics",
            Self::History => "messages of a topic",
            Self::Keys => "keys",
        }
    }
}

impl Row for Measurement {
    // "with" is the count, and "of" the dimension.
    const COLUMNS: &'static [&'static str] =
        &["system", "with", "of", "publishes/s", "CPU µs/publish", "CPU µs/delivery", "PSS MiB"];

    fn cells(&self) -> Vec<String> {
        let delivery = report::optional(self.server_us_per_delivery);
        vec![
            self.system.name().to_owned(),
            report::count(self.count),
            self.dimension.name().to_owned(),
            number(self.publishes_per_second),
            number(self.server_us_per_publish),
            delivery,
            number(self.pss_mib),
        ]
    }

    fn violation(&self) -> Option<String> {
        let failed = self.refused + self.unknown;
        let refused =
            (failed > 0).then(|| format!("{failed} publishes failed with {} {}", self.count, self.dimension.name()));
        refused.or_else(|| self.violation.clone())
    }

    fn plots(rows: &[Self]) -> Vec<Plot> {
        let points = lines(rows.iter().map(|row| (row.dimension.name(), row.count as f64, row.server_us_per_publish)));
        let axes = ("count", "µs / publish");
        vec![Plot::lines("growth", "Server CPU per publish by number of topics, messages or keys", axes, points)]
    }
}
