//! Subscribing to the Mercure hub: `GET /.well-known/mercure`.

use std::borrow::Cow;
use std::sync::{Arc, Once};

use axum::extract::State;
use axum::http::HeaderValue;
use axum::http::request::Parts;
use axum::response::Response;
use tracing::warn;
use uuid::Uuid;

use super::access::HubContext;
use super::first_id::InitialEventIdFormat;
use crate::auth::{Grants, HubRole};
use crate::broker::frame;
use crate::domain::{MemberData, Timestamp, UserId};
use crate::http::request_kind::{RequestKind, StreamRoute};
use crate::http::requester::Requester;
use crate::http::routes::subscribe::stream_response;
use crate::http::{App, ErrorCode, LAST_EVENT_ID, MERCURE_LAST_EVENT_ID, Problem, echo};
use crate::mercure::{ActiveSubscription, HubUrl, Selector, StreamFilter, Syntax, event_id};
use crate::node::stream::Subscriber;
use crate::node::{HubStreamRequest, PresenceUser, Start, StreamAuth};

/// Limit on `topic` parameters (Mercure 0.x).
const TOPICS_MAX: usize = 1_000;

/// Limit on `match` and `match_…` parameters (Mercure 1.x).
const MATCH_PARAMETERS_MAX: usize = 100;

/// The maximum number of wildcards in all topic selectors of a stream. It bounds the cost of matching each update
/// against them.
const WILDCARDS_MAX: usize = 256;

/// Limit on the memory of a stream's selectors, as estimated before they are compiled.
const SELECTORS_BYTES_MAX: usize = 768 * 1024;

/// The parameters that can replace the `Last-Event-ID` header, in order of precedence. A polyfill adds the first one
/// to a URL that may already have another.
const LAST_EVENT_ID_NAMES: [&str; 4] = ["lastEventId", "last_event_id", "lastEventID", "Last-Event-ID"];

type Parameter<'a> = (Cow<'a, str>, Cow<'a, str>);

pub(super) async fn subscribe(State(app): State<Arc<App>>, context: HubContext, parts: Parts) -> Response {
    context.respond(open_stream(&app, &context, &parts).await)
}

async fn open_stream(app: &Arc<App>, context: &HubContext, parts: &Parts) -> Result<Response, Problem> {
    let HubContext { hub, url } = context;
    let grants = if hub.anonymous {
        context.grants(app, HubRole::Subscriber, parts)?
    } else {
        Some(context.required_grants(app, HubRole::Subscriber, parts)?)
    };

    let query: Vec<_> = form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()).collect();
    let selectors = parse_selectors(&query, url)?;
    let subscriptions = if hub.storage_settings.presence {
        subscriptions_as_members(&selectors, grants.as_deref())?
    } else {
        Vec::new()
    };
    let last_subscription = subscriptions.last().map(|last| last.user.clone());

    let requester = Requester::for_mercure_client(parts, grants.as_deref());
    if requester.is_service
        && let Some(connection) = &requester.connection
    {
        connection.exempt_backend_from_ip_limits(true);
    }

    // The filter combines what the stream subscribes to with what its token may read.
    let filter = StreamFilter::new(selectors, grants.iter().flat_map(|grants| grants.readable()).cloned().collect());
    let (start, resumed_after) = resolve_start(app, last_event_id(parts, &query), &filter, &requester).await?;
    let auth = grants.as_deref().map(|grants| StreamAuth {
        identity: grants.identity.clone(),
        expires_at: grants.expires_at.unwrap_or(Timestamp::MAX),
    });
    let control_events = query.iter().any(|(name, value)| name == "repl" && value == "events");
    let first_id = (start == Start::Now && !control_events).then(|| InitialEventIdFormat::for_request(&parts.headers));
    let request = HubStreamRequest {
        filter,
        start,
        is_complete: first_id.is_some_and(|form| form != InitialEventIdFormat::UnterminatedIdLine)
            || resumed_after.as_ref().is_some_and(|id| id != event_id::EARLIEST),
        subscriptions,
        control_events,
        subscriber: Subscriber { auth, key: grants.and_then(|grants| grants.key.clone()), ..requester.subscriber() },
    };

    let opened =
        app.acquire_stream_permits(&requester).and_then(|permits| Ok((app.node.hub_stream(request)?, permits)));
    if opened.is_ok()
        && let Some(last) = last_subscription
    {
        app.node.wait_until_subscription_listed(&last).await;
    }

    // The preamble has no `retry:` field, because in Mercure the publishers set it.
    let mut preamble = frame::COMMENT.to_owned();
    if let (Some(first_id), Ok((stream, _))) = (first_id, &opened) {
        first_id.encode(stream.cursor(), &mut preamble);
    }
    let mut response = stream_response(app, StreamRoute::Hub, RequestKind::HubStream, None, opened, &preamble, false);
    if let Some(id) = resumed_after {
        response.headers_mut().extend([(LAST_EVENT_ID, id.clone()), (MERCURE_LAST_EVENT_ID, id)]);
    }
    Ok(response)
}

fn parse_selectors(query: &[Parameter<'_>], hub: &HubUrl) -> Result<Vec<Selector>, Problem> {
    let mut named = Vec::new();
    for (name, text) in query {
        let syntax = match &**name {
            "topic" => Some(Syntax::Template),
            "match" => Some(Syntax::Exact),
            name if name.to_ascii_lowercase().starts_with("match") => {
                name.strip_prefix("match_").and_then(Syntax::from_match_type)
            }
            _ => continue,
        };
        let unknown = || {
            invalid_query("Use `match`, `match_exact` or `match_urlpattern`.")
                .with("parameter", echo::truncate_parameter_name(name))
        };
        named.push((syntax.ok_or_else(unknown)?, text));
    }

    let topics = named.iter().filter(|(syntax, _)| *syntax == Syntax::Template).count();
    if named.is_empty() {
        return Err(invalid_query("Specify at least one `topic`, `match` or `match_urlpattern`."));
    }
    if topics > TOPICS_MAX || named.len() - topics > MATCH_PARAMETERS_MAX {
        return Err(invalid_query(&format!(
            "Specify at most {TOPICS_MAX} `topic` and {MATCH_PARAMETERS_MAX} `match…` parameters."
        )));
    }

    named.sort_unstable();
    named.dedup();
    if named.iter().map(|(syntax, text)| syntax.wildcards(text)).sum::<usize>() > WILDCARDS_MAX {
        return Err(invalid_query(&format!(
            "Use at most {WILDCARDS_MAX} variables and wildcards in all selectors together."
        )));
    }
    if named.iter().map(|(syntax, text)| syntax.memory_bytes(text)).sum::<usize>() > SELECTORS_BYTES_MAX {
        let kib = SELECTORS_BYTES_MAX / 1024;
        return Err(invalid_query(&format!(
            "The selectors of a stream may take {kib} KiB of memory. Use fewer URL patterns."
        )));
    }

    named.into_iter().map(|(syntax, text)| Ok(Selector::parse(syntax, text, hub)?)).collect()
}

/// A new stream's subscriptions, one per selector, as presence members of the hub's internal topic. Data that is too
/// large for a member is left out, so that the listing never makes a stream fail.
fn subscriptions_as_members(selectors: &[Selector], grants: Option<&Grants>) -> Result<Vec<PresenceUser>, Problem> {
    static TOO_LARGE_WARNING: Once = Once::new();

    let subscriber = Uuid::new_v4().urn().to_string();
    let mut members = Vec::new();
    for (number, selector) in selectors.iter().enumerate() {
        let payload = grants.and_then(|grants| grants.payload(selector));
        let listed = ActiveSubscription::new(&subscriber, selector, payload.cloned()).into_member_data();
        if !matches!(listed, Some((_, true))) {
            let max = MemberData::LEN_BYTES_MAX;
            TOO_LARGE_WARNING
                .call_once(|| warn!("a listed subscription has at most {max} bytes: leaving out what doesn't fit"));
        }
        if let Some((data, _)) = listed {
            members.push(PresenceUser { user: UserId::parse(&format!("{subscriber}/{number:04}"))?, data: Some(data) });
        }
    }
    Ok(members)
}

fn last_event_id<'a>(parts: &'a Parts, query: &[Parameter<'a>]) -> Option<Cow<'a, str>> {
    let header = parts.headers.get(LAST_EVENT_ID).map(|id| String::from_utf8_lossy(id.as_bytes()));
    let named = |wanted: &&str| query.iter().rfind(|(name, _)| name == wanted).map(|(_, id)| id.clone());
    header.into_iter().chain(LAST_EVENT_ID_NAMES.iter().filter_map(named)).find(|id| !id.is_empty())
}

/// Where a stream starts, and the id to report back: the client's own, or `earliest` if updates may be missing.
async fn resolve_start(
    app: &App,
    id: Option<Cow<'_, str>>,
    filter: &StreamFilter,
    requester: &Requester,
) -> Result<(Start, Option<HeaderValue>), Problem> {
    let Some(id) = id else { return Ok((Start::Now, None)) };
    let resumption = app.node.hub_resume_point(&id, filter, requester.cpu_account()).await;
    let resumption = resumption.ok_or_else(|| Problem::retry_later(RequestKind::HubStream))?;
    let after = if resumption.is_complete { &id } else { event_id::EARLIEST };
    Ok((resumption.start, HeaderValue::from_str(after).ok()))
}

fn invalid_query(detail: &str) -> Problem {
    Problem::new(ErrorCode::InvalidQuery, detail)
}
