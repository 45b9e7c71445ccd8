//! Sending streams to other nodes: all of them before a stop, some of them when another node has fewer, and most
//! of them when this node is [isolated](crate::control::isolation).
//!
//! Each stream gets a `repl.move` event with the target nodes, which begins its window. A client that supports it reconnects
//! in the first third. Streams that are still open in the second half are closed one by one, and their clients reconnect
//! elsewhere as after any other disconnect.
//!
//! About [`STREAMS_AT_ONCE`] streams move at a time. The rest are notified in *groups* as the moving streams close. A
//! client closes its stream once it has opened the next one, so streams move no faster than the target nodes accept
//! them.

use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::control::isolation::{Evacuation, StreamAction};

/// How many streams may be moving to other nodes at the same time.
const STREAMS_AT_ONCE: u32 = 10_000;

/// New streams join the groups in turn. There is one for each value of a byte.
const GROUPS: u16 = 256;

/// How often a migration checks whether the next group can be notified.
const PACE_INTERVAL: Duration = Duration::from_millis(10);

/// Where streams go, and by when.
#[derive(Debug)]
pub(super) struct StreamMigration {
    /// URLs of the target nodes.
    nodes: Mutex<Vec<String>>,
    pub(super) streams: Streams,
    pub(super) window: Duration,
    begun: Instant,
    /// How many streams were told to move.
    asked: AtomicU64,
    /// The streams that were told to move and are still open. All rebalancings share one tracker.
    moving: TaskTracker,
}

/// Which streams move.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Streams {
    All,
    /// Up to `count` streams that are not pinned. An automatic rebalancing takes only streams that were opened in
    /// generation `opened_by` or earlier.
    Surplus {
        count: u64,
        opened_by: Option<Generation>,
    },
    /// The streams that an isolated node sends away.
    Isolated(Evacuation),
}

impl Streams {
    fn count_max(self) -> u64 {
        if let Self::Surplus { count, .. } = self { count } else { u64::MAX }
    }
}

/// Identifies the period between two migrations by the number of migrations before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub(super) struct Generation(u32);

impl StreamMigration {
    /// The nodes in a random order, for one stream to try.
    pub(super) fn nodes(&self) -> Vec<String> {
        let mut nodes = self.nodes.lock().expect(LOCK).clone();
        fastrand::shuffle(&mut nodes);
        nodes
    }

    pub(super) fn set_nodes(&self, nodes: Vec<String>) {
        *self.nodes.lock().expect(LOCK) = nodes;
    }

    pub(super) fn asked(&self) -> u64 {
        self.asked.load(Ordering::Relaxed)
    }

    /// A random time in the second half of the window, at which to close a stream that is notified now.
    pub(super) fn end(&self) -> Instant {
        Instant::now() + self.window.mul_f64(0.5 + 0.5 * fastrand::f64())
    }

    fn has_room(&self) -> bool {
        self.moving.len() < STREAMS_AT_ONCE as usize
    }
}

/// Announces migrations to all streams of a node.
#[derive(Debug)]
pub(super) struct StreamMigrations {
    latest: Mutex<Option<Arc<StreamMigration>>>,
    /// The number of migrations so far. Lets streams check for a new one without the lock.
    count: AtomicU32,
    /// One notifier per group, which wakes the group's streams.
    groups: Vec<Arc<Notify>>,
    next_group: AtomicU8,
    /// The groups below this number have yet to be told of the latest migration.
    pending_groups: watch::Sender<u16>,
    streams: TaskTracker,
    /// The streams that no rebalancing moves.
    pinned: TaskTracker,
    /// The open streams that a rebalancing has told to move.
    rebalancing: TaskTracker,
}

impl Default for StreamMigrations {
    fn default() -> Self {
        Self {
            latest: Mutex::default(),
            count: AtomicU32::default(),
            groups: (0..GROUPS).map(|_| Arc::default()).collect(),
            next_group: AtomicU8::default(),
            pending_groups: watch::Sender::default(),
            streams: TaskTracker::new(),
            pinned: TaskTracker::new(),
            rebalancing: TaskTracker::new(),
        }
    }
}

impl StreamMigrations {
    pub(super) fn generation(&self) -> Generation {
        Generation(self.count.load(Ordering::Acquire))
    }

    /// How many more streams can be asked to move if this node has `surplus` streams too many.
    pub(super) fn movable(&self, surplus: u64) -> u64 {
        let unpinned = self.streams.len().saturating_sub(self.pinned.len()) as u64;
        surplus.min(unpinned).saturating_sub(self.rebalancing.len() as u64)
    }

    /// Sends streams to these nodes within a window.
    pub(super) fn begin(&self, nodes: Vec<String>, streams: Streams, window: Duration) -> Arc<StreamMigration> {
        let migration = Arc::new(StreamMigration {
            nodes: Mutex::new(nodes),
            streams,
            window,
            begun: Instant::now(),
            asked: AtomicU64::default(),
            moving: if matches!(streams, Streams::Surplus { .. }) {
                self.rebalancing.clone()
            } else {
                TaskTracker::new()
            },
        });

        // Notify as many groups at once as fit into `STREAMS_AT_ONCE`. The others are left to `pace`.
        let open = self.streams.len() as u64;
        let notified_streams = |pending_groups: u16| {
            (open * u64::from(GROUPS - pending_groups) / u64::from(GROUPS)).min(streams.count_max())
        };
        let fits = |pending_groups: &u16| notified_streams(*pending_groups) <= u64::from(STREAMS_AT_ONCE);
        let pending_groups = (0..GROUPS).find(fits).unwrap_or(GROUPS);

        let mut latest = self.latest.lock().expect(LOCK);
        *latest = Some(Arc::clone(&migration));
        self.pending_groups.send_replace(pending_groups);
        self.count.fetch_add(1, Ordering::Release);
        drop(latest);

        for group in self.groups.iter().skip(pending_groups.into()) {
            group.notify_waiters();
        }
        migration
    }

    /// Waits until all streams are closed, or until `window` has passed since the last group was notified. No new
    /// streams may be opened.
    pub(super) async fn wait_for_streams(&self, window: Duration) {
        self.streams.close();
        tokio::select! {
            () = self.streams.wait() => {}
            () = self.wait_for_last_window(window) => {}
        }
    }

    /// Waits until all groups were notified of the latest migration, and then for `window`.
    pub(super) async fn wait_for_last_window(&self, window: Duration) {
        let _ = self.pending_groups.subscribe().wait_for(|pending_groups| *pending_groups == 0).await;
        sleep(window).await;
    }

    /// Creates the listener for a new stream, which holds it while it is open.
    pub(super) fn listen(&self) -> MigrationListener {
        let opened = self.generation();
        let group = self.next_group.fetch_add(1, Ordering::Relaxed);
        let begun = self.group_notified(group);
        let open = self.streams.token();
        MigrationListener {
            begun,
            group,
            opened,
            seen: opened,
            action: StreamAction::Keep,
            _open: open,
            pinned: None,
            moving: None,
        }
    }

    fn group_notified(&self, group: u8) -> Pin<Box<OwnedNotified>> {
        Box::pin(Arc::clone(self.groups.get(usize::from(group)).expect("one for each byte")).notified_owned())
    }

    /// Notifies the waiting groups one at a time, whenever few enough streams are moving and the target nodes
    /// `can_take` more. The last group's window ends within `window_max` in any case. Never completes.
    pub(super) async fn pace<F: Future<Output = bool>>(
        &self,
        window_max: Duration,
        can_take: impl Fn(Arc<StreamMigration>) -> F,
    ) {
        let mut changes = self.pending_groups.subscribe();
        while let Ok(pending_groups) =
            changes.wait_for(|pending_groups| *pending_groups > 0).await.map(|pending_groups| *pending_groups)
        {
            let Some(migration) = self.latest.lock().expect(LOCK).clone() else { return };
            let time_left = window_max.saturating_sub(migration.window + migration.begun.elapsed());
            let turn = async {
                sleep(PACE_INTERVAL).await;
                while !(can_take(Arc::clone(&migration)).await && migration.has_room()) {
                    sleep(PACE_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                // Another migration has replaced this one.
                _ = changes.changed() => continue,
                _ = timeout(time_left / u32::from(pending_groups), turn) => {}
            }

            self.pending_groups.send_modify(|pending_groups| *pending_groups = pending_groups.saturating_sub(1));
            let next_group = usize::from(*self.pending_groups.borrow());
            if let Some(group) = self.groups.get(next_group) {
                group.notify_waiters();
            }
        }
    }
}

/// Notifies one stream of migrations.
#[derive(Debug)]
pub(super) struct MigrationListener {
    begun: Pin<Box<OwnedNotified>>,
    group: u8,
    opened: Generation,
    /// The generation in which the stream was opened or last handled a migration.
    seen: Generation,
    /// What the last evacuation has decided for this stream.
    action: StreamAction,
    _open: TaskTrackerToken,
    pinned: Option<TaskTrackerToken>,
    moving: Option<TaskTrackerToken>,
}

impl MigrationListener {
    /// Completes when the stream's group is told of a migration.
    pub(super) async fn begun(&mut self, migrations: &StreamMigrations) {
        self.begun.as_mut().await;
        // Re-armed before the stream checks for the migration, so that none is missed.
        self.begun = migrations.group_notified(self.group);
    }

    /// The latest migration, if this stream hasn't seen it, its group has been notified, and the migration still needs
    /// streams of its generation.
    pub(super) fn take(&mut self, migrations: &StreamMigrations) -> Option<Arc<StreamMigration>> {
        if migrations.generation() == self.seen {
            return None;
        }

        let latest = migrations.latest.lock().expect(LOCK);
        if u16::from(self.group) < *migrations.pending_groups.borrow() {
            return None;
        }

        self.seen = migrations.generation();
        latest.clone().filter(|migration| match migration.streams {
            Streams::Surplus { count, opened_by } => {
                migration.asked() < count && opened_by.is_none_or(|opened_by| self.opened <= opened_by)
            }
            Streams::All | Streams::Isolated(_) => true,
        })
    }

    /// Returns whether the migration needs another stream. If so, this stream counts as moving until it is closed.
    pub(super) fn follow(&mut self, migration: &StreamMigration) -> bool {
        let one_more = |asked| (asked < migration.streams.count_max()).then_some(asked + 1);
        let is_needed = migration.asked.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok();
        if is_needed {
            self.moving = Some(migration.moving.token());
        }
        is_needed
    }

    /// Records what an evacuation decides for this stream. Returns whether that differs from the previous decision.
    pub(super) fn update_action(&mut self, action: StreamAction) -> bool {
        mem::replace(&mut self.action, action) != action
    }

    /// Counts the stream as one that no rebalancing moves.
    pub(super) fn pin(&mut self, migrations: &StreamMigrations) {
        self.pinned = Some(migrations.pinned.token());
    }
}

const LOCK: &str = "nothing panics while it is held";

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::FutureExt;
    use tokio::time::timeout_at;

    use super::*;

    const WINDOW: Duration = Duration::from_secs(10);

    fn count_migrating(streams: &mut [MigrationListener], migrations: &StreamMigrations) -> usize {
        streams
            .iter_mut()
            .filter_map(|stream| stream.take(migrations).filter(|migration| stream.follow(migration)))
            .count()
    }

    #[test]
    fn a_share_of_the_streams_migrates_and_each_is_considered_once() {
        let migrations = StreamMigrations::default();
        let mut streams: Vec<_> = (0..1_000).map(|_| migrations.listen()).collect();
        assert_eq!(count_migrating(&mut streams, &migrations), 0);
        migrations.begin(Vec::new(), Streams::Surplus { count: 250, opened_by: None }, WINDOW);
        assert_eq!(count_migrating(&mut streams, &migrations), 250);
        streams[999].pin(&migrations);
        assert_eq!([250, 300, 1_000].map(|surplus| migrations.movable(surplus)), [0, 50, 749]);
        assert_eq!(count_migrating(&mut streams, &migrations), 0);
        assert!(migrations.listen().take(&migrations).is_none(), "it was opened later");
        migrations.begin(Vec::new(), Streams::All, WINDOW);
        assert_eq!(count_migrating(&mut streams, &migrations), 1_000);
    }

    #[test]
    fn a_stream_that_comes_back_is_not_asked_again() {
        let migrations = StreamMigrations::default();
        let (mut old, first) = (migrations.listen(), migrations.generation());
        migrations.begin(Vec::new(), Streams::Surplus { count: 0, opened_by: Some(first) }, WINDOW);
        let mut returned = migrations.listen();
        migrations.begin(Vec::new(), Streams::Surplus { count: 1, opened_by: Some(first) }, WINDOW);
        assert!(old.take(&migrations).is_some() && returned.take(&migrations).is_none());
    }

    #[test]
    fn a_waiting_stream_is_woken_for_each_migration() {
        let migrations = StreamMigrations::default();
        let mut stream = migrations.listen();
        for _ in 0..2 {
            assert!(stream.begun(&migrations).now_or_never().is_none());
            migrations.begin(Vec::new(), Streams::All, WINDOW);
            assert!(stream.begun(&migrations).now_or_never().is_some());
            assert!(stream.take(&migrations).is_some());
        }
    }

    /// The most of 25,600 streams that are on the move at a time, and the seconds until all were told. Each second, up to
    /// `rate` of them close.
    async fn drain(rate: usize, can_take: bool, window_max: Duration) -> (usize, u64) {
        let migrations = StreamMigrations::default();
        let (mut waiting, mut moving) = (Vec::from_iter((0..25_600).map(|_| migrations.listen())), Vec::new());
        migrations.begin(Vec::new(), Streams::All, WINDOW);
        let (begun, mut most) = (Instant::now(), 0);
        let streams = async {
            while !waiting.is_empty() {
                let mut pending_groups = migrations.pending_groups.subscribe();
                let is_told = |stream: &mut MigrationListener| {
                    stream.take(&migrations).is_some_and(|migration| stream.follow(&migration))
                };
                moving.extend(waiting.extract_if(.., is_told));
                most = most.max(moving.len());
                let second = begun.elapsed().as_secs();
                let _ = timeout_at(begun + Duration::from_secs(second + 1), pending_groups.changed()).await;
                if begun.elapsed().as_secs() > second {
                    moving.truncate(moving.len().saturating_sub(rate));
                }
            }
        };
        tokio::select! {
            () = migrations.pace(window_max, |_| ready(can_take)) => unreachable!("it never completes"),
            () = streams => (most, begun.elapsed().as_secs() - 1),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_streams_move_as_fast_as_the_others_take_them_but_within_the_longest_window() {
        assert_eq!(drain(10_000, true, 100 * WINDOW).await, (10_000, 2));
        assert_eq!(drain(1_000, true, 100 * WINDOW).await, (10_000, 16));
        assert_eq!(drain(0, true, 3 * WINDOW).await.0, 25_600);
        assert!((18..=20).contains(&drain(10_000, false, 3 * WINDOW).await.1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_migration_that_replaces_another_does_not_wait_for_the_targets_of_that_one() {
        let migrations = StreamMigrations::default();
        let _streams = Vec::from_iter((0..25_600).map(|_| migrations.listen()));
        let can_take = |migration: Arc<StreamMigration>| ready(migration.nodes.lock().unwrap()[0] == "empty");
        let replace = async {
            migrations.begin(vec!["overloaded".to_owned()], Streams::All, WINDOW);
            sleep(3 * PACE_INTERVAL / 2).await;
            migrations.begin(vec!["empty".to_owned()], Streams::All, WINDOW);
            let (begun, mut pending_groups) = (Instant::now(), migrations.pending_groups.subscribe());
            pending_groups.changed().await.unwrap();
            begun.elapsed()
        };
        tokio::select! {
            () = migrations.pace(100 * WINDOW, can_take) => unreachable!("it never completes"),
            waited = replace => assert_eq!(waited, PACE_INTERVAL),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn streams_are_closed_in_the_second_half_of_the_window() {
        let migration = StreamMigrations::default().begin(Vec::new(), Streams::All, WINDOW);
        for _ in 0..100 {
            let end = migration.end() - migration.begun;
            assert!((WINDOW / 2..=WINDOW).contains(&end), "{end:?}");
        }
    }
}
