//! The format of `node.json`, which stores a node's identity.

use std::path::Path;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{DataDirError, FORMAT_VERSION, Identity, damage_error};
use crate::domain::NodeId;

/// Only the version field of `node.json`, which can be parsed whatever the layout of the other fields is.
#[derive(Deserialize)]
struct VersionField {
    format: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeFile {
    format: u32,
    cluster: String,
    node: NodeId,
    /// The checksum of `cluster` and `node`, so that a flipped bit can't change the node's identity.
    crc32c: String,
}

impl NodeFile {
    fn new(identity: &Identity) -> Self {
        let cluster = identity.cluster.to_string();
        let crc = crc32c::crc32c(format!("{cluster} {}", identity.node).as_bytes());
        Self { format: FORMAT_VERSION, cluster, node: identity.node, crc32c: format!("{crc:08x}") }
    }
}

pub(super) fn encode(identity: &Identity) -> String {
    let text = serde_json::to_string_pretty(&NodeFile::new(identity)).expect("numbers and text are JSON");
    text + "\n"
}

pub(super) fn decode(file: &Path, text: &str) -> Result<Identity, DataDirError> {
    let not_json = |error: serde_json::Error| damage_error(file, error.to_string());
    let VersionField { format } = serde_json::from_str(text).map_err(not_json)?;
    if format != FORMAT_VERSION {
        return Err(DataDirError::Version { file: file.to_owned(), found: format });
    }

    let node_file: NodeFile = serde_json::from_str(text).map_err(not_json)?;
    let cluster = Uuid::try_parse(&node_file.cluster).map_err(|error| damage_error(file, error.to_string()))?;
    let identity = Identity { cluster, node: node_file.node };

    if NodeFile::new(&identity).crc32c == node_file.crc32c {
        Ok(identity)
    } else {
        Err(damage_error(file, "cluster and node don't match their checksum".into()))
    }
}
