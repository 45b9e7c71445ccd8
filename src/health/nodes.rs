//! The findings about the quorum, and about nodes that are down, behind or otherwise unwell.

use super::links::CHECK_PEER_ADDRESS;
use super::{DownReason, Finding, FindingCode, Observations, ObservedNode, StartPhase};
use crate::domain::{ClockOffset, NodeId};

impl Finding {
    pub(super) fn no_quorum(observations: &Observations, missing: &[&ObservedNode]) -> Self {
        let voters = observations.voters().count();
        let majority = observations.majority();
        let up = voters - missing.len();
        let text = format!("{up} of {voters} voters are up, but writes need {majority}.");

        let names = missing.iter().map(|node| format!("node {}", node.id)).collect::<Vec<_>>().join(" and ");
        let advice = if missing.iter().all(|node| matches!(node.down_reason, Some(DownReason::Unreachable(_)))) {
            format!(
                "Check the network: node {} is cut off from {names}, unless those machines are down.",
                observations.node
            )
        } else if missing.iter().all(|node| node.lacks_space()) {
            format!("Free disk space on {names}.")
        } else if missing.iter().all(|node| node.down_reason.is_none()) {
            format!("Check the disks of {names}.")
        } else {
            format!("Bring back {names}. If most voters are lost for good, see `repl recover --help`.")
        };
        Self::new(FindingCode::NoQuorum, None, text, &advice)
    }

    pub(super) fn no_leader(observations: &Observations) -> Self {
        let text = match observations.leader {
            Some(leader) => format!("Node {leader} is the leader, but no majority stores its writes."),
            None => format!("Node {} has no contact with a leader.", observations.node),
        };
        let advice =
            "If this lasts more than a few seconds, check the network between the nodes, and their disks and CPUs.";
        Self::new(FindingCode::NoLeader, None, text, advice)
    }

    pub(super) fn node_down(node: &ObservedNode, down_reason: &DownReason, writable: bool) -> Self {
        let replaced;
        let (state, advice, cause) = match down_reason {
            DownReason::Empty if writable => {
                ("has lost its data", "It joins again automatically, under a new id.", None)
            }
            DownReason::Empty => {
                ("has lost its data", "It can't join again without a majority of nodes that have theirs.", None)
            }
            DownReason::Replaced(by) => {
                replaced = format!("is gone, and node {by} runs at its address");
                (&*replaced, "That one takes its place once it has caught up, unless it is to stay a learner.", None)
            }
            DownReason::OtherCluster(cause) => (
                "is gone, and a second cluster runs at its address",
                "Unless that one replaces this cluster, start it empty with `--join`, not `--bootstrap`.",
                Some(cause),
            ),
            DownReason::OneWay(cause) => {
                ("is running, but can't be reached at its peer address", CHECK_PEER_ADDRESS, Some(cause))
            }
            DownReason::Down => ("is down", "Start it again.", None),
            DownReason::Starting(StartPhase::Loading) => ("is starting", "If this lasts, see its log.", None),
            DownReason::Starting(StartPhase::WaitingForSpace) => (
                "lacks the disk space to start",
                "Free space on its disk, or enlarge it. The node then continues by itself.",
                None,
            ),
            DownReason::Slow => ("is slow to respond", "If this lasts, check its CPU and its network.", None),
            DownReason::Failed(cause) => {
                ("has stopped after a storage error", "Repair or replace its disk, and start it again.", Some(cause))
            }
            DownReason::Diverged => (
                "has stopped because the leader contradicts its history",
                "Move its data directory aside, since it may hold the only copy of some messages. Then start it with `--join`.",
                None,
            ),
            DownReason::Rejected(cause) => {
                ("fails the handshake", "Compare the nodes' secrets, certificates and addresses.", Some(cause))
            }
            DownReason::Unreachable(cause) => {
                ("is unreachable", "Check its machine, and the network to its peer port.", cause.as_ref())
            }
        };

        // Suggest a removal only if the cluster can commit it, and the node is not known to be running.
        let is_running = matches!(down_reason, DownReason::Slow | DownReason::OneWay(_) | DownReason::Starting(_));
        let advice = if writable && !is_running {
            format!("{advice} If it is lost for good, run `repl cluster remove {}`.", node.id)
        } else {
            advice.to_owned()
        };

        let text = format!("Node {node} {state}.");
        Self { cause: cause.cloned(), ..Self::new(FindingCode::NodeDown, Some(node.id), text, &advice) }
    }

    pub(super) fn node_partitioned(node: &ObservedNode) -> Self {
        let text = format!("Node {node} is running, but is not replicating from the leader.");
        Self::new(FindingCode::NodePartitioned, Some(node.id), text, "Check the network between the two, and its disk.")
    }

    pub(super) fn node_awaits_leader(node: NodeId) -> Self {
        let text = format!("Node {node} has started, and has no link with the leader yet.");
        let advice = "After a start at a new address, wait for DNS caches to expire. If this lasts over a minute, check \
                      `--advertise-peer`, and the network between the two.";
        Self::new(FindingCode::NodePartitioned, Some(node), text, advice)
    }

    pub(crate) fn node_lagging(node: NodeId, messages: u64) -> Self {
        let text = format!("Node {node} is {messages} {} behind.", if messages == 1 { "message" } else { "messages" });
        let advice = "After a start it catches up automatically. Otherwise check its disk, CPU and network.";
        Self::new(FindingCode::NodeLagging, Some(node), text, advice)
    }

    pub(crate) fn rollout_held(node: NodeId, down: NodeId) -> Self {
        let text =
            format!("The new node {node} stays unready, so that no other node is stopped while node {down} is down.");
        let advice =
            format!("If it replaces that node, run `repl cluster remove {down}`. Otherwise bring that one back.");
        Self::new(FindingCode::RolloutHeld, Some(node), text, &advice)
    }

    /// The notice that these members keep the cluster in an older data format, if there are any.
    pub(crate) fn format_held_back(format: u8, members: &[NodeId]) -> Option<Self> {
        let first = members.first()?;
        let names = members.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(" and ");
        let text = format!("The cluster stays in data format {format}, because of {names}.");
        let advice = format!(
            "Upgrade or start each of them. If one is lost for good, remove it, as with `repl cluster remove {first}`."
        );
        Some(Self::new(FindingCode::FormatHeldBack, None, text, &advice))
    }

    pub(super) fn clock_skew(node: NodeId, offset: ClockOffset) -> Self {
        let text = format!("The clock of node {node} is {offset}.");
        Self::new(FindingCode::ClockSkew, Some(node), text, "Synchronize the clocks of all machines (NTP).")
    }

    pub(crate) fn removed_node(node: NodeId, url: &str) -> Self {
        let text = format!("Node {node} ({url}) was removed from the cluster, and has tried to come back.");
        let advice = "Disable its service, or start it with an empty data directory and `--join`.";
        Self::new(FindingCode::RemovedNode, Some(node), text, advice)
    }

    pub(crate) fn task_restarted(node: NodeId, task: &str, cause: String) -> Self {
        let text = format!("The {task} of node {node} has crashed, and is restarted automatically.");
        let advice =
            "This is a bug in repl: report it with the node's log. The warning ends five minutes after the last crash.";
        Self { cause: Some(cause), ..Self::new(FindingCode::TaskRestarted, Some(node), text, advice) }
    }
}
