//! Bootstrapping a cluster of several new nodes (`--bootstrap-expect`).
//!
//! Each new node asks the others whether they belong to a cluster, and answers the same question. If one does, it joins
//! that cluster. Otherwise, as soon as the expected number of nodes see each other, the one with the lowest address,
//! the *coordinator*, makes a plan: an id for the cluster, and its first voters. It asks each voter for a promise. When
//! it has all of them, it decides by writing its identity to disk. The other voters join when they see that the cluster
//! exists.
//!
//! Why this never bootstraps two clusters:
//! - A plan needs the promises of all its voters. A node promises only once, and not if it belongs to a cluster. A
//!   promise is on disk before it is given. It ends only if the coordinator, asked *after* it was given, has not
//!   decided, and is collecting promises for another plan or none. (A node that lost its disk doesn't know its promise:
//!   it comes back as a new node, and never takes its place in the plan.)
//! - Only the coordinator decides, on one plan at most, and not if it has promised something itself.
//! - Even a coordinator that decides late, after the others gave up on it, does no harm: all voters of the plan are
//!   voters from the first entry on, so nothing is acknowledged without a majority of them.
//!
//! A restarting member of a cluster answers discovery requests as soon as it has read its identity, so new nodes wait
//! for it however long its startup takes.
//!
//! What can't be detected is an existing cluster whose nodes can't be reached while the expected number of nodes are
//! new. So `--bootstrap-expect` should be the total number of initial nodes.

#![expect(
    clippy::disallowed_types,
    reason = "poisoning: after a panic, the promise in memory could differ from the one on disk"
)]

mod discovery;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Duration, Instant, sleep};
use tracing::{info, warn};
use uuid::Uuid;

use self::discovery::DiscoveryResponses;
use super::join::{JOIN_RETRY_INTERVAL, ask};
use super::join_log::JoinLog;
use super::seeds::Seed;
use super::wire::{BootstrapPeer, Discover, Discovered, Plan, StartingMember};
use crate::consensus::call::AskError;
use crate::consensus::{ClusterNode, Peers};
use crate::node::{NodeError, NodeSettings, Protection};
use crate::rpc::Channel;
use crate::storage::{BootstrapPlanFile, DataDirError, Identity};

/// The timeout of a discovery request that is repeated if it fails.
const REPEATED_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A node's side of the bootstrap protocol. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Bootstrap {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    member: ClusterNode,
    /// A random id of this process, by which the node recognizes its own responses.
    instance: [u8; 16],
    /// The number of nodes that bootstrap a cluster; `None` if this node only joins one.
    expected_nodes: Option<usize>,
    protection: Protection,
    /// Set once it is known that this node has started without a cluster.
    started_without_cluster: watch::Sender<bool>,
    /// Set once this node is known to belong to a cluster.
    identity: watch::Sender<Option<Identity>>,
    lacks_space: AtomicBool,
    state: Mutex<State>,
    log: JoinLog,
}

/// The mutable state of the bootstrap protocol. It stays locked while this node saves its promise to join a proposed
/// cluster, because the promise must be on disk before it is sent.
#[derive(Debug, Default)]
struct State {
    /// The file in which this node saves the bootstrap plan that it promises to join, or `None` while it accepts no
    /// plans.
    plan_file: Option<BootstrapPlanFile>,
    /// The other new nodes that responded in the last attempt at discovery.
    discovered_addresses: BTreeSet<String>,
    /// The proposed cluster that this node has promised to join, and the time of the promise unless it predates a
    /// restart.
    promised_plan: Option<(Plan, Option<Instant>)>,
    /// The cluster that this node has proposed to the other new nodes, as the coordinator of the bootstrap.
    own_plan: Option<Plan>,
}

impl Bootstrap {
    /// Creates the protocol's state. The node doesn't respond to other nodes yet.
    pub(crate) fn new(settings: &NodeSettings) -> Self {
        let inner = Inner {
            member: settings.member.clone(),
            instance: *Uuid::new_v4().as_bytes(),
            expected_nodes: settings.expected,
            protection: settings.protection,
            started_without_cluster: watch::Sender::new(false),
            identity: watch::Sender::default(),
            lacks_space: AtomicBool::default(),
            log: JoinLog::default(),
            state: Mutex::default(),
        };
        Self { inner: Arc::new(inner) }
    }

    /// Waits until it is known that this node belongs to no cluster, so that it can respond to others.
    pub(crate) async fn wait_until_enabled(&self) {
        // The wait can't fail, because `self` owns the channel's sender.
        let _ = self.inner.started_without_cluster.subscribe().wait_for(|enabled| *enabled).await;
    }

    /// Waits until it is known whether this node belongs to a cluster.
    pub(crate) async fn wait_until_discoverable(&self) {
        let mut identity = self.inner.identity.subscribe();
        tokio::select! {
            () = self.wait_until_enabled() => {}
            _ = identity.wait_for(Option::is_some) => {}
        }
    }

    /// The URL at which clients reach this node.
    pub(crate) fn client_url(&self) -> &str {
        &self.inner.member.client
    }

    pub(crate) fn is_member(&self) -> bool {
        self.inner.identity.borrow().is_some()
    }

    pub(crate) fn is_waiting_for_space(&self) -> bool {
        self.inner.lacks_space.load(Ordering::Relaxed)
    }

    /// The flag that is set while this node's startup waits for disk space. Discovery responses report it to other
    /// nodes.
    pub(in crate::node) fn lacks_space(&self) -> &AtomicBool {
        &self.inner.lacks_space
    }

    pub(crate) fn log(&self) -> &JoinLog {
        &self.inner.log
    }

    pub(in crate::node) fn enable(&self) {
        self.inner.started_without_cluster.send_replace(true);
    }

    /// From now on, tells other nodes that this one belongs to a cluster.
    pub(in crate::node) fn identify_as(&self, identity: Identity) {
        self.inner.identity.send_replace(Some(identity));
        self.log().clear_all();
    }

    /// Answers a discovery request. If the request proposes an acceptable new cluster, this node promises to join it.
    /// Returns `None` if this node neither belongs to a cluster nor bootstraps one.
    pub(crate) fn respond(&self, request: &Discover) -> Option<Discovered> {
        let mut state = self.state();
        if let Some(Identity { cluster, node }) = *self.inner.identity.borrow() {
            let starting = StartingMember { node, lacks_space: self.lacks_space().load(Ordering::Relaxed) };
            return Some(Discovered::Member { cluster: *cluster.as_bytes(), starting: Some(starting) });
        }

        if let Some(plan) = &request.offer
            && self.may_promise_to_join(&state, plan, &request.sender)
            && let Some(file) = &state.plan_file
        {
            match write_plan(file, plan) {
                Ok(()) => state.promised_plan = Some((plan.clone(), Some(Instant::now()))),
                Err(error) => {
                    warn!(error = &error as &dyn std::error::Error, "can't save a promise to bootstrap a cluster");
                }
            }
        }
        let requires_credentials = self.inner.protection == Protection::Credentials;
        self.inner
            .expected_nodes
            .map(|_| Discovered::NewNode { peer: self.describe_self(&state), requires_credentials })
    }

    /// Bootstraps a cluster with the other new nodes, and returns its plan. `None` if there is a cluster to join.
    ///
    /// # Errors
    /// The directory can't be read or written, or only other nodes require credentials.
    pub(in crate::node) async fn run(
        &self,
        seeds: &[Seed],
        peers: &Peers,
        file: BootstrapPlanFile,
    ) -> Result<Option<Plan>, NodeError> {
        let Some(expected) = self.inner.expected_nodes else { return Ok(None) };
        {
            let mut state = self.state();
            state.promised_plan = read_plan(&file)?.map(|plan| (plan, None));
            state.plan_file = Some(file.clone());
        }

        let mut logged = None;
        loop {
            let asked_at = Instant::now();
            let responses = self.attempt_discovery(seeds, peers).await;
            if let Some(peer) = responses.protected_node.clone()
                && self.inner.protection == Protection::Missing
            {
                return Err(NodeError::ProtectedCluster { peer });
            }
            if let Some(plan) = self.resolve_promised_plan(&responses, asked_at) {
                return Ok(Some(plan));
            }
            if !responses.clusters.is_empty() {
                // This node will join the existing cluster, so it must no longer agree to bootstrap a new one.
                self.state().plan_file = None;
                return Ok(None);
            }

            let new_nodes: BTreeSet<_> = responses.new_nodes.keys().cloned().collect();
            if logged.as_ref() != Some(&new_nodes) {
                info!("waiting to bootstrap a cluster: {} of {expected} nodes discovered", new_nodes.len() + 1);
                logged = Some(new_nodes);
            }

            if let Some(plan) = self.make_plan(&responses, expected)
                && self.collect_promises_to_join(&plan, peers).await
                && self.commit_to_own_plan(&plan)
            {
                write_plan(&file, &plan)?;
                return Ok(Some(plan));
            }
            self.state().own_plan = None;

            // Call the addresses that the new nodes advertise, only to log those that can't be reached.
            let checks = responses
                .unchecked_addresses
                .iter()
                .map(|(address, origin)| self.discover_node_at(peers, address, *origin));
            tokio::join!(join_all(checks), sleep(JOIN_RETRY_INTERVAL));
        }
    }

    /// How the settings of another new node contradict those of this one.
    fn settings_conflict_with(&self, other: &BootstrapPeer) -> Option<String> {
        let expected = self.inner.expected_nodes?;
        if usize::try_from(other.expected) != Ok(expected) {
            let theirs = other.expected;
            return Some(format!(
                "that node expects {theirs} nodes, and this one {expected}: give all nodes the same --bootstrap-expect"
            ));
        }

        let is_duplicate = other.member.peer == self.inner.member.peer && other.instance != self.inner.instance;
        is_duplicate.then(|| "that node advertises the same address as this one: check --advertise-peer".to_owned())
    }

    /// Returns the bootstrap plan that this node has promised to join, if its cluster now exists. Releases the promise
    /// if the node that proposed the plan has abandoned it.
    fn resolve_promised_plan(&self, responses: &DiscoveryResponses, asked_at: Instant) -> Option<Plan> {
        let mut state = self.state();
        state.discovered_addresses = responses.new_nodes.keys().cloned().collect();

        let (plan, promised) = state.promised_plan.as_ref()?;
        if responses.clusters.contains(&plan.cluster) {
            let plan = plan.clone();
            state.plan_file = None;
            return Some(plan);
        }

        let coordinator = plan.coordinator()?;
        let is_abandoned = if coordinator == self.inner.member.peer {
            // This node proposed the plan itself, but stopped before it saved its identity. No other node can have seen
            // that cluster, so the plan can be dropped.
            responses.clusters.is_empty()
        } else {
            let asked_after = promised.is_none_or(|promised| promised < asked_at);
            let response = responses.new_nodes.get(coordinator);
            asked_after && response.is_some_and(|response| response.plan.as_ref() != Some(plan))
        };
        if is_abandoned {
            state.promised_plan = None;
        }
        None
    }

    /// Proposes a new cluster's id and voters, if enough new nodes were found and this node has the lowest address
    /// among them.
    fn make_plan(&self, responses: &DiscoveryResponses, expected: usize) -> Option<Plan> {
        let member = &self.inner.member;
        let others = responses.new_nodes.values();
        if others.clone().any(|other| self.settings_conflict_with(other).is_some()) {
            return None;
        }

        let voters: BTreeMap<&str, &ClusterNode> =
            others.map(|other| &other.member).chain([member]).map(|member| (member.peer.as_str(), member)).collect();
        let voters: Vec<ClusterNode> = voters.into_values().take(expected).cloned().collect();

        let mut state = self.state();
        let is_coordinator = voters.first() == Some(member);
        if voters.len() < expected || !is_coordinator || state.promised_plan.is_some() {
            return None;
        }

        let plan = Plan { cluster: *Uuid::new_v4().as_bytes(), voters };
        state.own_plan = Some(plan.clone());
        Some(plan)
    }

    /// Asks the other voters of a proposed cluster to promise that they will join it. Returns whether all of them have
    /// promised.
    async fn collect_promises_to_join(&self, plan: &Plan, peers: &Peers) -> bool {
        let others = plan.voters.iter().filter(|voter| **voter != self.inner.member);
        let responses = join_all(
            others.map(|voter| self.send_discovery_request(peers, &voter.peer, Some(plan), REPEATED_DISCOVERY_TIMEOUT)),
        )
        .await;
        responses.into_iter().all(|response| match response {
            Ok(Discovered::NewNode { peer: new_node, .. }) => new_node.plan.as_ref() == Some(plan),
            Ok(Discovered::Member { .. }) | Err(_) => false,
        })
    }

    /// Commits to this node's own bootstrap plan. Returns `false` if it has meanwhile promised to join another node's
    /// plan.
    fn commit_to_own_plan(&self, plan: &Plan) -> bool {
        let mut state = self.state();
        let is_free = state.promised_plan.is_none();
        if is_free {
            info!(cluster = %Uuid::from_bytes(plan.cluster), "bootstrapping a cluster of {} nodes", plan.voters.len());
            state.plan_file = None;
        }
        is_free
    }

    /// Whether this node may promise to join a proposed cluster. An earlier promise prevents that, unless it was given
    /// to the same coordinator.
    fn may_promise_to_join(&self, state: &State, plan: &Plan, coordinator: &BootstrapPeer) -> bool {
        let own = |voter: &ClusterNode| *voter == self.inner.member;
        let is_free = state
            .promised_plan
            .as_ref()
            .is_none_or(|(promised_plan, _)| promised_plan.coordinator() == plan.coordinator());
        is_free
            && plan.coordinator() == Some(coordinator.member.peer.as_str())
            && coordinator.member != self.inner.member
            && self.inner.expected_nodes == Some(plan.voters.len())
            && usize::try_from(coordinator.expected).ok() == self.inner.expected_nodes
            && plan.voters.iter().any(own)
            && plan.voters.iter().all(|voter| own(voter) || state.discovered_addresses.contains(&voter.peer))
    }

    /// Describes this node for discovery requests and responses. `expected` is 0 if it doesn't bootstrap a cluster.
    fn describe_self(&self, state: &State) -> BootstrapPeer {
        let Inner { member, instance, expected_nodes, .. } = &*self.inner;
        let promised_plan = state.promised_plan.as_ref().map(|(plan, _)| plan);
        BootstrapPeer {
            member: member.clone(),
            instance: *instance,
            expected: expected_nodes.map_or(0, |expected| expected as u64),
            plan: promised_plan.or(state.own_plan.as_ref()).cloned(),
        }
    }

    /// Sends a discovery request. A node that neither bootstraps a cluster nor belongs to one doesn't respond.
    pub(super) async fn send_discovery_request(
        &self,
        peers: &Peers,
        address: &str,
        offer: Option<&Plan>,
        timeout: Duration,
    ) -> Result<Discovered, AskError> {
        let request = Discover { sender: self.describe_self(&self.state()), offer: offer.cloned() };
        ask(peers, address, Channel::Join, &request, timeout).await
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.inner.state.lock().expect("nothing panics under this lock")
    }
}

/// The cluster id and node id that a bootstrap plan assigns to `member`.
pub(in crate::node) fn planned_identity(plan: &Plan, member: &ClusterNode) -> Option<Identity> {
    Some(Identity { cluster: Uuid::from_bytes(plan.cluster), node: plan.node_id(member)? })
}

/// Reads the saved bootstrap plan, if there is one.
///
/// # Errors
/// The file can't be read, or is damaged.
pub(in crate::node) fn read_plan(file: &BootstrapPlanFile) -> Result<Option<Plan>, DataDirError> {
    let Some(bytes) = file.read()? else { return Ok(None) };
    serde_json::from_slice(&bytes).map(Some).map_err(|error| file.damaged(error.to_string()))
}

fn write_plan(file: &BootstrapPlanFile, plan: &Plan) -> Result<(), DataDirError> {
    file.write(&serde_json::to_vec(plan).expect("a plan is JSON"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::NodeId;
    use crate::storage::DataDir;

    fn member(peer: &str) -> ClusterNode {
        ClusterNode { peer: peer.to_owned(), ..ClusterNode::default() }
    }

    fn plan<const N: usize>(cluster: u8, voters: [&str; N]) -> Plan {
        Plan { cluster: [cluster; 16], voters: voters.map(member).into() }
    }

    fn new_node(peer: &str, plan: Option<&Plan>) -> BootstrapPeer {
        BootstrapPeer { member: member(peer), instance: [9; 16], expected: 3, plan: plan.cloned() }
    }

    /// The node `b`, which keeps its promises in `dir`.
    fn node(dir: &DataDir) -> Bootstrap {
        let promised_plan = read_plan(&dir.plan_file()).expect("readable").map(|plan| (plan, None));
        let inner = Inner {
            member: member("b"),
            instance: [2; 16],
            expected_nodes: Some(3),
            protection: Protection::Missing,
            started_without_cluster: watch::Sender::new(true),
            identity: watch::Sender::default(),
            lacks_space: AtomicBool::default(),
            log: JoinLog::default(),
            state: Mutex::new(State { plan_file: Some(dir.plan_file()), promised_plan, ..State::default() }),
        };
        Bootstrap { inner: Arc::new(inner) }
    }

    fn responses<const N: usize>(peers: [&str; N]) -> DiscoveryResponses {
        let new_nodes = peers.map(|peer| (peer.to_owned(), new_node(peer, None))).into();
        DiscoveryResponses { new_nodes, ..DiscoveryResponses::default() }
    }

    /// Whether it promises to take part in the plan of a coordinator.
    fn promises(bootstrap: &Bootstrap, coordinator: &str, offer: &Plan) -> bool {
        let request = Discover { sender: new_node(coordinator, Some(offer)), offer: Some(offer.clone()) };
        match bootstrap.respond(&request) {
            Some(Discovered::NewNode { peer: response, .. }) => response.plan.as_ref() == Some(offer),
            Some(Discovered::Member { .. }) | None => false,
        }
    }

    #[test]
    fn a_node_promises_to_only_one_bootstrap_plan_and_remembers_it_after_a_restart() {
        let temporary = tempfile::tempdir().expect("a directory");
        let dir = DataDir::open(temporary.path()).expect("ours");
        let bootstrap = node(&dir);
        let (first, second) = (plan(1, ["a", "b", "c"]), plan(2, ["aa", "b", "c"]));
        assert!(!promises(&bootstrap, "a", &first), "it has not seen the other voters");
        bootstrap.resolve_promised_plan(&responses(["a", "aa", "c", "d"]), Instant::now());
        assert!(!promises(&bootstrap, "c", &first), "the coordinator has to ask");
        assert!(!promises(&bootstrap, "a", &plan(1, ["a", "c", "d"])), "it is not a voter");
        assert!(!promises(&bootstrap, "a", &plan(1, ["a", "b"])), "it expects three nodes");

        assert!(promises(&bootstrap, "a", &first));
        assert!(!promises(&bootstrap, "aa", &second), "it has given a promise");
        let renewed = plan(3, ["a", "b", "d"]);
        assert!(promises(&bootstrap, "a", &renewed), "a coordinator may replace its plan");

        drop(bootstrap);
        let bootstrap = node(&dir);
        bootstrap.resolve_promised_plan(&responses(["a", "aa", "c"]), Instant::now() - JOIN_RETRY_INTERVAL);
        assert_eq!(read_plan(&dir.plan_file()).expect("readable"), Some(renewed));
    }

    #[test]
    fn a_node_is_released_from_an_abandoned_bootstrap_plan_but_not_once_the_cluster_exists() {
        let temporary = tempfile::tempdir().expect("a directory");
        let dir = DataDir::open(temporary.path()).expect("ours");
        let bootstrap = node(&dir);
        let (first, second) = (plan(1, ["a", "b", "c"]), plan(2, ["aa", "b", "c"]));
        let here = || responses(["a", "aa", "c"]);
        let before = Instant::now();
        bootstrap.resolve_promised_plan(&here(), before);
        assert!(promises(&bootstrap, "a", &first));

        bootstrap.resolve_promised_plan(&here(), before);
        assert!(!promises(&bootstrap, "aa", &second), "its coordinator was asked before the promise");
        let mut collects = here();
        collects.new_nodes.insert("a".to_owned(), new_node("a", Some(&first)));
        bootstrap.resolve_promised_plan(&collects, Instant::now() + JOIN_RETRY_INTERVAL);
        assert!(!promises(&bootstrap, "aa", &second), "its coordinator is still collecting");
        bootstrap.resolve_promised_plan(&responses(["aa", "c"]), Instant::now() + JOIN_RETRY_INTERVAL);
        assert!(!promises(&bootstrap, "aa", &second), "its coordinator is silent");
        let existing = DiscoveryResponses { clusters: [first.cluster].into(), ..DiscoveryResponses::default() };
        bootstrap.resolve_promised_plan(&here(), Instant::now() + JOIN_RETRY_INTERVAL);
        assert!(promises(&bootstrap, "aa", &second));

        assert_eq!(bootstrap.resolve_promised_plan(&existing, Instant::now()), None, "another cluster");
        let existing = DiscoveryResponses { clusters: [second.cluster].into(), ..DiscoveryResponses::default() };
        assert_eq!(bootstrap.resolve_promised_plan(&existing, Instant::now()), Some(second.clone()));
        assert_eq!(planned_identity(&second, &member("b")).map(|identity| identity.node), Some(NodeId::new(2)));
        assert!(!promises(&bootstrap, "a", &first), "it takes its place in the cluster");
    }

    #[test]
    fn only_the_node_with_the_lowest_address_proposes_a_plan_and_it_cannot_commit_after_accepting_another() {
        let temporary = tempfile::tempdir().expect("a directory");
        let dir = DataDir::open(temporary.path()).expect("ours");
        let bootstrap = node(&dir);
        assert_eq!(bootstrap.make_plan(&responses(["a", "c"]), 3), None);
        assert_eq!(bootstrap.make_plan(&responses(["c"]), 3), None);
        let own = bootstrap.make_plan(&responses(["d", "c"]), 3).expect("it has the lowest address");
        let peers: Vec<_> = own.voters.iter().map(|voter| voter.peer.as_str()).collect();
        assert_eq!(peers, ["b", "c", "d"]);

        bootstrap.resolve_promised_plan(&responses(["a", "c"]), Instant::now());
        assert!(promises(&bootstrap, "a", &plan(1, ["a", "b", "c"])));
        assert!(!bootstrap.commit_to_own_plan(&own));
    }
}
