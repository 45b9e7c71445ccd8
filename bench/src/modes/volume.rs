//! `volume`: how much the nodes' background work delays publishes on a slow volume.
//!
//! A phase lasts until its work has finished. If it had a fixed length, a node could look fast by postponing the work.

use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use http::Method;
use serde::Serialize;
use tokio::task::block_in_place;
use tokio::time::{Instant, timeout};

use super::sleep_seconds;
use crate::load::requests::{Requests, publish, random_text};
use crate::meter::counts::{Counters, to_f64};
use crate::meter::histogram::Summary;
use crate::report::figure::{Figure, Kind};
use crate::report::{Report, Row, latency, number, optional};
use crate::systems::{Cloud, Cluster, Disk, Selection, Setup, System, Volume};
use crate::wire::Call;
use crate::{parse, print_progress};

const FLAGS: &[&str] =
    &["--auto-create", "--max-creation-rate=1000000", "--log-level=warn,repl::consensus::disk::checkpoint=debug"];

/// This leaves room for the requests that pile up during a stall.
const CONNECTIONS_MAX: usize = 5_000;

const TOPICS: usize = 5_000;
const STORED_VALUE_BYTES: usize = 1_000;

/// The messages in a request that fills the store, and in one that is sent to cause checkpoints.
const FILL_BATCH: usize = 500;
const WRITE_BATCH: usize = 20;

const CHECKPOINTS: usize = 2;
const POLL_SECONDS: f64 = 0.25;

/// The default of `--checkpoint-bytes`.
const CHECKPOINT_BYTES: f64 = 16.0 * 1024.0 * 1024.0;

/// A node stops compacting when its deleted data is at most one segment plus this share of its live data.
const TOLERATED_DEAD_SHARE: f64 = 0.25;
const SEGMENT_BYTES: f64 = 16.0 * 1024.0 * 1024.0;

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    /// The volume of each node; all but `local` need root.
    #[arg(long, value_name = "NAME", default_value = "small", value_parser = parse::one_of(&Disk::ALL, Disk::name))]
    pub(crate) disk: Disk,
    /// Round-trip time between nodes.
    #[arg(long = "rtt", value_name = "MS", default_value = "2", value_parser = parse::round_trip_ms)]
    pub(crate) rtt_ms: f64,
    #[arg(long, value_name = "NAME,…", default_value = "repl,repl-3", help = Selection::HELP)]
    #[serde(skip)]
    pub(crate) systems: Selection,
    /// What happens, in this order.
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', hide_possible_values = true)]
    #[arg(default_values = Phase::ALL.map(Phase::name))]
    #[arg(value_parser = parse::one_of(&Phase::ALL, Phase::name))]
    pub(crate) phases: Vec<Phase>,
    /// Messages that are stored first.
    #[arg(long, value_name = "N", default_value = "500", value_parser = parse::count)]
    pub(crate) megabytes: usize,
    /// Measured publishes per second, regardless of responses.
    #[arg(long, value_name = "N", default_value = "200", value_parser = parse::rate)]
    pub(crate) rate: f64,
    /// Megabytes of further messages per second in `checkpoints`.
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse::rate)]
    pub(crate) write_rate: f64,
    /// Topics that are deleted in `compaction`.
    #[arg(long = "deleted", value_name = "PERCENT", default_value = "33", value_parser = parse::percent())]
    pub(crate) deleted_percent: u8,
    /// Seconds of `quiet`, and of rest before the first phase.
    #[arg(long, value_name = "SECONDS", default_value = "5", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    /// Seconds that a phase may take.
    #[arg(long = "patience", value_name = "SECONDS", default_value = "600", value_parser = parse::seconds)]
    pub(crate) patience_seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    Quiet,
    /// Messages are written until the first node has taken two checkpoints.
    Checkpoints,
    /// A new node joins, and becomes ready.
    Join,
    /// Topics are deleted, and all nodes compact their files.
    Compaction,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    system: System,
    phase: Phase,
    seconds: f64,
    ack: Summary,
    longest_checkpoint_seconds: Option<f64>,
    /// What the newest node wrote to its volume. This is unknown on the local disk.
    written_mb: Option<f64>,
    elections: f64,
}

struct Run<'a> {
    options: &'a Options,
    system: System,
    cluster: &'a mut Cluster,
    leader: Requests,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let under_test = options.systems.under_test(options.setup.clone(), System::uses_repl_api);
    let mut report = Report::begin("volume", &under_test.setup, options.clone())?;
    for system in report.installed_systems(&under_test) {
        if let Err(error) = Box::pin(measure(options, system, &mut report)).await {
            report.add(system, Err(error));
        }
    }
    Ok(report)
}

async fn measure(options: &Options, system: System, report: &mut Report<Options, Measurement>) -> Result<()> {
    let cloud = Cloud { disk: options.disk, rtt_ms: options.rtt_ms };
    let setup = Setup { cloud, ..options.setup.with_flags(FLAGS) };
    let mut running = system.start(&setup, CONNECTIONS_MAX).await?;
    report.version(&running);
    let cluster = running.cluster.as_mut().context("repl is a cluster")?;
    let leader = Requests::to(cluster.addresses().remove(cluster.leader().await?))?;
    let mut run = Run { options, system, cluster, leader };

    print_progress(format_args!("volume: {}, storing {} MB", system.name(), options.megabytes));
    run.fill().await?;

    for phase in &options.phases {
        let what = format!("volume: {}, {}", system.name(), phase.name());
        print_progress(format_args!("{what}"));
        let measured = timeout(Duration::from_secs_f64(options.patience_seconds), Box::pin(run.measure(*phase))).await;
        report.rows.push(measured.context("timed out").flatten().context(what)?);
    }
    Ok(())
}

impl Run<'_> {
    /// Stores the messages at the speed of the local disk.
    async fn fill(&self) -> Result<()> {
        self.cluster.volumes().try_for_each(|volume| volume.set_throttled(false))?;
        for _ in 0..self.options.megabytes * 1_000_000 / (FILL_BATCH * STORED_VALUE_BYTES) {
            self.leader.send(&self.batch(FILL_BATCH)).await?;
        }

        sleep_seconds(self.options.seconds).await;
        self.drop_caches()?;
        self.cluster.volumes().try_for_each(|volume| volume.set_throttled(true))
    }

    async fn measure(&mut self, phase: Phase) -> Result<Measurement> {
        self.drop_caches()?;
        let term = self.cluster.term().await?;
        let earlier_checkpoints = self.cluster.checkpoints_ms().len();
        let written_before = if phase == Phase::Join { 0 } else { self.written_bytes()?.unwrap_or(0) };

        let began = Instant::now();
        let leader = self.leader.clone();
        let (ack, ()) = leader.during(self.options.rate, publish, Box::pin(self.work(phase))).await?;
        let seconds = began.elapsed().as_secs_f64();

        let checkpoints_ms = self.cluster.checkpoints_ms().split_off(earlier_checkpoints);
        Ok(Measurement {
            system: self.system,
            phase,
            seconds,
            ack,
            longest_checkpoint_seconds: checkpoints_ms.into_iter().reduce(f64::max).map(|ms| ms / 1e3),
            written_mb: self.written_bytes()?.map(|bytes| to_f64(bytes - written_before) / 1e6),
            elections: self.cluster.term().await? - term,
        })
    }

    async fn work(&mut self, phase: Phase) -> Result<()> {
        match phase {
            Phase::Quiet => sleep_seconds(self.options.seconds).await,
            Phase::Checkpoints => self.write_until_checkpoints().await?,
            Phase::Join => self.cluster.add_voter().await?,
            Phase::Compaction => self.delete_and_compact().await?,
        }
        Ok(())
    }

    async fn write_until_checkpoints(&self) -> Result<()> {
        let wanted = self.cluster.checkpoints_ms().len() + CHECKPOINTS;
        let checkpoints = async {
            while self.cluster.checkpoints_ms().len() < wanted {
                sleep_seconds(POLL_SECONDS).await;
            }
            Ok(())
        };

        let batches_per_second = self.options.write_rate * 1e6 / to_f64((WRITE_BATCH * STORED_VALUE_BYTES) as u64);
        self.leader.during(batches_per_second, || self.batch(WRITE_BATCH), checkpoints).await.map(drop)
    }

    async fn delete_and_compact(&self) -> Result<()> {
        // A checkpoint has yet to add the latest messages to the store.
        let kept_share = 1.0 - f64::from(self.options.deleted_percent) / 100.0;
        let live_bytes_max = live_bytes(&self.cluster.counters_of(0).await?) * kept_share + CHECKPOINT_BYTES;

        let delete = Call { method: Method::DELETE, ..Call::get("/topics?match=deleted:*".to_owned()) };
        self.leader.send(&delete).await?;
        while !self.cluster.counters_of_each().await?.iter().all(|node| has_compacted(node, live_bytes_max)) {
            sleep_seconds(POLL_SECONDS).await;
        }
        Ok(())
    }

    /// A publish to random topics, so that each file has messages that will be deleted and others that stay.
    fn batch(&self, messages: usize) -> Call {
        let line = |_| {
            let topic = fastrand::usize(..TOPICS);
            let prefix = if topic % 100 < usize::from(self.options.deleted_percent) { "deleted" } else { "kept" };
            format!(r#"{{"topic":"{prefix}:{topic}","value":"{}"}}"#, random_text(STORED_VALUE_BYTES)) + "\n"
        };
        Call::post("/messages", "application/x-ndjson", (0..messages).map(line).collect())
    }

    fn drop_caches(&self) -> Result<()> {
        block_in_place(|| self.cluster.volumes().try_for_each(Volume::drop_cache))
    }

    fn written_bytes(&self) -> Result<Option<u64>> {
        self.cluster.volumes().last().map(Volume::written_bytes).transpose()
    }
}

fn has_compacted(node: &Counters, live_bytes_max: f64) -> bool {
    let has_recorded_deletion = live_bytes(node) <= live_bytes_max;
    has_recorded_deletion && node.get("store_dead_bytes") <= SEGMENT_BYTES + live_bytes(node) * TOLERATED_DEAD_SHARE
}

fn live_bytes(node: &Counters) -> f64 {
    node.get("store_disk_bytes") - node.get("store_dead_bytes")
}

impl Phase {
    pub(crate) const ALL: [Self; 4] = [Self::Quiet, Self::Checkpoints, Self::Join, Self::Compaction];

    /// The name on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Quiet => "quiet",
            Self::Checkpoints => "checkpoints",
            Self::Join => "join",
            Self::Compaction => "compaction",
        }
    }
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] =
        &["system", "phase", "s", "ack p50 ms", "p99 ms", "max ms", "longest checkpoint s", "written MB", "elections"];

    fn cells(&self) -> Vec<String> {
        let start = [self.system.name().to_owned(), self.phase.name().to_owned(), number(self.seconds)];
        let end = [optional(self.longest_checkpoint_seconds), optional(self.written_mb), self.elections.to_string()];
        [start, latency(&self.ack), end].concat()
    }

    /// A failed request ends the measurement, so it has no row.
    fn violation(&self) -> Option<String> {
        None
    }

    fn compared(&self) -> Vec<Figure> {
        let ack = format!("publishers, {}: ack", self.phase.name());
        let mut figures = vec![Figure::p99(&ack, self.ack), Figure::max(&ack, self.ack)];
        match self.phase {
            Phase::Quiet => figures.push(Figure::p50(&ack, self.ack)),
            Phase::Checkpoints => {
                let seconds = self.longest_checkpoint_seconds.unwrap_or_default();
                figures.push(Figure::new("nodes: longest checkpoint, s", Kind::Seconds, seconds));
            }
            Phase::Join => {
                figures.push(Figure::new("new node: ready after, s", Kind::Seconds, self.seconds));
                figures.extend(self.written_mb.map(|mb| Figure::new("new node: written, MB", Kind::Cost, mb)));
            }
            Phase::Compaction => figures.push(Figure::new("nodes: compacted after, s", Kind::Seconds, self.seconds)),
        }
        figures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compaction_counts_as_finished_only_once_the_store_has_shrunk() {
        for (disk_mb, dead_mb, expected) in [(600, 0, false), (600, 100, false), (600, 200, false), (510, 110, true)] {
            let node = Counters::parse(&format!("store_disk_bytes {disk_mb}e6\nstore_dead_bytes {dead_mb}e6"));
            assert_eq!(has_compacted(&node, 420e6), expected, "{dead_mb} of {disk_mb} MB are deleted");
        }
    }
}
