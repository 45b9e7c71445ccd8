//! Streams that subscribe to topics, and check what they receive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, sleep_until};

use super::audience::Share;
use super::message::{Clock, PayloadCodec};
use super::sequence::{DeliveryErrors, SequenceChecker};
use super::window::Window;
use crate::meter::histogram::{Latencies, Summary};
use crate::meter::process;
use crate::print_progress;
use crate::wire::{ByteCount, Event, Stream, SubscribeEndpoint};

const CONCURRENT_OPENS: usize = 64;

/// The number of streams for each source address. An address has about 28,000 ports.
const STREAMS_PER_ADDRESS: usize = 10_000;

/// The descriptors that are reserved for everything but streams: publishers, libraries and files.
const OTHER_FILES: u64 = 400;

/// The largest sampling interval: a stream checks at least one in this many messages for corruption and latency.
const SAMPLE_MAX: usize = 64;

/// How long the subscribers wait for the last messages.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15);

const POLL_EVERY: Duration = Duration::from_millis(10);

/// Running subscribers.
#[derive(Debug)]
pub(crate) struct Subscribers {
    tasks: JoinSet<Result<()>>,
    subscribers: Vec<Arc<Subscriber>>,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Subscriber {
    topic: usize,
    share: Share,
    checker: Mutex<SequenceChecker>,
    received: ByteCount,
}

#[derive(Debug)]
struct Shared {
    codec: PayloadCodec,
    clock: Clock,
    /// Limits the messages that are sent but not yet delivered.
    window: Arc<Window>,
    /// Each stream checks one in this many messages. The streams start at different offsets, so that some stream checks
    /// each message.
    sample: u64,
    measuring: AtomicBool,
    reads: AtomicU64,
    latencies: Mutex<Latencies>,
}

/// The results of all streams.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamChecks {
    pub(crate) errors: DeliveryErrors,
    /// The largest number of different message orders among the streams of one topic. It should be 1.
    pub(crate) distinct_orderings: usize,
    pub(crate) failed_streams: usize,
}

/// Opens streams, and waits until each is live. Returns them in the order of their numbers.
///
/// # Errors
/// A stream can't be opened.
pub(crate) async fn open(subscribe_endpoint: &SubscribeEndpoint, count: usize) -> Result<Vec<Stream>> {
    open_over(subscribe_endpoint, count, Duration::ZERO).await
}

/// Like [`open`], but spreads the opening of the streams evenly over a period.
pub(crate) async fn open_over(
    subscribe_endpoint: &SubscribeEndpoint,
    count: usize,
    period: Duration,
) -> Result<Vec<Stream>> {
    ensure_descriptors(count)?;

    let began = Instant::now();
    let mut openers = JoinSet::new();
    for opener in 0..CONCURRENT_OPENS.min(count) {
        let subscribe_endpoint = subscribe_endpoint.clone();
        openers.spawn(async move {
            let mut streams = Vec::new();
            for number in (opener..count).step_by(CONCURRENT_OPENS) {
                let due = began + period * u32::try_from(number)? / u32::try_from(count)?;
                sleep_until(due.into()).await;
                let mut stream = subscribe_endpoint.open(source_address(number)?, number).await?;
                stream.wait_until_subscribed(|_| ()).await?;
                streams.push((number, stream));
            }
            anyhow::Ok(streams)
        });
    }

    let mut streams = Vec::with_capacity(count);
    while let Some(opened) = openers.join_next().await {
        streams.extend(opened.context("a connecting task panicked")??);
    }

    streams.sort_unstable_by_key(|(number, _)| *number);
    Ok(streams.into_iter().map(|(_, stream)| stream).collect())
}

/// Checks that `ulimit -n` allows this many streams.
pub(crate) fn ensure_descriptors(streams: usize) -> Result<()> {
    let files = process::open_files_max()?;
    let enough = u64::try_from(streams)? + OTHER_FILES <= files;
    ensure!(enough, "{streams} streams need more than the {files} open files that `ulimit -n` allows");
    Ok(())
}

/// The local address for a stream. All of 127.0.0.0/8 belongs to this machine.
pub(crate) fn source_address(number: usize) -> Result<IpAddr> {
    let last = u8::try_from(1 + number / STREAMS_PER_ADDRESS).context("too many streams")?;
    Ok(Ipv4Addr::new(127, 0, 0, last).into())
}

impl Subscribers {
    /// Starts reading the streams, which are assigned to the topics in turn. The topics must be empty.
    pub(crate) fn start(
        streams: Vec<Stream>,
        topics: usize,
        publishers: usize,
        codec: PayloadCodec,
        clock: Clock,
        window: Arc<Window>,
    ) -> Self {
        let sample = (streams.len() / topics).clamp(1, SAMPLE_MAX);
        let shared = Arc::new(Shared {
            codec,
            clock,
            window,
            sample: u64::try_from(sample).unwrap_or(1),
            measuring: AtomicBool::new(false),
            reads: AtomicU64::new(0),
            latencies: Mutex::new(Latencies::new()),
        });

        let mut tasks = JoinSet::new();
        let mut subscribers = Vec::new();
        for (number, stream) in streams.into_iter().enumerate() {
            let topic = number % topics;
            let subscriber = Arc::new(Subscriber {
                topic,
                share: Share::new(topic, topics, publishers),
                checker: Mutex::new(SequenceChecker::new(publishers)),
                received: stream.received.clone(),
            });
            tasks.spawn(consume(number as u64, stream, Arc::clone(&subscriber), Arc::clone(&shared)));
            subscribers.push(subscriber);
        }

        Self { tasks, subscribers, shared }
    }

    /// Starts or stops recording latencies.
    pub(crate) fn measure(&self, measure: bool) {
        self.shared.measuring.store(measure, Ordering::Relaxed);
    }

    /// The number of socket reads so far.
    pub(crate) fn reads(&self) -> u64 {
        self.shared.reads.load(Ordering::Relaxed)
    }

    /// The number of bytes read from all sockets.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.subscribers.iter().map(|subscriber| subscriber.received.get()).sum()
    }

    /// Latencies from the (intended) sending of a message to its event, for sampled deliveries while measuring.
    pub(crate) fn latencies(&self) -> Summary {
        self.shared.latencies.lock().summary()
    }

    /// Waits until all messages have arrived on all streams, or a timeout, and returns the errors. `published` has the
    /// number of each publisher's last message.
    pub(crate) async fn finish(mut self, published: &[u64]) -> Result<StreamChecks> {
        let deadline = Instant::now() + DRAIN_TIMEOUT;
        let mut failed_streams = 0;
        let has_all = |subscriber: &Arc<Subscriber>| subscriber.checker.lock().has_all(&subscriber.share.of(published));

        // Failed streams receive nothing more, so the loop doesn't wait for them.
        while self.subscribers.iter().filter(|subscriber| !has_all(subscriber)).count() > failed_streams
            && Instant::now() < deadline
        {
            while let Some(ended) = self.tasks.try_join_next() {
                if let Err(error) = ended.context("a subscriber panicked")? {
                    print_progress(format_args!("a stream failed: {error:#}"));
                    failed_streams += 1;
                }
            }
            sleep(POLL_EVERY).await;
        }

        let mut errors = DeliveryErrors::default();
        let mut orderings = BTreeMap::<_, BTreeSet<_>>::new();
        for subscriber in &self.subscribers {
            let checker = subscriber.checker.lock();
            errors += checker.errors(&subscriber.share.of(published));
            orderings.entry(subscriber.topic).or_default().insert(checker.order());
        }

        let distinct_orderings = orderings.values().map(BTreeSet::len).max().unwrap_or(0);
        Ok(StreamChecks { errors, distinct_orderings, failed_streams })
    }
}

/// Reads a stream until it breaks.
async fn consume(number: u64, mut stream: Stream, subscriber: Arc<Subscriber>, shared: Arc<Shared>) -> Result<()> {
    let Shared { codec, clock, window, sample, .. } = &*shared;
    loop {
        let mut count = 0;
        let mut latencies = Vec::new();
        stream
            .read(|event| {
                let Event::Message(lines) = event else { return };
                let mut checker = subscriber.checker.lock();
                // The tag names the message's publisher, and its number among that publisher's messages to this topic.
                let Some(tag) = codec.tag(lines).and_then(|tag| subscriber.share.renumber(tag)) else {
                    return checker.record_corrupt();
                };
                count += 1;
                checker.record(tag);

                if (checker.count() + number).is_multiple_of(*sample) {
                    match codec.sent_us(lines) {
                        Some(sent_us) => latencies.push(clock.now_us().saturating_sub(sent_us)),
                        None => checker.record_corrupt(),
                    }
                }
            })
            .await?;

        shared.reads.fetch_add(1, Ordering::Relaxed);
        window.delivered(count);
        if !latencies.is_empty() && shared.measuring.load(Ordering::Relaxed) {
            let mut all = shared.latencies.lock();
            for latency_us in latencies {
                all.record(latency_us);
            }
        }
    }
}
