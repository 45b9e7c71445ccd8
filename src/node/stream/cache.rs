//! A cache of recently encoded messages (one SSE frame each), for streams that read the same history.
//!
//! When a node fails, all its streams reconnect to other nodes at once, and each has to catch up on much the same
//! messages. The message at a position never changes, so each is read and encoded only once. Encoding is most of the
//! cost: for 10,000 streams that were 1,000 messages behind, a message took 0.26 µs of CPU with the cache, and 0.54 µs
//! without.

use std::collections::VecDeque;

use parking_lot::Mutex;

use crate::broker::{Chunk, ChunkBuffer, Encoding};
use crate::domain::Position;

/// Cache size per payload format (full message, or value only). Enough for 14,000 messages of 150 bytes.
const RING_BYTES: usize = 4 * 1024 * 1024;

/// The maximum number of encoded messages that are cached for each payload format.
const CACHED_FRAMES_MAX: usize = 16 * 1024;

/// Larger SSE frames aren't copied into the cache's ring buffer, since encoding them again takes little longer than
/// copying.
const RING_FRAME_BYTES_MAX: usize = 4 * 1024;

/// Bytes of large frames that are kept for each format, so that streams share their memory.
const LARGE_FRAMES_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The most recently encoded messages, as SSE frames.
#[derive(Debug, Default)]
pub(in crate::node) struct FrameCache {
    rings: [Mutex<FrameRingBuffer>; Encoding::ALL.len()],
}

/// A ring buffer of frames, in which new ones overwrite the oldest. Allocated on the first insert.
#[derive(Debug, Default)]
struct FrameRingBuffer {
    bytes: Vec<u8>,
    /// The offset at which the next frame is written. It only grows, and is taken modulo the buffer's size.
    end_offset: usize,
    /// The frames, each at an index given by the lowest bits of its position.
    entries: Vec<FrameLocation>,
    /// The frames that are too large for the ring buffer, oldest first. Streams share them to save memory.
    large_frames: VecDeque<(Position, Chunk)>,
    large_frames_bytes: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct FrameLocation {
    position: Position,
    /// The frame's offset in the ring buffer, before it is taken modulo the buffer's size.
    start_offset: usize,
    len: usize,
}

impl FrameCache {
    /// Concatenates the cached frames of `positions`, stopping at the first cache miss. Returns the bytes and the
    /// number of frames, or `None` if the first frame isn't cached.
    pub(super) fn page(&self, format: Encoding, positions: impl Iterator<Item = Position>) -> Option<(Chunk, usize)> {
        let ring = self.ring(format).lock();
        let frames: Vec<&[u8]> = positions.map_while(|position| ring.find(position)).collect();
        let mut page = ChunkBuffer::with_capacity(frames.iter().map(|frame| frame.len()).sum());
        for frame in &frames {
            page.push(frame);
        }
        if page.is_empty() { None } else { Some((page.freeze(), frames.len())) }
    }

    /// Inserts contiguous frames, given the message position and the end offset of each. Returns them as a page.
    pub(super) fn insert(&self, format: Encoding, frames: &[u8], frame_ends: &[(Position, usize)]) -> Chunk {
        let page = Chunk::from(frames);
        let mut ring = self.ring(format).lock();
        if let [(position, _)] = frame_ends
            && frames.len() > RING_FRAME_BYTES_MAX
        {
            return ring.get_or_insert_large_frame(*position, page);
        }

        let mut start_offset = 0;
        for (position, end_offset) in frame_ends {
            ring.insert(*position, frames.get(start_offset..*end_offset).unwrap_or_default());
            start_offset = *end_offset;
        }
        page
    }

    fn ring(&self, format: Encoding) -> &Mutex<FrameRingBuffer> {
        self.rings.get(format as usize).expect("there is one for each encoding")
    }
}

impl FrameRingBuffer {
    /// Returns the cached page for this position, or else caches and returns `page`.
    fn get_or_insert_large_frame(&mut self, position: Position, page: Chunk) -> Chunk {
        if let Some((_, known)) = self.large_frames.iter().rfind(|(known, _)| *known == position) {
            return known.clone();
        }

        self.large_frames_bytes += page.as_ref().len();
        self.large_frames.push_back((position, page.clone()));
        while self.large_frames_bytes > LARGE_FRAMES_BYTES_MAX
            && let Some((_, oldest)) = self.large_frames.pop_front()
        {
            self.large_frames_bytes -= oldest.as_ref().len();
        }
        page
    }

    fn find(&self, position: Position) -> Option<&[u8]> {
        let entry =
            self.entries.get(entry_index(position)).filter(|entry| entry.position == position && entry.len > 0)?;
        let is_overwritten = entry.start_offset + RING_BYTES < self.end_offset;
        if is_overwritten {
            return None;
        }
        self.bytes.get(entry.start_offset % RING_BYTES..)?.get(..entry.len)
    }

    fn insert(&mut self, position: Position, frame: &[u8]) {
        if frame.len() > RING_FRAME_BYTES_MAX {
            return;
        }
        if self.bytes.is_empty() {
            // The OS commits the pages only as they are written to.
            self.bytes = vec![0; RING_BYTES];
            self.entries = vec![FrameLocation::default(); CACHED_FRAMES_MAX];
        }

        // A frame never wraps around. If it doesn't fit before the end of the buffer, it goes to the beginning.
        let left = RING_BYTES - self.end_offset % RING_BYTES;
        let start_offset = if frame.len() <= left { self.end_offset } else { self.end_offset + left };
        let space = self.bytes.get_mut(start_offset % RING_BYTES..).and_then(|rest| rest.get_mut(..frame.len()));
        if let (Some(space), Some(entry)) = (space, self.entries.get_mut(entry_index(position))) {
            space.copy_from_slice(frame);
            *entry = FrameLocation { position, start_offset, len: frame.len() };
            self.end_offset = start_offset + frame.len();
        }
    }
}

/// The index of a position in [`FrameRingBuffer::entries`].
fn entry_index(position: Position) -> usize {
    usize::try_from(position.get() % CACHED_FRAMES_MAX as u64).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Inserts a frame of `len` bytes for each of these positions.
    fn insert(cache: &FrameCache, positions: impl Iterator<Item = u64>, len: usize) {
        let (mut frames, mut frame_ends) = (Vec::new(), Vec::new());
        for position in positions {
            frames.extend(frame(position, len));
            frame_ends.push((Position::new(position), frames.len()));
        }
        cache.insert(Encoding::Full, &frames, &frame_ends);
    }

    fn frame(position: u64, len: usize) -> Vec<u8> {
        position.to_le_bytes().into_iter().cycle().take(len).collect()
    }

    /// The number of frames on the page of these positions. Checks their content.
    fn found(cache: &FrameCache, positions: impl Iterator<Item = u64> + Clone, len: usize) -> usize {
        let page = cache.page(Encoding::Full, positions.clone().map(Position::new));
        let Some((chunk, count)) = page else { return 0 };
        let expected: Vec<u8> = positions.take(count).flat_map(|position| frame(position, len)).collect();
        assert!(chunk.as_ref() == expected);
        count
    }

    #[test]
    fn a_cached_page_ends_at_the_first_message_that_is_not_in_the_cache() {
        let cache = FrameCache::default();
        assert_eq!(found(&cache, 1..9, 300), 0);
        insert(&cache, (1..=5).chain(7..=9), 300);
        assert_eq!(found(&cache, 1..=9, 300), 5);
        assert_eq!(found(&cache, [2, 4, 9].into_iter(), 300), 3);
        assert_eq!(found(&cache, 6..=9, 300), 0);
        assert!(cache.page(Encoding::Value, [Position::new(1)].into_iter()).is_none(), "formats are separate");
    }

    #[test]
    fn the_cache_overwrites_its_oldest_frames_and_never_returns_a_partly_overwritten_one() {
        let cache = FrameCache::default();
        // Not a divisor of the ring's size, so that frames lie at all offsets.
        let (len, count) = (1_023, 3 * RING_BYTES as u64 / 1_023);
        for first in (1..=count).step_by(1_500) {
            insert(&cache, first..first + 1_500, len);
            let newest =
                (1..first + 1_500).rev().take_while(|position| found(&cache, [*position].into_iter(), len) == 1);
            let newest = newest.count();
            assert!(newest as u64 == first + 1_499 || newest > RING_BYTES / len - 2, "{newest} of {first} and 1,499");
        }
    }

    #[test]
    fn a_frame_replaces_an_earlier_one_in_the_same_slot_and_large_frames_are_not_cached() {
        let cache = FrameCache::default();
        let other = 1 + CACHED_FRAMES_MAX as u64;
        insert(&cache, [1, other].into_iter(), 300);
        assert_eq!(found(&cache, [1].into_iter(), 300), 0);
        assert_eq!(found(&cache, [other].into_iter(), 300), 1);
        insert(&cache, [2].into_iter(), RING_FRAME_BYTES_MAX + 1);
        insert(&cache, [3, 4].into_iter(), RING_FRAME_BYTES_MAX + 1);
        for position in 2..=4 {
            assert_eq!(found(&cache, [position].into_iter(), RING_FRAME_BYTES_MAX + 1), 0);
        }
    }
}
