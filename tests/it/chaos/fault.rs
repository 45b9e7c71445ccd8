//! The kinds of faults, and which of them can be combined. The [nemesis](super::nemesis) injects them.

use std::fmt;
use std::time::Duration;

use fastrand::Rng;

use super::scenario::{Feature, MIB, Scenario, one_of};

/// The possible durations of a fault phase, in seconds. The longest exceeds the clients' timeouts, and the time within
/// which a node must report a stall.
const DURATIONS: [u64; 7] = [1, 1, 2, 3, 7, 14, 36];

/// Faults that are active at the same time.
#[derive(Clone, Debug)]
pub(super) struct FaultPhase {
    /// The faults begin in this order, and end in reverse order.
    pub(super) faults: Vec<Fault>,
    pub(super) duration: Duration,
    /// Whether publishers send without pauses while the faults begin.
    pub(super) burst: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// The `Kill` faults send SIGKILL.
    KillLeader,
    KillFollower,
    KillMajority,
    KillAll,
    /// The `Pause` faults send SIGSTOP, and SIGCONT at the end.
    PauseLeader,
    PauseFollower,
    /// The `Stop` faults send SIGTERM, for a graceful shutdown.
    StopLeader,
    StopFollower,
    /// Stops the given node, which then starts with another build. Only upgrades use it, so it is not in [`Self::ALL`].
    Restart(usize),
    /// The `Blackhole` faults imitate a machine that loses power: it answers nothing, and closes no connection.
    BlackholeLeader,
    BlackholeFollower,
    /// The `Isolate` faults partition a node from the other nodes in both directions, but not from clients.
    IsolateLeader,
    IsolateFollower,
    /// The leader can send, but receives nothing.
    DropLeaderInbound,
    /// The leader and one follower can't reach each other. The other follower reaches both.
    PartialPartition,
    /// All nodes lose power at once, so only what was fsynced survives.
    PowerCut,
    /// Another program fills the disk of one node.
    FullDisk,
    /// A topic grows until publishes are refused, and is then deleted.
    FillTopic,
    /// Another program fills all disks until publishes are refused, and then [small topics](super::small_topics) are
    /// removed to make room. Only scenarios with many topics use it, so it is not in [`Self::ALL`].
    DiskWatermark,
    /// Every fsync of every node takes longer.
    SlowDisks,
    /// No fsync of one node returns.
    HungDisk,
    /// A node is killed, and a bit flips in the newest segment of its log.
    DamageLog,
    /// A node is killed, and a bit flips in the database of its checkpoint.
    DamageCheckpoint,
    /// A node is killed, and a bit flips in a segment of its stored messages.
    DamageMessage,
    /// Half of a message segment is zeroed while the node runs.
    DamageSegment,
    /// A segment of topic metadata is stored in two copies. Half of one copy is zeroed while the node runs. This fault
    /// only accompanies [`Self::DiskWatermark`], so it is not in [`Self::ALL`].
    DamageTopics,
    /// A follower loses its data, and rejoins as a new node.
    LoseDisk,
    /// Any node is removed from the cluster, and rejoins as a new one.
    Remove,
    /// Two more nodes join, and are removed again.
    GrowAndShrink,
    TransferLeader,
    Backup,
    /// Megabytes are published to a topic that evicts, as fast as the cluster accepts them. The flood may outlast its
    /// phase.
    Flood,
    /// The receiver of the webhook refuses everything.
    ReceiverDown,
    /// The database of the outbox is killed.
    DatabaseDown,
    /// The process that serves the outbox's connection is suspended.
    DatabaseHangs,
    /// Row-level security hides the rows of the outbox.
    RowsHidden,
}

/// What a fault acts on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Leader,
    Follower,
    AnyNode,
    /// The fault affects several nodes, or needs all of them.
    Cluster,
    Database,
    /// The fault stops no node.
    Environment,
}

impl Fault {
    pub(super) const ALL: [Self; 33] = [
        Self::KillLeader,
        Self::KillFollower,
        Self::KillMajority,
        Self::KillAll,
        Self::PauseLeader,
        Self::PauseFollower,
        Self::StopLeader,
        Self::StopFollower,
        Self::BlackholeLeader,
        Self::BlackholeFollower,
        Self::IsolateLeader,
        Self::IsolateFollower,
        Self::DropLeaderInbound,
        Self::PartialPartition,
        Self::PowerCut,
        Self::FullDisk,
        Self::FillTopic,
        Self::SlowDisks,
        Self::HungDisk,
        Self::DamageLog,
        Self::DamageCheckpoint,
        Self::DamageMessage,
        Self::DamageSegment,
        Self::LoseDisk,
        Self::Remove,
        Self::GrowAndShrink,
        Self::TransferLeader,
        Self::Backup,
        Self::Flood,
        Self::ReceiverDown,
        Self::DatabaseDown,
        Self::DatabaseHangs,
        Self::RowsHidden,
    ];

    pub(super) fn target(self) -> Target {
        match self {
            Self::KillLeader | Self::PauseLeader | Self::StopLeader | Self::BlackholeLeader | Self::IsolateLeader => {
                Target::Leader
            }
            Self::KillFollower
            | Self::PauseFollower
            | Self::StopFollower
            | Self::BlackholeFollower
            | Self::IsolateFollower
            | Self::DamageSegment
            | Self::LoseDisk => Target::Follower,
            Self::FullDisk
            | Self::HungDisk
            | Self::DamageLog
            | Self::DamageCheckpoint
            | Self::DamageMessage
            | Self::DamageTopics => Target::AnyNode,
            Self::KillMajority
            | Self::KillAll
            | Self::Restart(_)
            | Self::DropLeaderInbound
            | Self::PartialPartition
            | Self::PowerCut
            | Self::FillTopic
            | Self::DiskWatermark
            | Self::Remove
            | Self::GrowAndShrink
            | Self::TransferLeader
            | Self::Backup => Target::Cluster,
            Self::DatabaseDown | Self::DatabaseHangs | Self::RowsHidden => Target::Database,
            Self::SlowDisks | Self::Flood | Self::ReceiverDown => Target::Environment,
        }
    }

    /// Whether the scenario has the component that the fault acts on, such as a follower or a database.
    pub(super) fn fits(self, scenario: &Scenario) -> bool {
        match self {
            Self::PowerCut | Self::FullDisk => scenario.disk_bytes.is_some(),
            Self::FillTopic => scenario.disk_bytes.is_some_and(|bytes| bytes <= 64 * MIB),
            Self::Backup => scenario.has(Feature::Backups),
            Self::ReceiverDown => scenario.has(Feature::Webhook),
            _ if self.target() == Target::Database => scenario.has(Feature::Outbox),
            _ if scenario.nodes > 1 => true,
            Self::IsolateLeader => false,
            _ => matches!(self.target(), Target::Leader | Target::AnyNode | Target::Environment),
        }
    }

    pub(super) fn needs_network(self) -> bool {
        matches!(
            self,
            Self::BlackholeLeader
                | Self::BlackholeFollower
                | Self::IsolateLeader
                | Self::IsolateFollower
                | Self::DropLeaderInbound
                | Self::PartialPartition
        )
    }

    pub(super) fn needs_fsyncs(self) -> bool {
        matches!(self, Self::SlowDisks | Self::HungDisk)
    }

    /// Whether the fault can leave a node without new messages while its streams still get heartbeats.
    pub(super) fn strands_subscribers(self) -> bool {
        matches!(
            self,
            Self::IsolateLeader
                | Self::IsolateFollower
                | Self::DropLeaderInbound
                | Self::PartialPartition
                | Self::FullDisk
                | Self::HungDisk
        )
    }

    pub(super) fn destroys_data(self) -> bool {
        matches!(
            self,
            Self::DamageLog
                | Self::DamageCheckpoint
                | Self::DamageMessage
                | Self::DamageSegment
                | Self::DamageTopics
                | Self::LoseDisk
        )
    }

    /// How many nodes can't write while the fault is active.
    fn nodes_lost(self, nodes: usize) -> usize {
        match (self, self.target()) {
            (Self::KillMajority | Self::KillAll | Self::PowerCut | Self::FillTopic | Self::DiskWatermark, _) => nodes,
            (_, Target::Database | Target::Environment) | (Self::Backup, _) => 0,
            (_, Target::Leader | Target::Follower | Target::AnyNode | Target::Cluster) => 1,
        }
    }

    /// Whether `next` can begin while this fault is active. No guarantee covers the loss of two disks.
    fn allows(self, next: Self, nodes: usize) -> bool {
        match (self.target(), next.target()) {
            (Target::Database, Target::Database) | (Target::Leader, Target::Leader) => false,
            (Target::Database | Target::Environment, _) => self != next,
            (Target::Cluster, _) | (_, Target::Cluster | Target::Database | Target::Environment) => false,
            (Target::AnyNode, Target::Leader) => false,
            _ => nodes > 1 && !(self.destroys_data() && next.destroys_data()),
        }
    }
}

impl FaultPhase {
    /// A phase with one fault, which is healed as soon as it has begun.
    pub(super) fn instant(fault: Fault) -> Self {
        Self { faults: vec![fault], duration: Duration::ZERO, burst: true }
    }

    /// Generates a phase with one or two random faults from `kinds`. If `kinds` includes [`Fault::Flood`] and it wasn't
    /// chosen, it is added to half of the phases.
    pub(super) fn draw(rng: &mut Rng, kinds: &[Fault], nodes: usize) -> Self {
        let mut faults = vec![one_of(rng, kinds)];
        let compatible: Vec<Fault> = kinds.iter().copied().filter(|fault| fault.allows(faults[0], nodes)).collect();
        if rng.bool() {
            faults.splice(..0, rng.choice(compatible));
        }

        if kinds.contains(&Fault::Flood) && !faults.contains(&Fault::Flood) && rng.bool() {
            faults.insert(0, Fault::Flood);
        }

        Self { faults, duration: Duration::from_secs(one_of(rng, &DURATIONS)), burst: rng.bool() }
    }

    /// Generates a phase in which all disks are nearly full and files are corrupted. A majority of the nodes can still
    /// free space.
    pub(super) fn draw_disk_watermark(rng: &mut Rng, nodes: usize) -> Self {
        let others = one_of(rng, &[Fault::DamageSegment, Fault::DamageMessage, Fault::DamageCheckpoint]);
        let damage = if nodes == 1 || rng.bool() { Fault::DamageTopics } else { others };
        Self { faults: vec![Fault::DiskWatermark, damage], duration: Duration::ZERO, burst: false }
    }

    pub(super) fn leaves_majority(&self, nodes: usize) -> bool {
        2 * self.nodes_lost(nodes) < nodes
    }

    /// The most nodes that can't write during this phase.
    pub(super) fn nodes_lost(&self, nodes: usize) -> usize {
        self.faults.iter().map(|fault| fault.nodes_lost(nodes)).sum()
    }
}

impl fmt::Display for FaultPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: Vec<String> = self.faults.iter().map(|fault| format!("{fault:?}")).collect();
        write!(f, "{} {:?}{}", faults.join(" + "), self.duration, if self.burst { " with a burst" } else { "" })
    }
}
