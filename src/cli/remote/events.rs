//! `repl pub --sse`: turns Server-Sent Events, such as a model's answer, into the messages of a topic.

use std::io::{self, Read};

use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::Object;
use crate::client::sse::{Parser, SseEvent};
use crate::text;

/// How much of an input that isn't SSE is kept, to say what it was: usually the provider's refusal.
const QUOTED_BYTES_MAX: usize = 1024;

/// The final message of a topic, given how its answer went.
pub(super) fn final_message(answer: &Result<(), String>) -> Value {
    let Err(cause) = answer else { return json!({ "value": null, "end": true }) };
    let cause: String = cause.chars().take(QUOTED_BYTES_MAX).collect();
    json!({ "value": cause, "headers": { "repl.end": "failed" }, "end": true })
}

/// Calls `send` with a message for each event, until it returns false.
///
/// # Errors
/// Why the input is no complete answer.
pub(super) fn read(mut input: impl Read, mut send: impl FnMut(Value) -> bool) -> Result<(), String> {
    let (mut parser, mut buffer, mut beginning, mut has_events) =
        (Parser::default(), [0; 16 * 1024], Vec::new(), false);
    let mut is_unfinished = false;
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
            is_unfinished = leaves_unfinished(&event).unwrap_or(is_unfinished);
            if !send(message(event)?) {
                return Ok(());
            }
        }
        if !fits {
            return Err("an event is too large".to_owned());
        }
    }
    match String::from_utf8_lossy(&beginning).trim() {
        "" if !has_events => Err("the input is empty".to_owned()),
        other if !has_events => Err(format!("the input has no events: {other}")),
        _ if parser.is_within_event() => Err("the input stops within an event".to_owned()),
        _ if is_unfinished => Err("the input stops before the provider's last event".to_owned()),
        _ => Ok(()),
    }
}

/// What the data of a provider's event may say about the answer. Each member may be anything.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ProviderData {
    #[serde(rename = "type")]
    kind: Value,
    choices: Value,
    error: Value,
}

#[derive(Deserialize)]
struct Choice {
    #[serde(default)]
    finish_reason: Value,
}

impl ProviderData {
    fn parse(data: &str) -> Self {
        serde_json::from_str(data).map(|Object(data)| data).unwrap_or_default()
    }

    fn first_choice(&self) -> Option<Choice> {
        Object::deserialize(self.choices.get(0)?).ok().map(|Object(choice)| choice)
    }
}

/// A pipe doesn't say why it ends. But the formats of Anthropic, OpenAI and the AI SDK mark where an answer begins and
/// where it is finished. `None` for other events.
fn leaves_unfinished(SseEvent { kind, data }: &SseEvent) -> Option<bool> {
    let parsed = ProviderData::parse(data);
    match parsed.kind.as_str().unwrap_or(kind) {
        "message_start" | "response.created" | "start-step" | "text-start" => Some(true),
        "message_stop" | "response.completed" | "response.incomplete" | "finish" => Some(false),
        _ if data == "[DONE]" => Some(false),
        _ => parsed.first_choice().map(|choice| !choice.finish_reason.is_string()),
    }
}

/// The error is the data of an event that reports one: by its type, or as OpenAI does, by a member `error`.
fn message(SseEvent { kind, data }: SseEvent) -> Result<Value, String> {
    let is_set = |member: &Value| !(member.is_null() || *member == false || *member == 0 || *member == "");
    let has_error = || is_set(&ProviderData::parse(&data).error);
    match kind.as_str() {
        "error" => Err(data),
        "" | "message" if has_error() => Err(data),
        "" | "message" => Ok(json!({ "value": data })),
        _ => Ok(json!({ "value": data, "type": kind })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values, and how the topic ends.
    fn check(input: &str) -> String {
        let mut sent = Vec::new();
        let result = read(input.as_bytes(), |message| {
            sent.push(message);
            true
        });
        let last = final_message(&result);
        let values: Vec<_> = sent.iter().map(|message| message["value"].as_str().expect("a string")).collect();
        format!("{values:?} {}", last["value"].as_str().unwrap_or("complete"))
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
