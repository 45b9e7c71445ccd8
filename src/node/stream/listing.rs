//! Lists the open streams of the whole cluster.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::{StreamMetadata, StreamPhase, StreamView};
use crate::domain::{NodeId, Timestamp, TopicName, UserId};
use crate::node::Node;

/// The maximum number of topics and patterns that are listed for each stream.
const LISTED_TOPICS_AND_PATTERNS_MAX: usize = 10;

/// Which streams to list. They are ordered by node, and then by number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ListStreams {
    pub(crate) after: (NodeId, u64),
    pub(crate) limit: usize,
    pub(crate) node: Option<NodeId>,
    pub(crate) user: Option<UserId>,
    /// List only the streams that select this topic by name or by pattern.
    pub(crate) topic: Option<TopicName>,
    pub(crate) slow_only: bool,
}

/// The description of an open stream for operators. Its lists of topics and patterns are truncated to bound its size.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StreamSummary {
    pub(crate) id: u64,
    pub(crate) address: Option<SocketAddr>,
    pub(crate) user: Option<UserId>,
    pub(crate) topics: Vec<String>,
    pub(crate) patterns: Vec<String>,
    /// How many of the stream's topics and patterns are not listed.
    pub(crate) more: usize,
    pub(crate) watched: usize,
    pub(crate) since: Timestamp,
    pub(crate) phase: StreamPhase,
    pub(crate) is_slow: bool,
    pub(crate) bytes: u64,
    pub(crate) behind: u64,
    pub(crate) blocked: Duration,
}

impl Node {
    /// Lists up to `list.limit` matching streams of the whole cluster. Also returns the nodes that didn't answer.
    pub(crate) async fn cluster_streams(&self, list: &ListStreams) -> (Vec<(NodeId, StreamSummary)>, Vec<NodeId>) {
        let mut streams = Vec::new();
        let mut unanswered = Vec::new();
        for (node, answer) in self.ask_all(list, self.local_streams(list)).await {
            match answer {
                Some(found) => streams.extend(found.into_iter().map(|stream| (node, stream))),
                None if list.node.is_none_or(|wanted| wanted == node) => unanswered.push(node),
                None => {}
            }
        }
        streams.truncate(list.limit);
        (streams, unanswered)
    }

    /// Lists the open streams of this node that match the query.
    pub(crate) async fn local_streams(&self, list: &ListStreams) -> Vec<StreamSummary> {
        let own = self.inner.consensus.node();
        let (after_node, after_stream) = list.after;
        if own < after_node || list.node.is_some_and(|node| node != own) {
            return Vec::new();
        }

        let is_wanted = |view: &StreamView| {
            let has_topic = list.topic.as_ref().is_none_or(|topic| view.profile.selection.contains(topic));
            has_topic && (!list.slow_only || view.is_slow())
        };

        let mut found = Vec::new();
        let mut after = if own == after_node { after_stream } else { 0 };
        while found.len() < list.limit {
            let page = match &list.user {
                Some(user) => self.inner.streams.of_user(user, after),
                None => self.inner.streams.page_after(after),
            };
            let Some((last, _)) = page.last() else { break };
            after = *last;

            let now = Instant::now();
            let views = page.iter().map(|(id, record)| record.view(*id, |position| self.messages_after(position), now));
            found.extend(views.filter(is_wanted).take(list.limit - found.len()).map(StreamSummary::from));
            yield_now().await;
        }
        found
    }
}

impl From<StreamView> for StreamSummary {
    fn from(view: StreamView) -> Self {
        let is_slow = view.is_slow();
        let StreamView { id, profile: metadata, since, phase, bytes, behind, blocked } = view;
        let selection = &metadata.selection;
        let topics: Vec<_> =
            selection.topics.iter().take(LISTED_TOPICS_AND_PATTERNS_MAX).map(ToString::to_string).collect();
        let patterns = selection.patterns.iter().take(LISTED_TOPICS_AND_PATTERNS_MAX - topics.len());
        let patterns: Vec<_> = patterns.map(ToString::to_string).collect();
        let more = selection.topics.len() + selection.patterns.len() - topics.len() - patterns.len();

        let StreamMetadata { address, user, watched, .. } = metadata;
        Self { id, address, user, topics, patterns, more, watched, since, phase, is_slow, bytes, behind, blocked }
    }
}
