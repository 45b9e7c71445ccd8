//! `compress=gzip`: responses that are compressed once for all subscribers.
//!
//! A stream is one gzip member (RFC 1952), made of *fragments*: deflate blocks that end at a byte boundary, so that
//! they can follow each other in any order. A fragment may refer to the text just before it, its *dictionary*. Streams
//! that send the same text after the same dictionary share the [fragment](fragments), and so none needs a compressor of
//! its own.
//!
//! Compressed sizes can reveal a secret to an attacker who can place their own text next to it. So only the events of
//! one topic are compressed together. Inboxes are excluded, because users may write to an inbox that they can't read.
//! All other events are compressed one by one.

mod fragments;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::io::Write;
use std::sync::{Arc, OnceLock, Weak};

use axum::extract::FromRequestParts;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, VARY};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName};
use crc32fast::Hasher;
use flate2::Compression;
use flate2::write::GzEncoder;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::Instant;

use self::fragments::Fragment;
use super::Problem;
use super::query::{self, Parameters};
use crate::broker::{Chunk, ChunkBuffer, Sink};
use crate::domain::{Position, TopicName};
use crate::node::{CpuAccount, Node};

/// The headers of a compressed response.
pub(super) const HEADERS: [(HeaderName, &str); 2] = [(CONTENT_ENCODING, "gzip"), (VARY, "accept-encoding")];

/// The gzip header: the method is deflate, and there is no file name, time or operating system.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// An empty uncompressed deflate block, which acts as a flush. Go's decoder doesn't output the preceding text until it
/// gets one.
const SYNC_FLUSH: [u8; 5] = [0, 0, 0, 0xff, 0xff];

/// An empty deflate block with the final-block bit set, which ends the compressed data.
const LAST_BLOCK: [u8; 2] = [3, 0];

/// The smallest event that is compressed individually. A smaller event would hardly shrink.
const COMPRESSIBLE_EVENT_BYTES_MIN: usize = 1024;

/// The approximate number of bytes that are compressed in a microsecond.
pub(super) const COMPRESSED_BYTES_PER_MICROSECOND: usize = 32;

const BODY_SLICE_BYTES: usize = 1_000 * COMPRESSED_BYTES_PER_MICROSECOND;

/// Takes the parameter `compress`, and returns whether it asks for gzip.
pub(super) fn is_requested(parameters: &mut Parameters) -> Result<bool, Problem> {
    match parameters.take_one("compress")?.as_deref() {
        None => Ok(false),
        Some("gzip") => Ok(true),
        Some(_) => Err(query::invalid("compress", "the only value is `gzip`")),
    }
}

/// Whether `Accept-Encoding` allows gzip (RFC 9110, section 12.5.3). A client without that header is unlikely to decode
/// it.
#[derive(Debug)]
pub(crate) struct AcceptsGzip(pub(crate) bool);

impl<S: Sync> FromRequestParts<S> for AcceptsGzip {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self(is_accepted(&parts.headers)))
    }
}

fn is_accepted(headers: &HeaderMap) -> bool {
    let allows = |names: &[&str]| {
        let lists = headers.get_all(ACCEPT_ENCODING).into_iter().filter_map(|list| list.to_str().ok());
        lists.flat_map(|list| list.split(',')).find_map(|coding| {
            let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
            let is_refused = weight.split_once('=').is_some_and(|(_, weight)| weight.trim().parse() == Ok(0.0_f32));
            names.iter().any(|known| known.eq_ignore_ascii_case(name.trim())).then_some(!is_refused)
        })
    };
    allows(&["gzip", "x-gzip"]).or_else(|| allows(&["*"])).unwrap_or(false)
}

/// Whether the messages of a topic may be compressed together.
pub(super) fn may_share_dictionary(topic: &TopicName) -> bool {
    !topic.is_inbox()
}

/// Compresses a whole response body in slices, and charges the CPU time to `cpu_account`. Only one slice is compressed
/// at a time in the whole process, so that compression delays a publish by at most one slice.
pub(super) async fn compress(body: &[u8], node: &Node, cpu_account: CpuAccount) -> Vec<u8> {
    const CANNOT_FAIL_REASON: &str = "writing to memory doesn't fail";
    static COMPRESSION_PERMIT: Semaphore = Semaphore::const_new(1);

    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    for slice in body.chunks(BODY_SLICE_BYTES) {
        let permit = COMPRESSION_PERMIT.acquire().await;
        yield_now().await;
        encoder.write_all(slice).expect(CANNOT_FAIL_REASON);
        drop(permit);
        node.charge_cpu_time(cpu_account, slice.len() / COMPRESSED_BYTES_PER_MICROSECOND).await;
    }
    encoder.finish().expect(CANNOT_FAIL_REASON)
}

/// Compresses the chunks of one stream. As a [`Sink`], it also compresses the chunks that the broker writes directly.
#[derive(Default)]
pub(super) struct Encoder {
    sent: Mutex<GzipState>,
    connection: OnceLock<Arc<dyn Sink>>,
}

/// The state of the gzip member that the client has received so far.
#[derive(Clone, Default)]
struct GzipState {
    framing_sent: FramingSent,
    checksum: Hasher,
    /// The uncompressed size modulo 2^32, as the trailer requires.
    bytes: u32,
    /// The most recently sent compressed chunk and its topic, for use as the next chunk's dictionary. The reference is
    /// weak, so that the cache can free the chunk.
    last_fragment: Option<(TopicName, Weak<Fragment>)>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum FramingSent {
    #[default]
    Nothing,
    Header,
    Trailer,
}

/// A compressed chunk.
pub(super) struct CompressedChunk {
    pub(super) chunk: Chunk,
    /// The number of bytes that had to be compressed because they weren't in the cache.
    pub(super) cache_miss_bytes: usize,
}

impl Encoder {
    /// Compresses a chunk. The caller must write every result, in the order of the calls.
    pub(super) fn encode(&self, chunk: &Chunk) -> CompressedChunk {
        self.sent.lock().encode(chunk)
    }

    /// Returns the final block and the gzip trailer.
    pub(super) fn finish(&self) -> Chunk {
        let mut sent = self.sent.lock();
        let mut out = sent.new_chunk_buffer();
        out.push(&LAST_BLOCK);
        out.push(&sent.checksum.clone().finalize().to_le_bytes());
        out.push(&sent.bytes.to_le_bytes());
        sent.framing_sent = FramingSent::Trailer;
        out.freeze()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.sent.lock().framing_sent == FramingSent::Trailer
    }

    /// Returns a sink that compresses chunks and passes them to `connection`. Every call must pass the same connection.
    pub(super) fn sink(self: &Arc<Self>, connection: &Arc<dyn Sink>) -> Arc<dyn Sink> {
        self.connection.get_or_init(|| Arc::clone(connection));
        self.clone()
    }
}

impl Sink for Encoder {
    fn try_send(&self, chunk: &Chunk, position: Position, now: Instant) -> bool {
        let mut sent = self.sent.lock();

        // Encode with a copy of the gzip state, because the state must not advance if the connection rejects the chunk.
        let mut after = sent.clone();
        let encoded = after.encode(chunk).chunk;
        let is_sent = self.connection.get().is_some_and(|connection| connection.try_send(&encoded, position, now));
        if is_sent {
            *sent = after;
        }
        is_sent
    }
}

impl std::fmt::Debug for Encoder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Encoder").finish_non_exhaustive()
    }
}

impl GzipState {
    fn encode(&mut self, chunk: &Chunk) -> CompressedChunk {
        let text = chunk.as_ref();
        let last_fragment = self.last_fragment.take();
        self.checksum.update(text);
        self.bytes = self.bytes.wrapping_add(u32::try_from(text.len()).expect("a chunk is far smaller than 4 GiB"));

        let Some(topic) =
            chunk.topic().filter(|topic| may_share_dictionary(topic) && self.framing_sent == FramingSent::Header)
        else {
            return self.encode_each_event(text);
        };

        // The previous fragment is the dictionary if it has the same topic and is still in memory.
        let before = last_fragment.filter(|(before, _)| before == topic).and_then(|(_, fragment)| fragment.upgrade());
        let (fragment, cache_miss_bytes) = fragments::get_or_compress(before.as_deref(), text);
        self.last_fragment = Some((topic.clone(), Arc::downgrade(&fragment)));
        CompressedChunk { chunk: fragment.deflated.clone(), cache_miss_bytes }
    }

    fn encode_each_event(&mut self, mut text: &[u8]) -> CompressedChunk {
        let mut out = self.new_chunk_buffer();
        let mut cache_miss_bytes = 0;
        while let Some((small, large, rest)) = split_at_large_event(text) {
            append_uncompressed_blocks(small, &mut out);
            let (fragment, fresh) = fragments::get_or_compress(None, large);
            out.push(fragment.deflated.as_ref());
            cache_miss_bytes += fresh;
            text = rest;
        }

        if !text.is_empty() {
            append_uncompressed_blocks(text, &mut out);
            out.push(&SYNC_FLUSH);
        }
        CompressedChunk { chunk: out.freeze(), cache_miss_bytes }
    }

    /// Returns a buffer for the next chunk. The first buffer starts with the gzip header.
    fn new_chunk_buffer(&mut self) -> ChunkBuffer {
        let mut out = ChunkBuffer::default();
        if self.framing_sent == FramingSent::Nothing {
            out.push(&GZIP_HEADER);
            self.framing_sent = FramingSent::Header;
        }
        out
    }
}

/// Finds the first event that is worth compressing, and returns the text before it, the event, and the rest. An event
/// ends with its only blank line.
fn split_at_large_event(text: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let mut start = 0;
    while text.len() - start >= COMPRESSIBLE_EVENT_BYTES_MIN {
        let (small, rest) = text.split_at(start);
        let bytes = memchr::memmem::find(rest, b"\n\n").map_or(rest.len(), |blank| blank + 2);
        if bytes >= COMPRESSIBLE_EVENT_BYTES_MIN {
            let (large, rest) = rest.split_at(bytes);
            return Some((small, large, rest));
        }
        start += bytes;
    }
    None
}

/// Appends text as it is, in stored blocks (RFC 1951, section 3.2.4).
fn append_uncompressed_blocks(text: &[u8], out: &mut ChunkBuffer) {
    for block in text.chunks(u16::MAX.into()) {
        let len = u16::try_from(block.len()).expect("cut to fit");
        for part in [&[0][..], &len.to_le_bytes(), &(!len).to_le_bytes(), block] {
            out.push(part);
        }
    }
}
