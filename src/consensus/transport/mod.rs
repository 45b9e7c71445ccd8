//! Raft's calls between nodes: sending them, answering them, and their encoding.

pub(crate) mod call;
pub(super) mod latency;
pub(super) mod network;
pub(super) mod peers;
pub(super) mod piggyback;
pub(super) mod receive;
pub(super) mod round_trips;
pub(crate) mod wire;
