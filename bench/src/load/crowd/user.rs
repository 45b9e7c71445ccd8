//! One user, whose client keeps a stream open as `stream.ts` and `connection.ts` of the TypeScript client do.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use h2::RecvStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::events::{Event, Parser};
use super::nodes::{Nodes, RESPONSE_TIMEOUT, backoff};
use super::protocol::{Notice, Position};
use super::{Crowd, Links, NODES, lock};
use crate::load::message::SequenceTag;
use crate::wire::{Multiplexer, next_chunk};

/// Missed heartbeats after which a stream counts as dead.
const KEEP_ALIVES_MISSED_MAX: u32 = 2;

/// Clients move at a random time within this share of the time that the node gives them.
const MOVE_SHARE: f64 = 1.0 / 3.0;

#[derive(Debug)]
pub(super) struct User {
    crowd: Arc<Crowd>,
    number: usize,
    position: Position,
    nodes: Nodes,
    /// Attempts in a row that brought no event.
    failures: u32,
    /// Held until the first stream is live.
    turn: Option<OwnedSemaphorePermit>,
    /// The stream that was asked to move stays open until the next one has an event. It is no longer read, so no
    /// message may come twice.
    moving: Option<RecvStream>,
}

/// One request for a stream.
#[derive(Debug, Default)]
struct Attempt {
    node: usize,
    has_event: bool,
    is_live: bool,
    move_at: Option<Instant>,
}

#[derive(Debug)]
enum End {
    Moves,
    Closed,
    Broken,
    TimedOut,
}

impl User {
    pub(super) fn new(crowd: Arc<Crowd>, number: usize, turn: OwnedSemaphorePermit) -> Self {
        let position = crowd.protocol.start();
        Self { crowd, number, position, nodes: Nodes::default(), failures: 0, turn: Some(turn), moving: None }
    }

    /// Never returns.
    pub(super) async fn run(mut self, links: Arc<Links>) {
        loop {
            self.crowd.throttle.wait().await;
            let node = match self.nodes.choose(Instant::now()) {
                Ok(node) => node,
                Err(available) => {
                    sleep_until(available).await;
                    continue;
                }
            };
            let link = links.get(node).expect("each node has a link");
            let (mut attempt, mut parser) = (Attempt { node, ..Attempt::default() }, Parser::default());
            lock(&self.crowd.attempts).sent += 1;
            let end = self.read(link, &mut attempt, &mut parser).await;
            self.set_live(&mut attempt, false);
            match end {
                End::Moves => continue,
                End::Closed if !attempt.has_event => lock(&self.crowd.attempts).refused += 1,
                End::TimedOut => lock(&self.crowd.attempts).timed_out += 1,
                End::Closed | End::Broken => {}
            }
            self.nodes.failed(node, parser.retry, Instant::now());
            sleep(backoff(self.failures)).await;
            self.failures += 1;
        }
    }

    async fn read(&mut self, link: &Multiplexer, attempt: &mut Attempt, parser: &mut Parser) -> End {
        let mut dead_at = Instant::now() + RESPONSE_TIMEOUT;
        // Boxed, so that the memory of a request is not kept for as long as its stream.
        let mut body = match Box::pin(self.open(link, dead_at)).await {
            Ok(body) => body,
            Err(end) => return end,
        };
        loop {
            let deadline = attempt.move_at.map_or(dead_at, |move_at| move_at.min(dead_at));
            let chunk = match timeout_at(deadline, next_chunk(&mut body)).await {
                Ok(Ok(Some(chunk))) => chunk,
                Ok(Ok(None)) => return End::Closed,
                Ok(Err(_)) => return End::Broken,
                Err(_) if deadline == dead_at => return End::TimedOut,
                Err(_) => {
                    self.moving = Some(body);
                    return End::Moves;
                }
            };
            dead_at = Instant::now() + self.crowd.keep_alive * KEEP_ALIVES_MISSED_MAX;
            parser.feed(&chunk, |event| self.take(attempt, event));
        }
    }

    async fn open(&self, link: &Multiplexer, deadline: Instant) -> Result<RecvStream, End> {
        let call = self.position.request(self.crowd.topics, self.number);
        match timeout_at(deadline, link.send(&call)).await {
            Ok(Ok(response)) if response.status() == 200 => Ok(response.into_body()),
            Ok(Ok(_)) => Err(End::Closed),
            Ok(Err(_)) => Err(End::Broken),
            Err(_) => Err(End::TimedOut),
        }
    }

    fn take(&mut self, attempt: &mut Attempt, event: Event) {
        if !attempt.has_event {
            (attempt.has_event, self.failures, self.moving) = (true, 0, None);
            self.nodes.succeeded(attempt.node);
            self.nodes.prefer([true; NODES]);
        }
        for notice in self.position.read(event) {
            match notice {
                Notice::Message(payload) => {
                    let which = self.crowd.topics.of(self.number).into_iter().position(|own| own == payload.topic);
                    let which = which.filter(|_| payload.is_intact());
                    self.record(which.map(|publisher| SequenceTag { publisher, number: payload.number }));
                }
                Notice::Unreadable => self.record(None),
                Notice::BehindCursor => {
                    self.crowd.behind_cursor.fetch_add(1, Ordering::Relaxed);
                }
                Notice::Live => {
                    self.turn = None;
                    self.set_live(attempt, true);
                }
                Notice::Move { nodes, within } => self.plan_move(attempt, &nodes, within),
            }
        }
    }

    fn plan_move(&mut self, attempt: &mut Attempt, urls: &[String], within: Duration) {
        let is_named = |address: String| urls.iter().any(|url| url.ends_with(&address));
        self.nodes.prefer(self.crowd.addresses.map(|address| is_named(address.to_string())));
        attempt.move_at = Some(Instant::now() + within.mul_f64(fastrand::f64() * MOVE_SHARE));
    }

    /// `None` is a message that is damaged, or somebody else's.
    fn record(&self, tag: Option<SequenceTag>) {
        let mut received = lock(self.crowd.received.get(self.number).expect("each user has a checker"));
        match tag {
            Some(tag) => received.record(tag),
            None => received.record_corrupt(),
        }
    }

    fn set_live(&self, attempt: &mut Attempt, is_live: bool) {
        let live = self.crowd.live.get(attempt.node).expect("each node has a count");
        match (attempt.is_live, is_live) {
            (false, true) => live.fetch_add(1, Ordering::Relaxed),
            (true, false) => live.fetch_sub(1, Ordering::Relaxed),
            _ => return,
        };
        attempt.is_live = is_live;
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use serde_json::{Value, json};
    use tokio::sync::Semaphore;

    use super::super::topics::Payload;
    use super::super::{Protocol, Topics};
    use super::*;

    /// The topics of the only user.
    const OWN: usize = 0;
    const GROUP: usize = 1;

    /// What is wrong with this stream, if two messages were published to the user, and one to their group.
    fn errors(protocol: Protocol, stream: &[String]) -> String {
        let addresses = [SocketAddr::from(([127, 0, 0, 1], 0)); 3];
        let crowd = Arc::new(Crowd::new(Topics::new(1), protocol, addresses, Duration::ZERO).unwrap());
        let mut user = User::new(Arc::clone(&crowd), 0, Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap());
        Parser::default().feed(stream.concat().as_bytes(), |event| user.take(&mut Attempt::default(), event));
        crowd.deliveries(&[2, 1]).1.summary(&[])
    }

    fn message(position: u64, topic: usize, number: u64) -> String {
        format!("id: e-{position}\ndata: {}\n\n", json!({ "value": Payload::new(topic, number) }))
    }

    #[test]
    fn every_way_in_which_a_stream_can_be_wrong_is_counted() {
        let [first, to_group, second] = [message(9, OWN, 1), message(10, GROUP, 1), message(11, OWN, 2)];
        let (damaged, foreign) = (second.replace(r#""text":""#, r#""text":"x"#), message(12, 7, 1));
        let cut = "id: e-12\ndata: {\n\n".to_owned();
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
        ] {
            let stream: Vec<String> = stream.into_iter().cloned().collect();
            assert_eq!(errors(Protocol::Repl, &stream), expected, "{stream:?}");
        }
    }

    #[test]
    fn messages_that_centrifugo_recovers_count_like_live_ones() {
        let publication = |topic, number| json!({ "data": Payload::new(topic, number), "offset": number });
        let subs = json!({ "user:0": { "epoch": "e", "publications": [publication(OWN, 1), publication(OWN, 2)] } });
        let live = json!({ "channel": "group:0", "pub": publication(GROUP, 1) });
        let stream =
            [json!({ "connect": { "subs": subs } }), json!({}), live].map(|push: Value| format!("data: {push}\n\n"));
        assert_eq!(errors(Protocol::Centrifugo, &stream), "–");
        assert_eq!(errors(Protocol::Centrifugo, &stream[1..]), "2 missing");
    }
}
