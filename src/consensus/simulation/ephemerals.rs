//! Ephemeral nodes that come, go, hang and return between the faults of the voters. Each takes the address of a voter.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::super::types::{NodeKind, RaftNode};
use super::members::member;
use super::net::SimNetwork;
use super::world::{INITIAL_MEMBERS, World};
use crate::domain::NodeId;

/// Shorter than most faults.
pub(super) const TIMEOUT: Duration = Duration::from_millis(1500);

/// Above the ids of all voters.
pub(super) const FIRST_ID: NodeId = NodeId::new(1000);

/// How many run at once, at most.
const PLACES: usize = INITIAL_MEMBERS.len();

/// What an ephemeral node asks of the leader.
#[derive(Clone, Debug)]
pub(super) enum Request {
    Join(RaftNode),
    Leave,
}

/// How often each thing has happened.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Fates {
    pub(super) left: usize,
    pub(super) removed: usize,
    /// Under the same id, after silence.
    pub(super) returned: usize,
}

pub(super) struct Ephemerals {
    rng: fastrand::Rng,
    next_id: NodeId,
    places: [Option<(NodeId, Phase)>; PLACES],
    /// Those that have crashed or hung at some time.
    silenced: BTreeSet<NodeId>,
    fates: Fates,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Running,
    Leaving,
    Hung,
    Crashed,
}

impl Ephemerals {
    pub(super) fn new(rng: fastrand::Rng) -> Self {
        Self { rng, next_id: FIRST_ID, places: [None; PLACES], silenced: BTreeSet::new(), fates: Fates::default() }
    }

    /// Lets something happen to each of them.
    pub(super) async fn step(&mut self, world: &mut World) {
        self.forget_removed(world);
        for place in 0..PLACES {
            self.places[place] = Some(match self.places[place] {
                None => (self.add(world, place).await, Phase::Running),
                Some((node, Phase::Running)) => (node, self.disturb(world, node)),
                Some((node, phase @ (Phase::Hung | Phase::Crashed))) if self.rng.bool() => {
                    self.fates.returned += 1;
                    world.net.set_hung(node, false);
                    if phase == Phase::Crashed {
                        world.start(node).await;
                    }
                    (node, Phase::Running)
                }
                Some(unchanged) => unchanged,
            });
        }
    }

    /// Waits until those that are silent or want to leave are gone, and the others are members. Returns these.
    pub(super) async fn settle(mut self, world: &World) -> (Vec<NodeId>, Fates) {
        loop {
            // After this time, the leader has heard from those that have just returned, or has removed them.
            sleep(TIMEOUT).await;
            self.forget_removed(world);
            let (members, placed) = (world.net.newest_members(), self.places.iter().flatten());
            let is_member = |node: &NodeId| members.membership().get_node(node).is_some();
            if placed.clone().all(|(node, phase)| (*phase == Phase::Running) == is_member(node)) {
                return (placed.map(|(node, _)| *node).filter(is_member).collect(), self.fates);
            }
        }
    }

    async fn add(&mut self, world: &mut World, place: usize) -> NodeId {
        let (node, voter) = (self.next_id, INITIAL_MEMBERS[place]);
        self.next_id = node.next();
        world.net.request(node, Request::Join(RaftNode { kind: NodeKind::Ephemeral, ..member(voter) }));
        world.start(node).await;
        node
    }

    fn disturb(&mut self, world: &World, node: NodeId) -> Phase {
        let phase = [Phase::Running, Phase::Leaving, Phase::Hung, Phase::Crashed][self.rng.usize(..4)];
        match phase {
            Phase::Running => {}
            Phase::Leaving => world.net.request(node, Request::Leave),
            Phase::Hung => world.net.set_hung(node, true),
            Phase::Crashed => world.crash(node),
        }
        self.silenced.extend(matches!(phase, Phase::Hung | Phase::Crashed).then_some(node));
        phase
    }

    /// Frees the places of those that are no longer members, and checks that they were removed for a reason.
    fn forget_removed(&mut self, world: &World) {
        let members = world.net.newest_members();
        assert!(members.membership().voter_ids().all(|voter| voter < FIRST_ID), "an ephemeral node votes");
        for place in &mut self.places {
            let Some((node, phase)) = place.take_if(|(node, _)| world.net.has_departed(*node)) else { continue };
            let has_reason = phase == Phase::Leaving || self.silenced.contains(&node);
            assert!(has_reason, "node {node} was removed although it has always responded");
            self.fates.left += usize::from(phase == Phase::Leaving);
            self.fates.removed += usize::from(matches!(phase, Phase::Hung | Phase::Crashed));
            world.crash(node);
        }
    }
}

impl SimNetwork {
    fn has_departed(&self, node: NodeId) -> bool {
        self.processes().iter().any(|process| process.replica.read_state(|state| state.departed.contains(&node)))
    }
}
