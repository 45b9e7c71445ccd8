//! What differs between Linux, where nodes run in production, and macOS, where people develop.
//! The module also has the [pacer] of background I/O, and the [CPU clocks](cpu_time).
//!
//! `linux.rs` and `fallbacks.rs` have the same items, and no other module asks which system it runs on. The feature `fallbacks`
//! selects the second on Linux too, so that `make macos` can run it.
//!
//! Durability needs no fallback. Apple's fsync(2) leaves data in the drive's cache, but `File::sync_all` and `File::sync_data`
//! use `F_FULLFSYNC` there, which empties it. So `clippy.toml` refuses a plain `fsync`.

mod cpu_time;
mod pacer;
#[cfg_attr(all(target_os = "linux", not(feature = "fallbacks")), path = "linux.rs")]
#[cfg_attr(any(not(target_os = "linux"), feature = "fallbacks"), path = "fallbacks.rs")]
mod system;

use std::path::PathBuf;
use std::{env, io};

use socket2::SockRef;
use tokio::net::TcpSocket;

pub(crate) use self::cpu_time::{process_cpu_time, thread_cpu_time};
pub(crate) use self::pacer::{PacedWriter, Pacer, STEP_BYTES_MAX};
pub(crate) use self::system::*;

/// Returns a directory for temporary files in which the relative path `socket` fits the length limit for Unix socket
/// paths: `TMPDIR` if it is short enough, and otherwise `/tmp`.
pub(crate) fn temp_dir_for_socket(socket: &str) -> PathBuf {
    let preferred = env::temp_dir();
    if preferred.join(socket).as_os_str().len() <= SOCKET_PATH_BYTES_MAX { preferred } else { PathBuf::from("/tmp") }
}

/// An IPv6 socket that also accepts IPv4, whatever the system's default is (`net.ipv6.bindv6only` on Linux).
pub(crate) fn dual_stack_socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v6()?;
    SockRef::from(&socket).set_only_v6(false)?;
    Ok(socket)
}
