//! The Unix socket for operators.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::future::pending;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixSocket};

use crate::http;
use crate::node::JoinLog;

/// The maximum number of connections that wait to be accepted.
const BACKLOG: u32 = 16;

/// Removes the socket's file on drop.
#[derive(Debug)]
pub(super) struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // If this fails, the next start removes the stale file.
        let _ = fs::remove_file(&self.0);
    }
}

/// Listens on a path that only its owner can open.
///
/// # Errors
/// Another process listens there, the path is another kind of file, or it can't be a socket.
pub(super) fn listen(path: &Path) -> io::Result<(UnixListener, SocketFile)> {
    remove_stale(path)?;
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    let file = SocketFile(path.to_owned());

    // Restrict the permissions before `listen`, while nobody can connect yet.
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    Ok((socket.listen(BACKLOG)?, file))
}

/// Opens the admin socket early if the node has trouble joining its cluster, so that CLI commands can report the
/// reason. Dropping the future closes the socket.
pub(super) async fn explain_wait(path: PathBuf, log: JoinLog) -> Infallible {
    log.wait_for_problem().await;

    // Ignore a failure to open the socket. The node tries again once it has started, and reports the error then.
    if let Ok((listener, _file)) = listen(&path) {
        http::serve_admin_while_joining(listener, log).await;
    }
    pending().await
}

/// Removes the socket that a killed process has left behind.
fn remove_stale(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if !metadata.file_type().is_socket() => Err(ErrorKind::AlreadyExists.into()),
        Ok(_) => match UnixStream::connect(path) {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
            Err(error) => Err(error),
            Ok(_) => Err(ErrorKind::AddrInUse.into()),
        },
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_admin_socket_is_owner_only_and_replaces_only_a_stale_socket() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("admin.sock");
        let (listener, file) = listen(&path).expect("free");
        assert_eq!(fs::metadata(&path).expect("there").permissions().mode() & 0o777, 0o600);
        UnixStream::connect(&path).expect("somebody listens");
        assert_eq!(listen(&path).expect_err("in use").kind(), ErrorKind::AddrInUse);

        drop(listener);
        let (_listener, new) = listen(&path).expect("left behind");
        drop(new);
        assert!(!path.exists());
        drop(file);

        fs::write(&path, "other data").expect("written");
        assert_eq!(listen(&path).expect_err("not a socket").kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).expect("still there"), "other data");
    }
}
