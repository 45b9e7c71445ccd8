//! What only the logs of the nodes tell. A cluster heals a node that has ruined its own store, and then no client can see it.

use super::breach::Breach;
use super::situation::Situation;
use super::testbed::Testbed;

const DAMAGE: [&str; 3] = ["the checkpoint is lost", "the checkpoint is damaged", "repaired the store"];

pub(super) fn check(Testbed { cluster, damaged, journal, .. }: &Testbed) {
    for (node, log) in cluster.nodes.iter().map(|node| node.log()).enumerate() {
        let line_with = |text: &str| log.lines().find(|line| line.contains(text)).map(str::to_owned);
        // sled panics on some damaged files, and the store takes that for an error.
        let is_caught = |line: &str| damaged.contains(&node) && line.contains("sled");
        if let Some(line) = log.lines().find(|line| line.contains("panicked") && !is_caught(line)) {
            journal.breach(Breach::Panicked { node, line: line.to_owned() });
        }
        if let Some(line) = DAMAGE.into_iter().find_map(line_with).filter(|_| !damaged.contains(&node)) {
            journal.breach(Breach::DamagedItself { node, line });
        }
        journal.count_if(log.contains("installed a snapshot"), Situation::SnapshotInstalled);
    }
}
