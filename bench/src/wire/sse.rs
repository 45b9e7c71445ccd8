//! A fast parser for Server-Sent Events, which may be chunked and compressed. Copies only incomplete events.

use std::cell::RefCell;
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use flate2::{Decompress, FlushDecompress};
use memchr::memmem::Finder;

/// Larger than any chunk that a server writes.
const CHUNK_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The window of gzip: 32 KiB.
const WINDOW_BITS: u8 = 15;

const INFLATED_BYTES: usize = 64 * 1024;

thread_local! {
    static INFLATED: RefCell<Vec<u8>> = RefCell::new(vec![0; INFLATED_BYTES]);
}

/// The end of an event. Created once, since that costs more than searching a short event.
static BLOCK_END: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(b"\n\n"));

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event<'a> {
    /// The lines of a message.
    Message(&'a [u8]),
    /// An event of the server itself: the part of its name after `repl.`, or nothing.
    Control(&'a [u8]),
}

impl Event<'_> {
    /// The stream is live from here on.
    pub(crate) const READY: Self = Self::Control(b"ready");

    /// The id of a message.
    pub(crate) fn id(&self) -> Option<&str> {
        let Self::Message(lines) = self else { return None };
        str::from_utf8(lines.split(|byte| *byte == b'\n').find_map(|line| line.strip_prefix(b"id: "))?).ok()
    }
}

/// Parses the events of a stream from the chunks of its body.
#[derive(Debug)]
pub(crate) struct Events {
    /// `None` if the body is not chunked.
    chunks: Option<Chunks>,
    /// `None` if the body is not compressed.
    gzip: Option<Box<Decompress>>,
    blocks: Blocks,
}

impl Events {
    pub(crate) fn new(chunked: bool, gzip: bool) -> Self {
        let gzip = gzip.then(|| Box::new(Decompress::new_gzip(WINDOW_BITS)));
        Self { chunks: chunked.then(Chunks::default), gzip, blocks: Blocks::default() }
    }

    /// Passes the events that these bytes complete to `each`.
    pub(crate) fn feed(&mut self, bytes: &[u8], mut each: impl FnMut(Event<'_>)) -> Result<()> {
        let Self { chunks, gzip, blocks } = self;
        let mut body = |part: &[u8]| match gzip {
            Some(gzip) => inflate(gzip, part, |text| blocks.feed(text, &mut each)),
            None => {
                blocks.feed(part, &mut each);
                Ok(())
            }
        };
        match chunks {
            Some(chunks) => chunks.feed(bytes, body),
            None => body(bytes),
        }
    }
}

/// Passes all the text that these bytes complete to `each`.
fn inflate(gzip: &mut Decompress, mut bytes: &[u8], mut each: impl FnMut(&[u8])) -> Result<()> {
    INFLATED.with_borrow_mut(|text| {
        loop {
            let (read, written) = (gzip.total_in(), gzip.total_out());
            gzip.decompress(bytes, text, FlushDecompress::None).context("can't inflate a stream")?;
            let (read, written) =
                (usize::try_from(gzip.total_in() - read)?, usize::try_from(gzip.total_out() - written)?);
            each(text.get(..written).unwrap_or_default());
            bytes = bytes.get(read..).unwrap_or_default();
            if written < text.len() {
                ensure!(bytes.is_empty(), "a stream continues after the end of its compressed data");
                return Ok(());
            }
        }
    })
}

/// Decodes the chunked transfer encoding of HTTP/1.1.
#[derive(Debug, Default)]
enum Chunks {
    /// In the line with a chunk's length.
    #[default]
    LengthStart,
    Length(usize),
    LengthEnd(usize),
    /// Remaining bytes of a chunk.
    Data(usize),
    /// Remaining bytes of the line break after a chunk.
    End(usize),
}

impl Chunks {
    fn feed(&mut self, mut bytes: &[u8], mut each: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        while let Some((first, rest)) = bytes.split_first() {
            match *self {
                Self::LengthStart | Self::Length(_) | Self::LengthEnd(_) => {
                    self.length(*first)?;
                    bytes = rest;
                }
                Self::Data(left) => {
                    let (data, after) = bytes.split_at(left.min(bytes.len()));
                    *self = if data.len() == left { Self::End(2) } else { Self::Data(left - data.len()) };
                    each(data)?;
                    bytes = after;
                }
                Self::End(left) => {
                    *self = if left == 1 { Self::LengthStart } else { Self::End(left - 1) };
                    bytes = rest;
                }
            }
        }
        Ok(())
    }

    fn length(&mut self, byte: u8) -> Result<()> {
        let so_far = if let Self::Length(so_far) = *self { so_far } else { 0 };
        *self = match (&self, char::from(byte).to_digit(16), byte) {
            (Self::LengthStart | Self::Length(_), Some(digit), _) if so_far < CHUNK_BYTES_MAX / 16 => {
                Self::Length(so_far * 16 + usize::try_from(digit)?)
            }
            (Self::Length(length), None, b'\r') => {
                ensure!(*length > 0, "the server ended a stream");
                Self::LengthEnd(*length)
            }
            (Self::LengthEnd(length), None, b'\n') => Self::Data(*length),
            _ => anyhow::bail!("a chunk without a length"),
        };
        Ok(())
    }
}

/// Splits a stream into blocks of lines, which end with an empty line.
#[derive(Debug, Default)]
struct Blocks {
    /// An incomplete block.
    partial: Vec<u8>,
}

impl Blocks {
    fn feed(&mut self, mut bytes: &[u8], mut each: impl FnMut(Event<'_>)) {
        if !self.partial.is_empty() {
            // The two line breaks may arrive separately.
            let apart = self.partial.ends_with(b"\n") && bytes.starts_with(b"\n");
            let end = if apart { Some(1) } else { BLOCK_END.find(bytes).map(|at| at + 2) };
            let Some((rest, after)) = end.and_then(|end| bytes.split_at_checked(end)) else {
                self.partial.extend_from_slice(bytes);
                return;
            };
            self.partial.extend_from_slice(rest);
            each(event(&self.partial));
            self.partial.clear();
            bytes = after;
        }
        while let Some((block, after)) = BLOCK_END.find(bytes).and_then(|at| bytes.split_at_checked(at + 2)) {
            each(event(block));
            bytes = after;
        }
        self.partial.extend_from_slice(bytes);
    }
}

/// Parses a block. It may start with comments and retry times, or consist only of them.
fn event(mut block: &[u8]) -> Event<'_> {
    while block.starts_with(b":") || block.starts_with(b"retry:") {
        let Some(at) = memchr::memchr(b'\n', block) else { break };
        block = block.get(at + 1..).unwrap_or_default();
    }
    match block.strip_prefix(b"event: repl.") {
        Some(name) => Event::Control(name.split(|byte| *byte == b'\n').next().unwrap_or_default()),
        None if block.trim_ascii().is_empty() => Event::Control(b""),
        // Only an id, as at the start of a stream of the Mercure hub.
        None if block.starts_with(b"id: ") && memchr::memchr(b'\n', block) == Some(block.len() - 2) => {
            Event::Control(b"")
        }
        // Centrifugo's ping.
        None if block == b"data: {}\n\n" => Event::Control(b""),
        None => Event::Message(block),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    const CHUNKS: [&str; 6] = [
        ": hi\n\n:\nid: k-0\n\n",
        ":\nretry: 1000\nevent: repl.re",
        "ady\nid: k-1\ndata: {}\n\nid: k-2\ndata",
        ": {\"x\":1}\n",
        "\n:\nid: k-3\ndata: nu",
        "ll\n\n",
    ];

    fn events<'a>(chunked: bool, gzip: bool, pieces: impl Iterator<Item = &'a [u8]>) -> Vec<String> {
        let (mut stream, mut seen) = (Events::new(chunked, gzip), Vec::new());
        let mut each = |event: Event<'_>| {
            seen.push(match event {
                Event::Message(lines) => String::from_utf8_lossy(lines).into_owned(),
                Event::Control(name) => format!("repl.{}", String::from_utf8_lossy(name)),
            });
        };
        for piece in pieces {
            stream.feed(piece, &mut each).expect("chunks");
        }
        seen
    }

    #[test]
    fn sse_events_are_parsed_regardless_of_chunk_boundaries() {
        let chunked: String = CHUNKS.iter().map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len())).collect();
        let expected = ["repl.", "repl.", "repl.ready", "id: k-2\ndata: {\"x\":1}\n\n", "id: k-3\ndata: null\n\n"];
        let mut compressed = GzEncoder::new(Vec::new(), Compression::default());
        for chunk in CHUNKS {
            compressed.write_all(chunk.as_bytes()).and_then(|()| compressed.flush()).expect("it writes to memory");
        }
        for (is_chunked, gzip, stream) in [
            (true, false, chunked.as_bytes()),
            (false, false, CHUNKS.concat().as_bytes()),
            (false, true, compressed.get_ref().as_slice()),
        ] {
            for size in 1..=stream.len() {
                assert_eq!(events(is_chunked, gzip, stream.chunks(size)), expected, "in pieces of {size}");
            }
            for at in 0..stream.len() {
                let (start, end) = stream.split_at(at);
                assert_eq!(events(is_chunked, gzip, [start, end].into_iter()), expected, "cut at {at}");
            }
        }
    }

    #[test]
    fn invalid_chunks_are_refused() {
        for bytes in [&b"x"[..], b"\r\n", b"0\r\n", b"5\n", b"ffffffff\r\n"] {
            assert!(Chunks::default().feed(bytes, |_| Ok(())).is_err(), "{bytes:?}");
        }
    }
}
