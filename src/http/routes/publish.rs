//! Publishing: one message as JSON, or a batch as NDJSON.

use std::borrow::Cow;
use std::num::NonZeroU64;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::{FromRequest, FromRequestParts, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::history::Message;
use super::unknown_parameters::is_similar;
use crate::api::messages::{BatchBody, BatchMessage};
use crate::domain::{
    Cursor, EndPermission, EventType, Headers, IdempotencyKey, JsonText, NewMessage, Seq, TopicName, WriterSeq,
};
use crate::http::access::{self, Caller, Topic};
use crate::http::body::{self, JSON, Json};
use crate::http::path::{HadUnescapedSlashes, TopicPath};
use crate::http::publish_admission::{PublishAdmission, TopicToCreate};
use crate::http::query::invalid;
use crate::http::requester::Requester;
use crate::http::{App, ErrorCode, Problem};
use crate::node::{Stored, WriteError};
use crate::state::{Refusal, TopicMessages};

/// Limit on lines per batch. With the byte limit, it bounds the size of a log entry, since a batch is one entry.
pub(crate) const BATCH_LINES_MAX: usize = 1_000;

pub(crate) const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;

const MESSAGE_SIZE_SETTING: &str = "message-bytes-max";

const NDJSON: &str = "application/x-ndjson";

const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// A message to publish.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewMessage)]
pub(crate) struct MessageBody<'a> {
    /// Any JSON with at most 64 levels of nesting. Stored as it was sent, except for insignificant whitespace.
    #[serde(borrow)]
    #[schema(value_type = serde_json::Value)]
    pub(super) value: &'a RawValue,
    /// Metadata that is delivered with the message, as pairs of names and string values.
    #[serde(borrow, default)]
    #[schema(value_type = Option<std::collections::BTreeMap<String, String>>)]
    pub(super) headers: Option<&'a RawValue>,
    /// The type of the SSE event. It must not be `open` or `error`, or start with `repl.`.
    #[serde(borrow, rename = "type", default)]
    #[schema(min_length = 1, max_length = 255, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub(super) kind: Option<Cow<'a, str>>,
    /// Whether this is the last message of the topic. Later messages are rejected. In a batch only the last line may
    /// set `end`. It needs the `manage` permission, or a backend's token (`service`). For a user's inbox (`inbox:USER`), or a
    /// topic whose `endPermission` is `manage`, a backend needs that permission too.
    pub(super) end: Option<bool>,
    /// An idempotency key, like the `Idempotency-Key` header of a single message.
    #[serde(borrow, default)]
    #[schema(min_length = 1, max_length = 255, pattern = r"^[^\x00-\x1f\x7f-\x9f]+$")]
    pub(super) key: Option<Cow<'a, str>>,
}

#[derive(Debug, ToSchema)]
#[serde(untagged)]
#[expect(dead_code, reason = "only for the OpenAPI schema: messages are serialized by hand")]
enum Published {
    Message(Message),
    Batch(BatchBody),
}

/// Publish
///
/// Publishes a single message, or a batch as `application/x-ndjson`. A batch is atomic: either all of its messages are
/// stored consecutively, or none is. The response is sent once a majority of the voting nodes has the messages on disk
/// and this node can serve them.
#[utoipa::path(post, path = "/topics/{topic}", operation_id = "publish", tag = "messages",
    params(
        TopicPath,
        ("Idempotency-Key" = Option<String>, Header, description = "Makes retries safe: while the topic remembers this \
            key, the message is stored only once, however often it is sent. In a batch, give each line a `key` \
            instead", min_length = 1, max_length = 255),
        ("ageMs" = Option<u64>, Query, description = "For a retry: the milliseconds since the first attempt. If the \
            topic doesn't remember idempotency keys for that long, the request fails with 410 instead of risking \
            duplicates"),
        ("writerSeq" = Option<u64>, Query, description = "A sequence number that the publisher assigns to the message, \
            to detect a competing publisher. In a batch, lines are numbered consecutively from this value. The number \
            must be higher than every earlier `writerSeq` in the topic, unless the message is a retry whose \
            idempotency key the topic remembers. Topics that record senders (inboxes, and topics that match \
            `--sender`) ignore this parameter", minimum = 1)),
    request_body(content(
        (MessageBody<'static> = "application/json"),
        (MessageBody<'static> = "application/x-ndjson"))),
    responses(
        (status = 201, description = "At least one new message was stored. The body is the stored message or, for a \
            batch, one result for each line", body = Published),
        (status = 200, description = "Nothing new was stored, because every message had already been stored with the \
            same idempotency key. The body is the stored message or, for a batch, one result for each \
            line", body = Published)))]
pub(crate) async fn publish(
    State(app): State<Arc<App>>,
    topic: Topic<access::Publish>,
    requester: Requester,
    unescaped_slashes: Option<Extension<HadUnescapedSlashes>>,
    RetryAge(age): RetryAge,
    FirstWriterSeq(first_writer_seq): FirstWriterSeq,
    publication: PublishPayload,
) -> Result<Response, Problem> {
    let is_batch = matches!(publication, PublishPayload::Batch(_));
    let (line_numbers, messages) = match publication {
        PublishPayload::One(message) => (Vec::new(), vec![message]),
        PublishPayload::Batch(messages) => messages.into_iter().unzip(),
    };
    if unescaped_slashes.is_some() {
        app.reject_mistaken_route(&topic.name)?;
    }

    let publish = Publish { topic: topic.name, messages, line_numbers, age, first_writer_seq };
    let mut stored = admit_and_store(&app, &requester, publish).await?;
    app.redact_seqs(&requester.caller, &mut stored);

    let status = status_of(&stored);
    Ok(match stored.as_slice() {
        [one] if !is_batch => (status, [(CONTENT_TYPE, JSON)], app.message_json(&one.message)).into_response(),
        stored => {
            let messages = stored.iter().map(|stored| app.to_batch_result(stored)).collect();
            (status, Json(BatchBody { messages })).into_response()
        }
    })
}

/// Messages for one topic, which are stored atomically.
#[derive(Debug)]
pub(crate) struct Publish {
    pub(super) topic: TopicName,
    pub(super) messages: Vec<NewMessage>,
    /// The line number of each message of a batch. It is empty if the messages have no lines of their own.
    pub(super) line_numbers: Vec<usize>,
    pub(super) age: Option<(Duration, Instant)>,
    pub(super) first_writer_seq: Option<WriterSeq>,
}

/// Applies the limits to a publish that the caller is permitted to make, and writes it.
pub(super) async fn admit_and_store(
    app: &App,
    requester: &Requester,
    publish: Publish,
) -> Result<Vec<Stored>, Problem> {
    let mut admission = PublishAdmission::begin(app, requester, publish.messages.len())?;
    let stored = store_messages(app, &mut admission, publish).await;
    admission.settle(stored.as_deref());
    stored
}

/// 200 if all messages were duplicates, and otherwise 201.
pub(super) fn status_of(stored: &[Stored]) -> StatusCode {
    if stored.iter().all(|stored| stored.repeated) { StatusCode::OK } else { StatusCode::CREATED }
}

async fn store_messages(
    app: &App,
    admission: &mut PublishAdmission<'_>,
    Publish { topic, mut messages, line_numbers, age, first_writer_seq }: Publish,
) -> Result<Vec<Stored>, Problem> {
    let requester = admission.requester;
    let at_line = |problem: Problem, at: usize| match line_numbers.get(at) {
        Some(line) => problem.at_line(*line),
        None => problem,
    };

    if !app.node.knows_topic(&topic) && (app.is_inbox(&topic) || app.node.creates_topic(&topic)) {
        let creation = TopicToCreate { index: 0, topic: &topic };
        admission.admit_creations(vec![creation]).await.map_err(|(_, problem)| problem)?;
    }
    if messages.iter().any(|message| message.end) {
        Box::pin(app.check_end_permission(&requester.caller, &topic, &mut false)).await?;
    }
    app.set_sender_and_keys(&requester.caller, &topic, &mut messages, &mut false).await?;

    let messages_by_topic = [(&topic, messages.as_slice())];
    let deadline = app.publish_deadline(&messages_by_topic, age).await?;
    if let Some((line, bytes_max)) = app.node.first_too_large(&topic, &messages, deadline).await? {
        return Err(at_line(larger_than_retention_problem(bytes_max), line));
    }
    admission.admit_bytes(&messages_by_topic, deadline).await?;

    // A topic that records each message's sender, such as an inbox, has many publishers. It ignores `writerSeq`, so
    // that one publisher's high number can't block the others.
    let ignores_writer_seq = first_writer_seq.is_some() && app.node.stamps_sender(&topic);
    let first_writer_seq = if ignores_writer_seq { None } else { first_writer_seq };
    let stored = app.node.publish(topic, messages, first_writer_seq, deadline).await;
    stored.inspect_err(|error| app.record_limit_refusal(requester, error)).map_err(|error| match error {
        WriteError::Refused(Refusal::KeyReused { line } | Refusal::WriterSeqReused { line }) => {
            at_line(error.into(), line)
        }
        _ => error.into(),
    })
}

/// `?ageMs=`: the time since a retry's first attempt, and the instant at which this node read it.
#[derive(Debug)]
pub(crate) struct RetryAge(pub(super) Option<(Duration, Instant)>);

impl<S: Sync> FromRequestParts<S> for RetryAge {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let millis = parse_query_parameter(parts, "ageMs", "a number of milliseconds")?;
        Ok(Self(millis.map(|millis| (Duration::from_millis(millis), Instant::now()))))
    }
}

/// `?writerSeq=`: the writer seq of the request's first message.
#[derive(Debug)]
pub(crate) struct FirstWriterSeq(Option<WriterSeq>);

impl<S: Sync> FromRequestParts<S> for FirstWriterSeq {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        let number: Option<NonZeroU64> = parse_query_parameter(parts, "writerSeq", "a whole number from 1")?;
        Ok(Self(number.map(|number| WriterSeq::new(number.get()))))
    }
}

fn parse_query_parameter<T: FromStr>(parts: &Parts, name: &str, expected: &str) -> Result<Option<T>, Problem> {
    let mut pairs = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes());
    let value = pairs.find(|(key, _)| key == name).map(|(_, value)| value);
    value.map(|value| value.parse().map_err(|_| invalid(name, expected))).transpose()
}

/// The body of a publish.
#[derive(Debug)]
pub(crate) enum PublishPayload {
    One(NewMessage),
    Batch(Vec<(usize, NewMessage)>),
}

impl FromRequest<Arc<App>> for PublishPayload {
    type Rejection = Problem;

    async fn from_request(request: Request, app: &Arc<App>) -> Result<Self, Problem> {
        let (parts, body) = request.into_parts();
        let message_bytes_max = app.options.message_bytes_max;
        match body::media_type(&parts.headers)?.as_str() {
            JSON => {
                let key = idempotency_key(&parts.headers)?;
                let text = body::read(body, message_bytes_max, || access::recheck_credential(app, &parts)).await;
                let text = text.map_err(|problem| problem.with_size_limit_setting(MESSAGE_SIZE_SETTING))?;
                Ok(Self::One(parse_message(&text, key)?))
            }
            NDJSON => Ok(Self::Batch(parse_batch(&read_lines(app, &parts, body).await?, message_bytes_max)?)),
            _ => Err(body::unsupported_media_type("application/json` or `application/x-ndjson")),
        }
    }
}

pub(crate) fn idempotency_key(headers: &HeaderMap) -> Result<Option<IdempotencyKey>, Problem> {
    let mut values = headers.get_all(IDEMPOTENCY_KEY).into_iter();
    let key = values.next().map(|value| std::str::from_utf8(value.as_bytes()));
    match (key, values.next()) {
        (None, _) => Ok(None),
        (Some(Ok(key)), None) => Ok(Some(IdempotencyKey::parse(&unquote_key(key))?)),
        (Some(_), _) => Err(Problem::new(ErrorCode::InvalidKey, "Send one Idempotency-Key header, in UTF-8.")),
    }
}

/// Removes the quotes and escapes from an `Idempotency-Key` header (RFC 8941, section 3.3.3). The IETF draft for the
/// header requires quotes, but most clients send the bare key. Both forms give the same key.
fn unquote_key(key: &str) -> Cow<'_, str> {
    let Some(quoted) = key.strip_prefix('"').and_then(|key| key.strip_suffix('"')) else { return key.into() };
    let mut escaped = false;
    let keep = |letter: &char| {
        escaped = *letter == '\\' && !escaped;
        !escaped
    };
    quoted.chars().filter(keep).collect()
}

/// Reads an NDJSON body.
pub(super) async fn read_lines(app: &App, parts: &Parts, body: Body) -> Result<Bytes, Problem> {
    if body::media_type(&parts.headers)? != NDJSON {
        return Err(body::unsupported_media_type(NDJSON));
    }
    if idempotency_key(&parts.headers)?.is_some() {
        let detail = "Give each message a `key` instead of sending an Idempotency-Key header.";
        return Err(Problem::new(ErrorCode::InvalidKey, detail));
    }
    body::read(body, BATCH_BYTES_MAX, || access::recheck_credential(app, parts)).await
}

/// The lines of a batch, each with its number. Blank lines are skipped.
pub(super) fn numbered_lines(text: &[u8]) -> Result<Vec<(usize, &[u8])>, Problem> {
    let lines = (1..).zip(text.split(|byte| *byte == b'\n')).filter(|(_, line)| !line.trim_ascii().is_empty());
    let lines: Vec<_> = lines.take(BATCH_LINES_MAX + 1).collect();
    if lines.len() > BATCH_LINES_MAX {
        let problem = Problem::new(ErrorCode::TooLarge, format!("Send at most {BATCH_LINES_MAX} lines."));
        return Err(problem.with("maxLines", BATCH_LINES_MAX));
    }
    if lines.is_empty() {
        return Err(Problem::new(ErrorCode::InvalidBody, "Send one message per line, and at least one.").at_line(1));
    }
    Ok(lines)
}

pub(super) fn check_line_length(line: &[u8], message_bytes_max: usize) -> Result<(), Problem> {
    if line.trim_ascii_end().len() > message_bytes_max {
        return Err(body::too_large(message_bytes_max).with_size_limit_setting(MESSAGE_SIZE_SETTING));
    }
    Ok(())
}

/// The messages of a batch, each with the number of its line.
pub(crate) fn parse_batch(text: &[u8], message_bytes_max: usize) -> Result<Vec<(usize, NewMessage)>, Problem> {
    let parse = |(number, line): (usize, &[u8])| {
        let message = check_line_length(line, message_bytes_max).and_then(|()| parse_message(line, None));
        Ok((number, message.map_err(|problem| problem.at_line(number))?))
    };
    let messages: Vec<_> = numbered_lines(text)?.into_iter().map(parse).collect::<Result<_, Problem>>()?;
    check_only_last_ends(messages.iter().map(|(number, message)| (*number, message)))?;
    Ok(messages)
}

/// Checks the messages of one topic, each with the number of its line.
pub(super) fn check_only_last_ends<'a>(
    mut messages: impl Iterator<Item = (usize, &'a NewMessage)>,
) -> Result<(), Problem> {
    if let Some((number, _)) = messages.find(|(_, message)| message.end)
        && messages.next().is_some()
    {
        let detail = "Only the last message can have `end`, which closes the topic.";
        return Err(Problem::new(ErrorCode::InvalidBody, detail).at_line(number));
    }
    Ok(())
}

pub(crate) fn parse_message(text: &[u8], key: Option<IdempotencyKey>) -> Result<NewMessage, Problem> {
    body::parse::<MessageBody<'_>>(text)?.into_message(key)
}

impl MessageBody<'_> {
    pub(super) fn into_message(self, key: Option<IdempotencyKey>) -> Result<NewMessage, Problem> {
        let key = match (key, self.key) {
            (key, None) => key,
            (None, Some(key)) => Some(IdempotencyKey::parse(&key)?),
            (Some(_), Some(_)) => {
                return Err(Problem::new(
                    ErrorCode::InvalidKey,
                    "Send the key as `key` or as Idempotency-Key, not both.",
                ));
            }
        };

        // PHP encodes an empty map as `[]`.
        let headers = self.headers.filter(|headers| !is_empty_array(headers));
        let message = NewMessage::new(
            JsonText::from_raw(self.value)?,
            headers.map(Headers::from_raw).transpose()?.unwrap_or_default(),
            self.kind.map(|kind| EventType::parse(&kind)).transpose()?,
            key,
        );
        Ok(if self.end == Some(true) { message.closing_topic() } else { message })
    }
}

fn is_empty_array(json: &RawValue) -> bool {
    json.get().strip_prefix('[').is_some_and(|rest| rest.trim_start() == "]")
}

pub(super) fn larger_than_retention_problem(bytes_max: u64) -> Problem {
    let detail = format!(
        "The topic keeps at most {bytes_max} bytes, and this message alone has more. Send a smaller one, or raise `maxBytes` \
         with `PATCH /topics/{{topic}}`."
    );
    Problem::new(ErrorCode::TooLarge, detail).with("maxBytes", bytes_max)
}

impl App {
    /// Derives the idempotency keys to store, and sets the sender if the topic records senders. A sender in the request
    /// is replaced or removed instead of rejected, because programs forward messages with their headers. Only a
    /// backend's is stored, and only in a topic that doesn't record senders.
    ///
    /// `has_caught_up_with_leader` ensures that a request waits for the leader only once.
    pub(super) async fn set_sender_and_keys(
        &self,
        caller: &Caller,
        topic: &TopicName,
        messages: &mut [NewMessage],
        has_caught_up_with_leader: &mut bool,
    ) -> Result<(), WriteError> {
        let credential = caller.credential();
        if self.node.stamps_sender(topic) {
            let subject = credential.and_then(|one| one.identity.subject.as_deref());
            // Setting the sender doesn't change the fingerprint by which a retry is recognized, because another worker
            // of the same backend may send the retry.
            for message in messages.iter_mut() {
                message.headers = message.headers.with_sender(subject);
            }
            self.node.derive_idempotency_keys(topic, messages, credential.map(|one| one.key_scope(topic)).as_ref());
            return Ok(());
        }

        if !caller.is_backend_in(topic) {
            for message in messages.iter_mut().filter(|message| message.headers.has_sender()) {
                message.headers = message.headers.with_sender(None);
            }
        }

        let has_keys = messages.iter().any(|message| message.key.is_some());
        let Some(scope) = credential.filter(|_| has_keys).and_then(|one| one.user_key_scope(topic)) else {
            self.node.derive_idempotency_keys(topic, messages, None);
            return Ok(());
        };
        if !*has_caught_up_with_leader && !self.node.has_only_separate_user_keys() {
            self.node.read_barrier(self.write_deadline()).await?;
            *has_caught_up_with_leader = true;
        }
        self.node.derive_user_keys(topic, messages, &scope);
        Ok(())
    }

    /// Clears the seq of messages sent to inboxes that the caller may not inspect.
    pub(super) fn redact_seqs(&self, caller: &Caller, stored: &mut [Stored]) {
        for Stored { message, .. } in stored {
            if self.is_inbox(&message.topic) && caller.check_topic_access(None, &message.topic).is_err() {
                // The seq would reveal how many messages the inbox's owner gets.
                message.seq = Seq::new(0);
            }
        }
    }

    /// Checks whether the caller may end the topic. `has_caught_up_with_leader` ensures that a request waits for the
    /// leader only once.
    pub(super) async fn check_end_permission(
        &self,
        caller: &Caller,
        topic: &TopicName,
        has_caught_up_with_leader: &mut bool,
    ) -> Result<(), Problem> {
        let Err(refusal) = caller.check_may_end_topic(topic) else { return Ok(()) };
        if self.is_inbox(topic) || !caller.is_backend_in(topic) {
            return Err(refusal);
        }

        // Catch up with the leader first, since the topic's `endPermission` may just have been changed through another
        // node.
        if !std::mem::replace(has_caught_up_with_leader, true) {
            self.node.read_barrier(self.write_deadline()).await?;
        }
        if self.node.topic_end_settings(topic).permission == EndPermission::Manage { Err(refusal) } else { Ok(()) }
    }

    /// Rejects a publish whose path looks like a mistaken route, such as `/topics/a/publish`, so that it doesn't create
    /// the topic `a/publish`.
    fn reject_mistaken_route(&self, topic: &TopicName) -> Result<(), Problem> {
        const SUBROUTES: [&str; 5] = ["messages", "occupancy", "presence", "publish", "sse"];
        let (parent, last) = topic.as_str().rsplit_once('/').unwrap_or_default();
        if !SUBROUTES.iter().any(|route| is_similar(last, route)) || self.node.knows_topic(topic) {
            return Ok(());
        }
        let detail = format!(
            "There is no topic `{topic}`. Did you mean `{parent}`? Messages are posted to `/topics/{{topic}}` itself. If the name \
             is right, write its slashes as `%2F`, or create the topic with `POST /topics`."
        );
        Err(Problem::new(ErrorCode::TopicNotFound, detail))
    }

    /// The write deadline. A retry must also complete before its idempotency keys leave the deduplication window.
    pub(super) async fn publish_deadline(
        &self,
        messages_by_topic: &[TopicMessages<'_>],
        age: Option<(Duration, Instant)>,
    ) -> Result<Instant, Problem> {
        let deadline = self.write_deadline();
        let Some((age, arrived)) = age else { return Ok(deadline) };
        let dedup_window = self.node.writer().shortest_dedup_window(messages_by_topic, deadline).await?;

        // Add the time that the request has spent on this node, which may include waiting for an election.
        let age = age.saturating_add(arrived.elapsed());
        let left = dedup_window.checked_sub(age).ok_or_else(|| {
            Problem::new(
                ErrorCode::KeyForgotten,
                format!(
                    "The message was first sent {} ms ago. Either the topic remembers idempotency keys for only {} ms \
                     (`--key-max-age`, `--key-max-count`, `--key-max-total`), or the topic was deleted in the \
                     meantime. The message may have been stored: check the topic before you resend it with a new key.",
                    age.as_millis(),
                    dedup_window.as_millis()
                ),
            )
        })?;
        Ok(deadline.min(Instant::now() + left))
    }

    pub(super) fn to_batch_result(&self, stored: &Stored) -> BatchMessage {
        BatchMessage {
            id: Cursor { epoch: self.node.epoch(), position: stored.message.position }.to_string(),
            seq: stored.message.seq.get(),
            repeated: stored.repeated,
        }
    }
}
