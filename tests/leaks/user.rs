//! The node's only client, which lets things come and go. It keeps nothing of them itself.

use std::ops::Range;

use futures_util::future::join_all;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::client::Client;
use crate::wait::{wait_until, with_timeout};

/// The topics of [`Load::MatchedTopics`].
pub(crate) const MATCHED_TOPICS: usize = 5_000;

/// Its streams: with the same pattern, with another one, with two that overlap, and with a name besides.
const FOLLOWERS: [&str; 5] = [
    "match=matched:*",
    "match=matched:*",
    "match=matched:**",
    "match=matched:*&match=*:*",
    "match=matched:*&topic=busy",
];

#[derive(Clone, Copy, Debug)]
pub(crate) enum Load {
    DeletedTopics,
    ExpiredTopics,
    /// To one topic, which evicts both.
    MessagesWithKeys,
    /// Each has a user, a topic and a pattern of its own, and is a member of a topic with the others.
    Streams,
    /// Topics that exist already, and store nothing, get a message. Streams with patterns read it, and stay open.
    MatchedTopics,
}

impl Load {
    /// How many items exist together. It is always the same, so that tables grow no further.
    fn at_once(self) -> usize {
        match self {
            Self::DeletedTopics | Self::ExpiredTopics | Self::MessagesWithKeys | Self::MatchedTopics => 1_000,
            Self::Streams => 50,
        }
    }
}

pub(crate) struct User {
    client: Client,
    node: String,
    /// The number of the next item. No name and no key occurs twice.
    next: usize,
    /// Bare sockets, since the buffers of an HTTP client grow as it reads.
    followers: Vec<BufReader<TcpStream>>,
}

impl User {
    pub(crate) async fn new(node: String) -> Self {
        let client = Client::new();
        for topic in ["busy", "filler"] {
            client.ensure_topic(&node, topic).await;
        }
        Self { client, node, next: 0, followers: Vec::new() }
    }

    /// Returns when that many items have come and gone.
    pub(crate) async fn run(&mut self, load: Load, count: usize) {
        for _ in 0..count / load.at_once() {
            let items = self.next..self.next + load.at_once();
            self.next = items.end;
            match load {
                Load::DeletedTopics => self.topics(items, self.request(Method::DELETE, "/topics?match=brief:*")).await,
                Load::ExpiredTopics => {
                    let change = self.request(Method::PATCH, "/topics?match=brief:*");
                    self.topics(items, change.json(&json!({ "expireAfterSeconds": 1 }))).await;
                }
                Load::MessagesWithKeys => {
                    let line = |item: usize| json!({ "topic": "busy", "value": 1, "key": item.to_string() });
                    self.publish(items.map(line), &mut self.open("topic=busy").await).await;
                }
                Load::Streams => {
                    let query =
                        |item| format!("as=user-{item}&topic=quiet:{item}&match=quiet:{item}:*&topic=busy&tail=1");
                    join_all(items.map(async |item| self.open(&query(item)).await)).await;
                }
                Load::MatchedTopics => self.match_topics(items).await,
            }
            self.wait_for_metric("repl_http_streams ", self.followers.len() as u64).await;
        }
    }

    /// Writes until all that was written before has left the log, which takes a checkpoint. Then waits until all users have left.
    pub(crate) async fn settle(&self) {
        let last = self.metric("repl_raft_last_log_index ").await;
        wait_until("the log is purged", async || {
            self.client.publish(&self.node, "filler", "x".repeat(1024).into()).await;
            (self.metric("repl_raft_purged_index ").await >= last).then_some(())
        })
        .await;
        self.wait_for_metric("repl_presence_members ", 0).await;
    }

    /// Creates topics with a message and a key each, and sends the request that removes them. A pattern reads them meanwhile.
    async fn topics(&self, items: Range<usize>, removal: RequestBuilder) {
        let (others, mut stream) = (self.metric("repl_topics ").await, self.open("match=brief:*").await);
        let line = |item: usize| json!({ "topic": format!("brief:{item}"), "value": 1, "key": item.to_string() });
        self.publish(items.map(line), &mut stream).await;
        self.client.send(removal).await.expect(200);
        self.wait_for_metric("repl_topics ", others).await;
    }

    /// The first call creates the topics, and then opens the streams.
    async fn match_topics(&mut self, items: Range<usize>) {
        let line = |item: usize| json!({ "topic": format!("matched:{}", item % MATCHED_TOPICS), "value": 1 });
        if self.followers.is_empty() {
            let policy = json!({ "autoCreate": true, "retention": { "maxMessages": 0 } });
            self.client.send(self.request(Method::PUT, "/policies/matched:*").json(&policy)).await.expect(201);
            for first in (0..MATCHED_TOPICS).step_by(items.len()) {
                self.store((first..first + items.len()).map(line)).await;
            }
            for query in FOLLOWERS {
                let socket = TcpStream::connect(self.node.trim_start_matches("http://")).await.expect("connected");
                let mut follower = BufReader::new(socket);
                let request = format!("GET /sse?{query} HTTP/1.0\r\nhost: localhost\r\n\r\n");
                follower.write_all(request.as_bytes()).await.expect("sent");
                read_line(&mut follower, "event: repl.ready").await;
                self.followers.push(follower);
            }
        }
        let last = self.store(items.map(line)).await;
        for follower in &mut self.followers {
            read_line(follower, &format!("id: {last}")).await;
        }
    }

    /// Opens a stream, and reads until it is live.
    async fn open(&self, query: &str) -> Response {
        let response = self.request(Method::GET, &format!("/sse?{query}")).send().await;
        let mut stream = response.and_then(Response::error_for_status).expect("a stream");
        read_until(&mut stream, "event: repl.ready\n").await;
        stream
    }

    /// Publishes in one request, and reads the stream up to the last of these messages.
    async fn publish(&self, lines: impl Iterator<Item = Value>, stream: &mut Response) {
        read_until(stream, &format!("id: {}\n", self.store(lines).await)).await;
    }

    /// Publishes in one request. Returns the last id.
    async fn store(&self, lines: impl Iterator<Item = Value>) -> String {
        let request = self.request(Method::POST, "/messages").header("content-type", "application/x-ndjson");
        let body: String = lines.map(|line| format!("{line}\n")).collect();
        let stored = self.client.send(request.body(body)).await.expect(201).json();
        stored["messages"].as_array().and_then(|all| all.last()?["id"].as_str()).expect("an id").to_owned()
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, &format!("{}{path}", self.node))
    }

    async fn metric(&self, name: &str) -> u64 {
        self.client.metric(&self.node, name).await.unwrap_or_else(|| panic!("no metric {name}"))
    }

    async fn wait_for_metric(&self, name: &str, value: u64) {
        wait_until(&format!("{name}{value}"), async || (self.metric(name).await == value).then_some(())).await;
    }
}

async fn read_line(socket: &mut BufReader<TcpStream>, line: &str) {
    let mut lines = socket.lines();
    while with_timeout(line, lines.next_line()).await.expect("no error").expect("no end") != line {}
}

async fn read_until(stream: &mut Response, text: &str) {
    let mut read = String::new();
    while !read.contains(text) {
        let chunk = with_timeout(text, stream.chunk()).await.expect("no error");
        read.push_str(&String::from_utf8_lossy(&chunk.unwrap_or_else(|| panic!("the stream has ended: {read}"))));
    }
}
