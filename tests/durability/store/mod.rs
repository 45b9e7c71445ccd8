//! The checkpoint store: its workloads (bulky commits, imports, mixed row sizes), a model, exports, and crashes.

mod crash;
mod export;
mod files;
// Numbered test commits.
mod generations;
mod model;
mod workload;

pub(crate) use workload::{Bulky, Imported, Mixed, StoreWorkload};
