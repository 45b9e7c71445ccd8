//! What users and the backend send to `repl` or to Centrifugo, and what the events of a stream mean.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::events::Event;
use super::topics::{Payload, Topics};
use super::{Arrival, Credentials};
use crate::wire::{Call, TOKEN_SECRET, token};

pub(super) const JSON: &str = "application/json";

/// The value of the message that creates a topic.
pub(super) const WELCOME: &str = "welcome";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Repl,
    /// Centrifugo's unidirectional SSE, with recovery.
    Centrifugo,
}

/// Where a user's next stream resumes. It is empty before the first stream.
#[derive(Debug)]
pub(super) enum Position {
    Cursor(String),
    /// The epoch and offset of each channel.
    Offsets(BTreeMap<String, (String, u64)>),
}

/// How a user asks for their streams.
#[derive(Clone, Copy, Debug)]
pub(super) struct Page {
    pub(super) user: usize,
    pub(super) arrival: Arrival,
    pub(super) credentials: Credentials,
    /// Whether the page uses an `EventSource`, which can't set headers or change its URL.
    pub(super) is_event_source: bool,
}

/// What an event tells a user.
#[derive(Debug, PartialEq)]
pub(super) enum Notice {
    Message(Payload),
    Unreadable,
    /// A message is not after the cursor.
    BehindCursor,
    /// The node says that messages are missing.
    Gap,
    /// The stream has caught up.
    Live,
    /// The stream should move to one of these URLs. A recheck names none.
    Move {
        nodes: Vec<String>,
        within: Duration,
    },
}

#[derive(Deserialize)]
struct Message {
    value: Payload,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Move {
    nodes: Vec<String>,
    within_ms: u64,
}

/// An event of Centrifugo. Its pings and its disconnect notices have none of these fields.
#[derive(Deserialize)]
struct Push {
    connect: Option<Connect>,
    #[serde(default)]
    channel: String,
    #[serde(rename = "pub")]
    publication: Option<Publication>,
}

#[derive(Deserialize)]
struct Connect {
    subs: BTreeMap<String, Subscription>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Subscription {
    epoch: String,
    offset: u64,
    publications: Vec<Publication>,
}

#[derive(Deserialize)]
struct Publication {
    data: Payload,
    offset: u64,
}

impl Protocol {
    pub(super) fn start(self) -> Position {
        match self {
            Self::Repl => Position::Cursor(String::new()),
            Self::Centrifugo => Position::Offsets(BTreeMap::new()),
        }
    }

    /// The header with which the backend may do everything.
    pub(super) fn backend_header(self) -> (&'static str, String) {
        let all = ["**"];
        let rights = json!({ "publish": all, "subscribe": all, "manage": all, "admin": true, "service": true });
        match self {
            Self::Repl => ("authorization", format!("Bearer {}", token("backend", json!({ "repl": rights })))),
            Self::Centrifugo => ("x-api-key", TOKEN_SECRET.to_owned()),
        }
    }

    /// Builds a publish that is safe to repeat.
    pub(super) fn publish(self, topics: Topics, payload: &Payload) -> Call {
        let topic = topics.name(payload.topic);
        let key = payload.number.to_string();
        let (path, body) = match self {
            Self::Repl => (format!("/topics/{topic}"), json!({ "value": payload, "key": key })),
            Self::Centrifugo => {
                ("/api/publish".to_owned(), json!({ "channel": topic, "data": payload, "idempotency_key": key }))
            }
        };
        Call::post(&path, JSON, body.to_string())
    }
}

/// Builds a publish to several topics that is safe to repeat. It is only for `repl`.
pub(super) fn publish_batch(topics: Topics, payloads: &[Payload]) -> Call {
    let line = |payload: &Payload| {
        let message =
            json!({ "topic": topics.name(payload.topic), "value": payload, "key": payload.number.to_string() });
        message.to_string() + "\n"
    };
    Call::post("/messages", "application/x-ndjson", payloads.iter().map(line).collect::<String>())
}

impl Position {
    /// Builds the request for a user's stream that resumes at this position.
    pub(super) fn request(&self, topics: Topics, page: Page) -> Call {
        let names = topics.of(page.user).map(|topic| topics.name(topic));
        let subject = format!("user-{}", page.user);
        let mut call = match self {
            Self::Cursor(cursor) => {
                let [own, group] = &names;
                let is_group_only = match page.credentials {
                    Credentials::Token => false,
                    Credentials::Session => topics.has_room,
                    Credentials::UnrelatedCookie => true,
                };
                let names = if is_group_only { vec![group] } else { vec![own, group] };
                request_repl(page, &subject, &names, cursor)
            }
            Self::Offsets(offsets) => {
                let subs = offsets.iter().map(|(channel, (epoch, offset))| {
                    (channel.clone(), json!({ "recover": true, "epoch": epoch, "offset": offset }))
                });
                let subs: Map<String, Value> = subs.collect();
                let connect = json!({ "token": token(&subject, json!({ "channels": names })), "subs": subs });
                let connect = connect.to_string().replace('"', "%22").replace('{', "%7B").replace('}', "%7D");
                Call::get(format!("/connection/uni_sse?cf_connect={connect}"))
            }
        };

        call.headers.push(("accept", "text/event-stream".to_owned()));
        call
    }

    /// Advances the position past an event, and returns what the event tells the user.
    pub(super) fn read(&mut self, event: Event) -> Vec<Notice> {
        match self {
            Self::Cursor(cursor) => read_repl(cursor, event),
            Self::Offsets(offsets) => match parse(&event.data) {
                Some(push) => read_centrifugo(offsets, push),
                None => vec![Notice::Unreadable],
            },
        }
    }
}

fn request_repl(page: Page, subject: &str, topics: &[&String], cursor: &str) -> Call {
    let mut query: Vec<_> = topics.iter().map(|topic| format!("topic={topic}")).collect();

    let mut headers = Vec::new();
    let mut after = (page.arrival == Arrival::Late).then_some("earliest");
    match cursor {
        "" => {}
        _ if page.is_event_source => headers.push(("last-event-id", cursor.to_owned())),
        _ => after = Some(cursor),
    }
    query.extend(after.map(|after| format!("after={after}")));

    let token = || token(subject, json!({ "repl": { "subscribe": topics } }));
    headers.push(match page.credentials {
        Credentials::Token if page.is_event_source => ("cookie", format!("__Secure-repl_token={}", token())),
        Credentials::Token => ("authorization", format!("Bearer {}", token())),
        Credentials::Session => ("cookie", format!("session={subject}")),
        Credentials::UnrelatedCookie => ("cookie", format!("visitor={subject}")),
    });
    Call { headers, ..Call::get(format!("/sse?{}", query.join("&"))) }
}

fn read_repl(cursor: &mut String, Event { name, id, data }: Event) -> Vec<Notice> {
    // Cursors of one epoch end in a number without leading zeros.
    let is_behind = name.is_empty() && (id.len(), &id) <= (cursor.len(), &*cursor);
    if !id.is_empty() {
        *cursor = id;
    }

    let notice = match name.as_str() {
        "" => match parse(&data) {
            Some(Message { value }) => Some(Notice::Message(value)),
            // A first stream gets the welcome message if it reads from the beginning, or from a node that lags behind.
            None if !is_behind && is_welcome(&data) => return Vec::new(),
            None => None,
        },
        "repl.gap" => Some(Notice::Gap),
        "repl.ready" => Some(Notice::Live),
        "repl.move" => parse(&data)
            .map(|Move { nodes, within_ms }| Notice::Move { nodes, within: Duration::from_millis(within_ms) }),
        _ => return Vec::new(),
    };

    let mut notices = vec![notice.unwrap_or(Notice::Unreadable)];
    if is_behind {
        notices.push(Notice::BehindCursor);
    }
    notices
}

fn is_welcome(data: &str) -> bool {
    parse::<Value>(data).is_some_and(|message| message.get("value").and_then(Value::as_str) == Some(WELCOME))
}

fn read_centrifugo(offsets: &mut BTreeMap<String, (String, u64)>, push: Push) -> Vec<Notice> {
    let mut notices = Vec::new();
    if let Some(Connect { subs }) = push.connect {
        for (channel, Subscription { epoch, offset, publications }) in subs {
            offsets.insert(channel, (epoch, publications.last().map_or(offset, |last| last.offset)));
            notices.extend(publications.into_iter().map(|publication| Notice::Message(publication.data)));
        }
        notices.push(Notice::Live);
    }
    if let Some(Publication { data, offset }) = push.publication {
        offsets.entry(push.channel).or_default().1 = offset;
        notices.push(Notice::Message(data));
    }
    notices
}

fn parse<T: DeserializeOwned>(data: &str) -> Option<T> {
    serde_json::from_str(data).ok()
}
