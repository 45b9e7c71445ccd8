//! The load generator: what the publishers of a scenario send, and at what rate.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::client::WorkloadClient;
use super::history::{History, Message};
use super::publisher::{Form, Line, Publish, Publisher};
use super::scenario::{Feature, one_of};
use super::stalls::Activity;
use super::topics::Topics;
use super::worker::Worker;
use crate::support::cluster::with_timeout;

const PUBLISHERS: usize = 6;

/// The range of pauses between two requests of a publisher, except during a burst.
const PAUSE_MS: Range<u64> = 0..500;

/// Each publisher repeats a cycle of this many requests. Four requests of a cycle are special: one is abandoned if its
/// outcome is unknown, one is read back, one is followed by a retry of an earlier request, and one is followed by a
/// different message with the same idempotency key.
const CYCLE: usize = 8;

const BATCH_LINES: Range<usize> = 2..6;
const PADDING_BYTES: Range<usize> = 0..400;

/// The size of a flood, which exceeds every retention limit by count or size.
const FLOOD_BATCHES: usize = 150;
const FLOOD_LINES: usize = 20;
const FLOOD_PADDING_BYTES: [usize; 3] = [1000, 4000, 6000];

pub(super) struct Load {
    client: WorkloadClient,
    topics: Topics,
    /// The steady publishers, and the floods.
    publishers: Vec<Worker<Publisher>>,
    /// The number of acknowledged requests.
    acknowledged: watch::Receiver<usize>,
    pub(super) last_acknowledged: watch::Receiver<Option<Message>>,
    burst: Arc<AtomicBool>,
}

/// A publisher that runs throughout the scenario.
struct SteadyPublisher {
    publisher: Publisher,
    name: String,
    topics: Topics,
    is_keyed: bool,
    acknowledged: watch::Sender<usize>,
    last_acknowledged: watch::Sender<Option<Message>>,
    burst: Arc<AtomicBool>,
}

impl Load {
    pub(super) fn start(mut client: WorkloadClient, topics: &Topics) -> Self {
        let (count, acknowledged) = watch::channel(0);
        let (last, last_acknowledged) = watch::channel(None);
        let burst = Arc::<AtomicBool>::default();
        client.context.progress.set_pending(Activity::Publishes, true);

        let start = |number: usize| {
            let steady = SteadyPublisher {
                is_keyed: number.is_multiple_of(2) || !client.context.scenario.has(Feature::Keyless),
                publisher: Publisher::new(client.fork()),
                name: format!("steady-{number}"),
                topics: topics.clone(),
                acknowledged: count.clone(),
                last_acknowledged: last.clone(),
                burst: Arc::clone(&burst),
            };
            Worker::start(|stop| steady.run(stop))
        };

        let publishers = (0..PUBLISHERS).map(start).collect();
        Self { client, topics: topics.clone(), publishers, acknowledged, last_acknowledged, burst }
    }

    /// Starts or ends a burst, in which publishers don't pause.
    pub(super) fn burst(&self, burst: bool) {
        self.burst.store(burst, Ordering::Relaxed);
    }

    pub(super) fn begin_flood(&mut self) {
        let publisher = Publisher::new(self.client.fork());
        let name = format!("flood-{}", self.publishers.len());
        let (topic, _) = one_of(&mut self.client.rng, &self.topics.bounded);
        self.publishers.push(Worker::start(|stop| flood(publisher, name, topic, stop)));
    }

    /// Waits until `more` further requests are acknowledged.
    pub(super) async fn wait_for_acks(&mut self, more: usize) {
        let target = *self.acknowledged.borrow() + more;
        let enough = self.acknowledged.wait_for(|count| *count >= target);
        with_timeout("publishes go on while a majority works", enough).await.expect("publishers run");
    }

    /// Stops the publishers, and publishes a last message to each topic. Returns the positions of those messages, in
    /// the order of [`Topics::all`].
    pub(super) async fn stop(mut self, history: &mut History) -> Vec<u64> {
        self.publishers.iter().for_each(Worker::request_stop);
        for publisher in self.publishers {
            publisher.stop("the last acknowledgement").await.report(history);
        }

        let mut publisher = Publisher::new(self.client.fork());
        let mut positions = Vec::new();
        for topic in self.topics.all() {
            // A publish is abandoned if its idempotency key expires before it is acknowledged. The loop then tries a
            // new message.
            let last = async {
                for number in 0.. {
                    let mut last = Publish::single(&topic, &format!("last-{topic}-{number}"));
                    if let Some((_, message)) = publisher.publish(&mut last).await {
                        positions.push(message.position);
                        return;
                    }
                }
            };
            with_timeout("the last message of a topic", last).await;
        }

        publisher.report(history);
        self.client.context.progress.set_pending(Activity::Publishes, false);
        positions
    }
}

impl SteadyPublisher {
    async fn run(mut self, stop: CancellationToken) -> Publisher {
        let context = self.publisher.client.context.clone();
        let mut stored: Vec<Publish> = Vec::new();
        for number in (0..).take_while(|_| !stop.is_cancelled()) {
            let mut publish = self.draw(number);
            let Some((node, message)) = self.publisher.publish(&mut publish).await else { continue };

            self.acknowledged.send_modify(|count| *count += 1);
            self.last_acknowledged.send_replace(Some(message.clone()));
            context.progress.record_progress(Activity::Publishes);
            context.recorder.count_acknowledged(publish.lines.len());

            let keeps_key = self.is_keyed && publish.form == Form::Single && !context.scenario.forgets_keys();
            if self.is_keyed {
                stored.push(publish);
            }
            match number % CYCLE {
                1 if self.is_keyed => {
                    let mut earlier = one_of(&mut self.publisher.client.rng, &stored);
                    self.publisher.publish(&mut earlier).await;
                }
                2 => self.publisher.read_back(&node, &message).await,
                3 if keeps_key => self.publisher.reuse_key(&message).await,
                _ => {}
            }

            if !self.burst.load(Ordering::Relaxed) {
                sleep(Duration::from_millis(self.publisher.client.rng.u64(PAUSE_MS))).await;
            }
        }
        self.publisher
    }

    /// Generates the publisher's request with this number.
    fn draw(&mut self, number: usize) -> Publish {
        let WorkloadClient { context, rng, .. } = &mut self.publisher.client;
        let forms = [(Feature::Batches, Form::Batch), (Feature::MultiTopicBatches, Form::MultiTopicBatch)];
        let forms = forms.into_iter().filter(|(feature, _)| context.scenario.has(*feature)).map(|(_, form)| form);
        let form = one_of(rng, &forms.chain([Form::Single; 2]).collect::<Vec<_>>());

        let all = self.topics.all();
        let count = if form == Form::Single { 1 } else { rng.usize(BATCH_LINES) };
        let topics = if form == Form::MultiTopicBatch { all } else { vec![one_of(rng, &all)] };
        let line = |index| Line {
            topic: one_of(rng, &topics),
            key: format!("{}-{number}-{index}", self.name),
            padding_bytes: rng.usize(PADDING_BYTES),
        };

        let publish = Publish {
            is_keyed: self.is_keyed,
            gives_up: !self.is_keyed || number.is_multiple_of(CYCLE),
            ..Publish::new(form, (0..count).map(line).collect())
        };

        if count > 1 && publish.lines.iter().all(|line| self.topics.unbounded.contains(&line.topic)) {
            self.publisher.expect_atomic(&publish);
        }
        publish
    }
}

async fn flood(mut publisher: Publisher, name: String, topic: String, stop: CancellationToken) -> Publisher {
    let padding_bytes = one_of(&mut publisher.client.rng, &FLOOD_PADDING_BYTES);
    for batch in (0..FLOOD_BATCHES).take_while(|_| !stop.is_cancelled()) {
        let line = |index| Line { topic: topic.clone(), key: format!("{name}-{batch}-{index}"), padding_bytes };
        let mut publish = Publish::new(Form::Batch, (0..FLOOD_LINES).map(line).collect());
        if publisher.publish(&mut publish).await.is_some() {
            publisher.client.context.recorder.count_acknowledged(FLOOD_LINES);
        }
    }
    publisher
}
