//! The file in which a node remembers the addresses of its peers.

use std::fs;
use std::io::Write as _;
use std::path::Path;

use super::{DataDir, DataDirError, PEERS_FILE, io_error};
use crate::storage::durable::write_atomically;

impl DataDir {
    /// The last known addresses of the other nodes, for use before consensus runs. The addresses are only an
    /// optimization, so an unreadable file yields an empty list.
    pub(crate) fn peers(&self) -> Vec<String> {
        Self::peers_at(&self.path)
    }

    /// Reads the last known addresses of the other nodes, without locking the data directory at `path`.
    pub(crate) fn peers_at(path: &Path) -> Vec<String> {
        let text = fs::read_to_string(path.join(PEERS_FILE)).unwrap_or_default();
        text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
    }

    /// Saves the addresses of the other nodes, durably.
    ///
    /// # Errors
    /// [`DataDirError::Io`].
    pub(crate) fn save_peers(&self, addresses: &[String]) -> Result<(), DataDirError> {
        let file = self.path.join(PEERS_FILE);
        let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
        write_atomically(&file, |out| out.write_all(text.as_bytes())).map_err(io_error("cannot write", &file))
    }
}
