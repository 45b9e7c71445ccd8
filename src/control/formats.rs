//! Which nodes hold back a data format.

use super::ClusterState;
use crate::domain::NodeId;
use crate::state::FormatVersion;

/// The other members that aren't known to read a format. One that hasn't reported counts as reading the baseline, so a
/// dead node holds back only newer formats.
pub(crate) fn nodes_too_old_for(format: u8, cluster: &ClusterState) -> Vec<NodeId> {
    let baseline = FormatVersion::BASELINE.get();
    let too_old =
        cluster.others().filter(|node| node.status.as_ref().map_or(baseline, |status| status.format) < format);
    too_old.map(|node| node.id).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::control::report::Status;
    use crate::control::testing::cluster;

    #[test]
    fn a_format_above_the_baseline_needs_a_report_from_every_member() {
        let baseline = FormatVersion::BASELINE.get();
        let next = baseline + 1;
        for (reported, holds_back) in [
            (None, [false, true]),
            (Some(baseline - 1), [true, true]),
            (Some(baseline), [false, true]),
            (Some(next), [false, false]),
        ] {
            let mut cluster = cluster("uu");
            cluster.members[1].status = reported.map(|format| Arc::new(Status { format, ..Status::default() }));
            let found = [baseline, next].map(|format| nodes_too_old_for(format, &cluster) == [NodeId::new(2)]);
            assert_eq!(found, holds_back, "{reported:?}");
        }
    }
}
