//! Encoded events in the form in which connections write them.

use bytes::Bytes;

use crate::domain::TopicName;

/// Complete SSE blocks (events or comments), framed as an HTTP/1.1 chunk (RFC 9112, section 7.1), so that all HTTP/1.1
/// connections can write the same contiguous bytes. Other connections write the blocks without the framing.
#[derive(Clone, Debug)]
pub(crate) struct Chunk {
    bytes: Bytes,
    /// The offset of the first SSE block, after the line with the chunk's size.
    start: usize,
    topic: Option<TopicName>,
}

/// The terminator of an HTTP/1.1 chunk.
const CHUNK_TERMINATOR: &[u8] = b"\r\n";

impl Chunk {
    /// Wraps bytes that already have the framing of an HTTP/1.1 chunk.
    pub(crate) fn from_http_chunk(bytes: Bytes) -> Self {
        let size_end = bytes.iter().position(|byte| *byte == b'\n').expect("a chunk begins with a line for its size");
        Self { bytes, start: size_end + 1, topic: None }
    }

    pub(crate) fn sse_bytes(&self) -> Bytes {
        self.bytes.slice(self.start..self.bytes.len() - CHUNK_TERMINATOR.len())
    }

    /// The SSE blocks with the framing of an HTTP/1.1 chunk.
    pub(crate) fn http_chunk(&self) -> &[u8] {
        &self.bytes
    }

    /// The SSE blocks with their HTTP/1.1 framing, as reference-counted bytes that a writer can keep.
    pub(crate) fn http_chunk_bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The topic to which all of the chunk's events belong, if that is known.
    pub(crate) fn topic(&self) -> Option<&TopicName> {
        self.topic.as_ref()
    }

    pub(crate) fn with_topic(self, topic: Option<TopicName>) -> Self {
        Self { topic, ..self }
    }

    /// Attaches `guard` to the chunk, so that the guard is dropped with the chunk's last clone.
    pub(super) fn with_guard<G: Send + 'static>(self, guard: G) -> Self {
        struct Guarded<G> {
            bytes: Bytes,
            _guard: G,
        }

        impl<G> AsRef<[u8]> for Guarded<G> {
            fn as_ref(&self) -> &[u8] {
                &self.bytes
            }
        }

        Self { bytes: Bytes::from_owner(Guarded { bytes: self.bytes, _guard: guard }), ..self }
    }
}

impl PartialEq for Chunk {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Chunk {}

impl From<&[u8]> for Chunk {
    fn from(blocks: &[u8]) -> Self {
        let mut buffer = ChunkBuffer::with_capacity(blocks.len());
        buffer.push(blocks);
        buffer.freeze()
    }
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        self.bytes
            .get(self.start..self.bytes.len() - CHUNK_TERMINATOR.len())
            .expect("a chunk is never shorter than its framing")
    }
}

/// A chunk to which blocks are still added.
#[derive(Debug)]
pub(crate) struct ChunkBuffer {
    /// A placeholder for the chunk's size line, followed by the SSE blocks.
    bytes: Vec<u8>,
}

/// The placeholder for a chunk's size line. It has room for sizes below 4 GiB in hexadecimal.
const SIZE_PLACEHOLDER: &[u8] = b"00000000\r\n";

impl ChunkBuffer {
    /// Creates an empty buffer with capacity for `len` bytes of SSE blocks.
    pub(crate) fn with_capacity(len: usize) -> Self {
        let mut bytes = Vec::with_capacity(SIZE_PLACEHOLDER.len() + len + CHUNK_TERMINATOR.len());
        bytes.extend_from_slice(SIZE_PLACEHOLDER);
        Self { bytes }
    }

    pub(crate) fn push(&mut self, blocks: &[u8]) {
        self.bytes.extend_from_slice(blocks);
    }

    /// The size of the blocks in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - SIZE_PLACEHOLDER.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Completes the chunk. It must not be empty, since an empty chunk ends the body.
    pub(crate) fn freeze(mut self) -> Chunk {
        // The size goes directly before the blocks, without leading zeros, which some clients may not accept.
        let size = format!("{:x}\r\n", self.len());
        let start = SIZE_PLACEHOLDER.len() - size.len();
        if let Some(space) = self.bytes.get_mut(start..SIZE_PLACEHOLDER.len()) {
            space.copy_from_slice(size.as_bytes());
        }
        self.bytes.extend_from_slice(CHUNK_TERMINATOR);

        // A chunk may be kept for a while, and the spare capacity of a vector could double its size.
        self.bytes.shrink_to_fit();
        Chunk { bytes: Bytes::from(self.bytes).slice(start..), start: size.len(), topic: None }
    }
}

impl Default for ChunkBuffer {
    fn default() -> Self {
        Self { bytes: SIZE_PLACEHOLDER.to_vec() }
    }
}

impl AsRef<[u8]> for ChunkBuffer {
    fn as_ref(&self) -> &[u8] {
        self.bytes.get(SIZE_PLACEHOLDER.len()..).expect("the space for the size stays")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sse_bytes_are_framed_as_an_http_chunk_with_their_length_in_hex() {
        for len in [1, 9, 10, 15, 16, 255, 256, 4_095, 4_096, 65_536, 70_000] {
            let blocks = "x".repeat(len);
            let chunk = Chunk::from(blocks.as_bytes());
            assert_eq!(chunk.http_chunk(), format!("{len:x}\r\n{blocks}\r\n").as_bytes());
            assert_eq!((chunk.sse_bytes().as_ref(), chunk.as_ref()), (blocks.as_bytes(), blocks.as_bytes()));
        }
    }
}
