//! The fixed scenarios, which `make test-chaos` runs. The tests below check that together they cover every fault and
//! feature.
//!
//! A new fault or feature changes what every seed generates. Choose new seeds then, with short phases and few extra
//! topics.

use std::time::Duration;

use super::coverage::CoveragePoint;
use super::fault::Fault;
use super::scenario::{KeyLimit, Protocol, Scenario};

/// The slowest scenarios come first, so that none of them runs alone at the end.
pub(super) const SEEDS: [u64; 8] = [1006, 41355, 95239, 1925, 32690, 3105, 41332, 829];

#[test]
fn the_fixed_scenarios_contain_every_fault_feature_and_protocol() {
    for point in CoveragePoint::faults_and_features() {
        assert!(any_scenario(|scenario| point.is_reachable_in(scenario)), "{point:?}");
    }
    for protocol in Protocol::ALL {
        assert!(any_scenario(|scenario| scenario.protocols.contains(&protocol)), "{protocol:?}");
    }
}

#[test]
fn the_fixed_scenarios_contain_a_single_node_tiny_limits_and_every_workload() {
    assert!(any_scenario(|scenario| scenario.nodes == 1));
    assert!(any_scenario(|scenario| scenario.round_trip.is_some()));
    assert!(any_scenario(|scenario| scenario.tiny_limits));
    assert!(any_scenario(|scenario| scenario.ephemerals));
    assert!(any_scenario(|scenario| scenario.competing_writers));
    assert!(any_scenario(|scenario| scenario.pattern_fanout));
    assert!(any_scenario(|scenario| scenario.extra_topics > 20_000));
    assert!(any_scenario(|scenario| scenario.key_limit == Some(KeyLimit::EachTopic)));
    assert!(any_scenario(|scenario| scenario.key_limit == Some(KeyLimit::AllTopics)));

    // Some invariants can only be checked in a scenario in which no idempotency key is forgotten.
    assert!(any_scenario(|scenario| !scenario.forgets_keys()));
}

#[test]
fn the_fixed_scenarios_pause_and_partition_a_cluster_for_seconds() {
    let partitions = Fault::ALL.into_iter().filter(|fault| fault.needs_network());
    for fault in partitions.chain([Fault::PauseLeader, Fault::PauseFollower, Fault::HungDisk]) {
        // A shorter fault might end before the other nodes notice it.
        let lasts = |scenario: &Scenario| {
            let is_long_enough = |duration| duration >= Duration::from_secs(3);
            scenario.phases.iter().any(|phase| phase.faults.contains(&fault) && is_long_enough(phase.duration))
        };
        assert!(any_scenario(|scenario| scenario.nodes > 1 && lasts(scenario)), "{fault:?}");
    }
}

#[test]
fn the_fixed_scenarios_check_delivery_and_deletions_during_a_fault() {
    for point in [CoveragePoint::MovedDuringFault, CoveragePoint::DeletedDuringFailover] {
        assert!(any_scenario(|scenario| point.is_reachable_in(scenario)), "{point:?}");
    }
}

#[test]
fn the_fixed_scenarios_check_the_webhooks_backlog_and_restore_volumes() {
    for point in [CoveragePoint::WebhookBacklog, CoveragePoint::VolumesRestored] {
        assert!(any_scenario(|scenario| point.is_reachable_in(scenario)), "{point:?}");
    }
}

fn any_scenario(predicate: impl Fn(&Scenario) -> bool) -> bool {
    SEEDS.into_iter().any(|seed| predicate(&Scenario::draw(seed)))
}
