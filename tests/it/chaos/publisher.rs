//! Publishes through random nodes, and records each attempt.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::breach::Breach;
use super::caller::{Call, Caller, Failure};
use super::history::{Attempt, History, Message, Outcome};
use super::scene::pass;
use super::situation::Situation;
use super::topics::{position, text};
use super::world::Feature;
use crate::cluster::{POLL_INTERVAL, Response};

/// A sampled trace. Nodes of all builds have to accept it from each other.
const TRACEPARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-00b7ad6b71692033-01";

/// The nodes' default. A 504 after this time comes from a slow machine, and not from a stop.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);

/// An attempt that takes longer may have outlived a [short key](Feature::ShortKeys) on its way.
const SHORT_KEY_DELAY_MAX: Duration = Duration::from_millis(500);

pub(super) struct Publisher {
    pub(super) caller: Caller,
    /// Its part of the history.
    history: History,
}

/// One request, which may be sent several times.
#[derive(Clone, Debug)]
pub(super) struct Publish {
    pub(super) lines: Vec<Line>,
    pub(super) form: Form,
    /// Whether the keys are sent as idempotency keys. The values have them in any case.
    pub(super) is_keyed: bool,
    /// When the outcome is unknown.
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
    /// To one topic.
    Batch,
    ManyTopics,
}

impl Publish {
    /// With idempotency keys, until it is acknowledged.
    pub(super) fn new(form: Form, lines: Vec<Line>) -> Self {
        Self { lines, form, is_keyed: true, gives_up: false, first_sent: None }
    }

    pub(super) fn single(topic: &str, key: &str) -> Self {
        Self::new(Form::Single, vec![Line { topic: topic.to_owned(), key: key.to_owned(), padding_bytes: 0 }])
    }

    fn call(&self) -> Call {
        let age =
            self.first_sent.filter(|_| self.is_keyed).map(|sent| format!("?ageMs={}", sent.elapsed().as_millis()));
        let (first, query) = (&self.lines[0], age.unwrap_or_default());
        let encode = |Line { topic, key, padding_bytes }: &Line| {
            let topic = (self.form == Form::ManyTopics).then(|| format!(r#""topic":"{topic}","#));
            let own = (self.is_keyed && self.form != Form::Single).then(|| format!(r#""key":"{key}","#));
            let (topic, own, padding) =
                (topic.unwrap_or_default(), own.unwrap_or_default(), "x".repeat(*padding_bytes));
            format!(r#"{{{topic}{own}"value":{{"key":"{key}","padding":"{padding}"}}}}"#)
        };
        let (body, path) =
            (self.lines.iter().map(encode).collect::<Vec<_>>(), format!("/topics/{}{query}", first.topic));
        let call = match self.form {
            Form::Single => Call::post_as(&path, "application/json", body.concat()),
            Form::Batch => Call::post_as(&path, "application/x-ndjson", body.join("\n")),
            Form::ManyTopics => Call::post_as(&format!("/messages{query}"), "application/x-ndjson", body.join("\n")),
        };
        let call = call.header("traceparent", TRACEPARENT);
        if self.is_keyed && self.form == Form::Single { call.header("idempotency-key", &first.key) } else { call }
    }
}

impl Publisher {
    pub(super) fn new(caller: Caller) -> Self {
        Self { caller, history: History::default() }
    }

    /// Adds what it has recorded.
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

    /// Retries until it is acknowledged, or given up. Returns the node that acknowledged it, and its last message.
    pub(super) async fn publish(&mut self, publish: &mut Publish) -> Option<(String, Message)> {
        let journal = self.caller.scene.journal.clone();
        // The attempts whose outcome is unknown, each with whether its connection broke.
        let mut unknown = Vec::new();
        loop {
            let sent = Instant::now();
            let (attempt, response) = self.attempt(publish).await;
            let status = response.as_ref().map(|response| response.status).map_err(|failure| *failure);
            journal.count_if(status == Ok(507), Situation::NoRoom);
            match &attempt.outcome {
                Outcome::Acknowledged(message) => {
                    let was_stored = status == Ok(200) && !unknown.is_empty();
                    journal.count_if(was_stored, Situation::RetryOfStored);
                    if let (true, [(cut, true)]) = (was_stored, &unknown[..]) {
                        self.history.unanswered.push(Attempt::clone(cut));
                    }
                    return Some((attempt.node, message.clone()));
                }
                Outcome::Unknown => {
                    journal.count(Situation::UnknownOutcome);
                    // A retry ends early where its keys would be gone by then.
                    let is_early =
                        status == Ok(504) && sent.elapsed() < PUBLISH_TIMEOUT && !self.caller.scene.world.rivals;
                    self.history.unanswered.extend(is_early.then(|| attempt.clone()));
                    if publish.gives_up {
                        return None;
                    }
                    unknown.push((attempt, status == Err(Failure::Cut)));
                }
                Outcome::Refused => match response {
                    Ok(Response { status: 410, .. }) if self.caller.scene.world.forgets_keys() => {
                        journal.count(Situation::KeyExpired);
                        return None;
                    }
                    Ok(Response { status: 503 | 507, .. }) | Err(_) => {}
                    Ok(response) => {
                        self.caller.unexpected(&publish.call(), &response);
                        return None;
                    }
                },
            }
            pass(2 * POLL_INTERVAL).await;
        }
    }

    /// The node that has just acknowledged a message has it. That is not promised of a node that is leaving, which is not
    /// ready, nor of one that has restarted, which needs another connection.
    pub(super) async fn read_back(&mut self, node: &str, message: &Message) {
        let connections = self.caller.connections;
        let topic = self.caller.call(node, &Call::get(&format!("/topics/{}", message.topic))).await;
        if !topic.is_ok_and(|topic| topic.status == 200 && topic.json()["nextSeq"].as_u64() <= Some(message.seq)) {
            return;
        }
        let is_ready = self.caller.call(node, &Call::get("/readyz")).await.is_ok_and(|ready| ready.status == 200);
        if is_ready && self.caller.connections == connections {
            self.caller.scene.journal.breach(Breach::NotReadable { node: node.to_owned(), key: message.key.clone() });
        }
    }

    /// Sends another message with the key of a stored one.
    pub(super) async fn reuse_key(&mut self, Message { topic, key, .. }: &Message) {
        let call = Call::post(&format!("/topics/{topic}"), &json!({ "value": { "key": key } }));
        let status = self.caller.insist(&call.header("idempotency-key", key), &[200, 201, 422]).await.status;
        if status != 422 {
            self.caller.scene.journal.breach(Breach::KeyReused { key: key.clone(), status });
        }
    }

    /// Records an attempt for each line. Returns that of the last.
    async fn attempt(&mut self, publish: &mut Publish) -> (Attempt, Result<Response, Failure>) {
        let (node, call, sent) = (self.caller.any_node(), publish.call(), Instant::now());
        publish.first_sent.get_or_insert(sent);
        let begun = self.caller.scene.clock.now();
        let response = self.caller.call(&node, &call).await;
        let ended = self.caller.scene.clock.now();
        let stored = response.as_ref().ok().filter(|response| response.status < 300).map(Response::json);
        for (index, line @ Line { key, .. }) in publish.lines.iter().enumerate() {
            let outcome = match (&stored, &response) {
                (Some(body), _) if publish.form == Form::Single => Outcome::Acknowledged(message(body, line)),
                (Some(body), _) => Outcome::Acknowledged(message(&body["messages"][index], line)),
                (None, Ok(Response { status: 504, .. }) | Err(Failure::Cut | Failure::Timeout)) => Outcome::Unknown,
                (None, Ok(_) | Err(Failure::NotSent)) => Outcome::Refused,
            };
            let is_delayed = outcome == Outcome::Unknown || sent.elapsed() > SHORT_KEY_DELAY_MAX;
            let world = &self.caller.scene.world;
            if publish.is_keyed && (is_delayed && world.has(Feature::ShortKeys) || world.rivals) {
                self.history.forgettable.insert(key.clone());
            }
            self.history.attempts.push(Attempt { key: key.clone(), node: node.clone(), begun, ended, outcome });
        }
        (self.history.attempts.last().expect("a line").clone(), response)
    }
}

fn message(stored: &Value, Line { topic, key, .. }: &Line) -> Message {
    let (id, seq) = (text(&stored["id"]), stored["seq"].as_u64().expect("a number"));
    Message { topic: topic.clone(), position: position(&id), id, seq, key: key.clone() }
}
