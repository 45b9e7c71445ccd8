//! Reads a stream as the TypeScript and Python clients do: with their timeouts and their backoff, from node to node.

use std::collections::VecDeque;
use std::io::Write;
use std::mem;
use std::time::Duration;

use flate2::write::GzDecoder;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::timeout;

use super::caller::{Call, Caller};
use super::scene::pass;
use super::situation::Situation;
use crate::cluster::{Event, Parser};

// The defaults of the clients: see clients/ts/src/context.ts.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

pub(super) struct EventSource {
    pub(super) caller: Caller,
    /// How many streams have delivered events.
    pub(super) streams: usize,
    path: String,
    /// Counts up, through the nodes in turn.
    turn: usize,
    /// Since the last event.
    failures: u32,
    last_id: Option<String>,
    stream: Option<Stream>,
}

/// Why there is no event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Break {
    /// The node has completed its response.
    Ended,
    /// There was no stream, or it broke.
    Lost,
    /// With a status after which a client gives up.
    Refused(u16),
}

struct Stream {
    body: Incoming,
    gzip: Option<GzDecoder<Vec<u8>>>,
    parser: Parser,
    events: VecDeque<Event>,
    has_delivered: bool,
}

impl EventSource {
    pub(super) fn new(mut caller: Caller, path: &str) -> Self {
        let turn = caller.rng.usize(..caller.scene.nodes.len());
        Self { caller, streams: 0, path: path.to_owned(), turn, failures: 0, last_id: None, stream: None }
    }

    /// The next event, through as many streams as that takes. An error has the status of a refusal. Safe to cancel.
    pub(super) async fn next(&mut self) -> Result<Event, u16> {
        loop {
            match self.next_or_break().await {
                Ok(event) => return Ok(event),
                Err(Break::Refused(status)) => return Err(status),
                Err(Break::Ended | Break::Lost) => {}
            }
        }
    }

    /// After a break, the next call resumes on the next node.
    pub(super) async fn next_or_break(&mut self) -> Result<Event, Break> {
        let next = self.read().await;
        match &next {
            Ok(event) => {
                self.failures = 0;
                self.last_id = Some(event.id.clone()).filter(|id| !id.is_empty()).or(self.last_id.take());
                if event.kind == "repl.move" {
                    self.leave();
                }
            }
            Err(_) => {
                self.failures += 1;
                self.leave();
            }
        }
        next
    }

    /// Closes the stream, and drops what was not read of it.
    pub(super) fn leave(&mut self) {
        self.stream = None;
        self.turn += 1;
    }

    async fn read(&mut self) -> Result<Event, Break> {
        if self.stream.is_none() {
            self.stream = Some(self.open().await?);
        }
        let (stream, journal) = (self.stream.as_mut().expect("it was just opened"), &self.caller.scene.journal);
        loop {
            if let Some(event) = stream.events.pop_front() {
                if !mem::replace(&mut stream.has_delivered, true) {
                    self.streams += 1;
                    journal.count(Situation::Stream(self.caller.protocol));
                }
                return Ok(event);
            }
            let frame = timeout(SILENCE_MAX, stream.body.frame()).await;
            journal.count_if(frame.is_err(), Situation::SilentStream);
            let frame = frame.map_err(|_| Break::Lost)?.ok_or(Break::Ended)?.map_err(|_| Break::Lost)?;
            stream.feed(&frame.into_data().unwrap_or_default());
        }
    }

    async fn open(&mut self) -> Result<Stream, Break> {
        if let Some(doublings) = self.failures.checked_sub(1) {
            let longest = BACKOFF_MAX.min(BACKOFF_MIN * 2_u32.pow(doublings.min(10)));
            pass(longest.mul_f64(self.caller.rng.f64())).await;
        }
        let node = self.caller.scene.nodes[self.turn % self.caller.scene.nodes.len()].clone();
        let mut call = Call::get(&self.path).header("accept-encoding", "gzip");
        if let Some(id) = &self.last_id {
            call = call.header("last-event-id", id);
        }
        let response = timeout(ANSWER_TIMEOUT, self.caller.open(&node, &call)).await.ok().flatten();
        let (head, body) = response.ok_or(Break::Lost)?.into_parts();
        match head.status.as_u16() {
            200 => {}
            500.. => return Err(Break::Lost),
            status => return Err(Break::Refused(status)),
        }
        let gzip = head.headers.contains_key("content-encoding").then(|| GzDecoder::new(Vec::new()));
        Ok(Stream { body, gzip, parser: Parser::default(), events: VecDeque::new(), has_delivered: false })
    }
}

impl Stream {
    fn feed(&mut self, bytes: &[u8]) {
        let inflated = self.gzip.as_mut().map(|gzip| {
            gzip.write_all(bytes).and_then(|()| gzip.flush()).expect("valid gzip");
            mem::take(gzip.get_mut())
        });
        self.events.extend(self.parser.feed(inflated.as_deref().unwrap_or(bytes)));
    }
}
