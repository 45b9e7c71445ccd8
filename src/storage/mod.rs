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

pub use data_dir::DataDirError;
pub(crate) use data_dir::{BootstrapPlanFile, DataDir, Identity, UnfinishedCommand};
pub(crate) use descriptors::lacks_descriptors;
pub(crate) use durable::link_into;
pub use log::{Log, LogError, LogOptions, LogState};
pub(crate) use log::{LogFailure, LogMetrics, SalvagedLog};
pub(crate) use set_aside::SetAside;
pub(crate) use space::{Ballast, Space};
pub use store::{Change, Export, KEY_BYTES_MAX, Row, Store, StoreError, VALUE_BYTES_MAX};
pub(crate) use store::{
    DamagedRow, DeadBytes, FrozenRows, Import, ImportJournal, ResumableImport, SalvagedStore, Staging, VirtualExport,
    disk_bytes_for_import, exported_rows,
};
