//! `distance`: what publishes and reads wait for when the nodes are in different zones or regions.

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::Serialize;
use tokio::time::Instant;

use super::{measure_each, sleep_seconds};
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::load::requests::{Requests, VALUE_BYTES, publish};
use crate::meter::counts::to_f64;
use crate::meter::histogram::Summary;
use crate::parse;
use crate::report::figure::{Figure, Kind};
use crate::report::{Report, Row, ms, number};
use crate::systems::{Cloud, Cluster, Disk, RunningSystem, Setup, System, SystemsUnderTest};
use crate::wire::Call;

/// This leaves room for the requests that pile up during a stall.
const CONNECTIONS_MAX: usize = 5_000;

const READS_PER_SECOND: f64 = 50.0;

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    /// The volume of each node; all but `local` need root.
    #[arg(long, value_name = "NAME", default_value = "local", value_parser = parse::one_of(&Disk::ALL, Disk::name))]
    pub(crate) disk: Disk,
    /// Round-trip time between nodes.
    #[arg(long = "rtt", value_name = "MS", default_value = "60", value_parser = parse::round_trip_ms)]
    pub(crate) rtt_ms: f64,
    /// Publishes per second while latencies are measured.
    #[arg(long, value_name = "N", default_value = "200", value_parser = parse::rate)]
    pub(crate) rate: f64,
    /// Connections that measure throughput, each with one request at a time.
    #[arg(long, value_name = "N", default_value = "64", value_parser = parse::count)]
    pub(crate) publishers: usize,
    /// Seconds to measure each workload.
    #[arg(long, value_name = "SECONDS", default_value = "5", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    leader_ack: Summary,
    follower_ack: Summary,
    /// Reads of a topic's history, while the leader takes publishes.
    follower_read: Summary,
    acks_per_second: f64,
    elections: f64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut report = Report::begin("distance", &options.setup, options.clone())?;
    let cloud = Cloud { disk: options.disk, rtt_ms: options.rtt_ms };
    let setup = Setup { cloud, ..options.setup.clone() };
    let under_test = SystemsUnderTest { systems: vec![System::Repl3], setup };
    let workload = format!("round trips of {} ms", options.rtt_ms);
    let measure = async |running: &mut RunningSystem| Box::pin(measure(options, running)).await;
    measure_each(&mut report, &under_test, CONNECTIONS_MAX, &workload, measure).await?;
    Ok(report)
}

async fn measure(options: &Options, running: &RunningSystem) -> Result<Measurement> {
    let cluster = running.cluster.as_ref().context("repl is a cluster")?;
    let mut addresses = cluster.addresses();
    let leader = Requests::to(addresses.remove(cluster.leader().await?))?;
    let follower = Requests::to(addresses.remove(0))?;
    let term = cluster.term().await?;

    let wait = async || {
        sleep_seconds(options.seconds).await;
        Ok(())
    };
    let (leader_ack, ()) = leader.during(options.rate, publish, wait()).await?;
    let (follower_ack, ()) = follower.during(options.rate, publish, wait()).await?;

    let read = || Call::get("/topics/bench:0/messages?limit=1".to_owned());
    let reads = follower.during(READS_PER_SECOND, read, wait());
    let (_, (follower_read, ())) = leader.during(options.rate, publish, reads).await?;

    let acks_per_second = throughput(options, cluster).await?;
    let elections = cluster.term().await? - term;
    Ok(Measurement { leader_ack, follower_ack, follower_read, acks_per_second, elections })
}

async fn throughput(options: &Options, cluster: &Cluster) -> Result<f64> {
    let endpoint = cluster.leader_endpoint(cluster.publish_endpoint("bench")).await?;
    let publishers = Publishers::start(Load::new(endpoint, options.publishers, VALUE_BYTES, Pace::ClosedLoop))?;
    let began = Instant::now();
    sleep_seconds(options.seconds).await;

    let totals = publishers.stop().await?;
    let failed = totals.refused + totals.unknown;
    ensure!(failed == 0, "{failed} publishes failed");
    Ok(to_f64(totals.acknowledged) / began.elapsed().as_secs_f64())
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &[
        "leader ack p50 ms",
        "p99 ms",
        "follower ack p50 ms",
        "p99 ms",
        "follower read p50 ms",
        "p99 ms",
        "acks/s",
        "elections",
    ];

    fn cells(&self) -> Vec<String> {
        let latencies = [self.leader_ack, self.follower_ack, self.follower_read];
        let percentiles = latencies.into_iter().flat_map(|latency| [ms(latency.p50_us), ms(latency.p99_us)]);
        percentiles.chain([number(self.acks_per_second), self.elections.to_string()]).collect()
    }

    /// A failed request ends the measurement, so it has no row.
    fn violation(&self) -> Option<String> {
        None
    }

    fn compared(&self) -> Vec<Figure> {
        vec![
            Figure::p50("publishers at the leader: ack", self.leader_ack),
            Figure::p99("publishers at the leader: ack", self.leader_ack),
            Figure::new("publishers at the leader: acks/s", Kind::Throughput, self.acks_per_second),
            Figure::p50("publishers at a follower: ack", self.follower_ack),
            Figure::p99("publishers at a follower: ack", self.follower_ack),
            Figure::p50("readers at a follower: history", self.follower_read),
            Figure::new("nodes: elections", Kind::Incidents, self.elections),
        ]
    }
}
