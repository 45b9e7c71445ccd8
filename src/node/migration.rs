//! Sending streams to other nodes: all of them before a stop, some of them when another node has fewer, and those
//! of members when this node is [isolated](super::presence::isolation).
//!
//! Each stream gets a `repl.move` event with the target nodes, which begins its window. A client that supports it reconnects
//! in the first third. Streams that are still open in the second half are closed one by one, and their clients reconnect
//! elsewhere as after any other disconnect.
//!
//! Up to [`STREAMS_AT_ONCE`] are told at once. The rest follow in *groups*, as fast as the target nodes take them.

use std::pin::Pin;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::futures::OwnedNotified;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Node;
use super::cluster::balance::to_f64;
use super::overload::{STREAM_COST, STREAMS_AT_ONCE};

/// New streams join the groups in turn. There is one for each value of a byte.
const GROUPS: u16 = 256;

/// How many times slower streams are sent while a target node is overloaded.
const OVERLOAD_SLOWDOWN: f64 = 10.0;

/// Where streams go, and by when.
#[derive(Debug)]
pub(super) struct StreamMigration {
    /// URLs of the target nodes.
    nodes: Vec<String>,
    streams: Streams,
    /// Whether streams that stay are closed.
    closes: bool,
    pub(super) window: Duration,
    begun: Instant,
    /// The streams that the node had then.
    open: usize,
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
        let mut nodes = self.nodes.clone();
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
        let open = self.streams.len();
        let migration = StreamMigration { nodes, streams, closes, window, begun: Instant::now(), open };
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
        MigrationListener { begun: self.told(group), group, opened, seen: opened, _open: self.streams.token() }
    }

    fn told(&self, group: u8) -> Pin<Box<OwnedNotified>> {
        Box::pin(Arc::clone(self.groups.get(usize::from(group)).expect("one for each byte")).notified_owned())
    }

    /// Tells the groups that had to wait. `cores`: how many the target nodes can spare now. The last window ends within
    /// `window_max`, whatever they can. Never completes.
    async fn pace(&self, window_max: Duration, cores: impl Fn(&[String]) -> f64) {
        let mut changes = self.untold.subscribe();
        while let Ok(untold) = changes.wait_for(|untold| *untold > 0).await.map(|untold| *untold) {
            let Some(migration) = self.latest.lock().expect(LOCK).clone() else { return };
            let time_left = window_max.saturating_sub(migration.window + migration.begun.elapsed());
            let needed = STREAM_COST.mul_f64(migration.per_group() / cores(&migration.nodes));
            sleep(needed.min(time_left / u32::from(untold))).await;
            self.untold.send_modify(|untold| *untold = untold.saturating_sub(1));
            let told = usize::from(*self.untold.borrow());
            self.groups.get(told).into_iter().for_each(|group| group.notify_waiters());
        }
    }
}

impl Node {
    /// Never completes.
    pub(super) async fn pace_migrations(self) {
        let cores = |urls: &[String]| {
            let targets = || self.cluster().nodes.into_iter().filter(|node| urls.contains(&node.client_url));
            let is_overloaded = |id| self.inner.peer_health.report(id).is_some_and(|report| report.overloaded);
            let cores = f64::from(targets().map(|node| node.cores).sum::<u32>().max(1));
            if targets().any(|node| is_overloaded(node.id)) { cores / OVERLOAD_SLOWDOWN } else { cores }
        };
        self.inner.migrations.pace(self.inner.settings.move_window_max, cores).await;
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
}

const LOCK: &str = "nothing panics while it is held";

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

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

    /// How many of 25,600 streams are told at once and after two seconds, and the seconds until the last window ends.
    async fn drain(cores: f64, window_max: Duration) -> (usize, usize, u64) {
        let migrations = StreamMigrations::default();
        let mut streams: Vec<_> = (0..25_600).map(|_| migrations.listen()).collect();
        migrations.begin(Vec::new(), 1.0, WINDOW);
        let (begun, at_once) = (Instant::now(), count_migrating(&mut streams, &migrations));
        let watch = async {
            sleep(Duration::from_millis(2_005)).await;
            let soon = count_migrating(&mut streams, &migrations);
            migrations.wait_for_streams(WINDOW).await;
            assert!(streams.iter_mut().all(|stream| stream.begun(&migrations).now_or_never().is_some()));
            assert_eq!(at_once + soon + count_migrating(&mut streams, &migrations), streams.len());
            (at_once, soon, begun.elapsed().as_secs())
        };
        tokio::select! {
            () = migrations.pace(window_max, |_| cores) => unreachable!("it never completes"),
            seen = tokio::task::unconstrained(watch) => seen,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_streams_move_as_fast_as_the_others_take_them_but_within_the_longest_window() {
        assert_eq!(drain(1.0, 10 * WINDOW).await, (10_000, 5_000, 16));
        assert_eq!(drain(0.1, 10 * WINDOW).await, (10_000, 500, 72));
        assert_eq!(drain(0.1, WINDOW + Duration::from_millis(15_600)).await, (10_000, 2_000, 25));
        assert_eq!(drain(0.1, Duration::ZERO).await, (10_000, 15_600, 12));
    }

    #[tokio::test(start_paused = true)]
    async fn streams_are_closed_in_the_second_half_of_the_window() {
        let migration = StreamMigration {
            nodes: Vec::new(),
            streams: Streams::Share(1.0),
            closes: true,
            window: WINDOW,
            begun: Instant::now(),
            open: 1,
        };
        for _ in 0..100 {
            let end = migration.end().expect("it closes") - migration.begun;
            assert!((WINDOW / 2..=WINDOW).contains(&end), "{end:?}");
        }
    }
}
