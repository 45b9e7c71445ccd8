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

/// Keeps asking the seeds while this node is the only member of its cluster.
pub(in crate::node) struct SeedWatcher {
    pub(in crate::node) consensus: Consensus,
    pub(in crate::node) bootstrap: Bootstrap,
    /// Connections that name no cluster, so that the nodes of any cluster accept them.
    pub(in crate::node) peers: Peers,
}

impl SeedWatcher {
    /// Each seed has a loop of its own, so that a slow DNS lookup delays no other one.
    pub(in crate::node) async fn run(self, settings: Arc<NodeSettings>) {
        join_all(settings.join.iter().map(|seed| self.watch(seed))).await;
    }

    async fn watch(&self, seed: &Seed) {
        let mut ticks = ticker(POLL_INTERVAL);
        loop {
            ticks.tick().await;
            if self.consensus.is_sole_member() {
                let addresses = seed.look_up().await.unwrap_or_default();
                join_all(addresses.into_iter().map(|address| self.ask(address))).await;
            }
        }
    }

    async fn ask(&self, address: String) {
        let reply = self.bootstrap.ask(&self.peers, &address, None, POLL_TIMEOUT).await;
        // An answer with this cluster's id is the node's own, under whatever address. A node that is still starting
        // takes no writes, and will stop if it finds this cluster.
        if let Ok(Discovered::Member { cluster, starting: None }) = reply
            && cluster != *self.consensus.cluster().as_bytes()
        {
            // The log may have a removal that is not applied yet.
            self.consensus.caught_up().await;
            let was_always_alone = self.consensus.removed_nodes().is_empty();
            let sighting = if was_always_alone { Sighting::Seed(address) } else { Sighting::ReusedSeed(address) };
            self.consensus.peers().local().last_contact.record_sighting(sighting, Uuid::from_bytes(cluster));
        }
    }
}

/// The finding about the most serious sighting of another cluster.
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
