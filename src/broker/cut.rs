//! The last event of a raw stream that ends before its topic is complete.
//!
//! The SDKs of language models treat the end of a stream as the end of the answer. They all fail on an `event: error`
//! whose data has an `error` field, and show that field's `message`. The event has no id, so a client that resumes gets
//! either the same error again or the messages that it has missed.
//!
//! The clients of agent frameworks look for other fields: that of LangGraph for a `name` and a `message`, and those of
//! AG-UI and TanStack AI for the `type` `RUN_ERROR`. They give up at such an event, so only the error of an incomplete
//! topic has these fields. Only a run of AG-UI gets the `type`, because the AI SDK skips events of unknown types.

use serde_json::{Value, json};

use super::frame::{AuthReason, json_line};

/// The first line of the error event. Publishers can't use the event type `error`, so this line identifies the event.
const ERROR_EVENT_LINE: &str = "event: error\n";

/// The code of the errors after which it is useless to resume.
const TOPIC_INCOMPLETE: &str = "topic-incomplete";

/// How the types of AG-UI's events begin.
const AG_UI_PREFIXES: [&str; 10] =
    ["RUN_", "STEP_", "TEXT_", "TOOL_", "STATE_", "MESSAGES_", "ACTIVITY_", "REASONING_", "THINKING_", "SUBAGENT_"];

/// The reason why a raw stream ends before its topic is complete.
#[derive(Clone, Debug)]
pub(crate) enum Cut {
    Stopping,
    ReplayLimit,
    Unreadable,
    Auth(AuthReason),
    Gap,
    Deleted,
    /// The topic's final message has [headers](crate::domain::Headers::for_cut) that mark the topic as incomplete.
    /// `cause` is that message's value.
    Ended {
        reason: String,
        cause: Option<String>,
    },
}

impl Cut {
    pub(crate) fn encode(&self, out: &mut String) {
        let (code, status, title) = match self {
            Self::Stopping | Self::ReplayLimit | Self::Unreadable => {
                ("stream-interrupted", 503, "The stream was interrupted")
            }
            Self::Auth(_) => ("invalid-token", 401, "The token is no longer valid"),
            Self::Gap | Self::Deleted | Self::Ended { .. } => (TOPIC_INCOMPLETE, 410, "The topic is incomplete"),
        };
        let (reason, detail) = match self {
            Self::Stopping => ("stopping", "This node is stopping. Resume at another one."),
            Self::ReplayLimit => {
                ("replay-limit", "One response has no more history (`--replay-bytes-max`). Resume for more.")
            }
            Self::Unreadable => ("unreadable", "This node can't read its history. Resume at another one."),
            Self::Auth(AuthReason::Expired) => ("expired", "The token has expired. Resume with a new one."),
            Self::Auth(AuthReason::Revoked) => ("revoked", "The token was revoked."),
            Self::Gap => ("gap", "Messages are missing, since the topic no longer keeps them."),
            Self::Deleted => ("deleted", "The topic was deleted."),
            Self::Ended { reason, .. } if reason == "idle" => ("idle", "The writer fell silent (`endAfterSeconds`)."),
            Self::Ended { reason, cause } => (reason.as_str(), cause.as_deref().unwrap_or("The writer has failed.")),
        };

        let kind = format!("urn:repl:problem:{code}");
        let error = json!({
            "type": kind, "title": title, "status": status, "code": code, "reason": reason, "detail": detail, "message": detail,
        });

        let data = if code == TOPIC_INCOMPLETE {
            json!({ "error": error, "name": code, "message": detail })
        } else {
            json!({ "error": error })
        };
        encode_error(&data, out);
    }

    /// The offset at which the first error event in `events` ends, if there is one.
    pub(crate) fn error_event_end_offset(events: &[u8]) -> Option<usize> {
        let mut lines = events.split_inclusive(|byte| *byte == b'\n').scan(0, |end, line| {
            *end += line.len();
            Some((*end, line))
        });
        lines.find(|(_, line)| *line == ERROR_EVENT_LINE.as_bytes())?;
        lines.find(|(_, line)| *line == b"\n").map(|(end, _)| end)
    }

    /// Whether the first of `events` belongs to a run of AG-UI. Returns `None` if there are only comments.
    pub(crate) fn is_ag_ui(events: &[u8]) -> Option<bool> {
        events.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"data: ")).map(Self::is_ag_ui_data)
    }

    /// Whether `data` is that of an event of AG-UI.
    pub(crate) fn is_ag_ui_data(data: &[u8]) -> bool {
        let event: Value = serde_json::from_slice(data).unwrap_or_default();
        let kind = event.get("type").and_then(Value::as_str).unwrap_or_default();
        AG_UI_PREFIXES.iter().any(|prefix| kind.starts_with(prefix))
    }

    /// Adds AG-UI's `type` to the error event with which `events` end. Returns `None` if that error isn't final.
    pub(crate) fn with_run_error(events: &[u8]) -> Option<String> {
        let (before, event) = str::from_utf8(events).ok()?.rsplit_once(ERROR_EVENT_LINE)?;
        let mut data: Value = serde_json::from_str(event.strip_prefix("data: ")?).ok()?;
        let fields = data.as_object_mut().filter(|fields| fields.contains_key("message"))?;
        fields.insert("type".to_owned(), "RUN_ERROR".into());

        let mut out = before.to_owned();
        encode_error(&data, &mut out);
        Some(out)
    }
}

fn encode_error(data: &Value, out: &mut String) {
    out.push_str(ERROR_EVENT_LINE);
    json_line(out, |out| out.push_str(&data.to_string()));
    out.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(cut: &Cut) -> String {
        let mut event = String::new();
        cut.encode(&mut event);
        event
    }

    fn data_of(event: &str) -> Value {
        serde_json::from_str(event.strip_prefix("event: error\ndata: ").expect("an error event")).expect("JSON")
    }

    #[test]
    fn only_the_error_for_an_incomplete_topic_becomes_a_run_error_event() {
        let failed = encoded(&Cut::Ended { reason: "failed".to_owned(), cause: Some("Overloaded".to_owned()) });
        let mut expected = data_of(&failed);
        assert_eq!(expected, json!({ "error": expected["error"], "name": TOPIC_INCOMPLETE, "message": "Overloaded" }));

        expected["type"] = json!("RUN_ERROR");
        assert_eq!(data_of(&Cut::with_run_error(failed.as_bytes()).expect("a final error")), expected);

        for cut in [Cut::Stopping, Cut::ReplayLimit, Cut::Unreadable, Cut::Auth(AuthReason::Expired)] {
            let event = encoded(&cut);
            let data = data_of(&event);
            assert_eq!(data, json!({ "error": data["error"] }));
            assert_eq!(Cut::with_run_error(event.as_bytes()), None);
        }
    }

    #[test]
    fn an_ag_ui_stream_is_detected_by_its_first_event() {
        assert_eq!(Cut::is_ag_ui(b":\nid: a-1\ndata: {\"type\":\"TOOL_CALL_ARGS\"}\n\n"), Some(true));
        assert_eq!(Cut::is_ag_ui(b"data: {\"type\":\"response.created\"}\n\n"), Some(false));
        assert_eq!(Cut::is_ag_ui(b"data: RUN_STARTED\n\n"), Some(false));
        assert_eq!(Cut::is_ag_ui(b":\n"), None);
    }
}
