//! The macOS replacements for the items in `linux.rs`. The manual pages and headers named here are Apple's.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::io::Errno;
use rustix::time::ClockId;
use socket2::SockRef;

pub(crate) const IS_FOR_PRODUCTION: bool = false;

/// A clock that keeps running while the machine sleeps. On macOS, unlike Linux, `CLOCK_MONOTONIC` does: see
/// clock_gettime(3).
pub(crate) const CLOCK_WITH_SLEEP: ClockId = ClockId::Monotonic;

/// The maximum length of a Unix socket's path. `sys/un.h` allows 104 bytes, including the terminating zero.
pub(crate) const SOCKET_PATH_BYTES_MAX: usize = 103;

/// The highest limit on open files to ask for (`OPEN_MAX`). Although the hard limit is infinite, setrlimit(2) may
/// refuse a higher value, which would leave the process with the default of 256.
pub(crate) const DESCRIPTORS_MAX: u64 = 10_240;

/// Always fails, like a file system that can't preallocate blocks. macOS has `F_PREALLOCATE`, but rustix offers it only
/// in a call that also changes the file's length.
pub(crate) fn reserve_blocks(_file: &File, _offset: u64, _bytes: u64) -> Result<(), Errno> {
    Err(Errno::OPNOTSUPP)
}

/// Always fails, like a file system that can't punch holes. The blocks stay allocated until the file is deleted.
pub(crate) fn punch_hole(_file: &File, _bytes: &Range<u64>) -> Result<(), Errno> {
    Err(Errno::OPNOTSUPP)
}

/// Does nothing. A scrub may therefore read from the page cache, and miss damage on the disk until a later run.
pub(crate) fn evict_from_cache(_file: &File) {}

/// Does nothing, which leaves reading ahead to the kernel.
pub(crate) fn prefetch(_file: &File, _offset: u64, _bytes: u64) {}

/// Limits the socket's whole send buffer, which also holds data that is sent but unacknowledged. The timeout is
/// ignored: once the buffer is full, the node's own timer closes a stalled connection.
pub(crate) fn limit_send_queue(socket: &impl AsFd, unsent_bytes_max: u32, _timeout: Duration) -> io::Result<()> {
    SockRef::from(socket).set_send_buffer_size(unsent_bytes_max as usize)
}

/// Reports no peers. On macOS, the node notices a stalled connection only once its send buffer is full.
pub(crate) fn stalled_peers(_peers: Vec<std::net::SocketAddr>, _timeout: Duration) -> Vec<std::net::SocketAddr> {
    Vec::new()
}

pub(crate) fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(io::Error::new(ErrorKind::Unsupported, "only Linux has abstract sockets"))
}

pub(crate) fn control_groups() -> Option<String> {
    None
}
