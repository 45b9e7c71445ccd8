//! Connections without a token that try to make a node hold memory. They never read, and all but one kind use HTTP/2.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::BufMut;
use serde::{Serialize, Serializer};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use super::subscribers::source_address;
use crate::wire::Client;

/// As many requests as a node allows on one connection.
const REQUESTS: u32 = 256;

const SEND_TIMEOUT: Duration = Duration::from_secs(2);

const FRAME_BYTES_MAX: usize = 16 * 1024;

// Frame types, flags and a setting (RFC 9113, section 6).
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const UNKNOWN: u8 = 0xfe;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const INITIAL_WINDOW_SIZE: u16 = 4;

// The first byte of a header field (RFC 7541, section 6).
const NOT_INDEXED: u8 = 0;
const ADD_TO_TABLE: u8 = 0x40;
const NEWEST_IN_TABLE: u8 = 0xbe;

/// A request with this header waits for the node's `--auth-url`.
const SESSION: (&str, &str) = ("cookie", "session=1");

/// The topic that guests may read.
pub(crate) const PUBLIC_TOPIC: &str = "missed:0";

/// What each connection sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flood {
    /// Publishes that get 401.
    Rejected,
    /// The same, each followed by 1,900 trailers.
    Trailers,
    /// Requests for the manual's largest file.
    Manual,
    /// Tests for a buffering proxy, which are streams that need no token.
    BufferingChecks,
    /// CORS preflights with large responses, after the socket has filled up.
    Preflights,
    /// Waiting requests with 60 KB of headers.
    LargeHeads,
    /// Waiting requests whose bodies arrive a byte at a time.
    SplitBodies,
    /// A block of 1,900 headers that never ends.
    UnfinishedHeaders,
    /// Entries in the table for header compression that each keep a read buffer alive.
    HeaderTable,
    /// Requests for the history of a public topic.
    History,
    /// One such request, over HTTP/1.1.
    HistoryOverHttp1,
}

impl Flood {
    pub(crate) const ALL: [Self; 11] = [
        Self::Rejected,
        Self::Trailers,
        Self::Manual,
        Self::BufferingChecks,
        Self::Preflights,
        Self::LargeHeads,
        Self::SplitBodies,
        Self::UnfinishedHeaders,
        Self::HeaderTable,
        Self::History,
        Self::HistoryOverHttp1,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Rejected => "rejected",
            Self::Trailers => "trailers",
            Self::Manual => "manual",
            Self::BufferingChecks => "buffering checks",
            Self::Preflights => "preflights",
            Self::LargeHeads => "large heads",
            Self::SplitBodies => "split bodies",
            Self::UnfinishedHeaders => "unfinished headers",
            Self::HeaderTable => "header table",
            Self::History => "history",
            Self::HistoryOverHttp1 => "history over HTTP/1.1",
        }
    }

    pub(crate) fn reads_history(self) -> bool {
        matches!(self, Self::History | Self::HistoryOverHttp1)
    }

    /// All bytes of one connection.
    pub(crate) fn bytes(self) -> Vec<u8> {
        let window: u32 = if self == Self::Preflights { 1 << 30 } else { 0 };
        let mut out = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        out.extend(frame(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &window.to_be_bytes()].concat()));

        let streams = |count| (0..count).map(|number| 2 * number + 1);
        let each =
            |count, block: &[u8], flags| streams(count).flat_map(|id| headers(id, block, flags)).collect::<Vec<_>>();
        let publish = |more: &[_]| request("POST", "/topics/t", more);
        let large_file = request("GET", "/docs/search.json", &[]);
        let history = format!("/topics/{PUBLIC_TOPIC}/messages?limit=1000");
        let tiny_fields = [field(ADD_TO_TABLE, "a", ""), vec![NEWEST_IN_TABLE; 1_900]].concat();

        match self {
            Self::Rejected => out.extend(each(REQUESTS, &publish(&[]), END_STREAM)),
            Self::Trailers => {
                out.extend(each(REQUESTS, &publish(&[]), 0));
                out.extend(each(REQUESTS, &tiny_fields, END_STREAM));
            }
            Self::Manual => out.extend(each(REQUESTS, &large_file, END_STREAM)),
            Self::BufferingChecks => {
                out.extend(each(REQUESTS, &request("GET", "/sse?check=buffering", &[]), END_STREAM));
            }
            Self::Preflights => {
                out.extend(frame(WINDOW_UPDATE, 0, 0, &window.to_be_bytes()));
                out.extend(headers(1, &large_file, END_STREAM));
                let names = "x".repeat(3_500);
                let asks = [("origin", "http://localhost"), ("access-control-request-method", "POST")];
                let preflight = request(
                    "OPTIONS",
                    "/topics/t",
                    &[&asks[..], &[("access-control-request-headers", &names)]].concat(),
                );
                out.extend(streams(REQUESTS).skip(1).flat_map(|id| headers(id, &preflight, END_STREAM)));
            }
            Self::LargeHeads => out.extend(each(16, &publish(&[SESSION, ("x", &"x".repeat(60_000))]), END_STREAM)),
            Self::SplitBodies => {
                out.extend(each(16, &publish(&[SESSION]), 0));
                out.extend(streams(16).cycle().take(2_000).flat_map(|id| frame(DATA, 0, id, b"x")));
            }
            Self::UnfinishedHeaders => {
                out.extend(each(REQUESTS - 1, &publish(&[]), END_STREAM));
                out.extend(frame(HEADERS, 0, 2 * REQUESTS - 1, &[publish(&[]), tiny_fields].concat()));
            }
            Self::HeaderTable => {
                let block = [request("GET", "/livez", &[]), field(ADD_TO_TABLE, "a", "b")].concat();
                for id in streams(120) {
                    out.extend(headers(id, &block, END_STREAM));
                    out.extend(frame(UNKNOWN, 0, 0, &[0; FRAME_BYTES_MAX / 2]));
                }
            }
            Self::History => out.extend(each(REQUESTS, &request("GET", &history, &[]), END_STREAM)),
            Self::HistoryOverHttp1 => return format!("GET {history} HTTP/1.1\r\nHost: localhost\r\n\r\n").into(),
        }
        out
    }
}

impl Serialize for Flood {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self.name())
    }
}

/// Opens the connection with this number, and sends `bytes`. It stays open until the result is dropped.
pub(crate) async fn attack(
    server: SocketAddr,
    client: &Client,
    number: usize,
    bytes: &[u8],
) -> Result<impl AsyncWrite + use<>> {
    let socket = TcpSocket::new_v4().context("can't create a socket")?;
    socket.set_recv_buffer_size(4 * 1024)?;
    socket.set_zero_linger()?;
    socket.bind(SocketAddr::new(source_address(number)?, 0))?;
    let socket = socket.connect(server).await.context("an attacker can't connect")?;
    let mut socket = client.socket(socket, number).await.context("an attacker's handshake failed")?;

    // The node may stop reading from such a connection, or close it.
    let send = async { socket.write_all(bytes).await.and(socket.flush().await) };
    let _ = timeout(SEND_TIMEOUT, send).await;
    Ok(socket)
}

fn request(method: &str, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let fields = [(":method", method), (":scheme", "http"), (":authority", "localhost"), (":path", path)];
    fields.iter().chain(more).flat_map(|(name, value)| field(NOT_INDEXED, name, value)).collect()
}

fn field(first_byte: u8, name: &str, value: &str) -> Vec<u8> {
    let mut out = vec![first_byte];
    for text in [name, value] {
        // The length is an integer with a prefix of seven bits (RFC 7541, section 5.1).
        out.put_uint(text.len().min(127) as u64, 1);
        if let Some(mut rest) = (text.len() as u64).checked_sub(127) {
            while rest >= 128 {
                out.put_uint(rest % 128 + 128, 1);
                rest /= 128;
            }
            out.put_uint(rest, 1);
        }
        out.put_slice(text.as_bytes());
    }
    out
}

fn headers(stream: u32, block: &[u8], flags: u8) -> Vec<u8> {
    let last = block.len().div_ceil(FRAME_BYTES_MAX) - 1;
    let frames = block.chunks(FRAME_BYTES_MAX).enumerate().flat_map(|(number, part)| {
        let (kind, flags) = if number == 0 { (HEADERS, flags) } else { (CONTINUATION, 0) };
        frame(kind, if number == last { flags | END_HEADERS } else { flags }, stream, part)
    });
    frames.collect()
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_uint(payload.len() as u64, 3);
    out.put_slice(&[kind, flags]);
    out.put_u32(stream);
    out.put_slice(payload);
    out
}
