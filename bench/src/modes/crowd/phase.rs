//! What a phase of a run has cost, and the progress meanwhile.

use std::ops::Range;
use std::process;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;
use tokio::time::{Instant, interval};

use crate::load::crowd::{Attempts, Backend, Crowd};
use crate::meter::counts::to_f64;
use crate::meter::process::{available_kib, cpu_time, ended_children_cpu_time, resident_kib, tree};
use crate::print_progress;
use crate::report::{count, number, optional};
use crate::systems::Fleet;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
const SAMPLES_PER_LINE: u64 = 5;

/// With less free memory, a run ends before the kernel ends something else.
const AVAILABLE_KIB_MIN: u64 = 512 * 1024;

#[derive(Clone, Debug, Serialize)]
pub(super) struct Phase {
    pub(super) name: String,
    #[serde(skip)]
    pub(super) times: Range<Instant>,
    pub(super) seconds: f64,
    pub(super) server_cpu_seconds: f64,
    load_cpu_seconds: f64,
    /// The most resident memory of all servers together, and of the load generator.
    pub(super) server_gb: f64,
    load_gb: f64,
    streams: Attempts,
    /// Terms of Raft that began, and how many of them the phase's fault explains.
    pub(super) elections: f64,
    pub(super) elections_caused: f64,
    /// Of the messages that were due in this phase. Known at the end of the run.
    pub(super) longest_ack_seconds: Option<f64>,
}

/// The boundary between two phases.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    at: Instant,
    servers: Duration,
    load: Duration,
    attempts: Attempts,
    term: f64,
}

/// The most resident memory so far.
#[derive(Debug, Default)]
pub(super) struct Peak {
    servers_kib: u64,
    load_kib: u64,
}

impl Mark {
    pub(super) async fn now(fleet: &Fleet, crowd: &Crowd) -> Result<Self> {
        let running: Duration = servers().map(cpu_time).sum::<Result<_>>()?;
        let (at, servers, load) = (Instant::now(), running + ended_children_cpu_time()?, cpu_time(process::id())?);
        let attempts = crowd.attempts();
        let term = fleet.counters().await?.iter().map(|node| node.get("raft_term")).fold(0.0, f64::max);
        Ok(Self { at, servers, load, attempts, term })
    }
}

impl Peak {
    pub(super) fn sample(&mut self) {
        // A server that has just exited has no memory.
        self.servers_kib = self.servers_kib.max(servers().filter_map(|pid| resident_kib(pid).ok()).sum());
        self.load_kib = self.load_kib.max(resident_kib(process::id()).unwrap_or(0));
    }

    /// Samples, and prints the progress of a phase. Returns only if memory runs out.
    pub(super) async fn watch(&mut self, name: &str, crowd: &Crowd, backend: &Backend) -> Result<()> {
        let (began, before, mut samples) = (Instant::now(), crowd.attempts(), interval(SAMPLE_EVERY));
        for sample in 0_u64.. {
            samples.tick().await;
            self.sample();
            ensure!(available_kib()? >= AVAILABLE_KIB_MIN, "the machine runs out of memory");
            if sample > 0 && sample.is_multiple_of(SAMPLES_PER_LINE) {
                let Attempts { refused, timed_out, .. } = since(before, crowd.attempts());
                print_progress(format_args!(
                    "  {name}, {} s: {} live, {refused} refused, {timed_out} timed out; {} publishes wait; {} GB",
                    began.elapsed().as_secs(),
                    crowd.live().map(count).join(" + "),
                    backend.unacknowledged(),
                    number(gb(self.servers_kib))
                ));
            }
        }
        Ok(())
    }
}

impl Phase {
    pub(super) const COLUMNS: &'static [&'static str] = &[
        "phase",
        "s",
        "server CPU-s",
        "load CPU-s",
        "server GB",
        "load GB",
        "streams requested",
        "refused",
        "timed out",
        "elections",
        "longest ack s",
    ];

    pub(super) fn between(name: &str, [from, to]: [Mark; 2], peak: &Peak, elections_caused_max: f64) -> Self {
        let elections = to.term - from.term;
        Self {
            name: name.to_owned(),
            times: from.at..to.at,
            seconds: (to.at - from.at).as_secs_f64(),
            server_cpu_seconds: to.servers.saturating_sub(from.servers).as_secs_f64(),
            load_cpu_seconds: to.load.saturating_sub(from.load).as_secs_f64(),
            server_gb: gb(peak.servers_kib),
            load_gb: gb(peak.load_kib),
            streams: since(from.attempts, to.attempts),
            elections,
            elections_caused: elections.min(elections_caused_max),
            longest_ack_seconds: None,
        }
    }

    pub(super) fn cells(&self) -> Vec<String> {
        let costs = [self.seconds, self.server_cpu_seconds, self.load_cpu_seconds, self.server_gb, self.load_gb];
        let Attempts { sent, refused, timed_out } = self.streams;
        let counts = [sent, refused, timed_out].map(|value| count(usize::try_from(value).unwrap_or(usize::MAX)));
        let end = [self.elections.to_string(), optional(self.longest_ack_seconds)];
        [self.name.clone()].into_iter().chain(costs.map(number)).chain(counts).chain(end).collect()
    }
}

/// All processes that this one has started.
fn servers() -> impl Iterator<Item = u32> {
    tree(process::id()).into_iter().skip(1)
}

fn since(before: Attempts, now: Attempts) -> Attempts {
    Attempts {
        sent: now.sent - before.sent,
        refused: now.refused - before.refused,
        timed_out: now.timed_out - before.timed_out,
    }
}

fn gb(kib: u64) -> f64 {
    to_f64(kib * 1024) / 1e9
}
