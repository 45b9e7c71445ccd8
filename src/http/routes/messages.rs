//! Publishing to many topics in one request.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::publish::{self, MessageBody, RetryAge};
use crate::api::Object;
use crate::api::messages::{BatchMessage, LinesBody, StoredLine};
use crate::api::topics::TopicNameSchema;
use crate::auth::Action;
use crate::domain::{NewMessage, TopicName};
use crate::http::access::Caller;
use crate::http::body::{self, Json};
use crate::http::limits::Limit;
use crate::http::publish_admission::{PublishAdmission, TopicToCreate};
use crate::http::refusal::RefusedBatchTopics;
use crate::http::requester::Requester;
use crate::http::{App, ErrorCode, Problem};
use crate::node::{BatchError, Stored};
use crate::state::{BatchItem, ItemRefusal, Refusal};

/// A message to publish, and its topic.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewLine)]
pub(crate) struct LineBody<'a> {
    #[serde(borrow)]
    #[schema(value_type = TopicNameSchema)]
    topic: Cow<'a, str>,
    /// Any JSON with at most 64 levels of nesting.
    #[serde(borrow)]
    #[schema(value_type = serde_json::Value)]
    value: &'a RawValue,
    /// Metadata that is delivered with the message, as pairs of names and string values.
    #[serde(borrow, default)]
    #[schema(value_type = Option<std::collections::BTreeMap<String, String>>)]
    headers: Option<&'a RawValue>,
    /// The type of the SSE event. It must not be `open` or `error`, or start with `repl.`.
    #[serde(borrow, rename = "type", default)]
    #[schema(min_length = 1, max_length = 255, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    kind: Option<Cow<'a, str>>,
    /// Whether this is the last message of its topic. If so, no later line of the request may publish to that topic.
    end: Option<bool>,
    /// An idempotency key. Keys are scoped to their topic.
    #[serde(borrow, default)]
    #[schema(min_length = 1, max_length = 255, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    key: Option<Cow<'a, str>>,
}

/// What a batch's earlier lines have done: which topics they close, and whether they made this node catch up with the
/// leader.
#[derive(Debug, Default)]
struct EarlierLines {
    ended_topics: BTreeSet<TopicName>,
    has_caught_up_with_leader: bool,
}

/// Publish to many topics
///
/// Each line of the body is a JSON object with one message and its topic. The publish is atomic: either all lines are
/// stored consecutively, or none is. In an error response, `line` and `topic` identify the first rejected line. The
/// node checks the syntax and permissions of all lines before it checks their topics (for example, whether they exist).
#[utoipa::path(post, path = "/messages", operation_id = "publishAll", tag = "messages",
    params(("ageMs" = Option<u64>, Query, description = "For a retry: the milliseconds since the first attempt. If any \
        of the topics doesn't remember idempotency keys for that long, the request fails with 410 instead of risking \
        duplicates")),
    request_body(content((LineBody<'static> = "application/x-ndjson"))),
    responses(
        (status = 201, description = "At least one new message was stored. The body has one result for each \
            line", body = LinesBody),
        (status = 200, description = "Nothing new was stored, because every message had already been stored with the \
            same idempotency key. The body has one result for each line", body = LinesBody)))]
pub(crate) async fn publish(
    State(app): State<Arc<App>>,
    requester: Requester,
    age: RetryAge,
    request: Request,
) -> Result<Response, Problem> {
    requester.caller.check_may_publish()?;
    let (head, body) = request.into_parts();
    let text = publish::read_lines(&app, &head, body).await?;
    let lines = publish::numbered_lines(&text)?;

    let mut stored = match admit_and_store(&app, &requester, &lines, age).await {
        Ok(stored) => stored,
        Err(problem) => return Ok(batch_error_response(&requester.caller, &head, &lines, problem)),
    };

    app.redact_seqs(&requester.caller, &mut stored);
    let status = publish::status_of(&stored);
    let messages = stored.into_iter().map(|stored| {
        let BatchMessage { id, seq, repeated } = app.to_batch_result(&stored);
        StoredLine { topic: stored.message.topic.into(), id, seq, repeated }
    });
    Ok((status, Json(LinesBody { messages: messages.collect() })).into_response())
}

/// Builds the error response for a rejected batch. One bad line rejects the whole batch, so the topics of all lines are
/// attached for the diagnosis of missing messages.
fn batch_error_response(caller: &Caller, head: &Parts, lines: &[(usize, &[u8])], problem: Problem) -> Response {
    if let Some(topic) =
        problem.topic().filter(|topic| caller.check_topic_access(Some(Action::Publish), topic).is_err())
    {
        caller.record_topic_denial(head, topic);
    }
    let topics = lines.iter().map(|(_, text)| TopicName::parse(&topic_of_line(text)?).ok());
    (Extension(RefusedBatchTopics(topics.collect())), problem).into_response()
}

async fn admit_and_store(
    app: &App,
    requester: &Requester,
    lines: &[(usize, &[u8])],
    age: RetryAge,
) -> Result<Vec<Stored>, Problem> {
    let mut admission = PublishAdmission::begin(app, requester, lines.len())?;
    let stored = store_lines(app, &mut admission, lines, age).await;
    admission.settle(stored.as_deref());
    stored
}

async fn store_lines(
    app: &App,
    admission: &mut PublishAdmission<'_>,
    numbered_lines: &[(usize, &[u8])],
    RetryAge(age): RetryAge,
) -> Result<Vec<Stored>, Problem> {
    let requester = admission.requester;
    let mut messages = Vec::with_capacity(numbered_lines.len());
    let mut earlier = EarlierLines::default();
    for (number, text) in numbered_lines {
        let line = app.parse_and_authorize_line(requester, text, &mut earlier).await;
        messages.push(line.map_err(|problem| with_topic_of_line(text, problem.at_line(*number)))?);
    }

    let at_line = |problem: Problem, index: usize, topic: &TopicName| {
        problem.at_line(numbered_lines.get(index).expect("each line has a number").0).with("topic", topic.as_str())
    };

    let lines = app.node.batch_items(messages, app.write_deadline()).await?;
    let creation = |index: usize| TopicToCreate { index, topic: &lines.get(index).expect("one of the lines").topic };
    let creations = app.node.topic_creating_item_indexes(&lines).into_iter().map(creation).collect();
    admission.admit_creations(creations).await.map_err(|(at, problem)| at_line(problem, at.index, at.topic))?;

    let messages_by_topic: Vec<_> = lines.iter().map(BatchItem::topic_messages).collect();
    let deadline = app.publish_deadline(&messages_by_topic, age).await?;
    admission.admit_bytes(&messages_by_topic, deadline).await?;

    app.node.publish_items(lines, deadline).await.map_err(|error| match error {
        BatchError::Refused(index, topic, refusal) => {
            at_line(app.item_refusal_problem(requester, index, refusal), index, &topic)
        }
        BatchError::Write(error) => error.into(),
    })
}

pub(crate) fn parse_line(text: &[u8], message_bytes_max: usize) -> Result<(TopicName, NewMessage), Problem> {
    publish::check_line_length(text, message_bytes_max)?;
    let LineBody { topic, value, headers, kind, end, key } = body::parse(text)?;
    Ok((TopicName::parse(&topic)?, MessageBody { value, headers, kind, end, key }.into_message(None)?))
}

/// Adds the topic of a bad line to its problem, if the line names a topic.
fn with_topic_of_line(text: &[u8], problem: Problem) -> Problem {
    match topic_of_line(text) {
        Some(topic) if topic.len() <= TopicName::LEN_BYTES_MAX => problem.with("topic", topic),
        Some(_) | None => problem,
    }
}

fn topic_of_line(line: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct TopicField {
        topic: String,
    }
    serde_json::from_slice(line).ok().map(|Object(TopicField { topic })| topic)
}

impl App {
    /// Parses a line, and checks that the requester may publish it.
    async fn parse_and_authorize_line(
        &self,
        requester: &Requester,
        text: &[u8],
        earlier: &mut EarlierLines,
    ) -> Result<(TopicName, NewMessage), Problem> {
        let (topic, mut message) = parse_line(text, self.options.message_bytes_max)?;
        requester.caller.check_topic_access(Some(Action::Publish), &topic)?;

        if earlier.ended_topics.contains(&topic) {
            return Err(Problem::new(ErrorCode::InvalidBody, "An earlier line has `end`, which closes this topic."));
        }
        if message.end {
            Box::pin(self.check_end_permission(&requester.caller, &topic, &mut earlier.has_caught_up_with_leader))
                .await?;
            earlier.ended_topics.insert(topic.clone());
        }

        self.set_sender_and_keys(
            &requester.caller,
            &topic,
            slice::from_mut(&mut message),
            &mut earlier.has_caught_up_with_leader,
        )
        .await?;
        Ok((topic, message))
    }

    fn item_refusal_problem(&self, requester: &Requester, index: usize, refusal: ItemRefusal) -> Problem {
        match refusal {
            ItemRefusal::TopicNotFound => Refusal::TopicNotFound.into(),
            ItemRefusal::TopicEnded => Refusal::TopicEnded.into(),
            ItemRefusal::KeyReused => Refusal::KeyReused { line: index }.into(),
            ItemRefusal::TooLarge { bytes_max } => publish::larger_than_retention_problem(bytes_max),
            ItemRefusal::TopicsFull => {
                self.metrics.record_limit_refusal(Limit::Topics, requester);
                Refusal::TopicsFull.into()
            }
        }
    }
}
