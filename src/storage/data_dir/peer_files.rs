//! The files in which a node remembers its peers: their addresses, the data formats that they can read, and when the
//! cluster was upgraded.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::path::Path;

use super::{DataDir, DataDirError, PEER_FORMATS_FILE, PEERS_FILE, UPGRADE_TIMES_FILE, io_error};
use crate::domain::{NodeId, Timestamp};
use crate::state::FormatVersion;
use crate::storage::durable::write_atomically;

impl DataDir {
    /// The last known addresses of the other nodes, for use before consensus runs. The addresses are only an
    /// optimization, so an unreadable file yields an empty list.
    #[must_use]
    pub fn peers(&self) -> Vec<String> {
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
    pub fn save_peers(&self, addresses: &[String]) -> Result<(), DataDirError> {
        let file = self.path.join(PEERS_FILE);
        let text: String = addresses.iter().map(|address| format!("{address}\n")).collect();
        write_atomically(&file, |out| out.write_all(text.as_bytes())).map_err(io_error("cannot write", &file))
    }

    /// The newest format version that each other node can read, as last known. The map is empty if the file is
    /// unreadable or damaged, and the nodes then have to be asked again.
    pub(crate) fn peer_formats(&self) -> BTreeMap<NodeId, u8> {
        let text = fs::read_to_string(self.path.join(PEER_FORMATS_FILE)).unwrap_or_default();
        let entry = |line: &str| {
            let (node, format) = line.strip_prefix("node ")?.split_once(' ')?;
            Some((NodeId::new(node.parse().ok()?), format.parse().ok()?))
        };

        // Encoding the result again and comparing it with the file verifies the checksum.
        let formats = text.lines().filter_map(entry).collect();
        if encode_formats(&formats) == text { formats } else { BTreeMap::new() }
    }

    /// Durably saves the newest format version that each other node can read.
    pub(crate) fn save_peer_formats(&self, formats: &BTreeMap<NodeId, u8>) -> Result<(), DataDirError> {
        let file = self.path.join(PEER_FORMATS_FILE);
        write_atomically(&file, |out| out.write_all(encode_formats(formats).as_bytes()))
            .map_err(io_error("cannot write", &file))
    }

    /// The last time at which the cluster ran a release that can't read a data format, by format. Only the times for
    /// format 10 and for the newest format are saved. The map is empty if the file is missing or damaged.
    pub(crate) fn upgrade_times(&self) -> BTreeMap<FormatVersion, Timestamp> {
        let text = fs::read_to_string(self.path.join(UPGRADE_TIMES_FILE)).unwrap_or_default();
        let entry = |line: &str| {
            let (format, at) = line.strip_prefix("format ")?.split_once(" since ")?;
            Some((FormatVersion::new(format.parse().ok()?)?, Timestamp::from_millis(at.parse().ok()?)))
        };

        let times = text.lines().filter_map(entry).collect();
        if encode_upgrade_times(&times) == text { times } else { BTreeMap::new() }
    }

    /// Durably saves, for each given data format, when the cluster last ran a release that can't read it.
    pub(crate) fn save_upgrade_times(&self, times: &BTreeMap<FormatVersion, Timestamp>) -> Result<(), DataDirError> {
        let file = self.path.join(UPGRADE_TIMES_FILE);
        write_atomically(&file, |out| out.write_all(encode_upgrade_times(times).as_bytes()))
            .map_err(io_error("cannot write", &file))
    }
}

fn encode_formats(formats: &BTreeMap<NodeId, u8>) -> String {
    let lines: String = formats.iter().map(|(node, format)| format!("node {node} {format}\n")).collect();
    with_checksum(&lines)
}

fn encode_upgrade_times(times: &BTreeMap<FormatVersion, Timestamp>) -> String {
    let line =
        |(format, at): (&FormatVersion, &Timestamp)| format!("format {} since {}\n", format.get(), at.as_millis());
    with_checksum(&times.iter().map(line).collect::<String>())
}

fn with_checksum(lines: &str) -> String {
    format!("{lines}crc32c {:08x}\n", crc32c::crc32c(lines.as_bytes()))
}
