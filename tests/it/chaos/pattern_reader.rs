//! A reader that resumes by pattern among [many topics](super::many_topics). It must get each message, or a gap that
//! covers it.

use std::collections::{HashMap, HashSet};

use super::checker::Anomaly;
use super::client::WorkloadClient;
use super::event_source::EventSource;
use super::topics::{position, texts};
use super::violation::Violation;
use crate::support::cluster::Message;

/// The topic that marks the end of each round, with a message whose value is the round's number. Every reader
/// subscribes to it.
pub(super) const ROUNDS: &str = "many:rounds:kept";

/// The most topics that a gap event names, according to docs/reference/protocol.md.
pub(super) const GAP_TOPICS_MAX: usize = 100;

/// The position of a message, and its topic.
pub(super) type Published = (u64, String);

pub(super) struct PatternReader {
    /// The last level of the names of the topics to read, or `*`.
    kind: &'static str,
    /// Whether the reader has a second pattern, which matches a subset of the first.
    is_overlapping: bool,
    cursor: String,
    seen: Vec<Seen>,
}

enum Seen {
    Message(Published),
    Gap(Vec<String>),
}

impl PatternReader {
    pub(super) fn new(kind: &'static str, cursor: &str) -> Self {
        Self { kind, is_overlapping: false, cursor: cursor.to_owned(), seen: Vec::new() }
    }

    pub(super) fn overlapping(self) -> Self {
        Self { is_overlapping: true, ..self }
    }

    /// Reads from the cursor to the end of a round, reconnecting as often as necessary.
    pub(super) async fn read(mut self, client: WorkloadClient, round: u64) -> Self {
        let mut source = EventSource::new(client, &self.path());
        loop {
            let event = match source.next().await {
                Ok(event) => event,
                Err(status) => {
                    let violation = Violation::UnexpectedResponse(format!("{}: {status}", self.path()));
                    source.client.context.recorder.report(violation);
                    return self;
                }
            };

            if event.kind == "repl.gap" {
                self.seen.push(Seen::Gap(texts(&event.json()["topics"])));
            } else if event.kind == "message" {
                let Message { id, topic, value, .. } = serde_json::from_str(&event.data).expect("a message");
                let is_last = topic == ROUNDS && value.as_u64() >= Some(round);
                self.seen.push(Seen::Message((position(&id), topic)));
                if is_last {
                    return self;
                }
            }
        }
    }

    /// The topics that each gap has named.
    pub(super) fn gaps(&self) -> impl Iterator<Item = &[String]> {
        self.seen.iter().filter_map(|seen| if let Seen::Gap(topics) = seen { Some(&topics[..]) } else { None })
    }

    /// Checks what the reader has seen. `published` holds the acknowledged messages in order, and `is_complete` says
    /// that no others can have been stored.
    ///
    /// Missing messages need a gap after the last delivered message of their topic, and before any later message. A
    /// topic of the kind `kept` must have no gaps.
    pub(super) fn check(&self, published: &[Published], is_complete: bool) -> Vec<Anomaly> {
        let subscriber = || self.path();
        let mut last = position(&self.cursor);
        let later = &published[published.partition_point(|(position, _)| *position <= last)..];
        let mut expected = later.iter().filter(|(_, topic)| self.selects(topic)).peekable();

        let mut anomalies = Vec::new();
        let mut missing = Vec::new();
        let mut covered = GapCoverage::default();
        for seen in &self.seen {
            let (position, topic) = match seen {
                Seen::Message(message) => message,
                Seen::Gap(topics) => {
                    let wrong = topics.iter().filter(|topic| is_kept(topic) || !self.selects(topic)).cloned();
                    anomalies.extend(wrong.map(|topic| Anomaly::FalseGap { subscriber: subscriber(), topic }));
                    covered.add_gap(topics);
                    continue;
                }
            };

            while let Some((hole, topic)) = expected.next_if(|(next, _)| next < position) {
                if is_kept(topic) || !covered.contains(topic) {
                    missing.push(format!("{hole} of {topic}"));
                }
            }

            let is_expected = expected.next_if(|(next, of)| next == position && of == topic).is_some();
            let id = || format!("{position} of {topic}");
            if *position <= last {
                anomalies.push(Anomaly::Reordered { subscriber: subscriber(), id: id() });
            } else if !is_expected && (is_complete || !self.selects(topic)) {
                anomalies.push(Anomaly::Unknown { subscriber: subscriber(), id: id() });
            }
            last = last.max(*position);
            covered.add_message(topic);
        }

        if !missing.is_empty() {
            anomalies.push(Anomaly::SilentGap { subscriber: subscriber(), missing });
        }
        anomalies
    }

    fn path(&self) -> String {
        let Self { kind, cursor, .. } = self;
        let second = match *kind {
            _ if !self.is_overlapping => String::new(),
            "*" => "&match=*:*:last".to_owned(),
            _ => format!("&match=*:*:{kind}"),
        };
        format!("/sse?match=many:*:{kind}{second}&topic={ROUNDS}&after={cursor}")
    }

    fn selects(&self, topic: &str) -> bool {
        topic == ROUNDS || topic.starts_with("many:") && (self.kind == "*" || topic.ends_with(self.kind))
    }
}

/// The topics that have had a gap since their last message.
#[derive(Default)]
struct GapCoverage<'a> {
    named: HashSet<&'a str>,
    /// The number of gap events so far that listed no topics, or not all. Such a gap may concern any topic.
    unnamed: usize,
    /// The value of `unnamed` at the last message of each topic.
    unnamed_before: HashMap<&'a str, usize>,
}

impl<'a> GapCoverage<'a> {
    fn add_gap(&mut self, topics: &'a [String]) {
        self.named.extend(topics.iter().map(String::as_str));
        if matches!(topics.len(), 0 | GAP_TOPICS_MAX) {
            self.unnamed += 1;
        }
    }

    fn add_message(&mut self, topic: &'a str) {
        self.named.remove(topic);
        self.unnamed_before.insert(topic, self.unnamed);
    }

    fn contains(&self, topic: &str) -> bool {
        self.named.contains(topic) || self.unnamed > self.unnamed_before.get(topic).copied().unwrap_or(0)
    }
}

fn is_kept(topic: &str) -> bool {
    topic.ends_with(":kept")
}

#[test]
fn a_reader_must_get_each_message_once_or_a_gap_event_that_covers_it() {
    let published = [(1, "many:1:last"), (2, "many:1:last"), (3, "many:1:last"), (4, "many:2:kept"), (5, ROUNDS)];
    let published = published.map(|(position, topic)| (position, topic.to_owned()));
    // Each character is an event. A digit is the message at that position, `n` is a gap in the first topic, `k` is a
    // gap in the second, and `u` is a gap that lists no topics.
    let violations = |events: &str| {
        let seen = events.chars().map(|event| match event {
            'n' => Seen::Gap(vec![published[0].1.clone()]),
            'k' => Seen::Gap(vec![published[3].1.clone()]),
            'u' => Seen::Gap(Vec::new()),
            digit => Seen::Message(published[digit as usize - '1' as usize].clone()),
        });
        let anomalies =
            PatternReader { seen: seen.collect(), ..PatternReader::new("*", "e-0") }.check(&published, true);
        anomalies.into_iter().map(|anomaly| Violation::Anomaly(anomaly).name()).collect::<Vec<_>>().join(" ")
    };

    assert_eq!(["12345", "n345", "u45", "1n345", "n2u45"].map(violations), [""; 5]);
    assert_eq!(["2345", "n1345", "u1345", "4n5", "u5"].map(violations), ["SilentGap"; 5]);
    assert_eq!(["122345", "k12345"].map(violations), ["Reordered", "FalseGap"]);
}
