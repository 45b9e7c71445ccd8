//! Subscriptions start, read and end on several threads while messages are delivered.
//! A *log* is the in-memory buffer of the latest events of a topic or a pattern, kept while that has subscribers.

use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use tokio::sync::mpsc;
use tokio::time::timeout;

use super::*;

const TOPICS: [&str; 4] = ["t:0", "t:1", "t:2", "t:3"];
const MESSAGES: u64 = 20_000;

/// Only a test that fails waits so long.
const DEADLINE: Duration = Duration::from_secs(60);

/// Message `n` goes to topic `n % 4` and has position `n`, so what a selection of topics must see is known.
fn is_selected(selection: &Selection, position: u64) -> bool {
    selection.contains(&name(TOPICS[usize::try_from(position % 4).expect("small")]))
}

/// Reads until the last message, with a new subscription after every `reads_max` reads. Drops `unread` at its first
/// message.
async fn read(
    broker: Broker,
    selection: Selection,
    mut subscription: Subscription,
    reads_max: usize,
    unread: mpsc::Sender<()>,
) {
    let last = (1..=MESSAGES).rev().find(|position| is_selected(&selection, *position)).expect("some message");
    let mut unread = Some(unread);
    loop {
        let mut at = subscription.start_position().get();
        for _ in 0..reads_max {
            if at >= last {
                return;
            }
            let delivery = subscription.next().await;
            if delivery == Delivery::Behind {
                at = subscription.resubscribe().get();
                continue;
            }
            for id in event_ids(&delivery) {
                let expected = (at + 1..).find(|position| is_selected(&selection, *position)).expect("unbounded");
                assert_eq!(id, expected.to_string(), "after {at}");
                at = expected;
                drop(unread.take());
            }
        }
        drop(subscription);
        subscription = broker.subscribe(selection.clone(), Encoding::Full);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "slow"]
async fn no_subscription_misses_or_repeats_a_message_however_it_races_with_delivery() {
    let mut fixture = Fixture::with(BrokerOptions::default());
    fixture.run_timer();
    let (unread, mut all_unread) = mpsc::channel(1);
    let readers: Vec<_> = ["t:0", "t:1", "t:0 t:1", "t:1 t:2 t:3", "t:*", "t:0 *:1", "t:* *:1 **"]
        .iter()
        .flat_map(|selection| [(*selection, 3), (*selection, 50), (*selection, usize::MAX)])
        .map(|(selection, reads_max)| {
            let first = fixture.subscribe(selection);
            tokio::spawn(read(fixture.broker.clone(), select(selection), first, reads_max, unread.clone()))
        })
        .collect();
    // On a busy machine, the publisher might otherwise be done before a reader has begun.
    drop(unread);
    fixture.publish(&["t:1", "t:2", "t:3", "t:0"]);
    timeout(DEADLINE, all_unread.recv()).await.expect("each reader gets a message");
    let broker = fixture.broker.clone();
    let publisher = std::thread::spawn(move || {
        let mut size = 0;
        while fixture.last < MESSAGES {
            size = size % 7 + 1;
            let events: Vec<_> = (0..size.min(MESSAGES - fixture.last))
                .map(|_| {
                    let topic = TOPICS[usize::try_from((fixture.last + 1) % 4).expect("small")];
                    fixture.message(topic, 20)
                })
                .collect();
            fixture.producer.deliver(&events);
            std::thread::yield_now();
        }
        fixture
    });
    for reader in readers {
        timeout(DEADLINE, reader).await.expect("in time").expect("no panic");
    }
    let fixture = publisher.join().expect("no panic");
    let stats = broker.stats();
    assert_eq!((stats.subscriptions, stats.logs, fixture.buffered_bytes()), (0, 0, 0));
}

#[test]
fn a_message_that_arrives_while_a_subscription_goes_idle_wakes_it() {
    const ROUNDS: u64 = 3_000;
    for selection in ["a", "a b", "*", "* **"] {
        let mut fixture = Fixture::new();
        let mut subscription = fixture.subscribe(selection);
        let seen_up_to = Arc::new(AtomicU64::new(0));
        let reader = std::thread::spawn({
            let seen_up_to = Arc::clone(&seen_up_to);
            move || {
                let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
                runtime.block_on(async {
                    while seen_up_to.load(Ordering::SeqCst) < ROUNDS {
                        let Delivery::Frames { position, .. } = subscription.next().await else { panic!("behind") };
                        seen_up_to.store(position.get(), Ordering::SeqCst);
                        // The next message is on its way: it arrives before, while, or after this goes idle.
                        (0..position.get() % 1_000).for_each(|_| std::hint::spin_loop());
                    }
                });
            }
        });
        for round in 1..=ROUNDS {
            fixture.publish(&["a"]);
            let deadline = Instant::now() + DEADLINE;
            while seen_up_to.load(Ordering::SeqCst) < round {
                assert!(Instant::now() < deadline, "{selection}: asleep before message {round}");
                // Several logs wake their readers through the timer.
                fixture.poll_timer();
                std::thread::yield_now();
            }
        }
        reader.join().expect("no panic");
    }
}
