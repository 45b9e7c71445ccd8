//! `repl::storage` as released in 64f7c26. This file never changes: see [`super`].

use std::error::Error;
use std::fmt::Debug;
use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use repl::domain::{LogIndex, NodeId};
use repl::histogram::DurationHistogram;
use repl::storage::{
    BootstrapPlanFile, Change, DataDir, DataDirError, Export, Identity, KEY_BYTES_MAX, Log, LogError, LogFailure,
    LogMetrics, LogOptions, LogState, PlanFile, Row, Rows, Store, StoreError, VALUE_BYTES_MAX, exported_rows,
    verify_export,
};
use tokio::sync::watch;
use uuid::Uuid;

const _: usize = KEY_BYTES_MAX;
const _: usize = VALUE_BYTES_MAX;
const _: fn(&Path) -> Result<(), StoreError> = verify_export;
fn call_exported_rows(file: &Path) -> Result<impl Iterator<Item = Result<Row, StoreError>>, StoreError> {
    exported_rows(file)
}

implements! { BootstrapPlanFile: Send + Sync + Debug + Clone }
const _: fn(&BootstrapPlanFile) -> Result<Option<Vec<u8>>, DataDirError> = BootstrapPlanFile::read;
const _: fn(&BootstrapPlanFile, &[u8]) -> Result<(), DataDirError> = BootstrapPlanFile::write;
const _: fn(&BootstrapPlanFile) -> Result<(), DataDirError> = BootstrapPlanFile::remove;
const _: fn(&BootstrapPlanFile, String) -> DataDirError = BootstrapPlanFile::damaged;

variants! { Change {
    Put { key: Vec<u8>, value: Vec<u8> }, Delete { key: Vec<u8> },
    DeleteRange { keys: RangeInclusive<Vec<u8>>, keep_last: bool },
} }
implements! { Change: Send + Sync + Debug + Clone + Eq }

implements! { DataDir: Send + Sync + Debug }
const _: fn(&Path) -> Result<DataDir, DataDirError> = DataDir::open;
const _: fn(&DataDir) -> Result<Option<Identity>, DataDirError> = DataDir::identity;
const _: fn(&DataDir, &Identity) -> Result<(), DataDirError> = DataDir::write_identity;
const _: fn(&DataDir) -> &Path = DataDir::path;
const _: fn(&DataDir) -> PathBuf = DataDir::log_dir;
const _: fn(&DataDir) -> PathBuf = DataDir::state_dir;
const _: fn(&DataDir) -> PathBuf = DataDir::incoming_dir;
const _: fn(&DataDir) -> PathBuf = DataDir::export_dir;
const _: fn(&DataDir) -> BootstrapPlanFile = DataDir::plan_file;
const _: fn(&DataDir) -> Vec<String> = DataDir::peers;
const _: fn(&DataDir, &[String]) -> Result<(), DataDirError> = DataDir::save_peers;

variants! { DataDirError {
    InUse { path: PathBuf }, NotOurs { path: PathBuf, found: PathBuf }, Version { file: PathBuf, found: u32 },
    Damaged { file: PathBuf, what: String }, Io { doing: &'static str, path: PathBuf, source: io::Error },
} }
implements! { DataDirError: Send + Sync + Error }

fields! { Export { file: PathBuf, bytes: u64, rows: u64, digest: [u8; 32] } }
implements! { Export: Send + Sync + Debug + Clone + Eq }

fields! { Identity { cluster: Uuid, node: NodeId } }
implements! { Identity: Send + Sync + Debug + Copy + Eq }

implements! { Log: Send + Sync + Debug + Clone }
const _: fn(&Path, LogOptions) -> Result<Log, LogError> = Log::open;
const _: fn(&Log, Bytes) = Log::save_committed;
const _: fn(&Log, LogIndex, LogIndex, Option<u64>) -> Result<Vec<(LogIndex, Bytes)>, LogError> = Log::read;
const _: fn(&Log, LogIndex, LogIndex, Option<u64>) -> Option<Vec<(LogIndex, Bytes)>> = Log::read_cached;
const _: fn(&Log) -> LogState = Log::state;
const _: fn(&Log, u64) -> Option<LogIndex> = Log::last_before;
const _: fn(&Log) -> watch::Receiver<Option<LogFailure>> = Log::failed;
const _: fn(&Log) -> watch::Receiver<Option<String>> = Log::full;
const _: fn(&Log) = Log::fail_on_full_disk;
const _: fn(&Log) -> LogMetrics = Log::metrics;
const _: fn(&Log) = Log::give_up;
fn log_append(it: &Log, entries: Vec<(LogIndex, Bytes)>, done: impl FnOnce(io::Result<()>) + Send + 'static) {
    Log::append(it, entries, done);
}
fn log_save_vote(it: &Log, vote: Bytes, done: impl FnOnce(io::Result<()>) + Send + 'static) {
    Log::save_vote(it, vote, done);
}
fn log_truncate_from(it: &Log, from: LogIndex, done: impl FnOnce(io::Result<()>) + Send + 'static) {
    Log::truncate_from(it, from, done);
}
fn log_purge(it: &Log, upto: LogIndex, log_id: Bytes, done: impl FnOnce(io::Result<()>) + Send + 'static) {
    Log::purge(it, upto, log_id, done);
}

variants! { LogError {
    Io { action: &'static str, path: PathBuf, source: io::Error },
    Damaged { file: PathBuf, offset: u64, what: &'static str }, Missing { file: PathBuf },
    Version { file: PathBuf, found: u32 },
} }
implements! { LogError: Send + Sync + Error }
implements! { io::Error: From<LogError> }

implements! { LogFailure: Send + Sync + Error + Clone }

fields! { LogMetrics {
    entries: u64, bytes: u64, fsyncs: DurationHistogram, segments: u64, disk_bytes: u64, cached_bytes: u64,
    queued_records: u64,
} }
implements! { LogMetrics: Send + Sync + Debug + Clone + Default }

fields! { LogOptions { segment_bytes: u64, cache_bytes: u64, sync: fn(&File) -> io::Result<()> } }
implements! { LogOptions: Send + Sync + Debug + Clone + Default }

fields! { LogState {
    first: LogIndex, next: LogIndex, purged: Option<(LogIndex, Bytes)>, vote: Option<Bytes>, committed: Option<Bytes>,
} }
implements! { LogState: Send + Sync + Debug + Clone + Default + Eq }
const _: fn(&LogState) -> bool = LogState::is_blank;
const _: fn(&LogState) -> Option<LogIndex> = LogState::last;

implements! { Rows: Send + Sync + Debug + Iterator<Item = Result<(Vec<u8>, Vec<u8>), StoreError>> }

implements! { Store: Send + Sync + Debug + Clone }
const _: fn(&Path) -> Result<Store, StoreError> = Store::open;
const _: fn(&Path) -> Result<Store, StoreError> = Store::open_without_sync;
const _: fn(&Path) -> Result<PathBuf, StoreError> = Store::quarantine;
const _: fn(&Store, &[u8]) -> Result<Option<Vec<u8>>, StoreError> = Store::get;
const _: fn(&Store, &RangeInclusive<Vec<u8>>) -> Result<Option<Row>, StoreError> = Store::last;
const _: fn(&Store, &[u8], &[u8], bool) -> Rows = Store::range;
const _: fn(&Store) -> Rows = Store::all;
const _: fn(&Store) -> Result<u64, StoreError> = Store::size_on_disk;
const _: fn(&Store, u64) -> Result<bool, StoreError> = Store::reserve;
const _: fn(&Store, &Path) -> Result<Export, StoreError> = Store::export;
const _: fn(&Store, &Path) -> Result<Store, StoreError> = Store::import;
const _: fn(&Path) -> Result<PathBuf, StoreError> = Store::set_aside;
fn store_open_with_sync_hook(dir: &Path, synced: impl Fn() + Send + Sync + 'static) -> Result<Store, StoreError> {
    Store::open_with_sync_hook(dir, synced)
}
fn store_commit(it: &Store, changes: impl IntoIterator<Item = Change>) -> Result<(), StoreError> {
    Store::commit(it, changes)
}
fn store_open_told(dir: &Path, synced: impl Fn() + Send + Sync + 'static) -> Result<Store, StoreError> {
    Store::open_told(dir, synced)
}

variants! { StoreError {
    Locked { dir: PathBuf }, Version { path: PathBuf, found: u32, known: u32 }, Damaged { dir: PathBuf, what: String },
    BadExport { file: PathBuf, what: String }, TooLarge { what: &'static str, len_bytes: usize }, Replaced,
    Io { doing: &'static str, path: PathBuf, source: io::Error },
} }
implements! { StoreError: Send + Sync + Error }

same! { PlanFile = BootstrapPlanFile }
same! { Row = (Vec<u8>, Vec<u8>) }
