//! `repl pub --sse`: writes a streamed LLM answer to its topic, as the clients' `pipe` does.
//!
//! Each event of the input is a *piece*. It becomes one message, or several *parts* if it is too large.
//!
//! Messages are stored in order, each with a sequence number (`writerSeq`) and an idempotency key that is derived from
//! its place in the answer. A second writer is therefore refused at its first message that differs from the topic:
//! because of the key, or because of the sequence number if the node has forgotten the key.

mod events;
mod progress;

use std::collections::VecDeque;
use std::io::Read;

use anyhow::{Context, anyhow, ensure};
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::input::{BATCH_BYTES_MAX, BATCH_LINES_MAX, MESSAGE_BYTES_MAX};
use super::publish::{publish, with_progress};
use super::read_ahead::{self, Receiver};
use super::{lines, read};
use crate::api::messages::BatchMessage;
use crate::client::sse::SseEvent;
use crate::client::{Atomic, Client, ClientError};
use crate::domain::Part;

/// The maximum length of the error text in a topic's final message.
const CAUSE_CHARS_MAX: usize = 1_000;

const LOST: &str = "this answer is lost: the topic holds that of another writer";

/// Publishes Server-Sent Events, and ends the topic. It ends as failed unless the complete answer was stored.
///
/// With `appends`, the events follow those that are already in the topic, instead of being deduplicated against them.
pub(super) async fn write(
    client: &Client,
    route: &str,
    input: Box<dyn Read + Send>,
    appends: bool,
    prints: bool,
) -> anyhow::Result<()> {
    let (sender, events) = read_ahead::channel();
    let reading = std::thread::spawn(move || {
        events::read(input, |event| sender.send(event.kind.len() + event.data.len(), event))
    });

    let mut writer = Writer {
        client,
        route,
        append_id: appends.then(Uuid::new_v4),
        prints,
        unconfirmed: VecDeque::new(),
        pieces: 0,
        confirmed: 0,
        last_seq: 0,
        has_stored: false,
    };

    let written = match writer.copy(events).await {
        Ok(()) => {
            let answer = reading.join().unwrap_or_else(|_| Err("can't read the input".to_owned()));
            writer.end(answer.as_ref().err().map(String::as_str)).await.context("can't end the topic").map(|()| answer)
        }
        Err(error) if matches!(refusal_code(&error), Some("key-reused" | "writer-seq-reused" | "topic-ended")) => {
            Err(error)
        }
        Err(error) => {
            let error = with_progress(error, writer.confirmed);
            // If this fails too, readers wait until the topic's `endAfterSeconds` ends it.
            let _ = writer.end(Some("a piece could not be stored")).await;
            Err(error)
        }
    };

    let answer = written.map_err(|error| match refusal_code(&error) {
        Some("key-reused" | "writer-seq-reused") if writer.has_stored => anyhow!(LOST),
        Some("key-reused" | "writer-seq-reused") => anyhow!("{LOST}. To continue one that has not ended, add --append"),
        Some("topic-ended") if writer.has_stored => error.context("the answer was stopped"),
        Some("topic-ended") => error.context("the topic had already ended"),
        _ => error,
    })?;
    answer.map_err(|cause| anyhow!("the answer is incomplete, and its topic was ended as failed: {cause}"))
}

struct Writer<'a> {
    client: &'a Client,
    route: &'a str,
    /// With `--append`, a random prefix that keeps this writer's idempotency keys apart from those of earlier writers.
    append_id: Option<Uuid>,
    /// Whether to print the server's result for each message.
    prints: bool,
    unconfirmed: VecDeque<Outgoing>,
    /// The number of pieces that have been queued so far.
    pieces: u64,
    /// The number of messages that the server has confirmed.
    confirmed: usize,
    last_seq: u64,
    /// Whether this writer has stored a new message, rather than only repeating stored ones.
    has_stored: bool,
}

/// A message that the server has not confirmed yet.
struct Outgoing {
    piece: u64,
    key: String,
    /// The message as a line of JSON, including its idempotency key.
    json: String,
    /// The original event, in case it has to be split. `None` for a part, and for the message that ends the topic.
    event: Option<SseEvent>,
}

impl Writer<'_> {
    async fn copy(&mut self, mut events: Receiver<SseEvent>) -> anyhow::Result<()> {
        while let Some(available) = events.recv_many(BATCH_LINES_MAX).await {
            for event in available {
                self.write(event).await;
            }
            self.flush().await?;
        }
        Ok(())
    }

    async fn write(&mut self, event: SseEvent) {
        let whole = Outgoing::piece(self.pieces + 1, self.next_key(), &event.kind, &event.data, None);
        let whole = Outgoing { event: Some(event), ..whole };
        let parts = if whole.json.len() > MESSAGE_BYTES_MAX { self.split(&whole).await } else { None };
        self.unconfirmed.extend(parts.unwrap_or_else(|| vec![whole]));
        self.pieces += 1;
    }

    /// Splits an oversized event into parts that fit the server's size limit. `None` if splitting wouldn't help.
    async fn split(&self, Outgoing { piece, key, json, event }: &Outgoing) -> Option<Vec<Outgoing>> {
        let SseEvent { kind, data } = event.as_ref()?;
        let limit = self.client.message_bytes_max(self.route, json.len().min(MESSAGE_BYTES_MAX + 1)).await;
        let bytes = Part::bytes_within(limit.unwrap_or(MESSAGE_BYTES_MAX)).filter(|bytes| *bytes < data.len())?;

        let key_of = |part: Part| if part.number == 1 { key.clone() } else { format!("{key}.{}", part.number) };
        let message = |(part, text)| Outgoing::piece(*piece, key_of(part), kind, text, Some(part));
        Some(Part::split(data, bytes).map(message).collect())
    }

    /// Ends the topic. With a `cause`, it ends as failed.
    async fn end(&mut self, cause: Option<&str>) -> anyhow::Result<()> {
        // The final message needs the first unused idempotency key. Unconfirmed messages may or may not be stored, so
        // they are sent again to find out which keys are used.
        if let Err(error) = self.flush().await
            && refusal_code(&error).is_none()
        {
            return Err(error);
        }

        let key = self.unconfirmed.front().map_or_else(|| self.next_key(), |refused| refused.key.clone());
        let value = cause.map(|cause| cause.chars().take(CAUSE_CHARS_MAX).collect::<String>());
        let members = [("end", Some(true.into())), ("headers", cause.map(|_| json!({ "repl.end": "failed" })))];
        self.unconfirmed = [Outgoing::new(self.pieces + 1, key, value.into(), members)].into();
        self.flush().await
    }

    /// Publishes all queued messages. If one is refused, it stays at the front of the queue.
    async fn flush(&mut self) -> anyhow::Result<()> {
        let mut lines_max = BATCH_LINES_MAX;
        while !self.unconfirmed.is_empty() {
            let batch = self.next_batch(lines_max);
            let count = batch.len();
            let route = match self.append_id {
                Some(_) => self.route.to_owned(),
                None => format!("{}?writerSeq={}", self.route, self.confirmed + 1),
            };

            match publish(self.client, &route, &batch, Atomic::No).await {
                Ok(stored) => {
                    self.unconfirmed.drain(..stored.len());
                    self.confirmed += stored.len();
                    stored.iter().try_for_each(|stored| self.confirm(stored))?;
                }
                // The whole batch was refused because of one line or its size. Halving it stores the lines before the cause.
                Err(error) if count > 1 && (is_too_large(&error) || names_line(&error)) => lines_max = count / 2,
                Err(error) if is_too_large(&error) => {
                    let Some(whole) = self.unconfirmed.front() else { return Err(error) };
                    let parts = self.split(whole).await.ok_or(error)?;
                    self.unconfirmed = parts.into_iter().chain(self.unconfirmed.drain(1..)).collect();
                    lines_max = BATCH_LINES_MAX;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn next_batch(&self, lines_max: usize) -> Vec<(u64, String)> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        for message in self.unconfirmed.iter().take(lines_max) {
            batch.push((message.piece, message.json.clone()));
            bytes += message.json.len();
            if bytes >= BATCH_BYTES_MAX / 4 {
                break;
            }
        }
        batch
    }

    fn confirm(&mut self, stored: &Value) -> anyhow::Result<()> {
        let BatchMessage { seq, repeated, .. } = read(self.client, stored)?;
        self.has_stored |= !repeated;

        // If `seq` doesn't grow, the topic was deleted and then created again. The exception is an inbox, which hides
        // `seq` from its publishers by reporting 0.
        let last_seq = std::mem::replace(&mut self.last_seq, seq);
        ensure!(last_seq < seq || seq == 0, "the topic was deleted with the first pieces");

        if self.prints {
            lines::print(&stored.to_string()).context("can't write the output")?;
        }
        Ok(())
    }

    fn next_key(&self) -> String {
        let prefix = self.append_id.map_or_else(|| "piece".to_owned(), |id| id.simple().to_string());
        format!("{prefix}-{}", self.pieces + 1)
    }
}

impl Outgoing {
    fn piece(piece: u64, key: String, kind: &str, text: &str, part: Option<Part>) -> Self {
        let kind = Some(kind).filter(|kind| !matches!(*kind, "" | "message")).map(Value::from);
        let headers = part.map(|part| json!({ Part::HEADER: part.to_string() }));
        Self::new(piece, key, text.into(), [("type", kind), ("headers", headers)])
    }

    fn new(piece: u64, key: String, value: Value, others: [(&str, Option<Value>); 2]) -> Self {
        let members = [("key", Some(key.as_str().into())), ("value", Some(value))].into_iter().chain(others);
        let members: Map<_, _> = members.filter_map(|(name, member)| Some((name.to_owned(), member?))).collect();
        Self { piece, key, json: Value::from(members).to_string(), event: None }
    }
}

/// The error code of a 4xx response, which means that the batch was refused. `None` for any other error, after which
/// the batch may have been stored.
fn refusal_code(error: &anyhow::Error) -> Option<&str> {
    let Some(ClientError::Problem { status, code, .. }) = error.downcast_ref() else { return None };
    status.is_client_error().then_some(code)
}

fn is_too_large(error: &anyhow::Error) -> bool {
    refusal_code(error) == Some("too-large")
}

fn names_line(error: &anyhow::Error) -> bool {
    error.downcast_ref().and_then(ClientError::line).is_some()
}
