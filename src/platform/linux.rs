//! The calls and limits of Linux.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::time::Duration;

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::Errno;
use rustix::time::ClockId;
use socket2::SockRef;
use tokio::net::TcpStream;

pub(crate) const IS_FOR_PRODUCTION: bool = true;

/// A monotonic clock that goes on while the machine sleeps.
pub(crate) const CLOCK_WITH_SLEEP: ClockId = ClockId::Boottime;

/// unix(7): 108 with the terminating zero.
pub(crate) const SOCKET_PATH_BYTES_MAX: usize = 107;

/// The most descriptors that a process may ask for, whatever its hard limit is.
pub(crate) const DESCRIPTORS_MAX: u64 = u64::MAX;

/// Allocates disk blocks for a file, without changing its length.
pub(crate) fn reserve_blocks(file: &File, offset: u64, bytes: u64) -> Result<(), Errno> {
    fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes)
}

/// Frees the disk blocks of a part of a file, which then reads as zeros.
pub(crate) fn punch_hole(file: &File, bytes: &Range<u64>) -> Result<(), Errno> {
    fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, bytes.start, bytes.end - bytes.start)
}

/// Makes the next reads of a file come from the disk, if the kernel agrees.
pub(crate) fn evict_from_cache(file: &File) {
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Bounds what the kernel queues for a connection, and how long it waits for an acknowledgement.
pub(crate) fn limit_send_queue(socket: &TcpStream, unsent_bytes_max: u32, timeout: Duration) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_tcp_notsent_lowat(unsent_bytes_max)?;
    socket.set_tcp_user_timeout(Some(timeout))
}

/// The address of a Unix socket that is not in the file system.
pub(crate) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// The control groups of this process, as cgroups(7) lists them.
pub(crate) fn control_groups() -> Option<String> {
    fs::read_to_string("/proc/self/cgroup").ok()
}
