//! Logs each refused request with its user and topics. For diagnosis, it also records the refused streams and tickets
//! of identified users, and refused publishes other than those to the Mercure hub.
//!
//! This module inspects finished responses, so no route can forget to report a refusal. The code that verifies a
//! credential identifies the user through a [`RefusalAttribution`].

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use tracing::debug;

use super::request_kind::{RequestKind, StreamRoute, Target};
use super::retry_later::RetryLater;
use super::{App, ErrorCode, Limit, Problem};
use crate::diagnosis::{Event, Name, Names, Refusal, RefusalReason, Source};
use crate::domain::{Pattern, Timestamp, TopicName, UserId};

/// The length limit for an error text that is kept for diagnosis, since the text may quote a long request.
const DETAIL_CHARS_MAX: usize = 200;

/// A request extension in which authentication stores the user and the true reason for a refusal, which the response
/// may hide. Both are used for the log and for diagnosis.
#[derive(Clone, Debug, Default)]
pub(super) struct RefusalAttribution(Arc<Mutex<Attribution>>);

#[derive(Clone, Debug, Default)]
struct Attribution {
    user: Option<UserId>,
    reason: Option<RefusalReason>,
    has_permissions: bool,
}

impl RefusalAttribution {
    /// Replaces the request's attribution. Pass only a subject that a signature, a ticket or the application vouches
    /// for.
    pub(super) fn set(parts: &Parts, subject: Option<&str>, reason: Option<RefusalReason>) {
        if let Some(Self(slot)) = parts.extensions.get() {
            let mut attribution = slot.lock();
            attribution.user = subject.and_then(|subject| UserId::parse(subject).ok());
            attribution.reason = reason;
        }
    }

    /// Records that the route has identified its caller, who has at least one permission.
    pub(super) fn record_permissions(parts: &Parts) {
        if let Some(Self(slot)) = parts.extensions.get() {
            slot.lock().has_permissions = true;
        }
    }

    pub(super) fn user(&self) -> Option<UserId> {
        self.0.lock().user.clone()
    }

    pub(super) fn has_permissions(&self) -> bool {
        self.0.lock().has_permissions
    }
}

/// Whether a request of an authenticated client was refused for lack of a permission, even if it is told "not found".
pub(super) fn lacks_permission(parts: &Parts, response: &Response) -> bool {
    let Some(problem) = response.extensions().get::<Problem>() else { return false };
    let is_hidden =
        |RefusalAttribution(slot): &RefusalAttribution| matches!(slot.lock().reason, Some(RefusalReason::Forbidden(_)));
    problem.error_code() == ErrorCode::Forbidden || parts.extensions.get().is_some_and(is_hidden)
}

/// A response extension: the topic of each line of a refused publish to many topics. An entry is `None` if its line has
/// no valid topic.
#[derive(Clone, Debug)]
pub(super) struct RefusedBatchTopics(pub(super) Vec<Option<TopicName>>);

impl App {
    /// Logs and records the response, if it is a refusal.
    pub(super) fn record_refusal(
        &self,
        method: &str,
        target: Target,
        uri: &Uri,
        attribution: &RefusalAttribution,
        response: &Response,
    ) {
        let Target { route, kind } = target;
        let stated = match (response.extensions().get(), response.extensions().get::<Problem>()) {
            (Some(RetryLater { limit, .. }), _) => limit.map_or(RefusalReason::NotServing, limit_reason),
            (None, Some(problem)) => refusal_reason(problem),
            (None, None) => return,
        };
        let Attribution { user, reason: hidden_reason, .. } = attribution.0.lock().clone();
        if method == "POST" {
            self.record_if_refused_publish(route, uri, hidden_reason.as_ref(), response);
        }

        let is_stream = kind.is_stream() && method == "GET";
        let trusts_names = self.options.auth.is_none() && is_stream && kind != RequestKind::HubStream;
        let user = if trusts_names { user.or_else(|| user_from_query(uri)) } else { user };
        // Prefer the reason that authentication noted, such as an expired cookie. But if a limit refused the request,
        // then it had passed authentication (perhaps anonymously), so the limit is the real reason.
        let reason = if matches!(stated, RefusalReason::Limit(_)) { stated } else { hidden_reason.unwrap_or(stated) };

        let is_for_ticket = (method, route) == ("POST", "/tickets");
        // Error texts are logged only for stream and ticket requests, because those of other routes may quote a private
        // message.
        let is_for_reading = is_stream || is_for_ticket;
        let asked = requested_names(route, uri);
        debug!(
            user = user.as_ref().map(UserId::as_str),
            topic = (!asked.is_empty()).then(|| asked.to_string()),
            method,
            route,
            code = response.extensions().get::<Problem>().map(|problem| problem.error_code().as_str()),
            reason = (is_for_reading || !matches!(reason, RefusalReason::Other(_))).then(|| reason.to_string()),
            "sent an error response"
        );

        if is_for_reading && let Some(user) = user {
            let refusal = Refusal { is_for_ticket, asked, reason };
            self.node.record_user_event(&user, Event::Refused { refusal, count: 1, first: Timestamp::now() });
        }
    }

    fn record_if_refused_publish(
        &self,
        route: &str,
        uri: &Uri,
        hidden_reason: Option<&RefusalReason>,
        response: &Response,
    ) {
        let extensions = response.extensions();
        let topics = match route {
            "/topics/{topic}" => topic_in_path(uri).into_iter().map(Some).collect(),
            "/messages" | "/publishes" => {
                extensions.get().map_or_else(|| vec![None], |RefusedBatchTopics(topics)| topics.clone())
            }
            _ => return,
        };
        if let Some(problem) = extensions.get() {
            self.record_publish_refusal(topics, problem, hidden_reason);
        }
    }

    /// Records a refused publish without the problem's detail, which may quote a message that admins aren't allowed to
    /// read. A topic is `None` if it isn't known.
    pub(super) fn record_publish_refusal(
        &self,
        topics: Vec<Option<TopicName>>,
        problem: &Problem,
        hidden_reason: Option<&RefusalReason>,
    ) {
        let code = problem.error_code();

        let is_denied =
            matches!(code.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::NOT_FOUND);
        let reason = match hidden_reason {
            Some(reason) if is_denied => reason.to_string(),
            Some(_) | None => {
                let line = problem.topic().map(|topic| format!(" in a line for {topic}"));
                format!("of the error \"{}: {}\"{}", code.as_str(), code.title(), line.unwrap_or_default())
            }
        };

        let is_unverified = code.status() == StatusCode::UNAUTHORIZED && hidden_reason.is_none();
        let is_doubtful = is_unverified || matches!(code, ErrorCode::OutcomeUnknown | ErrorCode::Internal);
        self.node.record_refused_publish(topics, if is_doubtful { Source::Doubtful } else { Source::Request }, reason);
    }
}

fn refusal_reason(problem: &Problem) -> RefusalReason {
    let lacking = ["topic", "match"]
        .into_iter()
        .find_map(|member| parse_topic_or_pattern(member, problem.extra_string_field(member)?));
    match (problem.error_code(), lacking) {
        (ErrorCode::Forbidden, Some(name)) => RefusalReason::Forbidden(name),
        (ErrorCode::CreationRate, _) => limit_reason(Limit::CreationRate),
        (ErrorCode::SubjectTicketsFull, _) => limit_reason(Limit::TicketsPerSubject),
        _ => RefusalReason::Other(replace_control_characters(problem.detail()).take(DETAIL_CHARS_MAX).collect()),
    }
}

fn limit_reason(limit: Limit) -> RefusalReason {
    RefusalReason::Limit(limit.setting().into())
}

/// The valid topics, patterns or selectors in a URL.
fn requested_names(route: &str, uri: &Uri) -> Names {
    if route.starts_with("/topics/") {
        return topic_in_path(uri).into_iter().map(Name::Topic).collect();
    }
    if route == StreamRoute::Hub.path() {
        let selectors = parameters(uri).filter(|(parameter, _)| parameter == "topic" || parameter.starts_with("match"));
        return selectors.map(|(_, text)| Name::Selector(replace_control_characters(&text).collect())).collect();
    }
    parameters(uri).filter_map(|(parameter, text)| parse_topic_or_pattern(&parameter, &text)).collect()
}

fn topic_in_path(uri: &Uri) -> Option<TopicName> {
    TopicName::parse(&percent_decode_str(uri.path().split('/').nth(2)?).decode_utf8_lossy()).ok()
}

fn parse_topic_or_pattern(parameter: &str, text: &str) -> Option<Name> {
    match parameter {
        "topic" => TopicName::parse(text).ok().map(Name::Topic),
        "match" => Pattern::parse(text).ok().map(Name::Pattern),
        _ => None,
    }
}

/// The user id that the client claims in the `as` query parameter.
fn user_from_query(uri: &Uri) -> Option<UserId> {
    parameters(uri).find(|(parameter, _)| parameter == "as").and_then(|(_, user)| UserId::parse(&user).ok())
}

fn parameters(uri: &Uri) -> form_urlencoded::Parse<'_> {
    form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
}

/// Replaces control characters, so that a client's text can't forge a line of a report.
fn replace_control_characters(text: &str) -> impl Iterator<Item = char> {
    text.chars().map(|letter| if letter.is_control() { char::REPLACEMENT_CHARACTER } else { letter })
}
