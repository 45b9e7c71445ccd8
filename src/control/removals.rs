//! Distinguishes a removed node that has been restarted from one that was removed while it was running.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::domain::NodeId;

/// A node that is removed while it runs learns of it within this time.
const REMOVAL_GRACE: Duration = Duration::from_secs(10);

/// For each node, the time until which it may still be running without knowing of its removal. The time is `None` if
/// the node was down, or has already been told.
#[derive(Debug, Default)]
pub(super) struct Removals(BTreeMap<NodeId, Option<Instant>>);

impl Removals {
    pub(super) fn observe_member(&mut self, node: NodeId, responds: bool, now: Instant) {
        self.0.insert(node, if responds { Some(now + REMOVAL_GRACE) } else { None });
    }

    /// Records a removed node. If it was never observed as a member, it may only just have been removed, so it gets all
    /// of `REMOVAL_GRACE` to learn of that.
    pub(super) fn observe_removed(&mut self, node: NodeId, now: Instant) {
        self.0.entry(node).or_insert(Some(now + REMOVAL_GRACE));
    }

    /// Records that a node was told of its removal. Returns true if the node must have been restarted after its
    /// removal, rather than removed while it was running.
    pub(super) fn notify(&mut self, node: NodeId, now: Instant) -> bool {
        let Some(grace_until) = self.0.insert(node, None) else { return false };
        grace_until.is_none_or(|until| until <= now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_node_is_reported_as_restarted_only_if_it_must_have_stopped_in_between() {
        let mut removals = Removals::default();
        let now = Instant::now();
        let [running, down, unseen, just_removed, long_removed] = [1, 2, 3, 4, 5].map(NodeId::new);
        removals.observe_member(running, true, now);
        removals.observe_member(down, false, now);
        for node in [running, down, just_removed, long_removed] {
            removals.observe_removed(node, now);
        }

        assert_eq!(
            [running, down, unseen, just_removed].map(|node| removals.notify(node, now)),
            [false, true, false, false]
        );
        assert!(removals.notify(running, now), "it was told before");
        removals.observe_removed(long_removed, now + REMOVAL_GRACE);
        assert!(removals.notify(long_removed, now + REMOVAL_GRACE));
    }
}
