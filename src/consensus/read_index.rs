//! Linearizable reads by Raft's read index: the leader must hear from a majority *after* the read began.

use openraft::ReadPolicy;
use openraft::type_config::TypeConfigExt;

use super::leadership::MAJORITY_TIMEOUT;
use super::types::TypeConfig;
use super::{Consensus, Progress};

impl Consensus {
    /// The applied index for a linearizable read, if a majority confirms that this node is the leader.
    pub(crate) async fn read_index(&self) -> Option<Progress> {
        let confirmed = self.inner.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        TypeConfig::timeout(MAJORITY_TIMEOUT, confirmed).await.ok()?.ok()?;
        Some(*self.progress().borrow())
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;
    use openraft::raft::{AppendEntriesRequest, VoteResponse};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;
    use tokio::time::timeout;

    use super::super::transport::call::Body;
    use super::super::transport::wire::{Append, RaftCall, RequestPreVote, RequestVote, Timestamped};
    use super::super::{ClusterNode, Timing};
    use super::*;
    use crate::consensus::testing::{TEST_TIMEOUT, endpoint, start_first_node};
    use crate::rpc::{Channel, Connection, Request};
    use crate::state::Command;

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
                            let _ = sender.send((connection.hello().channel, request));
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
                RaftCall::RequestVote(RequestVote(candidacy), respond)
                | RaftCall::RequestPreVote(RequestPreVote(candidacy), respond),
            ) => respond(&Timestamped::now(VoteResponse::new(candidacy.vote, None, true))),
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
                tokio::spawn(async move { leader.propose(vec![Command::Tick.encode()]).await }); // Any command.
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
}
