//! Tests of the broker's API: events go in, SSE frames come out.

mod concurrency;
mod flushing;
mod random_schedules;
mod selections;
mod slow_subscribers;
mod tap;
mod write_groups;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use super::{Broker, BrokerOptions, Delivery, Encoding, FlushTimer, Producer, Subscription};
use crate::domain::{Epoch, Headers, JsonText, Message, Pattern, Position, Selection, Seq, Timestamp, TopicName};
use crate::state::Event;

/// A broker that is fed by hand. Nothing runs in the background unless a test calls [`Self::run_timer`].
pub(super) struct Fixture {
    pub(super) broker: Broker,
    producer: Producer,
    timer: Option<FlushTimer>,
    /// The position of the last message.
    last: u64,
}

/// Disables the coalescing delay, for tests on the real clock, where the length of a flush cycle varies.
pub(super) fn without_delays() -> BrokerOptions {
    with_coalescing_delay(0)
}

/// The delay before a flush is `factor` times as long as subscribers took to write the last batch.
fn with_coalescing_delay(factor: u32) -> BrokerOptions {
    BrokerOptions { delay_factor: factor, ..BrokerOptions::default() }
}

fn flush_timeout() -> Duration {
    BrokerOptions::default().flush_timeout
}

impl Fixture {
    fn new() -> Self {
        Self::with(without_delays())
    }

    pub(super) fn with(options: BrokerOptions) -> Self {
        let cursor_prefix = Epoch::from_seed([1; 16]);
        let (broker, producer, timer) = Broker::new(cursor_prefix, options);
        Self { broker, producer, timer: Some(timer), last: 0 }
    }

    /// Does what is queued for the timer, such as waking subscribers.
    fn poll_timer(&mut self) {
        self.timer.as_mut().expect("not spawned").handle_queued();
    }

    /// For tests of time, on a paused clock.
    fn run_timer(&mut self) {
        tokio::spawn(self.timer.take().expect("spawned once").run());
    }

    fn subscribe(&self, selection: &str) -> Subscription {
        self.broker.subscribe(select(selection), Encoding::Full)
    }

    /// A subscription that has been polled, so that it waits for the next message.
    fn subscribe_and_drain(&self, selection: &str) -> Subscription {
        let mut subscription = self.subscribe(selection);
        drain(&mut subscription);
        subscription
    }

    fn buffered_bytes(&self) -> u64 {
        self.broker.stats().kept_bytes
    }

    fn forced_flushes(&self) -> u64 {
        self.broker.stats().forced_flushes
    }

    /// Delivers one message for each topic, as one group.
    pub(super) fn publish(&mut self, topics: &[&str]) {
        self.publish_bytes(topics, 0);
    }

    fn publish_bytes(&mut self, topics: &[&str], bytes: usize) {
        let events: Vec<_> = topics.iter().map(|topic| self.message(topic, bytes)).collect();
        self.producer.deliver(&events);
    }

    fn message(&mut self, topic: &str, bytes: usize) -> Event {
        self.last += 1;
        Event::Published(Arc::new(Message {
            position: Position::new(self.last),
            topic: name(topic),
            seq: Seq::new(self.last),
            created_at: Timestamp::from_millis(0),
            value: JsonText::parse(&format!("\"{}\"", "x".repeat(bytes))).expect("JSON"),
            headers: Headers::default(),
            kind: None,
            end: false,
        }))
    }

    fn created(&self, topic: &str) -> Event {
        Event::TopicCreated { name: name(topic), position: Position::new(self.last) }
    }

    fn deleted(&self, topic: &str) -> Event {
        Event::TopicDeleted { name: name(topic), position: Position::new(self.last) }
    }
}

fn name(text: &str) -> TopicName {
    TopicName::parse(text).expect(text)
}

/// Each word is a topic, or a pattern if it has a star.
pub(super) fn select(text: &str) -> Selection {
    let (patterns, topics): (Vec<_>, Vec<_>) = text.split_whitespace().partition(|word| word.contains('*'));
    Selection {
        topics: topics.into_iter().map(name).collect(),
        patterns: patterns.into_iter().map(|word| Pattern::parse(word).expect(word)).collect(),
    }
}

/// Polls `next` once.
fn poll(subscription: &mut Subscription) -> Poll<Delivery> {
    subscription.poll_next(&mut Context::from_waker(Waker::noop()))
}

/// A delivery as text: `5` is a message, `5!` the deletion of a topic.
fn event_ids(delivery: &Delivery) -> Vec<String> {
    let Delivery::Frames { chunk, position } = delivery else { return vec!["behind".to_owned()] };
    let text = std::str::from_utf8(chunk.as_ref()).expect("UTF-8");
    let frames: Vec<_> = text.split_terminator("\n\n").collect();
    assert!(text.ends_with("\n\n"), "whole frames");
    let ids: Vec<_> = frames
        .iter()
        .map(|frame| {
            let id = frame.lines().find_map(|line| line.strip_prefix("id: ")).expect("each frame has an id");
            let (_, position) = id.split_once('-').expect("a cursor");
            let mark = if frame.starts_with("event: repl.topic\n") { "!" } else { "" };
            format!("{position}{mark}")
        })
        .collect();
    assert_eq!(ids.last().map(|id| id.trim_end_matches('!').to_owned()), Some(position.to_string()));
    ids
}

/// Polls until there is nothing more.
fn drain(subscription: &mut Subscription) -> Vec<String> {
    let mut all = Vec::new();
    while let Poll::Ready(delivery) = poll(subscription) {
        all.extend(event_ids(&delivery));
        if delivery == Delivery::Behind {
            break;
        }
    }
    all
}

fn drain_all<'a>(subscriptions: impl IntoIterator<Item = &'a mut Subscription>) {
    for subscription in subscriptions {
        drain(subscription);
    }
}

#[derive(Default)]
struct WakeCounter(AtomicUsize);

impl WakeCounter {
    fn wait(self: &Arc<Self>, subscription: &mut Subscription) {
        let waker = Waker::from(Arc::clone(self));
        assert_eq!(subscription.poll_next(&mut Context::from_waker(&waker)), Poll::Pending);
    }

    fn count(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

impl Wake for WakeCounter {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}
