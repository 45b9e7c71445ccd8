//! The system calls and limits that are specific to Linux.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::{self, IpAddr};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::Errno;
use rustix::time::ClockId;
use socket2::SockRef;

pub(crate) const IS_FOR_PRODUCTION: bool = true;

/// A monotonic clock that goes on while the machine sleeps.
pub(crate) const CLOCK_WITH_SLEEP: ClockId = ClockId::Boottime;

/// The maximum length of a Unix socket's path. unix(7) allows 108 bytes, including the terminating zero.
pub(crate) const SOCKET_PATH_BYTES_MAX: usize = 107;

/// The highest limit on open files to ask for. Linux needs no cap other than the process's hard limit.
pub(crate) const DESCRIPTORS_MAX: u64 = u64::MAX;

/// Allocates disk blocks for a file, without changing its length.
pub(crate) fn reserve_blocks(file: &File, offset: u64, bytes: u64) -> Result<(), Errno> {
    fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes)
}

/// Frees the disk blocks of a part of a file, which then reads as zeros.
pub(crate) fn punch_hole(file: &File, bytes: &Range<u64>) -> Result<(), Errno> {
    fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, bytes.start, bytes.end - bytes.start)
}

/// Asks the kernel to drop a file from the page cache, so that the next reads come from the disk.
pub(crate) fn evict_from_cache(file: &File) {
    let _ = fadvise(file, 0, None, Advice::DontNeed);
}

/// Asks the kernel to begin reading a part of a file into the page cache. `bytes` must not be zero.
pub(crate) fn prefetch(file: &File, offset: u64, bytes: u64) {
    let _ = fadvise(file, offset, NonZeroU64::new(bytes), Advice::WillNeed);
}

/// Bounds what the kernel queues for a connection, and how long it waits for an acknowledgement.
pub(crate) fn limit_send_queue(socket: &impl AsFd, unsent_bytes_max: u32, timeout: Duration) -> io::Result<()> {
    let socket = SockRef::from(socket);
    socket.set_tcp_notsent_lowat(unsent_bytes_max)?;
    socket.set_tcp_user_timeout(Some(timeout))
}

/// Returns the `peers` whose TCP connections have stalled: the kernel is retransmitting, or the peer's receive window
/// is closed. Polls the kernel's connection tables until each peer has stalled or acknowledged all data. Gives up after
/// `timeout`, even in the middle of a table.
///
/// The tables are read from `/proc`, since `TCP_INFO` would need `unsafe`, and a sandbox may forbid netlink.
#[expect(clippy::disallowed_methods, reason = "the kernel has no event for an acknowledgement")]
pub(crate) fn stalled_peers(mut peers: Vec<net::SocketAddr>, timeout: Duration) -> Vec<net::SocketAddr> {
    const PAUSE: Duration = Duration::from_millis(50);
    let (deadline, mut stalled) = (Instant::now() + timeout, Vec::new());
    loop {
        let tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].into_iter().filter_map(|path| File::open(path).ok());
        let lines = tables.flat_map(|table| BufReader::new(table).lines().map_while(Result::ok));
        let mut undecided = Vec::new();
        for (remote, is_stalled) in lines.take_while(|_| Instant::now() < deadline).filter_map(|line| sending(&line)) {
            let found = peers.iter().filter(|peer| (peer.ip().to_canonical(), peer.port()) == remote);
            let list = if is_stalled { &mut stalled } else { &mut undecided };
            list.extend(found.copied());
        }
        if undecided.is_empty() {
            return stalled;
        }
        peers = undecided;
        thread::sleep(PAUSE);
    }
}

/// Parses a line of `/proc/self/net/tcp` or `tcp6` into the peer's address and whether the connection has stalled.
/// Returns `None` if no data is unacknowledged. The kernel's `proc_net_tcp.rst` describes the columns.
fn sending(line: &str) -> Option<((IpAddr, u16), bool)> {
    const ZERO_WINDOW_TIMER: &str = "04:";
    let mut columns = line.split_ascii_whitespace();
    let (remote, queues, timer, timeouts) = (columns.nth(2)?, columns.nth(1)?, columns.next()?, columns.next()?);
    let (words, port) = remote.split_once(':').filter(|_| !queues.starts_with("00000000:"))?;
    let word = |at| Some(u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    let bytes: Vec<u8> = (0..words.len()).step_by(8).filter_map(word).flatten().collect();
    let ip =
        <[u8; 4]>::try_from(&*bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(&*bytes).map(IpAddr::from));
    let is_stalled = timeouts != "00000000" || timer.starts_with(ZERO_WINDOW_TIMER);
    Some(((ip.ok()?.to_canonical(), u16::from_str_radix(port, 16).ok()?), is_stalled))
}

/// The address of a Unix socket that is not in the file system.
pub(crate) fn abstract_address(name: &[u8]) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(name)
}

/// The control groups of this process, as cgroups(7) lists them.
pub(crate) fn control_groups() -> Option<String> {
    fs::read_to_string("/proc/self/cgroup").ok()
}
