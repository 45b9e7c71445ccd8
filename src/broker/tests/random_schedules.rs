//! A subscription sees exactly what it selected, or learns that it is behind, in whatever order things happen.
//! `logs` counts the in-memory buffers of topics and patterns.

use std::collections::{HashSet, VecDeque};

use proptest::prelude::*;

use super::*;

#[derive(Clone, Copy, Debug)]
enum EventKind {
    /// With a value of so many bytes.
    Message(usize),
    Creation,
    Deletion,
}

#[derive(Clone, Debug)]
enum Step {
    Subscribe(&'static str, Encoding),
    /// Events that were applied together.
    Deliver(Vec<(usize, EventKind)>),
    /// One call of `next` by one of the subscriptions.
    Poll(prop::sample::Index),
    Drop(prop::sample::Index),
    /// Longer than the flush timeout.
    Pause,
    /// A millisecond.
    Tick,
    /// A snapshot has replaced the state.
    Reset,
}

const TOPICS: [&str; 5] = ["a", "b", "c:1", "c:2", "d:1"];

/// Names, patterns, and both; some overlap in part, some wholly.
const SELECTIONS: [&str; 13] = [
    "a",
    "b",
    "a b",
    "a c:1 d:1",
    "c:1",
    "c:*",
    "*",
    "**",
    "a c:*",
    "c:1 c:*",
    "c:* *:1",
    "b c:* *:1 *:*",
    "* c:** **",
];

fn step() -> impl Strategy<Value = Step> {
    let selection = prop::sample::select(SELECTIONS.as_slice());
    let format = prop_oneof![3 => Just(Encoding::Full), 1 => Just(Encoding::Value)];
    // Large ones fill the buffer of a merge, and the batches of a log.
    let message = prop_oneof![4 => Just(10), 1 => 0..20_000_usize].prop_map(EventKind::Message);
    let kind = prop_oneof![8 => message, 1 => Just(EventKind::Creation), 1 => Just(EventKind::Deletion)];
    let event = (0..TOPICS.len(), kind);
    prop_oneof![
        2 => (selection, format).prop_map(|(selection, format)| Step::Subscribe(selection, format)),
        5 => prop::collection::vec(event, 1..20).prop_map(Step::Deliver),
        12 => any::<prop::sample::Index>().prop_map(Step::Poll),
        1 => any::<prop::sample::Index>().prop_map(Step::Drop),
        1 => Just(Step::Pause),
        2 => Just(Step::Tick),
        1 => prop::bool::weighted(0.2).prop_map(|reset| if reset { Step::Reset } else { Step::Pause }),
    ]
}

struct Reader {
    subscription: Subscription,
    selection: Selection,
    format: Encoding,
    /// The events that it has yet to get, with their topics.
    expected: VecDeque<(String, TopicName)>,
    /// It has missed messages, and not yet seen [`Delivery::Behind`].
    lost: bool,
    may_fall_behind: bool,
}

impl Reader {
    /// Polls once. `false` if there was nothing.
    fn read(&mut self, last: u64) -> bool {
        match poll(&mut self.subscription) {
            Poll::Ready(Delivery::Behind) => {
                assert!(self.lost || self.may_fall_behind && !self.expected.is_empty(), "{:?}", self.selection);
                assert_eq!(self.subscription.resubscribe(), Position::new(last));
                (self.lost, self.expected) = Default::default();
            }
            _ if self.lost => panic!("{:?} doesn't learn that it is behind", self.selection),
            Poll::Pending => return false,
            Poll::Ready(ref delivery @ Delivery::Frames { ref chunk, .. }) => {
                for id in event_ids(delivery) {
                    let (expected, topic) = self.expected.pop_front().expect("no more than was published");
                    assert_eq!(id, expected, "{:?}", self.selection);
                    assert!(chunk.topic().is_none_or(|named| *named == topic), "{topic} is in {chunk:?}");
                }
            }
        }
        true
    }
}

/// Whatever was published, the broker holds what its subscriptions name, and nothing else.
fn check_index(broker: &Broker, readers: &[Reader]) {
    let mut selected = HashSet::new();
    for Reader { selection: Selection { topics, patterns }, format, .. } in readers {
        let texts = topics.iter().map(TopicName::as_str).chain(patterns.iter().map(Pattern::as_str));
        selected.extend(texts.map(|text| (text, format)));
    }
    assert!(broker.stats().logs <= selected.len() as u64);
    for topic in TOPICS.map(name) {
        let subscribers = readers.iter().filter(|reader| reader.selection.contains(&topic)).count();
        assert_eq!(broker.subscribers(&topic), subscribers, "{topic}");
    }
}

async fn pause() {
    tokio::time::sleep(flush_timeout() * 2).await;
}

/// `may_fall_behind`: whether the broker has so little memory that readers do.
async fn run(steps: Vec<Step>, may_fall_behind: bool) {
    let (ring_bytes_max, budget_bytes_max) = if may_fall_behind { (5_000, 60_000) } else { (16 << 20, 1 << 30) };
    let mut fixture = Fixture::with(BrokerOptions { ring_bytes_max, budget_bytes_max, ..BrokerOptions::default() });
    fixture.run_timer();
    let mut readers: Vec<Reader> = Vec::new();
    for step in steps {
        match step {
            Step::Subscribe(selection, format) => {
                let selection = select(selection);
                let subscription = fixture.broker.subscribe(selection.clone(), format);
                assert_eq!(subscription.start_position(), Position::new(fixture.last));
                let expected = VecDeque::new();
                readers.push(Reader { subscription, selection, format, expected, lost: false, may_fall_behind });
            }
            Step::Deliver(group) => {
                let mut events = Vec::new();
                for (topic, kind) in group {
                    let topic = TOPICS[topic];
                    // `mark` is the suffix that `event_ids` gives the event; `None` if it is not delivered.
                    let (event, mark) = match kind {
                        EventKind::Message(bytes) => (fixture.message(topic, bytes), Some("")),
                        EventKind::Creation => (fixture.created(topic), None),
                        EventKind::Deletion => (fixture.deleted(topic), Some("!")),
                    };
                    events.push(event);
                    let Some(mark) = mark else { continue };
                    for reader in readers.iter_mut().filter(|reader| reader.selection.contains(&name(topic))) {
                        reader.expected.push_back((format!("{}{mark}", fixture.last), name(topic)));
                    }
                }
                fixture.producer.deliver(&events);
            }
            Step::Poll(index) if !readers.is_empty() => {
                let at = index.index(readers.len());
                readers[at].read(fixture.last);
            }
            Step::Drop(index) if !readers.is_empty() => {
                let at = index.index(readers.len());
                readers.swap_remove(at);
            }
            Step::Poll(_) | Step::Drop(_) => {}
            Step::Pause => pause().await,
            Step::Tick => tokio::time::sleep(Duration::from_millis(1)).await,
            Step::Reset => {
                fixture.last += 10;
                fixture.producer.reset(Position::new(fixture.last));
                for reader in &mut readers {
                    reader.lost = true;
                }
            }
        }
        check_index(&fixture.broker, &readers);
    }
    for _ in 0..4 {
        for reader in &mut readers {
            while reader.read(fixture.last) {}
        }
        pause().await;
    }
    for reader in &mut readers {
        assert_eq!(reader.expected, [], "{:?}", reader.selection);
        assert_eq!(reader.subscription.resume_position(), Some(Position::new(fixture.last)));
    }
    assert_eq!(fixture.buffered_bytes(), 0);
    drop(readers);
    assert_eq!(fixture.broker.stats().logs, 0);
}

proptest! {
    #[test]
    #[ignore = "slow"]
    fn every_subscription_sees_its_topics_in_one_order_without_gaps_or_duplicates(
        steps in prop::collection::vec(step(), 1..120),
        may_fall_behind: bool,
    ) {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime")
            .block_on(run(steps, may_fall_behind));
    }
}
