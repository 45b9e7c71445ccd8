use super::history::USER_BYTES_MAX;
use super::publishes::TOPICS_MAX;
use super::*;
use crate::domain::{Cursor, NodeId, Position, Timestamp, TopicName, UserId};

fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

fn user(number: u64) -> UserId {
    UserId::parse(&format!("user-{number}")).expect("a user")
}

fn topic(number: u64) -> TopicName {
    TopicName::parse(&format!("orders:{number}")).expect("a name")
}

fn names(numbers: impl IntoIterator<Item = u64>) -> Names {
    numbers.into_iter().map(topic).map(Name::Topic).collect()
}

fn refused_for(reason: RefusalReason, time: u64, topic: u64) -> Record {
    let refusal = Refusal { is_for_ticket: false, asked: names([topic]), reason };
    Record { time: at(time), event: Event::Refused { refusal, count: 1, first: at(time) } }
}

fn refused(time: u64, topic: u64) -> Record {
    refused_for(RefusalReason::Expired, time, topic)
}

fn forbidden(time: u64, number: u64) -> Record {
    refused_for(RefusalReason::Forbidden(Name::Topic(topic(number))), time, number)
}

/// A stream of one topic that has sent the messages from `after` to `written`. Its id is the time at which it opened.
fn stream(topic: u64, opened: u64, after: u64, written: u64) -> Coverage {
    Coverage {
        stream: opened,
        opened: at(opened),
        reads: names([topic]),
        after: Some(after.into()),
        written: written.into(),
        writing: written.into(),
        holes_until: Position::ZERO,
        skips: false,
    }
}

fn ended(time: u64, reason: EndReason, coverage: Coverage) -> Record {
    Record { time: at(time), event: Event::Ended { coverage, reason } }
}

fn report(records: impl Into<Vec<Record>>, open: impl IntoIterator<Item = Coverage>) -> NodeReport {
    let listed =
        |coverage: Coverage| OpenCoverage { has_topic: coverage.reads == names([7]), coverage, is_stalled: false };
    let publishes = RefusedPublishes::new(true, at(0)).of(&topic(7));
    NodeReport {
        open: open.into_iter().map(listed).collect(),
        unlisted: 0,
        records: records.into(),
        horizon: Horizon::Started(at(0)),
        topic: Some(TopicReport { may_read: None, publishes }),
    }
}

fn message() -> Published {
    Published { topic: topic(7), position: 10.into(), not_before: at(100), is_kept: true, premise: None }
}

fn by_id(message: Published) -> Question {
    Question { lookup: Lookup::Found(message), newest: None }
}

fn numbered(reports: impl IntoIterator<Item = NodeReport>) -> Vec<(NodeId, Option<NodeReport>)> {
    (1..).map(NodeId::new).zip(reports.into_iter().map(Some)).collect()
}

/// Returns the verdict on [`message`] in a cluster where one node reports `records`, and another the `open` streams.
fn with_present(records: impl Into<Vec<Record>>, open: impl IntoIterator<Item = Coverage>) -> Verdict {
    by_id(message()).verdict(&numbered([report(records, []), report([], open)]), None)
}

/// Returns the verdict on [`message`] for a closed stream that has sent positions 6 to 20. `change` adjusts that
/// scenario first.
fn judge(change: impl FnOnce(&mut Coverage, &mut Published, &mut NodeReport)) -> (Outcome, &'static str) {
    let mut coverage = Coverage { stream: 1, ..stream(7, 50, 5, 20) };
    let mut message = message();
    let mut report = report([], []);
    change(&mut coverage, &mut message, &mut report);

    report.records.push(ended(200, EndReason::Closed, coverage));
    let verdict = by_id(message).verdict(&numbered([report]), None);
    (verdict.outcome, verdict.cause.as_str())
}

#[test]
fn a_message_counts_as_sent_if_it_is_between_the_start_of_a_stream_and_its_last_write() {
    let causes = [5, 6, 20, 21].map(|position| judge(|_, message, _| message.position = Position::new(position)).1);
    assert_eq!(causes, ["subscribed-later", "sent", "sent", "away"]);
}

#[test]
fn the_advice_for_a_later_subscription_allows_for_a_page_that_loads_its_data() {
    let verdict = with_present([], [stream(7, 2_000, 15, 15)]);
    assert_eq!(verdict.cause, Cause::SubscribedLater);
    assert!(verdict.fix().contains("live list"), "{}", verdict.fix());
}

#[test]
fn delivery_is_uncertain_if_the_stream_may_have_skipped_the_message() {
    let verdicts = [
        judge(|stream, _, _| stream.written = 9.into()),
        judge(|stream, _, _| stream.reads = names((0..256).rev())),
        judge(|stream, _, _| (stream.holes_until, stream.skips) = (10.into(), true)),
        judge(|stream, message, _| (stream.holes_until, message.is_kept) = (10.into(), false)),
    ];
    assert_eq!(verdicts, [(Outcome::Unknown, "uncertain"); 4]);
}

#[test]
fn a_gap_is_blamed_for_a_missed_message_only_if_its_stream_topic_and_positions_match() {
    let with_gap = |(stream, topic, up_to)| {
        let topics = names([topic]);
        let up_to = [Position::new(up_to)].into();
        let event = Event::Gap { stream, loss: Loss::Expired, topics, after: 5.into(), up_to };
        judge(|_, _, report| report.records.push(Record { time: at(150), event })).1
    };
    assert_eq!([(1, 7, 10), (2, 7, 10), (1, 8, 10), (1, 7, 9)].map(with_gap), ["gap", "sent", "sent", "sent"]);
}

#[test]
fn a_diagnosis_takes_its_cause_from_open_streams_and_also_mentions_past_events() {
    let ends = [EndReason::Closed, EndReason::Revoked, EndReason::Expired, EndReason::Stalled];
    let ends = ends.map(|reason| ended(40, reason, stream(7, 10, 1, 2)));
    for past in ends.into_iter().chain([refused(40, 7), forbidden(40, 7)]) {
        let alone = with_present([past.clone()], []);
        for (open, cause) in
            [(stream(8, 2_000, 15, 15), Cause::OtherTopic), (stream(7, 2_000, 15, 15), Cause::SubscribedLater)]
        {
            let verdict = with_present([past.clone()], [open]);
            assert_eq!(verdict.cause, cause, "{past:?}");
            assert!(verdict.text.ends_with(&format!(". Earlier, {}", alone.text)), "{verdict}");
        }
    }
}

#[test]
fn a_missed_message_is_blamed_on_a_rejected_stream_until_the_user_opens_another() {
    let visit = ended(60, EndReason::Closed, stream(8, 50, 5, 5));
    for (time, cause) in [(40, Cause::OtherTopic), (70, Cause::TokenExpired)] {
        assert_eq!(with_present([refused(time, 7)], [stream(8, 50, 5, 5)]).cause, cause);
        assert_eq!(with_present([refused(time, 7), visit.clone()], []).cause, cause);
    }
    assert_eq!(with_present([refused(40, 7), refused(41, 8)], []).cause, Cause::TokenExpired);

    let refusal = Refusal { is_for_ticket: true, asked: Names::default(), reason: RefusalReason::Expired };
    let ticket = Record { time: at(40), event: Event::Refused { refusal, count: 1, first: at(40) } };
    assert_eq!(with_present([ticket.clone()], []).cause, Cause::TokenExpired);
    assert_eq!(with_present([ticket], [stream(8, 50, 5, 5)]).cause, Cause::OtherTopic);
}

#[test]
fn a_missed_message_is_blamed_on_a_forbidden_topic_while_an_open_streams_token_lacks_access() {
    let causes = [Some(false), Some(true), None].map(|may_read| {
        let mut present = report([], [stream(8, 50, 5, 5)]);
        present.topic.as_mut().expect("a report").may_read = may_read;
        by_id(message()).verdict(&numbered([report([forbidden(40, 7)], []), present]), None).cause
    });
    assert_eq!(causes, [Cause::Forbidden, Cause::OtherTopic, Cause::OtherTopic]);
}

#[test]
fn a_user_who_was_subscribed_to_other_topics_is_not_reported_as_away() {
    let after_a_visit = |record| with_present([ended(40, EndReason::Closed, stream(7, 10, 1, 2)), record], []).cause;
    let until = |time| ended(time, EndReason::Closed, stream(8, 50, 5, 5));
    assert_eq!([until(110), forbidden(50, 8)].map(after_a_visit), [Cause::OtherTopic; 2]);
    assert_eq!([until(90), forbidden(30, 8)].map(after_a_visit), [Cause::Away; 2]);
}

#[test]
fn a_missed_message_is_blamed_on_a_stream_narrowed_by_its_token_until_another_replaces_it() {
    let narrowed = Event::Opened { stream: 50, asked: names([7, 8]), narrowed: Some(names([8])), after: None };
    let opened = Record { time: at(50), event: narrowed };
    let later = stream(9, 60, 5, 5);
    let beside = report([opened.clone()], [stream(8, 50, 5, 5), later.clone()]);
    assert_eq!(by_id(message()).verdict(&numbered([beside]), None).cause, Cause::Narrowed);
    let past = [opened, ended(70, EndReason::Closed, stream(8, 50, 5, 5))];
    assert_eq!(with_present(past.clone(), []).cause, Cause::Narrowed);
    assert_eq!(with_present(past, [later]).cause, Cause::OtherTopic);
}

#[test]
fn a_closed_stream_counts_as_replaced_if_another_opens_at_about_that_time_on_any_node() {
    let epoch = Cursor::parse("00000000-1").expect("a cursor").epoch;
    let is_replaced = |reason, opened| {
        let end = ended(5_000, reason, stream(7, 1_000, 1, 2));
        let reports = numbered([report([end.clone()], []), report([], [stream(7, opened, 2, 2)])]);
        end.sentence(epoch, &reports).contains("replaced")
    };
    let closed = [3_000, 4_900, 5_100, 7_000].map(|opened| is_replaced(EndReason::Closed, opened));
    assert_eq!(closed, [false, true, true, false]);
    assert!(!is_replaced(EndReason::Revoked, 5_100));
}

#[test]
fn delivery_is_uncertain_if_the_client_has_ignored_a_request_to_move() {
    let moved = [ended(200, EndReason::Moved, stream(7, 50, 5, 20))];
    assert_eq!(with_present(moved.clone(), []).outcome, Outcome::Unknown);
    let back_at = |time| with_present(moved.clone(), [stream(7, time, 20, 20)]).outcome;
    assert_eq!([3_000, 60_000].map(back_at), [Outcome::Sent, Outcome::Unknown]);
}

#[test]
fn a_verdict_mentions_another_tab_that_may_have_missed_the_message() {
    let names_another = |other| with_present([], [stream(7, 50, 5, 20), other]).text.contains("another tab");
    assert_eq!([stream(7, 60, 5, 20), stream(7, 60, 5, 5)].map(names_another), [false, true]);
}

#[test]
fn a_stream_of_other_topics_is_mentioned_only_if_it_asked_for_the_topic() {
    let open = [stream(7, 50, 5, 20), stream(8, 60, 5, 20)];
    let names_another = |asked| {
        let event = Event::Opened { stream: 60, asked, narrowed: Some(names([8])), after: None };
        let reports = numbered([report([Record { time: at(60), event }], open.clone())]);
        by_id(message()).verdict(&reports, None).text.contains("another tab")
    };
    assert_eq!([names([8, 9]), names([7, 8])].map(names_another), [false, true]);
}

#[test]
fn a_verdict_distinguishes_streams_that_opened_in_the_same_second() {
    let Verdict { text, .. } = with_present([], [stream(7, 50, 5, 20), stream(7, 60, 5, 5)]);
    assert!(text.contains("wrote it to stream 50 (node 2, ") && text.contains("But stream 60 (node 2, "), "{text}");
}

#[test]
fn a_reconnect_is_not_mistaken_for_another_tab() {
    let suspects = |past: &[Record], open: &[Coverage]| {
        let verdict = with_present(past, open.to_vec());
        assert_eq!(verdict.outcome, Outcome::Sent);
        verdict.text.contains("another tab")
    };
    let rechecks =
        [ended(200, EndReason::Moved, stream(7, 50, 5, 20)), ended(300, EndReason::Moved, stream(7, 210, 20, 25))];
    assert!(!suspects(&rechecks, &[stream(7, 310, 25, 25)]));
    assert!(suspects(&rechecks, &[stream(7, 310, 5, 5)]), "it has yet to reach the message");
    assert!(suspects(&[], &[stream(7, 50, 5, 20), stream(7, 310, 20, 20)]), "both are open");

    let stalled = [ended(200, EndReason::Stalled, stream(7, 50, 5, 8))];
    assert!(!suspects(&stalled, &[stream(7, 210, 8, 20)]));
    assert!(suspects(&stalled, &[stream(7, 60, 5, 20)]), "both were open");
}

/// Returns the verdict on the newest message of topic 7, which node 1 has sent. `change` can first add refused
/// publishes to node 2.
fn by_topic(change: impl FnOnce(&mut RefusedPublishes, &mut Newest)) -> Verdict {
    let mut newest = Newest { topic: topic(7), position: 10.into(), is_current: true, is_outbox_failing: false };
    let mut publishes = RefusedPublishes::new(true, at(0));
    change(&mut publishes, &mut newest);
    let topic = Some(TopicReport { may_read: None, publishes: publishes.of(&topic(7)) });
    let reports = numbered([report([], [stream(7, 50, 5, 20)]), NodeReport { topic, ..report([], []) }]);
    Question { newest: Some(newest), ..by_id(message()) }.verdict(&reports, None)
}

fn refused_publish(time: u64, after: u64) -> RefusedPublish {
    RefusedPublish { time: at(time), after: after.into(), source: Source::Request, reason: "of an error".to_owned() }
}

#[test]
fn a_rejected_publish_is_reported_only_if_it_came_after_the_newest_message() {
    let outcome = |(number, time, after): (Option<u64>, _, _)| {
        by_topic(|publishes, _| publishes.add(vec![number.map(topic)], refused_publish(time, after))).outcome
    };
    assert_eq!([(Some(7), 110, 10), (Some(7), 90, 10)].map(outcome), [Outcome::NotSent; 2]);
    assert_eq!([(Some(7), 90, 9), (Some(8), 110, 10), (None, 90, 9)].map(outcome), [Outcome::Sent; 3]);
    assert_eq!([(Some(7), 110, 9), (None, 110, 10)].map(outcome), [Outcome::Unknown; 2]);
}

#[test]
fn diagnosing_the_newest_message_is_inconclusive_without_a_leader_or_while_the_outbox_fails() {
    assert_eq!(by_topic(|_, newest| newest.is_current = false).outcome, Outcome::Unknown);
    assert_eq!(by_topic(|_, newest| newest.is_outbox_failing = true).outcome, Outcome::Unknown);
}

#[test]
fn a_node_remembers_a_limited_number_of_rejected_publishes_and_reports_that_it_dropped_others() {
    let after_others = |count| {
        by_topic(|publishes, _| {
            publishes.add(vec![Some(topic(7))], refused_publish(110, 10));
            let others: Vec<_> = (100..).take(count).map(|number| Some(topic(number))).collect();
            publishes.add([others.clone(), others].concat(), refused_publish(120, 10));
        })
    };
    assert_eq!(after_others(TOPICS_MAX - 1).cause, Cause::Refused);
    assert!(after_others(TOPICS_MAX).text.ends_with("Node 2 can't tell whether it has rejected a later publish"));
    assert!(!by_topic(|_, _| {}).text.contains("can't tell"));
}

#[test]
fn a_missed_message_is_not_blamed_on_a_stream_limit_if_the_user_connected_after_the_last_rejection() {
    let refused_until = |time| {
        judge(|_, message, report| {
            (message.position, message.not_before) = (21.into(), at(300));
            let reason = RefusalReason::Limit("max-streams-per-subject".into());
            let refusal = Refusal { is_for_ticket: false, asked: names([7]), reason };
            report.records.push(Record { time: at(time), event: Event::Refused { refusal, count: 2, first: at(60) } });
        })
    };
    assert_eq!([70, 250].map(|time| refused_until(time).1), ["away", "limit"]);
}

#[test]
fn an_update_that_an_open_hub_stream_did_not_send_is_reported_as_unmatched() {
    let published_at = |time| {
        judge(|stream, message, _| {
            stream.reads = std::iter::once(Name::Topic(TopicName::hub())).collect();
            (message.topic, message.position, message.not_before) = (TopicName::hub(), 21.into(), at(time));
        })
    };
    assert_eq!([100, 300].map(|time| published_at(time).1), ["unmatched", "away"]);
}

#[test]
fn a_removed_node_makes_only_the_delivery_of_earlier_messages_uncertain() {
    let causes = [99, 100].map(|time| by_id(message()).verdict(&[], Some((NodeId::new(3), at(time)))).cause);
    assert_eq!(causes, [Cause::NeverConnected, Cause::Removed]);
}

#[test]
fn delivery_is_uncertain_if_the_user_resumed_before_the_message_and_got_a_gap() {
    let verdict = judge(|stream, _, report| {
        let coverage = Coverage { stream: 2, opened: at(300), ..stream.clone() };
        report.open.push(OpenCoverage { coverage, has_topic: true, is_stalled: false });
        let topics = names([7]);
        let up_to = [Position::new(10)].into();
        let event = Event::Gap { stream: 2, loss: Loss::Expired, topics, after: 5.into(), up_to };
        report.records.push(Record { time: at(300), event });
    });
    assert_eq!(verdict, (Outcome::Unknown, "gap"));
}

#[test]
fn a_message_is_reported_as_not_sent_only_if_the_records_reach_back_to_its_time() {
    let since = |horizon| judge(|stream, _, report| (stream.reads, report.horizon) = (names([8]), horizon));
    assert_eq!(since(Horizon::Dropped(at(99))), (Outcome::NotSent, "other-topic"));
    assert_eq!(since(Horizon::Dropped(at(100))), (Outcome::Unknown, "forgotten"));
    assert_eq!(since(Horizon::Started(at(101))), (Outcome::Unknown, "restarted"));
}

#[test]
fn a_user_over_the_history_limit_evicts_only_their_own_records() {
    let mut history = UserHistory::new(2 * USER_BYTES_MAX, at(0));
    history.add(&user(1), refused(1, 7));
    (2..2_000).for_each(|time| history.add(&user(0), refused(time, time)));

    assert_eq!(history.of(&user(1)).0.len(), 1);
    let (records, horizon) = history.of(&user(0));
    assert!(records.iter().map(Record::bytes).sum::<usize>() <= USER_BYTES_MAX);
    assert_eq!(horizon, Horizon::Dropped(at(records[0].time.as_millis() - 1)));
}

#[test]
fn a_full_history_drops_the_oldest_records_whoever_they_belong_to() {
    // Every fourth record belongs to user 0. Each of the other records belongs to a different user.
    let owner = |time: u64| if time.is_multiple_of(4) { 0 } else { time };
    let mut history = UserHistory::new(USER_BYTES_MAX, at(0));
    (1..1_000).for_each(|time| history.add(&user(owner(time)), refused(time, time)));

    let records = (0..1_000).flat_map(|number| history.of(&user(number)).0);
    let mut kept: Vec<_> = records.map(|record| record.time.as_millis()).collect();
    kept.sort_unstable();
    assert!(kept[0] > 4);
    assert_eq!(kept, Vec::from_iter(kept[0]..1_000));
    assert_eq!(history.of(&user(0)).1, Horizon::Dropped(at((kept[0] - 1) / 4 * 4)));
}

#[test]
fn the_history_stays_within_its_memory_limit_and_knows_when_it_has_dropped_records() {
    const BYTES_MAX: usize = 256 * 1024;
    let mut history = UserHistory::new(BYTES_MAX, at(0));
    let fill = || (1..20_000).for_each(|time| history.add(&user(time / 3), refused(time, time)));
    let held = usize::try_from(allocation_counter::measure(fill).bytes_current).expect("positive");
    assert!((BYTES_MAX / 2..=BYTES_MAX).contains(&held), "{held}");
    assert!(matches!(history.of(&user(1)), (records, Horizon::Dropped(_)) if records.is_empty()));
}
