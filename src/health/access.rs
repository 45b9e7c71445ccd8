//! Notices nodes whose access settings differ, so that one of them accepts a request that another one rejects.
//!
//! Each node compares the settings itself, and doesn't send the finding to its peers. The finding is only informational
//! (status `ok`).

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Finding, FindingCode, Observations};
use crate::domain::NodeId;

/// The access settings that a node reports to its peers.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AccessSettings {
    pub(crate) requires_credentials: bool,
    /// Identifies the node's token keys. `None` if they come from a URL, or if the node requires no credentials.
    pub(crate) key_check_values: Option<BTreeSet<u64>>,
    pub(crate) auto_create: bool,
    /// The templates of `--user-subscribe`.
    pub(crate) user_subscribe: BTreeSet<String>,
    /// Likewise for `--user-publish`.
    pub(crate) user_publish: BTreeSet<String>,
    /// Likewise for the rules of `--token-reject-claim`.
    pub(crate) token_reject_claim: BTreeSet<String>,
}

impl AccessSettings {
    /// Whether two nodes share no token key. One common key is enough, since nodes add and remove keys at different
    /// times during a rotation.
    fn lacks_common_key_with(&self, other: &Self) -> bool {
        let (Some(own), Some(others)) = (&self.key_check_values, &other.key_check_values) else { return false };
        let uses_tokens = !own.is_empty() || !others.is_empty();
        uses_tokens && own.is_disjoint(others)
    }
}

/// Omits the check values, which are derived from secrets.
impl fmt::Debug for AccessSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AccessSettings").finish_non_exhaustive()
    }
}

/// Returns a finding if the nodes' access settings differ, with one pair of nodes as an example of each difference. Its
/// status is `ok`, since some clusters are configured that way on purpose.
pub(super) fn finding(observations: &Observations) -> Option<Finding> {
    let differences = [
        find_pair(observations, |one, other| !one.requires_credentials && other.requires_credentials)
            .map(|(one, other)| format!("Node {one} requires no token or session, but node {other} does.")),
        find_pair(observations, AccessSettings::lacks_common_key_with)
            .map(|(one, other)| format!("Nodes {one} and {other} have no token key in common.")),
        find_pair(observations, |one, other| one.auto_create && !other.auto_create)
            .map(|(one, other)| format!("Node {one} has `--auto-create`, but node {other} doesn't.")),
        find_pair(observations, |one, other| one.user_subscribe != other.user_subscribe)
            .map(|(one, other)| format!("Nodes {one} and {other} differ in `--user-subscribe`.")),
        find_pair(observations, |one, other| one.user_publish != other.user_publish)
            .map(|(one, other)| format!("Nodes {one} and {other} differ in `--user-publish`.")),
        find_pair(observations, |one, other| one.token_reject_claim != other.token_reject_claim)
            .map(|(one, other)| format!("Nodes {one} and {other} differ in `--token-reject-claim`.")),
    ];
    let differences: Vec<String> = differences.into_iter().flatten().collect();
    if differences.is_empty() {
        return None;
    }

    let advice = "Unless that is intended, start all nodes with the same settings and environment variables.";
    Some(Finding::new(FindingCode::AccessSettingsDiffer, None, differences.join(" "), advice))
}

/// The first two responding nodes whose settings `differ`.
fn find_pair(
    observations: &Observations,
    differ: fn(&AccessSettings, &AccessSettings) -> bool,
) -> Option<(NodeId, NodeId)> {
    let responding = observations.nodes.iter().filter(|node| node.down_reason.is_none());
    let nodes: Vec<_> = responding.filter_map(|node| Some((node.id, node.access.as_ref()?))).collect();
    nodes.iter().find_map(|&(one, settings)| {
        let &(other, _) = nodes.iter().find(|(_, other_settings)| differ(settings, other_settings))?;
        Some((one, other))
    })
}
