//! Imitates a cloud on one machine: volumes with a limited rate, and distance between nodes.
//!
//! Both work outside of the node's process, so they apply to any release.

mod delay_line;
mod fuse;
mod limits;
mod relay;
mod volume;

pub(crate) use self::limits::Disk;
pub(super) use self::relay::Relay;
pub(crate) use self::volume::{SERVE_VOLUME, Volume, serve as serve_volume};

/// The disks and the network of a `repl` cluster. The default imitates nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cloud {
    pub(crate) disk: Disk,
    /// The round-trip time between any two nodes. Clients have no delay.
    pub(crate) rtt_ms: f64,
}
