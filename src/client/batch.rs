//! Batches of messages, as large as the link and its proxies allow.
//!
//! After a batch has timed out or was rejected, the client limits the size of its batches. The limit doubles whenever a
//! full batch succeeds quickly.

use reqwest::header::CONTENT_TYPE;
use reqwest::{Method, RequestBuilder};
use serde_json::Value;
use tokio::time::Instant;

use super::policy::{Decision, RequestKind};
use super::retry::Retry;
use super::{Client, ClientError, Idempotent, SILENCE_MAX, SLOWEST_BYTES_PER_SECOND};

/// After a batch has failed, the next one is limited to at most this size: four seconds on the slowest supported link.
const SMALL_BYTES: usize = 4 * SLOWEST_BYTES_PER_SECOND;

/// Whether the lines of a batch have to be stored together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Atomic {
    Yes,
    No,
}

/// The state that a client keeps between batches: the current size limit, and which lines may already be stored.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Batches {
    bytes_max: Option<usize>,
    in_doubt: Option<InDoubt>,
}

/// Lines at the start of the remaining input that a failed batch may already have stored.
#[derive(Clone, Copy, Debug)]
struct InDoubt {
    lines: usize,
    first_sent_at: Instant,
}

impl InDoubt {
    /// The lines that are still in doubt once the first `count` are confirmed.
    fn after_confirming(self, count: usize) -> Option<Self> {
        if self.lines > count { Some(Self { lines: self.lines - count, ..self }) } else { None }
    }
}

impl Client {
    /// Publishes a prefix of `lines`: at least one line, and all of them if they are atomic. Each line must have an
    /// idempotency key. Returns the stored messages. The caller passes the remaining lines to the next call.
    ///
    /// # Errors
    /// As [`Self::send`]. If a node names an invalid line, the caller decides whether to send the lines before it.
    pub(crate) async fn send_batch(
        &self,
        route: &str,
        lines: &[&str],
        atomic: Atomic,
    ) -> Result<Vec<Value>, ClientError> {
        let mut retry = Retry::new(self);
        loop {
            let Batches { bytes_max, in_doubt } = *self.batches.lock();
            let limit = match atomic {
                Atomic::Yes => usize::MAX,
                Atomic::No => bytes_max.unwrap_or(usize::MAX),
            };
            let (count, body) = first_lines(lines, limit);
            // `ageMs` is the time since these lines were first sent. The node refuses them if it may have forgotten
            // their idempotency keys by now, since it could then store duplicates.
            let age = in_doubt.map(|in_doubt| ("ageMs", in_doubt.first_sent_at.elapsed().as_millis().to_string()));
            let with_body = |request: RequestBuilder| {
                request.query(age.as_slice()).header(CONTENT_TYPE, "application/x-ndjson").body(body.clone())
            };

            let sent = Instant::now();
            let error = match retry.attempt(Method::POST, route, with_body, |json| stored(json, count)).await {
                Ok(messages) => {
                    let may_grow = count < lines.len() && sent.elapsed() < SILENCE_MAX / 4;
                    *self.batches.lock() = Batches {
                        bytes_max: bytes_max.map(|bytes| if may_grow { bytes.saturating_mul(2) } else { bytes }),
                        in_doubt: in_doubt.and_then(|in_doubt| in_doubt.after_confirming(count)),
                    };
                    return Ok(messages);
                }
                Err(error) => error,
            };

            let may_split = count > 1 && atomic == Atomic::No && error.line().is_none();
            let kind = if may_split { RequestKind::Batch } else { RequestKind::Unit(Idempotent::YES) };
            let decision = retry.decide(&error, kind).await;

            let is_rejected = decision == Decision::Split;
            let may_be_too_large = may_split && error.may_be_due_to_size();
            if is_rejected || may_be_too_large {
                *self.batches.lock() = Batches {
                    bytes_max: Some(SMALL_BYTES.min(body.len() / 2)),
                    in_doubt: match in_doubt {
                        Some(earlier) => Some(InDoubt { lines: earlier.lines.max(count), ..earlier }),
                        None if is_rejected => None,
                        None => Some(InDoubt { lines: count, first_sent_at: sent }),
                    },
                };
            }
            if !is_rejected {
                retry.pause(error, decision).await?;
            }
        }
    }
}

/// Joins as many lines as fit in `bytes_max`, but at least one. Returns their number and the body.
fn first_lines(lines: &[&str], bytes_max: usize) -> (usize, String) {
    let mut count = 0;
    let mut body = String::new();
    for line in lines {
        if count > 0 && body.len() + line.len() >= bytes_max {
            break;
        }
        body.extend([line, "\n"]);
        count += 1;
    }
    (count, body)
}

/// The stored messages in a response. `None` if it is not a node's response to a batch of `count` lines.
fn stored(mut response: Value, count: usize) -> Option<Vec<Value>> {
    let messages = std::mem::take(response.get_mut("messages")?.as_array_mut()?);
    let is_valid = messages.len() == count && messages.iter().all(|message| message.get("seq").is_some());
    is_valid.then_some(messages)
}
