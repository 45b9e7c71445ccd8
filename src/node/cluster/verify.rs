//! Checks that all nodes hold the same data.
//!
//! A marker, [`Command::Mark`], goes through the log like a publish, so each node records a checksum (*digest*) of its
//! state at the same entry, even while other writes continue. If the digests differ, the per-topic digests are
//! compared, then the messages of one topic.

use futures_util::future::join_all;
use tokio::time::{Duration, Instant, timeout};

use super::wire::{DigestReply, DigestRequest, DigestScope};
use crate::consensus::ClusterNode;
use crate::domain::{LogIndex, NodeId, Position, TopicName};
use crate::node::Node;
use crate::node::write::WriteError;
use crate::rpc::Channel;
use crate::state::log::{Command, Reply};
use crate::state::{Digest, TopicDigest, TopicId};

/// Timeout for a node to apply the marker and respond. A node that is further behind is reported as not compared.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The digests of all nodes at one entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verification {
    pub entry: LogIndex,
    /// Each node's digest, or `None` if it didn't respond in time, or has restarted since.
    pub nodes: Vec<(NodeId, Option<Digest>)>,
    /// The first difference, if there is any.
    pub difference: Option<Difference>,
}

/// The first difference between two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// A node with the most common digest, and one with a different digest.
    pub nodes: [NodeId; 2],
    /// The oldest topic that differs. `None` if it has been deleted since, or if the difference is in something else.
    pub topic: Option<TopicName>,
    /// The position of the topic's first message that is missing or different on one of them. `None` if the
    /// difference is in the topic's settings or idempotency keys, or if the message has been evicted since.
    pub position: Option<Position>,
}

impl Node {
    /// Compares the data of all nodes at one entry of the log. Writes continue.
    ///
    /// # Errors
    /// The marker was not written; see [`WriteError`].
    pub(crate) async fn compare_nodes(&self, deadline: Instant) -> Result<Verification, WriteError> {
        let entry = match self.write(&Command::Mark, deadline).await? {
            Reply::Marked { entry } => entry,
            reply => unreachable!("unexpected reply to a digest marker: {reply:?}"),
        };
        let members: Vec<_> =
            self.inner.consensus.members_with_roles().into_iter().map(|(node, member, _)| (node, member)).collect();
        let digests = members.iter().map(async |member| match self.query(member, entry, DigestScope::Whole).await {
            Some(DigestReply::Whole(digest)) => Some(digest),
            _ => None,
        });
        let digests = join_all(digests).await;
        let agreeing = |digest: &Digest| digests.iter().flatten().filter(|other| *other == digest).count();
        let common = digests.iter().flatten().copied().max_by_key(agreeing);
        let find = |matches: &dyn Fn(Digest) -> bool| {
            members.iter().zip(&digests).find(|(_, digest)| digest.is_some_and(matches)).map(|(member, _)| member)
        };
        let differing = common.and_then(|common| Some((find(&|one| one == common)?, find(&|one| one != common)?)));
        let difference = match differing {
            Some((one, other)) => Some(self.difference(one, other, entry).await),
            None => None,
        };
        let nodes = members.iter().map(|(node, _)| *node).zip(digests.iter().copied()).collect();
        Ok(Verification { entry, nodes, difference })
    }

    async fn difference(
        &self,
        one: &(NodeId, ClusterNode),
        other: &(NodeId, ClusterNode),
        entry: LogIndex,
    ) -> Difference {
        let mut difference = Difference { nodes: [one.0, other.0], topic: None, position: None };
        let topics = async |member| match self.query(member, entry, DigestScope::Topics).await {
            Some(DigestReply::Topics(topics)) => topics,
            _ => Vec::new(),
        };
        let Some(topic) = first_difference(&topics(one).await, &topics(other).await) else { return difference };
        difference.topic = self.inner.consensus.replica().read(|machine| machine.topic_name(topic).cloned());
        let messages = async |member| match self.query(member, entry, DigestScope::Messages { topic }).await {
            Some(DigestReply::Messages(digests)) => Some(digests),
            _ => None,
        };
        if let (Some(one), Some(other)) = (messages(one).await, messages(other).await) {
            difference.position = TopicDigest::first_difference(&one, &other);
        }
        difference
    }

    async fn query(
        &self,
        (node, member): &(NodeId, ClusterNode),
        entry: LogIndex,
        scope: DigestScope,
    ) -> Option<DigestReply> {
        let request = DigestRequest { entry, scope };
        if *node == self.inner.consensus.node() {
            return timeout(DIGEST_TIMEOUT, self.local_digests(request)).await.ok()?;
        }
        // Sent in the same traffic class as forwarded writes.
        let peer = self.inner.consensus.peers().connect(&member.peer, Some(*node), Channel::Forward);
        peer.ask(&request, DIGEST_TIMEOUT).await.ok()?
    }

    /// The requested digests of this node's state, as of the marker.
    pub(crate) async fn local_digests(&self, DigestRequest { entry, scope }: DigestRequest) -> Option<DigestReply> {
        self.wait_until_applied(Some(entry)).await;
        self.inner.consensus.replica().read(|machine| {
            let checkpoint = machine.digest_checkpoint(entry)?;
            Some(match scope {
                DigestScope::Whole => DigestReply::Whole(checkpoint.digest),
                DigestScope::Topics => DigestReply::Topics(checkpoint.topics.clone()),
                DigestScope::Messages { topic } => {
                    DigestReply::Messages(machine.messages_up_to(topic, checkpoint.position))
                }
            })
        })
    }
}

/// The first topic that is missing or different on one of two nodes.
fn first_difference(one: &[(TopicId, Digest)], other: &[(TopicId, Digest)]) -> Option<TopicId> {
    let differs = one.iter().zip(other).find(|(one, other)| one != other);
    let longer = one.get(other.len()).or_else(|| other.get(one.len()));
    differs.map(|(one, other)| one.0.min(other.0)).or_else(|| longer.map(|(topic, _)| *topic))
}
