//! Topic policies.

#![expect(unused_qualifications, reason = "in code that utoipa generates")]

use std::sync::Arc;

use axum::extract::{FromRequestParts, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use utoipa::IntoParams;

use crate::api::Open;
use crate::api::policies::{NewPolicy, PolicyBody, PolicyList};
use crate::api::settings::{EndPermissionBody, expire_after_seconds};
use crate::api::topics::SettingsPatch;
use crate::domain::{Pattern, Selection, SettingsChange, TopicPolicy, TopicSettings};
use crate::http::access::{Admin, CurrentData};
use crate::http::body::Json;
use crate::http::requester::Requester;
use crate::http::{App, ErrorCode, Problem, path};
use crate::state::PolicyRow;

/// The path of a policy's routes.
#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Path)]
pub(crate) struct PolicyPath {
    /// A pattern for topic names, percent-encoded once.
    #[param(value_type = String, min_length = 1, max_length = 255)]
    pattern: Pattern,
}

impl FromRequestParts<Arc<App>> for PolicyPath {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &Arc<App>) -> Result<Self, Problem> {
        Ok(Self { pattern: path::parameter(parts, Pattern::parse, ErrorCode::InvalidPattern).await? })
    }
}

/// List policies
#[utoipa::path(get, path = "/policies", operation_id = "listPolicies", tag = "policies",
    responses((status = 200, description = "All policies", body = PolicyList)))]
pub(crate) async fn list(State(app): State<Arc<App>>, _: Admin, _: CurrentData) -> Result<Json<PolicyList>, Problem> {
    Ok(Json(PolicyList { policies: app.node.policy_rows().into_iter().map(|row| app.policy_body(row)).collect() }))
}

/// Inspect a policy
#[utoipa::path(get, path = "/policies/{pattern}", operation_id = "getPolicy", tag = "policies", params(PolicyPath),
    responses((status = 200, description = "The policy", body = PolicyBody)))]
pub(crate) async fn get(
    State(app): State<Arc<App>>,
    _: Admin,
    PolicyPath { pattern }: PolicyPath,
    _: CurrentData,
) -> Result<Json<PolicyBody>, Problem> {
    let policy = app.node.policy_rows().into_iter().find(|row| row.pattern == pattern);
    Ok(Json(app.policy_body(policy.ok_or_else(Problem::policy_not_found)?)))
}

/// Create or replace a policy
///
/// The policy applies to topics that are created from now on. Existing topics are unchanged. After a 504, the policy
/// may have been set. If the policy is declared in the node's configuration (`--policies`), the request must contain
/// the same settings as that declaration.
#[utoipa::path(put, path = "/policies/{pattern}", operation_id = "setPolicy", tag = "policies", params(PolicyPath),
    request_body = NewPolicy,
    responses(
        (status = 201, description = "The policy was created", body = PolicyBody),
        (status = 200, description = "The policy was replaced", body = PolicyBody)))]
pub(crate) async fn set(
    State(app): State<Arc<App>>,
    _: Admin,
    PolicyPath { pattern }: PolicyPath,
    requester: Requester,
    Json(new): Json<NewPolicy>,
) -> Result<Response, Problem> {
    let NewPolicy {
        auto_create,
        retention,
        presence,
        expire_after_seconds,
        end_permission,
        end_after_seconds,
        presence_log,
    } = new;
    let settings: SettingsChange =
        SettingsPatch { retention, presence, expire_after_seconds, end_permission, end_after_seconds, presence_log }
            .into();
    let format = app.node.formats().current();
    let as_stored = |policy| app.node.topic_defaults().policy_in_format(policy, format);
    let policy = as_stored(TopicPolicy { settings, auto_create });

    if app.node.declared_policy(&pattern).is_some_and(|declared| !as_stored(declared.clone()).is_equivalent(&policy)) {
        return Err(Problem::policy_declared());
    }
    app.prepare_presence_log_topic(&requester, &policy.settings, Selection::pattern(pattern.clone())).await?;
    let is_new = app.node.set_policy(pattern.clone(), policy.clone(), app.write_deadline()).await?;

    let status = if is_new { StatusCode::CREATED } else { StatusCode::OK };
    let older_topics = app.node.warn_if_existing_topics_differ(&pattern, &policy).await;
    let mut body = app.policy_body(PolicyRow { pattern, policy });
    body.warning = body.warning.into_iter().chain(older_topics).reduce(|first, second| format!("{first} {second}"));
    Ok((status, Json(body)).into_response())
}

/// Delete a policy
///
/// Existing topics are unaffected. After a 504, check whether the policy was deleted before retrying.
#[utoipa::path(delete, path = "/policies/{pattern}", operation_id = "deletePolicy", tag = "policies", params(PolicyPath),
    responses((status = 204, description = "The policy was deleted")))]
pub(crate) async fn delete(
    State(app): State<Arc<App>>,
    _: Admin,
    PolicyPath { pattern }: PolicyPath,
) -> Result<StatusCode, Problem> {
    if app.node.declared_policy(&pattern).is_some() {
        return Err(Problem::policy_declared());
    }
    app.node.delete_policy(pattern, app.write_deadline()).await?;
    Ok(StatusCode::NO_CONTENT)
}

impl App {
    fn policy_body(
        &self,
        PolicyRow { pattern, policy: TopicPolicy { settings, auto_create } }: PolicyRow,
    ) -> PolicyBody {
        let TopicSettings { presence_log, expiry, end, .. } = settings.applied_to(&TopicSettings::default());
        let SettingsChange { retention, presence, .. } = settings;
        let defaults = self.node.topic_defaults();
        let may_have_presence = presence.unwrap_or(!defaults.presence.is_empty());
        let warning =
            pattern.wildcard_warning().or_else(|| self.presence_log_warning(presence_log.as_ref(), may_have_presence));

        PolicyBody {
            declared: self.node.declared_policy(&pattern).is_some(),
            pattern: pattern.into(),
            retention: retention.into(),
            presence,
            auto_create,
            expire_after_seconds: expire_after_seconds(expiry),
            end_permission: EndPermissionBody::unless_default(end.permission).map(Open::Known),
            end_after_seconds: end.after_seconds,
            presence_log: presence_log.map(Into::into),
            warning,
        }
    }
}
