//! One user, who keeps a stream open. Their page follows either `stream.ts` and `connection.ts` of the TypeScript client, or
//! the HTML standard's rules for an `EventSource`.

use std::iter;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use http::header::CONTENT_TYPE;
use parking_lot::MutexGuard;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::events::{Event, Parser};
use super::nodes::{Nodes, RESPONSE_TIMEOUT, backoff};
use super::protocol::{Notice, Page, Position};
use super::topics::Payload;
use super::{Arrival, Behaviour, Crowd, Received};
use crate::load::message::SequenceTag;
use crate::wire::{Link, ResponseBody};

/// How long an `EventSource` in Chromium waits if it has never received a `retry:`.
const EVENT_SOURCE_RETRY: Duration = Duration::from_secs(3);

/// A stream counts as dead after this many missed heartbeats.
const KEEP_ALIVES_MISSED_MAX: u32 = 2;

/// Clients move at a random time within this share of the time that the node gives them.
const MOVE_SHARE: f64 = 1.0 / 3.0;

#[derive(Debug)]
pub(super) struct User {
    crowd: Arc<Crowd>,
    page: Page,
    state: State,
    /// When the user got a stream, and when they lost it, in turn.
    transitions: Vec<Instant>,
    position: Position,
    nodes: Nodes,
    /// The number of consecutive attempts that brought no event.
    failures: u32,
    /// The user's permit to arrive, which is held until their first stream is live.
    arrival_permit: Option<OwnedSemaphorePermit>,
    /// The stream that was asked to move stays open until the next one has an event. It is no longer read, so no
    /// message may come twice.
    moving: Option<ResponseBody>,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Waiting {
        since: Instant,
    },
    Live {
        node: usize,
    },
    /// The user makes the first attempt after a recheck.
    Rechecking,
}

/// One request for a stream.
#[derive(Debug, Default)]
struct Attempt {
    node: usize,
    has_event: bool,
    is_rechecked: bool,
    move_at: Option<Instant>,
}

#[derive(Debug)]
enum End {
    Moves,
    /// The response is not an event stream.
    Rejected,
    Closed,
    Broken,
    TimedOut,
}

impl User {
    pub(super) fn new(crowd: Arc<Crowd>, user: usize, arrival: Arrival, arrival_permit: OwnedSemaphorePermit) -> Self {
        let Behaviour { protocol, credentials, event_sources, .. } = crowd.behaviour;
        crowd.tally().present += 1;
        crowd.tally().waiting += 1;

        let user = Self {
            page: Page { user, arrival, credentials, is_event_source: event_sources.includes(user) },
            state: State::Waiting { since: Instant::now() },
            transitions: Vec::new(),
            position: protocol.start(),
            nodes: Nodes::new(crowd.route.addresses().len()),
            failures: 0,
            arrival_permit: Some(arrival_permit),
            moving: None,
            crowd,
        };
        user.received().is_present = true;
        user
    }

    /// Keeps a stream open. Returns only if the page gives up.
    pub(super) async fn run(mut self, links: Arc<[Link]>) {
        if self.page.is_event_source {
            self.run_event_source(links.first().expect("there is an address")).await;
        } else {
            self.run_client(&links).await;
        }
    }

    /// Behaves like an `EventSource`, which has no timeouts and no backoff, and ignores `repl.move`.
    async fn run_event_source(&mut self, link: &Link) {
        let mut retry = EVENT_SOURCE_RETRY;
        loop {
            self.crowd.pace().await;
            let mut attempt = Attempt::default();
            let mut parser = Parser::default();
            let end = match Box::pin(self.open(link)).await {
                Ok(mut body) => loop {
                    match body.next_chunk().await {
                        Ok(Some(chunk)) => parser.feed(&chunk, |event| self.take(&mut attempt, event)),
                        Ok(None) => break End::Closed,
                        Err(_) => break End::Broken,
                    }
                },
                Err(end) => end,
            };

            self.record_end(&attempt, &end);
            if matches!(end, End::Rejected) {
                self.crowd.tally().closed_for_good += 1;
                return;
            }

            retry = parser.retry.unwrap_or(retry);
            sleep(retry).await;
        }
    }

    /// Behaves like the TypeScript client.
    async fn run_client(&mut self, links: &[Link]) {
        loop {
            self.crowd.pace().await;
            let node = match self.nodes.choose(Instant::now()) {
                Ok(node) => node,
                Err(available) => {
                    sleep_until(available).await;
                    continue;
                }
            };

            let link = links.get(node).expect("each node has a link");
            let mut attempt = Attempt { node, ..Attempt::default() };
            let mut parser = Parser::default();
            let end = self.read_with_timeouts(link, &mut attempt, &mut parser).await;

            self.record_end(&attempt, &end);
            if !matches!(end, End::Moves) {
                self.nodes.failed(node, parser.retry.unwrap_or_default(), Instant::now());
                sleep(backoff(self.failures)).await;
                self.failures += 1;
            }
        }
    }

    async fn read_with_timeouts(&mut self, link: &Link, attempt: &mut Attempt, parser: &mut Parser) -> End {
        let mut dead_at = Instant::now() + RESPONSE_TIMEOUT;
        // The future is boxed, so that the request's memory is not kept for as long as its stream.
        let mut body = match timeout_at(dead_at, Box::pin(self.open(link))).await {
            Ok(Ok(body)) => body,
            Ok(Err(end)) => return end,
            Err(_) => return End::TimedOut,
        };

        loop {
            let deadline = attempt.move_at.map_or(dead_at, |move_at| move_at.min(dead_at));
            let chunk = match timeout_at(deadline, body.next_chunk()).await {
                Ok(Ok(Some(chunk))) => chunk,
                Ok(Ok(None)) => return End::Closed,
                Ok(Err(_)) => return End::Broken,
                Err(_) if deadline == dead_at => return End::TimedOut,
                Err(_) => {
                    self.moving = Some(body);
                    return End::Moves;
                }
            };
            dead_at = Instant::now() + self.crowd.behaviour.keep_alive * KEEP_ALIVES_MISSED_MAX;
            parser.feed(&chunk, |event| self.take(attempt, event));
        }
    }

    async fn open(&self, link: &Link) -> Result<ResponseBody, End> {
        self.crowd.tally().attempts.sent += 1;
        match link.send(&self.position.request(self.crowd.topics, self.page)).await {
            Ok(response) if is_event_stream(&response) => Ok(response.into_body()),
            Ok(_) => Err(End::Rejected),
            Err(_) => Err(End::Broken),
        }
    }

    /// Handles an event of the stream.
    fn take(&mut self, attempt: &mut Attempt, event: Event) {
        if !attempt.has_event {
            attempt.has_event = true;
            self.failures = 0;
            self.moving = None;
            self.nodes.succeeded(attempt.node);
            self.nodes.prefer(iter::repeat(true));
        }

        for notice in self.position.read(event) {
            match notice {
                Notice::Message(payload) => self.record_message(&payload),
                Notice::Unreadable => self.received().checker.record_corrupt(),
                Notice::BehindCursor => self.crowd.tally().behind_cursor += 1,
                Notice::Gap => self.crowd.tally().gaps += 1,
                Notice::Live => self.record_live(attempt.node),
                Notice::Move { nodes, within } => self.plan_move(attempt, &nodes, within),
            }
        }
    }

    fn plan_move(&mut self, attempt: &mut Attempt, urls: &[String], within: Duration) {
        let is_named = |address: String| urls.iter().any(|url| url.ends_with(&address));
        self.nodes.prefer(self.crowd.route.addresses().iter().map(|address| is_named(address.to_string())));
        attempt.is_rechecked = urls.is_empty();
        attempt.move_at = Some(Instant::now() + within.mul_f64(fastrand::f64() * MOVE_SHARE));
    }

    fn record_message(&self, payload: &Payload) {
        let topic_index = self.crowd.topics.of(self.page.user).into_iter().position(|own| own == payload.topic);
        if let Some(publisher) = topic_index
            && payload.is_intact()
        {
            self.received().checker.record(SequenceTag { publisher, number: payload.number });
        } else {
            self.received().checker.record_corrupt();
        }

        let has_been_live = self.arrival_permit.is_none();
        if has_been_live {
            self.crowd.tally().delivery.record(payload.age_us());
        }

        let due = Instant::now() - Duration::from_micros(payload.age_us());
        let was_connected = self.transitions.partition_point(|at| *at <= due) % 2 == 1;
        if was_connected {
            self.crowd.tally().record_timeliness(due);
        }
    }

    fn record_live(&mut self, node: usize) {
        let is_first_stream = self.arrival_permit.take().is_some();
        let mut tally = self.crowd.tally();
        tally.served += usize::from(is_first_stream);

        match self.state {
            State::Waiting { since } => {
                tally.record_return(since);
                self.transitions.push(Instant::now());
            }
            State::Rechecking => {}
            State::Live { .. } => return,
        }
        *tally.live_on(node) += 1;
        self.state = State::Live { node };
    }

    fn record_end(&mut self, attempt: &Attempt, end: &End) {
        let mut tally = self.crowd.tally();
        match end {
            End::Rejected | End::Closed => tally.attempts.refused += u64::from(!attempt.has_event),
            End::TimedOut => tally.attempts.timed_out += 1,
            End::Moves | End::Broken => {}
        }

        match self.state {
            State::Live { node } => *tally.live_on(node) -= 1,
            State::Rechecking => {}
            State::Waiting { .. } => return,
        }

        self.state = if attempt.is_rechecked {
            State::Rechecking
        } else {
            tally.attempts.interrupted += 1;
            tally.waiting += 1;
            self.transitions.push(Instant::now());
            State::Waiting { since: Instant::now() }
        };
    }

    fn received(&self) -> MutexGuard<'_, Received> {
        self.crowd.received.get(self.page.user).expect("each user has a checker").lock()
    }
}

impl Drop for User {
    fn drop(&mut self) {
        self.received().is_present = false;
        let mut tally = self.crowd.tally();
        tally.present -= 1;
        match self.state {
            State::Waiting { .. } => tally.waiting -= 1,
            State::Live { node } => *tally.live_on(node) -= 1,
            State::Rechecking => {}
        }
    }
}

fn is_event_stream<T>(response: &Response<T>) -> bool {
    let content_type = response.headers().get(CONTENT_TYPE);
    response.status() == 200 && content_type.is_some_and(|value| value.as_bytes().starts_with(b"text/event-stream"))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::Router;
    use http::StatusCode;
    use serde_json::{Value, json};
    use tokio::net::TcpListener;
    use tokio::runtime::Handle;
    use tokio::sync::Semaphore;
    use tokio::time::timeout;

    use super::super::{Credentials, Percent, Protocol, Route, Topics};
    use super::*;

    /// The topics of the only user.
    const OWN: usize = 0;
    const GROUP: usize = 1;

    fn only_user(protocol: Protocol, proxy: SocketAddr) -> User {
        let behaviour = Behaviour {
            protocol,
            keep_alive: Duration::ZERO,
            credentials: Credentials::Token,
            has_own_connections: false,
            event_sources: Percent(100),
            leavers: Percent(0),
        };
        let crowd = Arc::new(Crowd::new(Topics::new(1), Route::Proxy(proxy), behaviour).unwrap());
        User::new(crowd, 0, Arrival::Early, Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap())
    }

    /// What is wrong with this stream, if two messages were published to the user, and one to their group.
    fn errors(protocol: Protocol, stream: &[String]) -> String {
        let mut user = only_user(protocol, ([127, 0, 0, 1], 0).into());
        Parser::default().feed(stream.concat().as_bytes(), |event| user.take(&mut Attempt::default(), event));
        let gaps = user.crowd.tally().gaps;
        user.crowd.deliveries(&[2, 1]).1.summary(&[(gaps, "gaps")])
    }

    fn message(position: u64, topic: usize, number: u64) -> String {
        format!("id: e-{position}\ndata: {}\n\n", json!({ "value": Payload::new(topic, number, Duration::ZERO) }))
    }

    #[test]
    fn missing_duplicate_reordered_and_corrupt_messages_and_gaps_are_counted() {
        let [first, to_group, second] = [message(9, OWN, 1), message(10, GROUP, 1), message(11, OWN, 2)];
        let damaged = second.replace(r#""text":""#, r#""text":"x"#);
        let foreign = message(12, 7, 1);
        let cut = "id: e-12\ndata: {\n\n".to_owned();
        let gap = "event: repl.gap\ndata: {}\n\n".to_owned();
        for (stream, expected) in [
            (vec![&first, &to_group, &second], "–"),
            (vec![&to_group, &second], "1 missing"),
            (vec![&first, &to_group], "1 missing"),
            (vec![&first, &second], "1 missing"),
            (vec![&first, &to_group, &to_group, &second], "1 duplicates"),
            (vec![&to_group, &second, &first], "1 out of order"),
            (vec![&to_group, &first, &second], "1 out of order"),
            (vec![&first, &to_group, &damaged], "1 missing, 1 corrupt"),
            (vec![&first, &to_group, &second, &foreign], "1 corrupt"),
            (vec![&first, &to_group, &second, &cut], "1 corrupt"),
            (vec![&first, &gap, &to_group, &second], "1 gaps"),
        ] {
            let stream: Vec<String> = stream.into_iter().cloned().collect();
            assert_eq!(errors(Protocol::Repl, &stream), expected, "{stream:?}");
        }
    }

    #[tokio::test]
    async fn an_event_source_resumes_until_a_response_is_not_an_event_stream() {
        for last in [(StatusCode::BAD_GATEWAY, "text/event-stream"), (StatusCode::OK, "text/html")] {
            let respond = move |headers: http::HeaderMap| async move {
                let resumes = headers.get("last-event-id").is_some_and(|id| id == "e-1");
                let (status, content_type) = if resumes { last } else { (StatusCode::OK, "text/event-stream") };
                (status, [(CONTENT_TYPE, content_type)], "retry:1\nevent: repl.ready\nid: e-1\ndata: {}\n\n")
            };
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let user = only_user(Protocol::Repl, listener.local_addr().unwrap());
            tokio::spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
            let crowd = Arc::clone(&user.crowd);
            crowd.start_throttle(&Handle::current());
            let links = crowd.route.links(&crowd.route.client()).unwrap();
            timeout(Duration::from_secs(60), user.run(links)).await.expect("the page gives up");
            let tally = crowd.tally();
            assert_eq!((tally.attempts.sent, tally.attempts.interrupted, tally.closed_for_good), (2, 1, 1));
        }
    }

    #[test]
    fn messages_that_centrifugo_recovers_count_like_live_ones() {
        let publication =
            |topic, number| json!({ "data": Payload::new(topic, number, Duration::ZERO), "offset": number });
        let subs = json!({ "user:0": { "epoch": "e", "publications": [publication(OWN, 1), publication(OWN, 2)] } });
        let live = json!({ "channel": "group:0", "pub": publication(GROUP, 1) });
        let stream =
            [json!({ "connect": { "subs": subs } }), json!({}), live].map(|push: Value| format!("data: {push}\n\n"));
        assert_eq!(errors(Protocol::Centrifugo, &stream), "–");
        assert_eq!(errors(Protocol::Centrifugo, &stream[1..]), "2 missing");
    }
}
