//! When topic logs are flushed. A flush *cycle* lasts until all subscribers have written the batch.
//! A *log* is the in-memory buffer of the latest events of a topic or a pattern, kept while that has subscribers.

use super::*;

#[test]
fn an_idle_topic_flushes_at_once() {
    let mut fixture = Fixture::new();
    let wakes = Arc::new(WakeCounter::default());
    let mut single = fixture.subscribe("a");
    let mut multi_log = fixture.subscribe("a b");
    for subscription in [&mut single, &mut multi_log] {
        wakes.wait(subscription);
    }
    fixture.publish(&["a"]);
    fixture.poll_timer();
    assert_eq!(wakes.count(), 2);
    assert_eq!(drain(&mut single), ["1"]);
    assert_eq!(drain(&mut multi_log), ["1"]);
}

#[test]
fn a_burst_becomes_few_batches_however_many_messages_and_subscribers_there_are() {
    for selection in ["a", "a b", "*"] {
        let mut fixture = Fixture::new();
        let mut subscriptions: Vec<_> = (0..50).map(|_| fixture.subscribe(selection)).collect();
        fixture.publish(&["a"]);
        drain_all(&mut subscriptions);
        let before = fixture.broker.stats().batches;
        for _ in 0..200 {
            fixture.publish(&["a"]);
        }
        for _ in 0..2 {
            drain_all(&mut subscriptions);
        }
        let stats = fixture.broker.stats();
        assert_eq!((stats.batches - before, stats.delivered_frames), (2, 50 * 201), "{selection}");
    }
}

#[test]
fn a_fast_subscriber_gets_the_next_batch_only_when_the_others_are_ready() {
    let mut fixture = Fixture::new();
    let mut quick = fixture.subscribe("a");
    let mut slow = fixture.subscribe("a");
    let mut multi_log = fixture.subscribe("a b");
    drain_all([&mut quick, &mut slow, &mut multi_log]);
    fixture.publish(&["a"]);
    assert_eq!(drain(&mut quick), ["1"]);
    for _ in 0..3 {
        fixture.publish(&["a"]);
        assert_eq!(drain(&mut quick), Vec::<String>::new());
    }
    assert!(poll(&mut slow).is_ready());
    assert!(poll(&mut multi_log).is_ready(), "taken, but not yet passed on");
    assert_eq!(drain(&mut quick), Vec::<String>::new());
    assert_eq!(poll(&mut slow), Poll::Pending);
    assert_eq!(drain(&mut quick), Vec::<String>::new());
    // Once the last one is ready, all of them get the next batch.
    assert_eq!(drain(&mut multi_log), ["2", "3", "4"]);
    assert_eq!(drain(&mut quick), ["2", "3", "4"]);
    assert_eq!(drain(&mut slow), ["2", "3", "4"]);
    assert_eq!(fixture.broker.stats().batches, 2);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_subscriber_delays_only_one_flush_by_at_most_the_flush_timeout() {
    for stalled_selection in ["a", "a b"] {
        let mut fixture = Fixture::new();
        fixture.run_timer();
        let mut stalled = fixture.subscribe(stalled_selection);
        let mut other = fixture.subscribe("a");
        assert_eq!(drain(&mut stalled), Vec::<String>::new());
        assert_eq!(drain(&mut other), Vec::<String>::new());

        fixture.publish(&["a"]);
        assert!(matches!(other.next().await, Delivery::Frames { .. }));
        fixture.publish(&["a"]);
        let begun = tokio::time::Instant::now();
        assert_eq!(event_ids(&other.next().await), ["2"]);
        let timeout = flush_timeout();
        // The timer counts whole milliseconds.
        assert!((timeout..=timeout + Duration::from_millis(1)).contains(&begun.elapsed()), "{:?}", begun.elapsed());
        assert_eq!(fixture.forced_flushes(), 1);

        assert_eq!(drain(&mut other), Vec::<String>::new());
        fixture.publish(&["a"]);
        assert_eq!(drain(&mut other), ["3"], "no cycle waits for the stalled one");
        assert_eq!(drain(&mut stalled), ["1", "2", "3"]);
    }
}

#[tokio::test(start_paused = true)]
async fn messages_published_while_all_subscribers_write_are_flushed_within_the_timeout() {
    let mut fixture = Fixture::new();
    fixture.run_timer();
    let mut subscription = fixture.subscribe("a");
    fixture.publish(&["a"]);
    fixture.publish(&["a"]);
    tokio::time::sleep(flush_timeout() * 2).await;
    assert_eq!(fixture.broker.stats().batches, 1);
    assert_eq!(event_ids(&subscription.next().await), ["1", "2"]);
}

/// A topic in the middle of a cycle: one subscriber has taken the first message; the slow one has not.
fn in_a_cycle(options: BrokerOptions, slow_topics: &str) -> (Fixture, Subscription, Subscription) {
    let mut fixture = Fixture::with(options);
    fixture.run_timer();
    let (mut quick, mut slow) = (fixture.subscribe("a"), fixture.subscribe(slow_topics));
    assert_eq!((drain(&mut quick), drain(&mut slow)), (Vec::new(), Vec::new()));
    fixture.publish(&["a"]);
    assert_eq!(drain(&mut quick), ["1"], "an idle topic flushes at once");
    (fixture, quick, slow)
}

/// The same at the end of a cycle of 2 ms: `count` more messages were published, and the second subscriber took the
/// first.
async fn after_a_cycle_of_2_ms(count: usize, slow_topics: &str) -> (Fixture, Subscription, Subscription) {
    let (mut fixture, quick, mut slow) = in_a_cycle(with_coalescing_delay(2), slow_topics);
    tokio::time::advance(Duration::from_millis(2)).await;
    fixture.publish(&vec!["a"; count]);
    assert_eq!(drain(&mut slow)[0], "1");
    (fixture, quick, slow)
}

#[tokio::test(start_paused = true)]
async fn a_flush_cycle_with_many_messages_is_followed_by_a_coalescing_delay() {
    for slow_topics in ["a", "a b"] {
        let (mut fixture, mut quick, mut slow) = after_a_cycle_of_2_ms(8, slow_topics).await;
        let begun = tokio::time::Instant::now();
        assert_eq!((drain(&mut quick), drain(&mut slow)), (Vec::new(), Vec::new()));
        fixture.publish(&["a"]);
        assert_eq!(event_ids(&quick.next().await).len(), 9);
        assert!((4..=5).contains(&begun.elapsed().as_millis()), "{:?}", begun.elapsed());
        assert_eq!(drain(&mut slow).len(), 9);
        assert_eq!((fixture.broker.stats().batches, fixture.forced_flushes()), (2, 0));
        // The next cycle is instantaneous, so no delay follows it.
        assert_eq!(drain(&mut quick), Vec::<String>::new());
        fixture.publish(&["a"; 8]);
        assert_eq!((drain(&mut quick).len(), drain(&mut slow).len()), (8, 8));
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_cycle_with_few_messages_skips_the_coalescing_delay() {
    for slow_topics in ["a", "a b"] {
        let (_fixture, mut quick, mut slow) = after_a_cycle_of_2_ms(7, slow_topics).await;
        assert_eq!(drain(&mut quick).len(), 7);
        assert_eq!(drain(&mut slow), Vec::<String>::new());
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_flush_cycle_skips_the_coalescing_delay() {
    let (mut fixture, _quick, mut slow) = in_a_cycle(BrokerOptions::default(), "a");
    tokio::time::advance(flush_timeout() / 2).await;
    fixture.publish(&["a"; 8]);
    assert_eq!(drain(&mut slow).len(), 9);
}

#[tokio::test(start_paused = true)]
async fn the_coalescing_delay_ends_at_the_flush_timeout() {
    let (mut fixture, mut quick, mut slow) = in_a_cycle(BrokerOptions::default(), "a");
    let begun = tokio::time::Instant::now();
    fixture.publish(&["a"; 8]);
    tokio::time::sleep(Duration::from_millis(2)).await;
    assert_eq!(drain(&mut slow), ["1"]);
    assert_eq!(event_ids(&quick.next().await).len(), 8);
    let timeout = flush_timeout();
    assert!((timeout..=timeout + Duration::from_millis(1)).contains(&begun.elapsed()), "{:?}", begun.elapsed());
}

#[test]
fn a_dropped_subscription_does_not_delay_the_next_flush() {
    for leaving in ["a", "a b", "a x:*"] {
        let mut fixture = Fixture::new();
        let wakes = Arc::new(WakeCounter::default());
        let mut stays = fixture.subscribe("a");
        let leaves = fixture.subscribe_and_drain(leaving);
        drain(&mut stays);
        fixture.publish(&["a"]);
        assert_eq!(drain(&mut stays), ["1"]);
        wakes.wait(&mut stays);
        fixture.publish(&["a"]);
        assert_eq!(wakes.count(), 0);
        drop(leaves);
        assert_eq!(wakes.count(), 1);
        assert_eq!(drain(&mut stays), ["2"]);
    }
}

#[test]
fn events_delivered_together_form_one_batch_up_to_the_size_limit() {
    let mut fixture = Fixture::with(BrokerOptions { batch_bytes_max: 4_000, ..without_delays() });
    let mut subscription = fixture.subscribe_and_drain("a");
    fixture.publish(&["a"; 5]);
    assert_eq!(fixture.broker.stats().batches, 1);
    assert_eq!(drain(&mut subscription), ["1", "2", "3", "4", "5"]);

    fixture.publish_bytes(&["a"; 5], 1_500);
    let mut sizes = Vec::new();
    while let Poll::Ready(Delivery::Frames { chunk, .. }) = poll(&mut subscription) {
        sizes.push(chunk.as_ref().len());
    }
    assert_eq!(sizes.len(), 3, "two frames fit into one: {sizes:?}");
    assert!(sizes.iter().all(|size| *size <= 4_000), "{sizes:?}");

    fixture.publish_bytes(&["a"], 5_000);
    assert_eq!(drain(&mut subscription), ["11"], "an oversized frame gets its own batch");
}

#[test]
fn too_many_pending_bytes_force_a_flush() {
    let mut fixture = Fixture::with(BrokerOptions { ring_bytes_max: 10_000, ..without_delays() });
    let mut waits = fixture.subscribe_and_drain("a");
    let _stalled = fixture.subscribe_and_drain("a");
    fixture.publish(&["a"]);
    assert_eq!(drain(&mut waits), ["1"]);
    for _ in 0..10 {
        fixture.publish_bytes(&["a"], 1_000);
    }
    assert!(!drain(&mut waits).is_empty(), "the size limit forced a flush");
}

#[tokio::test(start_paused = true)]
async fn many_subscribers_are_woken_by_the_timer_not_inline() {
    let mut fixture = Fixture::new();
    let wakes = Arc::new(WakeCounter::default());
    let mut subscriptions: Vec<_> = (0..100).map(|_| fixture.subscribe("a")).collect();
    subscriptions.iter_mut().for_each(|subscription| wakes.wait(subscription));
    fixture.publish(&["a"]);
    assert_eq!(wakes.count(), 0, "not on the path of a publish");
    fixture.run_timer();
    tokio::task::yield_now().await;
    assert_eq!(wakes.count(), 100);
}

#[test]
fn a_subscription_that_has_not_begun_to_read_does_not_delay_flushes() {
    let mut fixture = Fixture::new();
    let mut active = fixture.subscribe("a");
    let _in_history = ["a", "a b"].map(|selection| fixture.subscribe(selection));
    for id in 1..4 {
        drain(&mut active);
        fixture.publish(&["a"]);
        assert_eq!(drain(&mut active), [id.to_string()]);
    }
}

#[tokio::test]
async fn the_flush_timer_task_ends_when_the_broker_and_its_subscriptions_are_dropped() {
    let mut fixture = Fixture::new();
    let timer = tokio::spawn(fixture.timer.take().expect("not spawned").run());
    let subscription = fixture.subscribe("a");
    drop(fixture);
    drop(subscription);
    tokio::time::timeout(Duration::from_secs(5), timer).await.expect("in time").expect("no panic");
}

#[test]
fn messages_without_subscribers_are_not_encoded() {
    let mut fixture = Fixture::new();
    let _other = fixture.subscribe("b c:*");
    fixture.publish(&["a", "a", "c"]);
    assert_eq!(fixture.broker.stats().logs, 2);
    assert_eq!(fixture.broker.stats().frames, 0);
    assert_eq!(fixture.broker.position(), Position::new(3));
}
