//! Counters of the broker.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use super::batch::BatchSlice;
use crate::domain::Timestamp;
use crate::histogram::DurationHistogram;

/// The broker's counters since startup, and some current values. The fields are not read at the same instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BrokerStats {
    /// Open subscriptions.
    pub(crate) subscriptions: u64,
    /// Current in-memory logs: one for each name or pattern with subscribers, in each payload format.
    pub(crate) logs: u64,
    /// Current size of the batches buffered for subscriptions that have not taken them, with their indexes.
    pub(crate) kept_bytes: u64,
    /// Batches flushed (released to subscribers).
    pub(crate) batches: u64,
    /// The number of SSE events flushed to subscribers. An event counts once for each name or pattern and payload
    /// format, however many subscriptions read it.
    pub(crate) frames: u64,
    /// Flushes forced by a timeout or the size limit while some subscribers were still writing.
    pub(crate) forced_flushes: u64,
    pub(crate) delivered_frames: u64,
    pub(crate) delivered_bytes: u64,
    /// How often a subscription fell behind the buffered batches.
    pub(crate) behind: u64,
}

/// Running totals of what subscribers have been sent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DeliveryCounts {
    /// How many times a subscriber has been sent a batch, whatever its size.
    pub(crate) batches: u64,
    /// How many messages have shared their batch with an earlier one, and thus needed no write of their own.
    pub(crate) merged_messages: u64,
}

/// The counters behind [`BrokerStats`]. Nothing depends on their order, so all accesses are relaxed.
#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) subscriptions: AtomicU64,
    buffered_bytes: AtomicUsize,
    batches: AtomicU64,
    frames: AtomicU64,
    forced_flushes: AtomicU64,
    delivered_batches: AtomicU64,
    delivered_frames: AtomicU64,
    delivered_bytes: AtomicU64,
    merged_messages: AtomicU64,
    times_fallen_behind: AtomicU64,
    pub(super) delivery_latency: DurationHistogram,
}

impl Counters {
    pub(super) fn update_buffered_bytes(&self, before: usize, after: usize) {
        if after >= before {
            self.buffered_bytes.fetch_add(after - before, Ordering::Relaxed);
        } else {
            self.buffered_bytes.fetch_sub(before - after, Ordering::Relaxed);
        }
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn count_flush(&self, batches: usize, frames: usize) {
        self.batches.fetch_add(batches as u64, Ordering::Relaxed);
        self.frames.fetch_add(frames as u64, Ordering::Relaxed);
    }

    pub(super) fn count_forced_flush(&self) {
        self.forced_flushes.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn record_delivery(&self, batch: &BatchSlice, subscribers: u64) {
        if let Some(oldest_published_at) = batch.oldest_published_at {
            self.delivery_latency.record_many(Timestamp::now().since(oldest_published_at), subscribers);
            if batch.frames > 1 {
                self.merged_messages.fetch_add((batch.frames as u64 - 1) * subscribers, Ordering::Relaxed);
            }
        }
        self.delivered_batches.fetch_add(subscribers, Ordering::Relaxed);
        self.delivered_frames.fetch_add(batch.frames as u64 * subscribers, Ordering::Relaxed);
        self.delivered_bytes.fetch_add(batch.chunk.as_ref().len() as u64 * subscribers, Ordering::Relaxed);
    }

    pub(super) fn delivery_counts(&self) -> DeliveryCounts {
        DeliveryCounts {
            batches: self.delivered_batches.load(Ordering::Relaxed),
            merged_messages: self.merged_messages.load(Ordering::Relaxed),
        }
    }

    pub(super) fn count_fell_behind(&self) {
        self.times_fallen_behind.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn snapshot(&self, logs: usize) -> BrokerStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        BrokerStats {
            subscriptions: read(&self.subscriptions),
            logs: logs as u64,
            kept_bytes: self.buffered_bytes() as u64,
            batches: read(&self.batches),
            frames: read(&self.frames),
            forced_flushes: read(&self.forced_flushes),
            delivered_frames: read(&self.delivered_frames),
            delivered_bytes: read(&self.delivered_bytes),
            behind: read(&self.times_fallen_behind),
        }
    }
}
