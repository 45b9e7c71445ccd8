//! The open streams of this node or of all, for admins.

#![expect(unused_qualifications, reason = "in code that utoipa generates")]

use std::sync::Arc;

use axum::extract::State;
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use super::presence::has_wildcard;
use crate::api::Open;
use crate::api::streams::{ClusterStreams, OpenStream, OpenStreamPhase};
use crate::domain::{NodeId, TopicName, UserId};
use crate::http::access::Admin;
use crate::http::body::Json;
use crate::http::limits::Remote;
use crate::http::query::{self, FromParameters, Parameters, QueryString};
use crate::http::{App, Problem};
use crate::node::StreamPhase;
use crate::node::stream::{ListStreams, StreamSummary};

const PAGE_STREAMS_MAX: usize = 1_000;

const PAGE_STREAMS_DEFAULT: usize = 100;

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct StreamsQuery {
    /// Only streams after this id. To paginate, send the `next` field of the previous page.
    #[param(required = false, default = 0)]
    after: u64,
    /// Streams per page.
    #[param(required = false, minimum = 1, maximum = 1000, default = 100)]
    limit: usize,
    /// Only streams whose clients read too slowly (see `slow` in the response).
    #[param(required = false, default = false)]
    slow: bool,
}

impl FromParameters for StreamsQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        Ok(Self {
            after: parameters.take_parsed("after", "the `next` of a page")?.unwrap_or_default(),
            limit: parameters.take_count("limit", PAGE_STREAMS_MAX)?.unwrap_or(PAGE_STREAMS_DEFAULT),
            slow: parameters.take_parsed("slow", "`true` or `false`")?.unwrap_or_default(),
        })
    }
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct ClusterStreamsQuery {
    /// To paginate, send the `next` field of the previous page.
    #[param(value_type = Option<String>, pattern = "^[0-9]+-[0-9]+$")]
    after: (NodeId, u64),
    /// Streams per page.
    #[param(required = false, minimum = 1, maximum = 1000, default = 100)]
    limit: usize,
    /// Only the streams of this node.
    node: Option<u64>,
    /// Only the streams of this user.
    #[param(value_type = Option<String>)]
    user: Option<UserId>,
    /// Only streams that subscribe to this topic, either by name or by a pattern.
    #[param(value_type = Option<String>)]
    topic: Option<TopicName>,
    /// Only streams whose clients read too slowly (see `slow` in the response).
    #[param(required = false, default = false)]
    slow: bool,
}

impl FromParameters for ClusterStreamsQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        let parse_after = |text: String| {
            let (node, stream) = text.split_once('-')?;
            Some((NodeId::new(node.parse().ok()?), stream.parse().ok()?))
        };
        let after = parameters.take_one("after")?.map_or(Some(Default::default()), parse_after);
        Ok(Self {
            after: after.ok_or_else(|| query::invalid("after", "the `next` of a page"))?,
            limit: parameters.take_count("limit", PAGE_STREAMS_MAX)?.unwrap_or(PAGE_STREAMS_DEFAULT),
            node: parameters.take_parsed("node", "the id of a node")?,
            user: parameters.take_one("user")?.map(|user| UserId::parse(&user)).transpose()?,
            topic: parameters.take_one("topic")?.map(|name| TopicName::parse(&name)).transpose()?,
            slow: parameters.take_parsed("slow", "`true` or `false`")?.unwrap_or_default(),
        })
    }
}

/// A page of streams, oldest first.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Streams)]
pub(crate) struct StreamPage {
    streams: Vec<OpenStream>,
    /// Send this as `after` for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<u64>,
}

/// List open streams
///
/// Lists the open streams on this node. Requires the `admin` permission.
#[utoipa::path(get, path = "/streams", operation_id = "listStreams", tag = "operations", params(StreamsQuery),
    responses((status = 200, description = "A page of streams", body = StreamPage)))]
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    _: Admin,
    QueryString(query): QueryString<StreamsQuery>,
) -> Json<StreamPage> {
    let mut streams = app.node.streams(query.after, query.limit + 1, query.slow);
    let next = query::truncate_page(&mut streams, query.limit).map(|stream| stream.id);
    Json(StreamPage { streams: streams.into_iter().map(StreamSummary::from).map(OpenStream::from).collect(), next })
}

/// List the cluster's open streams
///
/// Lists the open streams on all nodes. Requires the `admin` permission.
#[utoipa::path(get, path = "/cluster/streams", operation_id = "listClusterStreams", tag = "operations",
    params(ClusterStreamsQuery),
    responses((status = 200, description = "A page of streams", body = ClusterStreams)))]
pub(crate) async fn list_all(
    State(app): State<Arc<App>>,
    _: Admin,
    QueryString(query): QueryString<ClusterStreamsQuery>,
) -> Result<Json<ClusterStreams>, Problem> {
    reject_pattern_as_topic(&app, query.topic.as_ref())?;
    let ClusterStreamsQuery { after, limit, node, user, topic, slow } = query;
    let list = ListStreams { after, limit: limit + 1, node: node.map(NodeId::new), user, topic, slow_only: slow };
    let (mut streams, unanswered) = app.node.cluster_streams(&list).await;
    let next = query::truncate_page(&mut streams, limit).map(|(node, stream)| format!("{node}-{}", stream.id));
    let unanswered = unanswered.into_iter().map(NodeId::get).collect();
    Ok(Json(ClusterStreams { streams: streams.into_iter().map(to_open_stream_on_node).collect(), next, unanswered }))
}

/// Refuses a `topic` that was meant as a pattern: it would seem to have no messages and no streams.
pub(super) fn reject_pattern_as_topic(app: &App, topic: Option<&TopicName>) -> Result<(), Problem> {
    if topic.is_some_and(|topic| has_wildcard(topic.as_str()) && !app.node.knows_topic(topic)) {
        return Err(query::invalid("topic", "give the name of one topic, not a pattern"));
    }
    Ok(())
}

pub(super) fn to_open_stream_on_node((node, stream): (NodeId, StreamSummary)) -> OpenStream {
    OpenStream { node: Some(node.get()), ..stream.into() }
}

impl From<StreamSummary> for OpenStream {
    fn from(stream: StreamSummary) -> Self {
        Self {
            node: None,
            id: stream.id,
            address: stream.address.map(|address| {
                Remote { address, rate_limit_ip: None, is_proxied: false, is_forwarded: false }.to_string()
            }),
            user: stream.user.map(String::from),
            topics: stream.topics,
            patterns: stream.patterns,
            more: stream.more,
            watched: stream.watched,
            since: stream.since.to_string(),
            phase: Open::Known(match stream.phase {
                StreamPhase::Waiting => OpenStreamPhase::Waiting,
                StreamPhase::History => OpenStreamPhase::History,
                StreamPhase::CatchingUp => OpenStreamPhase::CatchingUp,
                StreamPhase::Live => OpenStreamPhase::Live,
            }),
            slow: stream.is_slow,
            bytes: stream.bytes,
            behind: stream.behind,
            blocked_ms: u64::try_from(stream.blocked.as_millis()).unwrap_or(u64::MAX),
        }
    }
}
