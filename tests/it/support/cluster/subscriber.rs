//! A subscriber that behaves like a browser's `EventSource`: it remembers the last id and reconnects with it. Unlike one, it can
//! reconnect to another node, and it records everything it sees.

use std::ops::ControlFlow;
use std::sync::Arc;

use parking_lot::Mutex;
use reqwest::Method;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::interval;

use super::client::{Client, Message};
use super::sse::{Event, Parser};
use super::wait::{POLL_INTERVAL, with_timeout};

/// Something that a subscriber has seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Observation {
    Opened,
    Event(Event),
    /// The stream ended, or the subscriber left it.
    Closed {
        /// Whether the server completed the response.
        graceful: bool,
        mid_event: bool,
        comments: usize,
        /// The number of SSE blocks without data.
        empty_blocks: usize,
    },
    /// The response was not a stream.
    Refused {
        status: u16,
    },
}

/// What a subscriber requests, and from which nodes.
#[derive(Clone, Debug)]
pub(crate) struct Subscription {
    /// The URLs of the nodes. The subscriber starts with the first, and moves to the next whenever a stream ends.
    pub(crate) nodes: Vec<String>,
    /// The path of the stream, including the query string.
    pub(crate) path: String,
    /// The `Last-Event-ID` of the first request.
    pub(crate) last_id: Option<String>,
    /// If set, the subscriber moves to another node after this many messages on one stream.
    pub(crate) messages_per_stream: Option<usize>,
}

/// A subscriber that reads in the background until it is dropped.
#[derive(Debug)]
pub(crate) struct Subscriber {
    seen: Arc<Mutex<Vec<Observation>>>,
    count: watch::Receiver<usize>,
    commands: mpsc::UnboundedSender<usize>,
    reader: JoinHandle<()>,
}

impl Subscriber {
    /// Starts a subscriber that reads from one node, and always reconnects to it.
    pub(crate) fn of(client: &Client, node: &str, path: &str) -> Self {
        Self::start(client, Subscription::new([node], path))
    }

    /// Like [`Self::of`], but waits for the `repl.ready` event, which marks the end of the replay.
    pub(crate) async fn live(client: &Client, node: &str, path: &str) -> Self {
        let subscriber = Self::of(client, node, path);
        subscriber.wait_for_event("repl.ready").await;
        subscriber
    }

    pub(crate) fn start(client: &Client, subscription: Subscription) -> Self {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let (commands, received) = mpsc::unbounded_channel();
        let (counter, count) = watch::channel(0);
        let reader = Reader {
            client: client.clone(),
            node: 0,
            last_id: subscription.last_id.clone(),
            subscription,
            seen: Arc::clone(&seen),
            counter,
            commands: received,
        };
        Self { seen, count, commands, reader: tokio::spawn(reader.run()) }
    }

    /// Leaves the current stream, and continues at the node with this index.
    pub(crate) fn reconnect_to(&self, node: usize) {
        self.commands.send(node).expect("the task is running");
    }

    pub(crate) fn seen(&self) -> Vec<Observation> {
        self.seen.lock().clone()
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        self.seen.lock().iter().filter_map(Observation::as_event).cloned().collect()
    }

    /// The ids of all messages so far.
    pub(crate) fn ids(&self) -> Vec<String> {
        self.events().into_iter().filter(|event| event.kind == "message").map(|event| event.id).collect()
    }

    /// Waits until `find` returns `Some`. Each call of `find` gets all observations so far.
    pub(crate) async fn wait_until<T>(&self, what: &str, mut find: impl FnMut(&[Observation]) -> Option<T>) -> T {
        let mut count = self.count.clone();
        let found = async {
            loop {
                count.borrow_and_update();
                if let Some(found) = find(&self.seen.lock()) {
                    return found;
                }
                count.changed().await.expect("the task is running");
            }
        };
        with_timeout(what, found).await
    }

    /// Waits for the first event of this type, which may have been seen before.
    pub(crate) async fn wait_for_event(&self, kind: &str) -> Event {
        let what = format!("an event of type {kind}");
        let find = |seen: &[Observation]| {
            seen.iter().filter_map(Observation::as_event).find(|event| event.kind == kind).cloned()
        };
        self.wait_until(&what, find).await
    }

    /// Waits until this many streams were opened.
    pub(crate) async fn wait_for_streams(&self, streams: usize) {
        let enough = |seen: &[Observation]| (count(seen, |seen| *seen == Observation::Opened) >= streams).then_some(());
        self.wait_until(&format!("{streams} streams"), enough).await;
    }

    /// Waits for `expected.len()` messages, and asserts that their ids match `expected`, in order.
    pub(crate) async fn assert_receives(&self, expected: &[Message]) {
        let what = format!("{} messages", expected.len());
        self.wait_until(&what, |seen| (count(seen, Observation::is_message) >= expected.len()).then_some(())).await;
        let ids: Vec<&str> = expected.iter().map(|message| message.id.as_str()).collect();
        assert_eq!(self.ids(), ids);
    }

    /// Counts the streams that have delivered an event. This leaves out streams that a node closed at once, as it does
    /// during an election.
    pub(crate) fn streams(&self) -> usize {
        self.seen().windows(2).filter(|pair| matches!(pair, [Observation::Opened, Observation::Event(_)])).count()
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

impl Subscription {
    pub(crate) fn new<'a>(nodes: impl IntoIterator<Item = &'a str>, path: &str) -> Self {
        let nodes = nodes.into_iter().map(str::to_owned).collect();
        Self { nodes, path: path.to_owned(), last_id: None, messages_per_stream: None }
    }

    pub(crate) fn after(self, id: &str) -> Self {
        Self { last_id: Some(id.to_owned()), ..self }
    }
}

impl Observation {
    pub(crate) fn as_event(&self) -> Option<&Event> {
        match self {
            Self::Event(event) => Some(event),
            Self::Opened | Self::Closed { .. } | Self::Refused { .. } => None,
        }
    }

    pub(crate) fn is_message(&self) -> bool {
        self.as_event().is_some_and(|event| event.kind == "message")
    }
}

fn count(seen: &[Observation], matches: impl Fn(&Observation) -> bool) -> usize {
    seen.iter().filter(|seen| matches(seen)).count()
}

/// The background task of a subscriber.
struct Reader {
    client: Client,
    subscription: Subscription,
    /// The index of the node that the task reads from.
    node: usize,
    last_id: Option<String>,
    seen: Arc<Mutex<Vec<Observation>>>,
    counter: watch::Sender<usize>,
    commands: mpsc::UnboundedReceiver<usize>,
}

impl Reader {
    async fn run(mut self) {
        // The interval limits how often the task reconnects while nodes refuse it.
        let mut attempts = interval(POLL_INTERVAL);
        loop {
            attempts.tick().await;
            if self.stream().await.is_break() {
                return;
            }
        }
    }

    /// Reads one stream to its end, and chooses the next node.
    async fn stream(&mut self) -> ControlFlow<()> {
        let nodes = self.subscription.nodes.len();
        let next = (self.node + 1) % nodes;

        let url = format!("{}{}", self.subscription.nodes[self.node], self.subscription.path);
        let mut request = self.client.request(Method::GET, &url);
        if let Some(id) = &self.last_id {
            request = request.header("Last-Event-ID", id);
        }

        let response = tokio::select! {
            response = request.send() => response,
            node = self.commands.recv() => return self.continue_at(node),
        };
        let Ok(mut response) = response else { return self.continue_at(Some(next)) };
        let status = response.status().as_u16();
        if status != 200 {
            self.record([Observation::Refused { status }]);
            return self.continue_at(Some(next));
        }
        self.record([Observation::Opened]);

        let mut parser = Parser::default();
        let mut messages = 0;
        let (graceful, node) = loop {
            if self.subscription.messages_per_stream.is_some_and(|max| messages >= max) {
                let other_node = (self.node + fastrand::usize(1..nodes)) % nodes;
                break (false, Some(other_node));
            }
            tokio::select! {
                chunk = response.chunk() => match chunk {
                    Ok(Some(bytes)) => messages += self.read(&mut parser, &bytes),
                    Ok(None) => break (true, Some(next)),
                    Err(_) => break (false, Some(next)),
                },
                node = self.commands.recv() => break (false, node),
            }
        };

        let comments = parser.comments();
        let empty_blocks = parser.empty_blocks();
        self.record([Observation::Closed { graceful, mid_event: parser.is_mid_event(), comments, empty_blocks }]);
        self.continue_at(node)
    }

    /// Records the events in a chunk of a stream. Returns how many of them are messages.
    fn read(&mut self, parser: &mut Parser, bytes: &[u8]) -> usize {
        let events = parser.feed(bytes);
        if let Some(event) = events.last().filter(|event| !event.id.is_empty()) {
            self.last_id = Some(event.id.clone());
        }

        let messages = events.iter().filter(|event| event.kind == "message").count();
        self.record(events.into_iter().map(Observation::Event));
        messages
    }

    fn record(&self, what: impl IntoIterator<Item = Observation>) {
        let mut seen = self.seen.lock();
        seen.extend(what);
        self.counter.send_replace(seen.len());
    }

    /// Selects the next node. `None` means that the subscriber was dropped, and stops the task.
    fn continue_at(&mut self, node: Option<usize>) -> ControlFlow<()> {
        let Some(node) = node else { return ControlFlow::Break(()) };
        self.node = node;
        ControlFlow::Continue(())
    }
}
