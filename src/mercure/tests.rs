use std::collections::BTreeSet;

use proptest::prelude::*;

use super::selector_index::SelectorIndex;
use super::*;
use crate::domain::{Cursor, Epoch, IdempotencyKey, Message, NewMessage, Position, Seq, Timestamp, TopicName};
use crate::fuzz::Target;

pub(super) fn parse(syntax: Syntax, text: &str) -> Result<Selector, SelectorError> {
    Selector::parse(syntax, text, &HubUrl::parse("https://hub.example:8443/.well-known/mercure").expect("a URL"))
}

pub(super) fn update(fields: &[(&str, &str)]) -> Result<Update, UpdateError> {
    Update::parse(form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish().as_bytes())
}

pub(super) fn private(topics: &[&str]) -> Envelope {
    let fields: Vec<_> = topics.iter().map(|topic| ("topic", *topic)).chain([("private", "")]).collect();
    update(&fields).expect("an update").envelope
}

/// A position in the cluster history that `epoch` identifies.
fn cursor(position: u64) -> Cursor {
    Cursor { epoch: Epoch::from_seed([0xab; 16]), position: Position::new(position) }
}

fn stored(update: &Update) -> Message {
    let NewMessage { value, headers, kind, end: closes_topic, .. } =
        update.to_message(IdempotencyKey::parse("k").expect("a key"), None);
    Message {
        position: Position::new(1),
        topic: TopicName::hub(),
        seq: Seq::new(1),
        created_at: Timestamp::default(),
        value,
        headers,
        kind,
        end: closes_topic,
    }
}

/// Mercure topic selectors, each with topics that it matches and topics that it doesn't.
pub(super) const CASES: &[(Syntax, &str, &[&str], &[&str])] = &[
    (Syntax::Exact, "*", &["a", "/b/1"], &[]),
    (Syntax::Exact, "/b/{id}", &["/b/{id}"], &["/b/1"]),
    (
        Syntax::Template,
        "/b/{id}",
        &["/b/1", "/b/", "/b/a%2Fb", "/b/a,b", "/b/{id}"],
        &["/b", "/b/1?x=1", "/b/1/p", "/b/é"],
    ),
    (Syntax::Template, "/u/7/{?topic}", &["/u/7/?topic=%2Fb%2F1", "/u/7/"], &["/u/7/b/1", "/u/70/"]),
    (Syntax::Template, "/b{/id}", &["/b", "/b/1"], &["/b/1/2"]),
    (Syntax::Template, "/b{/x,y}", &["/b/1/2"], &["/b/1/2/3"]),
    (Syntax::Template, "/b{/id*}", &["/b/1/2/3"], &["/b1"]),
    (Syntax::Template, "/{+path}", &["/b/1?x=1#f"], &["b"]),
    (
        Syntax::Template,
        "/u/1/{+rest}",
        &["/u/1/a..b/...", "/u/1/a?x=/../2"],
        &["/u/1/../2/x", "/u/1/%2e%2E/2", "/u/1/a/.%2e/%2E./2", "/u/1/..", "/u/1/..?x", "/u/1/./a"],
    ),
    (Syntax::Template, "é{id:1}.ü", &["é123.ü"], &["é1/ü"]),
    (Syntax::Template, "/b/{", &["/b/{"], &["/b/"]),
    (
        Syntax::UrlPattern,
        "https://a.example/b/:id",
        &["https://a.example/b/é", "https://A.example/b/1?x=1#f"],
        &["https://a.example/b/", "https://a.example/b/1/p", "http://a.example/b/1", "/b/1"],
    ),
    (Syntax::UrlPattern, "/b/:id?", &["/b", "/b/1", "https://hub.example:8443/b/1"], &["https://a.example/b/1"]),
    (Syntax::UrlPattern, "*://*/b/(\\d+)", &["/b/1", "http://a.example/b/1"], &["/b/x"]),
    (Syntax::UrlPattern, "/é/*", &["/é/1", "/%C3%A9/1/2"], &["/e/1"]),
];

#[test]
fn selectors_match_topics_as_the_protocol_specifies_and_the_selector_index_agrees() {
    for (syntax, text, matched, others) in CASES {
        let selector = parse(*syntax, text).expect("a selector");
        let mut index = SelectorIndex::default();
        index.insert(&selector, 0);
        for topic in matched.iter().chain(*others) {
            assert_eq!(selector.matches(&Topic::new(topic)), matched.contains(topic), "{text} and {topic}");
            assert_ne!(
                index.matching(&[Topic::new(topic)]).found.is_empty(),
                matched.contains(topic),
                "{text} and {topic}"
            );
        }
        index.remove(&selector, 0);
        assert!(index.is_empty(), "{text}");
    }
}

#[test]
fn patterns_that_backtrack_or_are_too_large_are_refused() {
    for text in ["/(a(?=b))", "/(a{1000}{1000})", "/(", "/a\n"] {
        assert!(parse(Syntax::UrlPattern, text).is_err(), "{text}");
    }
}

#[test]
fn a_pattern_with_a_stray_bracket_in_its_host_is_rejected() {
    for text in ["https://a.example]/b/:id", "https://a][.example:8000/"] {
        assert!(parse(Syntax::UrlPattern, text).is_err(), "{text}");
    }
}

#[test]
fn a_private_update_is_delivered_only_if_one_of_its_topics_is_subscribed_and_one_is_authorized() {
    let exact = |texts: &[&str]| texts.iter().map(|text| parse(Syntax::Exact, text).expect("a selector")).collect();
    // What each stream subscribes to, and what its token may read.
    let filters = [("a", &["a"][..]), ("a", &["b"]), ("b", &["a"]), ("a", &[]), ("c", &["*"])];
    let filters = filters.map(|(subscribed, readable)| StreamFilter::new(exact(&[subscribed]), exact(readable)));
    assert_eq!(filters.each_ref().map(|filter| filter.includes(&private(&["a"]))), [true, false, false, false, false]);
    assert_eq!(
        filters.each_ref().map(|filter| filter.includes(&private(&["a", "b"]))),
        [true, true, true, false, false]
    );
}

#[test]
fn invalid_fields_are_refused_by_name() {
    for (field, values, error) in [
        ("topic", &["", "a\nb", "a\u{200b}"][..], UpdateError::Topic),
        (
            "topic",
            &["*", PATH, "https://a.example/x/../.well-known/%6Dercure/x", "mercure/x"],
            UpdateError::ReservedTopic,
        ),
        ("id", &["a\nid: b", "#1", "earliest", " a", "ü"], UpdateError::Id),
        ("type", &["mercure"], UpdateError::ReservedType),
        ("retry", &["-1", "1\ndata: x"], UpdateError::Retry),
    ] {
        for value in values {
            assert_eq!(update(&[("topic", "t"), (field, value)]), Err(error.clone()), "{field}={value}");
        }
    }
    assert_eq!(update(&[("data", "x")]), Err(UpdateError::TopicCount));
    assert_eq!(update(&[("topic", "t"); 1001]), Err(UpdateError::TopicCount));
    assert_eq!(Update::parse(b"topic=t&data=%E9"), Err(UpdateError::Encoding));
}

#[test]
fn the_stored_headers_and_sse_encoding_of_an_update_are_stable() {
    let fields = [
        ("topic", "a"),
        ("topic", "b"),
        ("data", "1\r\n\rid: 2\n"),
        ("private", "false"),
        ("type", "t"),
        ("retry", "5"),
    ];
    let update = update(&fields).expect("an update");
    assert_eq!(stored(&update).headers.as_str(), r#"{"topics":"a\nb","private":"on","retry":"5"}"#);
    let mut event = String::new();
    update.encode(cursor(255), &mut event);
    let id = "urn:uuid:abababab-ab00-8000-8000-0000000000ff";
    assert_eq!(event, format!("event: t\nretry: 5\nid: {id}\ndata: 1\ndata: \ndata: id: 2\ndata: \n\n"));
    assert_eq!(event_id::parse(id, cursor(0).epoch), Some(Position::new(255)));
    assert_eq!(event_id::parse(id, Epoch::from_seed([1; 16])), None);
}

#[test]
fn fuzz_forms() {
    let form = b"topic=https%3A%2F%2Fa.example%2Fb&topic=c&data=a%0D%0Ab+%C3%A9&private=on&id=x&type=t&retry=5";
    // The first parse compiles a regular expression, which must not count against an input's allocation limit.
    Update::parse(form).expect("an update");
    Target { alloc_base_bytes: 1024 * 1024, alloc_per_input_byte: 64, ..Target::new("updates", vec![form.to_vec()]) }
        .run(|input| {
            let Ok(update) = Update::parse(input) else { return };
            assert_eq!(Update::of(&stored(&update)).as_ref(), Some(&update));
            let mut event = String::new();
            update.encode(cursor(1), &mut event);
            assert!(!event.contains('\r') && event.find("\n\n") == Some(event.len() - 2), "one event");
            assert_eq!(event.lines().filter(|line| line.starts_with("id:")).count(), 1);
        });
}

#[test]
fn fuzz_selectors() {
    let corpus = CASES.iter().map(|(_, text, ..)| text.as_bytes().to_vec()).collect();
    // Compiling a selector is slow, so this runs a tenth of the usual number of inputs.
    Target {
        alloc_base_bytes: 8 * 1024 * 1024,
        alloc_per_input_byte: 32 * 1024,
        iterations_divisor: 10,
        ..Target::new("selectors", corpus)
    }
    .run(|input| {
        let text = String::from_utf8_lossy(input);
        let topic = Topic::new(&text);
        assert_ne!(parse(Syntax::Template, &text).map(|selector| selector.matches(&topic)), Ok(false));
        let _ = parse(Syntax::UrlPattern, &text).map(|selector| selector.matches(&topic));
    });
}

pub(super) fn selectors() -> impl Strategy<Value = Vec<Selector>> {
    let all: Vec<_> = CASES.iter().map(|(syntax, text, ..)| parse(*syntax, text).expect("a selector")).collect();
    prop::sample::subsequence(all, 0..3)
}

proptest! {
    #[test]
    fn the_index_finds_exactly_the_filters_that_include_an_update(
        streams in prop::collection::vec((selectors(), selectors(), any::<bool>()), 0..20),
        topics in prop::sample::subsequence(CASES.iter().flat_map(|case| case.2).copied().collect::<Vec<_>>(), 1..3),
    ) {
        let mut index = FilterIndex::default();
        let mut expected = BTreeSet::new();
        let update = private(&topics);
        for (number, (subscribed, readable, has_ended)) in streams.into_iter().enumerate() {
            let (filter, &first) = index.acquire(StreamFilter::new(subscribed, readable), || number);
            if has_ended {
                index.release(&filter);
            } else if filter.includes(&update) {
                expected.insert(first);
            }
        }
        let mut found: Vec<_> = index.matching(&update).map(|(first, _)| *first).collect();
        found.sort_unstable();
        prop_assert_eq!(found, Vec::from_iter(expected));
    }
}
