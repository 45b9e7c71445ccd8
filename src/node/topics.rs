//! Topics, and how many streams read them.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::cluster::wire::{CountStreams, CountSubscribers};
use super::stream::LEADER_TIMEOUT;
use super::{CpuAccount, Node};
use crate::consensus::{ClusterNode, Role};
use crate::control::capacity::unreserved;
use crate::domain::{Ending, NodeId, TopicName};
use crate::rpc::Channel;
use crate::state::{Machine, Search, TopicInfo};

/// Timeout for a node to report its stream count.
const STREAM_COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// The number of open streams of a topic on all nodes. Each node knows only its own, and is asked on demand: exchanging
/// all counts continuously would be a lot of traffic for numbers that are rarely read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SubscriberCount {
    /// Streams that select the topic by name or pattern.
    pub(crate) streams: u64,
    /// Whether all nodes have responded.
    pub(crate) complete: bool,
}

impl Node {
    /// A topic, if this node knows it.
    pub(crate) fn topic_info(&self, name: &TopicName) -> Option<TopicInfo> {
        self.inner.consensus.replica().read(|machine| machine.topic_info(name))
    }

    pub(crate) fn knows_topic(&self, name: &TopicName) -> bool {
        self.inner.consensus.replica().read(|machine| machine.has_topic(name))
    }

    /// Whether this many more topics leave the backends' reserve alone.
    pub(crate) fn has_unreserved_topics(&self, count: u64) -> bool {
        // The state has the leader's limit only once it has applied an entry of that leader.
        let max = |machine: &Machine| machine.topics_max().max(self.inner.settings.quotas.topics);
        self.inner.consensus.replica().read(|machine| machine.topic_count() as u64 + count <= unreserved(max(machine)))
    }

    /// Topics that start with `prefix` and come after `after`, ordered by name.
    pub(crate) fn topic_infos(&self, prefix: &str, after: Option<&TopicName>, limit: usize) -> Vec<TopicInfo> {
        self.inner.consensus.replica().read(|machine| machine.topic_infos(prefix, after, limit))
    }

    /// Runs a search for topics, and returns the first `limit` results that satisfy `wanted`.
    pub(crate) async fn search(
        &self,
        mut search: Search,
        wanted: impl Fn(&TopicInfo) -> bool,
        limit: usize,
        cpu_account: CpuAccount,
    ) -> Vec<TopicInfo> {
        let mut found = Vec::new();
        loop {
            let work = self.inner.consensus.replica().read(|machine| {
                search.step(machine, |name| {
                    found.extend(machine.topic_info(name).filter(&wanted));
                    if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
                })
            });

            if work > Search::UNCHARGED_NAMES_MAX || !search.is_done() {
                self.charge_cpu_time(cpu_account, work).await;
            }
            if search.is_done() {
                found.truncate(limit);
                return found;
            }
        }
    }

    /// The settings for ending a topic, which closes it to further messages: the idle time after which it ends by
    /// itself, and the permission that a client needs to end it. They come from the topic or from its policy.
    pub(crate) fn topic_end_settings(&self, name: &TopicName) -> Ending {
        self.inner.consensus.replica().read(|machine| machine.topic_end_settings(name))
    }

    /// Whether a topic has ended and then expired, as far as this node knows.
    pub(crate) fn has_topic_ended_and_expired(&self, name: &TopicName) -> bool {
        self.inner.consensus.replica().read(|machine| machine.has_ended_and_expired(name))
    }

    /// Whether a topic exists. Catches up with the leader if this node doesn't know it. `None` if that isn't possible
    /// now.
    pub(crate) async fn has_topic(&self, name: &TopicName) -> Option<bool> {
        if !self.knows_topic(name) {
            let committed = self.writer().fetch_commit_progress().await?;
            timeout(LEADER_TIMEOUT, self.writer().wait_until_applied(committed.index)).await.ok()?;
        }
        Some(self.knows_topic(name))
    }

    /// Counts the open streams of a topic on all nodes.
    pub(crate) async fn occupancy(&self, topic: &TopicName) -> SubscriberCount {
        let members = self.inner.consensus.members_with_roles();
        let counts = join_all(members.into_iter().map(|member| self.count_streams(member, topic))).await;
        let complete = counts.iter().all(Option::is_some);
        SubscriberCount { streams: counts.into_iter().flatten().sum(), complete }
    }

    async fn count_streams(&self, (node, member, _): (NodeId, ClusterNode, Role), topic: &TopicName) -> Option<u64> {
        if node == self.inner.consensus.node() {
            return Some(self.local_stream_count(topic) as u64);
        }
        let peer = self.inner.consensus.peers().connect(&member.peer, Some(node), Channel::Status);
        peer.ask(&CountSubscribers { topic: topic.clone() }, STREAM_COUNT_TIMEOUT).await.ok()
    }

    /// Counts the open streams of each topic in the whole cluster, with one call per node. Returns `None` unless all
    /// nodes answer.
    pub(crate) async fn cluster_stream_counts(
        &self,
        topics: Vec<TopicName>,
        cpu_account: CpuAccount,
    ) -> Option<BTreeMap<TopicName, u64>> {
        self.charge_cpu_time(cpu_account, topics.len()).await;

        let mut sums = vec![0; topics.len()];
        let call = CountStreams { topics };
        for (_, counts) in self.ask_all(&call, async { self.local_stream_counts(&call) }).await {
            for (sum, count) in sums.iter_mut().zip(counts?) {
                *sum += count;
            }
        }
        Some(call.topics.into_iter().zip(sums).collect())
    }

    pub(crate) fn local_stream_counts(&self, CountStreams { topics }: &CountStreams) -> Vec<u64> {
        topics.iter().map(|topic| self.local_stream_count(topic) as u64).collect()
    }

    /// The number of open streams of a topic on this node.
    pub(crate) fn local_stream_count(&self, topic: &TopicName) -> usize {
        self.inner.broker.subscribers(topic)
    }
}
