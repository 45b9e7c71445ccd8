//! Streams: Server-Sent Events of one topic or of many.

#![expect(unused_qualifications, reason = "in code that utoipa generates")]

use std::error::Error;
use std::sync::Arc;

use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{AppendHeaders, IntoResponse, Response};
use thiserror::Error;
use tracing::debug;
use utoipa::IntoParams;

use super::events::{Events, PendingEvents};
use super::polling::PollQuery;
use super::presence::has_wildcard;
use super::recheck_interval::RecheckInterval;
use super::start_position::{self, After, LastEventId};
use super::unknown_parameters;
use crate::broker::Encoding;
use crate::diagnosis::Names;
use crate::domain::{Cursor, EventId, Pattern, Selection, Timestamp, TopicName, UserId};
use crate::http::access::{self, Caller, Topic};
use crate::http::gzip::{self, AcceptsGzip};
use crate::http::limits::{ClientIp, Limit, Permit, RateLimitKey};
use crate::http::metrics::StreamResult;
use crate::http::path::TopicPath;
use crate::http::query::{self, FromParameters, Parameters, QueryString};
use crate::http::request_kind::{RequestKind, StreamRoute};
use crate::http::requester::Requester;
use crate::http::retry_later::{RetryLater, STREAM_HEADERS, preamble};
use crate::http::server::ConnectionAdmission;
use crate::http::{App, ErrorCode, Problem, REPL_TIME, credentials};
use crate::node::stream::{KnownVersions, LatestRequest, StreamRequest};
use crate::node::{Node, NotServing, PresenceTargets, Start, Stream};

/// Limit on topics and patterns per stream. Each published message is matched against them.
pub(super) const REQUESTED_SELECTORS_MAX: usize = 256;

/// Limit on topics and patterns after they are narrowed to the caller's permissions. It is higher because a user also
/// has the permissions for inboxes and those of anonymous clients.
pub(super) const AUTHORIZED_SELECTORS_MAX: usize = 2 * REQUESTED_SELECTORS_MAX;

const TAIL_MESSAGES_MAX: u64 = 1_000;

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct StreamQuery {
    /// Where the stream starts: a cursor (to start after that message), `earliest`, `now`, a duration (`10m` means ten
    /// minutes ago), or an RFC 3339 time. The `Last-Event-ID` header takes precedence.
    #[param(value_type = String, required = false, default = "now")]
    after: After,
    /// The `id` of the last event received, for `EventSource` polyfills that can't send the `Last-Event-ID` header. If
    /// both are sent, the header takes precedence.
    #[param(value_type = Option<String>, rename = "lastEventId")]
    last_event_id: Option<EventId>,
    /// A number up to 1000: start with that many of the most recent messages of each topic, unless the stream resumes
    /// from a cursor. `latest`: start with the newest message of each topic, and skip to the newest whenever the client
    /// falls behind or resumes. The ids of such a stream resume only a stream with `tail=latest`.
    #[param(value_type = Option<String>, pattern = "^(latest|[1-9][0-9]{0,2}|1000)$")]
    tail: Option<Tail>,
    /// `message` sends whole messages. `value` sends only their values. `text` is like `value`, but sends strings
    /// without quotes. `raw` is like `text`, but starts from `earliest` by default and omits the broker's own `repl.*`
    /// events. `raw` is only available on the stream of one topic.
    #[param(value_type = String, required = false, default = "message", pattern = "^(message|value|text|raw)$")]
    format: Encoding,
    /// `gzip`: compress the stream, if `Accept-Encoding` allows it.
    #[param(value_type = Option<String>, rename = "compress", pattern = "^gzip$")]
    wants_gzip: bool,
    /// The user id under which the client appears in the member lists (presence) of the stream's topics. Only for nodes
    /// that don't require tokens.
    #[param(value_type = Option<String>, rename = "as", min_length = 1, max_length = 255)]
    user: Option<UserId>,
    /// A short-lived stream ticket from `POST /tickets`, for an `EventSource` that can't send a token.
    #[expect(dead_code, reason = "documentation: `credentials` reads it")]
    ticket: Option<String>,
}

/// The value of `?tail=`. Latest values are asked for here because a node that doesn't know them rejects the request,
/// whereas it would ignore a parameter of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tail {
    Messages(u64),
    Latest,
}

impl Tail {
    fn parse(text: &str) -> Result<Self, Problem> {
        match text.parse() {
            Ok(count @ 1..=TAIL_MESSAGES_MAX) => Ok(Self::Messages(count)),
            _ if text == "latest" => Ok(Self::Latest),
            _ => Err(query::invalid("tail", &format!("a number from 1 to {TAIL_MESSAGES_MAX}, or `latest`"))),
        }
    }
}

#[derive(Debug, IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct SelectionQuery {
    /// A topic, which need not exist yet. May be repeated.
    #[param(value_type = Option<Vec<String>>, rename = "topic", style = Form, explode)]
    topics: Vec<TopicName>,
    /// A pattern of topic names, such as `room:*`. Colons divide a name into levels: `*` matches one level, and a final
    /// `**` matches all remaining levels. May be repeated.
    #[param(value_type = Option<Vec<String>>, rename = "match", style = Form, explode)]
    patterns: Vec<Pattern>,
    /// Report this topic's members, and who joins and leaves. May be repeated.
    #[param(value_type = Option<Vec<String>>, rename = "presence", style = Form, explode)]
    presence: Vec<TopicName>,
    /// Report whether this user is online or offline. May be repeated.
    #[param(value_type = Option<Vec<String>>, rename = "user", style = Form, explode)]
    users: Vec<UserId>,
    /// The `version` of each member list that the client already has, in the order of the `presence` parameters and
    /// separated by dots, such as `41.57`. If possible, the stream then sends only the changes since those versions
    /// instead of the full lists. Works only if `after` is a cursor.
    #[param(value_type = Option<String>, rename = "presenceVersions")]
    versions: Option<String>,
    /// `detailed`: a `repl.gap` event also has the cursor of each topic's last missed message, in `lastMissed`.
    #[param(value_type = Option<String>, rename = "gaps")]
    wants_detailed_gaps: bool,
}

impl FromParameters for StreamQuery {
    /// Parses the options of a stream. It must run after the other query parsers, because it discards all remaining
    /// parameters.
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        let tail = parameters.take_one("tail")?.as_deref().map(Tail::parse).transpose()?;
        let after = parameters.take_one("after")?;
        let after_event =
            after.as_deref().filter(|_| tail == Some(Tail::Latest)).and_then(|id| EventId::parse(id).ok());
        let after = after.as_deref().filter(|_| after_event.is_none()).map(start_position::parse).transpose()?;
        if tail.is_some() && matches!(after, Some(After::Ago(_) | After::Absolute(Start::Earliest | Start::Since(_)))) {
            return Err(query::invalid("tail", "can't be combined with this `after`; leave one of them out"));
        }

        let format = match parameters.take_one("format")?.as_deref() {
            None | Some("message") => Encoding::Full,
            Some("value") => Encoding::Value,
            Some("text") => Encoding::Text,
            Some("raw") if tail == Some(Tail::Latest) => {
                return Err(query::invalid("format", "`raw` can't be combined with `tail=latest`; use `text`"));
            }
            Some("raw") => Encoding::Raw,
            Some(_) => return Err(query::invalid("format", "`message`, `value`, `text` or `raw`")),
        };
        let default = if format == Encoding::Raw && tail.is_none() { Start::Earliest } else { Start::Now };
        let after = after.unwrap_or(After::Absolute(default));

        let wants_gzip = gzip::is_requested(parameters)?;
        let user = parameters.take_one("as")?.map(|user| UserId::parse(&user)).transpose()?;
        let ticket = parameters.take_one(credentials::TICKET_PARAMETER)?;

        let last_event_id = unknown_parameters::take_last_event_id(parameters).or(after_event);
        unknown_parameters::discard_remaining(parameters)?;
        Ok(Self { after, last_event_id, tail, format, wants_gzip, user, ticket })
    }
}

impl FromParameters for SelectionQuery {
    fn from_parameters(parameters: &mut Parameters) -> Result<Self, Problem> {
        let topics = parameters.take_all("topic")?;
        let patterns = parameters.take_all("match")?;
        let presence = parameters.take_all("presence")?;
        let users = parameters.take_all("user")?;

        match topics.len() + patterns.len() + presence.len() + users.len() {
            0 => {
                // If a parameter is misspelt, that is the more helpful error.
                unknown_parameters::discard_unknown(parameters)?;
                let detail = "Specify at least one `topic`, `match`, `presence` or `user`.";
                return Err(Problem::new(ErrorCode::InvalidQuery, detail));
            }
            selected if selected > REQUESTED_SELECTORS_MAX => {
                let expected =
                    format!("at most {REQUESTED_SELECTORS_MAX} of `topic`, `match`, `presence` and `user` together");
                return Err(query::invalid("topic", &expected));
            }
            _ => {}
        }
        Ok(Self {
            topics: topics.iter().map(|name| TopicName::parse(name)).collect::<Result<_, _>>()?,
            patterns: patterns.iter().map(|pattern| Pattern::parse(pattern)).collect::<Result<_, _>>()?,
            presence: presence.iter().map(|name| TopicName::parse(name)).collect::<Result<_, _>>()?,
            users: users.iter().map(|user| UserId::parse(user)).collect::<Result<_, _>>()?,
            versions: parameters.take_one("presenceVersions")?,
            wants_detailed_gaps: parameters.take_all("gaps")?.iter().any(|value| value == "detailed"),
        })
    }
}

impl SelectionQuery {
    /// Parses `presenceVersions`: the versions of the member lists that the client already has. They are used only if
    /// the `after` cursor in the same URL is not foreign. `Last-Event-ID` can't show that, since it changes
    /// while the URL doesn't. A list with an invalid version is sent in full.
    fn known_presence_versions(&self, after: After, node: &Node) -> KnownVersions {
        let is_valid = matches!(after, After::Absolute(Start::Cursor(cursor)) if !node.is_foreign(cursor));
        if !is_valid {
            return KnownVersions::Nothing;
        }

        let Some(versions) = &self.versions else { return KnownVersions::Nothing };
        let lists = self.presence.iter().zip(versions.split('.'));
        KnownVersions::Lists(lists.filter_map(|(topic, text)| Some((topic.clone(), text.parse().ok()?))).collect())
    }
}

/// Stream one topic
///
/// Sends the topic's messages as Server-Sent Events. If the stream ends, an `EventSource` reconnects and resumes
/// automatically. After the last message of a topic (`"end": true`), the `EventSource` gets a 204, and stops
/// reconnecting.
#[utoipa::path(get, path = "/topics/{topic}/sse", operation_id = "streamTopic", tag = "streams",
    params(TopicPath, StreamQuery,
        ("Last-Event-ID" = Option<String>, Header, description = "The `id` of the last event received")),
    responses((status = 200, description = "An event stream that stays open. If the node is temporarily unable to \
        serve it, the response ends without any events, and the client should reconnect. With `format=raw`, the node \
        returns 503 instead",
        body = String, content_type = "text/event-stream",
        headers(("Repl-Time" = String, description = "The cluster time at which the stream opened, in RFC 3339"))),
        (status = 204, description = "The topic has ended, and the client has already received its final message")))]
pub(crate) async fn stream_one_topic(
    State(app): State<Arc<App>>,
    Topic { name: topic, .. }: Topic<access::Subscribe>,
    requester: Requester,
    QueryString(query): QueryString<StreamQuery>,
    resume: LastEventId,
    AcceptsGzip(accepts_gzip): AcceptsGzip,
    RecheckInterval(recheck_interval): RecheckInterval,
) -> Result<Response, Problem> {
    let is_gzip = query.wants_gzip && accepts_gzip;
    let selection = Selection::topic(topic.clone());
    let request = query.into_stream_request(selection, PresenceTargets::default(), &resume, &requester.caller, &app)?;

    // If the client has already received the topic's final message, a 204 stops its `EventSource` from reconnecting.
    // A foreign cursor can't show that.
    if let Start::Cursor(cursor) = request.start
        && !app.node.is_foreign(cursor)
        && request.latest.as_ref().is_none_or(|latest| latest.backlog.is_none())
        && !app.node.ended_topics(&request.selection, cursor.position).is_empty()
    {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }

    if let Some(redirect) = requester.cookie_redirect {
        return Ok(redirect.into_response());
    }

    let is_resumed = matches!(request.start, Start::Cursor(_));
    let mut opened = app.admit_and_open_stream(StreamRequest { recheck_interval, ..request }, &requester);
    if let Ok((stream, _)) = &mut opened {
        stream.end_with_topic();
        // Confirm that the topic is missing before sending a 404: this node may lag behind, and an `EventSource` never
        // retries after a 404.
        match app.node.has_topic(&topic).await {
            Some(true) if is_resumed => stream.detect_ag_ui_from_history(&topic).await,
            Some(true) => {}
            Some(false) if app.node.has_topic_ended_and_expired(&topic) => {
                return Err(Problem::topic_ended_and_expired());
            }
            Some(false) if app.is_inbox(&topic) || app.node.creates_topic(&topic) => {
                stream.limit_wait_for_topic_creation(&topic);
            }
            Some(false) => return Err(Problem::topic_not_found()),
            None => return Err(Problem::retry_later(requester.kind)),
        }
    }
    Ok(stream_response(
        &app,
        StreamRoute::SingleTopic,
        requester.kind,
        None,
        opened,
        &preamble(requester.kind),
        is_gzip,
    ))
}

/// Stream many topics
///
/// Messages arrive in the cluster's total order. Topics that don't exist yet are included once they are created.
/// Patterns match only the topics that the token may read.
#[utoipa::path(get, path = "/sse", operation_id = "stream", tag = "streams",
    params(SelectionQuery, StreamQuery, PollQuery,
        ("Last-Event-ID" = Option<String>, Header, description = "The `id` of the last event received")),
    responses((status = 200, description = "An event stream that stays open. If the node is temporarily unable to \
        serve it, the response ends without any events, and the client should reconnect",
        body = String, content_type = "text/event-stream",
        headers(("Repl-Time" = String, description = "The cluster time at which the stream opened, in RFC 3339")))))]
pub(crate) async fn stream_many_topics(
    State(app): State<Arc<App>>,
    requester: Requester,
    QueryString((selection, poll, query)): QueryString<(SelectionQuery, PollQuery, StreamQuery)>,
    resume: LastEventId,
    AcceptsGzip(accepts_gzip): AcceptsGzip,
    RecheckInterval(recheck_interval): RecheckInterval,
) -> Result<Response, Problem> {
    let is_gzip = query.wants_gzip && accepts_gzip;
    let caller = &requester.caller;
    if query.format == Encoding::Raw {
        return Err(query::invalid("format", "`raw` is for one topic; use `/topics/{topic}/sse`, or `text`"));
    }

    let known_versions = selection.known_presence_versions(query.after, &app.node);
    let SelectionQuery { topics, patterns, presence, users, wants_detailed_gaps, .. } = selection;
    let presence_targets =
        PresenceTargets { topics: presence.into_iter().collect(), users: users.into_iter().collect() };
    if query.tail == Some(Tail::Latest) && !presence_targets.is_empty() {
        return Err(query::invalid(
            "tail",
            "`latest` can't be combined with `presence` or `user`; open a second stream",
        ));
    }
    app.reject_presence_patterns(caller, &presence_targets).await?;
    caller.check_may_see_presence(&presence_targets)?;

    let selection = Selection { topics: topics.into_iter().collect(), patterns: patterns.into_iter().collect() };
    let requested_names = Names::from(&selection);
    let selection = caller.narrow_to_readable(selection)?;
    for topic in selection.topics.iter().filter(|topic| has_wildcard(topic.as_str())) {
        if app.node.has_topic(topic).await == Some(false) {
            let detail = format!("No topic has the name `{topic}`. Did you mean `match`?");
            return Err(Problem::new(ErrorCode::InvalidQuery, detail).with("parameter", "topic"));
        }
    }
    if selection.topics.len() + selection.patterns.len() > AUTHORIZED_SELECTORS_MAX {
        let expected = format!(
            "at most {AUTHORIZED_SELECTORS_MAX} topics and patterns when combined with the token's patterns; make it more specific"
        );
        return Err(query::invalid("match", &expected));
    }

    let request = query.into_stream_request(selection, presence_targets, &resume, caller, &app)?;
    if let Some(redirect) = requester.cookie_redirect {
        return Ok(redirect.into_response());
    }

    let request = if wants_detailed_gaps { request.with_detailed_gaps() } else { request };
    let poll = poll.to_poll_request(&requester);
    let opened =
        app.admit_and_open_stream(StreamRequest { known_versions, recheck_interval, poll, ..request }, &requester);
    Ok(stream_response(
        &app,
        StreamRoute::MultiTopic,
        requester.kind,
        Some(requested_names),
        opened,
        &preamble(requester.kind),
        is_gzip,
    ))
}

impl StreamQuery {
    fn last_event_id<'a>(&'a self, resume: &'a LastEventId) -> Option<&'a EventId> {
        resume.0.as_ref().or(self.last_event_id.as_ref())
    }

    /// Returns where the stream starts, and how many recent messages (`tail`) it replays first. `tail` is ignored if
    /// there is a cursor, because a reconnecting `EventSource` repeats its original URL.
    fn start_and_tail(&self, resume: &LastEventId, now: impl FnOnce() -> Timestamp) -> (Start, Option<u64>) {
        let start = match self.last_event_id(resume) {
            // Such an id is not a point in the total order, so a complete stream can't resume there.
            Some(EventId { backlog: Some(_), .. }) if self.tail != Some(Tail::Latest) => Start::Cursor(Cursor::UNKNOWN),
            Some(id) => Start::Cursor(id.cursor),
            None => self.after.resolve(now),
        };
        match self.tail {
            Some(Tail::Messages(count)) if !matches!(start, Start::Cursor(_)) => (start, Some(count)),
            Some(_) | None => (start, None),
        }
    }

    fn into_stream_request(
        self,
        selection: Selection,
        presence_targets: PresenceTargets,
        resume: &LastEventId,
        caller: &Caller,
        app: &App,
    ) -> Result<StreamRequest, Problem> {
        let (start, tail) = self.start_and_tail(resume, || app.node.leader_time());
        let backlog = || self.last_event_id(resume)?.backlog.clone();
        let latest = (self.tail == Some(Tail::Latest)).then(|| LatestRequest { backlog: backlog() });
        Ok(StreamRequest {
            tail,
            latest,
            presence_user: caller.presence_user(self.user)?,
            presence_targets,
            history_bytes_max: app.options.replay_bytes_max,
            ..StreamRequest::new(selection, self.format, start)
        })
    }
}

/// Why a client can't have a stream now.
#[derive(Debug, Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    NotServing(#[from] NotServing),
    #[error("it is at the limit --{}", .0.setting())]
    Limit(Limit),
}

/// A stream, and the permits that it holds until it ends.
pub(crate) type StreamWithPermits = (Stream, StreamPermits);

#[derive(Debug)]
pub(crate) struct StreamPermits {
    _subject_permit: Option<Permit<RateLimitKey>>,
    _address_permit: Option<Permit<ClientIp>>,
    _connection: Option<ConnectionAdmission>,
}

impl App {
    fn admit_and_open_stream(
        &self,
        mut request: StreamRequest,
        requester: &Requester,
    ) -> Result<StreamWithPermits, OpenError> {
        let permits = self.acquire_stream_permits(requester)?;
        request.subscriber = requester.subscriber();
        Ok((self.node.open_stream(request)?, permits))
    }

    /// Acquires the permits for a new stream, if the limits allow it.
    pub(in crate::http) fn acquire_stream_permits(&self, requester: &Requester) -> Result<StreamPermits, OpenError> {
        let refuse = |limit| {
            self.metrics.record_limit_refusal(limit, requester);
            if limit == Limit::Connections {
                self.node.overload().expect_retry();
            }
            OpenError::Limit(limit)
        };

        let acquire = |key| self.options.stream_limit.acquire(key).ok_or_else(|| refuse(Limit::StreamsPerSubject));
        let subject_permit = requester.limit_key().map(acquire).transpose()?;

        let connection = requester.connection.clone();
        let client = requester.remote.and_then(|remote| remote.rate_limit_ip);
        let address_permit = connection.as_ref().map(|one| one.admit_stream(client)).transpose().map_err(refuse)?;
        Ok(StreamPermits {
            _subject_permit: subject_permit,
            _address_permit: address_permit.flatten(),
            _connection: connection,
        })
    }
}

/// The response to a request for a stream: its events, or that the client has to reconnect later. `requested_names` is
/// the stream's selection before it was narrowed to the token's rights.
pub(crate) fn stream_response(
    app: &Arc<App>,
    route: StreamRoute,
    kind: RequestKind,
    requested_names: Option<Names>,
    opened: Result<StreamWithPermits, OpenError>,
    preamble: &str,
    is_gzip: bool,
) -> Response {
    app.metrics.stream_requested(match &opened {
        Ok((stream, _)) if stream.is_poll() => StreamResult::Polled,
        Ok(_) => StreamResult::Served,
        Err(OpenError::NotServing(_)) => StreamResult::NotServing,
        Err(OpenError::Limit(Limit::StreamsPerSubject)) => StreamResult::ClientStreamLimit,
        Err(OpenError::Limit(_)) => StreamResult::ConnectionLimit,
    });

    let opened = opened.inspect_err(|error| debug!(error = error as &dyn Error, "can't serve a stream now"));
    let (mut stream, permits) = match opened {
        Ok(opened) => opened,
        Err(OpenError::NotServing(_)) => return RetryLater::new(kind).into_response(),
        Err(OpenError::Limit(limit)) => return RetryLater::new(kind).at_limit(limit).into_response(),
    };

    stream.record_start_in_user_history(requested_names);
    let events = Events::new(app, route, stream, permits, preamble, is_gzip);
    let encoding = is_gzip.then_some(AppendHeaders(gzip::HEADERS));
    let time = [(REPL_TIME, app.node.leader_time().to_string())];
    (STREAM_HEADERS, time, encoding, Extension(PendingEvents::from(events)), ()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_takes_precedence_over_after_and_tail() {
        let (tail, format) = (Some(Tail::Messages(5)), Encoding::Full);
        let query = |after| StreamQuery {
            after: After::Absolute(after),
            last_event_id: None,
            tail,
            format,
            wants_gzip: false,
            user: None,
            ticket: None,
        };
        let cursor = Cursor::parse("00000000-7").expect("a cursor");
        let start = |after, resume| query(after).start_and_tail(&LastEventId(resume), Timestamp::now);

        assert_eq!(start(Start::Now, None), (Start::Now, Some(5)));
        assert_eq!(start(Start::Now, Some(cursor.into())), (Start::Cursor(cursor), None));
        assert_eq!(start(Start::Cursor(cursor), None), (Start::Cursor(cursor), None));
    }
}
