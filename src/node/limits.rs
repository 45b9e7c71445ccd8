//! The leader's [limits](Limits): puts them into force, and warns before one is reached.

use std::sync::Once;

use tokio::time::Instant;
use tracing::warn;

use super::Node;
use super::stream::LEADER_TIMEOUT;
use crate::health::Finding;
use crate::state::log::Command;
use crate::state::{FormatVersion, Limits};

impl Node {
    /// On the leader, writes its limits if the state has others, or needs their format. If that fails, the next call tries again.
    pub(super) async fn apply_limits(&self) {
        static WARNED: Once = Once::new();
        let (consensus, limits, format) = (&self.inner.consensus, self.inner.settings.limits, FormatVersion::LIMITS);
        if !consensus.is_leader() {
            return;
        }
        let (differ, is_full) =
            consensus.replica().read(|machine| (machine.limits() != limits, machine.needs_to_share_places()));
        if differ && self.has_node_older_than(format) {
            WARNED.call_once(|| {
                warn!(
                    "--max-members, --max-tickets, --max-revocations and --mercure-max-subscriptions keep their defaults until \
                     all nodes run repl {} or later",
                    format.oldest_release()
                );
            });
        }
        let is_readable = || self.format() >= format || self.is_read_by_all(format);
        if (differ || is_full) && is_readable() && (differ || self.may_use_unasked(format).await) {
            let _ = Box::pin(self.write(&Command::SetLimits(limits), Instant::now() + LEADER_TIMEOUT)).await;
        }
    }

    /// What counts towards each limit, and the limits in force.
    pub(crate) fn usage_and_limits(&self) -> (Limits, Limits) {
        self.inner.consensus.replica().read(|machine| (machine.usage(), machine.limits()))
    }

    pub(super) fn limit_findings(&self) -> impl Iterator<Item = Finding> + use<> {
        let (usage, limits) = self.usage_and_limits();
        let findings = [
            Finding::member_limit(usage.members, limits.members),
            Finding::ticket_limit(usage.tickets, limits.tickets),
            Finding::revocation_limit(usage.revocations, limits.revocations),
            Finding::subscription_limit(usage.subscriptions, limits.subscriptions),
        ];
        findings.into_iter().flatten()
    }
}
