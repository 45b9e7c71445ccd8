//! Linearizable reads by Raft's read index: the leader must hear from a majority *after* the read began.
//!
//! openraft 0.10.0-alpha.37 checks that, but with pipelined appends it takes the response to one for a response to
//! the empty appends after it, too. Responses that a partition has delayed can then confirm a deposed leader. So a
//! read also checks when the acknowledged requests were really sent. openraft 0.10.2 corrects this (`drain_acked`).

use std::collections::BTreeMap;

use openraft::ReadPolicy;
use openraft::type_config::TypeConfigExt;
use tokio::sync::watch;
use tokio::time::Instant;

use super::leadership::MAJORITY_TIMEOUT;
use super::types::{Membership, TypeConfig};
use super::{Consensus, Progress};
use crate::domain::NodeId;

/// The followers' acknowledgements of this node as their leader. Shared by the connections to all of them.
#[derive(Clone, Debug, Default)]
pub(super) struct FollowerAcks(watch::Sender<TermAcks>);

#[derive(Debug, Default)]
struct TermAcks {
    term: u64,
    /// When the newest request that each follower has acknowledged was sent.
    sent_at: BTreeMap<NodeId, Instant>,
}

impl FollowerAcks {
    pub(super) fn record(&self, follower: NodeId, term: u64, sent_at: Instant) {
        self.0.send_modify(|acks| {
            if term > acks.term {
                *acks = TermAcks { term, sent_at: BTreeMap::new() };
            }
            if term == acks.term {
                acks.sent_at.entry(follower).and_modify(|newest| *newest = sent_at.max(*newest)).or_insert(sent_at);
            }
        });
    }
}

impl TermAcks {
    /// Whether a majority has acknowledged requests sent after `since`: in a joint configuration, one of each half.
    fn confirm(&self, leader: NodeId, term: u64, since: Instant, members: &Membership) -> bool {
        let has_acked = |voter: &&NodeId| {
            **voter == leader || self.term == term && self.sent_at.get(voter).is_some_and(|sent_at| *sent_at > since)
        };
        members.get_joint_config().iter().all(|voters| 2 * voters.iter().filter(has_acked).count() > voters.len())
    }
}

impl Consensus {
    /// The applied index for a linearizable read, if a majority confirms that this node is the leader.
    pub async fn read_index(&self) -> Option<Progress> {
        let began = Instant::now();
        let confirmed = async {
            let read = self.inner.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.ok()?;
            let (term, members) = (read.committed_leader_id().term, self.members());
            let mut acks = self.inner.follower_acks.0.subscribe();
            acks.wait_for(|acks| acks.confirm(self.node(), term, began, &members)).await.ok()?;
            Some(*self.progress().borrow())
        };
        TypeConfig::timeout(MAJORITY_TIMEOUT, confirmed).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use futures_util::poll;
    use openraft::raft::{AppendEntriesRequest, VoteResponse};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::super::testing::{TEST_TIMEOUT, endpoint, start_first_node};
    use super::super::transport::call::Body;
    use super::super::transport::wire::{Append, RaftCall, RequestPreVote, RequestVote, Timed};
    use super::super::{ClusterNode, Timing};
    use super::*;
    use crate::rpc::{Channel, Connection, Request};
    use crate::state::log::Command;

    /// The peer port of node 2, whose responses the test sends.
    struct Follower(mpsc::UnboundedReceiver<(Channel, Request)>);

    impl Follower {
        fn listen(listener: TcpListener) -> Self {
            let (sender, requests) = mpsc::unbounded_channel();
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    let Ok(mut connection) = Connection::accept(&endpoint(2), stream, |_| None).await else { continue };
                    let sender = sender.clone();
                    tokio::spawn(async move {
                        while let Some(request) = connection.next_request().await {
                            let _ = sender.send((connection.hello().channel(), request));
                        }
                    });
                }
            });
            Self(requests)
        }

        /// The next pipelined append that matches. All requests before it go to `others`.
        async fn next_append(
            &mut self,
            matches: fn(&AppendEntriesRequest<TypeConfig>) -> bool,
            others: fn(Request),
        ) -> Request {
            loop {
                match self.0.recv().await.expect("the listener runs") {
                    (Channel::Append, request) if matches(&decode_append(&request)) => return request,
                    (_, request) => others(request),
                }
            }
        }
    }

    fn decode_append(request: &Request) -> AppendEntriesRequest<TypeConfig> {
        Append::decode(&request.payload).expect("an append").request
    }

    /// Grants a vote, or acknowledges an append.
    fn accept(request: Request) {
        let response = match RaftCall::decode(request.kind, &request.payload) {
            Some(RaftCall::Append(Append { request, .. }, respond)) => {
                respond(&Ok(request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id)))
            }
            Some(
                RaftCall::RequestVote(RequestVote(request), respond)
                | RaftCall::RequestPreVote(RequestPreVote(request), respond),
            ) => respond(&Timed::now(VoteResponse::new(request.vote, None, true))),
            _ => return,
        };
        request.replier.respond(response).expect("a small response");
    }

    #[tokio::test]
    async fn delayed_responses_to_earlier_appends_do_not_confirm_a_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let member = ClusterNode { peer: listener.local_addr().expect("bound").to_string(), ..ClusterNode::default() };
        let mut follower = Follower::listen(listener);
        // The leader doesn't step down during the test.
        let timing = Timing { election_min: TEST_TIMEOUT, election_max: 2 * TEST_TIMEOUT, ..Timing::default() };
        let scenario = async {
            let confirmed_leader = async {
                let leader = start_first_node(dir.path(), timing, Some(member)).await;
                while leader.read_index().await.is_none() {}
                leader
            };
            let leader = tokio::select! {
                leader = confirmed_leader => leader,
                _ = follower.next_append(|_| false, accept) => unreachable!("nothing matches"),
            };
            let mut replicate_entry = async || {
                let leader = leader.clone();
                tokio::spawn(async move { leader.replicate(vec![Command::Tick.encode()]).await }); // Any command.
                follower.next_append(|append| !append.entries.is_empty(), accept).await
            };
            let (first, second) = (replicate_entry().await, replicate_entry().await);

            // From here on the follower accepts nothing new, as if it had another leader.
            let mut read = pin!(leader.read_index());
            assert!(poll!(&mut read).is_pending());
            accept(first);
            let _commit_of_first = follower.next_append(|append| append.entries.is_empty(), drop).await;
            accept(second);
            read.await
        };
        assert_eq!(timeout(TEST_TIMEOUT, scenario).await.expect("the scenario ends"), None);
    }

    #[test]
    fn a_read_needs_new_acks_of_its_term_from_both_halves_of_a_joint_configuration() {
        let halves = [[1, 2, 3], [1, 4, 5]].map(|voters| voters.map(NodeId::new).into());
        let members = Membership::new_with_defaults(halves.into(), [NodeId::new(6)]);
        let (acks, began) = (FollowerAcks::default(), Instant::now());
        let later = began + Duration::from_millis(1);
        let confirms_after = |follower, term, sent_at| {
            acks.record(NodeId::new(follower), term, sent_at);
            acks.0.borrow().confirm(NodeId::new(1), 7, began, &members)
        };
        assert!(!confirms_after(2, 7, later), "only one half");
        assert!(!confirms_after(6, 7, later), "a learner");
        assert!(!confirms_after(4, 7, began), "not sent after the read began");
        assert!(!confirms_after(4, 6, later), "an earlier term");
        assert!(confirms_after(4, 7, later));
        assert!(confirms_after(4, 7, began), "a late response doesn't replace a newer one");
        assert!(!confirms_after(2, 8, later) && !confirms_after(4, 8, later), "a later term");
    }
}
