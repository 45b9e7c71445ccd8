//! An established connection: frames in, frames out, and when either side closes it.
//!
//! Networks fail silently: a partition or a dead machine sends no reset, and TCP alone notices after minutes. So both
//! sides send a heartbeat every [`HEARTBEAT_INTERVAL`]. A side closes the connection if it receives no complete frame for
//! [`IDLE_TIMEOUT`], or can't write for [`WRITE_TIMEOUT`]. Heartbeats aren't answered, so if only one direction is cut, the
//! side that receives nothing notices.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout, timeout_at};

use super::frame::{Decoder, Frame, FrameError};
use super::last_contact::ContactRecorder;
use super::mac::FrameMac;

/// How often each side sends a heartbeat. This is shorter than the timeout of a publish, because a connection is closed
/// as dead if a call times out and nothing has arrived meanwhile.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// How long a side waits for the next complete frame. This allows for several missed heartbeats, or for receiving the
/// largest frame (16 MiB) at 9 Mbit/s.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a side waits for a blocked write to make progress.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Write size. Queued frames are written together up to about this size.
const WRITE_BYTES: usize = 256 * 1024;

/// Why a connection ended.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum LinkError {
    #[error("the other side closed the connection")]
    Closed,
    /// The node is stopping, or the connection is no longer used.
    #[error("this side closed the connection")]
    Released,
    /// No complete frame for [`IDLE_TIMEOUT`].
    #[error("nothing was received for {} s", IDLE_TIMEOUT.as_secs())]
    Silent,
    /// The other side read nothing for [`WRITE_TIMEOUT`].
    #[error("the other side has read nothing for {} s", WRITE_TIMEOUT.as_secs())]
    Stalled,
    #[error("a call timed out, and nothing was received since it was sent")]
    Unresponsive,
    #[error("invalid or unauthenticated frame")]
    Frame(#[from] FrameError),
    /// A frame went in the wrong direction: the callee sent a request, or the caller sent a response.
    #[error("unexpected frame type")]
    Unexpected,
    #[error("the connection failed")]
    Io(#[from] io::Error),
}

/// A byte stream to another node, with TLS or without.
pub(super) type Socket = Box<dyn Io>;

pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<I: AsyncRead + AsyncWrite + Send + Unpin> Io for I {}

/// A connection after its handshake, with the MACs of its two directions if its frames have tags.
pub(super) struct Link {
    pub(super) socket: Socket,
    pub(super) sending: Option<FrameMac>,
    pub(super) receiving: Option<FrameMac>,
}

impl Link {
    pub(super) fn split(self, last_contact: ContactRecorder) -> (FrameReader, FrameWriter<WriteHalf<Socket>>) {
        let (read, write) = tokio::io::split(self.socket);
        let decoder = Decoder::new(self.receiving);
        let reader = FrameReader { io: read, decoder, last_received: Instant::now(), last_contact };
        (reader, FrameWriter::new(write, self.sending))
    }
}

/// The receiving half.
pub(super) struct FrameReader {
    io: ReadHalf<Socket>,
    decoder: Decoder,
    last_received: Instant,
    last_contact: ContactRecorder,
}

impl FrameReader {
    /// The next frame.
    ///
    /// # Errors
    /// The connection has ended.
    pub(super) async fn next(&mut self) -> Result<Frame, LinkError> {
        loop {
            if let Some(frame) = self.decoder.next()? {
                self.last_received = Instant::now();
                self.last_contact.record();
                return Ok(frame);
            }

            let read = self.io.read_buf(self.decoder.read_buffer());
            match timeout_at(self.last_received + IDLE_TIMEOUT, read).await {
                Ok(Ok(0)) => return Err(LinkError::Closed),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(error.into()),
                Err(_) => return Err(LinkError::Silent),
            }
        }
    }

    /// Restarts the timeout for the next frame, after this side has not read for a while.
    pub(super) fn restart_timeout(&mut self) {
        self.last_received = Instant::now();
    }
}

/// The sending half.
pub(super) struct FrameWriter<W> {
    io: W,
    mac: Option<FrameMac>,
    buffer: BytesMut,
}

/// The source of the frames that a [`FrameWriter`] sends.
pub(super) trait FrameSource {
    /// Waits until there are frames to send and moves them to `frames`, up to about `bytes_max`. `false` if there will
    /// be no more. Nothing is lost if the future is dropped.
    fn take(&mut self, frames: &mut Vec<Frame>, bytes_max: usize) -> impl Future<Output = bool> + Send;
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    fn new(io: W, mac: Option<FrameMac>) -> Self {
        Self { io, mac, buffer: BytesMut::new() }
    }

    /// Sends heartbeats and the frames of `source`, until there will be no more.
    ///
    /// # Errors
    /// The connection has ended.
    pub(super) async fn run(mut self, mut source: impl FrameSource) -> Result<(), LinkError> {
        let mut heartbeats = interval_at(Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut frames = Vec::new();
        loop {
            let more = tokio::select! {
                more = source.take(&mut frames, WRITE_BYTES) => more,
                _ = heartbeats.tick() => {
                    frames.push(Frame::Heartbeat);
                    true
                }
            };

            for frame in frames.drain(..) {
                frame.encode(self.mac.as_mut(), &mut self.buffer);
            }
            self.flush().await?;
            if !more {
                return Ok(self.io.shutdown().await?);
            }
        }
    }

    async fn flush(&mut self) -> Result<(), LinkError> {
        let large = self.buffer.len() > 2 * WRITE_BYTES;
        while self.buffer.has_remaining() {
            match timeout(WRITE_TIMEOUT, self.io.write_buf(&mut self.buffer)).await {
                Ok(Ok(0)) => return Err(LinkError::Closed),
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return Err(error.into()),
                Err(_) => return Err(LinkError::Stalled),
            }
        }

        // Flush, because the TLS layer may still be buffering the last bytes.
        timeout(WRITE_TIMEOUT, self.io.flush()).await.map_err(|_| LinkError::Stalled)??;
        if large {
            // Frees the memory that a large payload took.
            self.buffer = BytesMut::new();
        }
        Ok(())
    }
}

/// The size limit of all unanswered requests on one connection. It allows four requests of the maximum size.
pub(crate) const IN_FLIGHT_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Smaller requests count as this many bytes, so that at most 1,024 requests are in flight.
pub(crate) const IN_FLIGHT_BYTES_MIN: usize = 64 * 1024;

/// Limits the total size of the unanswered requests on one connection. Both sides apply the same limit. The callee
/// pauses reading only if the caller exceeds it, so a well-behaved caller's heartbeats are always read.
pub(super) struct InFlightBytes(Arc<Semaphore>);

/// Counts a request as in flight until it is dropped.
pub(super) type Permit = OwnedSemaphorePermit;

impl InFlightBytes {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(IN_FLIGHT_BYTES_MAX)))
    }

    /// Waits until a request of this size may be in flight; first come, first served.
    pub(super) async fn acquire(&self, payload_bytes: usize) -> Permit {
        let bytes = u32::try_from(payload_bytes.clamp(IN_FLIGHT_BYTES_MIN, IN_FLIGHT_BYTES_MAX)).expect("64 MiB fit");
        Arc::clone(&self.0).acquire_many_owned(bytes).await.expect("the semaphore is never closed")
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufWriter;

    use super::*;

    #[tokio::test]
    async fn a_flush_also_empties_the_buffer_of_a_transport_such_as_tls() {
        let mut writer = FrameWriter::new(BufWriter::new(Vec::new()), None);
        writer.buffer.extend_from_slice(b"a frame");
        writer.flush().await.expect("written");
        assert_eq!(writer.io.get_ref(), b"a frame");
    }
}
