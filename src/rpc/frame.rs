//! Frames: the format of everything on a connection after the handshake.
//!
//! ```text
//! magic u8 | type u8 | kind u8 | id u64 | timeout in ms u32 | payload length u32 | payload | tag, 16 bytes
//! ```
//!
//! Numbers are big-endian. The tag (an HMAC) is present if the nodes share a secret, unless their handshake has started TLS.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use thiserror::Error;

use super::mac::FrameMac;

/// The largest payload of a call or a response, in bytes. A Raft append request holds about 4 MiB of log entries. The
/// rest leaves space for one oversized entry.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 16 * 1024 * 1024;

/// First byte of every frame. Not ASCII, so that text sent here by mistake is noticed at once.
const MAGIC: u8 = 0xb1;

const HEADER_BYTES: usize = 1 + 1 + 1 + 8 + 4 + 4;

/// The minimum size of a read buffer, which is enough for many small frames.
const READ_BYTES: usize = 64 * 1024;

/// The buffer for a large frame grows to about this multiple of the bytes received so far. A header alone thus can't
/// make this node allocate the whole length that it announces.
const GROWTH_FACTOR: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Frame {
    /// A call. `kind` is its type code, which only the users of this module interpret.
    Request {
        id: u64,
        kind: u8,
        timeout_ms: u32,
        payload: Bytes,
    },
    Response {
        id: u64,
        payload: Bytes,
    },
    /// The callee received the request of this id and will never answer it.
    RequestDropped {
        id: u64,
    },
    Heartbeat,
}

/// The bytes are not a frame. The connection can't be used any more.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum FrameError {
    #[error("bad magic byte in a frame: expected {MAGIC:#04x}, got {0:#04x}")]
    Magic(u8),
    #[error("unknown frame type {0}")]
    Type(u8),
    #[error("a frame announces a payload of {bytes} bytes, the limit is {PAYLOAD_BYTES_MAX}")]
    TooLarge { bytes: u32 },
    #[error("a frame was changed, replayed, dropped or reordered on its way")]
    Tag,
}

impl Frame {
    /// Appends the frame to `out`. The payload is at most [`PAYLOAD_BYTES_MAX`].
    pub(super) fn encode(&self, mac: Option<&mut FrameMac>, out: &mut BytesMut) {
        let (code, kind, id, timeout_ms, payload) = match self {
            Self::Request { id, kind, timeout_ms, payload } => (1, *kind, *id, *timeout_ms, payload.as_ref()),
            Self::Response { id, payload } => (2, 0, *id, 0, payload.as_ref()),
            Self::RequestDropped { id } => (3, 0, *id, 0, [].as_slice()),
            Self::Heartbeat => (4, 0, 0, 0, [].as_slice()),
        };

        let start = out.len();
        out.reserve(HEADER_BYTES + payload.len() + FrameMac::TAG_BYTES);
        out.put_u8(MAGIC);
        out.put_u8(code);
        out.put_u8(kind);
        out.put_u64(id);
        out.put_u32(timeout_ms);
        out.put_u32(u32::try_from(payload.len()).expect("a payload is at most 16 MiB"));
        out.put_slice(payload);

        if let Some(mac) = mac {
            let tag = mac.tag(out.get(start..).expect("written just now"));
            out.put_slice(&tag);
        }
    }

    /// The encoded length, without the tag.
    pub(super) fn len_bytes(&self) -> usize {
        let payload_bytes = match self {
            Self::Request { payload, .. } | Self::Response { payload, .. } => payload.len(),
            Self::RequestDropped { .. } | Self::Heartbeat => 0,
        };
        HEADER_BYTES + payload_bytes
    }
}

/// Splits a stream of bytes into frames, whatever pieces it arrives in.
///
/// Buffers at most one frame and one read. Can't be used after an error.
pub(super) struct Decoder {
    buffer: BytesMut,
    mac: Option<FrameMac>,
    /// The length of the first frame in `buffer`, as far as it is known.
    frame_bytes: usize,
}

impl Decoder {
    pub(super) fn new(mac: Option<FrameMac>) -> Self {
        Self { buffer: BytesMut::new(), mac, frame_bytes: HEADER_BYTES }
    }

    /// The buffer to read into. Has space for at least one byte.
    pub(super) fn read_buffer(&mut self) -> &mut BytesMut {
        let received = self.buffer.len();
        let wanted = self.frame_bytes.min(GROWTH_FACTOR * received).saturating_sub(received).max(READ_BYTES);

        // Allocate a new buffer only when this one is full. Decoded payloads point into their buffer and keep all of it
        // allocated, so any unused space would be wasted.
        if !self.buffer.try_reclaim(wanted) && received == self.buffer.capacity() {
            // Allocate the exact size, because `reserve` would double a large buffer.
            let mut larger = BytesMut::with_capacity(received + wanted);
            larger.put_slice(&self.buffer);
            self.buffer = larger;
        }
        &mut self.buffer
    }

    /// The next frame, or `None` if it isn't complete yet.
    ///
    /// # Errors
    /// The next bytes are not a frame.
    pub(super) fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(header) = self.buffer.first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let mut header = header.as_slice();
        let magic = header.get_u8();
        if magic != MAGIC {
            return Err(FrameError::Magic(magic));
        }

        let code = header.get_u8();
        let kind = header.get_u8();
        let id = header.get_u64();
        let timeout_ms = header.get_u32();
        let bytes = header.get_u32();
        let Some(payload_bytes) = usize::try_from(bytes).ok().filter(|bytes| *bytes <= PAYLOAD_BYTES_MAX) else {
            return Err(FrameError::TooLarge { bytes });
        };

        let tag_bytes = if self.mac.is_some() { FrameMac::TAG_BYTES } else { 0 };
        self.frame_bytes = HEADER_BYTES + payload_bytes + tag_bytes;
        if self.buffer.len() < self.frame_bytes {
            return Ok(None);
        }

        let mut frame = self.buffer.split_to(self.frame_bytes);
        self.frame_bytes = HEADER_BYTES;
        let tag = frame.split_off(HEADER_BYTES + payload_bytes);
        if let Some(mac) = &mut self.mac
            && !mac.verifies(&frame, &tag)
        {
            return Err(FrameError::Tag);
        }

        frame.advance(HEADER_BYTES);
        let payload = frame.freeze();
        Ok(Some(match code {
            1 => Frame::Request { id, kind, timeout_ms, payload },
            2 => Frame::Response { id, payload },
            3 => Frame::RequestDropped { id },
            4 => Frame::Heartbeat,
            _ => return Err(FrameError::Type(code)),
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::mac::MacKey;
    use super::*;

    fn mac(authenticated: bool) -> Option<FrameMac> {
        authenticated.then(|| FrameMac::new(MacKey::new(b"a key")))
    }

    fn encode(frames: &[Frame], authenticated: bool) -> BytesMut {
        let mut mac = mac(authenticated);
        let mut out = BytesMut::new();
        for frame in frames {
            frame.encode(mac.as_mut(), &mut out);
        }
        out
    }

    /// Decodes the pieces in order. Returns the frames, and the error that stopped the decoder, if any.
    fn decode<'a>(pieces: impl IntoIterator<Item = &'a [u8]>, authenticated: bool) -> (Vec<Frame>, Option<FrameError>) {
        let mut decoder = Decoder::new(mac(authenticated));
        let mut frames = Vec::new();
        for mut piece in pieces {
            while !piece.is_empty() {
                let buffer = decoder.read_buffer();
                assert!(buffer.capacity() <= HEADER_BYTES + PAYLOAD_BYTES_MAX + FrameMac::TAG_BYTES + READ_BYTES);
                let (now, later) = piece.split_at(piece.len().min(buffer.capacity() - buffer.len()));
                assert!(!now.is_empty(), "space for at least one byte");
                buffer.put_slice(now);
                piece = later;

                loop {
                    match decoder.next() {
                        Ok(Some(frame)) => frames.push(frame),
                        Ok(None) => break,
                        Err(error) => return (frames, Some(error)),
                    }
                }
            }
        }
        (frames, None)
    }

    fn any_payload() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(any::<u8>(), 0..60).prop_map(Bytes::from)
    }

    fn any_frame() -> impl Strategy<Value = Frame> {
        prop_oneof![
            (any::<u64>(), any::<u8>(), any::<u32>(), any_payload())
                .prop_map(|(id, kind, timeout_ms, payload)| Frame::Request { id, kind, timeout_ms, payload }),
            (any::<u64>(), any_payload()).prop_map(|(id, payload)| Frame::Response { id, payload }),
            any::<u64>().prop_map(|id| Frame::RequestDropped { id }),
            Just(Frame::Heartbeat),
        ]
    }

    fn header(magic: u8, code: u8, length: u32) -> Vec<u8> {
        [[magic, code].as_slice(), &[0; 13], &length.to_be_bytes()].concat()
    }

    /// Generates input that resembles frames: headers with the right magic byte, followed by random bytes.
    fn almost_frames() -> impl Strategy<Value = Vec<u8>> {
        let bytes = (
            any::<u8>(),
            prop_oneof![0..100_u32, Just(16 << 20), any::<u32>()],
            prop::collection::vec(any::<u8>(), 0..300),
        )
            .prop_map(|(code, length, rest)| [header(MAGIC, code % 6, length), rest].concat());
        prop_oneof![bytes, prop::collection::vec(any::<u8>(), 0..300)]
    }

    proptest! {
        #[test]
        fn frames_round_trip_however_they_are_split(
            frames in prop::collection::vec(any_frame(), 1..4),
            authenticated: bool,
        ) {
            let bytes = encode(&frames, authenticated);
            prop_assert_eq!(decode([bytes.as_ref()], authenticated), (frames.clone(), None));
            prop_assert_eq!(decode(bytes.chunks(1), authenticated), (frames.clone(), None));
            for at in 0..bytes.len() {
                let (head, tail) = bytes.split_at(at);
                prop_assert_eq!(decode([head, tail], authenticated), (frames.clone(), None), "split at {}", at);
            }
        }

        #[test]
        fn any_bytes_decode_as_frames_or_fail_and_never_allocate_more_than_the_limit(bytes in almost_frames(), authenticated: bool) {
            let (whole, error) = decode([bytes.as_slice()], authenticated);
            prop_assert_eq!(decode(bytes.chunks(1), authenticated), (whole.clone(), error));
            prop_assert!(!authenticated || whole.is_empty(), "a tag was guessed");
        }

        #[test]
        fn an_authenticated_frame_with_one_changed_byte_is_refused(frame in any_frame(), at: prop::sample::Index, flip in 1..=255_u8) {
            let mut bytes = encode(&[frame, Frame::Heartbeat], true);
            let at = at.index(bytes.len());
            bytes[at] ^= flip;
            let (frames, error) = decode([bytes.as_ref()], true);
            // A corrupted, larger length is detected only once more bytes arrive, or by the idle timeout.
            let waits = error.is_none() && frames.len() < 2;
            prop_assert!(error.is_some() || waits);
        }
    }

    #[test]
    fn authenticated_frames_can_not_be_replayed_dropped_or_reordered() {
        let frames =
            [Frame::RequestDropped { id: 1 }, Frame::RequestDropped { id: 2 }, Frame::RequestDropped { id: 3 }];
        let bytes = encode(&frames, true);
        let [first, second, third] = [0, 1, 2].map(|n| &bytes[n * bytes.len() / 3..(n + 1) * bytes.len() / 3]);
        assert_eq!(decode([first, second, third], true), (frames.to_vec(), None));
        for wrong in [[first, first, second], [first, third, second], [first, third, third], [second, first, third]] {
            let (found, error) = decode(wrong, true);
            assert!(found.len() <= 1 && error == Some(FrameError::Tag), "{found:?}, {error:?}");
        }
    }

    #[test]
    fn invalid_frames_are_refused_with_the_reason() {
        let error = |magic, code, length| decode([header(magic, code, length).as_slice()], false).1;
        assert_eq!(error(b'G', 1, 0), Some(FrameError::Magic(b'G')));
        assert_eq!(error(MAGIC, 9, 0), Some(FrameError::Type(9)));
        assert_eq!(error(MAGIC, 1, 16 << 20), None);
        assert_eq!(error(MAGIC, 1, (16 << 20) + 1), Some(FrameError::TooLarge { bytes: (16 << 20) + 1 }));
    }

    #[test]
    fn the_decoder_allocates_in_proportion_to_the_bytes_received_and_not_to_the_announced_length() {
        let response = |bytes| Frame::Response { id: 7, payload: vec![7; bytes].into() };
        for (case, bytes) in [
            ("small frames", encode(&vec![response(100); 1_000], false).to_vec()),
            ("a large frame", encode(&[response(300_000)], false).to_vec()),
            ("an announced frame", [header(MAGIC, 1, 16 << 20), vec![7; 100]].concat()),
        ] {
            let allocated = allocation_counter::measure(|| drop(decode(bytes.chunks(7), false))).bytes_total;
            assert!(allocated <= (READ_BYTES + GROWTH_FACTOR * bytes.len()) as u64, "{case}: {allocated} bytes");
        }
    }

    #[test]
    fn the_largest_frame_round_trips() {
        let frame = Frame::Response { id: 7, payload: vec![7; PAYLOAD_BYTES_MAX].into() };
        let bytes = encode(std::slice::from_ref(&frame), true);
        assert_eq!(decode(bytes.chunks(1 << 20), true), (vec![frame], None));
    }
}
