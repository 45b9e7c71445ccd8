//! The findings about nodes whose data differs.

use super::{Finding, FindingCode};
use crate::domain::NodeId;

/// Why a node whose data is wrong doesn't replace its store now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplacementObstacle {
    /// This node runs another release, so the difference may be that of the releases.
    OtherRelease(NodeId),
    TriedRecently,
    NoRoom,
    /// This node isn't ready, or replaces its own store first.
    Awaits(NodeId),
}

impl Finding {
    /// The data of two nodes differs, and nothing says which is right.
    pub(crate) fn data_differs(one: NodeId, other: NodeId) -> Self {
        let first = one.min(other);
        let second = one.max(other);
        let text = format!("Nodes {first} and {second} have different data, and no majority of the voters agrees.");
        let advice = "All nodes keep serving. Choose the node whose data to keep, and run \
                      `repl cluster verify --keep NODE`. Without `--keep`, it shows where they differ.";
        Self::new(FindingCode::DataDiffers, None, text, advice)
    }

    /// The data of `node` differs from that of `right`, whom a majority or an operator has confirmed.
    pub(crate) fn data_is_wrong(node: NodeId, right: NodeId, obstacle: Option<ReplacementObstacle>) -> Self {
        let text = format!("The data of node {node} differs from that of node {right}, which is taken to be right.");
        let advice = match obstacle {
            None => format!("Node {node} begins to replace its store within seconds. Check its memory and its disk."),
            Some(ReplacementObstacle::OtherRelease(other)) => {
                format!("It keeps serving, since node {other} runs another release. Finish the upgrade.")
            }
            Some(ReplacementObstacle::TriedRecently) => {
                "It keeps serving, since it has tried to replace its store within the last day. Check its log, its \
                 memory and its disk, and choose the node to keep with `repl cluster verify --keep NODE`."
                    .to_owned()
            }
            Some(ReplacementObstacle::NoRoom) => {
                "It keeps serving, and replaces its store once its disk has room for a second one.".to_owned()
            }
            Some(ReplacementObstacle::Awaits(other)) => {
                format!("It keeps serving, and replaces its store once it no longer has to wait for node {other}.")
            }
        };
        Self::new(FindingCode::DataDiffers, Some(node), text, &advice)
    }
}
