//! Publishes through random nodes, and records each attempt in the history.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::time::sleep;

use super::client::{Request, RequestError, WorkloadClient};
use super::coverage::CoveragePoint;
use super::history::{Attempt, History, Message, Outcome};
use super::scenario::Feature;
use super::topics::{position, text};
use super::violation::Violation;
use crate::support::cluster::{POLL_INTERVAL, Response};

/// A sampled trace context. Nodes of all builds must accept it from each other.
const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-00b7ad6b71692033-01";

/// The nodes' default publish timeout. A 504 that takes this long is caused by a slow machine, not by a planned stop.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);

/// If an attempt takes longer than this, its [short-lived idempotency key](Feature::ShortKeys) may have expired before
/// it arrived.
const SHORT_KEY_DELAY_MAX: Duration = Duration::from_millis(500);

pub(super) struct Publisher {
    pub(super) client: WorkloadClient,
    /// This publisher's part of the history.
    history: History,
}

/// One request, which may be sent several times.
#[derive(Clone, Debug)]
pub(super) struct Publish {
    pub(super) lines: Vec<Line>,
    pub(super) form: Form,
    /// Whether the keys are sent as idempotency keys. The message values contain them in any case.
    pub(super) is_keyed: bool,
    /// Whether the request is abandoned, not retried, when its outcome is unknown.
    pub(super) gives_up: bool,
    pub(super) first_sent: Option<Instant>,
}

#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) topic: String,
    pub(super) key: String,
    pub(super) padding_bytes: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Single,
    /// Several messages for one topic.
    Batch,
    MultiTopicBatch,
}

impl Publish {
    /// A request with idempotency keys that is retried until it is acknowledged.
    pub(super) fn new(form: Form, lines: Vec<Line>) -> Self {
        Self { lines, form, is_keyed: true, gives_up: false, first_sent: None }
    }

    pub(super) fn single(topic: &str, key: &str) -> Self {
        Self::new(Form::Single, vec![Line { topic: topic.to_owned(), key: key.to_owned(), padding_bytes: 0 }])
    }

    fn to_request(&self) -> Request {
        let query = match self.first_sent {
            Some(sent) if self.is_keyed => format!("?ageMs={}", sent.elapsed().as_millis()),
            _ => String::new(),
        };

        let encode = |Line { topic, key, padding_bytes }: &Line| {
            let topic_field =
                if self.form == Form::MultiTopicBatch { format!(r#""topic":"{topic}","#) } else { String::new() };
            let key_field =
                if self.is_keyed && self.form != Form::Single { format!(r#""key":"{key}","#) } else { String::new() };
            let padding = "x".repeat(*padding_bytes);
            format!(r#"{{{topic_field}{key_field}"value":{{"key":"{key}","padding":"{padding}"}}}}"#)
        };
        let body: Vec<String> = self.lines.iter().map(encode).collect();

        let first = &self.lines[0];
        let path = format!("/topics/{}{query}", first.topic);
        let request = match self.form {
            Form::Single => Request::post_with_type(&path, "application/json", body.concat()),
            Form::Batch => Request::post_with_type(&path, "application/x-ndjson", body.join("\n")),
            Form::MultiTopicBatch => {
                Request::post_with_type(&format!("/messages{query}"), "application/x-ndjson", body.join("\n"))
            }
        };

        let request = request.header("traceparent", TRACEPARENT);
        if self.is_keyed && self.form == Form::Single { request.header("idempotency-key", &first.key) } else { request }
    }
}

impl Publisher {
    pub(super) fn new(client: WorkloadClient) -> Self {
        Self { client, history: History::default() }
    }

    /// Adds this publisher's records to `history`.
    pub(super) fn report(self, history: &mut History) {
        history.attempts.extend(self.history.attempts);
        history.unanswered.extend(self.history.unanswered);
        history.forgettable.extend(self.history.forgettable);
        history.batches.extend(self.history.batches);
    }

    /// Lets the checker verify that the lines are stored together. Their topics must not evict.
    pub(super) fn expect_atomic(&mut self, publish: &Publish) {
        self.history.batches.push(publish.lines.iter().map(|line| line.key.clone()).collect());
    }

    /// Retries until the request is acknowledged or abandoned. Returns the node that acknowledged it, and its last
    /// message.
    pub(super) async fn publish(&mut self, publish: &mut Publish) -> Option<(String, Message)> {
        let recorder = self.client.context.recorder.clone();
        // The attempts whose outcome is unknown, each with whether its connection broke.
        let mut unknown = Vec::new();
        // Status 200 means that an earlier attempt was stored. That says something about an interrupted attempt only if
        // the request is new, and not a repeat of an acknowledged one.
        let is_new = publish.first_sent.is_none();

        loop {
            let sent = Instant::now();
            let (attempt, response) = self.attempt(publish).await;
            let status = response.as_ref().map(|response| response.status).map_err(|error| *error);
            recorder.cover_if(status == Ok(507), CoveragePoint::InsufficientStorage);

            match &attempt.outcome {
                Outcome::Acknowledged(message) => {
                    let was_stored = status == Ok(200) && !unknown.is_empty();
                    recorder.cover_if(was_stored, CoveragePoint::RetryOfStored);
                    if is_new
                        && was_stored
                        && let [(disconnected, true)] = &unknown[..]
                    {
                        self.history.unanswered.push(Attempt::clone(disconnected));
                    }
                    return Some((attempt.node, message.clone()));
                }
                Outcome::Unknown => {
                    recorder.cover(CoveragePoint::UnknownOutcome);
                    // A 504 before the timeout is recorded, except with competing writers. In that scenario idempotency
                    // keys are evicted so quickly that a node may give up early by design.
                    let is_early = status == Ok(504)
                        && sent.elapsed() < PUBLISH_TIMEOUT
                        && !self.client.context.scenario.competing_writers;
                    if is_early {
                        self.history.unanswered.push(attempt.clone());
                    }

                    if publish.gives_up {
                        return None;
                    }
                    unknown.push((attempt, status == Err(RequestError::Disconnected)));
                }
                Outcome::Refused => match response {
                    Ok(Response { status: 410, .. }) if self.client.context.scenario.forgets_keys() => {
                        recorder.cover(CoveragePoint::KeyExpired);
                        return None;
                    }
                    Ok(Response { status: 503 | 507, .. }) | Err(_) => {}
                    Ok(response) => {
                        self.client.report_unexpected(&publish.to_request(), &response);
                        return None;
                    }
                },
            }
            sleep(2 * POLL_INTERVAL).await;
        }
    }

    /// Checks read-your-writes: a node has the message that it has just acknowledged. The check is skipped if the node
    /// is shutting down (it isn't ready) or has restarted (the client needed a new connection).
    pub(super) async fn read_back(&mut self, node: &str, message: &Message) {
        let connections = self.client.connections;
        let topic = self.client.send(node, &Request::get(&format!("/topics/{}", message.topic))).await;
        let is_missing =
            topic.is_ok_and(|topic| topic.status == 200 && topic.json()["nextSeq"].as_u64() <= Some(message.seq));
        if !is_missing {
            return;
        }

        let is_ready = self.client.send(node, &Request::get("/readyz")).await.is_ok_and(|ready| ready.status == 200);
        if is_ready && self.client.connections == connections {
            let violation = Violation::NotReadable { node: node.to_owned(), key: message.key.clone() };
            self.client.context.recorder.report(violation);
        }
    }

    /// Sends a different message with the key of a stored one, which must be refused.
    pub(super) async fn reuse_key(&mut self, Message { topic, key, .. }: &Message) {
        let request = Request::post(&format!("/topics/{topic}"), &json!({ "value": { "key": key } }));
        let request = request.header("idempotency-key", key);
        let status = self.client.retry_until_status(&request, &[200, 201, 422]).await.status;
        if status != 422 {
            self.client.context.recorder.report(Violation::KeyReused { key: key.clone(), status });
        }
    }

    /// Sends the request once, and records an attempt for each line. Returns the attempt of the last line.
    async fn attempt(&mut self, publish: &mut Publish) -> (Attempt, Result<Response, RequestError>) {
        let node = self.client.random_node();
        let request = publish.to_request();
        let sent = Instant::now();
        publish.first_sent.get_or_insert(sent);

        let begun = self.client.context.clock.now();
        let response = self.client.send(&node, &request).await;
        let ended = self.client.context.clock.now();

        let stored = response.as_ref().ok().filter(|response| response.status < 300).map(Response::json);
        for (index, line @ Line { key, .. }) in publish.lines.iter().enumerate() {
            let outcome = match (&stored, &response) {
                (Some(body), _) if publish.form == Form::Single => Outcome::Acknowledged(message(body, line)),
                (Some(body), _) => Outcome::Acknowledged(message(&body["messages"][index], line)),
                (None, Ok(Response { status: 504, .. }) | Err(RequestError::Disconnected | RequestError::Timeout)) => {
                    Outcome::Unknown
                }
                (None, Ok(_) | Err(RequestError::NotSent)) => Outcome::Refused,
            };

            let is_delayed = outcome == Outcome::Unknown || sent.elapsed() > SHORT_KEY_DELAY_MAX;
            let scenario = &self.client.context.scenario;
            let may_be_forgotten = (is_delayed && scenario.has(Feature::ShortKeys)) || scenario.competing_writers;
            if publish.is_keyed && may_be_forgotten {
                self.history.forgettable.insert(key.clone());
            }
            self.history.attempts.push(Attempt { key: key.clone(), node: node.clone(), begun, ended, outcome });
        }
        (self.history.attempts.last().expect("a line").clone(), response)
    }
}

fn message(stored: &Value, Line { topic, key, .. }: &Line) -> Message {
    let id = text(&stored["id"]);
    let seq = stored["seq"].as_u64().expect("a number");
    Message { topic: topic.clone(), position: position(&id), id, seq, key: key.clone() }
}
