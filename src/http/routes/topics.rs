//! Topics: list, create, inspect, change retention, delete.

#![expect(unused_qualifications, reason = "in code that utoipa generates")]

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::LOCATION;
use axum::response::{IntoResponse, Response};
use utoipa::IntoParams;

use crate::api::settings::{EndPermissionBody, expire_after_seconds};
use crate::api::topics::{NewTopic, SettingsPatch, TopicBody, TopicPage};
use crate::api::{Object, Open};
use crate::auth::Action;
use crate::domain::{EndPermission, EndingChange, Pattern, Selection, SettingsChange, TopicName, TopicSettings};
use crate::http::access::{self, Caller, CurrentData, Topic};
use crate::http::body::Json;
use crate::http::path::{self, TopicPath};
use crate::http::query::{self, FromParameters, Parameters, QueryString};
use crate::http::requester::Requester;
use crate::http::server::ResponseRoom;
use crate::http::{App, Problem};
use crate::node::Created;
use crate::state::{Search, TopicInfo};

const PAGE_TOPICS_MAX: usize = 1_000;

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct TopicsQuery {
    /// Only topics whose names start with this prefix.
    #[param(required = false)]
    prefix: String,
    /// Only topics after this name. To paginate, send the `next` field of the previous page.
    #[param(value_type = Option<String>)]
    after: Option<TopicName>,
    /// Topics per page.
    #[param(required = false, minimum = 1, maximum = 1000, default = 1000)]
    limit: usize,
    /// `cluster`: count each topic's streams on all nodes, and return the total as `clusterSubscribers`.
    #[param(value_type = Option<String>, rename = "count", pattern = "^cluster$")]
    counts_cluster_subscribers: bool,
}

impl FromParameters for TopicsQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        Ok(Self {
            prefix: parameters.take_one("prefix")?.unwrap_or_default(),
            after: parameters.take_one("after")?.map(|name| TopicName::parse(&name)).transpose()?,
            limit: parameters.take_count("limit", PAGE_TOPICS_MAX)?.unwrap_or(PAGE_TOPICS_MAX),
            counts_cluster_subscribers: match parameters.take_one("count")?.as_deref() {
                None => false,
                Some("cluster") => true,
                Some(_) => return Err(query::invalid("count", "`cluster`, or leave it out")),
            },
        })
    }
}

/// List topics
///
/// Lists only the topics that the token has access to.
#[utoipa::path(get, path = "/topics", operation_id = "listTopics", tag = "topics", params(TopicsQuery),
    responses((status = 200, description = "A page of topics", body = TopicPage)))]
pub(crate) async fn list(
    State(app): State<Arc<App>>,
    requester: Requester,
    QueryString(query): QueryString<TopicsQuery>,
    _: CurrentData,
    room: ResponseRoom,
) -> Result<Response, Problem> {
    /// A topic as the search finds it, and as JSON.
    const TOPIC_BYTES: usize = 512;

    let search =
        Search::new(requester.caller.visible_patterns_within(&Pattern::all())?).within(query.prefix, query.after);
    let reservation = room.reserve(query.limit * TOPIC_BYTES).await;
    let searching = app.node.search(search, |_| true, query.limit + 1, requester.cpu_account());
    let mut topics = reservation.finish_with(searching).await?;
    let next = query::truncate_page(&mut topics, query.limit).map(|topic| topic.name.as_str().to_owned());

    let anonymous = matches!(requester.caller, Caller::Anonymous(_) | Caller::UnusableCookies(..)).then_some(true);
    let counts = if query.counts_cluster_subscribers {
        app.count_subscribers(&requester, &topics).await
    } else {
        BTreeMap::new()
    };
    let body =
        |topic: TopicInfo| TopicBody { cluster_subscribers: counts.get(&topic.name).copied(), ..app.topic_body(topic) };
    let topics = topics.into_iter().map(body).collect();
    Ok(Json(TopicPage { topics, next, anonymous }).into_response())
}

/// Create a topic
///
/// If the topic already exists with the requested settings, the request succeeds and changes nothing, so it is safe to
/// retry.
#[utoipa::path(post, path = "/topics", operation_id = "createTopic", tag = "topics", request_body = NewTopic,
    responses(
        (status = 201, description = "The topic was created", body = TopicBody,
            headers(("Location" = String, description = "Its path"))),
        (status = 200, description = "The topic existed with these settings", body = TopicBody)))]
pub(crate) async fn create(
    State(app): State<Arc<App>>,
    requester: Requester,
    _: access::TopicManager,
    Json(topic): Json<NewTopic>,
) -> Result<Response, Problem> {
    let NewTopic { name, retention, presence, expire_after_seconds, end_permission, end_after_seconds, presence_log } =
        topic;
    let name = TopicName::parse(&name)?;
    requester.caller.check_may_create_topic(&name)?;

    let _lock = app.lock_topic_creation(&requester, vec![name.clone()]).await;
    app.check_creation_rate_if_new(&requester, &name)?;
    let settings =
        SettingsPatch { retention, presence, expire_after_seconds, end_permission, end_after_seconds, presence_log }
            .into();
    app.prepare_presence_log_topic(&requester, &settings, Selection::topic(name.clone())).await?;

    let charge = app.charge_daily_quotas(&requester, &[(&name, &[])])?;
    let created = app.node.create_topic(name, settings, app.write_deadline()).await;
    let created = created.inspect_err(|error| app.record_limit_refusal(&requester, error)).map_err(Problem::from);
    match charge.settle(created)? {
        Created::New(topic) => {
            let location = [(LOCATION, path::topic_path(&topic.name))];
            Ok((StatusCode::CREATED, location, Json(app.topic_body_after_write(topic))).into_response())
        }
        Created::Existing(topic) => Ok(Json(app.topic_body_after_write(topic)).into_response()),
    }
}

/// Inspect a topic
#[utoipa::path(get, path = "/topics/{topic}", operation_id = "getTopic", tag = "topics",
    params(TopicPath),
    responses((status = 200, description = "The topic", body = TopicBody)))]
pub(crate) async fn get(
    State(app): State<Arc<App>>,
    topic: Topic<access::Inspect>,
    _: CurrentData,
) -> Result<Json<TopicBody>, Problem> {
    let topic = app.node.topic_info(&topic.name).ok_or_else(Problem::topic_not_found)?;
    Ok(Json(app.topic_body(topic)))
}

/// Change a topic's settings
///
/// After a 504 response, the change may or may not have been applied. Check the topic's settings before you retry.
#[utoipa::path(patch, path = "/topics/{topic}", operation_id = "changeTopic", tag = "topics",
    params(TopicPath), request_body = SettingsPatch,
    responses((status = 200, description = "The topic after the change", body = TopicBody)))]
pub(crate) async fn change(
    State(app): State<Arc<App>>,
    topic: Topic<access::Manage>,
    requester: Requester,
    Json(change): Json<SettingsPatch>,
) -> Result<Json<TopicBody>, Problem> {
    let change = change.into();
    app.prepare_presence_log_topic(&requester, &change, Selection::topic(topic.name.clone())).await?;
    let topic = app.node.change_topic(topic.name, change, app.write_deadline()).await?;
    Ok(Json(app.topic_body_after_write(topic)))
}

/// Delete a topic
///
/// Subscribers get a `repl.topic` event. After a 504 the topic may already be deleted. Before you retry, check the
/// topic's `createdAt`: if the topic has been recreated in the meantime, a retry deletes the new topic.
#[utoipa::path(delete, path = "/topics/{topic}", operation_id = "deleteTopic", tag = "topics",
    params(TopicPath),
    responses((status = 204, description = "The topic and its messages were deleted")))]
pub(crate) async fn delete(State(app): State<Arc<App>>, topic: Topic<access::Manage>) -> Result<StatusCode, Problem> {
    app.node.delete_topic(topic.name, app.write_deadline()).await?;
    Ok(StatusCode::NO_CONTENT)
}

impl App {
    /// Counts each topic's streams on all nodes, if the requester could also learn that from `/occupancy` or
    /// `/streams`.
    async fn count_subscribers(&self, requester: &Requester, topics: &[TopicInfo]) -> BTreeMap<TopicName, u64> {
        let caller = &requester.caller;
        let may_count =
            |name: &TopicName| caller.is_admin() || caller.check_topic_access(Some(Action::Subscribe), name).is_ok();
        let names = topics.iter().map(|topic| topic.name.clone()).filter(may_count).collect();
        self.node.cluster_stream_counts(names, requester.cpu_account()).await.unwrap_or_default()
    }

    /// If a settings change sets `presenceLog` (the topic that receives joins and leaves), checks the requester's
    /// permissions, and creates that topic if a publish would. `changed_topics` selects the topics whose settings
    /// change.
    pub(super) async fn prepare_presence_log_topic(
        &self,
        requester: &Requester,
        change: &SettingsChange,
        changed_topics: Selection,
    ) -> Result<(), Problem> {
        let Some(Some(log)) = &change.presence_log else { return Ok(()) };
        requester.caller.check_may_set_presence_log(log, &changed_topics)?;
        if changed_topics.topics.contains(log) {
            return Ok(());
        }

        if self.counts_as_creation(&requester.caller, log) {
            self.check_creation_rate_if_new(requester, log)?;
        }
        Ok(self.node.auto_create_topic(log, self.write_deadline()).await?)
    }

    /// Returns a warning if a presence log would receive no joins and leaves.
    pub(super) fn presence_log_warning(&self, log: Option<&TopicName>, may_have_presence: bool) -> Option<String> {
        let log = log?;
        if !may_have_presence {
            return Some("`presenceLog` gets nothing while `presence` is off.".to_owned());
        }
        let is_open = self.node.topic_info(log).is_some_and(|log| !log.ended);
        (!is_open).then(|| {
            "The topic of `presenceLog` is missing or has ended. Joins and leaves are lost until it is created."
                .to_owned()
        })
    }

    /// Builds the response for a topic that was just created or changed. It prefers this node's state, which has more
    /// detail than the result of a forwarded write.
    fn topic_body_after_write(&self, info: TopicInfo) -> TopicBody {
        self.topic_body(self.node.topic_info(&info.name).unwrap_or(info))
    }

    pub(in crate::http) fn topic_body(&self, info: TopicInfo) -> TopicBody {
        let TopicSettings { retention, presence, presence_log, expiry, end, .. } = info.settings;
        let subscribers = self.node.local_stream_count(&info.name);
        let permission = if self.is_inbox(&info.name) { EndPermission::Manage } else { end.permission };
        TopicBody {
            warning: self.presence_log_warning(presence_log.as_ref(), presence),
            end_permission: EndPermissionBody::unless_default(permission).map(Open::Known),
            end_after_seconds: end.after_seconds,
            presence_log: presence_log.map(Into::into),
            name: info.name.into(),
            messages: info.messages,
            bytes: info.bytes,
            first_seq: info.first_seq.get(),
            next_seq: info.next_seq.get(),
            subscribers,
            cluster_subscribers: None,
            retention: retention.into(),
            presence,
            expire_after_seconds: expire_after_seconds(expiry),
            ended: info.ended.then_some(true),
            created_at: info.created_at.to_string(),
        }
    }
}

impl From<SettingsPatch> for SettingsChange {
    fn from(patch: SettingsPatch) -> Self {
        Self {
            retention: patch.retention.map(|Object(retention)| retention.into()).unwrap_or_default(),
            presence: patch.presence,
            presence_log: patch.presence_log,
            expiry: patch.expire_after_seconds,
            end: EndingChange {
                permission: patch.end_permission.map(Into::into),
                after_seconds: patch.end_after_seconds,
            },
        }
    }
}
