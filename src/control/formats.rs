//! Which nodes hold back a data format.

use super::{ClusterState, Member, NodeState};
use crate::domain::NodeId;
use crate::state::FormatVersion;

/// The other members that aren't known to read a format. A silent one may be in the middle of a rollback, so it holds
/// back every format that the previous release can't read.
pub(crate) fn members_holding_back(format: FormatVersion, cluster: &ClusterState) -> impl Iterator<Item = &Member> {
    let previous = FormatVersion::OF_PREVIOUS_RELEASE.get();
    cluster.others().filter(move |member| {
        let reported = member.status.as_ref().map_or(previous, |status| status.format);
        let known = if member.responds() { reported } else { reported.min(previous) };
        known < format.get()
    })
}

/// The newest format that every member reads, or `None` if a member is older than the previous release.
pub(crate) fn newest_common_format(cluster: &ClusterState) -> Option<FormatVersion> {
    let candidates = [FormatVersion::NEWEST, FormatVersion::OF_PREVIOUS_RELEASE];
    candidates.into_iter().find(|format| members_holding_back(*format, cluster).next().is_none())
}

/// The members that hold back the newest format because they are old or down, and not merely late with an answer.
pub(crate) fn lasting_obstacles(cluster: &ClusterState) -> Vec<NodeId> {
    let members = members_holding_back(FormatVersion::NEWEST, cluster);
    members.filter(|member| member.state != NodeState::Suspect).map(|member| member.id).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::control::report::Status;
    use crate::control::testing::cluster;

    #[test]
    fn the_newest_format_needs_a_current_report_from_every_member() {
        let previous = FormatVersion::OF_PREVIOUS_RELEASE;
        let newest = FormatVersion::NEWEST;
        for (state, reported, common, is_lasting) in [
            (NodeState::Up, Some(newest), Some(newest), false),
            (NodeState::Up, Some(previous), Some(previous), true),
            (NodeState::Up, Some(FormatVersion::FIRST), None, true),
            (NodeState::Suspect, None, Some(previous), false),
            (NodeState::Down, None, Some(previous), true),
            (NodeState::Down, Some(newest), Some(previous), true),
        ] {
            let mut cluster = cluster("uu");
            cluster.members[1].state = state;
            cluster.members[1].status =
                reported.map(|format| Arc::new(Status { format: format.get(), ..Status::default() }));

            assert_eq!(newest_common_format(&cluster), common, "{state:?}, {reported:?}");
            assert_eq!(lasting_obstacles(&cluster) == [NodeId::new(2)], is_lasting, "{state:?}, {reported:?}");
        }
    }
}
