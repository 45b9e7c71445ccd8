//! What the cluster knows about one user, for admins.

#![expect(unused_qualifications, reason = "in code that utoipa generates")]

use std::sync::Arc;

use axum::extract::State;
use axum::http::request::Parts;
use utoipa::IntoParams;
use uuid::Uuid;

use super::{presence, revocations, streams};
use crate::api::users::{AskedNode, Explanation, UserRecord, UserReport, VerdictBody};
use crate::diagnosis::{self, NodeReport, Outcome, Record, Reports, Verdict};
use crate::domain::{Cursor, Epoch, NodeId, RevocationTarget, TopicName, UserId};
use crate::http::access::{Admin, Caller};
use crate::http::body::Json;
use crate::http::path::{self, UserPath};
use crate::http::query::{self, FromParameters, Parameters, QueryString};
use crate::http::{App, ErrorCode, Problem};
use crate::node::UserReports;

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct UserQuery {
    /// The `id` of a message. The response's `verdict` says whether that message was sent to the user.
    message: Option<String>,
    /// A topic. The response's `verdict` says whether the topic's newest message was sent to the user. If you also send
    /// `message`, the verdict is about that message, and `topic` identifies its topic in case the message is no longer
    /// retained.
    #[param(value_type = Option<String>)]
    topic: Option<TopicName>,
}

impl FromParameters for UserQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        let message = parameters.take_one("message")?.map(|id| id.trim().trim_matches('"').to_owned());
        if message.as_ref().is_some_and(|id| Cursor::parse(id).is_err() && Uuid::try_parse(id).is_err()) {
            return Err(query::invalid(
                "message",
                "give the `id` that the publish has returned, such as `7k2m9x4q-1041`",
            ));
        }
        Ok(Self { message, topic: parameters.take_one("topic")?.map(|name| TopicName::parse(&name)).transpose()? })
    }
}

/// Inspect a user
///
/// Asks all nodes for the user's open streams and recent history, and can report whether a given message was sent to
/// the user. Requires the `admin` permission.
#[utoipa::path(get, path = "/users/{user}", operation_id = "getUser", tag = "operations", params(UserPath, UserQuery),
    responses((status = 200, description = "The user's records, which may be empty", body = UserReport)))]
pub(crate) async fn get(
    State(app): State<Arc<App>>,
    _: Admin,
    QueryString(query): QueryString<UserQuery>,
    mut parts: Parts,
) -> Result<Json<UserReport>, Problem> {
    let user = path::parameter(&mut parts, UserId::parse, ErrorCode::InvalidUser).await?;
    streams::reject_pattern_as_topic(&app, query.topic.as_ref())?;

    let question = app.node.look_up_message(query.message.as_deref(), query.topic.as_ref()).await;
    let UserReports { streams, reports } = app.node.user_reports(user.clone(), question.as_ref()).await;
    Ok(Json(UserReport {
        id: user.to_string(),
        streams: streams.into_iter().map(streams::to_open_stream_on_node).collect(),
        more_streams: reports.iter().filter_map(|(_, report)| report.as_ref()).map(|report| report.unlisted).sum(),
        revocation: app
            .node
            .revocation(&RevocationTarget::Subject(user.to_string()))
            .and_then(revocations::to_listed_revocation),
        // The user's topics aren't filtered by read permission, since an admin can see the topics of all streams
        // anyway.
        presence: presence::visible_user_presence(&app, &Caller::Unrestricted, user),
        history: merge_user_history(&reports, app.node.epoch()),
        nodes: reports.iter().map(|(node, report)| node_response_summary(*node, report.as_ref())).collect(),
        verdict: question.map(|question| question.verdict(&reports, app.node.health_history().last_removal()).into()),
    }))
}

fn merge_user_history(reports: &Reports, epoch: Epoch) -> Vec<UserRecord> {
    let mut records = Vec::new();
    for (node, report) in reports {
        records.extend(report.iter().flat_map(|report| &report.records).map(|record| (*node, record)));
    }
    records.sort_by_key(|(_, record)| record.time);

    let body = |(node, record): (NodeId, &Record)| UserRecord {
        time: record.time.to_string(),
        node: node.get(),
        kind: record.event.kind().to_owned(),
        stream: record.event.stream(),
        text: record.sentence(epoch, reports),
    };
    records.into_iter().map(body).collect()
}

fn node_response_summary(node: NodeId, report: Option<&NodeReport>) -> AskedNode {
    AskedNode {
        node: node.get(),
        answered: report.is_some(),
        since: report.and_then(|report| report.horizon.time()).map(|time| time.to_string()),
        text: diagnosis::describe_node(node, report),
    }
}

impl From<Verdict> for VerdictBody {
    fn from(verdict: Verdict) -> Self {
        let outcome = match verdict.outcome {
            Outcome::Sent => "sent",
            Outcome::NotSent => "not-sent",
            Outcome::Unknown => "unknown",
        };
        let explanation =
            Explanation { headline: verdict.headline(), fix: verdict.fix().to_owned(), evidence: verdict.evidence() };
        Self {
            outcome: outcome.to_owned(),
            cause: verdict.cause.as_str().to_owned(),
            text: verdict.to_string(),
            explanation,
        }
    }
}
