//! Presence: who subscribes to a topic, and which topics a user subscribes to.

#![expect(unused_qualifications, reason = "in code that utoipa generates")]

use std::sync::Arc;

use axum::extract::State;
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use crate::api::presence::{MemberBody, RosterBody, UserBody, UserTopic};
use crate::auth::Action;
use crate::domain::{MemberData, UserId};
use crate::http::access::{self, Caller, CurrentData, Topic, User};
use crate::http::body::Json;
use crate::http::path::{TopicPath, UserPath};
use crate::http::query::{self, FromParameters, Parameters, QueryString};
use crate::http::server::ResponseRoom;
use crate::http::{App, ErrorCode, Problem};
use crate::node::{PresenceTargets, SubscriberCount};
use crate::state::PresentUser;

const PAGE_MEMBERS_MAX: usize = 1_000;

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct MembersQuery {
    /// Only members after this user id. To paginate, send the `next` field of the previous page.
    #[param(value_type = Option<String>)]
    after: Option<UserId>,
    /// Members per page.
    #[param(required = false, minimum = 1, maximum = 1000, default = 1000)]
    limit: usize,
}

impl FromParameters for MembersQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        Ok(Self {
            after: parameters.take_one("after")?.map(|user| UserId::parse(&user)).transpose()?,
            limit: parameters.take_count("limit", PAGE_MEMBERS_MAX)?.unwrap_or(PAGE_MEMBERS_MAX),
        })
    }
}

#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Occupancy)]
pub(crate) struct SubscriberCountBody {
    topic: String,
    /// The number of open streams on all nodes that subscribe to the topic, by name or by pattern.
    streams: u64,
    /// Whether all nodes responded.
    complete: bool,
}

/// List a topic's members
///
/// Lists the users who, according to this node, have an open stream that subscribes to the topic by name. A topic that
/// doesn't exist yet can already have members, if presence will be enabled when it is created. If such a topic has no
/// members, the response is a 404 with `"count": 0`.
#[utoipa::path(get, path = "/topics/{topic}/presence", operation_id = "listMembers", tag = "presence",
    params(TopicPath, MembersQuery),
    responses((status = 200, description = "A page of members", body = RosterBody)))]
pub(crate) async fn topic_presence(
    State(app): State<Arc<App>>,
    Topic { name: topic, .. }: Topic<access::Subscribe>,
    QueryString(query): QueryString<MembersQuery>,
    _: CurrentData,
    room: ResponseRoom,
) -> Result<Json<RosterBody>, Problem> {
    let member_count = app.node.roster(&topic, None, 0).map_or(0, |roster| roster.count);
    let _reservation = room.reserve(member_count.min(query.limit) * MemberData::LEN_BYTES_MAX).await;

    let roster = app.node.roster(&topic, query.after.as_ref(), query.limit + 1);
    let mut roster = roster.ok_or_else(|| match topic.as_str() {
        _ if app.node.knows_topic(&topic) => Problem::presence_off(),
        name if has_wildcard(name) => pattern_not_supported(ErrorCode::TopicNotFound, name),
        // The status must be 404, because programs use it to detect that a topic was deleted.
        _ if app.node.missing_topic_has_presence(&topic) => Problem::topic_not_found().with("count", 0),
        _ => Problem::topic_not_found(),
    })?;

    let next = query::truncate_page(&mut roster.members, query.limit).map(|member| member.user.to_string());
    Ok(Json(RosterBody {
        topic: topic.into(),
        version: roster.version,
        count: roster.count,
        members: roster.members.into_iter().map(MemberBody::from).collect(),
        next,
    }))
}

/// Count a topic's streams
///
/// Counts the streams on all nodes. Works whether or not presence is enabled for the topic.
#[utoipa::path(get, path = "/topics/{topic}/occupancy", operation_id = "getOccupancy", tag = "presence",
    params(TopicPath),
    responses((status = 200, description = "The number of streams", body = SubscriberCountBody)))]
pub(crate) async fn subscriber_count(
    State(app): State<Arc<App>>,
    Topic { name: topic, .. }: Topic<access::Subscribe>,
    _: CurrentData,
) -> Result<Json<SubscriberCountBody>, Problem> {
    if !app.node.knows_topic(&topic) && !app.is_inbox(&topic) {
        return Err(Problem::topic_not_found());
    }
    let SubscriberCount { streams, complete } = app.node.occupancy(&topic).await;
    Ok(Json(SubscriberCountBody { topic: topic.into(), streams, complete }))
}

/// Get a user's presence
///
/// Whether the user is a member of any topic.
#[utoipa::path(get, path = "/users/{user}/presence", operation_id = "getUserPresence", tag = "presence",
    params(UserPath),
    responses((status = 200, description = "Whether the user is online, and in which topics", body = UserBody)))]
pub(crate) async fn user_presence(
    State(app): State<Arc<App>>,
    caller: Caller,
    User(user): User,
    _: CurrentData,
) -> Result<Json<UserBody>, Problem> {
    let presence = visible_user_presence(&app, &caller, user);
    if !presence.online && has_wildcard(&presence.id) {
        return Err(pattern_not_supported(ErrorCode::InvalidUser, &presence.id));
    }
    Ok(Json(presence))
}

/// A user's presence, in the topics that the caller may read.
pub(super) fn visible_user_presence(app: &App, caller: &Caller, user: UserId) -> UserBody {
    let Some(status) = app.node.user_status(&user) else {
        return UserBody { id: user.into(), online: false, since: None, topics: Vec::new() };
    };

    let topics = status
        .topics
        .into_iter()
        .filter(|(topic, ..)| caller.check_topic_access(Some(Action::Subscribe), topic).is_ok());
    let topics = topics.map(|(topic, since, nodes)| UserTopic {
        topic: topic.into(),
        since: since.to_string(),
        nodes: caller.is_admin().then(|| nodes.into_iter().map(|node| node.get()).collect()),
    });
    let since = Some(status.since.to_string());
    UserBody { id: user.into(), online: true, since, topics: topics.collect() }
}

/// Whether a name was probably meant as a pattern.
pub(super) fn has_wildcard(name: &str) -> bool {
    name.split(':').any(|level| matches!(level, "*" | "**"))
}

fn pattern_not_supported(code: ErrorCode, name: &str) -> Problem {
    let detail = format!(
        "`{name}` is no name here, and presence can't be followed by a pattern. For all who come and go, set `presenceLog` on \
         the topics or their policy, and subscribe to that topic: see /docs/presence#a-log-of-joins-and-leaves."
    );
    Problem::new(code, detail)
}

impl App {
    /// Rejects presence subscriptions to names that look like patterns, such as `room:*`. Presence doesn't support
    /// patterns, so they would silently report nobody.
    pub(super) async fn reject_presence_patterns(
        &self,
        caller: &Caller,
        targets: &PresenceTargets,
    ) -> Result<(), Problem> {
        for topic in targets.topics.iter().filter(|topic| has_wildcard(topic.as_str())) {
            if caller.check_topic_access(Some(Action::Subscribe), topic).is_err()
                || self.node.has_topic(topic).await == Some(false)
            {
                return Err(
                    pattern_not_supported(ErrorCode::InvalidQuery, topic.as_str()).with("parameter", "presence")
                );
            }
        }
        for user in targets.users.iter().filter(|user| has_wildcard(user.as_str())) {
            if caller.check_may_see_user(user).is_err() || self.node.user_status(user).is_none() {
                return Err(pattern_not_supported(ErrorCode::InvalidQuery, user.as_str()).with("parameter", "user"));
            }
        }
        Ok(())
    }
}

impl From<PresentUser> for MemberBody {
    fn from(PresentUser { user, since, data }: PresentUser) -> Self {
        let data = data.as_ref().map(MemberData::as_raw).map(RawValue::to_owned);
        Self { id: user.into(), since: since.to_string(), data }
    }
}
