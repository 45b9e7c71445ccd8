//! The ready file, which signals to other programs that the node is ready, and lists its addresses.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use super::StartupReport;

/// Writes the file atomically, so that nobody reads half of it.
pub(super) fn write(path: &Path, report: &StartupReport) -> io::Result<()> {
    let mut json = serde_json::to_vec_pretty(report)?;
    json.push(b'\n');

    let mut temporary = OsString::from(path);
    temporary.push(".new");
    fs::write(&temporary, json)?;
    fs::rename(&temporary, path)
}

/// Removes the file of an earlier start.
///
/// # Errors
/// The file can't be removed, or is not a regular file. The second check protects paths such as /dev/null.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::metadata(path) {
        Ok(found) if found.is_file() => fs::remove_file(path),
        Ok(_) => Err(io::Error::new(ErrorKind::AlreadyExists, "it is not a regular file")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::domain::NodeId;

    #[test]
    fn the_ready_file_holds_the_startup_report_as_json_and_only_a_regular_file_is_removed() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("ready");
        let address = "127.0.0.1:7375".parse().expect("an address");
        let report = StartupReport {
            version: "1".to_owned(),
            pid: 2,
            cluster: "c".to_owned(),
            node: NodeId::new(3),
            listen: address,
            url: "u".to_owned(),
            peer_listen: address,
            peer: "p".to_owned(),
            data_dir: "d".into(),
            serves_tls: false,
            asks_for_tokens: true,
            serves_only_hub: false,
        };
        write(&path, &report).expect("written");
        let json: serde_json::Value = serde_json::from_slice(&fs::read(&path).expect("read")).expect("JSON");
        let expected = serde_json::json!({
            "version": "1", "pid": 2, "cluster": "c", "node": 3, "listen": "127.0.0.1:7375", "url": "u",
            "peerListen": "127.0.0.1:7375", "peer": "p", "dataDir": "d", "servesTls": false, "asksForTokens": true,
        });
        assert_eq!(json, expected);
        assert_eq!(fs::read_dir(&directory).expect("a directory").count(), 1);

        remove(&path).expect("removed");
        assert!(!path.exists());
        remove(&path).expect("nothing to remove");

        let socket = directory.path().join("socket");
        let _listener = UnixListener::bind(&socket).expect("a socket");
        remove(&socket).expect_err("it is not a regular file");
        assert!(socket.exists());
    }
}
