//! A k-way merge of in-memory logs, for subscriptions to several names and patterns. A *frame* is an encoded SSE event.
//! Its *serial* number orders all events on this node.
//! A *flush* releases a log's pending frames to subscribers.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::task::Waker;

use super::batch::{BatchSlice, MergedFrames, Serial};
use super::feed::Feed;
use super::ready_list::{ReadyList, SubscribedLog};
use super::registry::{Registry, StartPoint};
use super::topic_log::{LogPollResult, LogSelector, ParkResult};

/// The maximum number of bytes that a merge copies at a time. A stalled connection holds on to its copy, so the limit
/// is lower than for a shared batch. 16 KiB hold about 50 frames, so a write costs only 0.1 µs per frame.
const MERGED_BYTES_MAX: usize = 16 * 1024;

/// Reads several logs in event order (by serial number). An event that several of them have is read once. The cost of a
/// poll depends on the number of logs that changed, not on their total.
///
/// When a flush wakes the merge, it reads up to the last flushed frame of any log. Earlier frames that are
/// still pending in other logs are read too, to keep the order. Later pending frames wait for their flush, since a busy
/// log would otherwise be read frame by frame.
#[derive(Debug)]
pub(super) struct LogMerge {
    /// The queue to which a topic log adds itself when it has new events for this subscription.
    ready_list: Arc<ReadyList>,
    subscribed_logs: Box<[SubscribedLog]>,
    /// The topic logs that may have unread events, and that the next poll therefore visits.
    ready_logs: Vec<SubscribedLog>,
}

impl LogMerge {
    /// The capacity to which the vector of logs to poll shrinks while the subscription waits, to save memory.
    const IDLE_READY_LOGS_CAPACITY: usize = 8;

    pub(super) fn new(registry: &Registry, selectors: &[LogSelector], feed: Feed) -> (StartPoint, Self) {
        let ready_list = Arc::default();
        let (start, subscribed_logs) = registry.add_multi_log_subscriber(selectors, feed, &ready_list);
        (start, Self { ready_list, ready_logs: subscribed_logs.to_vec(), subscribed_logs })
    }

    pub(super) fn remove_from(&self, registry: &Registry, wakers: &mut Vec<Waker>) {
        registry.remove_multi_log_subscriber(&self.subscribed_logs, &self.ready_list, wakers);
    }

    /// Returns the next frames after the serial number `after`. If there are none yet, registers `waker` to be woken by
    /// the next flush.
    pub(super) fn poll_frames(
        &mut self,
        after: Serial,
        waker: &Waker,
        wakers: &mut Vec<Waker>,
    ) -> LogPollResult<BatchSlice> {
        loop {
            self.collect_ready_logs();
            let mut until = None;
            for (log, _) in &self.ready_logs {
                match log.last_flushed_serial_after(after) {
                    LogPollResult::Behind => return LogPollResult::Behind,
                    LogPollResult::Ready(flushed) => until = until.max(Some(flushed)),
                    LogPollResult::Pending => {}
                }
            }
            if let Some(until) = until {
                return self.read(after, until);
            }

            // There is nothing to read, so wait. The waker is registered before the subscription becomes a waiter on
            // its logs, so that a wake-up in between is not missed.
            if self.ready_list.register(waker) && self.park(after, wakers) {
                return LogPollResult::Pending;
            }
        }
    }

    pub(super) fn log_count(&self) -> usize {
        self.subscribed_logs.len()
    }

    /// Whether any of the logs has had a frame after the serial number `after`.
    pub(super) fn has_frame_after(&mut self, after: Serial) -> bool {
        self.collect_ready_logs();
        self.ready_logs.iter().any(|(log, _)| log.has_frame_after(after))
    }

    /// Merges the next frames of all topic logs, with serial numbers greater than `after` and at most `until`.
    fn read(&mut self, after: Serial, until: Serial) -> LogPollResult<BatchSlice> {
        // Frames are appended in order, so by now every log with an unread frame up to `until` is either on the ready
        // list or already in `self.ready_logs`.
        self.collect_ready_logs();

        // The min-heap holds the serial number of each log's next frame, with the log's index in `self.ready_logs`.
        let head = |at: usize, serial: Option<Serial>| {
            serial.filter(|serial| *serial <= until).map(|serial| Reverse((serial, at)))
        };
        let mut heads = BinaryHeap::new();
        for (at, (log, _)) in self.ready_logs.iter().enumerate() {
            match log.first_serial_after(after) {
                LogPollResult::Behind => return LogPollResult::Behind,
                LogPollResult::Ready(first) => heads.extend(head(at, Some(first))),
                LogPollResult::Pending => {}
            }
        }

        // If only one log has frames to read, its batch can be shared instead of copied.
        if heads.len() == 1
            && let Some((log, _)) = heads.peek().and_then(|Reverse((_, at))| self.ready_logs.get(*at))
            && let Some(slice) = log.batch_after(after).filter(|slice| slice.serial <= until)
        {
            return LogPollResult::Ready(slice);
        }

        let mut merged = MergedFrames::starting_after(after);
        while let Some(Reverse((_, at))) = heads.pop() {
            // Copy from this topic log until another log has the next event. If both logs have that event, it is copied
            // here, and the other log skips it.
            let stop = heads.peek().map_or(until, |Reverse((next, _))| *next);
            let Some((log, _)) = self.ready_logs.get(at) else { break };
            // Stopping early is safe, because the frames that were merged so far have no gaps.
            let ControlFlow::Continue(next) = log.copy_frames(stop, MERGED_BYTES_MAX, &mut merged) else { break };
            heads.extend(head(at, next));
        }
        merged.finish().map_or(LogPollResult::Behind, LogPollResult::Ready)
    }

    /// Registers the subscription as a waiter on each topic log that it has polled. Returns `false` if one of the logs
    /// has changed in the meantime, and has to be polled again.
    fn park(&mut self, after: Serial, wakers: &mut Vec<Waker>) -> bool {
        let mut is_parked = true;
        self.ready_logs.retain(|(log, id)| match log.park(*id, after, wakers) {
            ParkResult::Idle => false,
            ParkResult::AwaitingFlush => true,
            ParkResult::HasData => {
                is_parked = false;
                true
            }
        });

        // The first poll visits every subscribed log. Later polls visit only the logs with new events, so the spare
        // capacity is freed.
        self.ready_logs.shrink_to(Self::IDLE_READY_LOGS_CAPACITY);
        is_parked
    }

    fn collect_ready_logs(&mut self) {
        self.ready_list.drain_into(&mut self.ready_logs);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Fixture, select, without_delays};
    use super::super::{BrokerOptions, Encoding};
    use super::*;

    #[test]
    fn a_merge_includes_frames_of_a_log_that_becomes_ready_after_the_others_were_polled() {
        // Every publish forces a flush, so that `a` flushes although no subscriber waits there.
        let mut fixture = Fixture::with(BrokerOptions { ring_bytes_max: 1, ..without_delays() });
        let (StartPoint { serial, .. }, mut merge) = LogMerge::new(
            &fixture.broker.inner.registry,
            &LogSelector::from_selection(select("a x:*")),
            Encoding::Full.into(),
        );
        // Only `x:*` goes idle.
        let (pattern, id) = merge.ready_logs.pop().expect("patterns come last");
        assert_eq!(pattern.park(id, serial, &mut Vec::new()), ParkResult::Idle);
        fixture.publish(&["x:1", "a"]);
        let [(a, _)] = merge.ready_logs.as_slice() else { panic!("only `a` is ready") };
        let LogPollResult::Ready(until) = a.last_flushed_serial_after(serial) else { panic!("`a` has been flushed") };
        let LogPollResult::Ready(slice) = merge.read(serial, until) else { panic!("frames") };
        assert_eq!((slice.frames, slice.serial), (2, until));
    }

    #[test]
    fn frames_that_are_evicted_after_their_log_was_polled_are_not_skipped() {
        let mut fixture = Fixture::with(without_delays());
        let (StartPoint { serial, .. }, mut merge) = LogMerge::new(
            &fixture.broker.inner.registry,
            &LogSelector::from_selection(select("a b")),
            Encoding::Full.into(),
        );
        assert!(matches!(merge.poll_frames(serial, Waker::noop(), &mut Vec::new()), LogPollResult::Pending));
        fixture.publish(&["a", "b"]);
        let [(a, _), (b, _)] = &*merge.subscribed_logs else { panic!("two logs") };
        let (LogPollResult::Ready(_), LogPollResult::Ready(until)) =
            (a.last_flushed_serial_after(serial), b.last_flushed_serial_after(serial))
        else {
            panic!("both have been flushed")
        };
        a.drop_batches();
        assert!(matches!(merge.read(serial, until), LogPollResult::Behind));
    }
}
