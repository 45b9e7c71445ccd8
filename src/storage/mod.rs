//! What a node keeps on disk: its identity, the Raft log, and the checkpoint store.
//!
//! Storage handles only bytes and [`LogIndex`](crate::domain::LogIndex) values. It knows neither Raft's types nor the
//! content of log entries. It relies on [`crate::state`] to interpret rows (the store's key-value pairs): to tell
//! packed rows from metadata rows, to summarize a row, and to find a row's evicted records.

mod data_dir;
mod descriptors;
mod durable;
mod log;
mod set_aside;
mod space;
mod store;

pub(crate) use data_dir::UnfinishedCommand;
pub use data_dir::{BootstrapPlanFile, DataDir, DataDirError, Identity};
pub(crate) use descriptors::lacks_descriptors;
pub(crate) use durable::link_into;
pub(crate) use log::SalvagedLog;
pub use log::{Log, LogError, LogFailure, LogMetrics, LogOptions, LogState};
pub(crate) use set_aside::SetAside;
pub(crate) use space::{Ballast, Space};
pub use store::{
    Change, Export, KEY_BYTES_MAX, Row, Rows, Store, StoreError, VALUE_BYTES_MAX, exported_rows, verify_export,
};
pub(crate) use store::{
    DamagedRow, DeadBytes, FrozenRows, Import, ImportJournal, ResumableImport, SalvagedStore, Staging, VirtualExport,
    disk_bytes_for_import,
};
