//! A minimal NATS client.

use std::io::Write;
use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::sse::Event;
use super::{PublishRequest, PublishResult};

/// The subject, and the name of the stream that stores it.
pub(crate) const SUBJECT: &str = "bench";

/// Connects and subscribes. The server responds with PONG once the subscription is active.
pub(crate) const SUBSCRIBE: &str = "CONNECT {\"verbose\":false,\"pedantic\":false}\r\nSUB bench 1\r\nPING\r\n";

/// Room for the acknowledgements of a pipeline.
const READ_BYTES: usize = 64 * 1024;

/// When a publish counts as acknowledged.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ack {
    /// The server has read the message.
    Received,
    /// A stream has stored the message.
    Stored,
}

#[derive(Debug)]
pub(crate) struct Publisher {
    ack: Ack,
    connection: Connection,
    inbox: String,
}

impl Publisher {
    pub(crate) async fn open(server: SocketAddr, ack: Ack, number: usize) -> Result<Self> {
        let connection = Connection::open(server, &format!("_INBOX.{number}")).await?;
        Ok(Self { ack, connection, inbox: format!("_INBOX.{number}") })
    }

    pub(crate) async fn publish(&mut self, request: &PublishRequest) -> PublishResult {
        let value = request.values.first().map_or("", String::as_str);
        match self.ack {
            Ack::Received => {
                self.connection.send(SUBJECT, "", value, "PING\r\n").await?;
                self.connection.response().await?;
                Ok(Ok(()))
            }
            Ack::Stored => {
                self.connection.send(SUBJECT, &self.inbox, value, "").await?;
                let response = self.connection.response().await?;
                Ok(if response.contains("\"error\"") { Err(response) } else { Ok(()) })
            }
        }
    }
}

/// Sends one request to the server's API, and returns the response.
pub(crate) async fn request(server: SocketAddr, subject: &str, body: &str) -> Result<String> {
    let mut connection = Connection::open(server, "_INBOX.bench").await?;
    connection.send(subject, "_INBOX.bench", body, "").await?;
    connection.response().await
}

/// A connection with one request or pipeline at a time.
#[derive(Debug)]
pub(super) struct Connection {
    socket: TcpStream,
    out: Vec<u8>,
    read: Vec<u8>,
    frames: Frames,
}

impl Connection {
    /// Connects, and subscribes to the inbox for responses.
    pub(super) async fn open(server: SocketAddr, inbox: &str) -> Result<Self> {
        let socket = TcpStream::connect(server).await?;
        socket.set_nodelay(true)?;
        let read = Vec::with_capacity(READ_BYTES);
        let mut connection = Self { socket, out: Vec::new(), read, frames: Frames::default() };
        let hello = format!("CONNECT {{\"verbose\":false,\"pedantic\":false}}\r\nSUB {inbox} 1\r\nPING\r\n");
        connection.socket.write_all(hello.as_bytes()).await?;
        connection.response().await?;
        Ok(connection)
    }

    pub(super) async fn send(&mut self, subject: &str, reply: &str, body: &str, after: &str) -> Result<()> {
        self.out.clear();
        write!(self.out, "PUB {subject} {reply} {}\r\n{body}\r\n{after}", body.len())?;
        self.socket.write_all(&self.out).await.context("a message was not sent")
    }

    /// Sends subjects and bodies in one write.
    pub(super) async fn send_all(&mut self, messages: &[(String, String)], reply: &str) -> Result<()> {
        self.out.clear();
        for (subject, body) in messages {
            write!(self.out, "PUB {subject} {reply} {}\r\n{body}\r\n", body.len())?;
        }
        self.socket.write_all(&self.out).await.context("the messages were not sent")
    }

    /// Waits for a message, and returns its body, or for PONG.
    pub(super) async fn response(&mut self) -> Result<String> {
        Ok(self.responses(1).await?.pop().unwrap_or_default())
    }

    pub(super) async fn responses(&mut self, expected: usize) -> Result<Vec<String>> {
        let mut responses = Vec::new();
        while responses.len() < expected {
            self.read.clear();
            let count = self.socket.read_buf(&mut self.read).await.context("the response can't be read")?;
            ensure!(count > 0, "the connection was closed before the response");
            self.frames.feed(&self.read, |event| {
                let (Event::Message(body) | Event::Control(body)) = event;
                responses.push(String::from_utf8_lossy(body).into_owned());
            })?;
        }
        Ok(responses)
    }
}

/// Parses what a server sends. Copies only incomplete frames.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    /// An incomplete frame.
    partial: Vec<u8>,
}

impl Frames {
    pub(crate) fn feed(&mut self, bytes: &[u8], mut each: impl FnMut(Event<'_>)) -> Result<()> {
        if self.partial.is_empty() {
            let used = frames(bytes, &mut each)?;
            self.partial.extend_from_slice(bytes.get(used..).unwrap_or_default());
        } else {
            self.partial.extend_from_slice(bytes);
            let used = frames(&self.partial, &mut each)?;
            self.partial.drain(..used);
        }
        Ok(())
    }
}

/// Passes complete frames to `each`, and returns their total length.
fn frames(bytes: &[u8], mut each: impl FnMut(Event<'_>)) -> Result<usize> {
    let mut used = 0;
    while let Some(rest) = bytes.get(used..)
        && let Some(end) = memchr::memchr(b'\n', rest)
    {
        let (line, after) = rest.split_at(end + 1);
        let line = line.trim_ascii_end();
        let mut length = end + 1;
        if line.starts_with(b"MSG ") {
            let digits = line.rsplit(|byte| *byte == b' ').next().unwrap_or_default();
            let body: usize = str::from_utf8(digits)?.parse().context("a message without a length")?;
            let Some(body) = after.get(..body + 2) else { break };
            each(Event::Message(body.trim_ascii_end()));
            length += body.len();
        } else if line == b"PONG" {
            each(Event::READY);
        } else if line.starts_with(b"-ERR") {
            bail!("the server reported {}", String::from_utf8_lossy(line));
        }
        used += length;
    }
    Ok(used)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nats_messages_are_parsed_regardless_of_chunk_boundaries() {
        let stream = b"INFO {}\r\nPONG\r\nMSG bench 1 7\r\n{\"x\":1}\r\nMSG bench 1 2\r\n{}\r\n";
        for size in 1..=stream.len() {
            let (mut frames, mut seen) = (Frames::default(), Vec::new());
            for piece in stream.chunks(size) {
                let each = |event: Event<'_>| seen.push(format!("{event:?}"));
                frames.feed(piece, each).expect("frames");
            }
            let expected = [Event::READY, Event::Message(b"{\"x\":1}"), Event::Message(b"{}")];
            assert_eq!(seen, expected.map(|event| format!("{event:?}")), "in pieces of {size}");
        }
        assert!(Frames::default().feed(b"-ERR 'Slow Consumer'\r\n", |_| ()).is_err());
    }
}
