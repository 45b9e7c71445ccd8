//! A parser of Server-Sent Events with all their fields, for clients that resume. It keeps no buffer between events.

use std::mem;
use std::time::Duration;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) name: String,
    pub(super) id: String,
    /// A single line of data. The servers never send more.
    pub(super) data: String,
}

#[derive(Debug, Default)]
pub(super) struct Parser {
    /// An incomplete line.
    line: Vec<u8>,
    event: Event,
    /// The value of the last `retry:` field.
    pub(super) retry: Option<Duration>,
}

impl Parser {
    /// Passes the events that these bytes complete to `each`.
    pub(super) fn feed(&mut self, bytes: &[u8], mut each: impl FnMut(Event)) {
        for piece in bytes.split_inclusive(|byte| *byte == b'\n') {
            self.line.extend_from_slice(piece);
            if !piece.ends_with(b"\n") {
                return;
            }

            let line = mem::take(&mut self.line);
            let line = String::from_utf8_lossy(line.trim_ascii_end());
            match line.split_once(':').map(|(name, value)| (name, value.strip_prefix(' ').unwrap_or(value))) {
                Some(("event", name)) => name.clone_into(&mut self.event.name),
                Some(("id", id)) => id.clone_into(&mut self.event.id),
                Some(("data", data)) => data.clone_into(&mut self.event.data),
                Some(("retry", ms)) => self.retry = ms.parse().ok().map(Duration::from_millis).or(self.retry),
                None if line.is_empty() && !self.event.data.is_empty() => each(mem::take(&mut self.event)),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sse_events_and_the_retry_field_are_parsed_regardless_of_chunk_boundaries() {
        let stream = "\r\n:\nretry: 1476\nevent: repl.ready\nid: k-1\ndata: {}\n\n: a: b\n\nid: k-2\ndata: {\"a\": 1}\n\nid: k-3\n";
        let event = |name: &str, id: &str, data: &str| Event { name: name.into(), id: id.into(), data: data.into() };
        for size in 1..=stream.len() {
            let mut parser = Parser::default();
            let mut events = Vec::new();
            for chunk in stream.as_bytes().chunks(size) {
                parser.feed(chunk, |event| events.push(event));
            }
            assert_eq!(events, [event("repl.ready", "k-1", "{}"), event("", "k-2", "{\"a\": 1}")], "pieces of {size}");
            assert_eq!(parser.retry, Some(Duration::from_millis(1476)));
        }
    }
}
