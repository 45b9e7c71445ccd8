//! What a search costs beside many topics, and what one tenant's deletions and keys do to another.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use proptest::prelude::*;

use super::replica::{Replica, restore, restore_over};
use super::{entry_at, locate_all, name, scan_history, scan_history_up_to};
use crate::domain::{
    DefaultSettings, Headers, IdempotencyKey, JsonText, LogIndex, NewMessage, Pattern, Position, RetentionChange,
    Selection, SettingsChange, Timestamp, TopicName,
};
use crate::state::log::Command;
use crate::state::topics::dropped_tombstones::DroppedTombstones;
use crate::state::topics::keys::{IdempotencyKeys, IdempotencyRecord};
use crate::state::{
    DedupWindow, FormatVersion, HistoryScan, HistoryScanResult, Machine, PageLimit, Search, TOMBSTONES_MAX, View,
    WantedMessages,
};

fn pattern(text: &str) -> Pattern {
    Pattern::parse(text).expect(text)
}

fn message(key: Option<&str>) -> NewMessage {
    let key = key.map(|key| IdempotencyKey::parse(key).expect("a key"));
    NewMessage::new(JsonText::parse("1").expect("JSON"), Headers::default(), None, key)
}

fn publish(topic: &str, key: Option<&str>) -> Command {
    Command::Publish { topic: name(topic), messages: vec![message(key)], create: Some(DefaultSettings::default()) }
}

fn apply(machine: &mut Machine, millis: u64, commands: impl IntoIterator<Item = Command>) {
    let outcomes = machine.apply(LogIndex::new(1), entry_at(millis, commands.into_iter().collect()), &mut Vec::new());
    assert!(outcomes.iter().all(Result::is_ok));
}

fn restarted(machine: Machine) -> Machine {
    let mut replica = Replica::default();
    replica.machine = machine;
    replica.checkpoint();
    restore(replica.rows).expect("the rows of a checkpoint")
}

/// The names that a search finds, and the work of each step.
fn search(machine: &Machine, mut search: Search) -> (Vec<TopicName>, Vec<usize>) {
    let (mut found, mut steps) = (Vec::new(), Vec::new());
    while !search.is_done() {
        steps.push(search.step(machine, |name| {
            found.push(name.clone());
            ControlFlow::Continue(())
        }));
    }
    (found, steps)
}

fn matching(text: &str) -> Selection {
    Selection { patterns: [pattern(text)].into(), ..Selection::default() }
}

#[test]
fn a_topic_pattern_search_visits_few_non_matching_names_and_bounds_its_work_per_step() {
    let mut machine = Machine::new();
    apply(&mut machine, 0, (0..10_000).map(|number| publish(&format!("public:{number}:news"), None)));
    apply(&mut machine, 0, ["public:5:ada", "public:top", "public"].map(|topic| publish(topic, None)));
    for text in ["public:*:ada", "*:*:ada", "public:5:**", "public:*", "*", "*:top", "public", "other:**", "*:*:*:*"] {
        let (found, steps) = search(&machine, Search::new([pattern(text)]));
        assert!(steps.iter().sum::<usize>() < found.len() + 5, "{text}: {steps:?}");
    }
    let (found, steps) = search(&machine, Search::new(["**", "public:*:*", "*:*:news"].map(pattern)));
    assert_eq!(found.len(), 10_003);
    assert!(steps.iter().all(|work| *work < 2 * Search::NAMES_PER_STEP), "{steps:?}");
}

#[test]
fn a_topic_search_ends_at_the_name_at_which_its_visitor_stops() {
    let mut machine = Machine::new();
    apply(&mut machine, 0, ["a", "b", "c"].map(|topic| publish(topic, None)));

    let mut search = Search::new([pattern("*")]);
    let mut visited = Vec::new();
    search.step(&machine, |topic| {
        visited.push(topic.clone());
        if *topic == name("b") { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    assert_eq!(visited, ["a", "b"].map(name));
    assert!(search.is_done());
}

/// Resumes after `cursor`. Returns what the scan finds, and the work of each step but the last.
fn resume_in_steps(machine: &Machine, selection: Selection, cursor: Position) -> (HistoryScanResult, Vec<usize>) {
    let mut scan = HistoryScan::new(Arc::new(selection), WantedMessages::After(cursor), machine.position());
    let mut steps = Vec::new();
    loop {
        match scan.step(machine) {
            ControlFlow::Break(found) => return (found, steps),
            ControlFlow::Continue(work) => steps.push(work),
        }
    }
}

#[test]
fn a_resume_finds_many_changed_topics_in_bounded_steps() {
    let mut machine = Machine::new();
    publish_to_users(&mut machine, 0..20_000);
    let cursor = machine.position();
    publish_to_users(&mut machine, (0..20_000).step_by(25));

    let (found, steps) = resume_in_steps(&machine, matching("user:*"), cursor);
    assert_eq!(locate_all(&machine, found.unread, machine.position()).len(), 800);
    assert!(steps.iter().all(|work| *work < Search::NAMES_PER_STEP + 100), "{steps:?}");
}

#[test]
fn a_resume_by_many_patterns_examines_dropped_tombstones_in_several_steps() {
    let mut machine = Machine::new();
    apply(&mut machine, 0, [publish("other", None)]);
    let deleted: Vec<_> = (0..1_500).map(|number| (name(&format!("{number}:z")), machine.position())).collect();
    machine.tombstones.dropped.add(&deleted);

    // Each pattern is compared with all summaries, and only the last one matches any.
    let patterns = ["*:a", "*:b", "*:c", "*:d", "*:z"].map(pattern).into();
    let (found, steps) = resume_in_steps(&machine, Selection { patterns, ..Selection::default() }, Position::ZERO);
    assert!(found.has_unnamed_gap);
    assert_eq!(steps, [2 * deleted.len(); 2]);
}

#[test]
fn a_history_scan_finds_each_message_or_reports_a_gap_when_topics_are_deleted_mid_scan() {
    let (mut machine, topics) = (Machine::new(), || (0..5_000).map(|number| format!("t:{number}")));
    apply(&mut machine, 0, topics().map(|topic| publish(&topic, None)));
    let up_to = machine.position();
    let mut scan = HistoryScan::new(Arc::new(matching("t:*")), WantedMessages::After(Position::ZERO), up_to);
    let mut exists = true;
    let HistoryScanResult { gaps, unread, .. } = loop {
        if let ControlFlow::Break(found) = scan.step(&machine) {
            break found;
        }
        let toggle =
            |topic: String| if exists { Command::DeleteTopic { name: name(&topic) } } else { publish(&topic, None) };
        apply(&mut machine, 0, topics().map(toggle));
        exists = !exists;
    };
    let located = locate_all(&machine, unread, up_to).len();
    let gaps = gaps.into_vec();
    assert!(located > 0 && !gaps.is_empty());
    assert_eq!(located + gaps.len(), 5_000, "each message is looked for, or reported as missed");
}

#[test]
fn a_resume_by_pattern_visits_only_changed_topics_and_survives_changes_between_its_steps() {
    const TOPICS: usize = 20_000;
    let (mut machine, mut rng) = (Machine::new(), fastrand::Rng::with_seed(1));
    apply(&mut machine, 0, (0..TOPICS).map(|number| publish(&format!("t:{number}"), None)));
    // Not the same as a deletion's position, which is reported to a cursor there.
    let move_on = |machine: &mut Machine| apply(machine, 0, [publish("other", None)]);
    for round in 0..8 {
        move_on(&mut machine);
        let cursor = machine.position();
        let mut active: Vec<_> =
            rng.choose_multiple(0..TOPICS, 500).iter().map(|at| name(&format!("t:{at}"))).collect();
        active.retain(|topic| machine.has_topic(topic));
        let mut stir = |machine: &mut Machine| {
            let change = |name: TopicName| match (machine.has_topic(&name), rng.u8(..3)) {
                (true, 0) => Command::DeleteTopic { name },
                (false, 0) => Command::CreateTopic { name, settings: Default::default(), default: Default::default() },
                _ => publish(name.as_str(), None),
            };
            let commands: Vec<_> = active.iter().cloned().map(change).collect();
            apply(machine, 0, commands);
        };
        stir(&mut machine);
        move_on(&mut machine);
        if round == 4 {
            machine = restarted(machine);
        }
        let mut scan =
            HistoryScan::new(Arc::new(matching("t:*")), WantedMessages::After(cursor), Position::new(u64::MAX));
        let mut work = 0;
        let HistoryScanResult { gaps, unread, .. } = loop {
            match scan.step(&machine) {
                ControlFlow::Break(found) => break found,
                ControlFlow::Continue(step) => work += step,
            }
            // Not sooner: more messages would keep it going by names.
            if round % 2 == 1 && work > 5_000 {
                stir(&mut machine);
            }
        };
        let gaps: Vec<_> = gaps.into_vec().into_iter().map(|(topic, _)| topic).collect();
        let mut found: Vec<_> =
            unread.next.into_iter().map(|next| next.0.1).filter(|topic| !gaps.contains(topic)).collect();
        found.extend(gaps);
        found.sort();
        // One that is deleted meanwhile is found again.
        found.dedup_by(|one, other| round % 2 == 1 && one == other);
        active.sort();
        assert_eq!(found, active, "round {round}");
        assert!(work < TOPICS / 2, "round {round}: {work}");
    }
}

#[test]
fn a_history_scan_from_a_timestamp_skips_idle_topics_even_after_a_restart() {
    let mut machine = Machine::new();
    for number in 0..10_000 {
        apply(&mut machine, number, [publish(&format!("t:{number}"), None)]);
    }
    let check = |machine: &Machine| {
        for messages in [0, 1, 30] {
            let since = WantedMessages::Since(Timestamp::from_millis(10_000 - messages));
            let mut scan = HistoryScan::new(Arc::new(matching("t:*")), since, machine.position());
            let mut work = 0;
            let found = loop {
                match scan.step(machine) {
                    ControlFlow::Break(found) => break found,
                    ControlFlow::Continue(step) => work += step,
                }
            };
            assert_eq!(locate_all(machine, found.unread, machine.position()).len() as u64, messages);
            assert!(found.gaps.into_vec().is_empty() && !found.has_unnamed_gap);
            assert!(work < Search::NAMES_PER_STEP, "{work} names for {messages} messages");
        }
    };
    check(&machine);
    check(&restarted(machine));
}

#[test]
fn a_continued_history_scan_reports_gaps_for_messages_evicted_or_deleted_since_the_first_scan() {
    let keep = |topic: &str, messages| {
        let retention = RetentionChange { max_messages: Some(messages), max_bytes: None, max_age_seconds: None };
        Command::ChangeTopic { name: name(topic), change: SettingsChange { retention, ..SettingsChange::default() } }
    };
    let delete = |topic| Command::DeleteTopic { name: name(topic) };
    let lost = |wanted, takes_snapshot| {
        let mut machine = Machine::new();
        let topics = ["first", "trimmed", "gone", "emptied", "shortened", "deleted", "recreated", "twice"];
        apply(&mut machine, 0, topics.iter().flat_map(|topic| [publish(topic, None), publish(topic, None)]));
        apply(&mut machine, 0, [keep("trimmed", 1), delete("gone"), delete("twice"), publish("twice", None)]);
        let (up_to, mut first) = (machine.position(), scan_history(&machine, &matching("*"), wanted));
        first.unread.keep_earliest_topics(1);
        let rest = WantedMessages::Rest(first.unread.left_out().expect("the others").after, first.scan_context);
        let evictions = [keep("emptied", 0), keep("shortened", 1), keep("twice", 0)];
        apply(&mut machine, 0, evictions.into_iter().chain([delete("deleted"), delete("recreated")]));
        apply(&mut machine, 0, [publish("recreated", None)]);
        if takes_snapshot {
            machine.skip(LogIndex::new(2));
            machine = restarted(machine);
        }
        let gaps = scan_history_up_to(&machine, &matching("*"), rest, up_to).gaps.into_vec();
        gaps.iter().map(|(topic, _)| topic.as_str()).collect::<Vec<_>>().join(" ")
    };
    for wanted in [WantedMessages::After(Position::ZERO), WantedMessages::Retained, WantedMessages::Tail(2)] {
        assert_eq!(lost(wanted, false), "deleted emptied shortened twice recreated", "{wanted:?}");
    }
    assert_eq!(lost(WantedMessages::Tail(1), false), "deleted emptied twice recreated");
    assert_eq!(lost(WantedMessages::Retained, true), "deleted trimmed emptied shortened twice recreated");
}

#[test]
fn a_continued_history_scan_reports_a_gap_for_tombstones_dropped_since_the_first_scan() {
    let mut machine = Machine::new();
    apply(&mut machine, 0, [Command::Upgrade(FormatVersion::V9), publish("a:1", None), publish("a:2", None)]);
    let mut first = scan_history(&machine, &matching("a:*"), WantedMessages::Retained);
    first.unread.keep_earliest_topics(1);
    apply(&mut machine, 0, [Command::DeleteTopic { name: name("a:2") }]);
    forget_deletions(&mut machine, 0);
    let has_gap = |scan_context| {
        scan_history(&machine, &matching("a:*"), WantedMessages::Rest(Position::new(1), scan_context)).has_unnamed_gap
    };
    let later = scan_history(&machine, &matching("a:*"), WantedMessages::Retained);
    assert_eq!([first.scan_context, later.scan_context].map(has_gap), [true, false]);
}

/// Deletes so many other topics that all tombstones are dropped.
fn forget_deletions(machine: &mut Machine, millis: u64) {
    let come_and_go = |topic: String| [publish(&topic, None), Command::DeleteTopic { name: name(&topic) }];
    apply(machine, millis, (0..TOMBSTONES_MAX + 1_000).flat_map(|number| come_and_go(format!("other:{number}"))));
}

#[test]
fn a_stream_that_starts_at_a_time_gets_a_gap_only_for_deleted_messages_from_after_that_time() {
    let mut machine = Machine::new();
    apply(&mut machine, 10, [Command::Upgrade(FormatVersion::V9), publish("a:old", None)]);
    apply(&mut machine, 15, [publish("witness", None)]);
    apply(&mut machine, 20, [publish("a:new", None), publish("a:again", None)]);
    apply(&mut machine, 30, ["a:old", "a:new", "a:again"].map(|topic| Command::DeleteTopic { name: name(topic) }));
    apply(&mut machine, 40, [publish("a:again", None)]);
    let missed = |machine: &Machine, selection: &Selection, millis| {
        let found = scan_history(machine, selection, WantedMessages::Since(Timestamp::from_millis(millis)));
        let gaps = found.gaps.into_vec().into_iter().filter(|(_, gap)| gap.missed.is_some());
        let names = gaps.map(|(topic, _)| topic.to_string()).chain(found.has_unnamed_gap.then(|| "?".to_owned()));
        names.collect::<Vec<_>>().join(" ")
    };
    let (all, named) = (matching("a:*"), Selection::topic(name("a:new")));
    assert_eq!(
        [10, 11, 20, 21].map(|at| missed(&machine, &all, at)),
        ["a:new a:old a:again", "a:new a:again", "a:new a:again", ""]
    );
    assert_eq!([20, 21].map(|at| missed(&machine, &named, at)), ["a:new", ""]);

    // After a restart, only the messages that are left tell the time. When in doubt, there is a gap.
    let mut machine = restarted(machine);
    assert_eq!(
        [15, 16, 40, 41].map(|at| missed(&machine, &all, at)),
        ["a:new a:old a:again", "a:new a:again", "a:new a:again", ""]
    );

    apply(&mut machine, 50, [publish("a:last", None), Command::DeleteTopic { name: name("a:last") }]);
    forget_deletions(&mut machine, 60);
    assert_eq!([50, 51].map(|at| missed(&machine, &all, at)), ["?", ""]);
}

#[test]
fn the_deletions_of_one_tenant_cause_no_gap_for_another_even_after_a_restart() {
    for shape in ["T:N", "app:T:N:x", "N:T"] {
        let of = |tenant: &str, rest: &str| shape.replace('T', tenant).replace('N', rest);
        let create_and_delete = |topic: String| [publish(&topic, None), Command::DeleteTopic { name: name(&topic) }];
        let mut machine = Machine::new();
        apply(&mut machine, 0, [Command::Upgrade(FormatVersion::NEWEST)]);
        apply(&mut machine, 0, create_and_delete(of("a", "old")));
        let cursor = machine.position();
        for thousand in 0..TOMBSTONES_MAX / 1_000 + 4 {
            apply(
                &mut machine,
                0,
                (0..1_000).flat_map(|number| create_and_delete(of("b", &format!("{thousand}-{number}")))),
            );
        }
        let mut machine = restarted(machine);
        apply(&mut machine, 0, [publish(&of("a", "new"), None)]);
        for rest in ["old", "new", "never"] {
            assert_eq!(machine.gap(&name(&of("a", rest)), cursor), None, "{shape}: {rest}");
        }
        let gaps = |tenant, cursor| scan_history(&machine, &matching(&of(tenant, "*")), WantedMessages::After(cursor));
        assert!(gaps("a", cursor).gaps.into_vec().is_empty() && !gaps("a", cursor).has_unnamed_gap, "{shape}");
        assert!(gaps("a", Position::ZERO).has_unnamed_gap && gaps("b", cursor).has_unnamed_gap, "{shape}: true losses");
    }
}

#[test]
fn summaries_of_dropped_tombstones_are_bounded_in_number_and_never_hide_a_loss() {
    let (mut dropped, mut all, mut rng) = (DroppedTombstones::default(), Vec::new(), fastrand::Rng::with_seed(1));
    let long = "x".repeat(249);
    for _ in 0..8 {
        let mut new = Vec::new();
        while new.len() < 1_000 {
            let levels = (0..rng.usize(1..11)).map(|_| match rng.u8(..12) {
                0..6 => rng.u16(..5_000).to_string(),
                other => ["a", "b", "", "*", "**", &long][usize::from(other - 6)].to_owned(),
            });
            let last = Position::new((all.len() + new.len() + 1) as u64);
            new.extend(TopicName::parse(&levels.collect::<Vec<_>>().join(":")).map(|name| (name, last)));
        }
        dropped.add(&new);
        all.extend(new);
        assert!(dropped.summaries.len() <= 4_000, "{}", dropped.summaries.len());
    }
    for (name, last) in all.iter().step_by(7) {
        assert!(dropped.last_position_for_name(name) >= *last, "{name}");
        let levels =
            name.levels().map(|level| if level.contains('*') || rng.bool() && !level.is_empty() { "*" } else { level });
        let around = pattern(&levels.collect::<Vec<_>>().join(":"));
        assert!(dropped.last_position_for_pattern(&around, &mut 0) >= *last, "{around} for {name}");
    }
}

#[test]
fn summaries_of_dropped_tombstones_are_bounded_in_number_if_each_tenant_has_names_of_many_depths() {
    let names = (0..1_000).flat_map(|tenant| (0..8).map(move |depth| name(&format!("{tenant}{}", ":x".repeat(depth)))));
    let deleted: Vec<_> = names.zip((1..).map(Position::new)).collect();
    let mut dropped = DroppedTombstones::default();
    dropped.add(&deleted);

    assert!(dropped.summaries.len() <= 4_000, "{}", dropped.summaries.len());
    assert!(deleted.iter().all(|(name, last)| dropped.last_position_for_name(name) >= *last));
}

#[test]
fn a_page_ends_at_its_limit_of_messages_or_bytes_but_is_never_empty() {
    let mut machine = Machine::new();
    apply(&mut machine, 0, ["a", "b", "a", "b"].map(|topic| publish(topic, None)));
    let unread = scan_history(&machine, &matching("*"), WantedMessages::After(Position::ZERO)).unread;
    let refs = locate_all(&machine, unread, machine.position());
    let read = |messages, bytes| {
        let page = machine.read_refs(&refs, PageLimit { messages, bytes }, View::Retained);
        (page.sources.iter().map(|source| source.position().get()).collect::<Vec<_>>(), page.more)
    };

    assert_eq!(read(4, u64::MAX), (vec![1, 2, 3, 4], false));
    assert_eq!(read(2, u64::MAX), (vec![1, 2], true));
    assert_eq!(read(4, 0), (vec![1], true));
}

#[test]
fn the_time_of_publishing_is_known_for_retained_messages_and_for_the_newest_evicted_one() {
    let mut machine = Machine::new();
    for millis in [10, 20, 30] {
        apply(&mut machine, millis, [publish("t", None)]);
    }
    let retention = RetentionChange { max_messages: Some(1), max_bytes: None, max_age_seconds: None };
    let change = SettingsChange { retention, ..SettingsChange::default() };
    apply(&mut machine, 40, [Command::ChangeTopic { name: name("t"), change }]);

    let millis = |position| machine.published_at(&name("t"), Position::new(position)).map(|time| time.as_millis());
    assert_eq!([1, 2, 3, 4].map(millis), [None, Some(20), Some(30), None]);
}

#[test]
fn over_the_global_idempotency_key_limit_the_topic_with_the_most_keys_evicts_its_oldest() {
    let mut machine = Machine::new();
    apply(&mut machine, 1_000, (0..20).map(|number| publish("quiet", Some(&number.to_string()))));
    for second in 2..102 {
        apply(&mut machine, second * 1_000, [publish("busy", Some(&second.to_string()))]);
    }
    assert!(!machine.has_excess_keys(120) && machine.has_excess_keys(50));
    let command = Command::EvictIdempotencyKeys { total_max: 50 };
    apply(&mut machine, 0, [command]);
    let machine = restarted(machine);
    assert!(!machine.has_excess_keys(50) && machine.has_excess_keys(49));
    let has = |topic, key| machine.has_idempotency_keys(&name(topic), &[message(Some(key))]);
    assert_eq!([has("quiet", "0"), has("busy", "71"), has("busy", "72")], [true, false, true]);
    let window = |topic| {
        machine.effective_dedup_window(&name(topic), &[message(Some("lost"))], DedupWindow::default(), machine.time())
    };
    assert_eq!([window("quiet"), window("busy")], [600, 30].map(Duration::from_secs));
}

#[test]
fn an_idempotency_key_takes_at_most_150_bytes_or_210_if_it_is_the_only_one() {
    for (count, length) in [(1, 48), (5, 36), (17, 48), (32, 48), (35, 48), (5_000, 48), (5_000, 255)] {
        let mut keys = IdempotencyKeys::starting_at(u64::from(u32::MAX) - 7);
        let key = |number: u64| {
            let key = IdempotencyKey::parse(&format!("{number:0length$}")).expect("a key");
            key.derived(None).unwrap_or(key)
        };
        let (_, fingerprint) = message(Some("k")).key.expect("a key");
        let memory = allocation_counter::measure(|| {
            for number in 0..2 * count {
                let (position, seq, created_at) = (Position::new(number), Default::default(), Timestamp::default());
                keys.insert(IdempotencyRecord { key: key(number), fingerprint, position, seq, created_at });
            }
            keys.prune_excess(DedupWindow { max_keys: count, ..DedupWindow::default() });
        });
        let each = memory.bytes_current.unsigned_abs() / count;
        assert!(each <= if count == 1 { 210 } else { 150 }, "{each} bytes for each of {count} keys");
        assert!((0..2 * count).all(|number| keys.find(&key(number)).is_some() == (number >= count)));
    }
}

proptest! {
    #[test]
    fn a_topic_search_returns_exactly_the_names_that_match_its_patterns_prefix_and_cursor(
        names in prop::collection::btree_set("(a|ab|b)(:(a|ab|b|)){0,3}|(a:){8}[ab](:b)?", 0..30),
        patterns in prop::collection::vec("(a|ab|\\*)(:(a|b||\\*)){0,3}(:\\*\\*)?|(\\*:){8}b", 0..4),
        (prefix, after) in ("[ab:]{0,2}", prop::option::of("[ab](:[ab]){0,2}")),
    ) {
        let mut machine = Machine::new();
        apply(&mut machine, 0, names.iter().map(|topic| publish(topic, None)));
        let patterns: Vec<_> = patterns.iter().map(|text| pattern(text)).collect();
        let expected = names.iter().filter(|one| one.starts_with(&prefix) && Some(*one) > after.as_ref()).map(|one| name(one));
        let expected: Vec<_> = expected.filter(|name| patterns.iter().any(|pattern| pattern.matches(name))).collect();
        prop_assert_eq!(search(&machine, Search::new(patterns).within(prefix, after.as_deref().map(name))).0, expected);
    }
}

const USERS: i64 = 5_000;

fn publish_to_users(machine: &mut Machine, users: impl Iterator<Item = i64>) {
    apply(machine, 0, users.map(|user| publish(&format!("user:{user:08}"), None)));
}

#[test]
fn an_idle_topic_takes_at_most_250_bytes_even_before_a_restart() {
    let mut machine = Machine::new();
    let allocated = allocation_counter::measure(|| {
        publish_to_users(&mut machine, 0..USERS);
        let checkpoint = machine.begin_checkpoint().expect("the first");
        machine.end_checkpoint(&checkpoint);
    });
    assert!(allocated.bytes_current / USERS <= 250, "{allocated:?}");
}

#[test]
fn restoring_a_later_state_reuses_the_memory_of_the_earlier_one() {
    let mut leader = Replica::default();
    publish_to_users(&mut leader.machine, 0..USERS);
    leader.checkpoint();
    let mut follower = restore(leader.rows.clone()).expect("the rows of a checkpoint");
    let deleted = (0..3).chain(60..130).chain([USERS - 1]);
    apply(&mut leader.machine, 0, deleted.map(|user| Command::DeleteTopic { name: name(&format!("user:{user:08}")) }));
    publish_to_users(&mut leader.machine, (1..USERS + 100).step_by(7));
    leader.checkpoint();
    let allocated = allocation_counter::measure(|| restore_over(&mut follower, &leader.rows));
    assert!(allocated.bytes_max / USERS.unsigned_abs() <= 60, "{allocated:?}");
    assert_eq!(follower.topic_infos("", None, usize::MAX), leader.machine.topic_infos("", None, usize::MAX));
    let found = |machine| search(machine, Search::new(["*:00000064", "*:00000065", "*:00005006"].map(pattern))).0;
    assert_eq!(found(&follower), ["user:00000064", "user:00005006"].map(name));
}

#[test]
fn from_format_10_on_most_expiry_is_done_by_ticks_instead_of_publishes() {
    const LATER: u64 = 1 << 40;
    let mut machine = Machine::new();
    publish_to_users(&mut machine, 0..20_000);
    let expired_by = |machine: &mut Machine, command| {
        let before = machine.evicted();
        apply(machine, LATER, [command]);
        machine.evicted() - before
    };
    assert_eq!(expired_by(&mut machine, publish("busy", None)), 5_000, "an older log is replayed as it was written");
    apply(&mut machine, LATER, [Command::Upgrade(FormatVersion::V10)]);
    assert_eq!([publish("busy", None), Command::Tick].map(|command| expired_by(&mut machine, command)), [2, 500]);
}

#[test]
fn one_tick_expires_500_topics_or_all_if_at_most_1000_are_due() {
    let expired_by_a_tick = |topics| {
        let mut machine = Machine::new();
        publish_to_users(&mut machine, 0..topics);
        apply(&mut machine, 0, [Command::Upgrade(FormatVersion::V10)]);
        apply(&mut machine, 1 << 40, [Command::Tick]);
        machine.evicted()
    };
    assert_eq!([1_001, 1_000].map(expired_by_a_tick), [500, 1_000]);
}
