//! The subscribers of a scenario: one for each combination of topic selection and pace. They record everything that
//! they receive.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::client::WorkloadClient;
use super::coverage::CoveragePoint;
use super::event_source::EventSource;
use super::history::{self, Seen};
use super::scenario::{Feature, Pace, Retention, one_of};
use super::topics::{self, Topics, position, texts};
use super::violation::Violation;
use super::worker::Worker;
use crate::support::cluster::{self, Event};

/// The number of subscribers of a popular topic. It is enough for at least one node to serve them as a write group, in
/// which one task writes to all streams.
const POPULAR_SUBSCRIBERS: usize = 24;

/// A slow subscriber pauses after reading this many bytes, for a time that it draws once from the list below.
const SLOW_BYTES: usize = 160_000;
const SLOW_PAUSE_MS: [u64; 3] = [100, 300, 1000];

/// How many messages a subscriber reads before it stalls or reconnects.
const MESSAGES_PER_TURN: Range<usize> = 20..80;

/// The choices for the length of a stall. The longest exceeds the node's write timeout.
const STALL_SECONDS: [u64; 4] = [1, 2, 6, 28];

/// How long a subscriber stays away before it resumes.
const ABSENCE_MS: [u64; 4] = [0, 0, 200, 2000];

/// A subscriber reconnects if nothing follows a gap event for this long. The gap may cover the last message, which the
/// subscriber would otherwise wait for forever.
const QUIET_AFTER_GAP: Duration = Duration::from_secs(1);

pub(super) struct Subscribers {
    /// Each subscriber, with its name.
    subscribers: Vec<(String, Worker<history::Subscriber>)>,
    /// The positions of the last messages, in the order of [`Topics::all`], once they are published.
    ends: watch::Sender<Option<Vec<u64>>>,
}

struct Subscriber {
    source: EventSource,
    record: history::Subscriber,
    topics: Topics,
    pace: Pace,
    ends: watch::Receiver<Option<Vec<u64>>>,
    /// What has happened on the current stream.
    stream: Stream,
}

#[derive(Default)]
struct Stream {
    number: usize,
    is_live: bool,
    has_messages: bool,
    has_message_after_gap: bool,
    has_gap: bool,
}

impl Subscribers {
    pub(super) fn start(client: &mut WorkloadClient, topics: &Topics) -> Self {
        let scenario = client.context.scenario.clone();
        let all = topics.all();
        let ends = watch::Sender::new(None);

        // Each selection is a pair: the beginning of a stream's URL path, and the topics that this stream receives.
        let single_topic = |topic: &String| (format!("/topics/{topic}/sse?"), vec![topic.clone()]);
        let path_of_all = if scenario.has(Feature::Patterns) {
            format!("/sse?match={}&", topics::PATTERN)
        } else {
            format!("/sse?{}", all.iter().map(|topic| format!("topic={topic}&")).collect::<String>())
        };
        let selections =
            topics.bounded_names().iter().map(single_topic).chain([(path_of_all, all)]).collect::<Vec<_>>();
        let at_each_pace = selections
            .into_iter()
            .flat_map(|selection| scenario.paces.iter().map(move |pace| (selection.clone(), *pace)));

        let count = if scenario.has(Feature::PopularTopic) { POPULAR_SUBSCRIBERS } else { 1 };
        let popular = std::iter::repeat_n((single_topic(&topics.unbounded[0]), scenario.paces[0]), count);

        let start = |((path, selected), pace): ((String, Vec<String>), Pace)| {
            let compress = if scenario.has(Feature::Gzip) && client.rng.bool() { "&compress=gzip" } else { "" };
            let path = format!("{path}after=earliest{compress}");
            let source = EventSource::new(client.fork(), &path);
            let name = format!("{pace:?} {:?} {path}", source.client.protocol);

            let record =
                history::Subscriber { name: name.clone(), topics: BTreeSet::from_iter(selected), seen: vec![] };
            let topics = topics.clone();
            let ends = ends.subscribe();
            let stream = Stream::default();
            (name, Worker::start(|_| Subscriber { source, record, topics, pace, ends, stream }.run()))
        };
        Self { subscribers: at_each_pace.chain(popular).map(start).collect(), ends }
    }

    /// Lets all subscribers read at full speed up to the last messages, and returns their records.
    pub(super) async fn stop(self, ends: Vec<u64>) -> Vec<history::Subscriber> {
        self.ends.send_replace(Some(ends));
        let mut records = Vec::new();
        for (name, subscriber) in self.subscribers {
            records.push(subscriber.stop(&format!("{name} catches up")).await);
        }
        records
    }
}

impl Subscriber {
    async fn run(mut self) -> history::Subscriber {
        let mut ends = self.ends.clone();
        let mut cursor = 0;
        tokio::select! {
            () = self.read_at_pace(&mut cursor) => {}
            _ = ends.wait_for(Option::is_some) => {}
        }

        // Once the load has ended, read at full speed up to the last message of the subscriber's topics.
        let Some(ends) = ends.borrow().clone() else { return self.record };
        let own_ends = self.topics.all().into_iter().zip(ends).filter(|(topic, _)| self.record.topics.contains(topic));
        let end = own_ends.map(|(_, end)| end).max().expect("a topic");
        while cursor < end {
            let may_be_over = self.stream.has_gap && matches!(self.record.seen.last(), Some(Seen::Gap { .. }));
            tokio::select! {
                event = self.next(&mut cursor) => if event.is_none() { break },
                () = sleep(QUIET_AFTER_GAP), if may_be_over => {
                    self.source.disconnect();
                    self.stream.has_gap = false;
                }
            }
        }
        self.record
    }

    /// Reads at the subscriber's pace. Returns only if the stream is refused.
    async fn read_at_pace(&mut self, cursor: &mut u64) {
        let slow_pause = Duration::from_millis(one_of(&mut self.source.client.rng, &SLOW_PAUSE_MS));
        loop {
            let mut messages = self.source.client.rng.usize(MESSAGES_PER_TURN);
            let mut bytes = 0;
            while if self.pace == Pace::Slow { bytes < SLOW_BYTES } else { messages > 0 } {
                let Some(event) = self.next(cursor).await else { return };
                if event.kind == "message" {
                    messages = messages.saturating_sub(1);
                }
                bytes += event.data.len();
            }

            let rng = &mut self.source.client.rng;
            let pause = match self.pace {
                Pace::Fast => continue,
                Pace::Slow => slow_pause,
                Pace::Stalling => Duration::from_secs(one_of(rng, &STALL_SECONDS)),
                Pace::Resuming => Duration::from_millis(one_of(rng, &ABSENCE_MS)),
            };
            if self.pace == Pace::Resuming {
                self.source.disconnect();
            }
            sleep(pause).await;
        }
    }

    /// Reads and records an event. Returns `None` if the stream is refused.
    async fn next(&mut self, cursor: &mut u64) -> Option<Event> {
        let event = self.source.next().await;
        let recorder = &self.source.client.context.recorder;
        let refused =
            |status: &u16| recorder.report(Violation::UnexpectedResponse(format!("{}: {status}", self.record.name)));
        let event = event.inspect_err(refused).ok()?;
        *cursor = position(&event.id);

        if self.stream.number != self.source.streams {
            recorder.cover_if(self.stream.has_messages, CoveragePoint::Resume);
            self.stream = Stream { number: self.source.streams, ..Stream::default() };
        }

        match event.kind.as_str() {
            "message" => self.record_message(&serde_json::from_str(&event.data).expect("a message"), &event.id),
            "repl.gap" => self.record_gap(texts(&event.json()["topics"])),
            "repl.ready" => self.stream.is_live = true,
            _ => {}
        }
        Some(event)
    }

    fn record_message(&mut self, message: &cluster::Message, id: &str) {
        assert_eq!(message.id, id);
        let context = &self.source.client.context;
        if !self.stream.is_live && matches!(self.record.seen.last(), Some(Seen::Gap { .. })) {
            let created: jiff::Timestamp = message.created_at.parse().expect("a time");
            let is_stored = created + 2 * context.scenario.checkpoint_interval < jiff::Timestamp::now();
            context.recorder.cover_if(is_stored, CoveragePoint::StoreReadDuringEviction);
        }

        self.stream.has_messages = true;
        self.stream.has_message_after_gap = self.stream.has_gap;
        self.record.seen.push(Seen::Message(topics::to_history(message)));
    }

    fn record_gap(&mut self, topics: BTreeSet<String>) {
        let recorder = &self.source.client.context.recorder;
        recorder.cover_if(self.stream.has_message_after_gap, CoveragePoint::GapAfterGap);
        recorder.cover_if(self.record.name.contains("match="), CoveragePoint::GapOfPattern);
        for retention in topics.iter().filter_map(|topic| self.topics.retention(topic)) {
            recorder.cover(match retention {
                Retention::Messages(_) => CoveragePoint::GapByCount,
                Retention::Bytes(_) => CoveragePoint::GapBySize,
                Retention::Seconds(_) => CoveragePoint::GapByAge,
            });
        }

        self.stream.has_gap = true;
        self.stream.has_message_after_gap = false;
        self.record.seen.push(Seen::Gap { topics });
    }
}
