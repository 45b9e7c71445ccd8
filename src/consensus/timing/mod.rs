//! Time in consensus: openraft's clock and timers, the backoff of elections, and cluster time.

pub(super) mod election_backoff;
pub(super) mod log_clock;
pub(super) mod runtime;
