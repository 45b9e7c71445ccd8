//! The open streams of a node, for operators who want to know why a client gets nothing.
//!
//! Each stream has a record of its own, which is updated with plain atomic stores as events are sent. Operators read
//! the records without asking the streams, which may be stuck.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::diagnosis::{Allowed, Coverage};
use crate::domain::{Position, Selection, Timestamp, UserId, lookup_hash};
use crate::node::Node;

/// A stream counts as slow when its client has read nothing for this long. An unblocked write takes microseconds.
const SLOW_AFTER_BLOCKED_FOR: Duration = Duration::from_secs(1);

/// The most streams that are read from the registry per lock acquisition, since opening and closing streams wait for
/// that lock.
const LOOKUPS_PER_LOCK_MAX: usize = 1_000;

/// The sentinel for a stream whose start position is not known yet.
const NOT_STARTED: u64 = u64::MAX;

/// All open streams, numbered as they were opened, and some counters.
#[derive(Debug, Default)]
pub(in crate::node) struct StreamRegistry {
    entries: Mutex<Entries>,
    resumed_without_gap: AtomicU64,
    resumed_with_gap: AtomicU64,
    slow_stream_count: AtomicU64,
}

#[derive(Debug, Default)]
struct Entries {
    last_stream_id: u64,
    records: BTreeMap<u64, Arc<TrackedStream>>,
    /// An index for finding a user's streams. Each element is the hash of a user id, and a stream id.
    by_user: BTreeSet<(u64, u64)>,
}

#[derive(Debug)]
pub(in crate::node) struct TrackedStream {
    pub(in crate::node) metadata: StreamMetadata,
    /// What the stream's token allows, if that is known.
    pub(in crate::node) allowed: Option<Allowed>,
    since: Timestamp,
    opened: Instant,
    phase: AtomicU8,
    /// The position up to which messages were sent.
    position: AtomicU64,
    bytes: AtomicU64,
    /// When the pending write began: 1 plus the milliseconds since `opened`. 0 if no write is pending.
    write_pending_since_ms: AtomicU64,
    /// The stream's position before the socket write that is in progress. Messages up to it are completely written.
    position_before_write: AtomicU64,
    /// The position after which the stream began to send messages, or [`NOT_STARTED`].
    started_after: AtomicU64,
    skips_evicted_messages_up_to: AtomicU64,
    may_skip_retained_messages: AtomicBool,
}

/// The metadata of a stream, fixed when it is opened.
#[derive(Clone, Debug)]
pub(crate) struct StreamMetadata {
    /// The address of the client. `None` if it has no connection.
    pub(crate) address: Option<SocketAddr>,
    /// The stream's user, or `None` for an anonymous client.
    pub(crate) user: Option<UserId>,
    /// The stream's topic names and patterns.
    pub(crate) selection: Arc<Selection>,
    /// The number of topics and users whose presence the stream reports.
    pub(crate) watched: usize,
}

/// What a stream is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[repr(u8)]
pub(crate) enum StreamPhase {
    /// Waits for this node to apply what the client has seen on another node.
    Waiting,
    /// Reads the messages between the client's cursor and the start of the stream.
    History,
    /// Reads stored messages, because the stream has fallen behind live delivery.
    CatchingUp,
    Live,
}

/// A snapshot of an open stream.
#[derive(Clone, Debug)]
pub(crate) struct StreamView {
    /// The stream's number on this node. Later streams have higher numbers.
    pub(crate) id: u64,
    pub(crate) profile: StreamMetadata,
    /// When the stream was opened.
    pub(crate) since: Timestamp,
    pub(crate) phase: StreamPhase,
    /// Bytes of events sent to the client.
    pub(crate) bytes: u64,
    /// Lag: the number of messages in the cluster after the last one sent. 0 if it is up to date with its topics.
    pub(crate) behind: u64,
    /// How long the pending write has been waiting for the client to read.
    pub(crate) blocked: Duration,
}

/// A node's metrics about resumed streams and slow streams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamStats {
    /// Streams that resumed from a cursor and missed nothing.
    pub(crate) resumed_whole: u64,
    /// Streams that resumed from a cursor and got a gap event, since messages were missing.
    pub(crate) resumed_with_gap: u64,
    /// Streams that are reading stored messages now, because they have fallen behind live delivery.
    pub(crate) slow: u64,
}

impl StreamView {
    /// Whether the stream's client fails to keep up.
    pub(crate) fn is_slow(&self) -> bool {
        self.phase == StreamPhase::CatchingUp || self.blocked >= SLOW_AFTER_BLOCKED_FOR
    }
}

impl Node {
    /// The open streams of this node with a number above `after`, in order.
    pub(crate) fn streams(&self, mut after: u64, limit: usize, slow_only: bool) -> Vec<StreamView> {
        let now = Instant::now();

        let mut found = Vec::new();
        while found.len() < limit {
            let page = self.inner.streams.page_after(after);
            let Some((last, _)) = page.last() else { break };
            after = *last;
            let views = page.iter().map(|(id, record)| record.view(*id, |position| self.messages_after(position), now));
            found.extend(views.filter(|view| !slow_only || view.is_slow()));
        }
        found.truncate(limit);
        found
    }

    pub(in crate::node) fn messages_after(&self, position: Position) -> u64 {
        self.inner.consensus.replica().read(|machine| machine.messages_after(position))
    }
}

impl StreamRegistry {
    /// Registers a stream until the result is dropped.
    pub(super) fn register(
        self: &Arc<Self>,
        metadata: StreamMetadata,
        allowed: Option<Allowed>,
        position: Position,
    ) -> Registration {
        let record = Arc::new(TrackedStream {
            metadata,
            allowed,
            since: Timestamp::now(),
            opened: Instant::now(),
            phase: AtomicU8::new(StreamPhase::Live as u8),
            position: AtomicU64::new(position.get()),
            bytes: AtomicU64::default(),
            write_pending_since_ms: AtomicU64::default(),
            position_before_write: AtomicU64::default(),
            started_after: AtomicU64::new(NOT_STARTED),
            skips_evicted_messages_up_to: AtomicU64::default(),
            may_skip_retained_messages: AtomicBool::default(),
        });

        let mut entries = self.entries.lock();
        entries.last_stream_id += 1;
        let id = entries.last_stream_id;
        entries.records.insert(id, Arc::clone(&record));
        entries.by_user.extend(record.user_index_key(id));
        drop(entries);
        Registration { registry: Arc::clone(self), id, record }
    }

    pub(in crate::node) fn open_count(&self) -> usize {
        self.entries.lock().records.len()
    }

    pub(super) fn record_resumed_stream(&self, with_gap: bool) {
        let count = if with_gap { &self.resumed_with_gap } else { &self.resumed_without_gap };
        count.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a stream as slow until the guard is dropped.
    pub(super) fn track_slow_stream(self: &Arc<Self>) -> SlowStreamGuard {
        self.slow_stream_count.fetch_add(1, Ordering::Relaxed);
        SlowStreamGuard(Arc::clone(self))
    }

    pub(in crate::node) fn stats(&self) -> StreamStats {
        StreamStats {
            resumed_whole: self.resumed_without_gap.load(Ordering::Relaxed),
            resumed_with_gap: self.resumed_with_gap.load(Ordering::Relaxed),
            slow: self.slow_stream_count.load(Ordering::Relaxed),
        }
    }

    /// The next page of one user's open streams, with ids above `after`.
    pub(in crate::node) fn of_user(&self, user: &UserId, after: u64) -> Vec<(u64, Arc<TrackedStream>)> {
        let hash = lookup_hash(user);
        let entries = self.entries.lock();
        let keys = entries.by_user.range((Bound::Excluded((hash, after)), Bound::Included((hash, u64::MAX))));
        let records = keys.filter_map(|(_, id)| Some((*id, Arc::clone(entries.records.get(id)?))));
        records.filter(|(_, record)| record.metadata.user.as_ref() == Some(user)).take(LOOKUPS_PER_LOCK_MAX).collect()
    }

    /// The next streams with a number above `id`.
    pub(super) fn page_after(&self, id: u64) -> Vec<(u64, Arc<TrackedStream>)> {
        let entries = self.entries.lock();
        let later = entries.records.range((Bound::Excluded(id), Bound::Unbounded)).take(LOOKUPS_PER_LOCK_MAX);
        later.map(|(id, record)| (*id, Arc::clone(record))).collect()
    }
}

impl TrackedStream {
    /// Records that the stream has sent `bytes` more bytes, and has reached `position`.
    pub(super) fn count_sent(&self, bytes: usize, position: Position) {
        self.position.store(position.get(), Ordering::Release);
        // A stream has one writer at a time, so no atomic addition is needed.
        self.bytes.store(self.bytes.load(Ordering::Relaxed) + bytes as u64, Ordering::Relaxed);
    }

    /// The position after which the stream started, if it is known yet.
    pub(super) fn start_position(&self) -> Option<Position> {
        let after = self.started_after.load(Ordering::Acquire);
        if after == NOT_STARTED { None } else { Some(Position::new(after)) }
    }

    /// The positions that the stream has sent. The fields are read in the opposite order of their writes, so that the
    /// result never includes an unsent message.
    pub(in crate::node) fn coverage(&self, id: u64) -> Coverage {
        let read = |position: &AtomicU64| Position::new(position.load(Ordering::Acquire));
        let after = self.start_position();
        let writing = read(&self.position);
        Coverage {
            stream: id,
            opened: self.since,
            reads: self.metadata.selection.as_ref().into(),
            after,
            written: if self.write_pending_since().is_some() {
                read(&self.position_before_write).min(writing)
            } else {
                writing
            },
            writing,
            holes_until: read(&self.skips_evicted_messages_up_to),
            skips: self.may_skip_retained_messages.load(Ordering::Relaxed),
        }
    }

    pub(in crate::node) fn is_stalled(&self) -> bool {
        self.write_pending_since().is_some_and(|since| since.elapsed() >= SLOW_AFTER_BLOCKED_FOR)
    }

    fn write_pending_since(&self) -> Option<Instant> {
        self.write_pending_since_ms
            .load(Ordering::Relaxed)
            .checked_sub(1)
            .map(|ms| self.opened + Duration::from_millis(ms))
    }

    fn user_index_key(&self, id: u64) -> Option<(u64, u64)> {
        self.metadata.user.as_ref().map(|user| (lookup_hash(user), id))
    }

    pub(in crate::node) fn view(
        &self,
        id: u64,
        messages_after: impl FnOnce(Position) -> u64,
        now: Instant,
    ) -> StreamView {
        let read = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let phase = StreamPhase::from_code(self.phase.load(Ordering::Relaxed));
        let sent_at = self.write_pending_since();
        let is_up_to_date = phase == StreamPhase::Waiting || phase == StreamPhase::Live && sent_at.is_none();
        StreamView {
            id,
            profile: self.metadata.clone(),
            since: self.since,
            phase,
            bytes: read(&self.bytes),
            behind: if is_up_to_date { 0 } else { messages_after(Position::new(read(&self.position))) },
            blocked: sent_at.map(|sent_at| now.saturating_duration_since(sent_at)).unwrap_or_default(),
        }
    }
}

impl StreamPhase {
    fn from_code(code: u8) -> Self {
        let known = [Self::Waiting, Self::History, Self::CatchingUp];
        known.into_iter().find(|phase| *phase as u8 == code).unwrap_or(Self::Live)
    }
}

/// A stream's handle for updating its statistics in the registry. Dropping it unregisters the stream.
#[derive(Debug)]
pub(super) struct Registration {
    registry: Arc<StreamRegistry>,
    pub(super) id: u64,
    pub(super) record: Arc<TrackedStream>,
}

impl Registration {
    /// Records that the stream sends the messages after this position.
    pub(super) fn record_start(&self, after: Position) {
        self.record.position.store(after.get(), Ordering::Relaxed);
        self.record.started_after.store(after.get(), Ordering::Release);
    }

    /// Records that the stream looks for another start position.
    pub(super) fn forget_start(&self) {
        self.record.started_after.store(NOT_STARTED, Ordering::Release);
    }

    /// Records for diagnostics that, up to this position, the stream omits messages that their topics no longer retain.
    pub(super) fn record_evicted_messages_omitted(&self, until: Position) {
        self.record.skips_evicted_messages_up_to.fetch_max(until.get(), Ordering::Relaxed);
    }

    /// Records for diagnostics that, up to this position, the stream may omit even messages that are still retained.
    pub(super) fn record_retained_messages_omitted(&self, until: Position) {
        self.record.may_skip_retained_messages.store(true, Ordering::Relaxed);
        self.record_evicted_messages_omitted(until);
    }

    /// Records that the last write has completed, and that the stream is polled for more.
    pub(super) fn record_write_completed(&self, phase: StreamPhase) {
        self.record.phase.store(phase as u8, Ordering::Relaxed);
        self.record.write_pending_since_ms.store(0, Ordering::Relaxed);
    }

    /// Records that `bytes` of events, up to `position`, were handed to the connection.
    pub(super) fn record_sent(&self, bytes: usize, position: Position, now: Instant) {
        let TrackedStream { opened, write_pending_since_ms, position_before_write, position: before, .. } =
            &*self.record;
        let ms = u64::try_from(now.duration_since(*opened).as_millis()).unwrap_or(u64::MAX);
        position_before_write.store(before.load(Ordering::Relaxed), Ordering::Relaxed);
        write_pending_since_ms.store(ms.saturating_add(1), Ordering::Relaxed);
        self.record.count_sent(bytes, position);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut entries = self.registry.entries.lock();
        entries.records.remove(&self.id);
        if let Some(key) = self.record.user_index_key(self.id) {
            entries.by_user.remove(&key);
        }
    }
}

#[derive(Debug)]
pub(super) struct SlowStreamGuard(Arc<StreamRegistry>);

impl Drop for SlowStreamGuard {
    fn drop(&mut self) {
        self.0.slow_stream_count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const ALMOST_SLOW: Duration = Duration::from_millis(999);

    fn register(registry: &Arc<StreamRegistry>) -> Registration {
        let metadata = StreamMetadata { address: None, user: None, selection: Arc::default(), watched: 0 };
        registry.register(metadata, None, Position::new(3))
    }

    /// Whether the only stream is slow, and how far it is behind, with the cluster at 10.
    fn view(registry: &StreamRegistry) -> (bool, u64) {
        let [(id, record)] = &*registry.page_after(0) else { panic!("one stream") };
        let view = record.view(*id, |position| 10 - position.get(), Instant::now());
        (view.is_slow(), view.behind)
    }

    #[tokio::test(start_paused = true)]
    async fn a_stream_is_slow_while_its_client_reads_nothing_or_it_catches_up() {
        let registry = Arc::<StreamRegistry>::default();
        let stream = register(&registry);
        advance(ALMOST_SLOW * 2).await;
        assert_eq!(view(&registry), (false, 0), "there was nothing for it");

        stream.record_sent(5, Position::new(4), Instant::now());
        advance(ALMOST_SLOW).await;
        assert_eq!(view(&registry), (false, 6));
        advance(SLOW_AFTER_BLOCKED_FOR - ALMOST_SLOW).await;
        assert_eq!(view(&registry), (true, 6));
        for (phase, expected) in [
            (StreamPhase::CatchingUp, (true, 6)),
            (StreamPhase::History, (false, 6)),
            (StreamPhase::Live, (false, 0)),
            (StreamPhase::Waiting, (false, 0)),
        ] {
            stream.record_write_completed(phase);
            assert_eq!(view(&registry), expected, "{phase:?}");
        }
    }

    #[tokio::test]
    async fn a_stream_is_registered_while_it_is_open_and_stream_ids_are_not_reused() {
        let registry = Arc::<StreamRegistry>::default();
        let numbers = |after| registry.page_after(after).into_iter().map(|(id, _)| id).collect::<Vec<_>>();
        let [one, two] = [register(&registry), register(&registry)];
        assert_eq!((numbers(0), numbers(1), numbers(2)), (vec![1, 2], vec![2], vec![]));
        drop((one, two));
        let _three = register(&registry);
        assert_eq!(numbers(0), [3]);
    }
}
