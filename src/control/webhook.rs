//! Decides which topics keep a backlog for the webhook.
//!
//! Only the leader delivers, but any voter may become the leader. So the backlog stays while any voter may have a webhook.

use std::collections::BTreeSet;

use super::{ClusterState, Member};
use crate::domain::Pattern;

/// Whether this node should replace the `replicated` patterns of the webhook with its `own`. No patterns mean no webhook.
pub(crate) fn should_set_topics(
    cluster: &ClusterState,
    own: &BTreeSet<Pattern>,
    replicated: &BTreeSet<Pattern>,
) -> bool {
    if own == replicated {
        return false;
    }
    if own.is_empty() {
        let mut other_voters = cluster.others().filter(|member| member.is_voter());
        return cluster.is_leader() && other_voters.all(|voter| voter.reports(|report| !report.has_webhook));
    }

    let is_voter = cluster.member(cluster.node).is_some_and(Member::is_voter);
    cluster.is_leader() || is_voter && replicated.is_empty()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::control::report::HealthReport;
    use crate::control::testing::cluster;
    use crate::domain::NodeId;

    #[test]
    fn the_backlog_begins_with_any_voters_webhook_and_ends_with_the_last() {
        let patterns = |text: &str| text.split_whitespace().map(|text| Pattern::parse(text).unwrap()).collect();
        for (leader, own, replicated, other_has_webhook, expected) in [
            (1, "a", "", Some(false), true),
            (1, "a", "b", Some(true), true),
            (1, "a", "a", Some(true), false),
            (2, "a", "", Some(false), true),
            (2, "a", "b", Some(true), false),
            (1, "", "a", Some(false), true),
            (1, "", "a", Some(true), false),
            (1, "", "a", None, false),
            (2, "", "a", Some(false), false),
        ] {
            let mut cluster = cluster("uu");
            cluster.local.raft.leader = Some(NodeId::new(leader));
            cluster.members[1].report =
                other_has_webhook.map(|has_webhook| Arc::new(HealthReport { has_webhook, ..HealthReport::default() }));

            let found = should_set_topics(&cluster, &patterns(own), &patterns(replicated));
            assert_eq!(found, expected, "{leader}, {own:?}, {replicated:?}, {other_has_webhook:?}");
        }
    }
}
