//! `storage`: the memory, disk space and time that a node needs to store, transfer and delete gigabytes of messages.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::sleep_seconds;
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::meter::counts::to_f64;
use crate::meter::process;
use crate::report::{self, Report, Row, number, optional};
use crate::systems::{Cluster, RunningSystem, Setup, System};
use crate::wire::http::Connection;
use crate::{parse, print_progress};

const PUBLISHERS: usize = 8;

const MIB: f64 = 1024.0 * 1024.0;

/// A node's disk usage should fall to this multiple of the retained size, plus `DISK_SLACK_MIB`.
const DISK_FACTOR: f64 = 1.5;
const DISK_SLACK_MIB: f64 = 150.0;

/// The timeout for the disk usage to fall that far.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    /// Amounts of messages to keep.
    #[arg(long, value_name = "N,…", default_value = "500,5000", value_parser = parse::count, value_delimiter = ',')]
    pub(crate) megabytes: Vec<usize>,
    /// Topics that share them.
    #[arg(long, value_name = "N", default_value = "300", value_parser = parse::count)]
    pub(crate) topics: usize,
    /// Messages per request.
    #[arg(long, value_name = "N", default_value = "20", value_parser = parse::count)]
    pub(crate) batch: usize,
    /// Bytes of a message's value.
    #[arg(long, value_name = "N", default_value = "2000", value_parser = parse::value_bytes)]
    pub(crate) value_bytes: usize,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

/// One step with one amount of messages.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Measurement {
    megabytes: usize,
    step: &'static str,
    seconds: f64,
    /// The node's peak resident memory, and its increase during the step.
    peak_mib: f64,
    more_mib: f64,
    /// The peak resident memory of the command or the new node.
    other_peak_mib: Option<f64>,
    messages_per_cpu_second: Option<f64>,
    /// The retained size and the disk usage after the step.
    kept_mib: f64,
    disk_mib: f64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut report = Report::begin("storage", &options.setup, options.clone())?;
    let flags = ["--auto-create=true", "--max-messages=1000000000", "--max-bytes=1000GB", "--publish-timeout=1m"];
    let setup = Setup { flags: flags.map(str::to_owned).into(), ..options.setup.clone() };
    for megabytes in &options.megabytes {
        let running = System::Repl.start(&setup, 4 * PUBLISHERS).await?;
        report.version(&running);
        let mut run = Run { options, megabytes: *megabytes, running, rows: Vec::new() };
        let ended = run.all_steps().await;
        report.rows.append(&mut run.rows);
        if let Err(error) = ended {
            report.add(System::Repl, Err(error));
        }
    }
    Ok(report)
}

/// One node, from empty to nearly empty.
struct Run<'a> {
    options: &'a Options,
    megabytes: usize,
    running: RunningSystem,
    rows: Vec<Measurement>,
}

/// What a step reports itself.
#[derive(Default)]
struct Done {
    messages: Option<usize>,
    other_peak_kib: Option<u64>,
}

impl Run<'_> {
    async fn all_steps(&mut self) -> Result<()> {
        let backup = self.cluster()?.first_dir()?.join("backup").to_string_lossy().into_owned();
        let restored = format!("--data-dir={backup}-restored");
        let own = format!("--data-dir={}", self.cluster()?.first_dir()?.join("data").display());
        self.step("publish", Self::publish).await?;
        self.step("start after kill -9", async |run| run.running.restart().await.map(|_| Done::default())).await?;
        self.step("replay", Self::replay).await?;
        self.step("backup", async |run| run.command(&["backup", "save", &backup, &own]).await).await?;
        self.step("restore", async |run| run.command(&["backup", "restore", &backup, &restored]).await).await?;
        fs::remove_file(&backup).and_then(|()| fs::remove_dir_all(format!("{backup}-restored")))?;
        self.step("snapshot to a new node", Self::add_node).await?;
        self.step("cluster verify", async |run| run.command(&["cluster", "verify", &own]).await).await?;
        self.running.cluster.as_mut().context("it is repl")?.kill(1);

        let half = self.messages() / self.options.topics / 2;
        let limit = |retention| json!({ "retention": retention }).to_string();
        let (fewer, younger) = (limit(json!({ "maxMessages": half })), limit(json!({ "maxAgeSeconds": 1 })));
        self.step("delete 1 of 3 topics", async |run| run.free("DELETE", 0, "", None).await).await?;
        self.step("let 1 of 3 expire", async |run| run.free("PATCH", 1, &younger, Some(0)).await).await?;
        self.step("halve the others", async |run| run.free("PATCH", 2, &fewer, Some(half)).await).await
    }

    async fn step(&mut self, step: &'static str, work: impl AsyncFnOnce(&mut Self) -> Result<Done>) -> Result<()> {
        print_progress(format_args!("storage: {} MB, {step}", self.megabytes));
        let pid = self.pid()?;
        let (before_kib, cpu, began) = (process::reset_peak(pid)?, process::cpu_time(pid)?, Instant::now());
        let Done { messages, other_peak_kib } = work(self).await.context(step)?;
        let (seconds, pid) = (began.elapsed().as_secs_f64(), self.pid()?);
        let (peak_kib, cpu) = (process::peak_kib(pid)?, process::cpu_time(pid)?.saturating_sub(cpu));
        self.rows.push(Measurement {
            megabytes: self.megabytes,
            step,
            seconds,
            peak_mib: to_f64(peak_kib) / 1024.0,
            more_mib: to_f64(peak_kib.saturating_sub(before_kib)) / 1024.0,
            other_peak_mib: other_peak_kib.map(|kib| to_f64(kib) / 1024.0),
            messages_per_cpu_second: messages.map(|count| to_f64(count as u64) / cpu.as_secs_f64().max(0.01)),
            kept_mib: self.kept_mib().await?,
            disk_mib: self.disk_mib()?,
        });
        Ok(())
    }

    async fn publish(&mut self) -> Result<Done> {
        let Options { topics, batch, value_bytes, .. } = *self.options;
        let load = Load::new(self.running.publish_endpoint.clone(), PUBLISHERS, value_bytes, Pace::ClosedLoop);
        Publishers::complete(Load { topics, batch, requests: 0..self.messages() / batch, ..load }).await?;
        Ok(Done { messages: Some(self.messages()), ..Done::default() })
    }

    /// Reads the history of all topics.
    async fn replay(&mut self) -> Result<Done> {
        #[derive(Deserialize)]
        struct Page {
            messages: Vec<serde::de::IgnoredAny>,
            next: Option<String>,
        }
        let (mut connection, mut count) = (self.connect().await?, 0);
        for topic in 0..self.options.topics {
            let mut next = Some(String::new());
            while let Some(after) = next {
                let path = format!("/topics/bench:{topic}/messages?limit=1000{after}");
                let page: Page = connection.get(&path).await?.json(&[200])?;
                (count, next) = (count + page.messages.len(), page.next.map(|next| format!("&after={next}")));
            }
        }
        ensure!(count == self.messages(), "{count} of {} messages are left after a restart", self.messages());
        Ok(Done { messages: Some(count), ..Done::default() })
    }

    async fn add_node(&mut self) -> Result<Done> {
        let messages = self.messages() as u64;
        let cluster = self.running.cluster.as_mut().context("it is repl")?;
        cluster.add_learner().await?;
        ensure!(cluster.counters().await?.get("position") >= to_f64(2 * messages), "the new node lacks messages");
        let pid = cluster.pids().last().context("it runs")?;
        Ok(Done { other_peak_kib: Some(process::peak_kib(pid)?), ..Done::default() })
    }

    /// Runs a command of `repl`, and watches its memory.
    async fn command(&self, arguments: &[&str]) -> Result<Done> {
        Ok(Done { other_peak_kib: self.cluster()?.run_command(arguments).await?, ..Done::default() })
    }

    /// Sends a request for every third topic, and waits until the disk usage has fallen accordingly. `left` is the
    /// number of messages that each of these topics will retain, unless it is deleted.
    async fn free(&mut self, method: &str, first: usize, body: &str, left: Option<usize>) -> Result<Done> {
        #[derive(Deserialize)]
        struct Topic {
            messages: usize,
        }
        let (mut connection, began) = (self.connect().await?, Instant::now());
        let paths = (first..self.options.topics).step_by(3).map(|topic| format!("/topics/bench:{topic}"));
        for path in paths.clone() {
            let status = connection.send(method, &path, "content-type: application/json\r\n", body).await?.status;
            ensure!(matches!(status, 200 | 204), "{method} {path}: {status}");
        }
        // Messages expire in the background, so the wait starts once all topics are changed.
        for path in paths {
            while let Some(left) = left
                && connection.get(&path).await?.json::<Topic>(&[200])?.messages > left
            {
                ensure!(began.elapsed() < SHRINK_TIMEOUT, "{path} keeps more than {left} messages");
                sleep_seconds(0.05).await;
            }
        }
        let kept_mib = self.kept_mib().await?;
        while self.disk_mib()? > DISK_FACTOR * kept_mib + DISK_SLACK_MIB && began.elapsed() < SHRINK_TIMEOUT {
            sleep_seconds(0.2).await;
        }
        Ok(Done::default())
    }

    fn messages(&self) -> usize {
        let Options { batch, value_bytes, .. } = *self.options;
        self.megabytes * 1_000_000 / value_bytes / batch * batch
    }

    async fn kept_mib(&self) -> Result<f64> {
        #[derive(Deserialize)]
        struct Page {
            topics: Vec<Topic>,
            next: Option<String>,
        }
        #[derive(Deserialize)]
        struct Topic {
            bytes: u64,
        }
        let (mut connection, mut bytes, mut query) = (self.connect().await?, 0, Some(String::new()));
        while let Some(after) = query {
            let page: Page = connection.get(&format!("/topics?limit=1000{after}")).await?.json(&[200])?;
            bytes += page.topics.iter().map(|topic| topic.bytes).sum::<u64>();
            query = page.next.map(|next| format!("&after={next}"));
        }
        Ok(to_f64(bytes) / MIB)
    }

    fn disk_mib(&self) -> Result<f64> {
        Ok(to_f64(disk_bytes(&self.cluster()?.first_dir()?.join("data"))) / MIB)
    }

    async fn connect(&self) -> Result<Connection> {
        Ok(Connection::open(*self.cluster()?.addresses().first().context("it runs")?).await?)
    }

    fn pid(&self) -> Result<u32> {
        self.cluster()?.pids().next().context("it runs")
    }

    fn cluster(&self) -> Result<&Cluster> {
        self.running.cluster.as_ref().context("it is repl")
    }
}

/// The disk usage, as `du` counts it. Files that disappear meanwhile count as empty.
fn disk_bytes(path: &Path) -> u64 {
    let own = fs::symlink_metadata(path).map_or(0, |metadata| metadata.blocks() * 512);
    own + fs::read_dir(path).into_iter().flatten().flatten().map(|entry| disk_bytes(&entry.path())).sum::<u64>()
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] =
        &["MB", "step", "s", "peak MiB", "more MiB", "other peak MiB", "messages/CPU s", "kept MiB", "disk MiB"];

    fn cells(&self) -> Vec<String> {
        let mut cells = vec![report::count(self.megabytes), self.step.to_owned()];
        cells.extend([self.seconds, self.peak_mib, self.more_mib].map(number));
        cells.extend([self.other_peak_mib, self.messages_per_cpu_second].map(optional));
        cells.extend([self.kept_mib, self.disk_mib].map(number));
        cells
    }

    fn violation(&self) -> Option<String> {
        None
    }
}
