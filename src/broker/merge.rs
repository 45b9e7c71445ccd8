//! A k-way merge of in-memory topic logs, for subscriptions to several topics. A *frame* is an encoded SSE event.
//! Its *serial* number orders all events on this node.
//! A *flush* releases a log's pending frames to subscribers.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::sync::Arc;
use std::task::Waker;

use super::batch::{BatchSlice, Serial};
use super::chunk::ChunkBuffer;
use super::frame::Encoding;
use super::ready_list::{ReadyList, SubscribedLog};
use super::registry::{Registry, StartPoint};
use super::subscriber_set::ReaderId;
use super::subscription_index::PatternsId;
use super::topic_log::{ParkResult, Polled, TopicLog};
use crate::domain::Selection;

/// Maximum size of what a merge copies at a time. A stalled connection holds on to the copy, so it is smaller than a shared
/// batch; 16 KiB are some 50 frames, so a write costs only 0.1 µs for each.
const MERGED_BYTES_MAX: usize = 16 * 1024;

/// Reads the logs of the selected topics in event order (by serial number). The cost of a poll depends on the number of
/// logs that changed, not on their total.
///
/// When a flush wakes it, it reads up to the last sealed (flushed) frame of any log. Earlier frames that are still
/// pending in other logs are read too, to keep the order. Later ones wait, or a busy log would be read frame by frame.
#[derive(Debug)]
pub(super) struct Merge {
    format: Encoding,
    /// The queue of logs with new frames.
    ready_list: Arc<ReadyList>,
    subscribed: Vec<SubscribedLog>,
    /// The addresses of those in `subscribed` that it has left. They are swept out together, since finding one takes a scan.
    left: BTreeSet<usize>,
    patterns: Option<PatternsId>,
    /// The logs to poll.
    ready: Vec<(Arc<TopicLog>, ReaderId)>,
}

impl Merge {
    /// The capacity of [`Self::ready`] that an idle merge keeps.
    const IDLE_CAPACITY: usize = 8;

    pub(super) fn new(registry: &Registry, selection: Selection, format: Encoding) -> (StartPoint, Self) {
        let ready_list = Arc::default();
        let (start, subscribed, patterns) = registry.add_multi_topic_reader(selection, format, &ready_list);
        let ready = subscribed.iter().map(|entry| (Arc::clone(&entry.log), entry.id)).collect();
        (start, Self { format, ready_list, subscribed, left: BTreeSet::new(), patterns, ready })
    }

    pub(super) fn remove_from(&mut self, registry: &Registry, wake: &mut Vec<Waker>) {
        self.sweep();
        registry.remove_multi_topic_reader(&mut self.subscribed, self.format, self.patterns, &self.ready_list, wake);
    }

    /// The next frames after `after`. If there are none, `waker` is woken when there are.
    pub(super) fn take(&mut self, after: Serial, waker: &Waker, wake: &mut Vec<Waker>) -> Polled<BatchSlice> {
        loop {
            if self.take_ready() > after {
                return Polled::Behind;
            }
            let mut until = None;
            for (log, _) in &self.ready {
                match log.peek(after) {
                    Polled::Behind => return Polled::Behind,
                    Polled::Ready(sealed) => until = until.max(Some(sealed)),
                    Polled::Pending => {}
                }
            }
            if let Some(until) = until {
                return self.read(after, until);
            }
            // The waker is registered before the logs are parked, so that a flush in between is not missed.
            if self.ready_list.register(waker, after) && self.park(after, wake) {
                return Polled::Pending;
            }
        }
    }

    pub(super) fn log_count(&self) -> usize {
        self.subscribed.len() - self.left.len()
    }

    /// Whether there is anything after `after`.
    pub(super) fn has_after(&mut self, after: Serial) -> bool {
        self.take_ready() > after || self.ready.iter().any(|(log, _)| log.has_after(after))
    }

    /// Reads frames after `after`, up to the sealed frame `until`.
    fn read(&mut self, after: Serial, until: Serial) -> Polled<BatchSlice> {
        // Frames are appended in order: by now, all logs with one up to `until` are on the ready list.
        if self.take_ready() > after {
            return Polled::Behind;
        }
        let head = |at: usize, serial: Option<Serial>| {
            serial.filter(|serial| *serial <= until).map(|serial| Reverse((serial, at)))
        };
        let mut heads = BinaryHeap::new();
        for (at, (log, _)) in self.ready.iter().enumerate() {
            match log.first_after(after) {
                Polled::Behind => return Polled::Behind,
                Polled::Ready(first) => heads.extend(head(at, Some(first))),
                Polled::Pending => {}
            }
        }

        if heads.len() == 1
            && let Some((log, _)) = heads.peek().and_then(|Reverse((_, at))| self.ready.get(*at))
            && let Some(slice) = log.batch_after(after).filter(|slice| slice.serial <= until)
        {
            return Polled::Ready(slice);
        }

        let (mut merged, mut frames, mut oldest, mut last) = (ChunkBuffer::default(), 0, None, None);
        while let Some(Reverse((_, at))) = heads.pop() {
            let serial = last.map_or(after, |(serial, _)| serial);
            let stop = heads.peek().map_or(until, |Reverse((next, _))| next.previous());
            let Some((log, _)) = self.ready.get(at) else { break };
            // `None`: the buffer is full, or the log has dropped frames meanwhile. What has been read so far is complete.
            let Some((copied, next)) = log.copy(serial, stop, MERGED_BYTES_MAX, &mut merged) else { break };
            frames += copied.frames;
            oldest = oldest.into_iter().chain(copied.oldest).min();
            last = Some((copied.serial, copied.position));
            heads.extend(head(at, next));
        }
        match last {
            Some((serial, position)) => {
                Polled::Ready(BatchSlice { chunk: merged.freeze(), frames, oldest, serial, position })
            }
            None => Polled::Behind,
        }
    }

    /// Registers as a waiter on every ready log. `false` if one of them has new frames.
    fn park(&mut self, after: Serial, wake: &mut Vec<Waker>) -> bool {
        let mut is_parked = true;
        let Self { ready, left, .. } = self;
        ready.retain(|(log, id)| match log.park(*id, after, wake) {
            ParkResult::Idle => false,
            ParkResult::AwaitingFlush => true,
            ParkResult::HasData => {
                is_parked = false;
                true
            }
            // The log gets no more events, and has been read to the end.
            ParkResult::Retired => {
                left.insert(Arc::as_ptr(log).addr());
                false
            }
        });
        // Only the first poll needs room for every log.
        ready.shrink_to(Self::IDLE_CAPACITY);
        if self.left.len() > self.subscribed.len() / 8 {
            self.sweep();
        }
        is_parked
    }

    fn sweep(&mut self) {
        let left = std::mem::take(&mut self.left);
        self.subscribed.retain(|entry| !left.contains(&Arc::as_ptr(&entry.log).addr()));
    }

    /// Takes over the logs of the ready list; returns the last serial number that was evicted.
    fn take_ready(&mut self) -> Serial {
        self.ready_list.take(&mut self.ready, &mut self.subscribed)
    }
}

#[cfg(test)]
mod tests {
    use super::super::BrokerOptions;
    use super::super::tests::{Fixture, select, without_delays};
    use super::*;

    #[test]
    fn a_log_that_becomes_ready_after_the_others_were_polled_still_gets_its_turn() {
        // Every publish forces a flush, so that `a` seals although no subscriber waits there.
        let mut fixture = Fixture::with(BrokerOptions { ring_bytes_max: 1, ..without_delays() });
        let (StartPoint { serial, .. }, mut merge) =
            Merge::new(&fixture.broker.inner.registry, select("a x:*"), Encoding::Full);
        merge.take_ready();
        fixture.publish(&["x:1", "a"]);
        let [(a, _)] = merge.ready.as_slice() else { panic!("only `a` is ready") };
        let Polled::Ready(until) = a.peek(serial) else { panic!("`a` has been sealed") };
        let Polled::Ready(slice) = merge.read(serial, until) else { panic!("frames") };
        assert_eq!((slice.frames, slice.serial), (2, until));
    }

    #[test]
    fn frames_that_are_evicted_after_their_log_was_polled_are_not_skipped() {
        let mut fixture = Fixture::with(without_delays());
        let (StartPoint { serial, .. }, mut merge) =
            Merge::new(&fixture.broker.inner.registry, select("a b"), Encoding::Full);
        assert!(matches!(merge.take(serial, Waker::noop(), &mut Vec::new()), Polled::Pending));
        fixture.publish(&["a", "b"]);
        let [a, b] = merge.subscribed.as_slice() else { panic!("two logs") };
        let (Polled::Ready(_), Polled::Ready(until)) = (a.log.peek(serial), b.log.peek(serial)) else {
            panic!("both have been sealed")
        };
        a.log.drop_batches();
        assert!(matches!(merge.read(serial, until), Polled::Behind));
    }
}
