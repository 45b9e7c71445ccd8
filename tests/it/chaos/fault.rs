//! The kinds of faults, and which of them can happen together. The [injector](super::injector) carries them out.

use std::fmt;
use std::time::Duration;

use fastrand::Rng;

use super::world::{Feature, MIB, World, one_of};

/// Seconds that a disturbance lasts. The longest outlasts the timeouts of clients, and the time for a finding.
const LENGTHS: [u64; 7] = [1, 1, 2, 3, 7, 14, 36];

/// What happens to a world at one time.
#[derive(Clone, Debug)]
pub(super) struct Disturbance {
    /// They begin in this order, and end in the opposite one.
    pub(super) faults: Vec<Fault>,
    pub(super) length: Duration,
    /// Whether publishers make no pauses while the faults begin.
    pub(super) rush: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// By SIGKILL.
    KillLeader,
    KillFollower,
    KillMajority,
    KillAll,
    /// By SIGSTOP, and SIGCONT later.
    PauseLeader,
    PauseFollower,
    /// By SIGTERM, for a clean shutdown.
    StopLeader,
    StopFollower,
    /// The same for a given node, which then starts with another build. Only for upgrades, so not in [`Self::ALL`].
    Restart(usize),
    /// Its machine loses power: it answers nobody, and closes no socket.
    SilenceLeader,
    SilenceFollower,
    /// Cut off from the other nodes in both directions, but not from clients.
    IsolateLeader,
    IsolateFollower,
    /// The leader can send, but receives nothing.
    DropLeaderInbound,
    /// The leader and one follower can't reach each other. The other follower reaches both.
    PartialPartition,
    /// On all nodes at once: only what was fsynced is left.
    PowerCut,
    /// Another program fills the disk of one node.
    FullDisk,
    /// Topics grow until publishes are refused, and are then deleted.
    Hoard,
    /// Another program fills all disks to their watermark, until the [clutter](super::clutter) of small topics has gone. Only beside a
    /// multitude, so not in [`Self::ALL`].
    Clutter,
    /// Every fsync of every node takes longer.
    SlowDisks,
    /// No fsync of one node returns.
    HungDisk,
    /// A node is killed, and a bit flips in the newest segment of its log.
    DamageLog,
    /// The same in the database of its checkpoint.
    DamageCheckpoint,
    /// The same in a segment of its stored messages.
    DamageMessage,
    /// Half of such a segment turns to zeros while the node runs.
    DamageSegment,
    /// The same in one of the two files of a segment with rows of topics. Only beside clutter, so not in [`Self::ALL`].
    DamageTopics,
    /// A follower loses its data, and rejoins as a new node.
    LoseDisk,
    /// Any node is removed from the cluster, and rejoins as a new one.
    Remove,
    /// Two more nodes join, and are removed again.
    GrowAndShrink,
    TransferLeader,
    Backup,
    /// Megabytes are published to a topic that evicts, as fast as the cluster takes them. That may outlast the disturbance.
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
    /// Several nodes, or it needs all of them.
    Cluster,
    Database,
    /// Something that stops no node.
    Surroundings,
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
        Self::SilenceLeader,
        Self::SilenceFollower,
        Self::IsolateLeader,
        Self::IsolateFollower,
        Self::DropLeaderInbound,
        Self::PartialPartition,
        Self::PowerCut,
        Self::FullDisk,
        Self::Hoard,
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
            Self::KillLeader | Self::PauseLeader | Self::StopLeader | Self::SilenceLeader | Self::IsolateLeader => {
                Target::Leader
            }
            Self::KillFollower
            | Self::PauseFollower
            | Self::StopFollower
            | Self::SilenceFollower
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
            | Self::Hoard
            | Self::Clutter
            | Self::Remove
            | Self::GrowAndShrink
            | Self::TransferLeader
            | Self::Backup => Target::Cluster,
            Self::DatabaseDown | Self::DatabaseHangs | Self::RowsHidden => Target::Database,
            Self::SlowDisks | Self::Flood | Self::ReceiverDown => Target::Surroundings,
        }
    }

    /// Whether the world has what the fault acts on.
    pub(super) fn fits(self, world: &World) -> bool {
        match self {
            Self::PowerCut | Self::FullDisk => world.disk_bytes.is_some(),
            Self::Hoard => world.disk_bytes.is_some_and(|bytes| bytes <= 64 * MIB),
            Self::Backup => world.has(Feature::Backups),
            Self::ReceiverDown => world.has(Feature::Webhook),
            _ if self.target() == Target::Database => world.has(Feature::Outbox),
            _ if world.nodes > 1 => true,
            Self::IsolateLeader => false,
            _ => matches!(self.target(), Target::Leader | Target::AnyNode | Target::Surroundings),
        }
    }

    pub(super) fn needs_network(self) -> bool {
        matches!(
            self,
            Self::SilenceLeader
                | Self::SilenceFollower
                | Self::IsolateLeader
                | Self::IsolateFollower
                | Self::DropLeaderInbound
                | Self::PartialPartition
        )
    }

    pub(super) fn needs_fsyncs(self) -> bool {
        matches!(self, Self::SlowDisks | Self::HungDisk)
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

    /// How many nodes can't write while it lasts.
    fn nodes_lost(self, nodes: usize) -> usize {
        match (self, self.target()) {
            (Self::KillMajority | Self::KillAll | Self::PowerCut | Self::Hoard | Self::Clutter, _) => nodes,
            (_, Target::Database | Target::Surroundings) | (Self::Backup, _) => 0,
            (_, Target::Leader | Target::Follower | Target::AnyNode | Target::Cluster) => 1,
        }
    }

    /// Whether `next` can begin while this one lasts. No promise covers the loss of two disks.
    fn allows(self, next: Self, nodes: usize) -> bool {
        match (self.target(), next.target()) {
            (Target::Database, Target::Database) | (Target::Leader, Target::Leader) => false,
            (Target::Database | Target::Surroundings, _) => self != next,
            (Target::Cluster, _) | (_, Target::Cluster | Target::Database | Target::Surroundings) => false,
            (Target::AnyNode, Target::Leader) => false,
            _ => nodes > 1 && !(self.destroys_data() && next.destroys_data()),
        }
    }
}

impl Disturbance {
    pub(super) fn brief(fault: Fault) -> Self {
        Self { faults: vec![fault], length: Duration::ZERO, rush: true }
    }

    /// One of these faults, or two. Where floods are among them, one comes with half of all others.
    pub(super) fn draw(rng: &mut Rng, kinds: &[Fault], nodes: usize) -> Self {
        let mut faults = vec![one_of(rng, kinds)];
        let before: Vec<Fault> = kinds.iter().copied().filter(|fault| fault.allows(faults[0], nodes)).collect();
        if rng.bool() {
            faults.splice(..0, rng.choice(before));
        }
        if kinds.contains(&Fault::Flood) && !faults.contains(&Fault::Flood) && rng.bool() {
            faults.insert(0, Fault::Flood);
        }
        Self { faults, length: Duration::from_secs(one_of(rng, &LENGTHS)), rush: rng.bool() }
    }

    /// Clutter on full disks, and damage that leaves a majority to take it away.
    pub(super) fn draw_clutter(rng: &mut Rng, nodes: usize) -> Self {
        let others = one_of(rng, &[Fault::DamageSegment, Fault::DamageMessage, Fault::DamageCheckpoint]);
        let damage = if nodes == 1 || rng.bool() { Fault::DamageTopics } else { others };
        Self { faults: vec![Fault::Clutter, damage], length: Duration::ZERO, rush: false }
    }

    /// How many nodes can't write while it lasts, at most.
    pub(super) fn nodes_lost(&self, nodes: usize) -> usize {
        self.faults.iter().map(|fault| fault.nodes_lost(nodes)).sum()
    }
}

impl fmt::Display for Disturbance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let faults: Vec<String> = self.faults.iter().map(|fault| format!("{fault:?}")).collect();
        write!(f, "{} {:?}{}", faults.join(" + "), self.length, if self.rush { " in a rush" } else { "" })
    }
}
