//! Reports changes in the cluster, as seen by any node that responds.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use super::Event;
use crate::api::Open;
use crate::api::cluster::{ClusterBody, StateBody};
use crate::cli::admin::Admin;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Watches the cluster until it is dropped.
pub(super) struct Watch {
    sockets: Sender<PathBuf>,
}

impl Watch {
    pub(super) fn start(events: Sender<Event>) -> Self {
        let (sockets, added) = mpsc::channel();
        thread::spawn(move || poll(&added, &events));
        Self { sockets }
    }

    /// Adds the admin socket of a node.
    pub(super) fn add(&self, socket: PathBuf) {
        // Sending fails only if the polling thread has ended, because `repl dev` is stopping.
        let _ = self.sockets.send(socket);
    }
}

fn poll(added: &Receiver<PathBuf>, events: &Sender<Event>) {
    let mut sockets: Vec<PathBuf> = Vec::new();
    let mut known = View::default();
    loop {
        match added.recv_timeout(POLL_INTERVAL) {
            Ok(socket) => sockets.push(socket),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }

        let get = |socket: &PathBuf| Admin::new(socket.clone()).ok()?.get("/cluster").ok()?.read().ok();
        let Some(view) = first_response(&mut sockets, get).map(View::of) else { continue };
        for text in view.changes(&known) {
            if events.send(Event::Changed(text)).is_err() {
                return;
            }
        }
        known = view;
    }
}

/// Asks the nodes in turn, and returns the first response. The node that gave it is asked first from then on, since a
/// node that was just restarted doesn't know the state of the cluster yet.
fn first_response<A>(sockets: &mut [PathBuf], get: impl Fn(&PathBuf) -> Option<A>) -> Option<A> {
    let (at, response) = sockets.iter().enumerate().find_map(|(at, socket)| Some((at, get(socket)?)))?;
    sockets.swap(0, at);
    Some(response)
}

/// The parts of the cluster's state whose changes are reported.
#[derive(Default)]
struct View {
    leader: Option<u64>,
    term: u64,
    /// For each node id, whether the node is a voter, and its state.
    nodes: BTreeMap<u64, (bool, Open<StateBody>)>,
}

impl View {
    fn of(ClusterBody { leader, term, nodes, .. }: ClusterBody) -> Self {
        Self { leader, term, nodes: nodes.into_iter().map(|node| (node.id, (node.is_voter(), node.state))).collect() }
    }

    /// Describes the changes since `before`.
    fn changes(&self, before: &Self) -> Vec<String> {
        let mut changes = Vec::new();
        for (id, (is_voter, state)) in &self.nodes {
            // The state of a new node is not reported: it has not responded yet.
            let (was_voter, was) = before.nodes.get(id).map_or((false, state), |(is_voter, state)| (*is_voter, state));
            if *is_voter && !was_voter {
                changes.push(format!("node {id} is a voter"));
            }
            // A `suspect` node has missed requests, but does not count as down yet.
            if state != was && *state != StateBody::Suspect {
                changes.push(format!("node {id} is {state}"));
            }
        }

        match (self.leader, before.leader) {
            (Some(leader), was) if Some(leader) != was || self.term != before.term => {
                changes.push(format!("node {leader} is the leader in term {}", self.term));
            }
            (None, Some(_)) => changes.push("no leader".to_owned()),
            _ => {}
        }
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::health::tests::cluster;

    #[test]
    fn the_node_that_responded_last_is_asked_first() {
        let mut sockets = ["a", "b", "c"].map(PathBuf::from);
        let mut responder =
            |up: &[&str]| first_response(&mut sockets, |socket| up.contains(&socket.to_str()?).then(|| socket.clone()));
        assert_eq!(responder(&["b", "c"]), Some("b".into()));
        assert_eq!(responder(&["a", "b", "c"]), Some("b".into()));
        assert_eq!(responder(&["a", "c"]), Some("a".into()));
        assert_eq!(responder(&[]), None);
    }

    #[test]
    fn each_change_of_a_role_state_or_leader_is_printed_once() {
        let view = |leader: Option<u64>, term: u64, roles: [&str; 2], states: [&str; 2]| {
            View::of(ClusterBody { term, ..cluster(leader, &[(roles[0], states[0]), (roles[1], states[1])]) })
        };
        let first = view(Some(1), 1, ["leader", "learner"], ["up", "up"]);
        assert_eq!(first.changes(&View::default()), ["node 1 is a voter", "node 1 is the leader in term 1"]);
        assert_eq!(first.changes(&first), [""; 0]);
        let second = view(None, 1, ["follower", "follower"], ["down", "up"]);
        assert_eq!(second.changes(&first), ["node 1 is down", "node 2 is a voter", "no leader"]);
        let third = view(Some(2), 2, ["follower", "leader"], ["up", "up"]);
        assert_eq!(third.changes(&second), ["node 1 is up", "node 2 is the leader in term 2"]);
        let new = view(None, 0, ["learner", "learner"], ["suspect", "suspect"]);
        assert_eq!(new.changes(&View::default()), [""; 0]);
    }
}
