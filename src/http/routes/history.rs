//! History: a topic's retained messages, in pages.

#![expect(unused_qualifications, reason = "in code that utoipa generates")]

use std::fmt::Write;
use std::sync::Arc;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{AppendHeaders, IntoResponse, Response};
use utoipa::{IntoParams, ToSchema};

use super::unknown_parameters::AFTER_SYNONYMS;
use crate::api::topics::TopicNameSchema;
use crate::domain::{Cursor, Position};
use crate::http::access::{self, CurrentData, Topic};
use crate::http::body::JSON;
use crate::http::gzip::{self, AcceptsGzip};
use crate::http::path::TopicPath;
use crate::http::query::{FromParameters, Parameters, QueryString};
use crate::http::requester::Requester;
use crate::http::server::ResponseRoom;
use crate::http::{App, ErrorCode, Problem};
use crate::node::{HistoryError, HistoryPage, HistoryQuery};
use crate::state::View;

const PAGE_MESSAGES_MAX: usize = 1_000;

const PAGE_MESSAGES_DEFAULT: usize = 100;

/// Usually enough for the JSON of a message without its value.
const MESSAGE_FIELDS_BYTES: usize = 192;

/// A position in the cluster's order of messages. Opaque: send it back exactly as it was received.
#[derive(Debug, ToSchema)]
#[schema(as = Cursor, pattern = "^[0123456789abcdefghjkmnpqrstvwxyz]{8}-(0|[1-9][0-9]{0,19})$")]
#[expect(dead_code, reason = "documentation")]
pub(crate) struct CursorText(String);

// This type is only documentation: `domain::Message` writes its own JSON, so that a message is the same bytes in a
// page, in a stream, and in the response to its publisher.
/// A stored message.
#[derive(Debug, ToSchema)]
#[expect(dead_code, reason = "documentation")]
pub(crate) struct Message {
    /// The message's cursor. Send it as `after`, to any node, to continue reading after this message.
    id: CursorText,
    topic: TopicNameSchema,
    /// The message's sequence number in its topic, starting at 1. In the response to a publish, it is 0 if the topic is
    /// another user's inbox (`inbox:USER`) and your token has no explicit permission for it. This hides how many
    /// messages that user receives.
    seq: u64,
    value: serde_json::Value,
    /// Metadata that is delivered with the message, as pairs of names and string values.
    headers: std::collections::BTreeMap<String, String>,
    /// When the message was created, according to the leader's clock. RFC 3339, with millisecond precision.
    #[schema(rename = "createdAt", format = DateTime)]
    created_at: String,
    /// The type of the SSE event, if it has one.
    #[schema(rename = "type")]
    kind: Option<String>,
    /// `true` for the final message, which ends the topic. Otherwise absent.
    end: Option<bool>,
}

#[derive(Debug, ToSchema)]
#[expect(dead_code, reason = "documentation: `page` writes the JSON")]
pub(crate) struct MessagePage {
    /// Oldest first; with `reverse`, newest first.
    messages: Vec<Message>,
    /// To get the next page, send this cursor as `after`, or as `before` if you use `reverse`. Absent on the last page.
    next: Option<CursorText>,
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct MessagesQuery {
    /// Only messages after this cursor.
    #[param(value_type = Option<CursorText>)]
    after: Option<Cursor>,
    /// Only messages before this cursor.
    #[param(value_type = Option<CursorText>)]
    before: Option<Cursor>,
    /// Messages per page.
    #[param(required = false, minimum = 1, maximum = 1000, default = 100)]
    limit: usize,
    /// Newest first.
    #[param(required = false, default = false)]
    reverse: bool,
    /// `gzip`: compress the page, if `Accept-Encoding` allows it and the topic is not a user's inbox (`inbox:USER`).
    #[param(value_type = Option<String>, rename = "compress", pattern = "^gzip$")]
    wants_gzip: bool,
}

impl FromParameters for MessagesQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        parameters.reject_names(&AFTER_SYNONYMS, "use `after`, with a cursor")?;
        parameters.reject_names(&["last", "tail"], "use `limit`, with `reverse=true`")?;
        Ok(Self {
            after: parameters.take_one("after")?.map(|cursor| Cursor::parse(&cursor)).transpose()?,
            before: parameters.take_one("before")?.map(|cursor| Cursor::parse(&cursor)).transpose()?,
            limit: parameters.take_count("limit", PAGE_MESSAGES_MAX)?.unwrap_or(PAGE_MESSAGES_DEFAULT),
            reverse: parameters.take_parsed("reverse", "true or false")?.unwrap_or_default(),
            wants_gzip: gzip::is_requested(parameters)?,
        })
    }
}

/// Read history
#[utoipa::path(get, path = "/topics/{topic}/messages", operation_id = "readMessages", tag = "messages",
    params(TopicPath, MessagesQuery),
    responses((status = 200, description = "A page of messages", body = MessagePage)))]
pub(crate) async fn page(
    State(app): State<Arc<App>>,
    topic: Topic<access::Subscribe>,
    requester: Requester,
    QueryString(query): QueryString<MessagesQuery>,
    AcceptsGzip(accepts_gzip): AcceptsGzip,
    _: CurrentData,
    room: ResponseRoom,
) -> Result<Response, Problem> {
    let MessagesQuery { after, before, limit, reverse, wants_gzip } = query;
    let after = app.position_of_cursor(after).await?;
    let before = app.position_of_cursor(before).await?;

    let query = HistoryQuery { after, before, limit, reverse, view: View::Retained };
    let (count, bytes) = app.node.measure_page(&topic.name, query);
    let page_bytes = bytes + count * MESSAGE_FIELDS_BYTES;
    let reservation = room.reserve(page_bytes).await;

    let HistoryPage { messages, next } = match app.node.history(&topic.name, query).await {
        // An inbox has no topic until its first message.
        Err(HistoryError::TopicNotFound) if app.is_inbox(&topic.name) => HistoryPage::default(),
        page => page?,
    };

    // A string that grows by doubling would take up to twice the memory that is accounted for, even after shrinking.
    let mut page = String::with_capacity(page_bytes);
    page.push_str(r#"{"messages":["#);
    for (index, message) in messages.into_iter().enumerate() {
        if index > 0 {
            page.push(',');
        }
        // The epoch, part of every cursor, changes when the cluster is restored or recovered.
        message.write_json(app.node.epoch(), &mut page);
    }
    page.push(']');
    if let Some(position) = next {
        let next = Cursor { epoch: app.node.epoch(), position };
        let _ = write!(page, r#","next":"{next}""#);
    }
    page.push_str("}\n");
    page.shrink_to_fit();

    if wants_gzip && accepts_gzip && gzip::may_share_dictionary(&topic.name) {
        let page = reservation.finish_with(gzip::compress(page.as_bytes(), &app.node, requester.cpu_account())).await?;
        return Ok(([(CONTENT_TYPE, JSON)], AppendHeaders(gzip::HEADERS), page).into_response());
    }
    Ok(([(CONTENT_TYPE, JSON)], page).into_response())
}

impl App {
    /// The position of a cursor, which must belong to this cluster's history.
    async fn position_of_cursor(&self, cursor: Option<Cursor>) -> Result<Option<Position>, Problem> {
        let Some(cursor) = cursor else { return Ok(None) };
        if !self.node.confirm_cursor(cursor, self.write_deadline()).await? {
            let detail = "The cursor is not part of this cluster's current history. Read without a cursor.";
            return Err(Problem::new(ErrorCode::ForeignCursor, detail));
        }
        Ok(Some(cursor.position))
    }

    /// A message as a line of JSON.
    pub(crate) fn message_json(&self, message: &crate::domain::Message) -> String {
        let mut json = String::with_capacity(message.value.as_str().len() + MESSAGE_FIELDS_BYTES);
        message.write_json(self.node.epoch(), &mut json);
        json.push('\n');
        json
    }
}
