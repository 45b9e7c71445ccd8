//! `resume`: a reconnect storm. All subscribers reconnect at once, each some messages behind, while others publish.
//! With TLS, each offers the session of another server, as after a failover.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Args;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{measure_each, sleep_seconds, wait_until};
use crate::load::message::{PayloadCodec, SequenceTag};
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::load::sequence::{DeliveryErrors, SequenceChecker};
use crate::load::subscribers::{self, ensure_descriptors, source_address};
use crate::meter::counts::to_f64;
use crate::meter::histogram::{Latencies, Summary};
use crate::parse;
use crate::report::{self, Report, Row, ms, number};
use crate::systems::{Clients, RunningSystem, Selection, Setup, System};
use crate::wire::{Event, PublishRequest, Stream, SubscribeEndpoint};

/// Timeout for all subscribers to catch up.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Delay and limit for reopening streams that are closed before they are live.
const PAUSE_SECONDS: f64 = 0.1;
const RECONNECTS_MAX: u64 = 100;

/// Connections that publish at the same time.
const PUBLISHERS: usize = 16;

/// Messages per batch when creating history.
const BATCH: usize = 500;

#[derive(Args, Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[arg(long, value_name = "NAME,…", default_value = "repl", help = Selection::HELP)]
    #[serde(skip)]
    pub(crate) systems: Selection,
    /// Streams that reconnect.
    #[arg(long, value_name = "N,…", default_value = "1000,10000", value_parser = parse::count, value_delimiter = ',')]
    pub(crate) subscribers: Vec<usize>,
    /// Messages that each stream has missed.
    #[arg(long, value_name = "N", default_value = "1000", value_parser = parse::count)]
    pub(crate) behind: usize,
    /// Messages per second to another topic meanwhile.
    #[arg(long, value_name = "N", default_value = "200", value_parser = parse::rate)]
    pub(crate) rate: f64,
    /// Bytes of a message's value.
    #[arg(long, value_name = "N", default_value = "150", value_parser = parse::value_bytes)]
    pub(crate) value_bytes: usize,
    /// Seconds to publish before the storm.
    #[arg(long, value_name = "SECONDS", default_value = "5", value_parser = parse::seconds)]
    pub(crate) seconds: f64,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) clients: Clients,
    #[command(flatten)]
    #[serde(skip)]
    pub(crate) setup: Setup,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    pub(crate) system: System,
    pub(crate) subscribers: usize,
    /// From the first connection until all streams are live.
    pub(crate) caught_up_seconds: f64,
    /// From each stream's connection until it is live.
    #[serde(rename = "each")]
    catch_up_latency: Summary,
    messages_per_second: f64,
    server_us_per_message: f64,
    /// The server's CPU time per subscriber, including the handshake and the check of its token.
    pub(crate) server_us_per_subscriber: f64,
    /// The share of streams whose TLS session the server resumed.
    pub(crate) resumed_percent: f64,
    server_cores: f64,
    /// Cores used by the load generator.
    load_cores: f64,
    /// Publish latency before the storm, from when a message should have been sent.
    #[serde(rename = "calm_ack")]
    pub(crate) baseline_ack: Summary,
    /// Publish latency during the storm.
    pub(crate) ack: Summary,
    #[serde(rename = "faults")]
    errors: DeliveryErrors,
    /// Streams that were closed before they were live, and reopened.
    #[serde(rename = "again")]
    reconnects: u64,
    refused: u64,
    /// Messages whose publish has an unknown outcome.
    unknown: u64,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let setup = Setup { clients: options.clients, ..options.setup.clone() };
    let under_test = options.systems.under_test(setup, System::resumes);
    let mut report = Report::begin("resume", &under_test.setup, options.clone())?;
    for subscribers in &options.subscribers {
        ensure_descriptors(*subscribers)?;
        let workload = format!("{subscribers} subscribers");
        let measure = async |running: &mut RunningSystem| measure(options, running, *subscribers).await;
        measure_each(&mut report, &under_test, subscribers + PUBLISHERS, &workload, measure).await?;
    }
    Ok(report)
}

async fn measure(options: &Options, running: &RunningSystem, count: usize) -> Result<Measurement> {
    let codec = PayloadCodec::new(options.value_bytes);
    let (mut subscribe_endpoint, cursor) = fall_behind(running, options.behind, &codec).await?;
    if running.clients.transport.has_tls() {
        let setup = Setup { clients: options.clients, ..options.setup.clone() };
        let visited = visit_another(running.system, &setup, count).await?;
        subscribe_endpoint = subscribe_endpoint.with_sessions_of(&visited);
    }

    let baseline = publish(options, running).await?;
    let acknowledged = baseline.acknowledged();
    sleep_seconds(options.seconds).await;
    wait_until(|| baseline.acknowledged() > acknowledged).await;
    let baseline = baseline.stop().await?;

    let storm = publish(options, running).await?;
    let before = running.begin().await?;
    let began = Instant::now();
    let mut streams = JoinSet::new();
    for number in 0..count {
        streams.spawn(reconnect(subscribe_endpoint.clone(), number, cursor.clone(), codec.clone(), options.behind));
    }
    let (mut catch_up_latency, mut errors, mut reconnects) = (Latencies::new(), DeliveryErrors::default(), 0);
    // Streams stay open, as in practice.
    let mut open = Vec::with_capacity(count);
    let all = async {
        while let Some(stream) = streams.join_next().await {
            let result = stream.context("a subscriber panicked")??;
            catch_up_latency.record(u64::try_from(result.took.as_micros())?);
            errors += result.errors;
            reconnects += result.reconnects;
            open.push(result.stream);
        }
        anyhow::Ok(())
    };
    timeout(TIMEOUT, all).await.with_context(|| format!("not caught up after {} s", TIMEOUT.as_secs()))??;
    let took = began.elapsed();
    let resumed = open.iter().filter(|stream| stream.resumed_a_session).count();
    let messages = u64::try_from(count * options.behind)?;
    let interval = running.end(before, "delivery", messages).await?;
    let storm = storm.stop().await?;
    ensure!(open.len() == count, "only {} streams are open", open.len());

    Ok(Measurement {
        system: running.system,
        subscribers: count,
        caught_up_seconds: took.as_secs_f64(),
        catch_up_latency: catch_up_latency.summary(),
        messages_per_second: to_f64(messages) / took.as_secs_f64(),
        server_us_per_message: interval.server_us_per(messages),
        server_us_per_subscriber: interval.server_us_per(count as u64),
        resumed_percent: 100.0 * to_f64(resumed as u64) / to_f64(count as u64),
        server_cores: interval.server_cores(),
        load_cores: interval.load_cores(),
        baseline_ack: baseline.latencies.summary(),
        ack: storm.latencies.summary(),
        errors,
        reconnects,
        refused: baseline.refused + storm.refused,
        unknown: baseline.unknown + storm.unknown,
    })
}

/// Starts another server of the system, lets each subscriber get a TLS session there, and kills it.
async fn visit_another(system: System, setup: &Setup, count: usize) -> Result<SubscribeEndpoint> {
    let another = Box::pin(system.start(setup, count)).await?;
    let subscribe_endpoint = another.subscribe_endpoint()?.clone().keeping_sessions(count);
    subscribers::open(&subscribe_endpoint, count).await?;
    Ok(subscribe_endpoint)
}

/// Publishes the messages that subscribers miss. Returns where they reconnect, and the id of the last event that they
/// have seen, if events have ids.
async fn fall_behind(
    running: &RunningSystem,
    behind: usize,
    codec: &PayloadCodec,
) -> Result<(SubscribeEndpoint, Option<String>)> {
    let (publish_endpoint, subscribe_endpoint) = running.topic_with_history(behind + 1).await?;
    // All subscribers resume from the same event, so one stream is enough to learn its id.
    let mut stream = subscribers::open(&subscribe_endpoint, 1).await?.pop().context("no subscriber")?;
    let mut publisher = publish_endpoint.open(0).await?;
    let seen = PublishRequest { values: vec!["0".to_owned()], ..PublishRequest::default() };
    publisher.publish(&seen).await.into_result()?;
    let mut cursor = None;
    while cursor.is_none() {
        let remember = |event: Event<'_>| {
            if matches!(event, Event::Message(_)) {
                cursor = Some(event.id().map(str::to_owned));
            }
        };
        stream.read(remember).await?;
    }
    drop(stream);
    let batch = if running.system.takes_batches_of(BATCH) { BATCH } else { 1 };
    for first in (0..behind).step_by(batch) {
        let mut request = PublishRequest::default();
        for number in first..(first + batch).min(behind) {
            let (mut value, number) = (String::new(), number as u64 + 1);
            codec.write(SequenceTag { publisher: 0, number }, 0, &mut value);
            request.values.push(value);
        }
        publisher.publish(&request).await.into_result()?;
    }
    Ok((subscribe_endpoint, cursor.flatten()))
}

/// Publishes to a topic without subscribers, and records latencies once all publishers are connected.
async fn publish(options: &Options, running: &RunningSystem) -> Result<Publishers> {
    let load = Load::new(running.publish_endpoint.clone(), PUBLISHERS, options.value_bytes, Pace::Rate(options.rate));
    let load = Publishers::start(load)?;
    while load.acknowledged() < 2 * PUBLISHERS as u64 {
        sleep_seconds(0.01).await;
    }
    load.measure(true);
    Ok(load)
}

/// The result of one stream.
struct Reconnected {
    stream: Stream,
    took: Duration,
    errors: DeliveryErrors,
    /// An `EventSource` reconnects automatically in the same way.
    reconnects: u64,
}

/// Connects, and reads all missed messages.
async fn reconnect(
    subscribe_endpoint: SubscribeEndpoint,
    number: usize,
    cursor: Option<String>,
    codec: PayloadCodec,
    behind: usize,
) -> Result<Reconnected> {
    let (began, published) = (Instant::now(), [behind as u64]);
    let (mut checker, mut last, mut reconnects) = (SequenceChecker::new(1), cursor, 0);
    loop {
        let catch_up = async {
            let mut stream = subscribe_endpoint.after(last.as_deref()).open(source_address(number)?, number).await?;
            let mut record = |checker: &mut SequenceChecker, event: Event<'_>| {
                let Event::Message(lines) = event else { return };
                // Centrifugo sends all missed messages in one event.
                for tag in codec.tags(lines) {
                    match tag {
                        Some(tag) => checker.record(tag),
                        None => checker.record_corrupt(),
                    }
                }
                if let Some(id) = event.id() {
                    id.clone_into(last.get_or_insert_default());
                }
            };
            stream.wait_until_subscribed(|event| record(&mut checker, event)).await?;
            // Nchan doesn't say when a stream has caught up.
            while !checker.has_all(&published) {
                stream.read(|event| record(&mut checker, event)).await?;
            }
            anyhow::Ok(stream)
        };
        match catch_up.await {
            Ok(stream) => {
                return Ok(Reconnected {
                    stream,
                    took: began.elapsed(),
                    errors: checker.errors(&published),
                    reconnects,
                });
            }
            Err(error) if reconnects == RECONNECTS_MAX => return Err(error.context("the stream was closed too often")),
            Err(_) => reconnects += 1,
        }
        sleep_seconds(PAUSE_SECONDS).await;
    }
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &[
        "system",
        "subscribers",
        "caught up s",
        "p50 s",
        "messages/s",
        "CPU µs/message",
        "CPU µs/subscriber",
        // The share of TLS sessions that were resumed.
        "resumed %",
        // The baseline, before the storm.
        "calm ack p50 ms",
        "calm ack p99 ms",
        "ack p50 ms",
        "ack p99 ms",
        "reconnects",
        "server cores",
        "load cores",
        "errors",
    ];

    fn cells(&self) -> Vec<String> {
        let start = [self.system.name().to_owned(), report::count(self.subscribers)];
        let values = [
            self.caught_up_seconds,
            to_f64(self.catch_up_latency.p50_us) / 1e6,
            self.messages_per_second,
            self.server_us_per_message,
            self.server_us_per_subscriber,
            self.resumed_percent,
        ];
        let latencies = [self.baseline_ack.p50_us, self.baseline_ack.p99_us, self.ack.p50_us, self.ack.p99_us];
        let end =
            [self.reconnects.to_string(), number(self.server_cores), number(self.load_cores), self.error_summary()];
        start.into_iter().chain(values.map(number)).chain(latencies.map(ms)).chain(end).collect()
    }

    fn violation(&self) -> Option<String> {
        self.system.repl_nodes()?;
        let is_valid = self.errors == DeliveryErrors::default() && self.refused + self.unknown == 0;
        (!is_valid).then(|| format!("{} subscribers: {}", self.subscribers, self.error_summary()))
    }
}

impl Measurement {
    fn error_summary(&self) -> String {
        self.errors.summary(&[(self.refused, "refused"), (self.unknown, "unknown")])
    }
}
