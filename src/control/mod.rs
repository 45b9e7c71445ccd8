//! The decisions of a node's control loops.
//!
//! A *controller* owns its state, reads an immutable [`ClusterState`], and returns what to do. It has no node, no clock and no
//! I/O, so table tests cover each threshold without a disk or a timer. The tasks that call the controllers and carry out
//! their decisions are in [`crate::node`]. Raft's safety depends on none of this.
//!
//! | file | content |
//! |---|---|
//! | `cluster_state` | what a node knows at one moment, and which voters are a majority |
//! | `timing` | the durations that depend on each other |
//! | `failure_detector`, `report` | which peers respond, what they report, and when this node was paused |
//! | `connection_checks` | between which nodes no new connection can be opened |
//! | `join_problems` | why a node has not joined yet, and when to log that |
//! | `readiness`, `link_wait` | whether the node serves, and whether the next node may be stopped |
//! | `capacity` | whether the disks have room for a publish, or for changes of topics |
//! | `monitor`, `removals` | the health of the cluster, its events and its load |
//! | `grace`, `isolation` | when absent users leave, and when a node that can't write or deliver sends its streams away |
//! | `rebalancer` | how many streams move, and where to |
//! | `upgrade` | when a data format may begin automatically |
//! | `policies` | when the declared policies are set |
//! | `backup` | when a backup stops waiting for its node, and when it has stalled |

pub(crate) mod backup;
pub(crate) mod capacity;
mod cluster_state;
pub(crate) mod connection_checks;
pub(crate) mod failure_detector;
pub(crate) mod grace;
pub(crate) mod isolation;
pub(crate) mod join_problems;
mod link_wait;
pub(crate) mod monitor;
pub(crate) mod policies;
pub(crate) mod readiness;
pub(crate) mod rebalancer;
mod removals;
pub(crate) mod report;
#[cfg(test)]
mod testing;
pub(crate) mod timing;
pub(crate) mod upgrade;

pub use self::cluster_state::NodeState;
pub(crate) use self::cluster_state::{ClusterState, LocalState, Member};
