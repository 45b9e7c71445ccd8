//! `flood`: how much memory connections without a token can make a node hold, and whether publishes go on.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use serde::Serialize;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::measure_each;
use crate::load::flood::{Flood, PUBLIC_TOPIC, attack};
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::load::subscribers::ensure_descriptors;
use crate::meter::counts::to_f64;
use crate::meter::histogram::Summary;
use crate::parse;
use crate::report::{Report, Row, ms, number};
use crate::systems::{RunningSystem, Selection, Setup, System};
use crate::wire::{Client, SubscribeEndpoint, Transport};

/// What the manual allows for each connection, for the node's pool, and for unread responses.
const CONNECTION_KIB: u64 = 300;
const POOL_KIB: u64 = 128 * 1024;
const UNREAD_KIB: u64 = 128 * 1024;

/// The public topic has one full page.
const PUBLIC_MESSAGES: usize = 1_000;
const PUBLIC_VALUE_BYTES: usize = 1_000;

const CONCURRENT_OPENS: usize = 64;
const POLL_EVERY: Duration = Duration::from_millis(50);

/// How long memory is watched after the last attacker has sent its bytes.
const SETTLING_TIME: Duration = Duration::from_secs(2);

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "repl", help = Selection::HELP)]
    #[serde(skip)]
    pub(crate) systems: Selection,
    /// Connections of each flood.
    #[arg(long, value_name = "N", default_value = "1000", value_parser = parse::count)]
    pub(crate) connections: usize,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    flood: Flood,
    has_tls: bool,
    /// The peak of the additional resident memory. A flood stops once this exceeds the cap.
    memory_kib: u64,
    memory_kib_cap: u64,
    publishes: Summary,
    failed: u64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut under_test = options.systems.under_test(options.setup.clone(), System::uses_repl_api);
    let mut report = Report::begin("flood", &under_test.setup, options.clone())?;
    ensure_descriptors(options.connections)?;

    // This application never responds, so requests with a session wait.
    let application = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    under_test.setup.flags.push(format!("--auth-url=http://{}/", application.local_addr()?));
    under_test.setup.flags.push(format!("--anonymous-subscribe={PUBLIC_TOPIC}"));
    under_test.setup.clients.tokens = true;

    for transport in [Transport::Http1, Transport::Tls] {
        under_test.setup.clients.transport = transport;
        for flood in Flood::ALL {
            let measure = async |running: &mut RunningSystem| {
                measure(running, flood, transport.has_tls(), options.connections).await
            };
            measure_each(&mut report, &under_test, options.connections, flood.name(), measure).await?;
        }
    }
    Ok(report)
}

async fn measure(running: &RunningSystem, flood: Flood, has_tls: bool, connections: usize) -> Result<Measurement> {
    let SubscribeEndpoint::Sse { servers, .. } = running.subscribe_endpoint()? else { unreachable!("repl speaks SSE") };
    let server = *servers.first().context("no server")?;
    if flood.reads_history() {
        let (public_topic, _) = running.topic_with_history(PUBLIC_MESSAGES).await?;
        let load = Load::new(public_topic, 8, PUBLIC_VALUE_BYTES, Pace::ClosedLoop);
        Publishers::complete(Load { requests: 0..PUBLIC_MESSAGES, ..load }).await?;
    }

    let publishers = Publishers::start(Load::new(running.publish_endpoint.clone(), 8, 100, Pace::Rate(100.0)))?;
    publishers.measure(true);
    let before = running.memory()?.rss_kib;

    let client = if has_tls { Client::http2() } else { Client::default() };
    let shared = Arc::new((client, flood.bytes(), Semaphore::new(CONCURRENT_OPENS)));
    let mut attackers = JoinSet::new();
    for number in 0..connections {
        let shared = Arc::clone(&shared);
        attackers.spawn(async move {
            let (client, bytes, permits) = &*shared;
            let _permit = permits.acquire().await?;
            attack(server, client, number, bytes).await
        });
    }

    let unread_kib = if flood.reads_history() { UNREAD_KIB } else { 0 };
    let memory_kib_cap = connections as u64 * CONNECTION_KIB + POOL_KIB + unread_kib;
    let mut memory_kib = 0;
    let mut sockets = Vec::new();
    let mut last_sent = Instant::now();
    while memory_kib <= memory_kib_cap && (!attackers.is_empty() || last_sent.elapsed() < SETTLING_TIME) {
        sleep(POLL_EVERY).await;
        memory_kib = memory_kib.max(running.memory()?.rss_kib.saturating_sub(before));
        while let Some(socket) = attackers.try_join_next() {
            sockets.push(socket.context("an attacker panicked")??);
            last_sent = Instant::now();
        }
    }
    drop((attackers, sockets));

    let totals = publishers.stop().await?;
    let failed = totals.refused + totals.unknown;
    Ok(Measurement { flood, has_tls, memory_kib, memory_kib_cap, publishes: totals.latencies.summary(), failed })
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] =
        &["flood", "memory + MiB", "cap MiB", "publish p50 ms", "publish p99 ms", "failed"];

    fn cells(&self) -> Vec<String> {
        let name = format!("{}{}", self.flood.name(), if self.has_tls { ", TLS" } else { "" });
        let [memory, cap] = [self.memory_kib, self.memory_kib_cap].map(|kib| number(to_f64(kib) / 1024.0));
        vec![name, memory, cap, ms(self.publishes.p50_us), ms(self.publishes.p99_us), self.failed.to_string()]
    }

    fn violation(&self) -> Option<String> {
        let flood = self.flood.name();
        if self.memory_kib > self.memory_kib_cap {
            return Some(format!("the flood \"{flood}\" has exceeded the cap on memory"));
        }
        (self.failed > 0).then(|| format!("{} publishes failed during the flood \"{flood}\"", self.failed))
    }
}
