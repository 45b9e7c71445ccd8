//! The Mercure hub's subscription API: `GET /.well-known/mercure/subscriptions`, and the paths below it.

use std::sync::Arc;

use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, ETAG, IF_NONE_MATCH, LINK};
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};

use super::access::HubContext;
use crate::auth::HubRole;
use crate::http::body::JSON;
use crate::http::requester::Requester;
use crate::http::{App, ErrorCode, Problem, echo};
use crate::mercure::{ActiveSubscription, PATH, ProtocolVersion, SubscriptionsPath, Topic, event_id};
use crate::task;

/// The size limit for the requested path, which the response echoes as its `id`. It fits the longest topic selector
/// with every byte percent-encoded.
const ECHOED_PATH_BYTES_MAX: usize = 13 * 1024;

pub(super) async fn get(State(app): State<Arc<App>>, context: HubContext, parts: Parts) -> Response {
    context.respond(subscriptions_response(&app, &context, &parts).await)
}

async fn subscriptions_response(app: &App, context: &HubContext, parts: &Parts) -> Result<Response, Problem> {
    // Subscriptions are kept as presence members of the hub's internal topic.
    if !context.hub.storage_settings.presence {
        return Err(Problem::new(
            ErrorCode::RouteNotFound,
            "Subscriptions are listed only with --mercure-subscriptions.",
        ));
    }

    let grants = context.required_grants(app, HubRole::Subscriber, parts)?;
    let path = SubscriptionsPath::parse(parts.uri.path());
    let id = path.id();
    if !grants.readable().any(|selector| selector.matches(&Topic::new(&id))) {
        let detail = "Reading this topic isn't allowed with this token. Get one that allows it.";
        return Err(Problem::new(ErrorCode::Forbidden, detail).with("topic", echo::abbreviate(id)));
    }
    if id.len() > ECHOED_PATH_BYTES_MAX {
        return Err(Problem::new(ErrorCode::RouteNotFound, "No subscription has such a long selector."));
    }

    let cpu_account = Requester::for_mercure_client(parts, Some(&grants)).cpu_account();
    let (members, cursor) = app.node.hub_subscriptions(&path, cpu_account, app.write_deadline()).await?;
    let last_event_id = event_id::format(cursor);
    let etag = format!("\"{last_event_id}\"");
    if parts.headers.get(IF_NONE_MATCH).is_some_and(|known| *known == etag) {
        return Ok((StatusCode::NOT_MODIFIED, [(ETAG, etag)]).into_response());
    }

    let link = format!("<{PATH}>; rel=\"mercure\"; last-event-id=\"{last_event_id}\"");
    let version = grants.version;
    let document = task::spawn_blocking(move || {
        let all = members.iter().filter_map(|data| ActiveSubscription::from_json(data.as_str()));
        path.to_document(all, &last_event_id, version)
    });
    let document = document.await.map_err(|error| Problem::internal(&error))?;
    let document = document.ok_or_else(|| Problem::new(ErrorCode::RouteNotFound, "There is no such subscription."))?;

    let media_type = if version == ProtocolVersion::V0 { "application/ld+json" } else { JSON };
    Ok(([(CONTENT_TYPE, media_type.to_owned()), (ETAG, etag), (LINK, link)], document).into_response())
}
