//! Sending streams to other nodes: all of them before a stop, some of them when another node has fewer, and those
//! of members when this node is [isolated](super::presence::isolation).
//!
//! Each stream gets a `repl.move` event with the target nodes, which begins its window. A client that supports it reconnects
//! in the first third. Streams that are still open in the second half are closed one by one, and their clients reconnect
//! elsewhere as after any other disconnect.
//!
//! About [`STREAMS_AT_ONCE`] are on the move at a time. The rest follow in *groups* as those close, which a client does once
//! it has its next stream. So they go no faster than the target nodes take them.

use std::pin::Pin;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Node;
use super::cluster::balance::to_f64;
use super::overload::STREAMS_AT_ONCE;

/// New streams join the groups in turn. There is one for each value of a byte.
const GROUPS: u16 = 256;

/// How often a migration checks whether the next group can be told.
const PACE_INTERVAL: Duration = Duration::from_millis(10);

/// Where streams go, and by when.
#[derive(Debug)]
pub(super) struct StreamMigration {
    /// URLs of the target nodes.
    nodes: Mutex<Vec<String>>,
    streams: Streams,
    /// Whether streams that stay are closed.
    closes: bool,
    pub(super) window: Duration,
    begun: Instant,
    /// The streams that the node had then.
    open: usize,
    /// Those that were told to move, and are still open.
    moving: TaskTracker,
}

/// Which streams move.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Streams {
    /// This fraction of all.
    Share(f64),
    /// This fraction of those that were open in a generation, for a [new node](super::cluster::draw).
    Drawn(Generation, f64),
    /// Those that make somebody a member of a topic.
    Members,
}

/// The time between two migrations, by the number of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub(super) struct Generation(u32);

impl StreamMigration {
    /// The nodes in a random order, for one stream to try.
    pub(super) fn nodes(&self) -> Vec<String> {
        let mut nodes = self.nodes.lock().expect(LOCK).clone();
        fastrand::shuffle(&mut nodes);
        nodes
    }

    pub(super) fn is_for_all(&self) -> bool {
        matches!(self.streams, Streams::Share(1.0..))
    }

    pub(super) fn is_for_members(&self) -> bool {
        self.streams == Streams::Members
    }

    pub(super) fn is_draw(&self) -> bool {
        matches!(self.streams, Streams::Drawn(..))
    }

    /// When to close a stream that is told now, if it is still open.
    pub(super) fn end(&self) -> Option<Instant> {
        self.closes.then(|| Instant::now() + self.window.mul_f64(0.5 + 0.5 * fastrand::f64()))
    }

    /// How many streams of a group move.
    fn per_group(&self) -> f64 {
        let share = match self.streams {
            Streams::Share(share) | Streams::Drawn(_, share) => share,
            Streams::Members => 1.0,
        };
        share * to_f64(self.open as u64) / f64::from(GROUPS)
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
    /// Each wakes the streams of one group.
    groups: Vec<Arc<Notify>>,
    next_group: AtomicU8,
    /// The groups below this number have yet to be told of the latest migration.
    untold: watch::Sender<u16>,
    streams: TaskTracker,
}

impl Default for StreamMigrations {
    fn default() -> Self {
        let (latest, count, next_group, untold, streams) = Default::default();
        Self { latest, count, groups: (0..GROUPS).map(|_| Arc::default()).collect(), next_group, untold, streams }
    }
}

impl StreamMigrations {
    /// Sends a share of the streams to these nodes within a window.
    pub(super) fn begin(&self, nodes: Vec<String>, share: f64, window: Duration) {
        self.announce(nodes, Streams::Share(share), window, true);
    }

    /// As [`Self::begin`], for the streams of members.
    pub(super) fn begin_for_members(&self, nodes: Vec<String>, window: Duration, closes: bool) {
        self.announce(nodes, Streams::Members, window, closes);
    }

    /// As [`Self::begin`], but leaves out the streams that were opened after a generation.
    pub(super) fn begin_draw(&self, nodes: Vec<String>, opened_by: Generation, share: f64, window: Duration) {
        self.announce(nodes, Streams::Drawn(opened_by, share), window, true);
    }

    pub(super) fn generation(&self) -> Generation {
        Generation(self.count.load(Ordering::Acquire))
    }

    fn announce(&self, nodes: Vec<String>, streams: Streams, window: Duration, closes: bool) {
        let (nodes, open, moving) = (Mutex::new(nodes), self.streams.len(), TaskTracker::new());
        let migration = StreamMigration { nodes, streams, closes, window, begun: Instant::now(), open, moving };
        let fits = |untold: &u16| f64::from(GROUPS - untold) * migration.per_group() <= f64::from(STREAMS_AT_ONCE);
        let untold = (0..GROUPS).find(fits).unwrap_or(GROUPS);
        let mut latest = self.latest.lock().expect(LOCK);
        *latest = Some(Arc::new(migration));
        self.untold.send_replace(untold);
        self.count.fetch_add(1, Ordering::Release);
        drop(latest);
        self.groups.iter().skip(untold.into()).for_each(|group| group.notify_waiters());
    }

    /// Waits until all streams are closed, or were told and have had this window. No new ones may be opened.
    pub(super) async fn wait_for_streams(&self, window: Duration) {
        self.streams.close();
        tokio::select! {
            () = self.streams.wait() => {}
            () = self.wait_for_last_window(window) => {}
        }
    }

    /// Waits until all streams were told of the latest migration, and have had this window.
    pub(super) async fn wait_for_last_window(&self, window: Duration) {
        let _ = self.untold.subscribe().wait_for(|untold| *untold == 0).await;
        sleep(window).await;
    }

    /// Creates the listener for a new stream, which holds it while it is open.
    pub(super) fn listen(&self) -> MigrationListener {
        let (opened, group) = (self.generation(), self.next_group.fetch_add(1, Ordering::Relaxed));
        let (begun, open) = (self.told(group), self.streams.token());
        MigrationListener { begun, group, opened, seen: opened, _open: open, moving: None }
    }

    fn told(&self, group: u8) -> Pin<Box<OwnedNotified>> {
        Box::pin(Arc::clone(self.groups.get(usize::from(group)).expect("one for each byte")).notified_owned())
    }

    /// Tells the groups that had to wait, each when there is room and the target nodes `can_take` more. The last window ends
    /// within `window_max` in any case. Never completes.
    async fn pace<F: Future<Output = bool>>(&self, window_max: Duration, can_take: impl Fn(Arc<StreamMigration>) -> F) {
        let mut changes = self.untold.subscribe();
        while let Ok(untold) = changes.wait_for(|untold| *untold > 0).await.map(|untold| *untold) {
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
                _ = timeout(time_left / u32::from(untold), turn) => {}
            }
            self.untold.send_modify(|untold| *untold = untold.saturating_sub(1));
            let told = usize::from(*self.untold.borrow());
            self.groups.get(told).into_iter().for_each(|group| group.notify_waiters());
        }
    }
}

impl Node {
    /// Never completes.
    pub(super) async fn pace_migrations(self) {
        let can_take = |migration| self.can_take_streams(migration);
        self.inner.migrations.pace(self.inner.settings.move_window_max, can_take).await;
    }

    async fn can_take_streams(&self, migration: Arc<StreamMigration>) -> bool {
        // The streams that were told last count as moving only once they have run, which they do before this task.
        let _ = self.inner.settings.fan_out.spawn(async {}).await;
        let cluster = self.cluster();
        let with_room = self.nodes_with_room(&cluster);
        let mut urls = migration.nodes.lock().expect(LOCK);
        // In a rolling restart, an empty node may have come up just after this one began to stop.
        if migration.is_for_all() && !with_room.is_empty() {
            *urls = with_room;
        }
        let is_overloaded = |id| self.inner.peer_health.report(id).is_some_and(|report| report.overloaded);
        !cluster.nodes.iter().any(|node| urls.contains(&node.client_url) && is_overloaded(node.id))
    }
}

/// Notifies one stream of migrations.
#[derive(Debug)]
pub(super) struct MigrationListener {
    begun: Pin<Box<OwnedNotified>>,
    group: u8,
    opened: Generation,
    /// It has seen the migrations before this one.
    seen: Generation,
    _open: TaskTrackerToken,
    moving: Option<TaskTrackerToken>,
}

impl MigrationListener {
    /// Completes when the stream's group is told of a migration.
    pub(super) async fn begun(&mut self, migrations: &StreamMigrations) {
        self.begun.as_mut().await;
        // Re-armed before the stream checks for the migration, so that none is missed.
        self.begun = migrations.told(self.group);
    }

    /// The latest migration, if it is new, this stream's turn has come, and it is picked to move.
    pub(super) fn take(&mut self, migrations: &StreamMigrations) -> Option<Arc<StreamMigration>> {
        if migrations.generation() == self.seen {
            return None;
        }
        let latest = migrations.latest.lock().expect(LOCK);
        if u16::from(self.group) < *migrations.untold.borrow() {
            return None;
        }
        self.seen = migrations.generation();
        latest.clone().filter(|migration| match migration.streams {
            Streams::Share(share) => fastrand::f64() < share,
            Streams::Drawn(opened_by, share) => self.opened <= opened_by && fastrand::f64() < share,
            Streams::Members => true,
        })
    }

    /// The stream counts as on the move until it is closed.
    pub(super) fn follow(&mut self, migration: &StreamMigration) {
        self.moving = Some(migration.moving.token());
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
        streams.iter_mut().filter_map(|stream| stream.take(migrations)).count()
    }

    #[test]
    fn a_share_of_the_streams_migrates_and_each_is_considered_once() {
        let migrations = StreamMigrations::default();
        let mut streams: Vec<_> = (0..1_000).map(|_| migrations.listen()).collect();
        assert_eq!(count_migrating(&mut streams, &migrations), 0);
        migrations.begin(Vec::new(), 0.25, WINDOW);
        // Nine standard deviations on either side.
        let migrating = count_migrating(&mut streams, &migrations);
        assert!((127..373).contains(&migrating), "{migrating} of 1,000");
        assert_eq!(count_migrating(&mut streams, &migrations), 0);
        assert!(migrations.listen().take(&migrations).is_none(), "it was opened later");
        migrations.begin(Vec::new(), 1.0, WINDOW);
        assert_eq!(count_migrating(&mut streams, &migrations), 1_000);
    }

    #[test]
    fn a_stream_that_comes_back_is_not_drawn_again() {
        let migrations = StreamMigrations::default();
        let (mut old, first) = (migrations.listen(), migrations.generation());
        migrations.begin_draw(Vec::new(), first, 0.0, WINDOW);
        let mut returned = migrations.listen();
        migrations.begin_draw(Vec::new(), first, 1.0, WINDOW);
        assert!(old.take(&migrations).is_some() && returned.take(&migrations).is_none());
    }

    #[test]
    fn a_waiting_stream_is_woken_for_each_migration() {
        let migrations = StreamMigrations::default();
        let mut stream = migrations.listen();
        for _ in 0..2 {
            assert!(stream.begun(&migrations).now_or_never().is_none());
            migrations.begin(Vec::new(), 1.0, WINDOW);
            assert!(stream.begun(&migrations).now_or_never().is_some());
            assert!(stream.take(&migrations).is_some());
        }
    }

    /// The most of 25,600 streams that are on the move at a time, and the seconds until all were told. Each second, up to
    /// `rate` of them close.
    async fn drain(rate: usize, can_take: bool, window_max: Duration) -> (usize, u64) {
        let migrations = StreamMigrations::default();
        let (mut waiting, mut moving) = (Vec::from_iter((0..25_600).map(|_| migrations.listen())), Vec::new());
        migrations.begin(Vec::new(), 1.0, WINDOW);
        let (begun, mut most) = (Instant::now(), 0);
        let streams = async {
            while !waiting.is_empty() {
                let mut untold = migrations.untold.subscribe();
                let is_told = |stream: &mut MigrationListener| {
                    stream.take(&migrations).inspect(|migration| stream.follow(migration)).is_some()
                };
                moving.extend(waiting.extract_if(.., is_told));
                most = most.max(moving.len());
                let second = begun.elapsed().as_secs();
                let _ = timeout_at(begun + Duration::from_secs(second + 1), untold.changed()).await;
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
            migrations.begin(vec!["overloaded".to_owned()], 1.0, WINDOW);
            sleep(3 * PACE_INTERVAL / 2).await;
            migrations.begin(vec!["empty".to_owned()], 1.0, WINDOW);
            let (begun, mut untold) = (Instant::now(), migrations.untold.subscribe());
            untold.changed().await.unwrap();
            begun.elapsed()
        };
        tokio::select! {
            () = migrations.pace(100 * WINDOW, can_take) => unreachable!("it never completes"),
            waited = replace => assert_eq!(waited, PACE_INTERVAL),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn streams_are_closed_in_the_second_half_of_the_window() {
        let migration = StreamMigration {
            nodes: Mutex::default(),
            streams: Streams::Share(1.0),
            closes: true,
            window: WINDOW,
            begun: Instant::now(),
            open: 1,
            moving: TaskTracker::new(),
        };
        for _ in 0..100 {
            let end = migration.end().expect("it closes") - migration.begun;
            assert!((WINDOW / 2..=WINDOW).contains(&end), "{end:?}");
        }
    }
}
