//! An SSE client that behaves like the TypeScript and Python clients: it has their timeouts and backoff, and fails over
//! between nodes.

use std::collections::VecDeque;
use std::io::Write;
use std::mem;
use std::time::Duration;

use flate2::write::GzDecoder;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::{sleep, timeout};

use super::client::{Request, WorkloadClient};
use super::coverage::CoveragePoint;
use crate::support::cluster::{Event, Parser};

// These timeouts are the defaults of the clients. See clients/ts/src/client/context.ts.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(15);

pub(super) struct EventSource {
    pub(super) client: WorkloadClient,
    /// How many streams have delivered events.
    pub(super) streams: usize,
    path: String,
    /// A counter that selects the node, round-robin.
    turn: usize,
    /// The number of failed attempts since the last event.
    failures: u32,
    last_id: Option<String>,
    stream: Option<Stream>,
}

/// Why a stream yielded no event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disconnect {
    /// The node has completed its response.
    Ended,
    /// The stream could not be opened, or its connection broke.
    Lost,
    /// The node responded with a status that clients don't retry.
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
    pub(super) fn new(mut client: WorkloadClient, path: &str) -> Self {
        let turn = client.rng.usize(..client.context.nodes.len());
        Self { client, streams: 0, path: path.to_owned(), turn, failures: 0, last_id: None, stream: None }
    }

    /// Makes the first attempt go to the node with this index.
    pub(super) fn starting_at(self, node: usize) -> Self {
        Self { turn: node, ..self }
    }

    /// Returns the next event, reconnecting as often as necessary. An error holds the status of a refusal. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Event, u16> {
        loop {
            match self.next_or_disconnect().await {
                Ok(event) => return Ok(event),
                Err(Disconnect::Refused(status)) => return Err(status),
                Err(Disconnect::Ended | Disconnect::Lost) => {}
            }
        }
    }

    /// Returns the next event of the current stream. After a disconnect, the next call resumes on the next node.
    pub(super) async fn next_or_disconnect(&mut self) -> Result<Event, Disconnect> {
        let next = self.read().await;
        match &next {
            Ok(event) => {
                self.failures = 0;
                if !event.id.is_empty() {
                    self.last_id = Some(event.id.clone());
                }
                if event.kind == "repl.move" {
                    self.disconnect();
                }
            }
            Err(_) => {
                self.failures += 1;
                self.disconnect();
            }
        }
        next
    }

    /// Closes the stream, and discards its unread events.
    pub(super) fn disconnect(&mut self) {
        self.stream = None;
        self.turn += 1;
    }

    async fn read(&mut self) -> Result<Event, Disconnect> {
        if self.stream.is_none() {
            self.stream = Some(self.open().await?);
        }

        let stream = self.stream.as_mut().expect("it was just opened");
        let recorder = &self.client.context.recorder;
        loop {
            if let Some(event) = stream.events.pop_front() {
                if !stream.has_delivered {
                    stream.has_delivered = true;
                    self.streams += 1;
                    recorder.cover(CoveragePoint::Stream(self.client.protocol));
                }
                return Ok(event);
            }

            let frame = timeout(SILENCE_MAX, stream.body.frame()).await;
            recorder.cover_if(frame.is_err(), CoveragePoint::SilentStream);
            let frame = frame.map_err(|_| Disconnect::Lost)?.ok_or(Disconnect::Ended)?.map_err(|_| Disconnect::Lost)?;
            stream.feed(&frame.into_data().unwrap_or_default());
        }
    }

    async fn open(&mut self) -> Result<Stream, Disconnect> {
        // Back off exponentially, with full jitter.
        if let Some(doublings) = self.failures.checked_sub(1) {
            let longest = BACKOFF_MAX.min(BACKOFF_MIN * 2_u32.pow(doublings.min(10)));
            sleep(longest.mul_f64(self.client.rng.f64())).await;
        }

        let node = self.client.context.nodes[self.turn % self.client.context.nodes.len()].clone();
        let mut request = Request::get(&self.path).header("accept-encoding", "gzip");
        if let Some(id) = &self.last_id {
            request = request.header("last-event-id", id);
        }

        let response = timeout(RESPONSE_TIMEOUT, self.client.open_stream(&node, &request)).await.ok().flatten();
        let (head, body) = response.ok_or(Disconnect::Lost)?.into_parts();
        match head.status.as_u16() {
            200 => {}
            500.. => return Err(Disconnect::Lost),
            status => return Err(Disconnect::Refused(status)),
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
