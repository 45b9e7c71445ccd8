//! Notices that `--join` leads to another cluster, whichever of the two was started first.

use std::sync::Arc;

use futures_util::future::join_all;
use uuid::Uuid;

use super::wire::Discovered;
use crate::consensus::{Consensus, Peers};
use crate::control::timing::{POLL_INTERVAL, POLL_TIMEOUT};
use crate::health::Finding;
use crate::node::{Bootstrap, NodeSettings, Seed, ticker};
use crate::rpc::Sighting;

/// Detects that the `--join` addresses belong to another cluster, by querying them while this node is the only member
/// of its own.
pub(in crate::node) struct SeedWatcher {
    pub(in crate::node) consensus: Consensus,
    pub(in crate::node) bootstrap: Bootstrap,
    /// Connections whose handshake has no cluster id, so that the nodes of any cluster accept them.
    pub(in crate::node) peers: Peers,
}

impl SeedWatcher {
    /// Watches all `--join` addresses. Each has its own loop, so that a slow DNS lookup doesn't delay the others.
    pub(in crate::node) async fn run(self, settings: Arc<NodeSettings>) {
        join_all(settings.join.iter().map(|seed| self.watch(seed))).await;
    }

    async fn watch(&self, seed: &Seed) {
        let mut ticks = ticker(POLL_INTERVAL);
        loop {
            ticks.tick().await;
            if self.consensus.is_sole_member() {
                let addresses = seed.look_up().await.unwrap_or_default();
                join_all(addresses.into_iter().map(|address| self.check_cluster_at(address))).await;
            }
        }
    }

    async fn check_cluster_at(&self, address: String) {
        let reply = self.bootstrap.send_discovery_request(&self.peers, &address, None, POLL_TIMEOUT).await;
        // Only a running node of another cluster counts. An answer with this cluster's id comes from this node itself,
        // and a node that is still starting accepts no writes, and will stop if it finds this cluster.
        if let Ok(Discovered::Member { cluster, starting: None }) = reply
            && cluster != *self.consensus.cluster().as_bytes()
        {
            // If this cluster once had other members, another cluster may just have reused the address of one. Apply
            // the whole log first, so that all removed members are known.
            self.consensus.caught_up().await;
            let was_always_alone = self.consensus.removed_nodes().is_empty();
            let sighting = if was_always_alone { Sighting::Seed(address) } else { Sighting::ReusedSeed(address) };
            self.consensus.peers().local().last_contact.record_sighting(sighting, Uuid::from_bytes(cluster));
        }
    }
}

/// The health warning that another cluster has called this node or answers at a `--join` address. Only the most serious
/// case is reported.
pub(super) fn finding(consensus: &Consensus) -> Option<Finding> {
    let sightings = consensus.other_clusters();
    let (first, other) = sightings.first()?;
    let clusters = [consensus.cluster(), *other];
    let callers = sightings.iter().filter_map(|(sighting, cluster)| match sighting {
        Sighting::Call(caller) => (cluster == other).then_some(*caller),
        Sighting::Seed(_) | Sighting::ReusedSeed(_) => None,
    });
    Some(match first {
        Sighting::Call(_) => Finding::called_by_other_cluster(consensus.node(), clusters, callers),
        Sighting::Seed(address) => Finding::seed_in_other_cluster(consensus.node(), clusters, address),
        Sighting::ReusedSeed(address) => Finding::join_address_reused(consensus.node(), clusters, address),
    })
}
