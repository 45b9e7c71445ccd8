//! The week after an upgrade, in which an operator can go back: no data format begins unless somebody asks for it.
//!
//! The log can't hold the time of the upgrade, since older nodes must be able to read it. So each node saves that time and
//! sends it with its status, and the latest one wins. It thus survives restarts, changes of leader and replaced nodes.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::status::{DOWN_AFTER, FAST_POLL_INTERVAL};
use crate::domain::{NodeId, Timestamp};
use crate::node::Node;
use crate::node::stream::LEADER_TIMEOUT;
use crate::state::FormatVersion;
use crate::storage::{DataDir, DataDirError};

/// How long all nodes run this release before a format may begin by itself.
const WAIT: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The time advances in these steps while an older node is a member, so that it is rarely saved.
const STEP_MS: u64 = 60_000;

/// The last time at which an older release is known to have run in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::node) struct UpgradeTime(Timestamp);

impl UpgradeTime {
    /// For a new node. Unless others know better, its cluster is new too, and doesn't wait.
    pub(in crate::node) fn never() -> Self {
        Self(Timestamp::default())
    }

    /// Data without a saved time comes from an older release, or from a backup that may be of one.
    pub(in crate::node) fn load(dir: &DataDir, now: Timestamp) -> Self {
        Self::saved(dir).unwrap_or_else(|| Self::at(now))
    }

    pub(super) fn saved(dir: &DataDir) -> Option<Self> {
        dir.upgraded_at().map(Self)
    }

    pub(in crate::node) fn save(self, dir: &DataDir) -> Result<(), DataDirError> {
        dir.save_upgraded_at(self.0)
    }

    fn at(now: Timestamp) -> Self {
        Self(Timestamp::from_millis(now.as_millis().next_multiple_of(STEP_MS)))
    }
}

impl Node {
    /// The time before which no format begins by itself. `None` if that is over, or the newest has begun.
    pub(crate) fn format_held_until(&self) -> Option<Timestamp> {
        let until = self.upgraded_at().0.plus(WAIT);
        (self.format() < FormatVersion::NEWEST && self.inner.consensus.clock().now() < until).then_some(until)
    }

    /// Whether this node may write a command of a format that no request and no operator has asked for.
    pub(in crate::node) async fn may_use_unasked(&self, format: FormatVersion) -> bool {
        if self.format() >= format {
            return true;
        }
        // An older node may have run while this one was down.
        let health = &self.inner.peer_health;
        let is_awaited = |node| !health.has_responded(node) && health.silence(node) < Some(DOWN_AFTER);
        let heard_from_all = async {
            while self.other_members().any(is_awaited) {
                sleep(FAST_POLL_INTERVAL).await;
            }
        };
        timeout(LEADER_TIMEOUT, heard_from_all).await.is_ok() && self.format_held_until().is_none()
    }

    /// Takes in what is known of the other nodes now.
    pub(super) fn upgraded_at(&self) -> UpgradeTime {
        let others = self.other_members().map(|node| self.upgrade_time_of(node)).max();
        let mut own = self.inner.upgraded_at.lock().expect("nothing panics under this lock");
        *own = others.map_or(*own, |others| others.max(*own));
        *own
    }

    fn upgrade_time_of(&self, node: NodeId) -> UpgradeTime {
        let (health, now) = (&self.inner.peer_health, || UpgradeTime::at(self.inner.consensus.clock().now()));
        if health.format(node).is_some_and(|newest| newest < FormatVersion::NEWEST.get()) {
            now()
        } else if health.has_responded(node) {
            // Only older releases report none.
            health.report(node).and_then(|report| report.upgraded_at).unwrap_or_else(now)
        } else {
            UpgradeTime::never()
        }
    }
}
