//! Subscribed streams, cheap enough for tens of thousands.

use std::cell::RefCell;
use std::future::poll_fn;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::task::{Poll, ready};

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};
use tokio::net::TcpSocket;

use super::http::parse_head;
use super::socket::{ByteCount, Socket};
use super::sse::{Event, Events};
use super::{Client, http2, nats};

/// Size of the read buffer. Threads share one buffer among their streams, so an idle stream needs almost no memory
/// here.
const READ_BYTES: usize = 256 * 1024;

thread_local! {
    static READ: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

/// Where and how to subscribe.
#[derive(Clone, Debug)]
pub(crate) enum SubscribeEndpoint {
    Sse {
        /// Streams are distributed over these.
        servers: Vec<SocketAddr>,
        /// Here and in the client's headers, `{user}` is replaced by the stream's number, and `{token}` by its token.
        path: String,
        subscribed_when: SubscribedWhen,
        client: Client,
    },
    Nats {
        server: SocketAddr,
    },
}

/// When a stream starts to receive new messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SubscribedWhen {
    HeadersReceived,
    /// With `repl.ready`, or PONG in NATS.
    ServerConfirms,
    /// The first message only confirms the connection.
    FirstMessageReceived,
}

#[derive(Debug)]
pub(crate) struct Stream {
    source: Source,
    subscribed_when: SubscribedWhen,
    pub(crate) received: ByteCount,
    /// Whether its TLS handshake was the short one.
    pub(crate) resumed_a_session: bool,
}

#[derive(Debug)]
enum Source {
    Socket(Socket, Frames),
    Http2(Box<http2::Stream>),
}

#[derive(Debug)]
enum Frames {
    /// Incomplete response headers.
    Head {
        partial: Vec<u8>,
    },
    Sse(Events),
    Nats(nats::Frames),
}

impl SubscribeEndpoint {
    /// Sends the request for a stream, without waiting for the response. Takes a source address, since a single IP has
    /// too few ephemeral ports for all streams.
    pub(crate) async fn open(&self, from: IpAddr, number: usize) -> Result<Stream> {
        match self {
            Self::Sse { servers, path, subscribed_when, client } => {
                let server = *servers.get(number % servers.len().max(1)).context("no server to read from")?;
                let socket = connect(from, server, client, number).await?;
                let (received, resumed_a_session) = (socket.received(), socket.resumed_a_session());
                let path = client.personalize(path, number);
                let headers = format!("accept: text/event-stream\r\n{}", client.personalize(&client.headers, number));
                let source = if client.http2 {
                    Source::Http2(Box::new(Box::pin(http2::Stream::open(socket, server, &path, &headers)).await?))
                } else {
                    let request = format!("GET {path} HTTP/1.1\r\nhost: {server}\r\n{headers}\r\n");
                    Source::request(socket, &request, Frames::Head { partial: Vec::new() }).await?
                };
                Ok(Stream { source, subscribed_when: *subscribed_when, received, resumed_a_session })
            }
            Self::Nats { server } => {
                let socket = connect(from, *server, &Client::default(), number).await?;
                let received = socket.received();
                let source = Source::request(socket, nats::SUBSCRIBE, Frames::Nats(nats::Frames::default())).await?;
                Ok(Stream {
                    source,
                    subscribed_when: SubscribedWhen::ServerConfirms,
                    received,
                    resumed_a_session: false,
                })
            }
        }
    }

    /// The same, for this many subscribers that each keep their TLS sessions for later connections.
    pub(crate) fn keeping_sessions(mut self, subscribers: usize) -> Self {
        if let Self::Sse { client: Client { tls: Some(tls), .. }, .. } = &mut self {
            *tls = tls.keeping_sessions(subscribers);
        }
        self
    }

    /// The same, for the subscribers of another endpoint, with their TLS sessions.
    pub(crate) fn with_sessions_of(mut self, other: &Self) -> Self {
        if let (Self::Sse { client, .. }, Self::Sse { client: other, .. }) = (&mut self, other) {
            client.tls.clone_from(&other.tls);
        }
        self
    }

    /// The same, for a subscriber that reconnects as an `EventSource` does.
    pub(crate) fn after(&self, last_event_id: Option<&str>) -> Self {
        let mut subscribe_endpoint = self.clone();
        if let (Self::Sse { client, .. }, Some(id)) = (&mut subscribe_endpoint, last_event_id) {
            client.headers.extend(["last-event-id: ", id, "\r\n"]);
        }
        subscribe_endpoint
    }

    /// The same, with one more query parameter.
    pub(crate) fn with(&self, name: &str, value: &str) -> Self {
        let mut subscribe_endpoint = self.clone();
        if let Self::Sse { path, .. } = &mut subscribe_endpoint {
            path.push(if path.contains('?') { '&' } else { '?' });
            path.extend([name, "=", value]);
        }
        subscribe_endpoint
    }
}

impl Stream {
    /// Reads until the stream is live, and passes the events before that to `each`.
    pub(crate) async fn wait_until_subscribed(&mut self, mut each: impl FnMut(Event<'_>)) -> Result<()> {
        let (mut live, with_message) = (false, self.subscribed_when == SubscribedWhen::FirstMessageReceived);
        while !live {
            self.read(|event| {
                live |= event == Event::READY || (with_message && matches!(event, Event::Message(_)));
                each(event);
            })
            .await?;
            live |= self.subscribed_when == SubscribedWhen::HeadersReceived && self.source.has_head();
        }
        Ok(())
    }

    /// Waits for data, and passes the events that it completes to `each`.
    pub(crate) async fn read(&mut self, mut each: impl FnMut(Event<'_>)) -> Result<()> {
        let (socket, frames) = match &mut self.source {
            Source::Socket(socket, frames) => (socket, frames),
            Source::Http2(stream) => return poll_fn(|context| stream.poll_read(context, &mut each)).await,
        };
        poll_fn(|context| {
            READ.with_borrow_mut(|buffer| {
                let mut buffer = ReadBuf::new(buffer);
                let read = ready!(Pin::new(&mut *socket).poll_read(context, &mut buffer));
                Poll::Ready(read.context("can't read from a stream").and_then(|()| {
                    ensure!(!buffer.filled().is_empty(), "a stream was closed");
                    frames.feed(buffer.filled(), &mut each)
                }))
            })
        })
        .await
    }
}

impl Source {
    async fn request(mut socket: Socket, request: &str, frames: Frames) -> Result<Self> {
        socket.write_all(request.as_bytes()).await.context("the request for a stream was not sent")?;
        socket.flush().await.context("the request for a stream was not sent")?;
        Ok(Self::Socket(socket, frames))
    }

    fn has_head(&self) -> bool {
        match self {
            Self::Socket(_, frames) => matches!(frames, Frames::Sse(_)),
            Self::Http2(stream) => stream.has_head(),
        }
    }
}

impl Frames {
    fn feed(&mut self, bytes: &[u8], each: impl FnMut(Event<'_>)) -> Result<()> {
        match self {
            Self::Sse(events) => events.feed(bytes, each),
            Self::Nats(frames) => frames.feed(bytes, each),
            Self::Head { partial } => {
                partial.extend_from_slice(bytes);
                let Some(head) = parse_head(partial)? else { return Ok(()) };
                ensure!(head.status == 200, "a stream request returned {}", head.status);
                let mut events = Events::new(head.chunked, head.gzip);
                events.feed(partial.get(head.len_bytes..).unwrap_or_default(), each)?;
                *self = Self::Sse(events);
                Ok(())
            }
        }
    }
}

async fn connect(from: IpAddr, server: SocketAddr, client: &Client, number: usize) -> Result<Socket> {
    let socket = TcpSocket::new_v4().context("can't create a socket")?;
    // Otherwise tens of thousands of closed streams would hold their ports for a minute.
    socket.set_zero_linger()?;
    socket.bind(SocketAddr::new(from, 0)).with_context(|| format!("can't connect from {from}"))?;
    let tcp = socket.connect(server).await.with_context(|| format!("can't connect from {from} to {server}"))?;
    client.socket(tcp, number).await.with_context(|| format!("no handshake with {server}"))
}
