//! Frames (encoded SSE events) in one buffer, with an index of where each ends.

use super::chunk::{Chunk, ChunkBuffer};
use crate::domain::{Position, Timestamp, TopicName};

/// The minimum size of a frame whose memory is shared between logs. A smaller frame is copied into each log, so that it
/// can be batched.
pub(super) const SHARED_BYTES_MIN: usize = 2 * 1024;

/// Node-local event number. Unlike a message position it is unique: a topic deletion reuses the previous position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Serial(u64);

impl Serial {
    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Index metadata of a frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameInfo {
    pub(super) serial: Serial,
    pub(super) position: Position,
    /// Publish time; `None` for control events.
    pub(super) published: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug)]
struct Frame {
    serial: Serial,
    position: Position,
    /// The offset in the buffer at which the frame ends.
    end: usize,
}

/// Frames in order of their serial numbers. Never empty once it is in a ring buffer.
#[derive(Debug)]
pub(super) struct Frames<B> {
    buffer: B,
    index: Vec<Frame>,
    is_shared: bool,
    /// The time of the oldest message.
    oldest: Option<Timestamp>,
    /// The topic of the frames, if they all belong to the same topic.
    topic: Option<TopicName>,
}

/// The bytes of a frame that is added to a log.
#[derive(Clone, Copy, Debug)]
pub(super) enum FrameBytes<'a> {
    /// Bytes that the log copies into a batch.
    Own(&'a [u8]),
    /// A frame that forms a batch of its own, and whose memory several logs share. The producer counts it against the
    /// memory budget once.
    Shared(&'a Chunk),
}

#[derive(Debug)]
pub(super) enum OpenBuffer {
    Own(ChunkBuffer),
    Shared(Chunk),
}

impl AsRef<[u8]> for OpenBuffer {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Own(buffer) => buffer.as_ref(),
            Self::Shared(chunk) => chunk.as_ref(),
        }
    }
}

/// A batch to which frames are still added.
pub(super) type OpenBatch = Frames<OpenBuffer>;
/// A sealed (immutable) batch, which every subscriber writes unchanged.
pub(super) type Batch = Frames<Chunk>;

/// Consecutive frames for one subscriber.
#[derive(Clone, Debug)]
pub(super) struct BatchSlice {
    pub(super) chunk: Chunk,
    pub(super) frames: usize,
    /// The publish time of the oldest message in the batches that these frames come from.
    pub(super) oldest: Option<Timestamp>,
    /// The serial number and position of the last frame.
    pub(super) serial: Serial,
    pub(super) position: Position,
}

impl<B: AsRef<[u8]>> Frames<B> {
    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    /// The serial number of the last frame.
    pub(super) fn last(&self) -> Serial {
        self.index.last().map_or_else(Serial::default, |frame| frame.serial)
    }

    /// The serial number of the first frame after `after`.
    pub(super) fn first_after(&self, after: Serial) -> Option<Serial> {
        self.index.get(self.count_until(after)).map(|frame| frame.serial)
    }

    /// Appends to `out` the frames after its last frame, up to and including `until`, as long as `out` stays within
    /// `bytes_max`. An empty `out` accepts one frame of any size. Returns the serial number of this batch's next frame,
    /// or `None` if nothing was copied or no frame is left.
    pub(super) fn copy(&self, until: Serial, bytes_max: usize, out: &mut Merged) -> Option<Serial> {
        let skipped = self.count_until(out.serial);
        let start = self.end_of(skipped);
        let space = bytes_max.saturating_sub(out.buffer.len());
        let rest = self.index.get(skipped..)?;
        let fitting = rest.partition_point(|frame| frame.serial <= until && frame.end - start <= space);
        let frames = if out.frames == 0 { fitting.max(1) } else { fitting };
        let last = rest.get(frames.checked_sub(1)?).filter(|frame| frame.serial <= until)?;

        out.buffer.push(self.buffer.as_ref().get(start..last.end)?);
        if out.frames == 0 {
            out.topic.clone_from(&self.topic);
        } else if out.topic != self.topic {
            out.topic = None;
        }
        out.frames += frames;
        out.oldest = out.oldest.into_iter().chain(self.oldest).min();
        out.serial = last.serial;
        out.position = last.position;

        rest.get(frames).map(|next| next.serial)
    }

    fn count_until(&self, serial: Serial) -> usize {
        self.index.partition_point(|frame| frame.serial <= serial)
    }

    /// The offset at which the first `count` frames end.
    fn end_of(&self, count: usize) -> usize {
        count.checked_sub(1).and_then(|last| self.index.get(last)).map_or(0, |frame| frame.end)
    }
}

/// Frames of several logs, which [`Frames::copy`] collects for one subscriber.
#[derive(Debug)]
pub(super) struct Merged {
    buffer: ChunkBuffer,
    frames: usize,
    oldest: Option<Timestamp>,
    topic: Option<TopicName>,
    /// The serial number and position of the last frame.
    serial: Serial,
    position: Position,
}

impl Merged {
    pub(super) fn after(serial: Serial) -> Self {
        Self { buffer: ChunkBuffer::default(), frames: 0, oldest: None, topic: None, serial, position: Position::ZERO }
    }

    /// The serial number after which the next frame must be copied.
    pub(super) fn serial(&self) -> Serial {
        self.serial
    }

    /// Returns the collected frames, or `None` if there are none.
    pub(super) fn finish(self) -> Option<BatchSlice> {
        let Self { buffer, frames, oldest, topic, serial, position } = self;
        if frames == 0 {
            return None;
        }
        Some(BatchSlice { chunk: buffer.freeze().with_topic(topic), frames, oldest, serial, position })
    }
}

impl OpenBatch {
    pub(super) fn new(info: FrameInfo, topic: Option<&TopicName>, frame: FrameBytes<'_>) -> Self {
        let is_shared = matches!(frame, FrameBytes::Shared(_));
        let buffer = match frame {
            FrameBytes::Own(bytes) => {
                let mut buffer = ChunkBuffer::with_capacity(bytes.len());
                buffer.push(bytes);
                OpenBuffer::Own(buffer)
            }
            FrameBytes::Shared(chunk) => OpenBuffer::Shared(chunk.clone()),
        };

        let mut batch = Self { buffer, index: Vec::new(), is_shared, oldest: None, topic: topic.cloned() };
        batch.add_to_index(info);
        batch
    }

    /// Adds a frame to the batch. Returns `false` if the frame or the batch is shared between logs, or if the batch
    /// would exceed `bytes_max`.
    pub(super) fn try_push(
        &mut self,
        info: FrameInfo,
        topic: Option<&TopicName>,
        frame: FrameBytes<'_>,
        bytes_max: usize,
    ) -> bool {
        match (&mut self.buffer, frame) {
            (OpenBuffer::Own(buffer), FrameBytes::Own(bytes)) if buffer.len() + bytes.len() <= bytes_max => {
                buffer.push(bytes);
            }
            _ => return false,
        }

        if self.topic.as_ref() != topic {
            self.topic = None;
        }
        self.add_to_index(info);
        true
    }

    pub(super) fn seal(mut self) -> Batch {
        // A batch may be kept for a while, and the spare capacity of a vector could double its size.
        self.index.shrink_to_fit();
        let buffer = match self.buffer {
            OpenBuffer::Own(buffer) => buffer.freeze(),
            OpenBuffer::Shared(chunk) => chunk,
        };
        Batch { buffer, index: self.index, is_shared: self.is_shared, oldest: self.oldest, topic: self.topic }
    }

    fn add_to_index(&mut self, FrameInfo { serial, position, published }: FrameInfo) {
        self.index.push(Frame { serial, position, end: self.buffer.as_ref().len() });
        self.oldest = self.oldest.into_iter().chain(published).min();
    }
}

impl FrameBytes<'_> {
    pub(super) fn len(self) -> usize {
        match self {
            Self::Own(bytes) => bytes.len(),
            Self::Shared(chunk) => chunk.as_ref().len(),
        }
    }
}

impl Batch {
    /// Memory use, including the index.
    pub(super) fn memory_bytes(&self) -> usize {
        self.buffer.http_chunk().len() + self.index.len() * size_of::<Frame>() + size_of::<Self>()
    }

    /// The part of [`Self::memory_bytes`] that is shared with other logs.
    pub(super) fn shared_bytes(&self) -> usize {
        if self.is_shared { self.buffer.http_chunk().len() } else { 0 }
    }

    /// The frames after `after`. They are copied only if the subscriber has some of the batch already.
    pub(super) fn after(&self, after: Serial) -> Option<BatchSlice> {
        let skipped = self.count_until(after);
        let frames = self.len() - skipped;
        if frames == 0 {
            return None;
        }

        let last = self.index.last()?;
        let chunk = match self.end_of(skipped) {
            0 => self.buffer.clone(),
            start => Chunk::from(self.buffer.as_ref().get(start..)?),
        };
        let chunk = chunk.with_topic(self.topic.clone());
        Some(BatchSlice { chunk, frames, oldest: self.oldest, serial: last.serial, position: last.position })
    }
}
