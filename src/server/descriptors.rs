//! The limit of open file descriptors, and the share of it for clients.

use std::os::fd::{AsFd, RawFd};

use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::warn;

use crate::platform;

/// Descriptors that are reserved for the log, the store, and connections from other nodes.
const RESERVED: u64 = 512;

/// The maximum number of descriptors to preallocate. Each takes 8 bytes of kernel memory.
const PREALLOCATED_MAX: usize = 1_000_000;

/// Grows the kernel's descriptor table to fit `connections`, by duplicating `descriptor` to a high number. Otherwise,
/// `accept` blocks for 10 ms or more (an RCU grace period) each time the table doubles, just when many clients
/// reconnect.
pub(super) fn preallocate(descriptor: impl AsFd, connections: usize) {
    let highest = RawFd::try_from(connections.min(PREALLOCATED_MAX)).expect("a million fit");
    let _ = fcntl_dupfd_cloexec(descriptor, highest);
}

/// Returns how many client connections the process has descriptors for, at most `wanted`. Raises the descriptor limit
/// if necessary. If the limit stays very low, clients get half of it.
pub(super) fn connections(wanted: u64) -> u64 {
    let wanted = wanted.min(platform::DESCRIPTORS_MAX - RESERVED);
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let needed = wanted.saturating_add(RESERVED);
    let Some(limit) = current.filter(|limit| *limit < needed) else { return wanted };

    let raised = maximum.map_or(needed, |maximum| needed.min(maximum));
    let limit = match setrlimit(Resource::Nofile, Rlimit { current: Some(raised), maximum }) {
        Ok(()) => raised,
        Err(_) => limit,
    };

    let connections = wanted.min(limit - RESERVED.min(limit / 2));
    if connections < wanted {
        warn!(
            "only {connections} client connections are possible instead of {wanted} (--max-connections): the process is \
             limited to {limit} file descriptors (LimitNOFILE, ulimit -n)"
        );
    }
    connections
}
