//! Whether the remaining nodes could take the streams of one that fails.

use super::finding::{Finding, FindingCode};
use super::{Observations, ObservedNode};

/// A node's connections that carry streams.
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

/// Names the node whose loss would leave the most streams without room. There is no finding for a single node, or while the limit
/// of any node is unknown.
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
