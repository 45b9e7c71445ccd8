//! Frames (encoded SSE events) in one buffer, with an index of where each ends.

use super::chunk::{Chunk, ChunkBuffer};
use crate::domain::{Position, Timestamp, TopicName};

/// The minimum size of a frame (an encoded SSE event) whose memory several topic logs may share. A smaller frame is
/// copied into each log, so that it can be batched with other frames.
pub(super) const SHARED_FRAME_BYTES_MIN: usize = 2 * 1024;

/// An event's serial number, which orders all events on this node. Positions can't do that, because a topic deletion
/// reuses the previous position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Serial(u64);

impl Serial {
    pub(super) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// The order and the publish time of a frame (an encoded SSE event), which a batch stores beside its bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameInfo {
    pub(super) serial: Serial,
    pub(super) position: Position,
    /// When the message was published, or `None` for a control event.
    pub(super) published_at: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug)]
struct FrameIndexEntry {
    serial: Serial,
    position: Position,
    /// The offset in the buffer at which the frame ends.
    end_offset: usize,
}

/// A buffer of frames (encoded SSE events) in delivery order, with an index. It always holds at least one frame.
#[derive(Debug)]
pub(super) struct Frames<B> {
    buffer: B,
    index: Vec<FrameIndexEntry>,
    is_shared_between_logs: bool,
    /// The publish time of the oldest message, from which the delivery latency is measured.
    oldest_published_at: Option<Timestamp>,
    /// The topic of the frames, if they all belong to the same topic.
    topic: Option<TopicName>,
}

/// The bytes of a frame (an encoded SSE event) that is added to an in-memory topic log.
#[derive(Clone, Copy, Debug)]
pub(super) enum FrameBytes<'a> {
    /// Bytes that each topic log copies into its own batch.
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
/// A sealed (immutable) batch, whose bytes every subscriber writes to its connection unchanged.
pub(super) type Batch = Frames<Chunk>;

/// Consecutive frames (encoded SSE events) that are handed to a subscriber as one chunk.
#[derive(Clone, Debug)]
pub(super) struct BatchSlice {
    pub(super) chunk: Chunk,
    pub(super) frames: usize,
    /// The publish time of the oldest message in the batches that these frames come from.
    pub(super) oldest_published_at: Option<Timestamp>,
    /// The serial number and position of the last frame.
    pub(super) serial: Serial,
    pub(super) position: Position,
}

impl<B: AsRef<[u8]>> Frames<B> {
    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    /// The serial number of the last frame.
    pub(super) fn last_serial(&self) -> Serial {
        self.index.last().map_or_else(Serial::default, |frame| frame.serial)
    }

    /// The serial number of the first frame whose number is greater than `after`.
    pub(super) fn first_serial_after(&self, after: Serial) -> Option<Serial> {
        self.index.get(self.count_frames_up_to(after)).map(|frame| frame.serial)
    }

    /// Appends to `out` the frames after its last frame, up to and including `until`, as long as `out` stays within
    /// `bytes_max`. An empty `out` accepts one frame of any size. Returns the serial number of this batch's next frame,
    /// or `None` if nothing was copied or no frame is left.
    pub(super) fn copy_frames(&self, until: Serial, bytes_max: usize, out: &mut MergedFrames) -> Option<Serial> {
        let skipped = self.count_frames_up_to(out.serial);
        let start = self.end_offset_of_frames(skipped);
        let space = bytes_max.saturating_sub(out.buffer.len());
        let rest = self.index.get(skipped..)?;
        let fitting = rest.partition_point(|frame| frame.serial <= until && frame.end_offset - start <= space);
        let frames = if out.frames == 0 { fitting.max(1) } else { fitting };
        let last = rest.get(frames.checked_sub(1)?).filter(|frame| frame.serial <= until)?;

        out.buffer.push(self.buffer.as_ref().get(start..last.end_offset)?);
        if out.frames == 0 {
            out.topic.clone_from(&self.topic);
        } else if out.topic != self.topic {
            out.topic = None;
        }
        out.frames += frames;
        out.oldest_published_at = out.oldest_published_at.into_iter().chain(self.oldest_published_at).min();
        out.serial = last.serial;
        out.position = last.position;

        rest.get(frames).map(|next| next.serial)
    }

    fn count_frames_up_to(&self, serial: Serial) -> usize {
        self.index.partition_point(|frame| frame.serial <= serial)
    }

    /// The offset at which the first `count` frames end.
    fn end_offset_of_frames(&self, count: usize) -> usize {
        count.checked_sub(1).and_then(|last| self.index.get(last)).map_or(0, |frame| frame.end_offset)
    }
}

/// A buffer in which the frames of several topic logs are merged in event order, for one subscriber.
#[derive(Debug)]
pub(super) struct MergedFrames {
    buffer: ChunkBuffer,
    frames: usize,
    oldest_published_at: Option<Timestamp>,
    topic: Option<TopicName>,
    /// The serial number and position of the last frame.
    serial: Serial,
    position: Position,
}

impl MergedFrames {
    pub(super) fn starting_after(serial: Serial) -> Self {
        Self {
            buffer: ChunkBuffer::default(),
            frames: 0,
            oldest_published_at: None,
            topic: None,
            serial,
            position: Position::ZERO,
        }
    }

    /// The serial number up to which frames have been merged. Copying continues after it.
    pub(super) fn serial(&self) -> Serial {
        self.serial
    }

    /// Returns the collected frames, or `None` if there are none.
    pub(super) fn finish(self) -> Option<BatchSlice> {
        let Self { buffer, frames, oldest_published_at, topic, serial, position } = self;
        if frames == 0 {
            return None;
        }
        Some(BatchSlice { chunk: buffer.freeze().with_topic(topic), frames, oldest_published_at, serial, position })
    }
}

impl OpenBatch {
    pub(super) fn new(info: FrameInfo, topic: Option<&TopicName>, frame: FrameBytes<'_>) -> Self {
        let is_shared_between_logs = matches!(frame, FrameBytes::Shared(_));
        let buffer = match frame {
            FrameBytes::Own(bytes) => {
                let mut buffer = ChunkBuffer::with_capacity(bytes.len());
                buffer.push(bytes);
                OpenBuffer::Own(buffer)
            }
            FrameBytes::Shared(chunk) => OpenBuffer::Shared(chunk.clone()),
        };

        let mut batch = Self {
            buffer,
            index: Vec::new(),
            is_shared_between_logs,
            oldest_published_at: None,
            topic: topic.cloned(),
        };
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
        Batch {
            buffer,
            index: self.index,
            is_shared_between_logs: self.is_shared_between_logs,
            oldest_published_at: self.oldest_published_at,
            topic: self.topic,
        }
    }

    fn add_to_index(&mut self, FrameInfo { serial, position, published_at }: FrameInfo) {
        self.index.push(FrameIndexEntry { serial, position, end_offset: self.buffer.as_ref().len() });
        self.oldest_published_at = self.oldest_published_at.into_iter().chain(published_at).min();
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
    /// The batch's memory use, including its index of frames.
    pub(super) fn memory_bytes(&self) -> usize {
        self.buffer.http_chunk().len() + self.index.len() * size_of::<FrameIndexEntry>() + size_of::<Self>()
    }

    /// The part of [`Self::memory_bytes`] that is shared with other logs.
    pub(super) fn shared_bytes(&self) -> usize {
        if self.is_shared_between_logs { self.buffer.http_chunk().len() } else { 0 }
    }

    /// Returns the frames with serial numbers greater than `after`. A whole batch is shared, and a partial one is
    /// copied.
    pub(super) fn slice_after(&self, after: Serial) -> Option<BatchSlice> {
        let skipped = self.count_frames_up_to(after);
        let frames = self.len() - skipped;
        if frames == 0 {
            return None;
        }

        let last = self.index.last()?;
        let chunk = match self.end_offset_of_frames(skipped) {
            0 => self.buffer.clone(),
            start => Chunk::from(self.buffer.as_ref().get(start..)?),
        };
        let chunk = chunk.with_topic(self.topic.clone());
        Some(BatchSlice {
            chunk,
            frames,
            oldest_published_at: self.oldest_published_at,
            serial: last.serial,
            position: last.position,
        })
    }
}
