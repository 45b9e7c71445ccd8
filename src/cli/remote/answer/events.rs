//! Reads Server-Sent Events, such as a model's answer, and tells a whole answer from a part.

use std::io::{self, Read};

use super::progress::{Progress, ProviderData};
use crate::client::sse::{Parser, SseEvent};
use crate::text;

/// How much of an input that isn't SSE is kept, to say what it was: usually the provider's refusal.
const QUOTED_BYTES_MAX: usize = 1024;

/// Calls `send` with each event, until it returns false.
///
/// # Errors
/// Why the input is no complete answer.
pub(super) fn read(mut input: impl Read, mut send: impl FnMut(SseEvent) -> bool) -> Result<(), String> {
    let (mut parser, mut buffer, mut beginning, mut has_events) =
        (Parser::default(), [0; 16 * 1024], Vec::new(), false);
    let mut progress = Progress::default();
    loop {
        let mut bytes = match input.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => buffer.get(..length).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(format!("can't read the input: {error}")),
        };
        if beginning.is_empty() {
            bytes = text::strip_bom(bytes).map_err(|error| format!("can't read the input: {error}"))?;
        }
        beginning.extend(bytes.iter().take(QUOTED_BYTES_MAX - beginning.len()));
        let mut events = Vec::new();
        let fits = parser.feed(bytes, |event, _| events.push(event));
        for event in events {
            has_events = true;
            let parsed = ProviderData::parse(&event.data);
            // OpenAI reports an error by a member.
            if event.kind == "error" || matches!(event.kind.as_str(), "" | "message") && parsed.has_error() {
                return Err(event.data);
            }
            let followed = progress.follow(&event, &parsed);
            if !send(event) {
                return Ok(());
            }
            followed?;
        }
        if !fits {
            return Err("an event is too large".to_owned());
        }
    }
    match String::from_utf8_lossy(&beginning).trim() {
        "" if !has_events => Err("the input is empty".to_owned()),
        other if !has_events => Err(format!("the input has no events: {other}")),
        _ if parser.is_within_event() => Err("the input stops within an event".to_owned()),
        _ if progress.is_unfinished() => Err("the input stops before the provider's last event".to_owned()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values, and how the topic ends.
    fn check(input: &str) -> String {
        let mut sent = Vec::new();
        let result = read(input.as_bytes(), |event| {
            sent.push(event.data);
            true
        });
        format!("{sent:?} {}", result.err().as_deref().unwrap_or("complete"))
    }

    #[test]
    fn only_a_whole_answer_ends_its_topic_as_complete() {
        for (input, expected) in [
            (
                "\u{feff}data: a\r\ndata: b\r\n\r\n: ping\n\nevent: stop\ndata: [DONE]\n\n",
                r#"["a\nb", "[DONE]"] complete"#,
            ),
            ("data: a\n\nevent: error\ndata: overloaded\n\ndata: b\n\n", r#"["a"] overloaded"#),
            ("data: {\"error\":1}\n\n", r#"[] {"error":1}"#),
            ("data: {\"error\":false}\n\n", r#"["{\"error\":false}"] complete"#),
            ("data: a\n\ndata: b", r#"["a"] the input stops within an event"#),
            ("{\"error\": \"no key\"}\n", r#"[] the input has no events: {"error": "no key"}"#),
            ("", "[] the input is empty"),
            ("event: message_start\ndata: a\n\n", r#"["a"] the input stops before the provider's last event"#),
            ("event: message_start\ndata: a\n\nevent: message_stop\ndata: b\n\n", r#"["a", "b"] complete"#),
            (
                "data: {\"choices\":[{}]}\n\n",
                r#"["{\"choices\":[{}]}"] the input stops before the provider's last event"#,
            ),
        ] {
            assert_eq!(check(input), expected, "{input:?}");
        }
    }
}
