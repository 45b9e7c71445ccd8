use super::history::{USER_BYTES_GUARANTEED, USER_BYTES_MAX};
use super::*;
use crate::domain::{NodeId, Position, Timestamp, TopicName, UserId};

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

fn refused(time: u64, topic: u64) -> Record {
    let refusal = Refusal { is_for_ticket: false, asked: names([topic]), reason: RefusalReason::Expired };
    Record { time: at(time), event: Event::Refused { refusal, count: 1, first: at(time) } }
}

/// The verdict on message 10 of topic 7, from time 100, after a change to a stream that has sent 6 to 20 and was closed.
fn judge(change: impl FnOnce(&mut Coverage, &mut Published, &mut NodeReport)) -> (Outcome, &'static str) {
    let mut coverage = Coverage {
        stream: 1,
        opened: at(50),
        reads: names([7]),
        after: Some(5.into()),
        written: 20.into(),
        writing: 20.into(),
        holes_until: Position::ZERO,
        skips: false,
    };
    let mut message =
        Published { topic: topic(7), position: 10.into(), not_before: at(100), is_kept: true, premise: None };
    let mut report =
        NodeReport { open: Vec::new(), unlisted: 0, records: Vec::new(), horizon: Horizon::Started(at(0)) };
    change(&mut coverage, &mut message, &mut report);
    report.records.push(Record { time: at(200), event: Event::Ended { coverage, reason: EndReason::Closed } });
    let verdict = verdict(&Lookup::Found(message), &[(NodeId::new(1), Some(report))], None);
    (verdict.outcome, verdict.cause)
}

#[test]
fn a_stream_has_sent_what_is_after_its_start_and_up_to_its_last_write() {
    let causes = [5, 6, 20, 21].map(|position| judge(|_, message, _| message.position = Position::new(position)).1);
    assert_eq!(causes, ["subscribed-later", "sent", "sent", "away"]);
}

#[test]
fn a_stream_that_may_have_left_the_message_out_proves_nothing() {
    let verdicts = [
        judge(|stream, _, _| stream.written = 9.into()),
        judge(|stream, _, _| stream.reads = names((0..256).rev())),
        judge(|stream, _, _| (stream.holes_until, stream.skips) = (10.into(), true)),
        judge(|stream, message, _| (stream.holes_until, message.is_kept) = (10.into(), false)),
    ];
    assert_eq!(verdicts, [(Outcome::Unknown, "uncertain"); 4]);
}

#[test]
fn a_gap_counts_only_for_its_stream_its_topic_and_its_positions() {
    let with_gap = |(stream, topic, up_to)| {
        let (topics, up_to) = (names([topic]), [Position::new(up_to)].into());
        let event = Event::Gap { stream, loss: Loss::Expired, topics, after: 5.into(), up_to };
        judge(|_, _, report| report.records.push(Record { time: at(150), event })).1
    };
    assert_eq!([(1, 7, 10), (2, 7, 10), (1, 8, 10), (1, 7, 9)].map(with_gap), ["gap", "sent", "sent", "sent"]);
}

#[test]
fn a_refusal_is_the_cause_only_if_it_kept_the_user_from_the_message() {
    let before_a_late_stream = |time| {
        judge(|stream, _, report| {
            (stream.opened, stream.after) = (at(150), Some(15.into()));
            report.records.push(refused(time, 7));
        })
    };
    assert_eq!([90, 140].map(|time| before_a_late_stream(time).1), ["token-expired", "subscribed-later"]);

    let (_, cause) = judge(|stream, _, report| {
        stream.reads = names([8]);
        let refusal = Refusal { is_for_ticket: true, asked: Names::default(), reason: RefusalReason::Expired };
        report.records.push(Record { time: at(40), event: Event::Refused { refusal, count: 1, first: at(40) } });
    });
    assert_eq!(cause, "other-topic", "the user got a stream after the ticket was refused");
}

#[test]
fn a_narrowed_stream_is_the_cause_only_if_it_was_open_when_the_message_came() {
    let before_a_late_stream = |end| {
        judge(|stream, _, report| {
            let opened = Event::Opened { stream: 2, asked: names([7, 8]), narrowed: Some(names([8])), after: None };
            let coverage = Coverage { stream: 2, reads: names([8]), ..stream.clone() };
            report.records.push(Record { time: at(50), event: opened });
            report.records.push(Record { time: at(end), event: Event::Ended { coverage, reason: EndReason::Closed } });
            (stream.opened, stream.after) = (at(150), Some(15.into()));
        })
    };
    assert_eq!([90, 110].map(|end| before_a_late_stream(end).1), ["subscribed-later", "narrowed"]);
}

#[test]
fn a_limit_is_not_the_cause_if_another_stream_of_the_user_has_outlasted_its_refusals() {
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
fn a_stream_of_the_hub_that_outlasts_an_update_without_sending_it_was_not_away() {
    let published_at = |time| {
        judge(|stream, message, _| {
            stream.reads = std::iter::once(Name::Topic(TopicName::hub())).collect();
            (message.topic, message.position, message.not_before) = (TopicName::hub(), 21.into(), at(time));
        })
    };
    assert_eq!([100, 300].map(|time| published_at(time).1), ["unmatched", "away"]);
}

#[test]
fn a_removed_node_leaves_only_earlier_messages_in_doubt() {
    let message = Published { topic: topic(7), position: 10.into(), not_before: at(100), is_kept: true, premise: None };
    let message = Lookup::Found(message);
    let causes = [99, 100].map(|time| verdict(&message, &[], Some((NodeId::new(3), at(time)))).cause);
    assert_eq!(causes, ["never-connected", "removed"]);
}

#[test]
fn a_write_is_in_doubt_if_the_user_came_back_for_the_message_and_got_a_gap() {
    let verdict = judge(|stream, _, report| {
        let coverage = Coverage { stream: 2, opened: at(300), ..stream.clone() };
        report.open.push(OpenCoverage { coverage, has_topic: true, is_stalled: false });
        let (topics, up_to) = (names([7]), [Position::new(10)].into());
        let event = Event::Gap { stream: 2, loss: Loss::Expired, topics, after: 5.into(), up_to };
        report.records.push(Record { time: at(300), event });
    });
    assert_eq!(verdict, (Outcome::Unknown, "gap"));
}

#[test]
fn not_sent_needs_records_that_reach_back_to_the_message() {
    let since = |horizon| judge(|stream, _, report| (stream.reads, report.horizon) = (names([8]), horizon));
    assert_eq!(since(Horizon::Dropped(at(99))), (Outcome::NotSent, "other-topic"));
    assert_eq!(since(Horizon::Dropped(at(100))), (Outcome::Unknown, "forgotten"));
    assert_eq!(since(Horizon::Started(at(101))), (Outcome::Unknown, "restarted"));
}

#[test]
fn a_busy_user_loses_their_own_records_and_not_those_of_others() {
    for others in [10, 1_000] {
        let mut history = UserHistory::new(4 * USER_BYTES_MAX, at(0));
        (1..=others).for_each(|number| history.add(&user(number), refused(1, 7)));
        let known =
            |history: &UserHistory| (1..=others).filter(|number| !history.of(&user(*number)).0.is_empty()).count();
        let before = known(&history);
        (2..2_000).for_each(|time| history.add(&user(0), refused(time, time)));

        let displaced_max = if others == 10 { 0 } else { USER_BYTES_GUARANTEED / refused(1, 7).bytes() };
        assert!(before - known(&history) <= displaced_max);
        let (records, horizon) = history.of(&user(0));
        assert!(records.iter().map(Record::bytes).sum::<usize>() <= USER_BYTES_MAX);
        assert_eq!(horizon, Horizon::Dropped(at(records[0].time.as_millis() - 1)));
    }
}

#[test]
fn any_number_of_users_stays_within_the_memory_and_the_forgotten_are_not_taken_for_strangers() {
    const BYTES_MAX: usize = 256 * 1024;
    let mut history = UserHistory::new(BYTES_MAX, at(0));
    let fill = || (1..20_000).for_each(|time| history.add(&user(time / 3), refused(time, time)));
    let held = usize::try_from(allocation_counter::measure(fill).bytes_current).expect("positive");
    assert!((BYTES_MAX / 2..=BYTES_MAX).contains(&held), "{held}");
    assert!(matches!(history.of(&user(1)), (records, Horizon::Dropped(_)) if records.is_empty()));
}
