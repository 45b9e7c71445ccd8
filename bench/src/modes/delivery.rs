//! One workload from publishers to subscribers. Shared by `fanout`, `latency` and `users`.

use std::sync::Arc;

use anyhow::Result;
use serde::Serialize;

use super::{measure_each, sleep_seconds, wait_until};
use crate::load::audience::Audience;
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::load::sequence::DeliveryErrors;
use crate::load::subscribers::{self, StreamChecks, Subscribers};
use crate::load::window::Window;
use crate::meter::counts::{ratio, to_f64};
use crate::meter::histogram::Summary;
use crate::report::figure::{Figure, Kind};
use crate::report::{Report, Row};
use crate::systems::{Clients, RunningSystem, System, SystemsUnderTest};

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Workload {
    #[serde(skip)]
    pub(crate) under_test: SystemsUnderTest,
    /// One row per subscriber count and system, each with freshly started servers.
    pub(crate) subscribers: Vec<usize>,
    pub(crate) publishers: usize,
    #[serde(flatten)]
    pub(crate) limit: LoadLimit,
    /// Messages per request.
    pub(crate) batch: usize,
    pub(crate) value_bytes: usize,
    pub(crate) seconds: f64,
    pub(crate) warm_up_seconds: f64,
}

/// What limits the load.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LoadLimit {
    /// Maximum number of messages sent but not yet delivered.
    InFlight(usize),
    /// Messages per second.
    Rate(f64),
}

/// The result of one workload.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    pub(crate) system: System,
    pub(crate) clients: Clients,
    pub(crate) subscribers: usize,
    #[serde(skip)]
    pub(crate) limit: LoadLimit,
    pub(crate) publishes_per_second: f64,
    pub(crate) deliveries_per_second: f64,
    /// Cores used by all processes of the system.
    pub(crate) server_cores: f64,
    pub(crate) publishes_per_server_cpu_second: f64,
    pub(crate) deliveries_per_server_cpu_second: f64,
    pub(crate) server_us_per_delivery: f64,
    /// Messages per socket read of a subscriber.
    pub(crate) frames_per_read: f64,
    /// Latency from a message's scheduled send time to its delivery.
    pub(crate) delivery: Summary,
    /// Latency from a message's scheduled send time to its acknowledgement.
    pub(crate) ack: Summary,
    /// Messages per batch that `repl` writes to a subscriber, by its metrics.
    pub(crate) frames_per_batch: f64,
    pub(crate) bytes_per_delivery: f64,
    /// Bytes that subscribers read from their sockets.
    pub(crate) wire_bytes_per_delivery: f64,
    /// The messages per fsync on each node. This is known only for `repl`.
    pub(crate) messages_per_fsync: Option<f64>,
    pub(crate) elections: f64,
    /// Cores used by the load generator.
    pub(crate) load_cores: f64,
    /// Counts for the whole run, not only while measuring.
    pub(crate) acknowledged: u64,
    pub(crate) refused: u64,
    /// Messages whose publish has an unknown outcome.
    pub(crate) unknown: u64,
    /// Number of messages stored, if the system reports it.
    pub(crate) stored: Option<u64>,
    #[serde(rename = "faults")]
    pub(crate) errors: DeliveryErrors,
    #[serde(rename = "orders")]
    pub(crate) distinct_orderings: usize,
    #[serde(rename = "broken")]
    pub(crate) failed_streams: usize,
}

pub(crate) async fn run<R: Row>(
    mode: &'static str,
    workload: &Workload,
    row: fn(Measurement) -> R,
) -> Result<Report<Workload, R>> {
    let mut report = Report::begin(mode, &workload.under_test.setup, workload.clone())?;
    // Systems take turns at each size, so that compared values are measured close together.
    for subscribers in &workload.subscribers {
        let what = format!("{subscribers} subscribers");
        let measure = async |running: &mut RunningSystem| measure(running, *subscribers, workload).await.map(row);
        measure_each(&mut report, &workload.under_test, subscribers + workload.publishers, &what, measure).await?;
    }
    Ok(report)
}

/// Measures a freshly started system.
async fn measure(running: &RunningSystem, subscribers: usize, workload: &Workload) -> Result<Measurement> {
    let publishers = workload.publishers;
    let audience = running.clients.audience;
    let topics = audience.topics(subscribers);
    if let (Audience::OneUser, Some(cluster)) = (audience, &running.cluster) {
        cluster.create_topics("bench", topics).await?;
        cluster.create_topics("shared", Audience::SHARED_TOPICS).await?;
    }
    let subscriber_count = u64::try_from(subscribers / topics)?;
    let (window, pace) = match workload.limit {
        LoadLimit::InFlight(messages) => {
            let window = Arc::new(Window::new(messages, subscriber_count));
            (Arc::clone(&window), Pace::Window(window))
        }
        LoadLimit::Rate(rate) => (Arc::new(Window::unbounded(subscriber_count)), Pace::Rate(rate)),
    };
    let load = Load::new(running.publish_endpoint.clone(), publishers, workload.value_bytes, pace);
    let streams = subscribers::open(running.subscribe_endpoint()?, subscribers).await?;
    let readers = Subscribers::start(streams, topics, publishers, load.codec.clone(), load.clock, Arc::clone(&window));
    let load = Publishers::start(Load { topics, batch: workload.batch, ..load })?;
    sleep_seconds(workload.warm_up_seconds).await;
    let progress = || (load.acknowledged(), window.deliveries(), readers.reads(), readers.received_bytes());
    let (before, (published, delivered, reads, bytes)) = (running.begin().await?, progress());
    readers.measure(true);
    load.measure(true);
    sleep_seconds(workload.seconds).await;
    wait_until(|| {
        load.acknowledged() > published && window.deliveries() > delivered && running.has_worked_since(&before)
    })
    .await;
    readers.measure(false);
    load.measure(false);
    let (published_after, delivered_after, reads_after, bytes_after) = progress();
    let interval = running.end(before, "delivery", delivered_after - delivered).await?;
    let (published, delivered) = (published_after - published, delivered_after - delivered);

    let totals = load.stop().await?;
    let delivery = readers.latencies();
    let StreamChecks { errors, distinct_orderings, failed_streams } = readers.finish(&totals.last).await?;
    Ok(Measurement {
        system: running.system,
        clients: running.clients,
        subscribers,
        limit: workload.limit,
        publishes_per_second: interval.per_second(published),
        deliveries_per_second: interval.per_second(delivered),
        server_cores: interval.server_cores(),
        publishes_per_server_cpu_second: interval.per_server_cpu_second(published),
        deliveries_per_server_cpu_second: interval.per_server_cpu_second(delivered),
        server_us_per_delivery: interval.server_us_per(delivered),
        frames_per_read: ratio(to_f64(delivered), to_f64(reads_after - reads)),
        delivery,
        ack: totals.latencies.summary(),
        frames_per_batch: ratio(interval.increase("fanout_frames_total"), interval.increase("fanout_batches_total")),
        bytes_per_delivery: ratio(
            interval.increase("messages_delivered_bytes_total"),
            interval.increase("messages_delivered_total"),
        ),
        wire_bytes_per_delivery: ratio(to_f64(bytes_after - bytes), to_f64(delivered)),
        messages_per_fsync: running.system.repl_nodes().map(|nodes| {
            ratio(to_f64(published * nodes as u64), interval.increase("log_fsync_duration_seconds_count"))
        }),
        elections: interval.elections(running.system.repl_nodes().unwrap_or(1)),
        load_cores: interval.load_cores(),
        acknowledged: totals.acknowledged,
        refused: totals.refused,
        unknown: totals.unknown,
        stored: running.stored(topics).await?,
        errors,
        distinct_orderings,
        failed_streams,
    })
}

impl Measurement {
    /// The messages per second that were asked for.
    pub(crate) fn rate(&self) -> Option<f64> {
        match self.limit {
            LoadLimit::Rate(rate) => Some(rate),
            LoadLimit::InFlight(_) => None,
        }
    }

    pub(crate) fn compared(&self) -> Vec<Figure> {
        vec![
            Figure::new("connected users: deliveries/s", Kind::Throughput, self.deliveries_per_second),
            Figure::p50("connected users: delivery", self.delivery),
            Figure::p99("connected users: delivery", self.delivery),
            Figure::p50("publishers: ack", self.ack),
            Figure::p99("publishers: ack", self.ack),
            Figure::new("nodes: CPU per delivery, µs", Kind::Cost, self.server_us_per_delivery),
        ]
    }

    pub(crate) fn error_summary(&self) -> String {
        let failed_streams = self.failed_streams as u64;
        self.errors.summary(&[(self.refused, "refused"), (self.unknown, "unknown"), (failed_streams, "failed streams")])
    }

    /// Violations of `repl`'s guarantees. Other systems promise less; their errors are only shown in the table.
    pub(crate) fn violation(&self) -> Option<String> {
        let Self { system, subscribers, acknowledged, stored, distinct_orderings, .. } = self;
        system.repl_nodes()?;
        // A Mercure hub reports no count.
        let stored = stored.unwrap_or(*acknowledged);
        let is_valid =
            self.errors == DeliveryErrors::default() && self.refused + self.unknown + self.failed_streams as u64 == 0;
        (!is_valid || *distinct_orderings != 1 || stored != *acknowledged).then(|| {
            format!(
                "{subscribers} subscribers of {acknowledged} messages, {stored} stored: {}; \
                 {distinct_orderings} orderings",
                self.error_summary()
            )
        })
    }
}
