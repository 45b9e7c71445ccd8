//! What stands in for `linux.rs` on macOS. The manual pages and headers named here are Apple's.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::io::Errno;
use rustix::time::ClockId;
use socket2::SockRef;
use tokio::net::TcpStream;

pub(crate) const IS_FOR_PRODUCTION: bool = false;

/// clock_gettime(3): unlike that of Linux, it counts sleep.
pub(crate) const CLOCK_WITH_SLEEP: ClockId = ClockId::Monotonic;

/// `sys/un.h`: 104 with the terminating zero.
pub(crate) const SOCKET_PATH_BYTES_MAX: usize = 103;

/// `OPEN_MAX`. The hard limit is infinite, but setrlimit(2) may refuse more than this, which would leave a process with 256.
pub(crate) const DESCRIPTORS_MAX: u64 = 10_240;

/// Answers as a file system that can't do it. rustix offers `F_PREALLOCATE` only together with a change of the length.
pub(crate) fn reserve_blocks(_file: &File, _offset: u64, _bytes: u64) -> Result<(), Errno> {
    Err(Errno::OPNOTSUPP)
}

/// Answers as a file system that can't do it. The blocks are freed with the whole file.
pub(crate) fn punch_hole(_file: &File, _bytes: &Range<u64>) -> Result<(), Errno> {
    Err(Errno::OPNOTSUPP)
}

/// A scrub may read the cache, and so finds damage later.
pub(crate) fn evict_from_cache(_file: &File) {}

/// Bounds the whole buffer, with what is in flight. Once that is full, the node's own timer closes a stalled connection.
pub(crate) fn limit_send_queue(socket: &TcpStream, unsent_bytes_max: u32, _timeout: Duration) -> io::Result<()> {
    SockRef::from(socket).set_send_buffer_size(unsent_bytes_max as usize)
}

/// A stalled connection shows only once its buffer is full.
pub(crate) fn stalled_peers(_peers: Vec<std::net::SocketAddr>, _timeout: Duration) -> Vec<std::net::SocketAddr> {
    Vec::new()
}

pub(crate) fn abstract_address(_name: &[u8]) -> io::Result<SocketAddr> {
    Err(io::Error::new(ErrorKind::Unsupported, "only Linux has abstract sockets"))
}

pub(crate) fn control_groups() -> Option<String> {
    None
}
