//! Publishing to the Mercure hub: `POST /.well-known/mercure`.

use std::slice;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use uuid::Uuid;

use super::access::HubContext;
use crate::auth::HubRole;
use crate::domain::{Cursor, IdempotencyKey, TopicName};
use crate::http::publish_admission::PublishAdmission;
use crate::http::requester::Requester;
use crate::http::routes::publish::idempotency_key;
use crate::http::{App, ErrorCode, Problem, body};
use crate::mercure::Update;

const FORM_MEDIA_TYPE: &str = "application/x-www-form-urlencoded";

/// The size limit for a Mercure publish. It is higher than for ordinary messages, since applications send HTML
/// fragments.
const BODY_BYTES_MAX: usize = 1024 * 1024;

/// The size limit for an update after it is encoded as JSON for storage. Only raw control characters, which grow to six
/// bytes each, can make a body exceed it.
const STORED_BYTES_MAX: usize = 3 * BODY_BYTES_MAX;

pub(super) async fn publish(State(app): State<Arc<App>>, context: HubContext, request: Request) -> Response {
    context.respond(store_update(&app, &context, request).await)
}

async fn store_update(app: &App, context: &HubContext, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let authenticate = || context.required_grants(app, HubRole::Publisher, &parts);
    let grants = authenticate()?;
    let requester = Requester::for_mercure_client(&parts, Some(&grants));
    if grants.is_publisher()
        && let Some(connection) = &requester.connection
    {
        connection.exempt_backend_from_ip_limits(grants.is_service);
    }

    if body::media_type(&parts.headers)? != FORM_MEDIA_TYPE {
        return Err(body::unsupported_media_type(FORM_MEDIA_TYPE).with_code(ErrorCode::InvalidBody));
    }
    let update = Update::parse(&body::read(body, BODY_BYTES_MAX, || authenticate().map(drop)).await?)?;
    if let Some(topic) = update.envelope.topics().find(|topic| !grants.may_publish(topic)) {
        let detail = "Publishing to this topic isn't allowed with this token. Get one that allows it.";
        return Err(Problem::new(ErrorCode::Forbidden, detail).with("topic", topic.as_str()));
    }

    let mut admission = PublishAdmission::begin(app, &requester, 1)?;

    // Mercure's publishers don't retry. Every update therefore gets an idempotency key, random if the request has none,
    // so that the node can safely retry the write if the leader fails.
    let key = idempotency_key(&parts.headers)?;
    let has_key = key.is_some();
    let scope = grants.key_scope();
    let key = key.map_or_else(|| IdempotencyKey::parse(&Uuid::new_v4().to_string()), Ok)?;
    let mut message = update.to_message(key, scope.clone());
    if has_key {
        app.node.derive_idempotency_keys(&TopicName::hub(), slice::from_mut(&mut message), scope.as_ref());
    }

    if message.size_bytes() > STORED_BYTES_MAX {
        return Err(Problem::new(ErrorCode::TooLarge, "Send fewer control characters: each is stored as six bytes."));
    }
    let deadline = app.write_deadline();
    admission.admit_bytes_without_quota(&[(&TopicName::hub(), slice::from_ref(&message))], deadline).await?;

    let stored = app.node.publish_update(message, context.hub.storage_settings, deadline).await;
    let stored = stored.map_err(Problem::from);
    admission.settle(stored.as_ref().map(slice::from_ref));

    let cursor = Cursor { epoch: app.node.epoch(), position: stored?.message.position };
    Ok(update.id(cursor).into_owned().into_response())
}
