//! Reads Server-Sent Events, such as an LLM's answer, and detects whether they are complete.

use std::io::{self, Read};

use super::progress::Progress;
use crate::client::sse::{EVENT_BYTES_MAX, Parser, SseEvent};
use crate::text;

/// Calls `send` with each event to store, until it returns false.
///
/// # Errors
/// The reason why the input is not a complete answer.
pub(super) fn read(mut input: impl Read, mut send: impl FnMut(SseEvent) -> bool) -> Result<(), String> {
    let mut parser = Parser::default();
    let mut progress = Progress::default();
    let mut buffer = [0; 16 * 1024];
    let mut is_first_read = true;
    let mut has_events = false;
    let mut has_receiver = true;

    loop {
        let mut bytes = match input.read(&mut buffer) {
            Ok(0) => break,
            Ok(length) => buffer.get(..length).unwrap_or_default(),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(format!("can't read the input: {error}")),
        };
        if is_first_read {
            is_first_read = false;
            bytes = text::strip_bom(bytes).map_err(|error| format!("can't read the input: {error}"))?;
        }

        for line in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
            let mut complete = None;
            if !parser.feed(line, |event, _| complete = Some(event)) {
                return Err(format!("an event is too large: the limit is {} MiB", EVENT_BYTES_MAX / (1024 * 1024)));
            }
            let Some(event) = complete else { continue };
            let unknown = parser.take_unknown();
            if !unknown.is_empty() && !begins_with_field(&unknown) {
                return Err(no_event(&unknown));
            }

            has_events = true;
            progress.follow(event, |event| has_receiver = has_receiver && send(event))?;
            if !has_receiver {
                return Ok(());
            }
        }
    }

    let is_within_event = parser.is_within_event();
    parser.feed(b"\n", |_, _| ());
    match parser.take_unknown() {
        unknown if unknown.is_empty() && (has_events || is_within_event) => progress.finish(is_within_event),
        // An empty input counts as a failure, since it is all that `curl … | repl pub` gets if curl can't connect.
        unknown if unknown.is_empty() => Err("the input has no events".to_owned()),
        unknown if has_events => Err(no_event(&unknown)),
        unknown if is_from_ollama(&unknown) => {
            Err("the input has no events: use Ollama's /v1/chat/completions".to_owned())
        }
        // The text is usually the provider's error response.
        unknown => Err(format!("the input has no events: {unknown}")),
    }
}

/// Whether a text begins like an SSE field. That is no error: the standard tells readers to ignore unknown fields.
fn begins_with_field(text: &str) -> bool {
    let name = text.split([':', '\n']).next().unwrap_or_default();
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-'))
}

/// Ollama's own API sends lines of JSON, each with the member `done`.
fn is_from_ollama(text: &str) -> bool {
    let is_boolean = |rest: &str| rest.starts_with("true") || rest.starts_with("false");
    text.split(r#""done":"#).skip(1).map(str::trim_start).any(is_boolean)
}

fn no_event(text: &str) -> String {
    format!("the input has text that is no event: {text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the data of the events that would be published, followed by the error or by "complete".
    fn check(input: &str) -> String {
        let mut sent = Vec::new();
        let result = read(input.as_bytes(), |event| {
            sent.push(event.data);
            true
        });
        format!("{sent:?} {}", result.err().as_deref().unwrap_or("complete"))
    }

    #[test]
    fn only_a_complete_llm_response_closes_its_topic_without_an_error() {
        for (input, expected) in [
            (
                "\u{feff}data: a\r\ndata: b\r\n\r\n: ping\n\nevent: stop\ndata: [DONE]\n\n",
                r#"["a\nb", "[DONE]"] complete"#,
            ),
            ("data: a\n\nevent: error\ndata: overloaded\n\n", r#"["a"] overloaded"#),
            ("data: {\"error\":1}\n\n", r#"[] {"error":1}"#),
            ("data: {\"error\":false}\n\n", r#"["{\"error\":false}"] complete"#),
            ("data: a\n\ndata: b", r#"["a"] the input stops within an event"#),
            ("{\"error\": \"no key\"}\n", r#"[] the input has no events: {"error": "no key"}"#),
            ("", "[] the input has no events"),
            ("event: message_start\ndata: a\n\n", r#"["a"] the input stops before the provider's last event"#),
            ("event: message_start\ndata: a\n\nevent: message_stop\ndata: b\n\n", r#"["a", "b"] complete"#),
            (
                "data: {\"choices\":[{\"delta\":{}}]}\n\n",
                r#"["{\"choices\":[{\"delta\":{}}]}"] the input stops before the provider's last event"#,
            ),
        ] {
            assert_eq!(check(input), expected, "{input:?}");
        }
    }

    #[test]
    fn the_error_for_an_oversized_event_names_the_limit() {
        let input = format!("data: {}", "x".repeat(EVENT_BYTES_MAX));
        assert_eq!(check(&input), "[] an event is too large: the limit is 16 MiB");
    }

    #[test]
    fn fuzz_llm_provider_response_streams() {
        let corpus = [
            "event: error\ndata: a\n\nping\n\ndata: {\"type\":\"error\",\"errorText\":\"ä\"}\r\n\r\n<h1>",
            "data: {\"choices\":[{\"index\":1,\"delta\":{\"content\":\"a\"},\"finish_reason\":null}]}\n\ndata: [DONE]\n\n",
            "data: {\"candidates\":[{\"content\":{\"parts\":[{\"text\":\"a\"}]},\"finishReason\":\"STOP\"}]}\n\n",
        ];
        crate::fuzz::Target::new("answers of providers", corpus.map(Vec::from).into()).run(|input| {
            drop(read(input, |event| {
                assert_ne!(event.kind, "error", "nodes refuse that type");
                true
            }));
        });
    }
}
