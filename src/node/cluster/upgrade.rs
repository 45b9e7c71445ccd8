//! The week after an upgrade, in which an operator can go back: no data format begins unless somebody asks for it.
//!
//! The log can't hold the time of the upgrade, since older nodes must be able to read it. So each node saves that time and
//! sends it with its status, and the latest one wins. It thus survives restarts, changes of leader and replaced nodes.
//! An upgrade holds back only the formats that the older release can't read.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::status::{DOWN_AFTER, FAST_POLL_INTERVAL};
use crate::domain::{NodeId, Timestamp};
use crate::node::Node;
use crate::node::stream::LEADER_TIMEOUT;
use crate::state::FormatVersion;
use crate::storage::{DataDir, DataDirError};

/// How long all nodes run this release before a format may begin by itself.
const WAIT: Duration = Duration::from_secs(7 * 24 * 60 * 60);

const FORMAT_10: FormatVersion = FormatVersion::MISSING_TOPICS;

/// The time advances in these steps while an older node is a member, so that it is rarely saved.
const STEP_MS: u64 = 60_000;

/// The last times at which a release that can't read a format is known to have run in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) struct UpgradeTimes {
    /// Earlier formats wait with this one.
    pub(super) to_10: Timestamp,
    pub(super) to_newest: Timestamp,
}

impl UpgradeTimes {
    /// For a new node. Unless others know better, its cluster is new too, and doesn't wait.
    pub(in crate::node) fn never() -> Self {
        Self::all(Timestamp::default())
    }

    pub(super) fn all(time: Timestamp) -> Self {
        Self { to_10: time, to_newest: time }
    }

    /// Data without a saved time comes from an older release, or from a backup that may be of one.
    pub(in crate::node) fn load(dir: &DataDir, now: Timestamp) -> Self {
        let saved = dir.upgraded_at();
        Self::known(saved.get(&FORMAT_10).copied(), saved.get(&FormatVersion::NEWEST).copied(), now)
    }

    pub(super) fn saved(dir: &DataDir) -> Option<Self> {
        let saved = dir.upgraded_at();
        Some(Self { to_10: *saved.get(&FORMAT_10)?, to_newest: *saved.get(&FormatVersion::NEWEST)? })
    }

    pub(in crate::node) fn save(self, dir: &DataDir) -> Result<(), DataDirError> {
        dir.save_upgraded_at(&[(FORMAT_10, self.to_10), (FormatVersion::NEWEST, self.to_newest)].into())
    }

    /// Only a release that can't read a format has no time for it.
    fn known(to_10: Option<Timestamp>, to_newest: Option<Timestamp>, now: Timestamp) -> Self {
        let now = Timestamp::from_millis(now.as_millis().next_multiple_of(STEP_MS));
        let to_10 = to_10.unwrap_or(now);
        Self { to_10, to_newest: to_newest.unwrap_or(now).max(to_10) }
    }

    fn latest(self, other: Self) -> Self {
        Self { to_10: self.to_10.max(other.to_10), to_newest: self.to_newest.max(other.to_newest) }
    }
}

impl Node {
    /// The time before which no newer format begins by itself. `None` if one may, or the newest has begun.
    pub(crate) fn format_held_until(&self) -> Option<Timestamp> {
        self.held_until(FormatVersion::new(self.format().get() + 1)?)
    }

    /// The time before which a format doesn't begin by itself. `None` if that is over, or it has begun.
    pub(in crate::node) fn held_until(&self, format: FormatVersion) -> Option<Timestamp> {
        let UpgradeTimes { to_10, to_newest } = self.upgraded_at();
        let until = if format <= FORMAT_10 { to_10 } else { to_newest }.plus(WAIT);
        (self.format() < format && self.inner.consensus.clock().now() < until).then_some(until)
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
        timeout(LEADER_TIMEOUT, heard_from_all).await.is_ok() && self.held_until(format).is_none()
    }

    /// Takes in what is known of the other nodes now.
    pub(super) fn upgraded_at(&self) -> UpgradeTimes {
        let others = self.other_members().map(|node| self.upgrade_times_of(node));
        let others = others.fold(UpgradeTimes::never(), UpgradeTimes::latest);
        let mut own = self.inner.upgraded_at.lock().expect("nothing panics under this lock");
        *own = own.latest(others);
        *own
    }

    fn upgrade_times_of(&self, node: NodeId) -> UpgradeTimes {
        let health = &self.inner.peer_health;
        let [to_10, to_newest] = if health.has_responded(node) {
            health.report(node).map_or([None; 2], |report| [report.upgraded_at, report.upgraded_to_newest_at])
        } else {
            [Some(Timestamp::default()); 2]
        };
        let reads = |format: FormatVersion| health.format(node).is_none_or(|newest| newest >= format.get());
        let now = self.inner.consensus.clock().now();
        UpgradeTimes::known(to_10.filter(|_| reads(FORMAT_10)), to_newest.filter(|_| reads(FormatVersion::NEWEST)), now)
    }
}
