//! Discovery: asks other nodes whether they belong to a cluster, or are waiting to bootstrap one.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tokio::time::Duration;
use uuid::Uuid;

use super::{Bootstrap, REPEATED_DISCOVERY_TIMEOUT};
use crate::consensus::Peers;
use crate::control::join_problems::JoinProblem;
use crate::node::cluster::join_log::{AddressSource, explain_call_error};
use crate::node::cluster::seeds::{Seed, resolve};
use crate::node::cluster::wire::{BootstrapPeer, Discovered};

/// The timeout of a discovery request that is sent only once.
const SINGLE_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// What the other nodes have answered in one attempt at discovery.
#[derive(Debug, Default)]
pub(super) struct DiscoveryResponses {
    pub(super) new_nodes: BTreeMap<String, BootstrapPeer>,
    /// The address of a new node that requires credentials.
    pub(super) protected_node: Option<String>,
    pub(super) clusters: BTreeSet<[u8; 16]>,
    /// The addresses that new nodes, including this one, advertise, but that discovery has not called. They are tested
    /// to report a wrong `--advertise-peer`.
    pub(super) unchecked_addresses: BTreeMap<String, AddressSource>,
}

impl Bootstrap {
    /// Detects that the seed nodes belong to a cluster other than `own`, and returns a seed's address and its cluster
    /// id. Returns `None` if a running seed belongs to `own`, or if none is running.
    ///
    /// A starting seed is ignored, since it may have yet to make the same check. Otherwise the former members of a
    /// recovered cluster would confirm each other, or themselves at a second address. Nodes of two clusters that start
    /// together would both refuse to start.
    pub(in crate::node) async fn find_other_cluster_among_seeds(
        &self,
        seeds: &[Seed],
        peers: &Peers,
        own: Uuid,
    ) -> Option<(String, Uuid)> {
        let addresses = resolve(seeds).await.into_iter().filter(|address| *address != self.inner.member.peer);
        let ask = async |address: String| {
            (self.send_discovery_request(peers, &address, None, SINGLE_DISCOVERY_TIMEOUT).await, address)
        };
        let mut responses: FuturesUnordered<_> = addresses.map(ask).collect();

        let mut other = None;
        while let Some((response, address)) = responses.next().await {
            match response.ok() {
                Some(Discovered::Member { cluster, starting: None }) if cluster == *own.as_bytes() => return None,
                Some(Discovered::Member { cluster, starting: None }) => {
                    other = Some((address, Uuid::from_bytes(cluster)));
                }
                Some(Discovered::Member { .. } | Discovered::NewNode { .. }) | None => {}
            }
        }
        other
    }

    /// Sends a discovery request to the `--join` addresses, and to the voters of the proposed cluster that this node
    /// has promised to join.
    pub(super) async fn attempt_discovery(&self, seeds: &[Seed], peers: &Peers) -> DiscoveryResponses {
        let mut addresses = BTreeMap::new();
        if let Some((plan, _)) = &self.state().promised_plan {
            addresses.extend(plan.voters.iter().map(|voter| (voter.peer.clone(), AddressSource::Advertised)));
        }
        addresses.extend(self.log().resolve(seeds).await.into_iter().map(|seed| (seed, AddressSource::Seed)));
        let replies =
            join_all(addresses.iter().map(|(address, origin)| self.discover_node_at(peers, address, *origin))).await;

        let mut responses = DiscoveryResponses::default();
        for reply in replies.into_iter().flatten() {
            if let Discovered::NewNode { peer: BootstrapPeer { member, .. }, .. } = &reply
                && !addresses.contains_key(&member.peer)
            {
                let origin = if *member == self.inner.member { AddressSource::Own } else { AddressSource::Advertised };
                responses.unchecked_addresses.insert(member.peer.clone(), origin);
            }

            match reply {
                Discovered::Member { cluster, .. } => drop(responses.clusters.insert(cluster)),
                Discovered::NewNode { peer: new_node, .. } if new_node.instance == self.inner.instance => {}
                Discovered::NewNode { peer: new_node, requires_credentials } => {
                    let address = new_node.member.peer.clone();
                    if requires_credentials {
                        responses.protected_node = Some(address.clone());
                    }
                    if responses.new_nodes.get(&address).is_some_and(|other| other.instance != new_node.instance) {
                        let text = "two nodes advertise this address: check their --advertise-peer";
                        self.log().record(&address, &JoinProblem::Misconfiguration(text.to_owned()));
                    }
                    responses.new_nodes.insert(address, new_node);
                }
            }
        }
        responses
    }

    /// Asks the node at an address, and logs what keeps this one from bootstrapping a cluster with it.
    pub(super) async fn discover_node_at(
        &self,
        peers: &Peers,
        address: &str,
        origin: AddressSource,
    ) -> Option<Discovered> {
        let reply = self.send_discovery_request(peers, address, None, REPEATED_DISCOVERY_TIMEOUT).await;
        let problem = match &reply {
            Ok(Discovered::NewNode { peer: other, .. }) => {
                self.settings_conflict_with(other).map(JoinProblem::Misconfiguration)
            }
            Ok(Discovered::Member { .. }) => None,
            Err(error) => Some(explain_call_error(error, origin)),
        };
        match problem {
            Some(problem) => self.log().record(address, &problem),
            None => self.log().clear(address),
        }
        reply.ok()
    }
}
