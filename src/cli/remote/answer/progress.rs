//! How far an answer has come. A pipe doesn't say why it ends, but the formats of Anthropic, OpenAI, Google and the AI SDK mark
//! where an answer begins and where it is finished. docs/reference/pipe.md has their table.

use std::collections::BTreeSet;
use std::mem;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::api::Object;
use crate::client::sse::SseEvent;

/// The beginnings of the types that the AI SDK may send between `start` and its first step.
const BEFORE_STEP: [&str; 6] = ["data-", "message-", "reasoning-", "source-", "text-", "tool-"];

/// The types with which the AI SDK answers after all.
const ANSWERING: [&str; 4] = ["text-delta", "tool-input-available", "tool-call", "file"];

/// The finish reasons and statuses that report an abort or an error. Limits and content filters are not failures.
const FAILURE_REASONS: &[&str] = &[
    // Servers that are compatible with OpenAI's chat: vLLM, Mistral, OpenRouter, DeepSeek and Z.AI.
    "abort",
    "aborted",
    "error",
    "insufficient_system_resource",
    "network_error",
    // OpenAI's responses and Gemini's interactions.
    "cancelled",
    "failed",
    // Anthropic.
    "schema_enforcement_failed",
    // Gemini.
    "MALFORMED_FUNCTION_CALL",
    "MALFORMED_RESPONSE",
    "MISSING_THOUGHT_SIGNATURE",
    "TOO_MANY_TOOL_CALLS",
    "UNEXPECTED_TOOL_CALL",
];

const DONE: &str = "[DONE]";

/// What the data of a provider's event may say about the answer. Each member may be anything.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ProviderData {
    #[serde(rename = "type")]
    kind: Value,
    event_type: Value,
    choices: Value,
    candidates: Value,
    error: Value,
    #[serde(rename = "errorText")]
    error_text: Value,
    model: Value,
    response: Value,
    interaction: Value,
    status: Value,
    delta: Value,
    #[serde(rename = "finishReason")]
    finish_reason: Value,
}

/// How a response has ended, in Anthropic's `delta`, OpenAI's `response` or Gemini's `interaction`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Outcome {
    stop_reason: Value,
    status: Value,
}

/// A member of OpenAI's `choices`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ChatChoice {
    index: Value,
    #[serde(deserialize_with = "even_null")]
    finish_reason: Option<Value>,
    #[serde(deserialize_with = "even_null")]
    delta: Option<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Delta {
    content: Value,
    tool_calls: Value,
}

/// A member of Gemini's `candidates`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Candidate {
    index: Value,
    finish_reason: Value,
    content: Value,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Content {
    role: Value,
    parts: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ContentPart {
    text: Value,
    function_call: Value,
    function_response: Value,
}

#[derive(Deserialize)]
struct FailedResponse {
    error: ProviderError,
}

#[derive(Deserialize)]
struct ProviderError {
    message: String,
}

/// What a choice or a candidate says.
#[derive(Default)]
struct Choice {
    index: u64,
    finish_reason: Value,
    has_content: bool,
}

#[derive(Default)]
pub(super) struct Progress {
    /// Whether the source is a provider, whose errors are final. The AI SDK and applications may go on after theirs.
    is_provider: bool,
    is_open: bool,
    /// An application's own events may begin with `start` too, so it only counts until one of those comes.
    has_started: bool,
    /// The choices, by their index.
    unfinished: BTreeSet<u64>,
    finished: BTreeSet<u64>,
    /// An error that fails the answer if it is the last event.
    held: Option<SseEvent>,
    /// The cause in an error part of the AI SDK that no answer has followed.
    unanswered: Option<String>,
}

impl Progress {
    /// Takes the next event, and calls `store` with those that the topic gets now.
    ///
    /// # Errors
    /// The event says that the answer has failed.
    pub(super) fn follow(&mut self, event: SseEvent, mut store: impl FnMut(SseEvent)) -> Result<(), String> {
        if let Some(SseEvent { kind, data }) = self.held.take() {
            if event.data == DONE {
                return Err(data);
            }
            // Nodes reserve this type.
            store(SseEvent { kind: if kind == "error" { "source.error".to_owned() } else { kind }, data });
        }
        let data: ProviderData = serde_json::from_str(&event.data).map(|Object(data)| data).unwrap_or_default();
        let (own, choices) = (data.kind.as_str().or(data.event_type.as_str()), data.choices());
        let kind = own.unwrap_or(&event.kind);
        self.is_provider |=
            !choices.is_empty() || matches!(kind, "message_start" | "response.created" | "interaction.created");

        let is_part = !self.is_provider && own == Some("error") && (is_set(&data.error_text) || self.is_open);
        let has_error = matches!(event.kind.as_str(), "" | "message") && is_set(&data.error);
        if event.kind == "error" || !is_part && (has_error || self.is_provider && own == Some("error")) {
            if self.is_provider {
                return Err(event.data);
            }
            self.held = Some(event);
            return Ok(());
        }
        let cause = |text: Option<&str>| text.unwrap_or(&event.data).to_owned();
        if is_part {
            self.unanswered.get_or_insert_with(|| cause(data.error_text.as_str()));
        } else if own == Some("finish") && data.finish_reason == "error" {
            self.unanswered.get_or_insert_with(|| ended_with("error"));
        } else if own.is_some_and(|own| ANSWERING.contains(&own)) {
            self.unanswered = None;
        }
        let failure = if kind == "response.failed" {
            Some(cause(object(&data.response).map(|FailedResponse { error }| error.message).as_deref()))
        } else if self.is_provider
            && let Some(reason) = data.failure_reason(kind, &choices)
        {
            Some(ended_with(reason))
        } else {
            (own == Some("abort") && (self.is_open || self.has_started)).then(|| "the answer was aborted".to_owned())
        };
        self.follow_type(own, kind, event.data == DONE);
        choices.iter().for_each(|choice| self.follow_choice(choice));
        store(event);
        failure.map_or(Ok(()), Err)
    }

    /// # Errors
    /// Why the answer is not whole, if its source ends here.
    pub(super) fn finish(self, is_within_event: bool) -> Result<(), String> {
        let is_unfinished = self.is_open || self.has_started || !self.unfinished.is_empty();
        let causes = [
            self.held.map(|error| error.data),
            is_within_event.then(|| "the input stops within an event".to_owned()),
            self.unanswered,
            is_unfinished.then(|| "the input stops before the provider's last event".to_owned()),
        ];
        causes.into_iter().flatten().next().map_or(Ok(()), Err)
    }

    fn follow_type(&mut self, own: Option<&str>, kind: &str, is_done: bool) {
        let is_before_step = kind == "file" || BEFORE_STEP.iter().any(|beginning| kind.starts_with(beginning));
        self.has_started = own == Some("start") || self.has_started && is_before_step;
        self.is_open = match kind {
            "message_start" | "response.created" | "interaction.created" | "start-step" | "text-start" => true,
            "message_stop" | "response.completed" | "response.incomplete" | "interaction.completed" | "finish" => false,
            _ => self.is_open && !is_done,
        };
        // Some providers send no `finish_reason`. One that does owes it for every choice.
        if is_done && mem::take(&mut self.finished).is_empty() {
            self.unfinished.clear();
        }
    }

    fn follow_choice(&mut self, &Choice { index, ref finish_reason, has_content }: &Choice) {
        if is_set(finish_reason) {
            self.finished.insert(index);
            self.unfinished.remove(&index);
        // Some providers send an empty chunk after the last one.
        } else if !self.finished.contains(&index) || has_content {
            self.finished.remove(&index);
            self.unfinished.insert(index);
        }
    }
}

impl ProviderData {
    /// The finish reason or the status in an event of this type, if it is one of [`FAILURE_REASONS`].
    fn failure_reason(&self, kind: &str, choices: &[Choice]) -> Option<&'static str> {
        let outcome = |member: &Value| object::<Outcome>(member).unwrap_or_default();
        let reasons = match kind {
            "message_delta" => vec![outcome(&self.delta).stop_reason],
            _ if kind.starts_with("response.") => vec![outcome(&self.response).status],
            _ if kind.starts_with("interaction.") => vec![outcome(&self.interaction).status, self.status.clone()],
            _ => choices.iter().map(|choice| choice.finish_reason.clone()).collect(),
        };
        reasons.iter().find_map(|reason| {
            // Gemini's OpenAI-compatible endpoint adds a prefix, as in `function_call_filter: MALFORMED_FUNCTION_CALL`.
            let reason = reason.as_str()?.rsplit(": ").next()?;
            FAILURE_REASONS.iter().copied().find(|failure| reason == *failure)
        })
    }

    /// Empty if they are an application's, such as those of a poll.
    fn choices(&self) -> Vec<Choice> {
        let choices: Vec<ChatChoice> = objects(&self.choices).collect();
        if choices.iter().any(|choice| choice.delta.is_some() || choice.finish_reason.is_some()) {
            return choices.iter().map(ChatChoice::progress).collect();
        }
        let candidates: Vec<Candidate> = objects(&self.candidates).collect();
        if candidates.iter().any(Candidate::is_of_gemini) {
            return candidates.iter().map(Candidate::progress).collect();
        }
        // Azure opens an answer with a chunk that has neither a choice nor a model.
        let is_opening = self.model == "" && self.choices.as_array().is_some_and(Vec::is_empty);
        is_opening.then(Choice::default).into_iter().collect()
    }
}

impl ChatChoice {
    fn progress(&self) -> Choice {
        let Delta { content, tool_calls } = self.delta.as_ref().and_then(object).unwrap_or_default();
        Choice {
            index: self.index.as_u64().unwrap_or_default(),
            finish_reason: self.finish_reason.clone().unwrap_or_default(),
            has_content: is_set(&content) || is_set(&tool_calls),
        }
    }
}

impl Candidate {
    fn is_of_gemini(&self) -> bool {
        let Content { role, parts } = object(&self.content).unwrap_or_default();
        is_set(&self.finish_reason) || parts.is_array() || role == "model"
    }

    fn progress(&self) -> Choice {
        let Content { parts, .. } = object(&self.content).unwrap_or_default();
        let has_content = objects(&parts).any(|ContentPart { text, function_call, function_response }| {
            [text, function_call, function_response].iter().any(is_set)
        });
        Choice {
            index: self.index.as_u64().unwrap_or_default(),
            finish_reason: self.finish_reason.clone(),
            has_content,
        }
    }
}

fn ended_with(reason: &str) -> String {
    format!("the provider ended the answer with the reason {reason}")
}

fn even_null<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Value>, D::Error> {
    Value::deserialize(from).map(Some)
}

fn object<T: DeserializeOwned>(member: &Value) -> Option<T> {
    Object::deserialize(member).ok().map(|Object(object)| object)
}

fn objects<T: DeserializeOwned>(list: &Value) -> impl Iterator<Item = T> {
    list.as_array().into_iter().flatten().filter_map(object)
}

fn is_set(member: &Value) -> bool {
    !(member.is_null() || *member == false || *member == 0 || *member == "")
}
