//! How far an answer has come. A pipe doesn't say why it ends, but the formats of Anthropic, OpenAI and the AI SDK mark where an
//! answer begins and where it is finished.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::api::Object;
use crate::client::sse::SseEvent;

/// The beginnings of the types that the AI SDK may send between `start` and its first step.
const BEFORE_STEP: [&str; 6] = ["data-", "message-", "reasoning-", "source-", "text-", "tool-"];

/// What the data of a provider's event may say about the answer. Each member may be anything.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ProviderData {
    #[serde(rename = "type")]
    kind: Value,
    choices: Value,
    error: Value,
    error_text: Value,
    model: Value,
    response: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Choice {
    index: Value,
    finish_reason: Value,
    delta: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Delta {
    content: Value,
    tool_calls: Value,
}

#[derive(Deserialize)]
struct FailedResponse {
    error: ProviderError,
}

#[derive(Deserialize)]
struct ProviderError {
    message: String,
}

impl ProviderData {
    pub(super) fn parse(data: &str) -> Self {
        serde_json::from_str(data).map(|Object(data)| data).unwrap_or_default()
    }

    pub(super) fn has_error(&self) -> bool {
        is_set(&self.error)
    }
}

#[derive(Default)]
pub(super) struct Progress {
    is_open: bool,
    /// An application's own events may begin with `start` too, so it only counts until one of those comes.
    has_started: bool,
    /// OpenAI's choices, by their index.
    unfinished: BTreeSet<u64>,
    finished: BTreeSet<u64>,
}

impl Progress {
    /// # Errors
    /// The event says that the answer has failed.
    pub(super) fn follow(&mut self, event: &SseEvent, parsed: &ProviderData) -> Result<(), String> {
        let (own, is_done) = (parsed.kind.as_str(), event.data == "[DONE]");
        let kind = own.unwrap_or(&event.kind);
        let is_known = self.is_open || self.has_started;
        let cause = |text: Option<String>| Err(text.unwrap_or_else(|| event.data.clone()));
        match own {
            _ if kind == "response.failed" => {
                return cause(object(&parsed.response).map(|FailedResponse { error }| error.message));
            }
            Some("error") if is_known || is_set(&parsed.error_text) => {
                return cause(parsed.error_text.as_str().map(str::to_owned));
            }
            Some("abort") if is_known => return Err("the answer was aborted".to_owned()),
            _ => {}
        }
        let is_before_step = kind == "file" || BEFORE_STEP.iter().any(|beginning| kind.starts_with(beginning));
        self.has_started = own == Some("start") || self.has_started && is_before_step;
        self.is_open = match kind {
            "message_start" | "response.created" | "start-step" | "text-start" => true,
            "message_stop" | "response.completed" | "response.incomplete" | "finish" => false,
            _ => self.is_open && !is_done,
        };
        // Some providers send no `finish_reason`. One that does owes it for every choice.
        if is_done && std::mem::take(&mut self.finished).is_empty() {
            self.unfinished.clear();
        }
        // Azure opens an answer with a chunk that has neither a choice nor a model.
        if parsed.model.as_str() == Some("") && parsed.choices.as_array().is_some_and(Vec::is_empty) {
            self.follow_choice(&Choice::default());
        }
        let choices = parsed.choices.as_array().into_iter().flatten();
        choices.filter_map(object).for_each(|choice| self.follow_choice(&choice));
        Ok(())
    }

    pub(super) fn is_unfinished(&self) -> bool {
        self.is_open || self.has_started || !self.unfinished.is_empty()
    }

    fn follow_choice(&mut self, choice: &Choice) {
        let index = choice.index.as_u64().unwrap_or_default();
        let Delta { content, tool_calls } = object(&choice.delta).unwrap_or_default();
        if is_set(&choice.finish_reason) {
            self.finished.insert(index);
            self.unfinished.remove(&index);
        // Some providers send an empty chunk after the last one.
        } else if !self.finished.contains(&index) || is_set(&content) || is_set(&tool_calls) {
            self.finished.remove(&index);
            self.unfinished.insert(index);
        }
    }
}

fn object<T: DeserializeOwned>(member: &Value) -> Option<T> {
    Object::deserialize(member).ok().map(|Object(object)| object)
}

fn is_set(member: &Value) -> bool {
    !(member.is_null() || *member == false || *member == 0 || *member == "")
}
