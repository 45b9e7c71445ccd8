//! A subscription sees exactly what it selected, in whatever order things happen.
//! `logs` counts the in-memory topic buffers.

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
    Subscribe(&'static str, PayloadFormat),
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

const TOPICS: [&str; 5] = ["a", "b", "c:1", "c:2", "d"];

fn step() -> impl Strategy<Value = Step> {
    let selection = prop::sample::select(vec!["a", "b", "a b", "a c:1 d", "c:*", "*", "**", "a c:*", "c:1"]);
    let format = prop_oneof![3 => Just(PayloadFormat::Full), 1 => Just(PayloadFormat::Value)];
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
    expected: Vec<String>,
    got: Vec<String>,
    /// It has missed messages, and not yet seen [`Delivery::Behind`].
    lost: bool,
}

impl Reader {
    /// Polls once. `false` if there was nothing.
    fn read(&mut self, last: u64) -> bool {
        let polled = poll(&mut self.subscription);
        if self.lost {
            assert_eq!(polled, Poll::Ready(Delivery::Behind));
            assert_eq!(self.subscription.resubscribe(), Position::new(last));
            self.lost = false;
            return true;
        }
        let Poll::Ready(delivery) = polled else { return false };
        self.got.extend(event_ids(&delivery));
        true
    }
}

async fn pause() {
    tokio::time::sleep(flush_timeout() * 2).await;
}

async fn run(steps: Vec<Step>) {
    // So that no reader falls behind.
    let mut fixture = Fixture::with(BrokerOptions { ring_bytes_max: 16 << 20, ..BrokerOptions::default() });
    fixture.run_timer();
    let mut readers: Vec<Reader> = Vec::new();
    for step in steps {
        match step {
            Step::Subscribe(selection, format) => {
                let selection = select(selection);
                let subscription = fixture.broker.subscribe(selection.clone(), format);
                assert_eq!(subscription.start_position(), Position::new(fixture.last));
                readers.push(Reader { subscription, selection, expected: Vec::new(), got: Vec::new(), lost: false });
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
                        if !reader.lost {
                            reader.expected.push(format!("{}{mark}", fixture.last));
                        }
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
                    reader.expected.clone_from(&reader.got);
                    reader.lost = true;
                }
            }
        }
    }
    for _ in 0..4 {
        for reader in &mut readers {
            while reader.read(fixture.last) {}
        }
        pause().await;
    }
    for reader in &mut readers {
        assert_eq!(reader.got, reader.expected, "{:?}", reader.selection);
        assert_eq!(reader.subscription.resume_position(), Some(Position::new(fixture.last)));
    }
    assert_eq!(fixture.buffered_bytes(), 0);
    drop(readers);
    // Topic buffers that were removed are dropped at the next event.
    fixture.producer.deliver(&[fixture.created("a")]);
    assert_eq!(fixture.broker.stats().logs, 0);
}

proptest! {
    #[test]
    fn every_subscription_sees_its_topics_in_one_order_without_gaps_or_duplicates(
        steps in prop::collection::vec(step(), 1..120),
    ) {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime")
            .block_on(run(steps));
    }
}
