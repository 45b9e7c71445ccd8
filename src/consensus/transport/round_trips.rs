//! Adapts Raft's timing to the network: its timeouts are [scaled up](crate::consensus::timing::runtime) if the other
//! voters are far away.

use std::time::Duration;

use tracing::info;

use crate::consensus::Consensus;
use crate::consensus::membership::VOTERS_MAX;
use crate::consensus::timing::runtime;
use crate::consensus::types::NodeKind;
use crate::domain::NodeId;

/// The factor by which timeouts must be scaled, so that the response to a heartbeat may take one and a half round trips
/// before the next one is due. `current` is kept as long as it is about right.
pub(in crate::consensus) fn timeout_scale_for(current: u32, round_trip: Duration, heartbeat: Duration) -> u32 {
    let needed = |round_trip: Duration| {
        let heartbeats = (round_trip * 3 / 2).as_micros().div_ceil(heartbeat.as_micros().max(1));
        u32::try_from(heartbeats).unwrap_or(u32::MAX).max(1)
    };
    current.clamp(needed(round_trip), needed(round_trip * 5 / 4))
}

impl Consensus {
    /// Records how long another node took to respond to a small request.
    pub(crate) fn record_round_trip(&self, node: NodeId, round_trip: Duration) {
        let membership = self.members();
        self.inner.latency.record(node, round_trip, &membership);

        let voters = membership.voter_ids().count();
        let timing = self.inner.timing;
        // Learners that will soon be promoted count as voters.
        let votes = |node: NodeId| {
            membership.voter_ids().any(|voter| voter == node)
                || voters < VOTERS_MAX
                    && membership.get_node(&node).is_some_and(|member| member.kind == NodeKind::Voter)
        };

        let Some((farthest, peer)) = self.inner.latency.recently_farthest_node(votes) else { return };

        let before = runtime::network_scale();
        let now = timeout_scale_for(before, farthest, timing.heartbeat);
        if now != before {
            runtime::set_network_scale(now);
            info!(
                peer = peer.get(),
                elapsed_ms = u64::try_from(farthest.as_millis()).unwrap_or(u64::MAX),
                "adjusted timeouts to the farthest voter: a heartbeat every {} ms, failover within {} ms",
                (timing.heartbeat * now).as_millis(),
                (timing.election_max * 2 * now).as_millis(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_heartbeat_timeout_grows_to_one_and_a_half_round_trips() {
        let scales = |now, round_trips: [u64; 6]| round_trips.map(|trip| timeout_scale_for(now, ms(trip), ms(60)));
        // On a local network nothing changes.
        assert_eq!(scales(1, [0, 1, 40, 41, 100, 250]), [1, 1, 1, 2, 3, 7]);
        // Hysteresis: timeouts shrink only if somewhat longer round trips would still fit.
        assert_eq!(scales(7, [1, 32, 33, 190, 230, 300]), [1, 1, 2, 6, 7, 8]);
    }
}
