//! A node as a member of its cluster: forming or joining it, its status and health, repairs, and leaving it.
//!
//! | file | content |
//! |---|---|
//! | `seeds`, `bootstrap`, `join` | finding other nodes, bootstrapping a cluster with them, or joining theirs |
//! | `admin_command` | sends an operator's commands to the leader |
//! | `status`, `report`, `cpu` | the status of all nodes |
//! | `formats`, `upgrade` | when a data format may begin, and who is too old for it |
//! | `readiness` | whether this node serves, and whether the next one may be stopped |
//! | `monitor`, `removals` | the health of the cluster, its events and its load |
//! | `balance`, `draw` | evens out the streams of the nodes |
//! | `drain` | a graceful stop |
//! | `ephemeral` | a node that leaves when it stops, and joins anew when it was removed |
//! | `capacity` | refuses publishes before disks are full |
//! | `repair` | finds damage on this node's disk, and repairs it from other nodes |
//! | `verify` | checks that all nodes hold the same data |
//! | `backup`, `disaster_recovery` | backups; a new cluster from one, or after the majority is lost |
//! | `wire` | the calls between nodes that these need |

pub(super) mod admin_command;
mod ask_all;
pub(super) mod backup;
pub(super) mod balance;
pub(super) mod bootstrap;
pub(super) mod capacity;
pub(super) mod cpu;
pub(super) mod disaster_recovery;
pub(super) mod drain;
pub(super) mod draw;
mod ephemeral;
pub(super) mod formats;
pub(super) mod join;
pub(super) mod monitor;
pub(super) mod readiness;
mod removals;
pub(super) mod repair;
mod report;
pub(super) mod seeds;
pub(super) mod status;
pub(super) mod upgrade;
pub(super) mod verify;
pub(crate) mod wire;
