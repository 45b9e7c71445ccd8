//! Stream tickets.
//!
//! A native `EventSource` can't set headers, and browsers often block cross-site cookies.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::subscribe::{AUTHORIZED_SELECTORS_MAX, REQUESTED_SELECTORS_MAX};
use crate::api::topics::TopicNameSchema;
use crate::domain::{Pattern, Selection, TicketId, Timestamp, TopicName};
use crate::http::access::AuthenticatedIdentity;
use crate::http::body::Json;
use crate::http::requester::Requester;
use crate::http::{App, ErrorCode, Problem, ticket};
use crate::state::Ticket;

/// Limit on all topics and patterns of a ticket together, since every node stores each ticket.
const TICKET_PATTERNS_BYTES_MAX: usize = 16 * 1024;

const TTL_SECONDS_DEFAULT: u64 = 600;
const TTL_SECONDS_MAX: u64 = 86_400;

#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct NewTicket {
    /// Topics to read. Names that contain `*` aren't allowed.
    #[schema(value_type = Option<Vec<TopicNameSchema>>)]
    topics: Option<Vec<String>>,
    /// Patterns of topics to read. They match only the topics that the token may read.
    #[serde(rename = "match")]
    patterns: Option<Vec<String>>,
    /// How long the ticket is valid. It never outlives the token.
    #[schema(minimum = 1, maximum = 86400, default = 600)]
    life_seconds: Option<u64>,
}

#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Ticket)]
pub(crate) struct TicketBody {
    /// Send this as `?ticket=` to open a stream, any number of times.
    ticket: String,
    /// When the ticket expires. Streams that were opened with the ticket also end at this time. RFC 3339.
    #[schema(format = DateTime)]
    expires_at: String,
}

/// Create a ticket
///
/// A ticket is a short-lived random string that you put in the URL of a stream instead of a token. It is valid on every
/// node, and grants read access to a subset of the token's topics. A ticket that leaks through a logged URL therefore
/// does less harm than a leaked token.
#[utoipa::path(post, path = "/tickets", operation_id = "createTicket", tag = "access", request_body = NewTicket,
    responses((status = 201, description = "The ticket was created", body = TicketBody)))]
pub(crate) async fn create(
    State(app): State<Arc<App>>,
    requester: Requester,
    AuthenticatedIdentity { identity, expires_at: token_expires_at }: AuthenticatedIdentity,
    Json(new): Json<NewTicket>,
) -> Result<(StatusCode, Json<TicketBody>), Problem> {
    let selection = requester.caller.narrow_to_readable(parse_selection(&new)?)?;
    let subscribe = to_ticket_patterns(selection)?;

    let life_seconds = new.life_seconds.unwrap_or(TTL_SECONDS_DEFAULT);
    if !(1..=TTL_SECONDS_MAX).contains(&life_seconds) {
        let detail = format!("`lifeSeconds` has to be from 1 to {TTL_SECONDS_MAX}.");
        return Err(Problem::new(ErrorCode::InvalidBody, detail));
    }
    let expires_at = token_expires_at.min(Timestamp::now().plus(Duration::from_secs(life_seconds)));

    app.check_creation_rate(&requester)?;
    let text = ticket::generate(requester.caller.verification_key().as_ref())?;
    let (presence_data, visible_users) = requester.caller.presence_rights();
    let ticket = Ticket { identity, subscribe, presence: visible_users, data: presence_data };
    let created = app.node.create_ticket(TicketId::of(&text), ticket, expires_at, app.write_deadline()).await;
    created.inspect_err(|error| app.record_limit_refusal(&requester, error))?;
    Ok((StatusCode::CREATED, Json(TicketBody { ticket: text, expires_at: expires_at.to_string() })))
}

fn parse_selection(new: &NewTicket) -> Result<Selection, Problem> {
    let topics = new.topics.as_deref().unwrap_or_default();
    let patterns = new.patterns.as_deref().unwrap_or_default();

    let selected = topics.len() + patterns.len();
    if !(1..=REQUESTED_SELECTORS_MAX).contains(&selected) {
        let detail = format!("Name 1 to {REQUESTED_SELECTORS_MAX} `topics` and patterns (`match`) in all.");
        return Err(Problem::new(ErrorCode::InvalidBody, detail));
    }
    Ok(Selection {
        topics: topics.iter().map(|name| TopicName::parse(name)).collect::<Result<_, _>>()?,
        patterns: patterns.iter().map(|pattern| Pattern::parse(pattern)).collect::<Result<_, _>>()?,
    })
}

/// The rights of a ticket. A topic name is a pattern that matches only itself, unless it contains `*`.
fn to_ticket_patterns(selection: Selection) -> Result<Vec<Pattern>, Problem> {
    let Selection { topics, patterns } = selection;
    if topics.iter().any(|topic| topic.as_str().contains('*')) {
        return Err(Problem::new(ErrorCode::InvalidTopicName, "A ticket can't have topic names that contain `*`."));
    }

    let names = topics.iter().map(|topic| Pattern::parse(topic.as_str())).collect::<Result<Vec<_>, _>>()?;
    let all: Vec<Pattern> = names.into_iter().chain(patterns).collect();
    if all.len() > AUTHORIZED_SELECTORS_MAX
        || all.iter().map(|pattern| pattern.as_str().len()).sum::<usize>() > TICKET_PATTERNS_BYTES_MAX
    {
        let detail = format!(
            "A ticket holds {AUTHORIZED_SELECTORS_MAX} topics and patterns, of {TICKET_PATTERNS_BYTES_MAX} bytes in all. Name fewer, or make `match` \
             more specific: it is combined with the token's patterns."
        );
        return Err(Problem::new(ErrorCode::InvalidBody, detail));
    }
    Ok(all)
}
