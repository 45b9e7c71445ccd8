//! Subscribers get each message once and in order, whether their own task or a write group sends it.
//! A *write group* is one task that writes for several subscribers that have caught up.
//! `logs` counts the in-memory topic buffers.

use std::sync::atomic::AtomicBool;

use fastrand::Rng;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, timeout};

use super::*;
use crate::broker::write_group::{SUBSCRIBERS_MIN, SUBSCRIBERS_PER_GROUP_MAX};
use crate::broker::{Chunk, Sink};

#[derive(Default)]
struct Connection {
    received: Mutex<Vec<String>>,
    sent_by_group: AtomicUsize,
    is_full: AtomicBool,
    /// Gives the subscriber's task something else to do, as a keep-alive timer does.
    interrupt: Notify,
}

impl Connection {
    fn receive(&self, delivery: &Delivery) {
        self.received.lock().extend(event_ids(delivery));
    }
}

impl Sink for Arc<Connection> {
    fn try_send(&self, chunk: &Chunk, position: Position, _: Instant) -> bool {
        if self.is_full.swap(false, Ordering::SeqCst) {
            return false;
        }
        self.sent_by_group.fetch_add(1, Ordering::SeqCst);
        self.receive(&Delivery::Frames { chunk: chunk.clone(), position });
        true
    }
}

struct Subscriber {
    from: u64,
    connection: Arc<Connection>,
    /// Ends when the subscription is behind, with the position of the last message that was sent.
    task: JoinHandle<Position>,
}

impl Subscriber {
    fn start(fixture: &Fixture, selection: &str) -> Self {
        let (mut subscription, shared) = (fixture.subscribe(selection), Arc::<Connection>::default());
        let (from, connection) = (subscription.start_position(), Arc::clone(&shared));
        let task = tokio::spawn(async move {
            let sink = || -> Option<Box<dyn Sink>> { Some(Box::new(Arc::clone(&shared))) };
            let (mut sent, mut sent_at) = (from, Instant::now());
            loop {
                tokio::select! {
                    delivery = subscription.next_or_send(sink, &mut sent, &mut sent_at) => {
                        let Delivery::Frames { position, .. } = delivery else { return sent };
                        sent = position;
                        shared.receive(&delivery);
                    }
                    () = shared.interrupt.notified() => {}
                }
            }
        });
        Self { from: from.get(), connection, task }
    }

    async fn receives_up_to(&self, last: u64) {
        let expected: Vec<_> = (self.from + 1..=last).map(|position| position.to_string()).collect();
        let received = || self.connection.received.lock();
        let arrived = async {
            while received().last() != expected.last() {
                yield_now().await;
            }
        };
        timeout(Duration::from_secs(60), arrived).await.expect("the last message");
        assert_eq!(*received(), expected);
    }

    fn sent_by_group(&self) -> usize {
        self.connection.sent_by_group.load(Ordering::SeqCst)
    }
}

/// Subscribers that have received three messages, one after another.
async fn after_three_messages(fixture: &mut Fixture, selection: &str, count: usize) -> Vec<Subscriber> {
    fixture.run_timer();
    let subscribers: Vec<_> = (0..count).map(|_| Subscriber::start(fixture, selection)).collect();
    for last in 1..=3 {
        fixture.publish(&["a"]);
        for subscriber in &subscribers {
            subscriber.receives_up_to(last).await;
        }
    }
    subscribers
}

#[tokio::test]
async fn write_groups_deliver_all_but_the_first_message_if_a_topic_has_enough_subscribers() {
    for (count, by_group) in [(SUBSCRIBERS_MIN - 1, 0), (SUBSCRIBERS_MIN, 2), (2 * SUBSCRIBERS_PER_GROUP_MAX + 1, 2)] {
        let mut fixture = Fixture::new();
        let subscribers = after_three_messages(&mut fixture, "a", count).await;
        assert!(subscribers.iter().all(|subscriber| subscriber.sent_by_group() == by_group), "{count}");
        assert_eq!(fixture.broker.stats().delivered_frames, 3 * count as u64);
    }
}

#[tokio::test]
async fn subscribers_leave_their_write_group_when_a_batch_has_several_messages_or_is_large() {
    for (topics, bytes) in [(["a", "a"].as_slice(), 0), (&["a"], 5_000)] {
        let mut fixture = Fixture::new();
        let subscribers = after_three_messages(&mut fixture, "a", SUBSCRIBERS_MIN).await;
        fixture.publish_bytes(topics, bytes);
        for subscriber in subscribers {
            subscriber.receives_up_to(fixture.last).await;
            assert_eq!(subscriber.sent_by_group(), 2);
        }
    }
}

#[tokio::test]
async fn members_of_a_lagging_write_group_resume_from_their_last_delivered_position() {
    let mut fixture = Fixture::new();
    let subscribers = after_three_messages(&mut fixture, "a", SUBSCRIBERS_MIN).await;
    fixture.producer.reset(Position::new(10));
    for Subscriber { task, .. } in subscribers {
        assert_eq!(timeout(Duration::from_secs(60), task).await.expect("woken").expect("no panic"), Position::new(3));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn no_message_is_missed_or_repeated_while_members_join_leave_and_apply_backpressure() {
    for (seed, selection, count) in [(1, "a", SUBSCRIBERS_MIN), (2, "*", SUBSCRIBERS_PER_GROUP_MAX + 2)] {
        let mut rng = Rng::with_seed(seed);
        let mut fixture = Fixture::with(BrokerOptions { ring_bytes_max: usize::MAX, ..without_delays() });
        let mut subscribers = after_three_messages(&mut fixture, selection, count).await;
        let mut sent_by_groups = 0;
        for _ in 0..2_000 {
            fixture.publish(&["a"]);
            let subscriber = &mut subscribers[rng.usize(..count)];
            // Mostly one message at a time, or there would be no groups. The others are still being served.
            if rng.u8(..8) > 0 {
                subscriber.receives_up_to(fixture.last).await;
            }
            match rng.u8(..4) {
                0 => subscriber.connection.is_full.store(true, Ordering::SeqCst),
                1 => subscriber.connection.interrupt.notify_one(),
                2 => {
                    let old = std::mem::replace(subscriber, Subscriber::start(&fixture, selection));
                    fixture.publish(&["a"]);
                    old.receives_up_to(fixture.last).await;
                    sent_by_groups += old.sent_by_group();
                    old.task.abort();
                    let _ = old.task.await;
                }
                _ => yield_now().await,
            }
        }
        for subscriber in subscribers {
            subscriber.receives_up_to(fixture.last).await;
            subscriber.task.abort();
            let _ = subscriber.task.await;
        }
        assert!(sent_by_groups > 2 * count, "groups have also sent after the first three messages");
        let stats = fixture.broker.stats();
        assert_eq!((stats.subscriptions, stats.logs, fixture.buffered_bytes()), (0, 0, 0));
    }
}
