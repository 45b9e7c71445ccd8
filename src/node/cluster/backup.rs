//! Backups. A backup is read from the store while it is sent, so the files that it needs stay on disk until it ends.

use std::future::pending;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};
use tracing::warn;

use crate::consensus::{BackupLabel, Headroom, SnapshotError};
use crate::control::backup::{CatchUp, CatchUpError, ENDED_AFTER, Stall, stall};
use crate::domain::NodeId;
use crate::health::Finding;
use crate::node::{DiskCapacity, Node, Observer};
use crate::state::eviction::OmittedRecords;
use crate::state::{Command, Machine};
use crate::storage::{DataDir, StoreError, VirtualExport};
use crate::task;

/// How much of a backup is in memory at a time.
const CHUNK_BYTES: usize = 256 * 1024;

const CATCH_UP_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The timeout of one request to the leader. It is short, because a backup must also work without a majority.
const LEADER_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a node makes no backup.
#[derive(Debug, Error)]
pub(crate) enum BackupError {
    #[error(transparent)]
    CatchUp(#[from] CatchUpError),
    #[error("it is stopping")]
    Stopping,
    #[error(transparent)]
    Export(#[from] SnapshotError),
}

/// A backup that is being read.
#[derive(Debug)]
pub(crate) struct Backup {
    read_state: Arc<Mutex<BackupReadState>>,
    offset: u64,
    pub(crate) bytes: u64,
    /// How many messages the backup lacks because the store is damaged.
    pub(crate) missing_messages: u64,
    /// Whether a leader has confirmed that the backup has every write that was acknowledged before it was requested.
    pub(crate) is_recent: bool,
}

#[derive(Debug)]
struct BackupReadState {
    /// The backup's data, or `None` once the backup has been ended.
    export: Option<Arc<VirtualExport>>,
    last_read_at: Instant,
}

/// The backups that are under way.
#[derive(Debug, Default)]
pub(in crate::node) struct Backups(Mutex<Vec<Weak<Mutex<BackupReadState>>>>);

impl Node {
    /// Begins a backup. If there is a leader, it first waits until this node has caught up. A node with a damaged store
    /// refuses, unless it is the only node.
    pub(crate) async fn backup(&self) -> Result<Backup, BackupError> {
        let caught_up = self.inner.drain.applying_stopped.run_until_cancelled(self.catch_up_for_backup());
        let is_recent = caught_up.await.ok_or(BackupError::Stopping)??;
        if is_recent {
            self.apply_expiry().await;
        }

        let is_protected = DataDir::is_protected(self.inner.dir.path());
        let label = BackupLabel { cluster: self.inner.consensus.cluster(), is_protected };
        let (export, left_out) = match self.inner.consensus.export(label).await {
            Err(SnapshotError::Store(StoreError::Damaged { .. })) if self.is_only_node() => {
                self.inner.consensus.export_intact(label).await?
            }
            export => (export?, Vec::new()),
        };
        for OmittedRecords { topic, messages, keys } in &left_out {
            warn!(topic = topic.as_str(), messages, keys, "a backup lacks the oldest of a damaged topic");
        }

        let bytes = export.bytes();
        let missing_messages = left_out.iter().map(|topic| topic.messages).sum();
        let read_state =
            Arc::new(Mutex::new(BackupReadState { export: Some(Arc::new(export)), last_read_at: Instant::now() }));
        self.inner.backups.0.lock().push(Arc::downgrade(&read_state));
        Ok(Backup { read_state, offset: 0, bytes, missing_messages, is_recent })
    }

    /// Waits until this node has applied everything that is committed now. Returns `false` if there is no leader.
    async fn catch_up_for_backup(&self) -> Result<bool, BackupError> {
        let mut catch_up = CatchUp::new(Instant::now());
        let mut committed = None;
        loop {
            let confirmed = self.writer().fetch_commit_progress().await;
            committed = committed.or(confirmed);
            let applied = async {
                match committed {
                    Some(committed) => self.writer().wait_until_applied(committed.index).await,
                    None => pending().await,
                }
            };
            if timeout(CATCH_UP_CHECK_INTERVAL, applied).await.is_ok() {
                return Ok(true);
            }

            let has_refused_snapshot = self.inner.consensus.refused_snapshot().is_some();
            if !catch_up.step(&self.inner.observer.state(), confirmed.is_some(), has_refused_snapshot)? {
                return Ok(false);
            }
        }
    }

    /// Applies all expiry that is due, so that the backup omits expired data.
    async fn apply_expiry(&self) {
        let consensus = &self.inner.consensus;
        let deadline = || Instant::now() + LEADER_REQUEST_TIMEOUT;

        // Each `Tick` command expires a limited amount of data, so several may be needed. The first one also reveals
        // the leader's time, which may be behind this node's.
        let mut now = consensus.clock().now();
        while consensus.replica().read(Machine::next_expiry).is_some_and(|at| at <= now)
            && self.disk_capacity().admit_topic_change(deadline()).await
            && Box::pin(self.write(&Command::Tick, deadline())).await.is_ok()
        {
            now = now.min(consensus.replica().read(Machine::time));
        }
    }
}

impl Backup {
    /// Reads the next chunk of the backup. An empty chunk marks the end.
    pub(crate) async fn next_chunk(&mut self) -> Result<Vec<u8>, SnapshotError> {
        let export = self.read_state.lock().export.clone();
        let export =
            export.ok_or_else(|| io::Error::new(io::ErrorKind::TimedOut, "the backup was not read in time"))?;

        let offset = self.offset;
        let read = task::spawn_blocking(move || export.read(offset, CHUNK_BYTES));
        let chunk = read.await.expect("reading never panics")?;

        self.offset += chunk.len() as u64;
        self.read_state.lock().last_read_at = Instant::now();
        Ok(chunk)
    }
}

impl Drop for Backup {
    fn drop(&mut self) {
        release_export(&self.read_state);
    }
}

impl Backups {
    pub(super) fn finding(&self, node: NodeId) -> Option<Finding> {
        let has_stalled =
            self.open_backups_with_idle_time().iter().any(|(_, idle)| stall(*idle, Headroom::Plenty).is_some());
        has_stalled.then(|| Finding::backup_stalled(node, ENDED_AFTER))
    }

    /// Aborts the backups whose clients have stopped reading, since they keep deleted data on disk. Never completes.
    pub(in crate::node) async fn abort_stalled(self: Arc<Self>, observer: Arc<Observer>, capacity: Arc<DiskCapacity>) {
        loop {
            observer.next_state().await;
            for (read_state, idle) in self.open_backups_with_idle_time() {
                if stall(idle, capacity.headroom()) == Some(Stall::End) {
                    warn!(
                        "ended a backup that was not read for {} s: it kept deleted messages on disk",
                        idle.as_secs()
                    );
                    release_export(&read_state);
                }
            }
        }
    }

    /// The open backups, each with the time since its reader took a chunk.
    fn open_backups_with_idle_time(&self) -> Vec<(Arc<Mutex<BackupReadState>>, Duration)> {
        let mut all = self.0.lock();
        all.retain(|read_state| read_state.strong_count() > 0);
        let open = all.iter().filter_map(Weak::upgrade).filter(|read_state| read_state.lock().export.is_some());
        open.map(|read_state| (Arc::clone(&read_state), read_state.lock().last_read_at.elapsed())).collect()
    }
}

/// Drops a backup's export on a blocking thread, because that may delete files and free millions of rows.
fn release_export(read_state: &Mutex<BackupReadState>) {
    let export = read_state.lock().export.take();
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn_blocking(move || drop(export));
    }
}
