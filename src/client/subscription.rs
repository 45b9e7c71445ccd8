//! A subscription that survives lost connections and failed servers.

use std::collections::VecDeque;
use std::time::Duration;

use reqwest::header::HeaderName;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until};

use super::failover::Failover;
use super::sse::SseEvent;
use super::start::{Start, Verdict};
use super::stream::Stream;
use super::tail_limit::TailLimit;
use super::{Client, ClientError, Server};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// A server that is silent for longer is considered dead. By default it sends a heartbeat every 15 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(45);

/// The shortest time from the opening of a stream to the next request, even if the stream says to reconnect at once.
const REOPEN_AFTER: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Message {
    /// Also the cursor to resume after this message.
    pub id: String,
    pub topic: String,
    /// The message's sequence number within its topic.
    pub seq: u64,
    pub value: Box<serde_json::value::RawValue>,
    pub headers: Value,
    /// When the message was published, in RFC 3339 format.
    pub created_at: String,
    /// The event type.
    #[serde(rename = "type")]
    pub kind: Option<String>,
    /// Whether this message ends its topic.
    #[serde(default)]
    pub end: bool,
    /// The complete message as the server sent it: a line of JSON.
    #[serde(skip)]
    pub json: String,
}

#[derive(Debug)]
#[non_exhaustive]
pub enum Event {
    Message(Box<Message>),
    /// All stored messages have been sent.
    Ready,
    /// With `tail=latest`: all topics are sent again. Those that aren't sent before [`Self::Ready`] have no value.
    Reset,
    /// Messages are missing here. Contains the reason, and the full data of the event.
    Gap(String, Value),
    /// This topic was deleted.
    Deleted(String),
    /// A publisher has closed this topic: no more messages follow. Repeated after the subscription has reconnected.
    Ended(String),
    /// The list of a topic's presence members, or a change in presence, as the JSON that the server sent.
    Presence(Value),
    /// The connection is lost; the subscription reconnects.
    Away(Option<ClientError>),
}

/// One item of a subscription: an event, a new cursor to resume from, or both.
#[derive(Debug)]
pub(crate) struct Step {
    pub(crate) event: Option<Event>,
    /// Where to resume once the event has been handled.
    pub(crate) cursor: Option<String>,
}

/// Messages of topics, from one server at a time.
#[derive(Debug)]
pub struct Subscription<'a> {
    client: &'a Client,
    /// The parameters of the request.
    query: Vec<(&'static str, String)>,
    /// The id of the event to resume after.
    cursor: Option<String>,
    start: Option<Start>,
    tail_limit: Option<TailLimit>,
    stream: Option<Stream>,
    /// When the latest stream opened.
    opened_at: Option<Instant>,
    steps: VecDeque<Step>,
    failover: Failover<'a>,
    /// The final error, returned after the remaining events.
    end: Option<ClientError>,
}

impl Client {
    /// Subscribes with these parameters of `/sse`. Does not connect yet.
    #[must_use]
    pub fn subscribe(&self, query: Vec<(&'static str, String)>) -> Subscription<'_> {
        Subscription {
            client: self,
            query,
            cursor: None,
            start: None,
            tail_limit: None,
            stream: None,
            opened_at: None,
            steps: VecDeque::new(),
            failover: Failover::new(self),
            end: None,
        }
    }
}

impl Subscription<'_> {
    /// Resumes after `cursor` if there is one, and otherwise begins at `start`. Without either, the query decides.
    pub(crate) fn starting(self, cursor: Option<String>, start: Option<Start>) -> Self {
        let start = if cursor.is_some() { None } else { start };
        Self { start, cursor, ..self }
    }

    /// Delivers at most `length` messages of each topic, even across reconnects. The limit also drops live messages, so
    /// the caller should stop at [`Event::Ready`].
    pub(crate) fn limit_tail(&mut self, length: u64) {
        self.tail_limit = Some(TailLimit::new(length));
    }

    /// Replaces the parameters for the following connections.
    pub(crate) fn set_query(&mut self, query: Vec<(&'static str, String)>) {
        self.query = query;
    }

    /// Waits for the next event. The subscription never ends by itself: it reconnects when a connection is lost. Safe to cancel.
    ///
    /// # Errors
    /// A server refuses the request, or none responds within the [retry timeout](super::Options::patience).
    pub async fn next(&mut self) -> Result<Event, ClientError> {
        loop {
            if let Some(event) = self.next_step().await?.event {
                return Ok(event);
            }
        }
    }

    /// As [`Self::next`], for callers that keep the cursor.
    pub(crate) async fn next_step(&mut self) -> Result<Step, ClientError> {
        loop {
            if let Some(step) = self.steps.pop_front() {
                return Ok(step);
            }
            if let Some(error) = self.end.take() {
                return Err(error);
            }
            let Some(stream) = &mut self.stream else {
                self.connect().await?;
                continue;
            };

            let mut events = Vec::new();
            let received = stream.next(IDLE_TIMEOUT, |event, id| events.push((event, id.map(str::to_owned)))).await;
            self.handle(events);

            match received {
                Ok(()) => {}
                Err(Some(error @ ClientError::Garbled(_))) => self.end = Some(error),
                Err(error) => self.fail_over(error).await?,
            }
        }
    }

    async fn connect(&mut self) -> Result<(), ClientError> {
        if let Some(opened_at) = self.opened_at {
            sleep_until(opened_at + REOPEN_AFTER).await;
        }
        if self.cursor.is_some()
            && let Some(limit) = &mut self.tail_limit
        {
            limit.resume();
        }

        let start = self.start.as_mut().map(Start::parameter);
        let opened = self.failover.open("/sse", |mut request| {
            if let Some(cursor) = &self.cursor {
                request = request.header(LAST_EVENT_ID, cursor.as_bytes());
            }
            request.query(&self.query).query(start.as_slice())
        });
        match opened.await {
            Ok(stream) => {
                self.opened_at = Some(Instant::now());
                let is_usable = self.start.as_mut().is_none_or(|start| start.accept_response(stream.cluster_time()));
                self.stream = is_usable.then_some(stream);
                Ok(())
            }
            Err(error) => self.fail_over(Some(error)).await,
        }
    }

    /// Switches to the next server, with a pause if all have failed.
    async fn fail_over(&mut self, error: Option<ClientError>) -> Result<(), ClientError> {
        let retry = self.stream.take().and_then(|stream| stream.retry());
        let (pause, error) = self.failover.failed(retry, error).await?;
        self.steps.push_back(Step { event: Some(Event::Away(error)), cursor: None });
        sleep(pause).await;
        Ok(())
    }

    /// Turns the received events, each with its id, into steps.
    fn handle(&mut self, events: Vec<(SseEvent, Option<String>)>) {
        let Some(server) = self.stream.as_ref().map(|stream| stream.server.clone()) else { return };

        for (event, id) in events {
            self.failover.connected();
            let action = read_event(&event);
            let event = if let Some(Action::Event(event)) = &action { Some(event) } else { None };
            match self.start.as_mut().map_or(Verdict::Deliver, |start| start.judge(event)) {
                Verdict::Skip if matches!(action, Some(Action::Event(_) | Action::Nothing)) => continue,
                Verdict::Skip | Verdict::Deliver => {}
                Verdict::Arrived => self.start = None,
                Verdict::Reopen => {
                    self.stream = None;
                    self.cursor = None;
                    return;
                }
            }

            if id.is_some() {
                self.cursor.clone_from(&id);
            }
            match action {
                Some(Action::Event(event)) => {
                    let ended = match &event {
                        Event::Message(message) if message.end => Some(Event::Ended(message.topic.clone())),
                        _ => None,
                    };
                    self.push(Step { event: Some(event), cursor: id });
                    if ended.is_some() {
                        self.push(Step { event: ended, cursor: None });
                    }
                }
                Some(Action::Move(server)) => {
                    if let Some(server) = server {
                        self.client.switch_to(server);
                    }
                    self.stream = None;
                }
                Some(Action::End(reason)) => self.end = Some(ClientError::Ended(reason)),
                Some(Action::Nothing) => self.push(Step { event: None, cursor: id }),
                None => self.end = Some(ClientError::Garbled(server.clone())),
            }
        }
    }

    fn push(&mut self, step: Step) {
        match &mut self.tail_limit {
            Some(limit) => limit.push(step, &mut self.steps),
            None => self.steps.push_back(step),
        }
    }
}

/// The effect of an event from the server.
enum Action {
    Event(Event),
    /// Reconnect at once: to another server, or to the same.
    Move(Option<Server>),
    /// The stream may not continue, for this reason.
    End(String),
    Nothing,
}

/// Parses an event. `None` if it is invalid.
fn read_event(event: &SseEvent) -> Option<Action> {
    let event = match event.kind.strip_prefix("repl.") {
        None => {
            let mut message: Message = serde_json::from_str(&event.data).ok()?;
            event.data.clone_into(&mut message.json);
            Event::Message(Box::new(message))
        }
        Some("ready") => Event::Ready,
        Some("reset") => Event::Reset,
        Some(kind) => {
            let data: Value = serde_json::from_str(&event.data).ok()?;
            let text = |name: &str| data.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
            match kind {
                "gap" => Event::Gap(text("reason"), data),
                "topic" => Event::Deleted(text("topic")),
                "end" => Event::Ended(text("topic")),
                "presence" => Event::Presence(data),
                "auth" => return Some(Action::End(text("reason"))),
                "move" => {
                    let mut nodes = data.get("nodes")?.as_array()?.iter().filter_map(Value::as_str);
                    return Some(Action::Move(nodes.find_map(|node| Server::parse(node).ok())));
                }
                // `repl.cursor` only advances the cursor. Unknown events of newer servers are treated in the same way.
                _ => return Some(Action::Nothing),
            }
        }
    };
    Some(Action::Event(event))
}
