//! Sends a query to all nodes, for information that isn't replicated.

use std::time::Duration;

use futures_util::future::{join, join_all};

use crate::consensus::call::Call;
use crate::domain::NodeId;
use crate::node::Node;
use crate::rpc::Channel;

/// How long a query to all nodes waits for a node that doesn't answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

impl Node {
    /// Returns the answers sorted by node id, with `None` for a node that is silent or doesn't know the call. `local`
    /// computes this node's answer.
    pub(in crate::node) async fn ask_all<C: Call>(
        &self,
        call: &C,
        local: impl Future<Output = C::Response>,
    ) -> Vec<(NodeId, Option<C::Response>)> {
        let consensus = &self.inner.consensus;
        let mut calls = Vec::new();
        for (node, member, _) in consensus.members_with_roles() {
            if node != consensus.node() {
                let peer = consensus.peers().connect(&member.peer, Some(node), Channel::Status);
                calls.push(async move { (node, peer.ask(call, ANSWER_TIMEOUT).await.ok()) });
            }
        }

        let (mut answers, own) = join(join_all(calls), local).await;
        answers.push((consensus.node(), Some(own)));
        answers.sort_by_key(|(node, _)| *node);
        answers
    }
}
