//! Topics, policies and streams, with the fields that they were released with.

use std::net::SocketAddr;

use tokio::time::Instant;

use super::WriteError;
use crate::broker::PayloadFormat;
use crate::domain::{Pattern, Selection, TopicName, TopicPolicy};
use crate::node::stream::{self, Subscriber};
use crate::node::{CpuAccount, Node, NotServing, PresenceTargets, PresenceUser, Start, Stream, StreamAuth};
use crate::state::{Search, TopicInfo, topics};

/// A topic, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicView {
    /// Identical on all nodes at the same applied index.
    pub info: TopicInfo,
    /// Open streams of this topic on this node.
    pub subscribers: usize,
}

#[derive(Clone, Debug)]
pub struct StreamRequest {
    /// Topic names and patterns.
    pub selection: Selection,
    pub format: PayloadFormat,
    pub start: Start,
    /// With [`Start::Now`]: the number of recent messages of each topic to send first.
    pub tail: Option<u64>,
    /// The credential that authorizes the stream, and its expiry. `None` if it may be read forever.
    pub lease: Option<StreamAuth>,
    /// The user to mark as present in the topics that are selected by name.
    pub reader: Option<PresenceUser>,
    /// The topics and users whose presence the stream reports.
    pub watched: PresenceTargets,
    /// The stream ends after this many bytes of history in a row, plus up to a page. The client then resumes.
    pub history_bytes_max: u64,
    pub address: Option<SocketAddr>,
}

impl From<StreamRequest> for stream::StreamRequest {
    fn from(request: StreamRequest) -> Self {
        let StreamRequest { selection, format, start, tail, lease, reader, watched, history_bytes_max, address } =
            request;
        Self {
            tail,
            presence_user: reader,
            presence_targets: watched,
            history_bytes_max,
            subscriber: Subscriber { auth: lease, address, ..Subscriber::default() },
            ..Self::new(selection, format.into(), start)
        }
    }
}

impl Node {
    /// A topic, if it exists.
    #[must_use]
    pub fn topic(&self, name: &TopicName) -> Option<TopicView> {
        self.topic_info(name).map(|info| view(self, info))
    }

    /// Topics that start with `prefix` and come after `after`, ordered by name.
    #[must_use]
    pub fn topics(&self, prefix: &str, after: Option<&TopicName>, limit: usize) -> Vec<TopicView> {
        self.topic_infos(prefix, after, limit).into_iter().map(|info| view(self, info)).collect()
    }

    /// The first topics that match a pattern and are `wanted`, at most `limit`. Includes those that other nodes have just
    /// created.
    ///
    /// # Errors
    /// [`WriteError::NoLeader`]: it is not known which topics there are.
    pub async fn matching(
        &self,
        pattern: &Pattern,
        wanted: impl Fn(&TopicInfo) -> bool,
        limit: usize,
        deadline: Instant,
    ) -> Result<Vec<TopicInfo>, WriteError> {
        self.read_barrier(deadline).await?;
        let found = self.search(
            Search::new([pattern.clone()]),
            |topic| wanted(&topic.clone().into()),
            limit,
            CpuAccount::default(),
        );
        Ok(found.await.into_iter().map(Into::into).collect())
    }

    /// All policies, sorted by pattern.
    #[must_use]
    pub fn policies(&self) -> Vec<(Pattern, TopicPolicy)> {
        self.policy_rows().into_iter().map(|row| (row.pattern, (&row.policy).into())).collect()
    }

    /// Opens a stream.
    ///
    /// # Errors
    /// The node is starting or stopping, or has lost contact with the cluster.
    pub fn stream(&self, request: StreamRequest) -> Result<Stream, NotServing> {
        self.open_stream(request.into())
    }

    /// Creates a user's own topic, `inbox:USER`, when they subscribe. If that fails now, the first publish creates it.
    pub async fn open_inbox(&self, request: &StreamRequest) {
        self.ensure_inbox(&request.clone().into()).await;
    }
}

fn view(node: &Node, info: topics::TopicInfo) -> TopicView {
    TopicView { subscribers: node.local_stream_count(&info.name), info: info.into() }
}
