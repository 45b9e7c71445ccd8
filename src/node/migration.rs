//! Sending streams to other nodes: all of them before a stop, some of them when another node has fewer, and most
//! of them when this node is [isolated](crate::control::isolation).
//!
//! Each stream gets a `repl.move` event with the target nodes, which begins its *window*, the time that it has to move.
//! A client that supports the event reconnects in the first third of the window. Streams that are still open in the
//! second half are closed one by one, and their clients reconnect elsewhere as after any other disconnect.
//!
//! About [`MOVING_STREAMS_MAX`] streams move at a time. The rest are notified in *groups* as the moving streams close.
//! A client closes its stream once it has opened the next one, so streams move no faster than the target nodes accept
//! them.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::control::isolation::{Evacuation, StreamAction};

/// How many streams may be moving to other nodes at the same time.
const MOVING_STREAMS_MAX: u32 = 10_000;

/// The number of groups into which streams are divided, so that a migration can move one group at a time. A group's
/// number is a `u8`.
const STREAM_GROUP_COUNT: u16 = 256;

/// How often a migration checks whether it can tell the next group of streams to move.
const NEXT_GROUP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// One operation that moves streams from this node to other nodes: its targets, its time limit and its progress.
#[derive(Debug)]
pub(super) struct StreamMigration {
    /// URLs of the target nodes.
    target_urls: Mutex<Vec<String>>,
    pub(super) scope: MigrationScope,
    pub(super) window: Duration,
    started_at: Instant,
    /// How many streams this migration has told to reconnect to another node.
    streams_told_to_move: AtomicU64,
    /// The streams that were told to move and are still open. All rebalancings share one tracker.
    moving_streams: TaskTracker,
}

/// Selects the streams that a migration sends to other nodes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum MigrationScope {
    All,
    /// Moves up to `count` streams to even out the nodes' load. An automatic rebalancing sets `max_generation` to leave
    /// newer streams alone, so that a client that comes back isn't moved again.
    Surplus {
        count: u64,
        max_generation: Option<MigrationGeneration>,
    },
    /// Moves streams away because this node is cut off from the rest of the cluster.
    Isolated(Evacuation),
}

impl MigrationScope {
    fn stream_count_max(self) -> u64 {
        if let Self::Surplus { count, .. } = self { count } else { u64::MAX }
    }
}

/// The number of migrations that had begun at some moment. It tells whether a stream was opened before or after a given
/// migration.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub(super) struct MigrationGeneration(u32);

impl StreamMigration {
    /// The URLs of the target nodes, shuffled so that the moving clients spread evenly over them.
    pub(super) fn shuffled_target_urls(&self) -> Vec<String> {
        let mut nodes = self.target_urls.lock().clone();
        fastrand::shuffle(&mut nodes);
        nodes
    }

    pub(super) fn set_target_urls(&self, nodes: Vec<String>) {
        *self.target_urls.lock() = nodes;
    }

    pub(super) fn streams_told_to_move(&self) -> u64 {
        self.streams_told_to_move.load(Ordering::Relaxed)
    }

    /// When to close a stream that is told to move now, if its client doesn't leave by itself. The time is random
    /// within the second half of `window`, so that clients don't all reconnect at once.
    pub(super) fn random_close_time(&self) -> Instant {
        Instant::now() + self.window.mul_f64(0.5 + 0.5 * fastrand::f64())
    }

    fn can_move_more_streams(&self) -> bool {
        self.moving_streams.len() < MOVING_STREAMS_MAX as usize
    }
}

/// Announces migrations to all streams of a node.
#[derive(Debug)]
pub(super) struct StreamMigrations {
    latest: Mutex<Option<Arc<StreamMigration>>>,
    /// The number of migrations so far. Lets streams check for a new one without the lock.
    count: AtomicU32,
    /// One notifier per group of streams. It wakes the group's streams when it is their turn to move.
    group_notifiers: Vec<Arc<Notify>>,
    group_for_next_stream: AtomicU8,
    /// How many groups of streams have yet to be told of the latest migration. Groups are told in descending order.
    pending_groups: watch::Sender<u16>,
    open_streams: TaskTracker,
    /// Counts the streams that are exempt from load rebalancing, such as raw streams.
    exempt_from_rebalancing: TaskTracker,
    /// The open streams that a rebalancing has told to move.
    rebalancing_streams: TaskTracker,
}

impl Default for StreamMigrations {
    fn default() -> Self {
        Self {
            latest: Mutex::default(),
            count: AtomicU32::default(),
            group_notifiers: (0..STREAM_GROUP_COUNT).map(|_| Arc::default()).collect(),
            group_for_next_stream: AtomicU8::default(),
            pending_groups: watch::Sender::default(),
            open_streams: TaskTracker::new(),
            exempt_from_rebalancing: TaskTracker::new(),
            rebalancing_streams: TaskTracker::new(),
        }
    }
}

impl StreamMigrations {
    pub(super) fn generation(&self) -> MigrationGeneration {
        MigrationGeneration(self.count.load(Ordering::Acquire))
    }

    /// How many more streams can be asked to move if this node has `surplus` streams too many.
    pub(super) fn movable_stream_count(&self, surplus: u64) -> u64 {
        let unpinned = self.open_streams.len().saturating_sub(self.exempt_from_rebalancing.len()) as u64;
        surplus.min(unpinned).saturating_sub(self.rebalancing_streams.len() as u64)
    }

    /// Starts a migration of the streams in `scope` to the given node URLs. Each notified stream has `window` to
    /// reconnect.
    pub(super) fn begin(&self, nodes: Vec<String>, scope: MigrationScope, window: Duration) -> Arc<StreamMigration> {
        let migration = Arc::new(StreamMigration {
            target_urls: Mutex::new(nodes),
            scope,
            window,
            started_at: Instant::now(),
            streams_told_to_move: AtomicU64::default(),
            moving_streams: if matches!(scope, MigrationScope::Surplus { .. }) {
                self.rebalancing_streams.clone()
            } else {
                TaskTracker::new()
            },
        });

        // Notify as many groups of streams right away as fit into `MOVING_STREAMS_MAX`. `notify_pending_groups`
        // notifies the others later.
        let open = self.open_streams.len() as u64;
        let notified_streams = |pending_groups: u16| {
            (open * u64::from(STREAM_GROUP_COUNT - pending_groups) / u64::from(STREAM_GROUP_COUNT))
                .min(scope.stream_count_max())
        };
        let fits = |pending_groups: &u16| notified_streams(*pending_groups) <= u64::from(MOVING_STREAMS_MAX);
        let pending_groups = (0..STREAM_GROUP_COUNT).find(fits).unwrap_or(STREAM_GROUP_COUNT);

        let mut latest = self.latest.lock();
        *latest = Some(Arc::clone(&migration));
        self.pending_groups.send_replace(pending_groups);
        self.count.fetch_add(1, Ordering::Release);
        drop(latest);

        for group in self.group_notifiers.iter().skip(pending_groups.into()) {
            group.notify_waiters();
        }
        migration
    }

    /// Waits until all streams are closed, or until `window` has passed since the last group was notified. No new
    /// streams may be opened.
    pub(super) async fn wait_for_streams(&self, window: Duration) {
        self.open_streams.close();
        tokio::select! {
            () = self.open_streams.wait() => {}
            () = self.wait_for_last_move_deadline(window) => {}
        }
    }

    /// Waits until all streams have been told of the latest migration, and the last ones have had `window` to move.
    pub(super) async fn wait_for_last_move_deadline(&self, window: Duration) {
        let _ = self.pending_groups.subscribe().wait_for(|pending_groups| *pending_groups == 0).await;
        sleep(window).await;
    }

    /// Creates the listener through which a new stream learns of migrations. The stream counts as open until it drops
    /// the listener.
    pub(super) fn listen(&self) -> MigrationListener {
        let generation_at_open = self.generation();
        let stream_group = self.group_for_next_stream.fetch_add(1, Ordering::Relaxed);
        let notified = self.group_notification(stream_group);
        let open = self.open_streams.token();
        MigrationListener {
            notified,
            stream_group,
            generation_at_open,
            last_seen_generation: generation_at_open,
            isolation_action: StreamAction::Keep,
            _open_stream_token: open,
            exempt_from_rebalancing: None,
            moving_stream_token: None,
        }
    }

    fn group_notification(&self, group: u8) -> Pin<Box<OwnedNotified>> {
        Box::pin(Arc::clone(self.group_notifiers.get(usize::from(group)).expect("one for each byte")).notified_owned())
    }

    /// Notifies the waiting groups one at a time, whenever few enough streams are moving and `targets_have_room` says
    /// that the target nodes can take more. The last group's time to move ends within `window_max` in any case. Never
    /// completes.
    pub(super) async fn notify_pending_groups<F: Future<Output = bool>>(
        &self,
        window_max: Duration,
        targets_have_room: impl Fn(Arc<StreamMigration>) -> F,
    ) {
        let mut changes = self.pending_groups.subscribe();
        while let Ok(pending_groups) =
            changes.wait_for(|pending_groups| *pending_groups > 0).await.map(|pending_groups| *pending_groups)
        {
            let Some(migration) = self.latest.lock().clone() else { return };
            let time_left = window_max.saturating_sub(migration.window + migration.started_at.elapsed());
            let room_for_next_group = async {
                sleep(NEXT_GROUP_CHECK_INTERVAL).await;
                while !(targets_have_room(Arc::clone(&migration)).await && migration.can_move_more_streams()) {
                    sleep(NEXT_GROUP_CHECK_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                // Another migration has replaced this one.
                _ = changes.changed() => continue,
                _ = timeout(time_left / u32::from(pending_groups), room_for_next_group) => {}
            }

            self.pending_groups.send_modify(|pending_groups| *pending_groups = pending_groups.saturating_sub(1));
            let next_group = usize::from(*self.pending_groups.borrow());
            if let Some(group) = self.group_notifiers.get(next_group) {
                group.notify_waiters();
            }
        }
    }
}

/// Notifies one stream of migrations.
#[derive(Debug)]
pub(super) struct MigrationListener {
    notified: Pin<Box<OwnedNotified>>,
    stream_group: u8,
    generation_at_open: MigrationGeneration,
    /// The node's count of migrations when the stream last handled one, or was opened. A higher count means a new
    /// migration.
    last_seen_generation: MigrationGeneration,
    /// Whether this stream was last told to stay, move or close because its node is cut off from the cluster.
    isolation_action: StreamAction,
    _open_stream_token: TaskTrackerToken,
    exempt_from_rebalancing: Option<TaskTrackerToken>,
    moving_stream_token: Option<TaskTrackerToken>,
}

impl MigrationListener {
    /// Completes when the stream's group is told of a migration.
    pub(super) async fn wait_for_migration(&mut self, migrations: &StreamMigrations) {
        self.notified.as_mut().await;
        // Listen again before the stream reads the latest migration, so that it can't miss the next one.
        self.notified = migrations.group_notification(self.stream_group);
    }

    /// Returns the latest migration once, when it is this stream's turn to move. Skips a rebalancing that has moved
    /// enough streams, or that moves only older streams.
    pub(super) fn take_new_migration(&mut self, migrations: &StreamMigrations) -> Option<Arc<StreamMigration>> {
        if migrations.generation() == self.last_seen_generation {
            return None;
        }

        let latest = migrations.latest.lock();
        if u16::from(self.stream_group) < *migrations.pending_groups.borrow() {
            return None;
        }

        self.last_seen_generation = migrations.generation();
        latest.clone().filter(|migration| match migration.scope {
            MigrationScope::Surplus { count, max_generation } => {
                migration.streams_told_to_move() < count
                    && max_generation.is_none_or(|max_generation| self.generation_at_open <= max_generation)
            }
            MigrationScope::All | MigrationScope::Isolated(_) => true,
        })
    }

    /// Returns whether the migration needs another stream. If so, this stream counts as moving until it is closed.
    pub(super) fn try_join_migration(&mut self, migration: &StreamMigration) -> bool {
        let one_more = |streams_told_to_move| {
            (streams_told_to_move < migration.scope.stream_count_max()).then_some(streams_told_to_move + 1)
        };
        let is_needed =
            migration.streams_told_to_move.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok();
        if is_needed {
            self.moving_stream_token = Some(migration.moving_streams.token());
        }
        is_needed
    }

    /// Records whether a node that is cut off from the cluster keeps, moves or closes this stream. Returns whether that
    /// differs from the previous decision.
    pub(super) fn update_isolation_action(&mut self, action: StreamAction) -> bool {
        mem::replace(&mut self.isolation_action, action) != action
    }

    /// Counts the stream as exempt from load rebalancing.
    pub(super) fn mark_exempt_from_rebalancing(&mut self, migrations: &StreamMigrations) {
        self.exempt_from_rebalancing = Some(migrations.exempt_from_rebalancing.token());
    }
}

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
            .filter_map(|stream| {
                stream.take_new_migration(migrations).filter(|migration| stream.try_join_migration(migration))
            })
            .count()
    }

    #[test]
    fn the_requested_fraction_of_streams_migrates_and_no_stream_is_considered_twice() {
        let migrations = StreamMigrations::default();
        let mut streams: Vec<_> = (0..1_000).map(|_| migrations.listen()).collect();
        assert_eq!(count_migrating(&mut streams, &migrations), 0);
        migrations.begin(Vec::new(), MigrationScope::Surplus { count: 250, max_generation: None }, WINDOW);
        assert_eq!(count_migrating(&mut streams, &migrations), 250);
        streams[999].mark_exempt_from_rebalancing(&migrations);
        assert_eq!([250, 300, 1_000].map(|surplus| migrations.movable_stream_count(surplus)), [0, 50, 749]);
        assert_eq!(count_migrating(&mut streams, &migrations), 0);
        assert!(migrations.listen().take_new_migration(&migrations).is_none(), "it was opened later");
        migrations.begin(Vec::new(), MigrationScope::All, WINDOW);
        assert_eq!(count_migrating(&mut streams, &migrations), 1_000);
    }

    #[test]
    fn a_stream_that_reconnects_during_rebalancing_is_not_asked_to_migrate_again() {
        let migrations = StreamMigrations::default();
        let (mut old, first) = (migrations.listen(), migrations.generation());
        migrations.begin(Vec::new(), MigrationScope::Surplus { count: 0, max_generation: Some(first) }, WINDOW);
        let mut returned = migrations.listen();
        migrations.begin(Vec::new(), MigrationScope::Surplus { count: 1, max_generation: Some(first) }, WINDOW);
        assert!(old.take_new_migration(&migrations).is_some() && returned.take_new_migration(&migrations).is_none());
    }

    #[test]
    fn a_waiting_stream_is_woken_for_each_migration() {
        let migrations = StreamMigrations::default();
        let mut stream = migrations.listen();
        for _ in 0..2 {
            assert!(stream.wait_for_migration(&migrations).now_or_never().is_none());
            migrations.begin(Vec::new(), MigrationScope::All, WINDOW);
            assert!(stream.wait_for_migration(&migrations).now_or_never().is_some());
            assert!(stream.take_new_migration(&migrations).is_some());
        }
    }

    /// The most of 25,600 streams that are on the move at a time, and the seconds until all were told. Each second, up
    /// to `rate` of them close.
    async fn drain(rate: usize, targets_have_room: bool, window_max: Duration) -> (usize, u64) {
        let migrations = StreamMigrations::default();
        let (mut waiting, mut moving) = (Vec::from_iter((0..25_600).map(|_| migrations.listen())), Vec::new());
        migrations.begin(Vec::new(), MigrationScope::All, WINDOW);
        let (begun, mut most) = (Instant::now(), 0);
        let streams = async {
            while !waiting.is_empty() {
                let mut pending_groups = migrations.pending_groups.subscribe();
                let is_told = |stream: &mut MigrationListener| {
                    stream
                        .take_new_migration(&migrations)
                        .is_some_and(|migration| stream.try_join_migration(&migration))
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
            () = migrations.notify_pending_groups(window_max, |_| ready(targets_have_room)) => unreachable!("it never completes"),
            () = streams => (most, begun.elapsed().as_secs() - 1),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn streams_migrate_at_the_rate_that_other_nodes_accept_but_within_the_longest_window() {
        assert_eq!(drain(10_000, true, 100 * WINDOW).await, (10_000, 2));
        assert_eq!(drain(1_000, true, 100 * WINDOW).await, (10_000, 16));
        assert_eq!(drain(0, true, 3 * WINDOW).await.0, 25_600);
        assert!((18..=20).contains(&drain(10_000, false, 3 * WINDOW).await.1));
    }

    #[tokio::test(start_paused = true)]
    async fn a_migration_that_replaces_another_does_not_wait_for_the_old_targets() {
        let migrations = StreamMigrations::default();
        let _streams = Vec::from_iter((0..25_600).map(|_| migrations.listen()));
        let targets_have_room = |migration: Arc<StreamMigration>| ready(migration.target_urls.lock()[0] == "empty");
        let replace = async {
            migrations.begin(vec!["overloaded".to_owned()], MigrationScope::All, WINDOW);
            sleep(3 * NEXT_GROUP_CHECK_INTERVAL / 2).await;
            migrations.begin(vec!["empty".to_owned()], MigrationScope::All, WINDOW);
            let (begun, mut pending_groups) = (Instant::now(), migrations.pending_groups.subscribe());
            pending_groups.changed().await.unwrap();
            begun.elapsed()
        };
        tokio::select! {
            () = migrations.notify_pending_groups(100 * WINDOW, targets_have_room) => unreachable!("it never completes"),
            waited = replace => assert_eq!(waited, NEXT_GROUP_CHECK_INTERVAL),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn migrating_streams_are_closed_in_the_second_half_of_the_migration_window() {
        let migration = StreamMigrations::default().begin(Vec::new(), MigrationScope::All, WINDOW);
        for _ in 0..100 {
            let end = migration.random_close_time() - migration.started_at;
            assert!((WINDOW / 2..=WINDOW).contains(&end), "{end:?}");
        }
    }
}
