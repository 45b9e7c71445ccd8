//! Subscribers that don't keep up, and the batches buffered for them. A frame (encoded SSE event) is *pending*
//! until a flush *seals* it into a batch.

use super::*;

fn small() -> BrokerOptions {
    BrokerOptions { batch_bytes_max: 2_000, ring_bytes_max: 10_000, ..without_delays() }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_subscriber_falls_behind_and_the_others_get_everything() {
    for selection in ["a", "a b", "*"] {
        let mut fixture = Fixture::with(small());
        fixture.run_timer();
        let mut stalled = fixture.subscribe_and_drain(selection);
        let mut active = fixture.subscribe_and_drain(selection);

        let mut got = Vec::new();
        for _ in 0..100 {
            fixture.publish_bytes(&["a"], 500);
            got.extend(event_ids(&active.next().await));
            // The last batch is kept whatever its size.
            let buffered = fixture.buffered_bytes();
            assert!(buffered <= 10_000 + 2_000, "{buffered}");
        }
        assert_eq!(got, (1..=100).map(|id| id.to_string()).collect::<Vec<_>>());

        assert_eq!(drain(&mut stalled), ["behind"], "{selection}");
        assert_eq!(drain(&mut stalled), ["behind"], "until it subscribes again");
        assert_eq!(fixture.broker.stats().behind, 1);
        assert_eq!(stalled.resume_position(), None);

        assert_eq!(stalled.resubscribe(), Position::new(100));
        assert_eq!(stalled.start_position(), Position::new(100));
        assert_eq!(drain(&mut stalled), Vec::<String>::new());
        assert_eq!(drain(&mut active), Vec::<String>::new());
        fixture.publish(&["a"]);
        assert_eq!(drain(&mut stalled), ["101"]);
        assert_eq!(drain(&mut active), ["101"]);
        assert_eq!(fixture.buffered_bytes(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_pattern_subscribers_leave_buffer_space_for_a_slow_subscriber() {
    let budget = 1_000_000;
    let mut fixture = Fixture::with(BrokerOptions { budget_bytes_max: budget, ..small() });
    fixture.run_timer();
    let mut stalled = ["a:*", "*:*", "a:**"].map(|selection| fixture.subscribe_and_drain(selection));
    let mut slow = fixture.subscribe_and_drain("b:*");
    let mut publish = |level: &str, count| {
        (0..count).for_each(|number| fixture.publish_bytes(&[&format!("{level}:{number}")], 1_000));
        fixture.buffered_bytes()
    };
    assert!(publish("a", 2_000) <= budget as u64 / 2);
    // Five times as much as the log of a topic keeps.
    publish("b", 50);
    tokio::time::sleep(flush_timeout() * 2).await;
    assert_eq!(drain(&mut slow).len(), 50);
    assert_eq!(stalled.each_mut().map(drain), [["behind"]; 3]);
}

#[test]
fn buffers_are_freed_once_all_subscribers_have_read_all_messages() {
    let mut fixture = Fixture::new();
    let mut subscriptions = ["a", "a b", "*", "** *"].map(|selection| fixture.subscribe(selection));
    for round in 0..3 {
        fixture.publish(&["a", "b", "a"]);
        for _ in 0..2 {
            drain_all(&mut subscriptions);
        }
        assert_eq!(fixture.buffered_bytes(), 0, "round {round}");
    }
}

#[tokio::test(start_paused = true)]
async fn frames_that_all_subscribers_read_before_the_flush_are_freed() {
    let mut fixture = Fixture::new();
    fixture.run_timer();
    let mut multi_log = fixture.subscribe("a b");
    let mut leaves = fixture.subscribe("a");
    assert_eq!(drain(&mut multi_log), Vec::<String>::new());
    assert_eq!(drain(&mut leaves), Vec::<String>::new());
    fixture.publish(&["a"]);
    assert_eq!(drain(&mut multi_log), ["1"]);
    fixture.publish(&["a"]);
    fixture.publish(&["b"]);
    assert_eq!(drain(&mut multi_log), ["2", "3"], "2 is still pending, but must be delivered before 3");
    drop(leaves);
    tokio::time::sleep(flush_timeout() * 2).await;
    let stats = fixture.broker.stats();
    assert_eq!((stats.batches, fixture.buffered_bytes()), (3, 0));
}

#[test]
fn a_subscriber_that_only_missed_a_flush_catches_up_without_history() {
    let mut fixture = Fixture::new();
    let mut late = fixture.subscribe("a");
    let mut active = fixture.subscribe_and_drain("a");
    for _ in 0..3 {
        fixture.publish(&["a", "a"]);
        drain(&mut active);
    }
    assert!(fixture.buffered_bytes() > 0);
    assert_eq!(drain(&mut late), ["1", "2", "3", "4", "5", "6"]);
    assert_eq!(fixture.buffered_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn many_topics_with_one_stalled_subscriber_each_stay_within_the_budget() {
    let budget = 100_000;
    let mut fixture = Fixture::with(BrokerOptions { budget_bytes_max: budget, ..without_delays() });
    fixture.run_timer();
    let topics: Vec<_> = (0..100).map(|number| format!("t{number}")).collect();
    let mut stalled: Vec<_> = topics.iter().map(|topic| fixture.subscribe(topic)).collect();
    let mut active = fixture.subscribe("**");
    drain_all(&mut stalled);
    drain(&mut active);
    let mut got = 0;
    for _ in 0..5 {
        for topic in &topics {
            fixture.publish_bytes(&[topic], 1_000);
            let Delivery::Frames { .. } = active.next().await else { panic!("an active subscriber is not behind") };
            got += 1;
            tokio::task::yield_now().await;
            let buffered = fixture.buffered_bytes();
            assert!(buffered <= budget as u64 + 2_000, "{buffered}");
        }
    }
    assert_eq!(got, 500);
    let behind = stalled.iter_mut().map(poll).filter(|polled| *polled == Poll::Ready(Delivery::Behind)).count();
    assert!((1..=100).contains(&behind), "{behind}");
}

#[test]
fn every_subscription_falls_behind_when_the_broker_jumps_to_a_snapshot_position() {
    let mut fixture = Fixture::new();
    let wakes = Arc::new(WakeCounter::default());
    let mut subscriptions = ["a", "a b", "*", "x:*", "* **"].map(|selection| fixture.subscribe(selection));
    drain_all(&mut subscriptions);
    fixture.publish(&["a"]);
    // Three take the message, and one doesn't match it: these four wait. The fifth leaves it unread.
    for subscription in &mut subscriptions[..3] {
        assert_eq!(drain(subscription), ["1"]);
        wakes.wait(subscription);
    }
    wakes.wait(&mut subscriptions[3]);
    // As when a snapshot replaces the state: the broker jumps to message 50.
    fixture.producer.reset(Position::new(50));
    fixture.last = 50;
    fixture.poll_timer();
    assert_eq!(wakes.count(), 4);
    assert_eq!(fixture.broker.position(), Position::new(50));
    for subscription in &mut subscriptions {
        assert_eq!(drain(subscription), ["behind"]);
        assert_eq!(subscription.resubscribe(), Position::new(50));
        assert_eq!(drain(subscription), Vec::<String>::new());
    }
    fixture.publish(&["a", "x:y"]);
    let got = subscriptions.each_mut().map(drain);
    assert_eq!(got, [vec!["51"], vec!["51"], vec!["51"], vec!["52"], vec!["51", "52"]]);
}

#[test]
fn a_new_subscription_starts_at_the_snapshot_position_that_the_broker_jumped_to() {
    let mut fixture = Fixture::new();
    fixture.producer.reset(Position::new(7));
    fixture.last = 7;
    let mut subscription = fixture.subscribe("a");
    assert_eq!(subscription.start_position(), Position::new(7));
    drain(&mut subscription);
    fixture.publish(&["a"]);
    assert_eq!(drain(&mut subscription), ["8"]);
}

#[test]
fn an_idle_subscription_has_a_resume_position_only_when_it_is_caught_up() {
    let mut fixture = Fixture::new();
    for selection in ["a", "a b", "a:*", "*"] {
        let mut busy = fixture.subscribe(selection);
        let mut subscription = fixture.subscribe_and_drain(selection);
        drain(&mut busy);
        fixture.publish(&["other:1"]);
        assert_eq!(subscription.resume_position(), Some(Position::new(fixture.last)), "{selection}");
        let topic = if selection == "a:*" { "a:1" } else { "a" };
        fixture.publish(&[topic]);
        assert_eq!(subscription.resume_position(), None, "{selection}: sealed");
        drain(&mut subscription);
        fixture.publish(&[topic]);
        assert!(poll(&mut subscription).is_pending(), "the flush waits for the busy subscriber");
        assert_eq!(subscription.resume_position(), None, "{selection}: pending");
        drain(&mut busy);
        drain(&mut subscription);
        assert_eq!(subscription.resume_position(), Some(Position::new(fixture.last)), "{selection}");
    }
}

#[test]
fn next_is_cancel_safe() {
    for selection in ["a", "a b"] {
        let mut fixture = Fixture::new();
        let mut subscription = fixture.subscribe(selection);
        for id in 1..4 {
            {
                let mut next = std::pin::pin!(subscription.next());
                assert!(next.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
            }
            fixture.publish(&["a"]);
            assert_eq!(drain(&mut subscription), [id.to_string()]);
        }
    }
}
