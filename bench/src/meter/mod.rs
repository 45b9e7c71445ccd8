//! Measurements: CPU time, memory and metrics of the servers, latencies, and the machine.

pub(crate) mod affinity;
pub(crate) mod counts;
pub(crate) mod disk;
pub(crate) mod histogram;
pub(crate) mod machine;
pub(crate) mod process;
