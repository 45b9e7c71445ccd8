//! Several publishes in one request, which succeed or fail separately.
//!
//! Each line takes the same steps as a request to its topic's route, and becomes the same command.

use std::borrow::Cow;
use std::collections::HashSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::Instant;
use utoipa::ToSchema;
use utoipa::openapi::Ref;

use super::publish::{self, BATCH_LINES_MAX, MessageBody, Publish, RetryAge};
use crate::api::Object;
use crate::api::messages::BatchMessage;
use crate::api::topics::TopicNameSchema;
use crate::auth::Action;
use crate::domain::{TopicName, WriterSeq};
use crate::http::body::{self, Json};
use crate::http::requester::Requester;
use crate::http::{App, ErrorCode, Problem};

/// An atomic publish to one topic.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schema(as = NewPublish)]
pub(crate) struct PublishBody<'a> {
    #[serde(borrow)]
    #[schema(value_type = TopicNameSchema)]
    topic: Cow<'a, str>,
    #[serde(borrow)]
    #[schema(value_type = Vec<MessageBody<'static>>, min_items = 1)]
    messages: Vec<Object<MessageBody<'a>>>,
    /// For a retry: the milliseconds since the first attempt, as in the query of the topic's route.
    age_ms: Option<u64>,
    /// The writer seq of the first message, as in the query of the topic's route.
    #[schema(value_type = Option<u64>, minimum = 1)]
    writer_seq: Option<NonZeroU64>,
}

/// A line whose messages are not parsed.
#[derive(Deserialize)]
struct Outline<'a> {
    #[serde(borrow)]
    topic: Cow<'a, str>,
    #[serde(borrow)]
    messages: Vec<&'a RawValue>,
}

/// The outcomes of separate publishes.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ResultsBody {
    /// One result for each line of the request, in the same order.
    results: Vec<PublishResult>,
}

/// The outcome of one line. It has either `messages` or `problem`.
#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct PublishResult {
    /// One result for each message of the line.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    messages: Option<Vec<BatchMessage>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(schema_with = problem_reference)]
    problem: Option<Problem>,
    /// The `Retry-After` of the problem, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    retry_after: Option<u64>,
}

/// Publish separately to many topics
///
/// Each line of the body is a publish to one topic, and has the outcome that it would have on that topic's route. Lines
/// succeed or fail separately, so the status is 200 even if all of them fail, and a malformed line fails alone. Blank
/// lines get no result. Lines are stored in no particular order, so a line is rejected if an earlier one has its topic.
/// All lines together have at most 1,000 messages.
#[utoipa::path(post, path = "/publishes", operation_id = "publishEach", tag = "messages",
    params(("ageMs" = Option<u64>, Query, description = "For a retry: the `ageMs` of each line that has none")),
    request_body(content((PublishBody<'static> = "application/x-ndjson"))),
    responses((status = 200, description = "Each line is stored, or has a problem", body = ResultsBody)))]
pub(crate) async fn publish(
    State(app): State<Arc<App>>,
    requester: Requester,
    RetryAge(age): RetryAge,
    request: Request,
) -> Result<Json<ResultsBody>, Problem> {
    let arrived = Instant::now();
    requester.caller.check_may_publish()?;
    let (head, body) = request.into_parts();
    let text = publish::read_lines(&app, &head, body).await?;

    // The commands are proposed together, so they share a log entry and its sync.
    let lines = parse_lines(&text, app.options.message_bytes_max, arrived)?;
    let lines = lines.into_iter().map(|line| line.map(|publish| Publish { age: publish.age.or(age), ..publish }));
    let results = lines.map(async |line| match async { store(&app, &requester, line?).await }.await {
        Ok(messages) => PublishResult { messages: Some(messages), ..PublishResult::default() },
        Err(problem) => {
            PublishResult { retry_after: problem.retry_after_seconds(), problem: Some(problem), messages: None }
        }
    });
    Ok(Json(ResultsBody { results: join_all(results).await }))
}

async fn store(app: &App, requester: &Requester, publish: Publish) -> Result<Vec<BatchMessage>, Problem> {
    let caller = &requester.caller;
    let topic = publish.topic.clone();
    if let Err(problem) = caller.check_topic_access(Some(Action::Publish), &topic) {
        app.record_publish_refusal(vec![Some(topic.clone())], &problem, caller.topic_denial(topic).as_ref());
        return Err(problem);
    }

    let stored = publish::admit_and_store(app, requester, publish).await;
    let mut stored = stored.inspect_err(|problem| app.record_publish_refusal(vec![Some(topic)], problem, None))?;
    app.redact_seqs(caller, &mut stored);
    Ok(stored.iter().map(|stored| app.to_batch_result(stored)).collect())
}

/// Returns each line's publish, or its problem.
///
/// # Errors
/// The request is empty, or has too many messages.
pub(crate) fn parse_lines(
    text: &[u8],
    message_bytes_max: usize,
    arrived: Instant,
) -> Result<Vec<Result<Publish, Problem>>, Problem> {
    let lines = publish::numbered_lines(text)?;
    let mut publishes = Vec::with_capacity(lines.len());
    let mut topics = HashSet::with_capacity(lines.len());
    let mut message_count = 0;

    for (number, line) in lines {
        let body = parse_line(line, message_bytes_max);

        // A line with an invalid message still counts, and claims its topic.
        let topic_and_count = match &body {
            Ok(body) => Some((body.topic.clone(), body.messages.len())),
            Err(_) => serde_json::from_slice(line).ok().map(|Outline { topic, messages }| (topic, messages.len())),
        };
        let (topic, count) = topic_and_count.unzip();
        message_count += count.unwrap_or(0);
        if message_count > BATCH_LINES_MAX {
            return Err(too_many_messages());
        }

        publishes.push(if topic.is_some_and(|topic| !topics.insert(topic)) {
            let detail = "An earlier line has this topic. Put all messages of a topic into one line.";
            Err(Problem::new(ErrorCode::InvalidBody, detail).at_line(number))
        } else {
            body.map_err(|problem| problem.at_line(number)).and_then(|body| body.into_publish(number, arrived))
        });
    }
    Ok(publishes)
}

fn parse_line(line: &[u8], message_bytes_max: usize) -> Result<PublishBody<'_>, Problem> {
    // Few lines are long enough to need these checks, which cost a second parse.
    if line.len() > message_bytes_max {
        let Outline { messages, .. } = body::parse(line)?;
        if messages.len() > BATCH_LINES_MAX {
            return Err(too_many_messages());
        }
        messages.iter().try_for_each(|text| publish::check_line_length(text.get().as_bytes(), message_bytes_max))?;
    }
    body::parse(line)
}

fn too_many_messages() -> Problem {
    Problem::new(ErrorCode::TooLarge, format!("Send at most {BATCH_LINES_MAX} messages."))
}

impl PublishBody<'_> {
    fn into_publish(self, line: usize, arrived: Instant) -> Result<Publish, Problem> {
        let topic = TopicName::parse(&self.topic)?;
        if self.messages.is_empty() {
            return Err(Problem::new(ErrorCode::InvalidBody, "Send at least one message in `messages`.").at_line(line));
        }

        let mut messages = Vec::with_capacity(self.messages.len());
        for Object(message) in self.messages {
            messages.push(message.into_message(None).map_err(|problem| problem.at_line(line))?);
        }
        publish::check_only_last_ends(messages.iter().map(|message| (line, message)))?;

        Ok(Publish {
            topic,
            messages,
            line_numbers: Vec::new(),
            age: self.age_ms.map(|millis| (Duration::from_millis(millis), arrived)),
            first_writer_seq: self.writer_seq.map(|number| WriterSeq::new(number.get())),
        })
    }
}

fn problem_reference() -> Ref {
    Ref::from_schema_name("Problem")
}
