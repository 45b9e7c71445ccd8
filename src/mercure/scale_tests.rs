//! Tests that the cost of matching and searching stays low when there are many other clients.

use proptest::prelude::*;

use super::selector_index::SelectorIndex;
use super::tests::{CASES, parse, private, selectors, update};
use super::*;
use crate::domain::Position;

/// Pairs of a selector and a topic that it matches. `#` is replaced with a user's number.
const PER_USER: [(Syntax, &str, &str); 7] = [
    (Syntax::Template, "/users/#/{x}", "/users/#/1"),
    (Syntax::Template, "/rooms/{room}/users/#", "/rooms/x/users/#"),
    (Syntax::Template, "/rooms/{room}/user#{?x}", "/rooms/x/user#?x=y"),
    (Syntax::Template, "https://{region}.example.com/#{/rest*}", "https://eu.example.com/#/a/b"),
    (Syntax::UrlPattern, "https://t#.example.com/orders/:id", "https://t#.example.com/orders/x"),
    (Syntax::UrlPattern, "/rooms/:room/users/#/:rest*", "/rooms/x/users/#"),
    (Syntax::UrlPattern, "/orders/:id\\?user=#", "/orders/x?user=#"),
];

fn for_user(user: u64, text: &str) -> String {
    text.replace('#', &user.to_string())
}

/// Returns the positions of the updates that the filter includes, and the number of lookups and candidates that it took
/// to find them.
fn search(index: &UpdateIndex, filter: &StreamFilter, upto: u64) -> (Vec<u64>, usize) {
    let mut after = Position::ZERO;
    let mut found = Vec::new();
    let mut work = 0;
    while after.get() < upto {
        let Candidates { updates, searched, lookups } = index.candidates(filter, after, Position::new(upto));
        found.extend(updates.iter().filter(|(_, update)| filter.includes(update)).map(|(position, _)| position.get()));
        after = searched;
        work += lookups + updates.len();
    }
    (found, work)
}

#[test]
fn matching_an_update_checks_few_selectors_of_other_users() {
    for (syntax, selector, topic) in PER_USER {
        let mut index = SelectorIndex::default();
        for user in 0..100 {
            index.insert(&parse(syntax, &for_user(user, selector)).expect("a selector"), 0);
        }
        let topic = for_user(77, topic);
        assert_eq!(index.matching(&[Topic::new(&topic)]).found.len(), 1, "{selector}");
        assert!(index.candidates(&Topic::new(&topic)).count() < 10, "{selector}");
    }
}

#[test]
fn a_history_search_checks_few_updates_of_other_users() {
    let all = || vec![parse(Syntax::Exact, "*").expect("a selector")];
    for (syntax, selector, topic) in PER_USER {
        let mut index = UpdateIndex::default();
        (1..=1_000).for_each(|user| index.insert(Position::new(user), private(&[&for_user(user, topic)])));
        let own = || vec![parse(syntax, &for_user(777, selector)).expect("a selector")];
        for filter in [StreamFilter::new(own(), all()), StreamFilter::new(all(), own())] {
            let (found, work) = search(&index, &filter, 1_000);
            assert_eq!(found, [777], "{selector}");
            assert!(work < 50, "{selector}: {work}");
        }
    }
}

#[test]
fn a_selector_takes_no_more_memory_than_its_estimate() {
    let long = format!("/#/{}/:x/{}", "a/".repeat(60), "b".repeat(100));
    let others = [(Syntax::Exact, "/#"), (Syntax::Template, "/{x}/#/{y}/a/b/c/d/e/f/g"), (Syntax::UrlPattern, &long)];
    let complex = (Syntax::UrlPattern, "http{s}?://:a.t#.example/:b/#/(\\d+)/:c?\\?#=:d");
    for (syntax, text) in PER_USER.map(|(syntax, text, _)| (syntax, text)).into_iter().chain(others).chain([complex]) {
        let mut index = FilterIndex::default();
        let mut subscribe = |users: std::ops::Range<u64>| {
            let selectors = users.map(|user| parse(syntax, &for_user(user, text)).expect("a selector")).collect();
            index.acquire(StreamFilter::new(selectors, Vec::new()), || ());
        };
        subscribe(0..1);
        let each = allocation_counter::measure(|| subscribe(10..30)).bytes_current / 20;
        assert!(each.unsigned_abs() <= syntax.memory_bytes(text) as u64, "{text}: {each} bytes");
    }
}

proptest! {
    #[test]
    fn a_search_finds_exactly_the_updates_that_a_filter_includes(
        (subscribed, readable) in (selectors(), selectors()),
        updates in prop::collection::vec((
            prop::sample::select(CASES.iter().flat_map(|case| case.2).copied().collect::<Vec<_>>()),
            prop::sample::select(&["private", "data"]),
            prop::sample::select(&[1, 100]),
        ), 0..30),
    ) {
        let filter = StreamFilter::new(subscribed, readable);
        let mut index = UpdateIndex::default();
        let mut expected = Vec::new();
        for (position, (topic, field, words)) in (1..).zip(updates) {
            let other: String = (0..words).flat_map(|word| ["-".to_owned(), word.to_string()]).collect();
            let envelope = update(&[("topic", &other), ("topic", topic), (field, "on")]).expect("an update").envelope;
            expected.extend((filter.includes(&envelope) && position != 3).then_some(position));
            index.insert(Position::new(position), envelope);
        }
        index.remove(Position::new(3));
        prop_assert_eq!(search(&index, &filter, 40).0, expected);
    }

    #[test]
    fn every_topic_that_a_url_pattern_matches_contains_the_index_words_of_the_pattern(
        pattern in r"(/|/a|1|/:x|/:y\?|\*|\{/a\}\?|\{1\}\*|\(a\|/1\)|-){1,4}",
        topics in prop::collection::vec("(/|a|1|-){0,5}", 50),
    ) {
        let Ok(selector) = parse(Syntax::UrlPattern, &format!("/a{pattern}")) else { return Ok(()) };
        for topic in topics.iter().map(|topic| format!("/a{topic}")) {
            let topic = Topic::new(&topic);
            let is_there = |literal| !matches!(literal, selector::Literal::Word(word) if !topic.words().any(|one| one == word));
            prop_assert!(!selector.matches(&topic) || selector.literals().all(is_there), "{pattern} and {topic:?}");
        }
    }
}
