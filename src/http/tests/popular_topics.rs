//! Streams of a topic with many subscribers, to whose sockets the broker writes directly.

use futures_util::poll;
use tokio::sync::watch;
use tokio::time::Instant;

use super::sockets::{Client, Server};
use super::*;
use crate::broker::{Chunk, Encoding, SUBSCRIBERS_MIN, Sink};
use crate::domain::{Position, RevocationTarget, Selection, Timestamp, TokenIdentity, TopicName};
use crate::node::stream::{StreamRequest, Subscriber};
use crate::node::{Start, StreamAuth};

/// Subscribers that have caught up with the topic `t`: just enough for the broker to write to their sockets directly.
async fn subscribed() -> (Server, Vec<Client>) {
    let server = Server::start().await;
    server.api.post("/topics", r#"{"name":"t"}"#).await;
    let mut clients = Vec::new();
    for _ in 0..SUBSCRIBERS_MIN {
        let mut client = server.connect().await;
        client.subscribe("/topics/t/sse?format=value").await;
        clients.push(client);
    }
    server.api.post("/topics/t", r#"{"value":"first"}"#).await;
    for client in &mut clients {
        client.read_until("first\"\n\n\r\n").await;
    }
    (server, clients)
}

/// The content of a chunked body, which must be complete.
fn unchunked(mut body: &str) -> String {
    let mut content = String::new();
    while body != "0\r\n\r\n" {
        let (size, rest) = body.split_once("\r\n").expect("a chunk size");
        let (chunk, rest) = rest.split_at(usize::from_str_radix(size, 16).expect("hexadecimal"));
        content.push_str(chunk);
        body = rest.strip_prefix("\r\n").expect("the end of a chunk");
    }
    content
}

fn values(body: &str) -> Vec<String> {
    let value = |line: &str| Some(line.strip_prefix("data: \"")?.strip_suffix('"')?.to_owned());
    unchunked(body).lines().filter_map(value).collect()
}

#[tokio::test]
async fn closing_a_topic_ends_all_its_streams_after_the_final_message() {
    let (server, clients) = subscribed().await;
    server.api.post("/topics/t", r#"{"value":"second"}"#).await;
    // `end` closes the topic.
    server.api.post("/topics/t", r#"{"value":"last","end":true}"#).await;
    for mut client in clients {
        assert_eq!(values(&client.read_until_closed().await), ["second", "last"]);
    }
}

#[tokio::test]
async fn clients_that_pause_reading_get_every_message_exactly_once() {
    let (server, clients) = subscribed().await;
    // Each small enough to be written directly, together more than the sockets and the broker buffer.
    let published: Vec<_> = (0..300).map(|number| format!("{number:x>3500}")).collect();
    for (number, value) in published.iter().enumerate() {
        server.api.post("/topics/t", format!(r#"{{"value":"{value}","end":{}}}"#, number == 299)).await;
    }
    for mut client in clients {
        assert!(values(&client.read_until_closed().await) == published);
    }
}

/// Counts the chunks that it accepts.
impl Sink for watch::Sender<usize> {
    fn try_send(&self, _: &Chunk, _offset: Position, _: Instant) -> bool {
        self.send_modify(|count| *count += 1);
        true
    }
}

#[tokio::test]
async fn nothing_is_sent_after_a_revocation_even_before_the_stream_notices_it() {
    let (server, mut clients) = subscribed().await;
    let (node, expires_at) = (&server.api.app().node, Timestamp::from_millis(4_000_000_000_000));
    let identity = TokenIdentity { token: Some("stolen".to_owned()), ..TokenIdentity::default() };
    let subscriber = Subscriber { auth: Some(StreamAuth { identity, expires_at }), ..Subscriber::default() };
    let selection = Selection::topic(TopicName::parse("t").expect("a name"));
    let request = StreamRequest { subscriber, ..StreamRequest::new(selection, Encoding::Value, Start::Now) };
    let mut stream = node.open_stream(request).expect("a stream");
    let mut publish = async |value: &str| {
        server.api.post("/topics/t", format!(r#"{{"value":"{value}"}}"#)).await;
        clients[0].read_until(value).await;
    };
    stream.next_or_send(None).await.expect("repl.ready");
    publish("second").await;
    stream.next_or_send(None).await.expect("a message");

    let (sink, sent) = watch::channel(0);
    let sink: Arc<dyn Sink> = Arc::new(sink);
    // While this is pending, the broker may write directly to the sink.
    let mut next = Box::pin(stream.next_or_send(Some(&sink)));
    assert!(poll!(&mut next).is_pending());
    publish("third").await;
    assert_eq!(*sent.borrow(), 1);
    node.revoke(RevocationTarget::Token("stolen".to_owned()), expires_at, Instant::now() + WAIT_TIMEOUT)
        .await
        .expect("revoked");
    publish("secret").await;
    assert_eq!(*sent.borrow(), 1);
    let last = String::from_utf8(next.await.expect("a last event").as_ref().to_vec()).expect("UTF-8");
    assert!(last.starts_with("event: repl.auth\n") && !last.contains("secret"), "{last}");
}
