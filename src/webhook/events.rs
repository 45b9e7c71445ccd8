//! Reads the webhook's messages and gaps from a stream.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::portable::portable;
use crate::broker::Encoding;
use crate::domain::{Cursor, Selection, Timestamp, TopicName};
use crate::node::stream::StreamRequest;
use crate::node::{Node, Start, Stream};

/// The most topics that a gap names.
const GAP_TOPICS_MAX: u16 = 100;

/// The delay before a stream is reopened. A stream ends if the disk can't be read, or if streams are moved to other
/// nodes.
const REOPEN_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Chunk {
    pub(super) events: Vec<Event>,
    /// See [`Stream::is_caught_up`].
    pub(super) is_caught_up: bool,
}

#[derive(Debug)]
pub(super) struct Event {
    /// The cursor from which to resume after this event.
    pub(super) id: Cursor,
    pub(super) content: Content,
}

#[derive(Debug)]
pub(super) enum Content {
    Message(Message),
    Gap(Gap),
    /// An event that only advances the cursor, and is not sent to the receiver.
    Progress,
}

#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: TopicName,
    pub(super) created_at: Timestamp,
    /// The message as it is sent to the receiver.
    pub(super) json: String,
}

/// The data of a `repl.gap` event, plus the webhook's own field `truncated`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Gap {
    requested: String,
    first_available: String,
    pub(super) reason: Reason,
    pub(super) topics: Vec<String>,
    /// Whether the gap may also affect topics that are not listed in `topics`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    truncated: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Reason {
    Retention,
    Epoch,
    Overrun,
    Recreated,
    /// The operator has skipped a message with `repl webhook skip`.
    Skipped,
}

/// A stream that is opened again when it ends.
struct Reader {
    node: Node,
    selection: Selection,
    cursor: Cursor,
    stream: Option<Stream>,
    has_ended: bool,
}

/// Returns an endless stream of the events after `cursor`, in chunks.
pub(super) fn after(node: &Node, selection: &Selection, cursor: Cursor) -> BoxStream<'static, Chunk> {
    let reader = Reader { node: node.clone(), selection: selection.clone(), cursor, stream: None, has_ended: false };
    stream::unfold(reader, async |mut reader| Some((reader.read().await, reader))).boxed()
}

impl Gap {
    pub(super) fn new(requested: Cursor, first_available: Cursor, reason: Reason, topics: Vec<String>) -> Self {
        let requested = requested.to_string();
        let first_available = first_available.to_string();
        Self { requested, first_available, reason, topics, truncated: false }.limited()
    }

    /// Merges a later gap into this one.
    pub(super) fn extend(&mut self, later: Self) {
        let topics: BTreeSet<_> = self.topics.drain(..).chain(later.topics).collect();
        self.truncated |= later.truncated || topics.len() > GAP_TOPICS_MAX.into();
        self.topics = topics.into_iter().take(GAP_TOPICS_MAX.into()).collect();
        self.first_available = later.first_available;
    }

    /// Limits the list of topics, and records whether it is incomplete.
    fn limited(mut self) -> Self {
        // A gap without topics, unless it is for a new epoch, concerns topics that were deleted so long ago that their
        // names are no longer stored.
        let has_lost_names = self.topics.is_empty() && self.reason != Reason::Epoch;
        self.truncated = has_lost_names || self.topics.len() > GAP_TOPICS_MAX.into();
        self.topics.truncate(GAP_TOPICS_MAX.into());
        self
    }

    pub(super) fn json(&self) -> String {
        serde_json::to_string(self).expect("texts always have a JSON form")
    }
}

impl Reader {
    async fn read(&mut self) -> Chunk {
        if std::mem::take(&mut self.has_ended) {
            sleep(REOPEN_AFTER).await;
        }
        if self.stream.is_none() {
            let request = StreamRequest::new(self.selection.clone(), Encoding::Full, Start::Cursor(self.cursor));
            // Ask for one extra topic per gap, to detect when the list must be truncated.
            self.stream = self.node.open_stream(StreamRequest { gap_topics_max: GAP_TOPICS_MAX + 1, ..request }).ok();
        }

        let next = match &mut self.stream {
            Some(stream) => {
                stream.rearm_ready_event();
                stream.next().await.map(|text| (text, stream.is_caught_up()))
            }
            None => None,
        };
        let Some((text, is_caught_up)) = next else {
            self.stream = None;
            self.has_ended = true;
            return Chunk::default();
        };

        let events: Vec<_> = String::from_utf8_lossy(text.as_ref()).split("\n\n").filter_map(Event::parse).collect();
        self.cursor = events.last().map_or(self.cursor, |event| event.id);
        Chunk { events, is_caught_up }
    }
}

impl Event {
    /// The approximate memory use of the event. The contents of gaps are ignored, since gaps are rare.
    pub(super) fn size_bytes(&self) -> usize {
        let heap_bytes = match &self.content {
            Content::Message(message) => message.json.capacity() + message.topic.as_str().len(),
            Content::Gap(_) | Content::Progress => 0,
        };
        size_of::<Self>() + heap_bytes
    }

    /// Parses an SSE frame as the broker writes it, with an id and one line of data. Returns `None` for comments.
    fn parse(frame: &str) -> Option<Self> {
        let field = |name: &str| frame.split('\n').find_map(|line| line.strip_prefix(name));
        let id = Cursor::parse(field("id: ")?).ok()?;
        let data = field("data: ")?;

        let content = match field("event: ") {
            Some("repl.gap") => Content::Gap(serde_json::from_str::<Gap>(data).expect("a stream's gap").limited()),
            Some(name) if name.starts_with("repl.") => Content::Progress,
            Some(_) | None => Content::Message(Message::parse(data).expect("a stream's message")),
        };
        Some(Self { id, content })
    }
}

impl Message {
    fn parse(data: &str) -> Option<Self> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Head {
            topic: TopicName,
            created_at: String,
        }

        let json = portable(data);
        let Head { topic, created_at } = serde_json::from_str(&json).ok()?;
        Some(Self {
            topic,
            created_at: Timestamp::parse_rfc3339(&created_at).unwrap_or_else(|_| Timestamp::now()),
            json,
        })
    }
}
