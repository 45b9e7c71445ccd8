//! Selections (a subscription's topic names and patterns), and topics that are created and deleted.
//! In results, `1` is the first message, and `1!` a topic deletion after it.
//! A *log* is the in-memory buffer of the latest events of a topic or a pattern, kept while that has subscribers.

use std::collections::BTreeSet;

use super::*;
use crate::broker::Chunk;

#[test]
fn a_topic_created_later_is_found_by_name_and_by_pattern() {
    let mut fixture = Fixture::new();
    let mut by_name = fixture.subscribe("orders:1");
    let mut by_names = fixture.subscribe("orders:1 orders:2");
    let mut by_pattern = fixture.subscribe("orders:*");
    let mut other = fixture.subscribe("invoices:*");
    fixture.producer.deliver(&[fixture.created("orders:1")]);
    assert_eq!(fixture.broker.subscribers(&name("orders:1")), 3);
    for subscription in [&mut by_name, &mut by_names, &mut by_pattern, &mut other] {
        assert_eq!(drain(subscription), Vec::<String>::new());
    }
    fixture.publish(&["orders:1", "orders:2", "orders:1:items"]);
    assert_eq!(drain(&mut by_name), ["1"]);
    assert_eq!(drain(&mut by_names), ["1", "2"]);
    assert_eq!(drain(&mut by_pattern), ["1", "2"]);
    assert_eq!(drain(&mut other), Vec::<String>::new());
}

#[test]
fn a_new_subscription_by_pattern_gets_messages_of_topics_that_already_exist() {
    let mut fixture = Fixture::new();
    let mut early = fixture.subscribe_and_drain("a:*");
    fixture.publish(&["a:1", "b:1"]);
    assert_eq!(drain(&mut early), ["1"]);
    let mut late = fixture.subscribe_and_drain("b:* a:1 a:*");
    fixture.publish(&["a:1", "b:1", "a:2"]);
    assert_eq!(drain(&mut late), ["3", "4", "5"]);
    assert_eq!(drain(&mut early), ["3", "5"]);
}

#[test]
fn a_message_that_matches_by_both_name_and_pattern_is_delivered_once() {
    let mut fixture = Fixture::new();
    let mut subscription = fixture.subscribe_and_drain("a * ** b:*");
    fixture.publish(&["a", "b:1"]);
    assert_eq!(drain(&mut subscription), ["1", "2"]);
    assert_eq!(fixture.broker.subscribers(&name("a")), 1);
}

#[test]
fn each_payload_format_has_its_own_frames() {
    let mut fixture = Fixture::new();
    let mut full = fixture.subscribe("a");
    let mut value = fixture.broker.subscribe(select("a"), Encoding::Value);
    drain(&mut full);
    drain(&mut value);
    fixture.publish(&["a"]);
    let text = |delivery| match delivery {
        Poll::Ready(Delivery::Frames { chunk, .. }) => String::from_utf8(chunk.as_ref().to_vec()).expect("UTF-8"),
        other => panic!("{other:?}"),
    };
    assert!(text(poll(&mut full)).contains("data: {\"id\":"));
    assert!(text(poll(&mut value)).ends_with("data: \"\"\n\n"));
    assert_eq!(fixture.broker.subscribers(&name("a")), 2);
}

#[test]
fn subscribers_see_the_deletion_of_a_topic_and_its_messages_once_it_is_recreated() {
    let mut fixture = Fixture::new();
    let mut subscriptions = ["a", "a b", "*", "* **"].map(|selection| fixture.subscribe(selection));
    drain_all(&mut subscriptions);
    fixture.publish(&["a"]);
    fixture.producer.deliver(&[fixture.deleted("a")]);
    fixture.producer.deliver(&[fixture.created("a")]);
    fixture.publish(&["a"]);
    for _ in 0..2 {
        for subscription in &mut subscriptions {
            let got = drain(subscription);
            assert!(got.is_empty() || got == ["1"] || got == ["1", "1!", "2"] || got == ["1!", "2"], "{got:?}");
        }
    }
    fixture.publish(&["a"]);
    for subscription in &mut subscriptions {
        assert_eq!(drain(subscription), ["3"]);
    }
}

#[test]
fn a_pattern_subscriber_sees_the_deletion_of_an_empty_topic() {
    let mut fixture = Fixture::new();
    let mut subscription = fixture.subscribe_and_drain("*");
    fixture.producer.deliver(&[fixture.deleted("old")]);
    assert_eq!(drain(&mut subscription), ["0!"]);
}

#[test]
fn a_pattern_subscription_does_not_leak_logs_of_deleted_topics() {
    let mut fixture = Fixture::new();
    let mut subscription = fixture.subscribe("session:*");
    for number in 0..50 {
        let topic = format!("session:{number}");
        // Half of them also have a subscription by name, which ends after the deletion.
        let named = (number % 2 == 0).then(|| fixture.subscribe(&topic));
        drain(&mut subscription);
        fixture.publish(&[&topic]);
        fixture.producer.deliver(&[fixture.deleted(&topic)]);
        drop(named);
        assert_eq!(drain(&mut subscription).len(), 2);
    }
    fixture.publish(&["session:last"]);
    assert_eq!(drain(&mut subscription).len(), 1);
    assert_eq!(fixture.broker.stats().logs, 1);
}

#[test]
fn a_pattern_has_one_log_however_many_topics_match_it() {
    let mut fixture = Fixture::new();
    let [mut all, mut named] = ["user:*", "user:7 other"].map(|selection| fixture.subscribe_and_drain(selection));
    for position in 1..=300 {
        fixture.publish(&[&format!("user:{}", position % 100)]);
        assert_eq!(drain(&mut all), [position.to_string()]);
        assert_eq!(drain(&mut named).len(), usize::from(position % 100 == 7));
        assert_eq!(fixture.broker.stats().logs, 3);
    }
}

#[test]
fn subscriptions_with_the_same_pattern_write_the_same_bytes() {
    let mut fixture = Fixture::new();
    let mut subscriptions =
        ["a:*", "a:*", "a:1 a:*", "a:* b:*"].map(|selection| fixture.subscribe_and_drain(selection));
    fixture.publish(&["a:1", "a:2"]);
    let chunks = subscriptions.each_mut().map(next_chunk);
    assert!(chunks.iter().all(|chunk| chunk.as_ref().as_ptr() == chunks[0].as_ref().as_ptr()));
}

#[test]
fn a_chunk_names_its_topic_only_if_all_its_messages_belong_to_that_topic() {
    for selection in ["a:*", "a:* **", "a:1 a:2", "a:1 *:2"] {
        let mut fixture = Fixture::new();
        let mut subscription = fixture.subscribe_and_drain(selection);
        for (topics, named) in [(["a:1", "a:1"], Some("a:1")), (["a:1", "a:2"], None), (["a:2", "a:2"], Some("a:2"))] {
            fixture.publish(&topics);
            assert_eq!(next_chunk(&mut subscription).topic(), named.map(name).as_ref(), "{selection}");
            assert!(poll(&mut subscription).is_pending());
        }
    }
}

fn next_chunk(subscription: &mut Subscription) -> Chunk {
    let Poll::Ready(Delivery::Frames { chunk, .. }) = poll(subscription) else { panic!("frames") };
    chunk
}

#[test]
fn a_pattern_subscriber_does_not_prevent_batching_of_large_messages_for_other_subscribers() {
    let mut fixture = Fixture::new();
    let [mut named, _matching] = ["a", "*"].map(|selection| fixture.subscribe_and_drain(selection));
    fixture.publish_bytes(&["a"; 5], 5_000);
    assert!(matches!(poll(&mut named), Poll::Ready(delivery) if event_ids(&delivery).len() == 5));
}

/// One of the patterns that match `a:b:c:d:e:f:g:h:i:j:k:l`. The bits say which levels are wildcards.
fn long_pattern(stars: usize) -> String {
    let levels = ('a'..='l').enumerate().map(|(at, level)| if (stars >> at) & 1 == 1 { '*' } else { level });
    levels.map(String::from).collect::<Vec<_>>().join(":")
}

#[test]
fn patterns_over_the_limit_share_prefix_logs_whose_subscribers_fall_behind_on_a_prefix_match() {
    let mut fixture = Fixture::new();
    let all: Vec<_> = (0..4_096).map(long_pattern).collect();
    let mut long: Vec<_> = all.chunks(256).map(|patterns| fixture.subscribe_and_drain(&patterns.join(" "))).collect();
    let [mut short, mut other] = ["a:*:c:*:**", "x:b:c:d:e:f:*"].map(|pattern| fixture.subscribe_and_drain(pattern));
    // The first five levels have 32 shapes.
    assert_eq!(fixture.broker.stats().logs, 512 + 32 + 2);

    fixture.publish(&[&long_pattern(0)]);
    let (own_logs, substituted) = long.split_at_mut(2);
    assert!(own_logs.iter_mut().chain([&mut short]).all(|subscription| drain(subscription) == ["1"]));
    assert!(substituted.iter_mut().all(|subscription| drain(subscription) == ["behind"]));
    assert_eq!(other.resume_position(), Some(Position::new(1)));
    fixture.publish(&["x:b:c:d:e:f:g"]);
    assert_eq!(drain(&mut other), ["behind"]);

    drop((long, short, other));
    assert_eq!(fixture.broker.stats().logs, 0);
}

#[test]
fn subscribers_of_the_longest_patterns_fall_behind_to_keep_buffer_memory_bounded() {
    const BUDGET: usize = 1 << 20;
    let mut fixture = Fixture::with(BrokerOptions { budget_bytes_max: BUDGET, ..without_delays() });
    let mut long: Vec<_> = (0..500).map(|stars| fixture.subscribe_and_drain(&long_pattern(stars))).collect();
    let mut short = fixture.subscribe_and_drain("a:*:c:*:**");
    fixture.publish(&[long_pattern(0).as_str(); 50]);
    assert!(fixture.buffered_bytes() < 2 * BUDGET as u64, "{}", fixture.buffered_bytes());
    let all: Vec<_> = (1..=50).map(|id| id.to_string()).collect();
    assert_eq!(drain(&mut short), all);
    let outcomes: BTreeSet<_> = long.iter_mut().map(drain).collect();
    assert_eq!(outcomes, [all, vec!["behind".to_owned()]].into());
}

#[test]
fn a_subscription_that_is_dropped_leaves_nothing_behind() {
    let mut fixture = Fixture::new();
    let selections = ["a", "a b", "*", "* **", "**"];
    for mid_write in [false, true] {
        let mut subscriptions = selections.map(|selection| fixture.subscribe(selection));
        drain_all(&mut subscriptions);
        fixture.publish(&["a", "b", "c"]);
        if mid_write {
            subscriptions.iter_mut().for_each(|subscription| {
                let _ = poll(subscription);
            });
        }
        fixture.publish(&["a", "b", "c"]);
        assert_eq!(fixture.broker.stats().subscriptions, 5);
        drop(subscriptions);
        let stats = fixture.broker.stats();
        assert_eq!((stats.subscriptions, stats.logs, fixture.buffered_bytes()), (0, 0, 0));
        assert_eq!(fixture.broker.subscribers(&name("a")), 0);
    }
}

#[test]
fn a_subscription_without_topics_or_patterns_gets_no_messages() {
    let mut fixture = Fixture::new();
    let mut subscription = fixture.subscribe("");
    assert!(poll(&mut subscription).is_pending());
    fixture.publish(&["a"]);
    assert!(poll(&mut subscription).is_pending());
    assert_eq!(subscription.resume_position(), Some(Position::new(1)));
}

#[test]
fn subscriptions_and_logs_do_not_keep_each_other_alive() {
    let mut fixture = Fixture::new();
    let subscriptions = ["a", "a b", "*", "x:y *"].map(|selection| fixture.subscribe(selection));
    fixture.publish(&["a", "b", "c"]);
    let logs: Vec<_> = fixture.broker.inner.registry.logs().iter().map(Arc::downgrade).collect();
    assert_eq!(logs.len(), 4);
    drop((subscriptions, fixture));
    assert!(logs.iter().all(|log| log.upgrade().is_none()));
}
