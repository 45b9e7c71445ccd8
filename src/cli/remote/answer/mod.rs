//! `repl pub --sse`: writes an answer to its topic, as the clients' `pipe` does.
//!
//! The key of each piece is its number, and a piece is only stored after all before it. So of several writers, one that differs from
//! the topic is refused (`key-reused`) before it has stored anything different.

mod events;
mod progress;

use std::collections::VecDeque;
use std::io::Read;

use anyhow::{Context, anyhow, ensure};
use serde_json::{Map, Value, json};
use tokio::sync::mpsc::{self, Receiver};

use super::input::{BATCH_BYTES_MAX, BATCH_LINES_MAX, Line, READ_AHEAD_LINES};
use super::publish::{publish, with_progress};
use super::{lines, read};
use crate::api::messages::BatchMessage;
use crate::client::sse::SseEvent;
use crate::client::{Client, ClientError};
use crate::domain::Part;

/// A message of up to this size fits the default `--message-bytes-max`.
const SMALL_BYTES_MAX: usize = 60_000;

/// The largest `--message-bytes-max`.
const MESSAGE_BYTES_MAX: usize = 1024 * 1024;

/// How much of a failure's cause the topic's readers get.
const CAUSE_CHARS_MAX: usize = 1_000;

/// Publishes Server-Sent Events, and ends the topic: as failed, unless it has them all.
pub(super) async fn write(
    client: &Client,
    route: &str,
    input: Box<dyn Read + Send>,
    prints: bool,
) -> anyhow::Result<()> {
    let (sender, events) = mpsc::channel(READ_AHEAD_LINES);
    let reading = std::thread::spawn(move || events::read(input, |event| sender.blocking_send(event).is_ok()));
    let unconfirmed = VecDeque::new();
    let mut writer =
        Writer { client, route, prints, unconfirmed, pieces: 0, confirmed: 0, last_seq: 0, has_stored: false };
    let written = match writer.copy(events).await {
        Ok(()) => {
            let answer = reading.join().unwrap_or_else(|_| Err("can't read the input".to_owned()));
            writer.end(answer.as_ref().err().map(String::as_str)).await.context("can't end the topic").map(|()| answer)
        }
        Err(error) if matches!(code_of(&error), Some("key-reused" | "topic-ended")) => Err(error),
        Err(error) => {
            let error = with_progress(error, writer.confirmed);
            // If this fails too, `endAfterSeconds` tells the readers.
            let _ = writer.end(Some("a piece could not be stored")).await;
            Err(error)
        }
    };
    let answer = written.map_err(|error| match code_of(&error) {
        Some("key-reused") => anyhow!("this answer is lost: the topic holds that of another writer"),
        Some("topic-ended") if writer.has_stored => error.context("the answer was stopped"),
        Some("topic-ended") => error.context("the topic had already ended"),
        _ => error,
    })?;
    answer.map_err(|cause| anyhow!("the answer is incomplete, and its topic was ended as failed: {cause}"))
}

struct Writer<'a> {
    client: &'a Client,
    route: &'a str,
    /// Whether it prints the server's result for each message.
    prints: bool,
    unconfirmed: VecDeque<Outgoing>,
    pieces: u64,
    confirmed: usize,
    last_seq: u64,
    /// Whether a message was new to the topic.
    has_stored: bool,
}

struct Outgoing {
    piece: u64,
    key: String,
    /// The message with its key.
    json: String,
}

impl Writer<'_> {
    async fn copy(&mut self, mut events: Receiver<SseEvent>) -> anyhow::Result<()> {
        let mut available = Vec::new();
        while events.recv_many(&mut available, BATCH_LINES_MAX).await > 0 {
            for event in available.drain(..) {
                self.write(&event).await?;
            }
            self.flush().await?;
        }
        Ok(())
    }

    async fn write(&mut self, SseEvent { kind, data }: &SseEvent) -> anyhow::Result<()> {
        let (piece, key) = (self.pieces + 1, self.next_key());
        let kind = Some(kind.as_str()).filter(|kind| !matches!(*kind, "" | "message"));
        let message = |key, value: &str, part: Option<Part>| {
            let headers = part.map(|part| json!({ Part::HEADER: part.to_string() }));
            Outgoing::new(piece, key, value.into(), [("type", kind.map(Value::from)), ("headers", headers)])
        };
        let whole = message(key.clone(), data, None);
        if whole.json.len() <= SMALL_BYTES_MAX {
            self.unconfirmed.push_back(whole);
        } else if !self.stores_whole(whole).await? {
            let key_of = |part: Part| if part.number == 1 { key.clone() } else { format!("{key}.{}", part.number) };
            self.unconfirmed.extend(Part::split(data).map(|(part, text)| message(key_of(part), text, Some(part))));
        }
        self.pieces = piece;
        Ok(())
    }

    /// Subscribers get a piece as one message if the node takes it: its limit may be raised.
    async fn stores_whole(&mut self, message: Outgoing) -> anyhow::Result<bool> {
        self.flush().await?;
        if message.json.len() > MESSAGE_BYTES_MAX {
            return Ok(false);
        }
        self.unconfirmed.push_back(message);
        match self.flush().await {
            Err(error) if is_too_large(&error) => self.unconfirmed.clear(),
            flushed => return flushed.map(|()| true),
        }
        Ok(false)
    }

    /// `cause` is why the answer has failed.
    async fn end(&mut self, cause: Option<&str>) -> anyhow::Result<()> {
        // Messages without a response may be stored. Only sending them again shows which key is next.
        if let Err(error) = self.flush().await
            && code_of(&error).is_none()
        {
            return Err(error);
        }
        let key = self.unconfirmed.front().map_or_else(|| self.next_key(), |refused| refused.key.clone());
        let value = cause.map(|cause| cause.chars().take(CAUSE_CHARS_MAX).collect::<String>());
        let members = [("end", Some(true.into())), ("headers", cause.map(|_| json!({ "repl.end": "failed" })))];
        self.unconfirmed = [Outgoing::new(self.pieces + 1, key, value.into(), members)].into();
        self.flush().await
    }

    /// After a refusal, the first unconfirmed message is the refused one.
    async fn flush(&mut self) -> anyhow::Result<()> {
        let mut lines_max = BATCH_LINES_MAX;
        while !self.unconfirmed.is_empty() {
            let batch = self.next_batch(lines_max);
            let count = batch.len();
            match publish(self.client, self.route, batch).await {
                Ok(stored) => {
                    self.unconfirmed.drain(..count);
                    stored.iter().try_for_each(|stored| self.confirm(stored))?;
                }
                // A batch is refused as a whole because of one line, or because of its size, perhaps by a proxy.
                Err(error) if count > 1 && (is_too_large(&error) || names_line(&error)) => lines_max = count / 2,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn next_batch(&self, lines_max: usize) -> Vec<Line> {
        let mut bytes = 0;
        let fits = |message: &&Outgoing| {
            let before = bytes;
            bytes += message.json.len();
            before < BATCH_BYTES_MAX / 4
        };
        let line = |message: &Outgoing| Line { number: message.piece, text: Ok(message.json.clone()) };
        self.unconfirmed.iter().take(lines_max).take_while(fits).map(line).collect()
    }

    fn confirm(&mut self, stored: &Value) -> anyhow::Result<()> {
        let BatchMessage { seq, repeated, .. } = read(self.client, stored)?;
        self.confirmed += 1;
        self.has_stored |= !repeated;
        // A publish may create the topic anew. An inbox doesn't show its `seq`.
        let last_seq = std::mem::replace(&mut self.last_seq, seq);
        ensure!(last_seq < seq || seq == 0, "the topic was deleted with the first pieces");
        if self.prints {
            lines::print(&stored.to_string()).context("can't write the output")?;
        }
        Ok(())
    }

    fn next_key(&self) -> String {
        format!("piece-{}", self.pieces + 1)
    }
}

impl Outgoing {
    fn new(piece: u64, key: String, value: Value, others: [(&str, Option<Value>); 2]) -> Self {
        let members = [("key", Some(key.as_str().into())), ("value", Some(value))].into_iter().chain(others);
        let members: Map<_, _> = members.filter_map(|(name, member)| Some((name.to_owned(), member?))).collect();
        Self { piece, key, json: Value::from(members).to_string() }
    }
}

/// The code of a refusal. After any other error, the batch may be stored.
fn code_of(error: &anyhow::Error) -> Option<&str> {
    let Some(ClientError::Problem { status, code, .. }) = error.downcast_ref() else { return None };
    status.is_client_error().then_some(code)
}

fn is_too_large(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Problem { status, .. }) if status.as_u16() == 413)
}

fn names_line(error: &anyhow::Error) -> bool {
    error.downcast_ref().and_then(ClientError::line).is_some()
}
