//! Sending streams to other nodes: all of them before a stop, some of them when another node has fewer, and those
//! of members when this node is [isolated](super::presence::isolation).
//!
//! Each stream immediately gets a `repl.move` event with the target nodes. A client that supports it reconnects in the
//! first third of the migration window. Streams that are still open in the second half are closed one by one, and their
//! clients reconnect elsewhere as after any other disconnect.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::futures::OwnedNotified;
use tokio::time::{Instant, timeout};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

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
}

/// Which streams move.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Streams {
    /// This fraction of all.
    Share(f64),
    /// Those that make somebody a member of a topic.
    Members,
}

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

    /// When to close a stream that is still open.
    pub(super) fn end(&self) -> Option<Instant> {
        self.closes.then(|| self.begun + self.window.mul_f64(0.5 + 0.5 * fastrand::f64()))
    }
}

/// Announces migrations to all streams of a node.
#[derive(Debug, Default)]
pub(super) struct StreamMigrations {
    latest: Mutex<Option<Arc<StreamMigration>>>,
    /// The number of migrations so far. Lets streams check for a new one without the lock.
    count: AtomicU64,
    begun: Arc<Notify>,
    streams: TaskTracker,
}

impl StreamMigrations {
    /// Sends a share of the streams to these nodes within a window.
    pub(super) fn begin(&self, nodes: Vec<String>, share: f64, window: Duration) {
        self.announce(StreamMigration {
            nodes,
            streams: Streams::Share(share),
            closes: true,
            window,
            begun: Instant::now(),
        });
    }

    /// As [`Self::begin`], for the streams of members.
    pub(super) fn begin_for_members(&self, nodes: Vec<String>, window: Duration, closes: bool) {
        self.announce(StreamMigration { nodes, streams: Streams::Members, closes, window, begun: Instant::now() });
    }

    fn announce(&self, migration: StreamMigration) {
        let mut latest = self.latest.lock().expect(LOCK);
        *latest = Some(Arc::new(migration));
        self.count.fetch_add(1, Ordering::Release);
        drop(latest);
        self.begun.notify_waiters();
    }

    /// Waits until all streams are closed. No new ones may be opened.
    pub(super) async fn wait_for_streams(&self, limit: Duration) {
        self.streams.close();
        let _ = timeout(limit, self.streams.wait()).await;
    }

    /// Creates the listener for a new stream, which holds it while it is open.
    pub(super) fn listen(&self) -> MigrationListener {
        MigrationListener {
            begun: Box::pin(Arc::clone(&self.begun).notified_owned()),
            seen: self.count.load(Ordering::Acquire),
            _open: self.streams.token(),
        }
    }
}

/// Notifies one stream of migrations.
#[derive(Debug)]
pub(super) struct MigrationListener {
    begun: Pin<Box<OwnedNotified>>,
    /// How many migrations it has seen.
    seen: u64,
    _open: TaskTrackerToken,
}

impl MigrationListener {
    /// Completes when a migration begins.
    pub(super) async fn begun(&mut self, migrations: &StreamMigrations) {
        self.begun.as_mut().await;
        // Re-armed before the stream checks for the migration, so that none is missed.
        self.begun = Box::pin(Arc::clone(&migrations.begun).notified_owned());
    }

    /// The latest migration, if it is new and this stream is picked to move.
    pub(super) fn take(&mut self, migrations: &StreamMigrations) -> Option<Arc<StreamMigration>> {
        if migrations.count.load(Ordering::Acquire) == self.seen {
            return None;
        }
        let latest = migrations.latest.lock().expect(LOCK);
        self.seen = migrations.count.load(Ordering::Acquire);
        latest.clone().filter(|migration| match migration.streams {
            Streams::Share(share) => fastrand::f64() < share,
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

    #[test]
    fn streams_are_closed_in_the_second_half_of_the_window() {
        let migration = StreamMigration {
            nodes: Vec::new(),
            streams: Streams::Share(1.0),
            closes: true,
            window: WINDOW,
            begun: Instant::now(),
        };
        for _ in 0..100 {
            let end = migration.end().expect("it closes") - migration.begun;
            assert!((WINDOW / 2..=WINDOW).contains(&end), "{end:?}");
        }
    }
}
