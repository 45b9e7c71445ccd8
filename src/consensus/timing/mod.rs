//! Time in consensus: openraft's clock and timers, their adaptation to slow disks and busy nodes, and cluster time.

pub(super) mod busy_leader;
pub(super) mod election_backoff;
pub(super) mod log_clock;
pub(super) mod runtime;
pub(super) mod stalls;
