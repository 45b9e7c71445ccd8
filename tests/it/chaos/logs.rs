//! Checks the nodes' logs for panics, corruption and differing data. If a node corrupts its own store, the cluster repairs it, so only
//! the log shows the bug.

use super::coverage::CoveragePoint;
use super::testbed::Testbed;
use super::violation::Violation;
use crate::support::differences::logged_difference;

/// The texts with which a node logs that it has found damage.
const DAMAGE_TEXTS: [&str; 3] = ["the checkpoint is lost", "the checkpoint is damaged", "repaired the store"];

pub(super) fn check(Testbed { cluster, damaged, recorder, .. }: &Testbed) {
    for (node, log) in cluster.nodes.iter().map(|node| node.log()).enumerate() {
        // sled panics on some corrupt files, and the store turns that panic into an error.
        let is_caught = |line: &str| damaged.contains(&node) && line.contains("sled");
        if let Some(line) = log.lines().find(|line| line.contains("panicked") && !is_caught(line)) {
            recorder.report(Violation::Panicked { node, line: line.to_owned() });
        }

        // A node may delete its own store to make room for a snapshot. At its next start it then logs the store as
        // missing, which is not corruption.
        let is_discarded = |line: &str| line.contains("it is missing") && log.contains("discarded the outdated data");
        let reports_damage = |line: &&str| DAMAGE_TEXTS.iter().any(|text| line.contains(text)) && !is_discarded(line);
        if !damaged.contains(&node)
            && let Some(line) = log.lines().find(reports_damage)
        {
            recorder.report(Violation::SpontaneousCorruption { node, line: line.to_owned() });
        }

        if let Some(line) = logged_difference(&cluster.nodes[node]) {
            recorder.report(Violation::ReportedDifference { node, line });
        }

        recorder.cover_if(log.contains("installed a snapshot"), CoveragePoint::SnapshotInstalled);
    }
}
