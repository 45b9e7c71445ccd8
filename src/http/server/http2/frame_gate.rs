//! Passes a client's frames to `h2` a few at a time.
//!
//! `h2` decodes everything that it can read before it returns a request, and a byte of a header can grow to eighty. Its
//! tables never shrink either. So it gets a few frames in each burst, after which the connection takes out what they
//! contained. A block of headers waits here until it is complete.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::PREFACE;
use crate::http::server::HEAD_BYTES_MAX;

const FRAMES_PER_BURST: usize = 16;

/// Each of these bytes of headers counts as a further frame, since the input is charged only between bursts.
const HEADER_BYTES_PER_FRAME: usize = 2 * 1024;

/// The largest frame that a client may send (RFC 9113, section 4.2), and the size of a read.
const FRAME_BYTES_MAX: usize = 16 * 1024;

// The parts of a frame's header that tell where a block of headers ends (RFC 9113, sections 4.1, 6.2, 6.6 and 6.10).
const FRAME_HEADER_BYTES: usize = 9;
const HEADERS: u8 = 1;
const PUSH_PROMISE: u8 = 5;
const CONTINUATION: u8 = 9;
const END_HEADERS: u8 = 4;

/// `h2` ends a connection whose block of headers has more frames than this.
const BLOCK_FRAMES_MAX: usize = HEAD_BYTES_MAX / FRAME_BYTES_MAX + 3;

/// A socket whose reads are pending, without a wakeup, unless its [`GateControl`] allows another frame.
pub(super) struct FrameGate<I> {
    socket: I,
    /// What was read from the socket and hasn't passed yet.
    held: Bytes,
    /// The rest of the current frame.
    passing_bytes: usize,
    control: Arc<GateControl>,
}

/// The connection's handle to its gate.
#[derive(Default)]
pub(super) struct GateControl(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    frames_allowed: usize,
    is_paused: bool,
    passed_bytes: usize,
    held_bytes: usize,
    /// The blocks of headers so far, each with the read buffer around it.
    header_buffer_bytes: usize,
}

impl GateControl {
    pub(super) fn begin_burst(&self, may_read: bool) {
        self.0.lock().frames_allowed = if may_read { FRAMES_PER_BURST } else { 0 };
    }

    /// Whether the burst has ended at its limit, rather than for lack of input.
    pub(super) fn is_burst_used_up(&self) -> bool {
        self.0.lock().frames_allowed == 0
    }

    /// Runs `write` while nothing is read. The task that was waiting to read keeps its wakeup.
    pub(super) fn with_reads_paused<T>(&self, write: impl FnOnce() -> T) -> T {
        self.0.lock().is_paused = true;
        let result = write();
        self.0.lock().is_paused = false;
        result
    }

    /// How much of the input may still be in memory. Each entry of `h2`'s table for header compression keeps the
    /// buffer alive in which it has arrived, which a client can arrange to be megabytes in total.
    pub(super) fn retained_bytes_max(&self) -> usize {
        let counts = self.0.lock();
        counts.held_bytes + counts.passed_bytes.min(counts.header_buffer_bytes)
    }
}

impl<I> FrameGate<I> {
    /// The socket's input must begin with the [`PREFACE`].
    pub(super) fn new(socket: I, control: Arc<GateControl>) -> Self {
        Self { socket, held: Bytes::new(), passing_bytes: PREFACE.len(), control }
    }
}

impl<I: AsyncRead + Unpin> AsyncRead for FrameGate<I> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { socket, held, passing_bytes, control } = self.get_mut();
        let mut counts = control.0.lock();
        loop {
            if counts.is_paused || *passing_bytes == 0 && counts.frames_allowed == 0 {
                return Poll::Pending;
            }

            if *passing_bytes == 0
                && let Some(next) = next_frame(held)
            {
                *passing_bytes = next.bytes;
                counts.frames_allowed -= 1;
                counts.passed_bytes += next.bytes;
                if next.has_headers {
                    counts.frames_allowed = counts.frames_allowed.saturating_sub(next.bytes / HEADER_BYTES_PER_FRAME);
                    counts.header_buffer_bytes += next.bytes + FRAME_BYTES_MAX;
                }
            }

            if *passing_bytes > 0 && !held.is_empty() {
                let part = held.split_to(held.len().min(*passing_bytes).min(out.remaining()));
                *passing_bytes -= part.len();
                counts.held_bytes = held.len();
                out.put_slice(&part);
                return Poll::Ready(Ok(()));
            }

            let mut buffer = [MaybeUninit::uninit(); FRAME_BYTES_MAX];
            let mut input = ReadBuf::uninit(&mut buffer);
            ready!(Pin::new(&mut *socket).poll_read(cx, &mut input))?;
            if input.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            let mut joined = Vec::from(std::mem::take(held));
            joined.extend_from_slice(input.filled());
            counts.held_bytes = joined.len();
            *held = joined.into();
        }
    }
}

impl<I: AsyncWrite + Unpin> AsyncWrite for FrameGate<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

/// A frame, or all frames of a block of headers.
struct Frame {
    bytes: usize,
    has_headers: bool,
}

/// The frame at the start of `input`, if it can begin to pass. An invalid block of headers passes at once, so that `h2`
/// rejects it.
fn next_frame(input: &[u8]) -> Option<Frame> {
    let mut bytes = 0;
    for number in 0..BLOCK_FRAMES_MAX {
        let mut header = input.get(bytes..)?.first_chunk::<FRAME_HEADER_BYTES>()?.as_slice();
        let length = usize::try_from(header.get_uint(3)).expect("24 bits");
        let kind = header.get_u8();
        let flags = header.get_u8();
        bytes += FRAME_HEADER_BYTES + length;

        let has_headers = if number == 0 { matches!(kind, HEADERS | PUSH_PROMISE) } else { kind == CONTINUATION };
        if !has_headers || length > FRAME_BYTES_MAX {
            return Some(Frame { bytes, has_headers });
        }
        if flags & END_HEADERS != 0 {
            break;
        }
    }
    (bytes <= input.len()).then_some(Frame { bytes, has_headers: true })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    fn frame(kind: u8, flags: u8, length: u16) -> Vec<u8> {
        [&[0][..], &length.to_be_bytes(), &[kind, flags, 0, 0, 0, 1], &vec![7; length.into()]].concat()
    }

    fn gate() -> (DuplexStream, FrameGate<DuplexStream>) {
        let (mut client, socket) = duplex(1 << 20);
        client.write_all(PREFACE).now_or_never().expect("room").expect("open");
        let mut gate = FrameGate::new(socket, Arc::default());
        assert_eq!(burst(&mut client, &mut gate, b""), PREFACE);
        (client, gate)
    }

    /// Sends `input`, and returns what passes in one burst.
    fn burst(client: &mut DuplexStream, gate: &mut FrameGate<DuplexStream>, input: &[u8]) -> Vec<u8> {
        client.write_all(input).now_or_never().expect("room").expect("open");
        gate.control.begin_burst(true);
        let mut passed = Vec::new();
        assert!(gate.read_to_end(&mut passed).now_or_never().is_none());
        passed
    }

    #[test]
    fn a_burst_passes_a_limited_number_of_frames() {
        let (mut client, mut gate) = gate();
        let data = frame(0, 0, 3);
        assert_eq!(burst(&mut client, &mut gate, &data.repeat(FRAMES_PER_BURST + 1)), data.repeat(FRAMES_PER_BURST));
        assert!(gate.control.is_burst_used_up());
        assert_eq!(burst(&mut client, &mut gate, b""), data);
        assert!(!gate.control.is_burst_used_up());
    }

    #[test]
    fn a_block_of_headers_passes_once_it_is_complete_or_invalid() {
        let start = frame(HEADERS, 0, 100);
        for rest in [
            frame(CONTINUATION, END_HEADERS, 5),
            frame(CONTINUATION, 0, 5).repeat(BLOCK_FRAMES_MAX - 1),
            frame(0, 0, 0),
            frame(CONTINUATION, 0, u16::MAX)[..FRAME_HEADER_BYTES].to_vec(),
        ] {
            let (mut client, mut gate) = gate();
            let block = [start.clone(), rest].concat();
            let (most, last) = block.split_at(block.len() - 1);
            assert_eq!(burst(&mut client, &mut gate, most), b"");
            assert_eq!(burst(&mut client, &mut gate, last), block);
        }
    }

    proptest! {
        #[test]
        fn any_frames_pass_unchanged_however_they_are_split(
            frames in prop::collection::vec((0..11_u8, any::<u8>(), 0..300_u16), 0..40),
            piece_bytes in 1..2_000_usize,
        ) {
            let frames = frames.into_iter().chain([(0, 0, 0)]);
            let input: Vec<u8> = frames.flat_map(|(kind, flags, length)| frame(kind, flags, length)).collect();
            let (mut client, mut gate) = gate();
            let pieces = input.chunks(piece_bytes).chain([&[][..]; 3]);
            let passed: Vec<u8> = pieces.flat_map(|piece| burst(&mut client, &mut gate, piece)).collect();
            prop_assert_eq!(passed, input);
        }
    }
}
