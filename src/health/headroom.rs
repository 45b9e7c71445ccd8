//! Whether the remaining nodes could take the streams of one that fails.

use super::{Finding, FindingCode, Observations, ObservedNode};

/// How many of a node's connections carry streams, and how many may.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamConnections {
    pub(crate) open: u64,
    pub(crate) max: u64,
}

impl StreamConnections {
    fn free(self) -> u64 {
        self.max.saturating_sub(self.open)
    }
}

/// Returns a finding if, after the loss of some node, the others would have too few free connections for its streams.
/// There is no finding in a single-node cluster, or while the connection limit of a serving node is unknown.
pub(super) fn finding(observations: &Observations) -> Option<Finding> {
    let serving = observations.nodes.iter().filter(|node| node.down_reason.is_none() && !node.is_draining);
    let nodes: Vec<_> =
        serving.map(|node: &ObservedNode| Some((node.id, node.stream_connections?))).collect::<Option<_>>()?;

    let (id, largest) = nodes.iter().max_by_key(|(_, node)| (node.max, node.open))?;
    let room: u64 = nodes.iter().filter(|(other, _)| other != id).map(|(_, node)| node.free()).sum();
    if nodes.len() == 1 || largest.open <= room {
        return None;
    }

    let text = format!(
        "Node {id} has {} connections with streams. If it fails, the other nodes have room for only {room}.",
        largest.open
    );
    Some(Finding::new(FindingCode::StreamHeadroomLow, None, text, "Add a node, or raise `--max-connections`."))
}
