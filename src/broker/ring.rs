//! A ring buffer of the frames (encoded SSE events) of a log that a subscriber may still need.

use std::collections::VecDeque;

use super::batch::{Batch, BatchSlice, FrameBytes, FrameInfo, MergedFrames, OpenBatch, Serial};
use crate::domain::TopicName;

/// The buffered frames of one topic log, in event order: flushed batches (immutable, visible to subscribers), then
/// pending frames.
#[derive(Debug, Default)]
pub(super) struct Ring {
    flushed: VecDeque<Batch>,
    flushed_bytes: usize,
    /// The part of `flushed_bytes` that belongs to large events whose memory is shared with other topic logs.
    shared_bytes: usize,
    pending: Vec<OpenBatch>,
    pending_bytes: usize,
    last_appended_serial: Serial,
    last_evicted_serial: Serial,
}

/// The number of batches and frames that [`Ring::flush`] has flushed.
#[derive(Clone, Copy, Debug)]
pub(super) struct FlushedCounts {
    pub(super) batches: usize,
    pub(super) frames: usize,
}

impl Ring {
    /// Adds a pending frame. Batches have at most `batch_bytes_max`, or a single frame that is larger.
    pub(super) fn push(
        &mut self,
        info: FrameInfo,
        topic: Option<&TopicName>,
        frame: FrameBytes<'_>,
        batch_bytes_max: usize,
    ) {
        if !self.pending.last_mut().is_some_and(|batch| batch.try_push(info, topic, frame, batch_bytes_max)) {
            self.pending.push(OpenBatch::new(info, topic, frame));
        }
        self.pending_bytes += frame.len();
        self.last_appended_serial = info.serial;
    }

    /// Turns the pending frames into immutable batches for subscribers to read. Older batches are first trimmed to
    /// `retained_bytes_max`.
    pub(super) fn flush(&mut self, retained_bytes_max: usize) -> FlushedCounts {
        self.evict(retained_bytes_max);

        let flushed = FlushedCounts { batches: self.pending.len(), frames: self.pending_frames() };
        for batch in std::mem::take(&mut self.pending) {
            let batch = batch.seal();
            self.flushed_bytes += batch.memory_bytes();
            self.shared_bytes += batch.shared_bytes();
            self.flushed.push_back(batch);
        }
        self.pending_bytes = 0;

        flushed
    }

    /// Drops the oldest batches until at most `retained_bytes_max` are left. Subscribers that haven't read them must
    /// catch up from history.
    pub(super) fn evict(&mut self, retained_bytes_max: usize) {
        while self.flushed_bytes > retained_bytes_max {
            let Some(batch) = self.flushed.pop_front() else { break };
            self.flushed_bytes -= batch.memory_bytes();
            self.shared_bytes -= batch.shared_bytes();
            self.last_evicted_serial = batch.last_serial();
        }
    }

    /// Drops every batch, once all subscribers have taken them.
    pub(super) fn clear(&mut self) {
        self.flushed = VecDeque::new();
        self.flushed_bytes = 0;
        self.shared_bytes = 0;
    }

    /// Drops all frames. Subscribers that haven't read up to the serial number `last_evicted_serial` must catch up from
    /// history.
    pub(super) fn reset(&mut self, last_evicted_serial: Serial) {
        *self = Self { last_appended_serial: last_evicted_serial, last_evicted_serial, ..Self::default() };
    }

    /// The memory of the flushed batches, excluding frames that are shared with other topic logs.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.flushed_bytes - self.shared_bytes
    }

    pub(super) fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    pub(super) fn pending_frames(&self) -> usize {
        self.pending.iter().map(OpenBatch::len).sum()
    }

    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The serial number of the last appended frame.
    pub(super) fn last_appended_serial(&self) -> Serial {
        self.last_appended_serial
    }

    /// The serial number of the last frame that was dropped before all subscribers had taken it.
    pub(super) fn last_evicted_serial(&self) -> Serial {
        self.last_evicted_serial
    }

    pub(super) fn last_flushed_serial(&self) -> Option<Serial> {
        self.flushed.back().map(Batch::last_serial)
    }

    /// The serial number of the last frame that was flushed to subscribers, if it is greater than `after`.
    pub(super) fn last_flushed_serial_after(&self, after: Serial) -> Option<Serial> {
        self.last_flushed_serial().filter(|flushed| *flushed > after)
    }

    /// The serial number of the first frame after `after`, whether that frame is flushed or pending.
    pub(super) fn first_serial_after(&self, after: Serial) -> Option<Serial> {
        match self.flushed.get(self.count_batches_up_to(after)) {
            Some(batch) => batch.first_serial_after(after),
            None => self.pending.iter().find_map(|batch| batch.first_serial_after(after)),
        }
    }

    /// The next flushed frames after the serial number `after`, up to the end of their batch.
    pub(super) fn batch_after(&self, after: Serial) -> Option<BatchSlice> {
        self.flushed.get(self.count_batches_up_to(after))?.slice_after(after)
    }

    /// Appends the next frames of one batch to `out`, up to the serial number `until` and the size `bytes_max`. Returns
    /// the serial number of that batch's next frame, or `None` if nothing was copied or no frame is left.
    pub(super) fn copy_frames(&self, until: Serial, bytes_max: usize, out: &mut MergedFrames) -> Option<Serial> {
        match self.flushed.get(self.count_batches_up_to(out.serial())) {
            Some(batch) => batch.copy_frames(until, bytes_max, out),
            None => {
                self.pending.iter().find(|batch| batch.last_serial() > out.serial())?.copy_frames(until, bytes_max, out)
            }
        }
    }

    fn count_batches_up_to(&self, serial: Serial) -> usize {
        self.flushed.partition_point(|batch| batch.last_serial() <= serial)
    }
}
