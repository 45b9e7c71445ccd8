//! `failover`: time without acknowledgements after the leader is killed.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};

use crate::load::message::{PayloadCodec, SequenceTag};
use crate::meter::counts::to_f64;
use crate::meter::histogram::{Latencies, Summary};
use crate::report::plot::Plot;
use crate::report::{self, Report, Row, latency, ms};
use crate::systems::{Setup, System};
use crate::wire::{PublishEndpoint, PublishRequest};
use crate::{parse, print_progress};

/// Interval between attempts to publish, each on a connection of its own.
const TRY_EVERY: Duration = Duration::from_millis(10);

/// Connections per node: enough for the attempts after one kill.
const CONNECTIONS_MAX: usize = 5_000;

/// Timeout for the first acknowledgement.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    /// Number of leaders to kill.
    #[arg(long = "rounds", value_name = "N", default_value = "20", value_parser = parse::count)]
    pub(crate) kills: usize,
    /// Bytes of a message's value.
    #[arg(long, value_name = "N", default_value = "150", value_parser = parse::value_bytes)]
    pub(crate) value_bytes: usize,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    system: System,
    pub(crate) kills: usize,
    /// From the kill to the first acknowledgement of a later message.
    #[serde(rename = "down")]
    pub(crate) downtime: Summary,
    downtimes_us: Vec<u64>,
    /// Number of messages.
    sent: u64,
    acknowledged: u64,
    stored: u64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut report = Report::begin("failover", &options.setup, options.clone())?;
    let mut running = System::Repl3.start(&options.setup, CONNECTIONS_MAX).await?;
    report.version(&running);
    let cluster = running.cluster.as_mut().context("repl is a cluster")?;
    let codec = PayloadCodec::new(options.value_bytes);
    let (mut downtime, mut downtimes_us, mut sent) = (Latencies::new(), Vec::new(), 0);
    for kill in 0..options.kills {
        let leader = cluster.leader().await?;
        cluster.kill(leader);
        let killed = Instant::now();
        let publish_endpoint = cluster.publish_endpoint("bench");
        let tried = publish_until_acknowledged(&publish_endpoint, kill, &codec);
        let (tries, at) = timeout(TIMEOUT, tried).await.context("no publish was acknowledged")??;
        let us = u64::try_from((at - killed).as_micros())?;
        print_progress(format_args!("failover: kill {} of {}, {} ms", kill + 1, options.kills, us / 1_000));
        downtime.record(us);
        downtimes_us.push(us);
        sent += tries;
        cluster.restart(leader).await?;
        cluster.wait_for_voters().await?;
    }
    let (kills, downtime, stored) = (options.kills, downtime.summary(), cluster.stored("bench", 1).await?);
    // After each kill, the attempts end with the first acknowledgement.
    let (system, acknowledged) = (System::Repl3, kills as u64);
    report.add(system, Ok(Measurement { system, kills, downtime, downtimes_us, sent, acknowledged, stored }));
    Ok(report)
}

/// Publishes repeatedly to the remaining nodes without waiting for responses. Returns the number of attempts, and the
/// time of the first acknowledgement.
async fn publish_until_acknowledged(
    publish_endpoint: &PublishEndpoint,
    kill: usize,
    codec: &PayloadCodec,
) -> Result<(u64, Instant)> {
    let (mut tries, mut next_try) = (JoinSet::new(), interval(TRY_EVERY));
    let mut number = 0;
    loop {
        tokio::select! {
            _ = next_try.tick() => {
                number += 1;
                let mut value = String::new();
                codec.write(SequenceTag { publisher: kill, number }, 0, &mut value);
                tries.spawn(publish(publish_endpoint.clone(), number, PublishRequest {
                    topic: 0,
                    values: vec![value],
                    keys: vec![format!("{kill}-{number}")],
                }));
            }
            Some(tried) = tries.join_next() => {
                if let Some(at) = tried.context("a publisher panicked")? {
                    return Ok((number, at));
                }
            }
        }
    }
}

async fn publish(publish_endpoint: PublishEndpoint, number: u64, request: PublishRequest) -> Option<Instant> {
    let mut publisher = publish_endpoint.open(usize::try_from(number).ok()?).await.ok()?;
    publisher.publish(&request).await.into_result().ok().map(|()| Instant::now())
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &["system", "kills", "p50 ms", "p90 ms", "p99 ms", "max ms"];

    fn cells(&self) -> Vec<String> {
        let [p50, p99, max] = latency(&self.downtime);
        vec![self.system.name().to_owned(), report::count(self.kills), p50, ms(self.downtime.p90_us), p99, max]
    }

    fn violation(&self) -> Option<String> {
        let Self { sent, acknowledged, stored, .. } = self;
        let is_valid = (*acknowledged..=*sent).contains(stored);
        (!is_valid).then(|| format!("{sent} messages sent, {acknowledged} acknowledged, {stored} stored"))
    }

    fn plots(rows: &[Self]) -> Vec<Plot> {
        let downtimes = rows.iter().flat_map(|row| &row.downtimes_us).enumerate();
        let bars = downtimes.map(|(kill, us)| (format!("kill {}", kill + 1), to_f64(*us) / 1_000.0)).collect();
        vec![Plot::bars("failover", "From the death of the leader to the first acknowledgement", "ms", bars)]
    }
}
