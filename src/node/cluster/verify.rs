//! Checks that all nodes hold the same data.
//!
//! A marker, [`Command::RecordDigest`], goes through the log like a publish, so each node records a checksum (*digest*)
//! of its state at the same entry, even while other writes continue. If the digests differ, the per-topic digests are
//! compared, then the messages of one topic, both page by page.
//!
//! An operator can then choose the node whose data to keep. The others [replace their stores](super::comparison).

use std::collections::BTreeMap;

use futures_util::future::{join, join_all};
use tokio::time::{Duration, Instant, timeout, timeout_at};

use super::wire::{DigestReply, DigestRequest, DigestScope};
use crate::consensus::{ClusterNode, Consensus};
use crate::control::comparison::KeepData;
use crate::control::timing::DOWN_AFTER;
use crate::domain::{LogIndex, NodeId, Position, TopicName};
use crate::health::{Finding, FindingCode};
use crate::node::Node;
use crate::node::write::{WriteError, Writer};
use crate::rpc::Channel;
use crate::state::{Command, Digest, Reply, TopicDigest, TopicId};

/// How long a node may take to apply the entry at which digests are compared, and to respond. A node that is further
/// behind is reported as not compared.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the search for the topic and the message that differ may take.
const DIFFERENCE_SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum number of digests in one response. That many take 250 kB, and reading them blocks the apply loop for
/// about a millisecond.
const DIGESTS_PER_PAGE: usize = 20_000;

type Member = (NodeId, ClusterNode);

/// The digests of all nodes at one entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Verification {
    pub(crate) entry: LogIndex,
    /// Each node's digest, or `None` if the node didn't respond in time or has restarted since the entry. Ephemeral
    /// nodes without a digest are omitted.
    pub(crate) nodes: Vec<(NodeId, Option<Digest>)>,
    /// The first difference, if there is any.
    pub(crate) difference: Option<Difference>,
}

/// The first difference between two nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    /// A node with the most common digest, and one with a different digest.
    pub(crate) nodes: [NodeId; 2],
    /// The oldest topic that differs. `None` if it has been deleted since, if the difference is in something else, or
    /// if the search was cut short.
    pub(crate) topic: Option<TopicName>,
    /// The position of the topic's first message that is missing or different on one of them. `None` if the difference
    /// is in the topic's settings or idempotency keys, if the message has been evicted since, or if the search was cut
    /// short.
    pub(crate) position: Option<Position>,
}

/// What follows from an operator's choice of the node whose data to keep.
#[derive(Debug)]
pub(crate) struct KeepOutcome {
    /// The nodes that will replace their stores.
    pub(crate) replacing: Vec<NodeId>,
    /// The nodes that were not compared, or haven't confirmed the choice. Silent ephemeral nodes are omitted.
    pub(crate) unreached: Vec<NodeId>,
}

/// Compares the data of the nodes, and answers their requests for digests.
#[derive(Debug)]
pub(crate) struct Verifier<'a> {
    consensus: &'a Consensus,
    writer: &'a Writer,
}

impl Node {
    pub(crate) fn verifier(&self) -> Verifier<'_> {
        Verifier { consensus: self.consensus(), writer: self.writer() }
    }

    /// If nodes differ, tells all of them that the data of `chosen` is right. Returns `None` if that node could not be compared.
    ///
    /// # Errors
    /// As [`Verifier::compare_nodes`].
    pub(crate) async fn keep_data_of(
        &self,
        chosen: NodeId,
        deadline: Instant,
    ) -> Result<Option<KeepOutcome>, WriteError> {
        let (entry, members, digests) = self.verifier().digests_of_all(deadline).await?;
        let digests: BTreeMap<NodeId, Digest> =
            members.iter().zip(digests).filter_map(|((node, _), digest)| Some((*node, digest?))).collect();
        let Some(right) = digests.get(&chosen) else { return Ok(None) };

        let mut reached: Vec<NodeId> = digests.keys().copied().collect();
        if digests.values().any(|digest| digest != right) {
            let confirmed = self.announce_choice(KeepData { node: chosen, entry }).await;
            reached.retain(|node| confirmed.contains(node));
        }

        let unreached = members.iter().map(|(node, _)| *node).filter(|node| !reached.contains(node));
        let unreached = unreached.filter(|node| !self.is_ephemeral(*node)).collect();
        let replacing = reached.into_iter().filter(|node| digests.get(node) != Some(right)).collect();
        Ok(Some(KeepOutcome { replacing, unreached }))
    }

    /// Sends an operator's choice to all nodes, and returns those that have confirmed it.
    async fn announce_choice(&self, choice: KeepData) -> Vec<NodeId> {
        let answers = self.ask_all(&choice, async { self.keep_data(choice) }).await;

        // Wait for the nodes' next reports, so that the cluster's status no longer asks for a choice.
        let asks_for_choice = |finding: &Finding| finding.code == FindingCode::DataDiffers && finding.node.is_none();
        let reported = self.inner.observer.wait_for(|_| !self.health().1.findings.iter().any(asks_for_choice));
        let _ = timeout(DOWN_AFTER, reported).await;

        answers.into_iter().filter_map(|(node, answer)| answer.map(|()| node)).collect()
    }
}

impl Verifier<'_> {
    /// Compares the data of all nodes at one entry of the log. Writes continue.
    ///
    /// # Errors
    /// The log entry that makes the nodes record their digests was not acknowledged; see [`WriteError`].
    pub(crate) async fn compare_nodes(&self, deadline: Instant) -> Result<Verification, WriteError> {
        let (entry, members, digests) = self.digests_of_all(deadline).await?;

        // To locate a difference, a node with the most common digest is compared with one that deviates.
        let agreeing = |digest: &Digest| digests.iter().flatten().filter(|other| *other == digest).count();
        let common = digests.iter().flatten().copied().max_by_key(agreeing);
        let find = |matches: &dyn Fn(Digest) -> bool| {
            members.iter().zip(&digests).find(|(_, digest)| digest.is_some_and(matches)).map(|(member, _)| member)
        };
        let differing = common.and_then(|common| Some((find(&|one| one == common)?, find(&|one| one != common)?)));
        let difference = match differing {
            Some((one, other)) => Some(self.locate_difference(one, other, entry).await),
            None => None,
        };

        let nodes = members.iter().map(|(node, _)| *node).zip(digests.iter().copied());
        let nodes = nodes.filter(|(node, digest)| digest.is_some() || !self.consensus.is_ephemeral(*node)).collect();
        Ok(Verification { entry, nodes, difference })
    }

    /// Makes all nodes record their digests at one entry. Returns that entry, the nodes, and the digest of each.
    async fn digests_of_all(
        &self,
        deadline: Instant,
    ) -> Result<(LogIndex, Vec<Member>, Vec<Option<Digest>>), WriteError> {
        let entry = match self.writer.write(&Command::RecordDigest, deadline).await? {
            Reply::DigestRecorded { entry } => entry,
            reply => unreachable!("unexpected reply to a digest marker: {reply:?}"),
        };

        let members: Vec<_> =
            self.consensus.members_with_roles().into_iter().map(|(node, member, _)| (node, member)).collect();
        let digests =
            members.iter().map(async |member| match self.query_digests(member, entry, DigestScope::Whole).await {
                Some(DigestReply::Whole(digest)) => Some(digest),
                _ => None,
            });
        let digests = join_all(digests).await;
        Ok((entry, members, digests))
    }

    async fn locate_difference(&self, one: &Member, other: &Member, entry: LogIndex) -> Difference {
        let mut difference = Difference { nodes: [one.0, other.0], topic: None, position: None };
        let deadline = Instant::now() + DIFFERENCE_SEARCH_TIMEOUT;
        if let Ok(Some(topic)) = timeout_at(deadline, self.differing_topic(one, other, entry)).await {
            difference.topic = self.consensus.replica().read(|machine| machine.topic_name(topic).cloned());
            difference.position =
                timeout_at(deadline, self.differing_message(one, other, entry, topic)).await.ok().flatten();
        }
        difference
    }

    /// The first topic that is missing or different on one of two nodes.
    async fn differing_topic(&self, one: &Member, other: &Member, entry: LogIndex) -> Option<TopicId> {
        let mut after = TopicId::default();
        loop {
            let (one, other) = join(self.topics_page(one, entry, after), self.topics_page(other, entry, after)).await;
            let (one, other) = one.zip(other)?;

            // The two nodes' pages may end at different topics, so they can be compared only up to the lower of their
            // last ids.
            after = one.last().into_iter().chain(other.last()).min()?.0;
            if let Some(topic) = first_difference(&one, &other).filter(|topic| *topic <= after) {
                return Some(topic);
            }
        }
    }

    /// Finds the first message of a topic that is missing or different on one of two nodes.
    async fn differing_message(
        &self,
        one: &Member,
        other: &Member,
        entry: LogIndex,
        topic: TopicId,
    ) -> Option<Position> {
        let mut after = Position::ZERO;
        loop {
            let (one, other) =
                join(self.messages_page(one, entry, topic, after), self.messages_page(other, entry, topic, after))
                    .await;
            let (one, other) = one.zip(other)?;

            after = one.messages.last().into_iter().chain(other.messages.last()).min()?.0;
            if let Some(position) = one.first_difference(&other).filter(|position| *position <= after) {
                return Some(position);
            }
        }
    }

    async fn topics_page(&self, member: &Member, entry: LogIndex, after: TopicId) -> Option<Vec<(TopicId, Digest)>> {
        let reply = self.query_digests(member, entry, DigestScope::TopicsAfter { after }).await?;
        if let DigestReply::Topics(topics) = reply { Some(topics) } else { None }
    }

    async fn messages_page(
        &self,
        member: &Member,
        entry: LogIndex,
        topic: TopicId,
        after: Position,
    ) -> Option<TopicDigest> {
        let reply = self.query_digests(member, entry, DigestScope::MessagesAfter { topic, after }).await?;
        if let DigestReply::Messages(digest) = reply { Some(digest) } else { None }
    }

    async fn query_digests(&self, (node, member): &Member, entry: LogIndex, scope: DigestScope) -> Option<DigestReply> {
        let request = DigestRequest { entry, scope };
        if *node == self.consensus.node() {
            return timeout(DIGEST_TIMEOUT, self.local_digests(request)).await.ok()?;
        }

        let peer = self.consensus.peers().connect(&member.peer, Some(*node), Channel::Forward);
        peer.ask(&request, DIGEST_TIMEOUT).await.ok()?
    }

    /// Returns the requested digests of this node's state as of the log entry `entry`, once that entry is applied.
    pub(crate) async fn local_digests(&self, DigestRequest { entry, scope }: DigestRequest) -> Option<DigestReply> {
        self.writer.wait_until_applied(Some(entry)).await;
        self.consensus.replica().read(|machine| {
            let recorded = machine.recorded_digest(entry)?;
            match scope {
                DigestScope::Whole => Some(DigestReply::Whole(recorded.digest)),
                DigestScope::TopicsAfter { after } => {
                    machine.topic_digests(entry, after, DIGESTS_PER_PAGE).map(DigestReply::Topics)
                }
                DigestScope::MessagesAfter { topic, after } => Some(DigestReply::Messages(machine.message_digests(
                    topic,
                    after,
                    recorded.position,
                    DIGESTS_PER_PAGE,
                ))),
                DigestScope::Reserved1 | DigestScope::Reserved2 => None,
            }
        })
    }
}

/// The first topic that is missing or different in one of two lists.
fn first_difference(one: &[(TopicId, Digest)], other: &[(TopicId, Digest)]) -> Option<TopicId> {
    let differs = one.iter().zip(other).find(|(one, other)| one != other);
    let longer = one.get(other.len()).or_else(|| other.get(one.len()));
    differs.map(|(one, other)| one.0.min(other.0)).or_else(|| longer.map(|(topic, _)| *topic))
}
