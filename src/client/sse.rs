//! Parser for Server-Sent Events, as in the HTML standard (section 9.2.6).

use std::mem;
use std::time::Duration;

/// Larger than any event that a node sends.
pub(crate) const EVENT_BYTES_MAX: usize = 16 * 1024 * 1024;

/// How much text is kept, for error messages, of the lines that are not Server-Sent Events.
const UNKNOWN_BYTES_MAX: usize = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SseEvent {
    /// Empty if the event has no type.
    pub(crate) kind: String,
    pub(crate) data: String,
}

/// Parses a stream in chunks of any size.
#[derive(Debug, Default)]
pub(crate) struct Parser {
    /// The incomplete line.
    line: Vec<u8>,
    after_cr: bool,
    kind: String,
    data: String,
    /// The latest `id` field. It also applies to later events that have none.
    last_id: Option<String>,
    retry: Option<Duration>,
    unknown: String,
}

impl Parser {
    /// Calls `each` with every event that is complete, and the last id. Returns false if an event is too large.
    pub(crate) fn feed(&mut self, bytes: &[u8], mut each: impl FnMut(SseEvent, Option<&str>)) -> bool {
        for byte in bytes {
            let after_cr = mem::replace(&mut self.after_cr, *byte == b'\r');
            match byte {
                b'\n' if after_cr => {}
                b'\n' | b'\r' => {
                    let line = mem::take(&mut self.line);
                    if let Some(event) = self.end_line(&String::from_utf8_lossy(&line)) {
                        each(event, self.last_id.as_deref());
                    }
                }
                byte => self.line.push(*byte),
            }
        }
        self.line.len() + self.data.len() <= EVENT_BYTES_MAX
    }

    /// Whether the bytes so far stop within an event.
    pub(crate) fn is_within_event(&self) -> bool {
        !self.data.is_empty() || !self.kind.is_empty() || self.line.first().is_some_and(|first| *first != b':')
    }

    /// Takes the lines since the last call that are neither comments nor standard fields, up to [`UNKNOWN_BYTES_MAX`].
    pub(crate) fn take_unknown(&mut self) -> String {
        mem::take(&mut self.unknown)
    }

    /// How long to wait before reconnecting, if the stream has set it.
    pub(crate) fn retry(&self) -> Option<Duration> {
        self.retry
    }

    fn end_line(&mut self, line: &str) -> Option<SseEvent> {
        if line.is_empty() {
            let kind = mem::take(&mut self.kind);
            let mut data = mem::take(&mut self.data);
            // Removes the final line feed. An event without a `data` field has none, and is discarded.
            data.pop()?;
            return Some(SseEvent { kind, data });
        }

        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "event" => value.clone_into(&mut self.kind),
            "data" => {
                self.data.push_str(value);
                self.data.push('\n');
            }
            "id" if !value.contains('\0') => self.last_id = Some(value.to_owned()),
            "retry" if value.bytes().all(|byte| byte.is_ascii_digit()) => {
                self.retry = value.parse().ok().map(Duration::from_millis).or(self.retry);
            }
            "" | "id" | "retry" => {}
            _ if line.trim().is_empty() => {}
            _ => {
                if !self.unknown.is_empty() {
                    self.unknown.push('\n');
                }
                self.unknown.push_str(line);
                self.unknown.truncate(self.unknown.floor_char_boundary(UNKNOWN_BYTES_MAX));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_does_not_depend_on_where_the_stream_is_split_into_chunks() {
        let stream = ": hi\nretry: 1500\nid: 1\r\nevent: x\ndata: a\ndata:  b\r\rid: 2\n\ndata\n\ndata: ä\n\ndata: cut";
        let expected = [("x", "a\n b", Some("1")), ("", "", Some("2")), ("", "ä", Some("2"))];
        for cut in 0..=stream.len() {
            let mut parser = Parser::default();
            let mut found = Vec::new();
            for chunk in [&stream.as_bytes()[..cut], &stream.as_bytes()[cut..]] {
                assert!(parser.feed(chunk, |event, id| found.push((event.kind, event.data, id.map(str::to_owned)))));
            }
            let found: Vec<_> = found.iter().map(|(kind, data, id)| (&**kind, &**data, id.as_deref())).collect();
            assert_eq!(found, expected, "cut at {cut}");
            assert_eq!(parser.retry(), Some(Duration::from_millis(1500)));
        }
    }

    #[test]
    fn an_event_that_is_too_large_is_refused() {
        let mut parser = Parser::default();
        assert!(parser.feed(b"data: ", |_, _| ()));
        assert!(!parser.feed(&vec![b'x'; EVENT_BYTES_MAX + 1], |_, _| ()));
    }
}
