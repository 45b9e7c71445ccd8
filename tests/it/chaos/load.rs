//! The publishers of a world: what they send, and at what pace.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::caller::Caller;
use super::history::History;
use super::honesty::Flow;
use super::publisher::{Form, Line, Publish, Publisher};
use super::scene::{Actor, pass};
use super::topics::Topics;
use super::world::{Feature, one_of};
use crate::cluster::with_timeout;

const PUBLISHERS: usize = 6;

/// Between two requests of a publisher, unless there is a rush.
const PAUSE_MS: Range<u64> = 0..500;

/// Of each so many requests, one is given up when its outcome is unknown, one is read back, one is followed by an earlier one
/// again, and one by another message with its key.
const CYCLE: usize = 8;

const BATCH_LINES: Range<usize> = 2..6;
const PADDING_BYTES: Range<usize> = 0..400;

/// More than any topic keeps by count or size.
const FLOOD_BATCHES: usize = 150;
const FLOOD_LINES: usize = 20;
const FLOOD_PADDING_BYTES: [usize; 3] = [1000, 4000, 6000];

pub(super) struct Load {
    caller: Caller,
    topics: Topics,
    /// Floods, too.
    publishers: Vec<Actor<Publisher>>,
    /// The number of requests.
    acknowledged: watch::Receiver<usize>,
    rush: Arc<AtomicBool>,
}

/// One of the publishers that run all the time.
struct Steady {
    publisher: Publisher,
    name: String,
    topics: Topics,
    is_keyed: bool,
    acknowledged: watch::Sender<usize>,
    rush: Arc<AtomicBool>,
}

impl Load {
    pub(super) fn start(mut caller: Caller, topics: &Topics) -> Self {
        let ((count, acknowledged), rush) = (watch::channel(0), Arc::<AtomicBool>::default());
        caller.scene.flows.expect(Flow::Publishes, true);
        let start = |number: usize| {
            let steady = Steady {
                is_keyed: number.is_multiple_of(2) || !caller.scene.world.has(Feature::Keyless),
                publisher: Publisher::new(caller.fork()),
                name: format!("steady-{number}"),
                topics: topics.clone(),
                acknowledged: count.clone(),
                rush: Arc::clone(&rush),
            };
            Actor::start(|stop| steady.run(stop))
        };
        let publishers = (0..PUBLISHERS).map(start).collect();
        Self { caller, topics: topics.clone(), publishers, acknowledged, rush }
    }

    pub(super) fn rush(&self, rush: bool) {
        self.rush.store(rush, Ordering::Relaxed);
    }

    pub(super) fn begin_flood(&mut self) {
        let (publisher, name) = (Publisher::new(self.caller.fork()), format!("flood-{}", self.publishers.len()));
        let (topic, _) = one_of(&mut self.caller.rng, &self.topics.bounded);
        self.publishers.push(Actor::start(|stop| flood(publisher, name, topic, stop)));
    }

    /// Waits until `more` further requests are acknowledged.
    pub(super) async fn wait_for_acks(&mut self, more: usize) {
        let target = *self.acknowledged.borrow() + more;
        let enough = self.acknowledged.wait_for(|count| *count >= target);
        with_timeout("publishes go on while a majority works", enough).await.expect("publishers run");
    }

    /// Publishes a last message to each topic. Returns their positions, in the order of [`Topics::all`].
    pub(super) async fn stop(mut self, history: &mut History) -> Vec<u64> {
        self.publishers.iter().for_each(Actor::tell_to_stop);
        for publisher in self.publishers {
            publisher.stop("the last acknowledgement").await.report(history);
        }
        let (mut publisher, mut positions) = (Publisher::new(self.caller.fork()), Vec::new());
        for topic in self.topics.all() {
            // Another one if the key expires first.
            let last = async {
                for number in 0.. {
                    let mut last = Publish::single(&topic, &format!("last-{topic}-{number}"));
                    if let Some((_, message)) = publisher.publish(&mut last).await {
                        return positions.push(message.position);
                    }
                }
            };
            with_timeout("the last message of a topic", last).await;
        }
        publisher.report(history);
        self.caller.scene.flows.expect(Flow::Publishes, false);
        positions
    }
}

impl Steady {
    async fn run(mut self, stop: CancellationToken) -> Publisher {
        let scene = self.publisher.caller.scene.clone();
        let mut stored: Vec<Publish> = Vec::new();
        for number in (0..).take_while(|_| !stop.is_cancelled()) {
            let mut publish = self.draw(number);
            let Some((node, message)) = self.publisher.publish(&mut publish).await else { continue };
            self.acknowledged.send_modify(|count| *count += 1);
            scene.flows.moved(Flow::Publishes);
            scene.journal.count_acknowledged(publish.lines.len());
            let keeps_key = self.is_keyed && publish.form == Form::Single && !scene.world.forgets_keys();
            stored.extend(self.is_keyed.then_some(publish));
            match number % CYCLE {
                1 if self.is_keyed => {
                    let mut earlier = one_of(&mut self.publisher.caller.rng, &stored);
                    self.publisher.publish(&mut earlier).await;
                }
                2 => self.publisher.read_back(&node, &message).await,
                3 if keeps_key => self.publisher.reuse_key(&message).await,
                _ => {}
            }
            if !self.rush.load(Ordering::Relaxed) {
                pass(Duration::from_millis(self.publisher.caller.rng.u64(PAUSE_MS))).await;
            }
        }
        self.publisher
    }

    fn draw(&mut self, number: usize) -> Publish {
        let Caller { scene, rng, .. } = &mut self.publisher.caller;
        let forms = [(Feature::Batches, Form::Batch), (Feature::ManyTopics, Form::ManyTopics)];
        let forms = forms.into_iter().filter(|(feature, _)| scene.world.has(*feature)).map(|(_, form)| form);
        let form = one_of(rng, &forms.chain([Form::Single; 2]).collect::<Vec<_>>());
        let (all, count) = (self.topics.all(), if form == Form::Single { 1 } else { rng.usize(BATCH_LINES) });
        let topics = if form == Form::ManyTopics { all } else { vec![one_of(rng, &all)] };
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
    let padding_bytes = one_of(&mut publisher.caller.rng, &FLOOD_PADDING_BYTES);
    for batch in (0..FLOOD_BATCHES).take_while(|_| !stop.is_cancelled()) {
        let line = |index| Line { topic: topic.clone(), key: format!("{name}-{batch}-{index}"), padding_bytes };
        let mut publish = Publish::new(Form::Batch, (0..FLOOD_LINES).map(line).collect());
        if publisher.publish(&mut publish).await.is_some() {
            publisher.caller.scene.journal.count_acknowledged(FLOOD_LINES);
        }
    }
    publisher
}
