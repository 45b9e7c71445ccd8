//! Changes to all topics that match a pattern.

#![expect(unused_qualifications, reason = "in code that utoipa generates")]

use std::sync::Arc;

use axum::extract::State;
use futures_util::{StreamExt, stream};
use utoipa::IntoParams;

use crate::api::topics::{BulkResult, SettingsPatch};
use crate::auth::Action;
use crate::domain::{Pattern, Selection, SettingsChange, TopicName};
use crate::http::access::TopicManager;
use crate::http::body::Json;
use crate::http::query::{self, FromParameters, Parameters, QueryString};
use crate::http::requester::Requester;
use crate::http::{App, Problem};
use crate::node::{NoRoom, WriteError};
use crate::state::{Refusal, Search, TopicInfo};

/// Limit on topics changed per request: a few seconds of work.
const TOPICS_MAX: usize = 10_000;

/// Limit on concurrent writes. They are batched into shared log entries.
const CONCURRENT_WRITES_MAX: usize = 256;

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct MatchQuery {
    /// A pattern of topic names, such as `room:*`. Colons divide a name into levels: `*` matches one level, and a final
    /// `**` matches all remaining levels.
    #[param(value_type = String, rename = "match")]
    pattern: Pattern,
}

impl FromParameters for MatchQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        let pattern =
            parameters.take_one("match")?.ok_or_else(|| query::invalid("match", "say which topics to change"))?;
        Ok(Self { pattern: Pattern::parse(&pattern)? })
    }
}

/// Change many topics
///
/// Changes up to 10,000 matching topics per request, and takes the same body as `PATCH /topics/{topic}`. If the request
/// fails, some topics may have been changed.
#[utoipa::path(patch, path = "/topics", operation_id = "changeTopics", tag = "topics", params(MatchQuery),
    request_body = SettingsPatch,
    responses((status = 200, description = "The number of topics that were changed", body = BulkResult)))]
pub(crate) async fn change(
    State(app): State<Arc<App>>,
    requester: Requester,
    QueryString(MatchQuery { pattern }): QueryString<MatchQuery>,
    _: TopicManager,
    Json(change): Json<SettingsPatch>,
) -> Result<Json<BulkResult>, Problem> {
    let change = change.into();
    app.prepare_presence_log_topic(&requester, &change, Selection::pattern(pattern.clone())).await?;
    apply_to_matching_topics(&app, &requester, &pattern, TopicOperation::Change(change)).await
}

/// Delete many topics
///
/// Deletes up to 10,000 matching topics per request, with their messages. If the request fails, some topics may have
/// been deleted. A retry also deletes matching topics that were created after the first attempt.
#[utoipa::path(delete, path = "/topics", operation_id = "deleteTopics", tag = "topics", params(MatchQuery),
    responses((status = 200, description = "The number of topics that were deleted", body = BulkResult)))]
pub(crate) async fn delete(
    State(app): State<Arc<App>>,
    requester: Requester,
    QueryString(MatchQuery { pattern }): QueryString<MatchQuery>,
    _: TopicManager,
) -> Result<Json<BulkResult>, Problem> {
    apply_to_matching_topics(&app, &requester, &pattern, TopicOperation::Delete).await
}

#[derive(Clone, Debug)]
enum TopicOperation {
    Change(SettingsChange),
    Delete,
}

/// Changes or deletes the matching topics visible to the caller, who must have permission to manage them all.
async fn apply_to_matching_topics(
    app: &Arc<App>,
    requester: &Requester,
    pattern: &Pattern,
    operation: TopicOperation,
) -> Result<Json<BulkResult>, Problem> {
    let caller = &requester.caller;
    // Matching topics may have just been created through other nodes.
    app.node.read_barrier(app.write_deadline()).await?;
    let search = Search::new(caller.visible_patterns_within(pattern)?);
    let mut topics =
        app.node.search(search, |topic| operation.would_change(topic), TOPICS_MAX + 1, requester.cpu_account()).await;
    topics.iter().try_for_each(|topic| caller.check_topic_access(Some(Action::Manage), &topic.name))?;
    let has_more = topics.len() > TOPICS_MAX;
    topics.truncate(TOPICS_MAX);
    let count = topics.len();

    let admitted =
        stream::iter(topics).take_while(|_| app.node.disk_capacity().admit_topic_change(app.write_deadline())).boxed();
    let mut writes = admitted
        .map(|topic| operation.clone().run(Arc::clone(app), topic.name))
        .buffer_unordered(CONCURRENT_WRITES_MAX);
    let mut topics = 0;
    let mut tried = 0;
    let mut is_stopping = false;
    while let Some(written) = writes.next().await {
        tried += 1;
        match written {
            // Don't fail yet if the node is stopping: other writes may have succeeded or be in flight, and the response
            // must count them.
            Err(WriteError::Stopping) => is_stopping = true,
            written => topics += written?,
        }
    }

    if is_stopping && topics == 0 {
        return Err(WriteError::Stopping.into());
    }
    if tried == 0 && count > 0 {
        let temporary =
            app.node.disk_capacity().space_shortage(1).filter(|shortage| matches!(shortage, NoRoom::VotersDown(_)));
        return Err(temporary.map_or_else(Problem::disk_too_full_for_changes, Problem::from));
    }
    Ok(Json(BulkResult { topics, more: (has_more || is_stopping || tried < count).then_some(true) }))
}

impl TopicOperation {
    fn would_change(&self, topic: &TopicInfo) -> bool {
        match self {
            Self::Change(change) => change.applied_to(&topic.settings) != topic.settings,
            Self::Delete => true,
        }
    }

    /// Returns the number of topics changed: 1, or 0 if another request has deleted the topic.
    async fn run(self, app: Arc<App>, topic: TopicName) -> Result<u64, WriteError> {
        let written = match self {
            Self::Change(change) => app.node.change_topic(topic, change, app.write_deadline()).await.map(drop),
            Self::Delete => app.node.delete_topic(topic, app.write_deadline()).await,
        };
        match written {
            Err(WriteError::Refused(Refusal::TopicNotFound)) => Ok(0),
            written => written.map(|()| 1),
        }
    }
}
