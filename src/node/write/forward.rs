//! Forwards writes to the leader.
//!
//! A follower sends encoded commands over the peer port, many in one call. The receiver never forwards them again. If a
//! call fails, its error says whether the commands may have been written. A command whose call hasn't left this node is
//! withdrawn when its caller stops waiting, so its outcome is never unknown.
//!
//! A call that this node has given up may still be in the network, and must not take effect after its retry. The retry
//! goes either to the leader of a later term, or over a new connection. So a leader accepts a call only in the term for
//! which it was sent, and only on the sender's newest connection.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::time::{Duration, Instant, sleep, timeout_at};
use tokio_util::task::TaskTracker;

use crate::consensus::call::AskError;
use crate::consensus::types::Proposed;
use crate::consensus::{Batcher, Consensus, ProposeError};
use crate::domain::{NodeId, TraceContext};
use crate::node::cluster::wire::Propose;
use crate::node::ticker;
use crate::rpc::{CallError, Channel, Peer, SendGate};
use crate::state::EncodedCommand;
use crate::trace::{self, Kind, Span};

/// The number of concurrent calls to the leader on a local network. Commands that arrive in the meantime are batched
/// into the next one.
const CALLS_IN_FLIGHT: usize = 4;

/// How long to wait for a former leader to report the outcome of its pending proposals, which its successor commits
/// first. If the former leader is dead, callers see an election take this much longer.
const FORMER_LEADER_TIMEOUT: Duration = Duration::from_millis(400);

/// A follower preconnects to the leader if the network adds at least this much to a forwarded write. Nearer nodes gain
/// nothing from that, and a failure to connect proves to them that a write wasn't sent.
const PRECONNECT_LATENCY_MIN: Duration = Duration::from_millis(20);

/// How often a follower checks whether it should preconnect.
const PRECONNECT_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
struct CommandContext {
    deadline: Instant,
    /// Set if the command's trace is sampled.
    trace: Option<TraceContext>,
    /// The gate of the call that carries the command. If the command is withdrawn before it has a call, it gets a gate
    /// of its own.
    gate: Arc<OnceLock<SendGate>>,
}

/// Forwards commands in batches. Cheap to clone.
#[derive(Clone, Debug)]
pub(in crate::node) struct Forwarder {
    batcher: Batcher<CommandContext>,
    calls: InFlightCalls,
}

/// The calls in flight to each node that has been the leader.
#[derive(Clone, Debug, Default)]
struct InFlightCalls(Arc<Mutex<BTreeMap<NodeId, TaskTracker>>>);

impl InFlightCalls {
    fn tracker_for(&self, node: NodeId) -> TaskTracker {
        self.0.lock().entry(node).or_default().clone()
    }
}

impl Forwarder {
    /// Creates the forwarder and its batching task, which the caller must spawn. The task ends when all clones of the
    /// forwarder are dropped.
    pub(in crate::node) fn new(consensus: Consensus) -> (Self, impl Future<Output = ()> + Send) {
        let calls = InFlightCalls::default();
        let task_calls = calls.clone();
        let latency = {
            let consensus = consensus.clone();
            move || consensus.confirmation_latency()
        };
        let forward = move |commands, contexts| forward(consensus.clone(), task_calls.clone(), commands, contexts);
        let (batcher, batching) = Batcher::new(CALLS_IN_FLIGHT, latency, forward);
        (Self { batcher, calls }, batching)
    }

    /// The calls in flight to a node. While the tracker is closed, nothing is forwarded to that node.
    pub(in crate::node) fn calls_to(&self, node: NodeId) -> TaskTracker {
        self.calls.tracker_for(node)
    }

    /// Forwards a command for the leader to propose. The result holds exactly one outcome. Returns by the deadline.
    pub(in crate::node) async fn propose(
        &self,
        command: EncodedCommand,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        let mut span = trace::span(Kind::Client, "forward");
        let trace = span.as_ref().and_then(Span::context_to_propagate);
        let gate = Arc::<OnceLock<SendGate>>::default();
        let context = CommandContext { deadline, trace, gate: Arc::clone(&gate) };

        let proposed = timeout_at(deadline, self.batcher.propose(vec![command.clone()], context)).await;
        let proposed = match proposed.unwrap_or(Err(ProposeError::Unknown)) {
            // This withdraws the whole call. Its other commands fail as not sent, and are retried.
            Err(ProposeError::Unknown) if gate.get_or_init(SendGate::default).withdraw() => {
                Err(ProposeError::NotLeader)
            }
            proposed => proposed,
        };
        if proposed.is_err()
            && let Some(span) = &mut span
        {
            span.fail();
        }

        let Proposed { index, outcomes } = proposed?;
        Ok(Proposed {
            index,
            outcomes: outcomes.into_iter().map(|outcome| command.restore_forwarded_outcome(outcome)).collect(),
        })
    }
}

/// Connects to each new leader of a cluster that spans regions, so that the first writes don't wait for the round trips
/// of a handshake. Never completes.
pub(in crate::node) async fn preconnect_to_leaders(consensus: Consensus) {
    let mut ticks = ticker(PRECONNECT_INTERVAL);
    let mut connected_in_term = None;
    loop {
        ticks.tick().await;
        let term = consensus.leadership().term;
        let Some((leader, member)) = consensus.leader() else { continue };
        let is_distant = leader != consensus.node() && consensus.confirmation_latency() >= PRECONNECT_LATENCY_MIN;
        if !is_distant || connected_in_term == Some(term) {
            continue;
        }

        if consensus.peers().preconnect(&member.peer, leader, Channel::Forward).await.is_ok() {
            connected_in_term = Some(term);
        }
    }
}

async fn forward(
    consensus: Consensus,
    calls: InFlightCalls,
    commands: Vec<EncodedCommand>,
    contexts: Vec<CommandContext>,
) -> Result<Proposed, ProposeError> {
    // The leader accepts the commands only in this Raft term. The term is read before the leader, so that an election
    // in between can't pair a new term with the old leader.
    let term = consensus.leadership().term;
    let (leader, member) = consensus.leader().ok_or(ProposeError::NotLeader)?;
    if leader == consensus.node() {
        // This node has become the leader in the meantime, so the caller retries locally.
        return Err(ProposeError::NotLeader);
    }

    let calls = calls.tracker_for(leader);
    let _in_flight = calls.token();
    if calls.is_closed() {
        return Err(ProposeError::NotLeader);
    }

    // A command that already has a gate was withdrawn while the batch was formed, so the batch must not be sent.
    let gate = SendGate::default();
    if contexts.iter().any(|context| context.gate.set(gate.clone()).is_err()) {
        return Err(ProposeError::NotLeader);
    }

    let peer = consensus.peers().connect(&member.peer, Some(leader), Channel::Forward);
    let deadline = contexts.iter().map(|context| context.deadline).max().unwrap_or_else(Instant::now);
    let commands = commands.iter().map(|command| command.as_bytes().clone()).collect();
    let traces = contexts.into_iter().filter_map(|context| context.trace).collect();
    let propose = Propose { commands, traces, term };

    tokio::select! {
        result = send(&peer, gate, &propose, deadline) => result,
        () = wait_until_leader_replaced(&consensus, leader) => Err(ProposeError::Unknown),
    }
}

/// Waits until another node has been the leader for a while. A former leader still responds to pending proposals,
/// unless partitioned.
async fn wait_until_leader_replaced(consensus: &Consensus, leader: NodeId) {
    consensus.wait(|now| now.stopped || now.leader.is_some_and(|other| other != leader)).await;
    sleep(FORMER_LEADER_TIMEOUT).await;
}

async fn send(peer: &Peer, gate: SendGate, propose: &Propose, deadline: Instant) -> Result<Proposed, ProposeError> {
    let timeout = deadline.saturating_duration_since(Instant::now());
    match peer.ask_through(gate, propose, timeout).await {
        // The leader is stopping, but this node isn't. `NotLeader` makes the caller retry with the next leader.
        Ok(Err(ProposeError::Stopping)) => Err(ProposeError::NotLeader),
        Ok(Ok(proposed)) if proposed.outcomes.len() != propose.commands.len() => Err(ProposeError::Unknown),
        Ok(result) => result,
        Err(AskError::Call(CallError::NotSent(_) | CallError::Refused(_) | CallError::TooLarge { .. })) => {
            Err(ProposeError::NotLeader)
        }
        Err(AskError::Call(CallError::Unanswered(_)) | AskError::Undecodable(_)) => Err(ProposeError::Unknown),
    }
}
