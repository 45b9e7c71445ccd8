//! `replay`: a Mercure hub subscriber reconnects, and the few updates it missed are spread among many to other topics.
//! The node restarts in between, so that nothing is cached for it.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use serde::Serialize;
use tokio::time::timeout;

use super::measure_each;
use crate::load::message::{PayloadCodec, SequenceTag};
use crate::load::pace::Pace;
use crate::load::publishers::{Load, Publishers};
use crate::load::sequence::{DeliveryErrors, SequenceChecker};
use crate::load::subscribers::source_address;
use crate::report::{self, Report, Row, number};
use crate::systems::{RunningSystem, System, SystemsUnderTest};
use crate::wire::{Event, PublishRequest, Stream};

/// Connections that publish to the other topics.
const PUBLISHERS: usize = 64;

/// Timeout for the next update.
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Options {
    #[serde(skip)]
    pub(crate) under_test: SystemsUnderTest,
    /// Unrelated updates, each with a topic of its own.
    pub(crate) others: usize,
    /// Updates that the subscriber has missed, spread evenly among them.
    pub(crate) behind: usize,
    pub(crate) value_bytes: usize,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    system: System,
    others: usize,
    replayed: u64,
    pub(crate) caught_up_seconds: f64,
    #[serde(rename = "faults")]
    errors: DeliveryErrors,
}

pub(crate) async fn run(options: &Options) -> Result<Report<Options, Measurement>> {
    let mut report = Report::begin("replay", &options.under_test.setup, options.clone())?;
    let under_test =
        options.under_test.with_flags(&[&format!("--mercure-history={}", 2 * (options.others + options.behind))]);
    let measure = async |running: &mut RunningSystem| measure(options, running).await;
    measure_each(&mut report, &under_test, 4 * PUBLISHERS, &format!("{} other updates", options.others), measure)
        .await?;
    Ok(report)
}

async fn measure(options: &Options, running: &mut RunningSystem) -> Result<Measurement> {
    let Options { others, behind, .. } = *options;
    let load = Load::new(running.publish_endpoint.clone(), PUBLISHERS, options.value_bytes, Pace::ClosedLoop);
    let mut reader = Reader { codec: load.codec.clone(), checker: SequenceChecker::new(1), last_id: String::new() };
    let mut stream = running.subscribe_endpoint()?.open(source_address(0)?, 0).await?;
    stream.wait_until_subscribed(|_| ()).await?;
    let mut published = 1;
    publish_to_subscriber(&load, published).await?;
    reader.read_until(&mut stream, published).await?;
    drop(stream);

    // Topic 0 is the subscriber's.
    let first_topic = |round: usize| 1 + round * others / behind;
    for round in 0..behind {
        let requests = first_topic(round)..first_topic(round + 1);
        Publishers::complete(Load { topics: others + 1, requests, ..load.clone() }).await?;
        published += 1;
        publish_to_subscriber(&load, published).await?;
    }
    running.restart().await?;

    let began = Instant::now();
    let mut stream =
        running.subscribe_endpoint()?.with("lastEventID", &reader.last_id).open(source_address(0)?, 0).await?;
    reader.read_until(&mut stream, published).await?;
    let (caught_up_seconds, replayed) = (began.elapsed().as_secs_f64(), reader.checker.count() - 1);
    // Anything that is sent twice comes before this one.
    published += 1;
    publish_to_subscriber(&load, published).await?;
    reader.read_until(&mut stream, published).await?;
    let errors = reader.checker.errors(&[published]);
    Ok(Measurement { system: running.system, others, replayed, caught_up_seconds, errors })
}

async fn publish_to_subscriber(load: &Load, number: u64) -> Result<()> {
    let mut value = String::new();
    load.codec.write(SequenceTag { publisher: 0, number }, 0, &mut value);
    let request = PublishRequest { values: vec![value], ..PublishRequest::default() };
    load.publish_endpoint.open(0).await?.publish(&request).await.into_result()
}

/// What the subscriber has seen, over both its streams.
struct Reader {
    codec: PayloadCodec,
    checker: SequenceChecker,
    last_id: String,
}

impl Reader {
    async fn read_until(&mut self, stream: &mut Stream, number: u64) -> Result<()> {
        while !self.checker.has_all(&[number]) {
            let read = stream.read(|event| {
                let Event::Message(lines) = event else { return };
                let Some(tag) = self.codec.tag(lines) else { return self.checker.record_corrupt() };
                self.checker.record(tag);
                event.id().unwrap_or_default().clone_into(&mut self.last_id);
            });
            timeout(TIMEOUT, read).await.with_context(|| format!("update {number} did not arrive"))??;
        }
        Ok(())
    }
}

impl Row for Measurement {
    const COLUMNS: &'static [&'static str] = &["system", "other updates", "replayed", "caught up s"];

    fn cells(&self) -> Vec<String> {
        let Self { system, others, replayed, caught_up_seconds, .. } = *self;
        vec![system.name().to_owned(), report::count(others), replayed.to_string(), number(caught_up_seconds)]
    }

    fn violation(&self) -> Option<String> {
        (self.errors != DeliveryErrors::default())
            .then(|| format!("after {} other updates: {:?}", self.others, self.errors))
    }
}
