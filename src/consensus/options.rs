//! Options of consensus.

use std::path::PathBuf;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use uuid::Uuid;

use super::disk::checkpoint::CheckpointOptions;
use super::transport::peers::Peers;
use super::types::ClusterNode;
use crate::domain::NodeId;
use crate::state::{DedupWindow, Quotas};

/// How fast a dead leader is noticed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The leader's heartbeat interval.
    pub(crate) heartbeat: Duration,
    /// The lower bound of the election timeout. A follower that has received nothing for `election_max` waits for a
    /// random time between the two bounds, and then starts an election. A leader that no majority has answered for
    /// `election_max` stops accepting writes.
    pub(crate) election_min: Duration,
    /// The upper bound of the election timeout. See [`Self::election_min`].
    pub(crate) election_max: Duration,
}

impl Default for Timing {
    /// A dead leader is replaced within about 0.6 s; a node may stall for 0.3 s without consequence.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(60),
            election_min: Duration::from_millis(120),
            election_max: Duration::from_millis(320),
        }
    }
}

/// Options of [`super::Consensus::start`].
#[derive(Debug)]
pub(crate) struct Options {
    pub(crate) cluster: Uuid,
    /// This node's id.
    pub(crate) node: NodeId,
    /// This node's addresses.
    pub(crate) member: ClusterNode,
    pub(crate) peers: Peers,
    pub(crate) timing: Timing,
    /// The deduplication window: how long idempotency keys are remembered, if this node is the leader.
    pub(crate) dedup_window: DedupWindow,
    /// Size limits of the replicated state, if this node is the leader.
    pub(crate) quotas: Quotas,
    pub(crate) checkpoint: CheckpointOptions,
    /// Directory of the snapshots received from other nodes.
    pub(crate) incoming_dir: PathBuf,
}

/// openraft's configuration.
pub(super) fn config(cluster: Uuid, timing: Timing) -> Result<Config, openraft::ConfigError> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: cluster.to_string(),
        heartbeat_interval: millis(timing.heartbeat),
        election_timeout_min: millis(timing.election_min),
        election_timeout_max: millis(timing.election_max),
        // Pre-vote keeps a node that was cut off from disrupting the cluster when it returns. Without the quorum loss
        // probe, a leader that reaches only one node, which itself reaches the majority, would stay leader forever
        // (openraft #2080).
        enable_pre_vote: Some(true),
        quorum_loss_probe_interval: Some(millis(timing.election_max * 3)),
        // Elections are enabled later, once it is known that no other process votes as this node.
        enable_elect: false,
        // openraft's automatic snapshots and log purges are off, because the storage maintenance loop triggers both.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // This limits the number of entries in an append request. `LogStorage` limits their total size.
        max_payload_entries: 4096,
        // A member that was restored from a copy has fewer entries than it acknowledged. The leader sends them again.
        // Without this, the leader would stop (or, in a release build, never reach that member again).
        allow_log_reversion: Some(true),
        // A leader that restarts needs a new election, which tells it what was committed.
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    config.validate()
}
