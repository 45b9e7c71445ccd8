//! A node with tokens and a hub, the requests to it, and the cost of an operation on it.

use std::cell::Cell;
use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde::Serialize;
use tempfile::NamedTempFile;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::Options;
use crate::load::subscribers::{ensure_descriptors, source_address};
use crate::meter::process::{self, ThreadTimes};
use crate::systems::{RunningSystem, Setup, System};
use crate::wire::http::Connection;
use crate::wire::{Client, Event, Stream, SubscribeEndpoint, SubscribedWhen};

const SECRET: &str = "the-secret-of-a-node-that-only-benchmarks-use";

/// These flags keep limits from rejecting the set-up, and timers from causing work during a measurement.
const FLAGS: [&str; 7] = [
    "--auto-create=true",
    "--max-creation-rate=1000000",
    "--max-streams-per-subject=1000000",
    "--mercure-history=10000000",
    "--publish-timeout=5m",
    "--checkpoint-interval=1h",
    "--keep-alive=10m",
];

/// Concurrent requests of the set-up.
const CONCURRENCY: usize = 64;

/// The CPU time is the median of this many trials, so that a checkpoint in one of them doesn't count.
const TRIALS: u32 = 5;

/// This limit keeps the total of all passes below a cluster's limit of 10,000 revocations.
const OPERATIONS_PER_TRIAL_MAX: u32 = 500;

/// A node is idle once it has used less than a tenth of a core for this long.
const IDLE_FOR: Duration = Duration::from_millis(100);

/// Timeout for one operation, and for a node to become idle.
const TIMEOUT: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(super) struct Node<'a> {
    pub(super) running: RunningSystem,
    /// The header of a token that may do everything.
    pub(super) admin: String,
    pub(super) pid: u32,
    options: &'a Options,
    secret: NamedTempFile,
    address: SocketAddr,
    false_losses: Cell<u64>,
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Cost {
    Time {
        /// The node's CPU time for one operation.
        cpu_us: f64,
        /// The longest latency of a publish to an unrelated topic while the operation is repeated.
        longest_publish_us: u64,
        /// The number of `repl.gap` and `repl.topic` events. No operation should cause one.
        false_losses: u64,
    },
    Wait {
        /// The duration of an operation that can't be repeated.
        elapsed_ms: f64,
    },
    Memory {
        /// How much the node's resident memory has grown.
        kib_per_stream: f64,
    },
}

impl Cost {
    pub(super) fn figure(self) -> f64 {
        match self {
            Self::Time { cpu_us, .. } => cpu_us,
            Self::Wait { elapsed_ms } => elapsed_ms,
            Self::Memory { kib_per_stream } => kib_per_stream,
        }
    }

    pub(super) fn unit(self) -> &'static str {
        match self {
            Self::Time { .. } => "CPU µs",
            Self::Wait { .. } => "ms",
            Self::Memory { .. } => "KiB/stream",
        }
    }
}

/// A `POST` request.
#[derive(Debug)]
pub(super) struct Post {
    pub(super) path: String,
    pub(super) headers: String,
    pub(super) body: String,
    /// The status that is expected.
    pub(super) status: u16,
}

impl<'a> Node<'a> {
    /// Starts an empty node, ready for this many streams.
    pub(super) async fn start(options: &'a Options, streams: usize) -> Result<Self> {
        ensure_descriptors(streams)?;
        let secret = NamedTempFile::new_in(&options.setup.dir)?;
        fs::write(&secret, SECRET).context("can't write the secret for tokens")?;
        let admin = sign(&options.setup, &secret, &["--admin", "--publish=**", "--subscribe=**", "--manage=**"])?;
        let mut flags = Vec::from(FLAGS.map(str::to_owned));
        flags.push(format!("--token-secret-file={}", secret.path().display()));
        let setup = Setup { flags, authorization: admin.clone(), ..options.setup.clone() };
        let running = System::ReplHub.start(&setup, streams + 4 * CONCURRENCY).await?;
        let cluster = running.cluster.as_ref().context("it is repl")?;
        let (address, pid) = cluster.addresses().into_iter().zip(cluster.pids()).next().context("it runs")?;
        Ok(Self { running, admin, pid, options, secret, address, false_losses: Cell::new(0) })
    }

    /// Kills the node, and starts it again with its data and its address.
    pub(super) async fn restart(&mut self) -> Result<()> {
        self.running.restart().await?;
        self.pid = self.running.first_pid()?;
        Ok(())
    }

    /// Times an operation that is done only once.
    pub(super) async fn wait_for(&self, operation: impl AsyncFnOnce() -> Result<()>) -> Result<Cost> {
        let began = Instant::now();
        timeout(TIMEOUT, operation()).await.context("the operation did not end")??;
        let elapsed_ms = began.elapsed().as_secs_f64() * 1e3;

        ensure!(self.false_losses.get() == 0, "an event reported a loss, though nothing was lost");
        Ok(Cost::Wait { elapsed_ms })
    }

    /// Repeats an operation, which gets a new number each time: first alone, then beside a publisher.
    pub(super) async fn cost_of(&self, mut operation: impl AsyncFnMut(usize) -> Result<()>) -> Result<Cost> {
        let (mut number, duration) = (0, Duration::from_secs_f64(self.options.seconds));
        let mut repeat = async |duration: Duration, count_max: u32| {
            let (began, mut count) = (Instant::now(), 0);
            while count == 0 || (count < count_max && began.elapsed() < duration) {
                timeout(TIMEOUT, operation(number)).await.context("an operation did not end")??;
                (number, count) = (number + 1, count + 1);
            }
            anyhow::Ok(count)
        };
        self.wait_until_idle().await?;
        let mut trials = Vec::new();
        for _ in 0..TRIALS {
            let before = ThreadTimes::read(self.pid)?;
            let count = repeat(duration / TRIALS, OPERATIONS_PER_TRIAL_MAX).await?;
            trials.push(ThreadTimes::read(self.pid)?.since(&before) / count);
        }
        trials.sort_unstable();
        let median = trials.get(trials.len() / 2).context("there are trials")?;

        let (post, mut connection) = (self.publish("elsewhere"), self.connect().await?);
        // Creates the topic.
        post.send(&mut connection).await?;
        let stopping = Arc::new(AtomicBool::new(false));
        let publisher = tokio::spawn(longest_latency_us(post, connection, Arc::clone(&stopping)));
        let repeated = repeat(duration, TRIALS * OPERATIONS_PER_TRIAL_MAX).await;
        stopping.store(true, Ordering::Relaxed);
        repeated?;
        Ok(Cost::Time {
            cpu_us: median.as_secs_f64() * 1e6,
            longest_publish_us: publisher.await.context("the publisher panicked")??,
            false_losses: self.false_losses.get(),
        })
    }

    /// The header of a token for a user who may read these topics.
    pub(super) fn token(&self, user: &str, pattern: &str) -> Result<String> {
        sign(&self.options.setup, &self.secret, &["--subject", user, "--subscribe", pattern])
    }

    /// Runs a command of `repl` against the node's admin socket.
    pub(super) async fn administer(&self, arguments: &[&str]) -> Result<()> {
        let data = self.running.cluster.as_ref().context("it is repl")?.first_dir()?.join("data");
        let mut command = Command::new(&self.options.setup.repl);
        command.args(arguments).arg("--data-dir").arg(data);
        let output = spawn_blocking(move || command.output()).await??;
        ensure!(output.status.success(), "{arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    pub(super) fn publish(&self, topic: &str) -> Post {
        Post::json(&format!("/topics/{topic}"), &self.admin, r#"{"value":1}"#, 201)
    }

    /// A batch whose lines name their topics.
    pub(super) fn batch(&self, lines: impl Iterator<Item = String>) -> Post {
        Post {
            path: "/messages".to_owned(),
            headers: format!("{}content-type: application/x-ndjson\r\n", self.admin),
            body: lines.collect::<Vec<_>>().join("\n"),
            status: 201,
        }
    }

    pub(super) async fn connect(&self) -> Result<Connection> {
        Ok(Connection::open(self.address).await?)
    }

    /// Sends one request on a new connection, and returns the body of the response.
    pub(super) async fn send(&self, post: &Post) -> Result<String> {
        post.send(&mut self.connect().await?).await
    }

    /// Sends requests in any order.
    pub(super) async fn send_all(&self, posts: impl Iterator<Item = Post>) -> Result<()> {
        let (mut posts, mut tasks) = (posts.collect::<Vec<_>>(), JoinSet::new());
        let share = posts.len().div_ceil(CONCURRENCY);
        while !posts.is_empty() {
            let (posts, mut connection) = (posts.split_off(posts.len().saturating_sub(share)), self.connect().await?);
            tasks.spawn(async move {
                for post in posts {
                    post.send(&mut connection).await?;
                }
                anyhow::Ok(())
            });
        }
        tasks.join_all().await.into_iter().collect()
    }

    /// Asks for a stream, and reads nothing of it.
    pub(super) async fn request_stream(&self, path: &str, headers: &str) -> Result<Stream> {
        let (servers, subscribed_when) = (vec![self.address], SubscribedWhen::ServerConfirms);
        let client = Client::default().with_headers(headers);
        let endpoint = SubscribeEndpoint::Sse { servers, path: path.to_owned(), subscribed_when, client };
        endpoint.open(source_address(0)?, 0).await
    }

    /// Opens a stream, and checks that it gets this many messages before `repl.ready`.
    pub(super) async fn open(&self, path: &str, headers: &str, missed: usize) -> Result<Stream> {
        let (mut stream, mut messages) = (self.request_stream(path, headers).await?, 0);
        let count = |event: Event<'_>| match event {
            Event::Message(_) => messages += 1,
            // These don't end the measurement, so that a version that sends them can be compared.
            Event::Control(b"gap" | b"topic") => self.false_losses.set(self.false_losses.get() + 1),
            Event::Control(_) => (),
        };
        stream.wait_until_subscribed(count).await?;
        ensure!(messages == missed, "a stream got {messages} messages instead of {missed}");
        Ok(stream)
    }

    /// Waits until the node is idle, and returns its resident memory.
    pub(super) async fn settled_kib(&self) -> Result<u64> {
        self.wait_until_idle().await?;
        Ok(process::memory(self.pid)?.rss_kib)
    }

    /// Waits for the end of the work that the set-up has caused, such as checkpoints.
    pub(super) async fn wait_until_idle(&self) -> Result<()> {
        let began = Instant::now();
        loop {
            let before = ThreadTimes::read(self.pid)?;
            sleep(IDLE_FOR).await;
            if ThreadTimes::read(self.pid)?.since(&before) < IDLE_FOR / 10 {
                return Ok(());
            }
            ensure!(began.elapsed() < TIMEOUT, "the node did not become idle");
        }
    }
}

impl Post {
    pub(super) fn json(path: &str, authorization: &str, body: &str, status: u16) -> Self {
        let headers = format!("{authorization}content-type: application/json\r\n");
        Self { path: path.to_owned(), headers, body: body.to_owned(), status }
    }

    /// Returns the body of the response.
    pub(super) async fn send(&self, connection: &mut Connection) -> Result<String> {
        let response = connection.post(&self.path, &self.headers, &self.body).await?;
        let body = String::from_utf8_lossy(response.body).into_owned();
        ensure!(response.status == self.status, "POST {} returned {}: {body}", self.path, response.status);
        Ok(body)
    }
}

/// Sends a request without a pause, so that one is always waiting when the node stalls.
async fn longest_latency_us(post: Post, mut connection: Connection, stopping: Arc<AtomicBool>) -> Result<u64> {
    let mut longest = Duration::ZERO;
    loop {
        let began = Instant::now();
        post.send(&mut connection).await?;
        longest = longest.max(began.elapsed());
        if stopping.load(Ordering::Relaxed) {
            return Ok(u64::try_from(longest.as_micros())?);
        }
    }
}

/// Creates a token with the `repl` command, and returns its header.
fn sign(setup: &Setup, secret: &NamedTempFile, claims: &[&str]) -> Result<String> {
    let mut command = Command::new(&setup.repl);
    command.args(["token", "create", "--secret-file"]).arg(secret.path()).args(claims);
    let output = command.output().with_context(|| format!("can't start {}", setup.repl.display()))?;
    ensure!(output.status.success(), "can't create a token: {}", String::from_utf8_lossy(&output.stderr));
    Ok(format!("authorization: Bearer {}\r\n", String::from_utf8_lossy(&output.stdout).trim()))
}
