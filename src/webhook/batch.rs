//! Cuts the events of a stream into the bodies of requests.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, Peekable};
use futures_util::{FutureExt, StreamExt};
use serde::Deserialize;
use tokio::time::sleep;

use crate::broker::Encoding;
use crate::broker::frame::{Control, GapReason};
use crate::domain::{Cursor, Selection, Timestamp};
use crate::node::stream::StreamRequest;
use crate::node::{Node, Start, Stream};

const MESSAGES_MAX: usize = 100;

/// Below the 100 KiB that Express reads by default. A larger message travels alone.
const BYTES_MAX: usize = 96 * 1024;

/// The pause before a stream is opened again. It ends when a disk can't be read, or streams are moved to other nodes.
const REOPEN_AFTER: Duration = Duration::from_secs(1);

/// What one request carries, each part as JSON.
#[derive(Debug)]
pub(super) struct Batch {
    /// What is missing before the messages.
    pub(super) gap: Option<String>,
    pub(super) messages: Vec<String>,
    /// Where to resume after it.
    pub(super) end: Cursor,
}

/// The batches after a cursor, without end.
pub(super) struct Batches(Peekable<BoxStream<'static, Event>>);

#[derive(Debug)]
struct Event {
    kind: Kind,
    id: Cursor,
    data: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Message,
    Gap,
    /// Any other control event. Only its id matters.
    Progress,
}

/// A stream that is opened again when it ends.
struct Reader {
    node: Node,
    selection: Selection,
    cursor: Cursor,
    stream: Option<Stream>,
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.gap.is_none() && self.messages.is_empty()
    }

    pub(super) fn body(&self) -> Bytes {
        let gap = self.gap.as_ref().map(|gap| format!(r#","gap":{gap}"#));
        format!(r#"{{"messages":[{}]{}}}"#, self.messages.join(","), gap.unwrap_or_default()).into()
    }

    /// The time of its first message.
    pub(super) fn published_at(&self) -> Option<Timestamp> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Message<'a> {
            created_at: &'a str,
        }
        let Message { created_at } = serde_json::from_str(self.messages.first()?).ok()?;
        Timestamp::parse_rfc3339(created_at).ok()
    }

    fn has_room_for(&self, event: &Event) -> bool {
        let bytes =
            || self.gap.iter().chain(&self.messages).map(|json| json.len() + 1).sum::<usize>() + event.data.len();
        match event.kind {
            Kind::Message => self.is_empty() || self.messages.len() < MESSAGES_MAX && bytes() <= BYTES_MAX,
            Kind::Gap => self.is_empty(),
            Kind::Progress => true,
        }
    }

    fn add(&mut self, Event { kind, id, data }: Event) {
        self.end = id;
        match kind {
            Kind::Message => self.messages.push(data),
            Kind::Gap => self.gap = Some(data),
            Kind::Progress => {}
        }
    }
}

impl Batches {
    /// After a restore, `saved` is of the former epoch. It was restored with the messages, so its position still holds, and
    /// only the receiver has to be told.
    pub(super) fn new(node: &Node, selection: &Selection, saved: Cursor) -> Self {
        let cursor = Cursor { epoch: node.epoch(), ..saved };
        let restored = (saved != cursor).then(|| {
            let first_available = Cursor { position: cursor.position.next(), ..cursor };
            let gap = Control::Gap { requested: saved, first_available, reason: GapReason::Epoch, topics: &[] };
            Event { kind: Kind::Gap, id: cursor, data: serde_json::json!(gap).to_string() }
        });
        let reader = Reader { node: node.clone(), selection: selection.clone(), cursor, stream: None };
        let chunks = stream::unfold(reader, async |mut reader| Some((stream::iter(reader.read().await), reader)));
        Self(stream::iter(restored).chain(chunks.flatten()).boxed().peekable())
    }

    /// Waits for an event, and adds those that are there already.
    pub(super) async fn next(&mut self) -> Batch {
        let (mut batch, mut events) =
            (Batch { gap: None, messages: Vec::new(), end: Cursor::UNKNOWN }, Pin::new(&mut self.0));
        let mut next = events.next().await;
        while let Some(event) = next {
            batch.add(event);
            next = events.as_mut().next_if(|event| batch.has_room_for(event)).now_or_never().flatten();
        }
        batch
    }
}

impl Reader {
    async fn read(&mut self) -> Vec<Event> {
        if self.stream.is_none() {
            let request = StreamRequest::new(self.selection.clone(), Encoding::Full, Start::Cursor(self.cursor));
            self.stream = self.node.open_stream(request).ok();
        }
        let chunk = match &mut self.stream {
            Some(stream) => stream.next().await,
            None => None,
        };
        let Some(chunk) = chunk else {
            self.stream = None;
            sleep(REOPEN_AFTER).await;
            return Vec::new();
        };
        let events: Vec<_> = String::from_utf8_lossy(chunk.as_ref()).split("\n\n").filter_map(Event::parse).collect();
        self.cursor = events.last().map_or(self.cursor, |event| event.id);
        events
    }
}

impl Event {
    /// Reads an event as this program writes it: with an id, and one line of data. `None` for comments.
    fn parse(frame: &str) -> Option<Self> {
        let field = |name: &str| frame.split('\n').find_map(|line| line.strip_prefix(name));
        let kind = match field("event: ") {
            Some("repl.gap") => Kind::Gap,
            Some(name) if name.starts_with("repl.") => Kind::Progress,
            Some(_) | None => Kind::Message,
        };
        Some(Self { kind, id: Cursor::parse(field("id: ")?).ok()?, data: field("data: ")?.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::{Epoch, Position};

    /// The first batches of events with these kinds and sizes: whether each has a gap, its messages, and its end.
    async fn batches(events: Vec<(Kind, usize)>, count: usize) -> Vec<(bool, usize, u64)> {
        let events = (1..).zip(events).map(|(position, (kind, bytes))| {
            let id = Cursor { epoch: Epoch::from_seed([0; 16]), position: Position::new(position) };
            Event { kind, id, data: "x".repeat(bytes) }
        });
        let mut batches = Batches(stream::iter(events).chain(stream::pending()).boxed().peekable());
        let mut found = Vec::new();
        for _ in 0..count {
            let Batch { gap, messages, end } = batches.next().await;
            found.push((gap.is_some(), messages.len(), end.position.get()));
        }
        found
    }

    #[tokio::test]
    async fn a_batch_is_limited_by_number_and_size() {
        assert_eq!(batches(vec![(Kind::Message, 10); 150], 2).await, [(false, 100, 100), (false, 50, 150)]);
        let sizes = [40_000, 40_000, 40_000, 200_000, 10].map(|bytes| (Kind::Message, bytes));
        assert_eq!(batches(sizes.into(), 4).await, [(false, 2, 2), (false, 1, 3), (false, 1, 4), (false, 1, 5)]);
        let after_gap = vec![(Kind::Gap, 25_000), (Kind::Message, 80_000)];
        assert_eq!(batches(after_gap, 2).await, [(true, 0, 1), (false, 1, 2)]);
    }

    #[tokio::test]
    async fn a_gap_comes_before_all_messages_of_its_batch() {
        let kinds = [Kind::Message, Kind::Gap, Kind::Gap, Kind::Message, Kind::Progress].map(|kind| (kind, 10));
        assert_eq!(batches(kinds.into(), 3).await, [(false, 1, 1), (true, 0, 2), (true, 1, 5)]);
    }
}
