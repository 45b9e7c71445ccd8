//! The API's description in OpenAPI 3.1, generated from the code.
//!
//! Handlers describe their parameters, bodies and successes; [`error_codes_of`] lists each operation's errors.
//! Tests compare both with what the router does.

use std::sync::LazyLock;

use axum::body::Bytes;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use utoipa::OpenApi as _;
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::{Operation, PathItem};
use utoipa::openapi::schema::{Array, Object, ObjectBuilder, Type};
use utoipa::openapi::security::{
    ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme,
};
use utoipa::openapi::{ContentBuilder, OpenApi, Ref, RefOr, ResponseBuilder};

use super::{
    cluster, cursor, health, history, matching_topics, messages, metrics_page, policies, presence, publish, publishes,
    revocations, streams, subscribe, tickets, topics, users,
};
use crate::http::ErrorCode;
use crate::http::body::JSON;
use crate::http::credentials::{COOKIE_NAME, TICKET_PARAMETER};
use crate::http::problem::PROBLEM_JSON;

#[derive(utoipa::OpenApi)]
#[openapi(
    info(
        title = "repl",
        description = "A Raft-replicated publish/subscribe broker for web applications, over Server-Sent Events."
    ),
    paths(
        topics::list,
        topics::create,
        topics::get,
        topics::change,
        topics::delete,
        matching_topics::change,
        matching_topics::delete,
        publish::publish,
        messages::publish,
        publishes::publish,
        history::page,
        policies::list,
        policies::get,
        policies::set,
        policies::delete,
        presence::topic_presence,
        presence::subscriber_count,
        presence::user_presence,
        subscribe::stream_one_topic,
        subscribe::stream_many_topics,
        cursor::get,
        tickets::create,
        revocations::create,
        revocations::list,
        revocations::lift,
        cluster::get,
        cluster::list,
        health::live,
        health::ready,
        streams::list,
        streams::list_all,
        users::get,
        metrics_page::page,
        document,
    )
)]
struct BaseDocument;

/// Error codes of every operation.
const COMMON_ERRORS: &[ErrorCode] = &[ErrorCode::HostNotAllowed, ErrorCode::Internal];
/// Error codes of every operation with [authentication schemes](auth_schemes_of). All but streams also have
/// [`ErrorCode::NotReady`]: a token's verification key may have to be fetched first.
const ACCESS_ERRORS: &[ErrorCode] =
    &[ErrorCode::Unauthenticated, ErrorCode::InvalidToken, ErrorCode::Forbidden, ErrorCode::OriginNotAllowed];
const BODY_ERRORS: &[ErrorCode] = &[
    ErrorCode::MalformedJson,
    ErrorCode::InvalidBody,
    ErrorCode::IncompleteBody,
    ErrorCode::BodyTimeout,
    ErrorCode::TooLarge,
    ErrorCode::UnsupportedMediaType,
];
/// Error codes of the reads that first catch up with the leader.
const READ_ERRORS: &[ErrorCode] = &[ErrorCode::NoLeader, ErrorCode::Stopping];
const WRITE_ERRORS: &[ErrorCode] = &[ErrorCode::NoLeader, ErrorCode::Stopping, ErrorCode::OutcomeUnknown];

const CREATION_ERRORS: &[ErrorCode] = &[ErrorCode::CreationRate, ErrorCode::TopicsFull];
const TOPIC_ERRORS: &[ErrorCode] = &[ErrorCode::InvalidTopicName, ErrorCode::TopicNotFound];
const PATTERN_ERRORS: &[ErrorCode] = &[ErrorCode::InvalidQuery, ErrorCode::InvalidPattern];
const POLICY_ERRORS: &[ErrorCode] = &[ErrorCode::InvalidPattern, ErrorCode::PolicyNotFound];

/// The error codes of an operation, without [`COMMON_ERRORS`] and [`ACCESS_ERRORS`]. Returns `None` for an unknown
/// operation.
fn error_codes_of(operation: &str) -> Option<Vec<ErrorCode>> {
    Some(match operation {
        "listTopics" => [READ_ERRORS, &[ErrorCode::InvalidQuery, ErrorCode::InvalidTopicName]].concat(),
        "listNodes" | "listStreams" => vec![ErrorCode::InvalidQuery],
        "listClusterStreams" | "getUser" => {
            vec![ErrorCode::InvalidQuery, ErrorCode::InvalidUser, ErrorCode::InvalidTopicName]
        }
        "createTopic" => {
            let own =
                [ErrorCode::InvalidTopicName, ErrorCode::TopicExists, ErrorCode::NotUpgraded, ErrorCode::QuotaExceeded];
            [BODY_ERRORS, WRITE_ERRORS, CREATION_ERRORS, &own].concat()
        }
        // A topic's occupancy is its subscriber count.
        "getTopic" | "getOccupancy" => [TOPIC_ERRORS, READ_ERRORS].concat(),
        "changeTopic" => [TOPIC_ERRORS, BODY_ERRORS, WRITE_ERRORS, CREATION_ERRORS, &[ErrorCode::NotUpgraded]].concat(),
        "deleteTopic" => [TOPIC_ERRORS, WRITE_ERRORS].concat(),
        "changeTopics" => [
            PATTERN_ERRORS,
            BODY_ERRORS,
            WRITE_ERRORS,
            CREATION_ERRORS,
            &[ErrorCode::NotUpgraded, ErrorCode::StorageFull],
        ]
        .concat(),
        "deleteTopics" => [PATTERN_ERRORS, WRITE_ERRORS, &[ErrorCode::StorageFull]].concat(),
        "listPolicies" => READ_ERRORS.to_vec(),
        "getPolicy" => [POLICY_ERRORS, READ_ERRORS].concat(),
        "setPolicy" => {
            let own =
                [ErrorCode::InvalidPattern, ErrorCode::PoliciesFull, ErrorCode::NotUpgraded, ErrorCode::PolicyDeclared];
            [BODY_ERRORS, WRITE_ERRORS, CREATION_ERRORS, &own].concat()
        }
        "deletePolicy" => [POLICY_ERRORS, WRITE_ERRORS, &[ErrorCode::PolicyDeclared]].concat(),
        "publish" | "publishAll" => {
            let idempotency = [ErrorCode::InvalidKey, ErrorCode::KeyReused, ErrorCode::KeyForgotten];
            // A topic has ended once its final message is published.
            let own = [ErrorCode::InvalidQuery, ErrorCode::PublishRate, ErrorCode::TopicEnded, ErrorCode::NotUpgraded];
            let writer_seq: &[ErrorCode] = if operation == "publish" { &[ErrorCode::WriterSeqReused] } else { &[] };
            let capacity = [ErrorCode::StorageFull, ErrorCode::QuotaExceeded];
            [TOPIC_ERRORS, BODY_ERRORS, WRITE_ERRORS, CREATION_ERRORS, &idempotency, &own, writer_seq, &capacity]
                .concat()
        }
        // The problems of single lines are in the body of a success.
        "publishEach" => [BODY_ERRORS, &[ErrorCode::InvalidQuery, ErrorCode::InvalidKey]].concat(),
        // A foreign cursor is from another cluster, or from before a disaster recovery.
        "readMessages" => {
            let own = [ErrorCode::InvalidQuery, ErrorCode::InvalidCursor, ErrorCode::ForeignCursor];
            [TOPIC_ERRORS, READ_ERRORS, &own].concat()
        }
        "listMembers" => {
            let own = [ErrorCode::InvalidQuery, ErrorCode::InvalidUser, ErrorCode::PresenceOff];
            [TOPIC_ERRORS, READ_ERRORS, &own].concat()
        }
        "getUserPresence" => [&[ErrorCode::InvalidUser], READ_ERRORS].concat(),
        "listRevocations" => READ_ERRORS.to_vec(),
        "streamTopic" => {
            [TOPIC_ERRORS, &[ErrorCode::InvalidQuery, ErrorCode::InvalidCursor, ErrorCode::InvalidUser]].concat()
        }
        "stream" => {
            let names = [ErrorCode::InvalidTopicName, ErrorCode::InvalidPattern, ErrorCode::InvalidUser];
            [&names[..], &[ErrorCode::InvalidQuery, ErrorCode::InvalidCursor]].concat()
        }
        "createTicket" => {
            let full = [ErrorCode::TicketsFull, ErrorCode::SubjectTicketsFull, ErrorCode::CreationRate];
            let own = [ErrorCode::InvalidTopicName, ErrorCode::InvalidPattern];
            [BODY_ERRORS, WRITE_ERRORS, &own, &full].concat()
        }
        "revoke" => [BODY_ERRORS, WRITE_ERRORS, &[ErrorCode::RevocationsFull]].concat(),
        "liftRevocation" => {
            [WRITE_ERRORS, &[ErrorCode::InvalidQuery, ErrorCode::NotUpgraded, ErrorCode::RevocationNotFound]].concat()
        }
        "ready" => vec![ErrorCode::NotReady],
        "getCursor" | "getCluster" | "live" | "readMetrics" | "readDescription" => vec![],
        _ => return None,
    })
}

/// How a client can authenticate for an operation. The list is empty if the operation is always public.
fn auth_schemes_of(operation: &str) -> &'static [&'static str] {
    match operation {
        "live" | "ready" | "readDescription" => &[],
        "stream" | "streamTopic" => &["token", "cookie", "ticket"],
        _ => &["token", "cookie"],
    }
}

/// Read this OpenAPI document
#[utoipa::path(get, path = "/openapi.json", operation_id = "readDescription", tag = "operations",
    responses((status = 200, description = "OpenAPI 3.1", body = serde_json::Value)))]
pub(crate) async fn document() -> Response {
    static DOCUMENT: LazyLock<Bytes> = LazyLock::new(|| {
        let document = serde_json::to_vec(&describe()).expect("serialization can't fail: all map keys are strings");
        document.into()
    });
    ([(CONTENT_TYPE, JSON)], DOCUMENT.clone()).into_response()
}

pub(crate) fn describe() -> OpenApi {
    let mut document = BaseDocument::openapi();
    let operations = document.paths.paths.values_mut().flat_map(operations);
    for operation in operations {
        let id = operation.operation_id.as_deref().unwrap_or_default();
        let own = error_codes_of(id).expect("every operation has its problems");
        let schemes = auth_schemes_of(id);
        let access = match schemes {
            [] => vec![],
            [.., "ticket"] => ACCESS_ERRORS.to_vec(),
            _ => [ACCESS_ERRORS, &[ErrorCode::NotReady]].concat(),
        };
        let local: &[_] = if matches!(id, "live" | "ready") { &[] } else { &[ErrorCode::LocalOnly] };
        describe_problems(operation, &[COMMON_ERRORS, &access, local, &own].concat());

        if !schemes.is_empty() {
            let required = schemes.iter().map(|scheme| SecurityRequirement::new::<_, [&str; 0], _>(*scheme, []));
            // An empty security requirement marks authentication as optional, since the operator may allow requests
            // without a token.
            operation.security = Some(required.chain([SecurityRequirement::default()]).collect());
        }
    }

    let components = document.components.get_or_insert_default();
    let bearer = HttpBuilder::new().scheme(HttpAuthScheme::Bearer).bearer_format("JWT").build();
    let cookie = ApiKey::Cookie(ApiKeyValue::with_description(
        COOKIE_NAME,
        "For a native `EventSource` in pages of the same site. Other origins have to be allowed with `--cors-origin`",
    ));
    components.add_security_scheme("token", SecurityScheme::Http(bearer));
    let ticket = ApiKey::Query(ApiKeyValue::with_description(
        TICKET_PARAMETER,
        "For a native `EventSource` in pages of other sites",
    ));
    components.add_security_scheme("ticket", SecurityScheme::ApiKey(ticket));
    components.add_security_scheme("cookie", SecurityScheme::ApiKey(cookie));
    components.schemas.insert("Problem".to_owned(), RefOr::T(problem_schema().into()));
    document
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    let PathItem { get, post, put, patch, delete, .. } = item;
    [get, post, put, patch, delete].into_iter().filter_map(Option::as_mut)
}

/// Adds a response for each status, which lists its codes.
fn describe_problems(operation: &mut Operation, codes: &[ErrorCode]) {
    for code in codes {
        let status = code.status().as_str().to_owned();
        let same_status = codes.iter().filter(|other| other.status() == code.status());
        let lines: Vec<_> = same_status.map(|code| format!("- `{}`: {}", code.as_str(), code.title())).collect();
        let mut response = ResponseBuilder::new()
            .description(lines.join("\n"))
            .content(PROBLEM_JSON, ContentBuilder::new().schema(Some(Ref::from_schema_name("Problem"))).build());
        if code.retry_after_seconds().is_some() {
            let header =
                HeaderBuilder::new().schema(Some(Object::with_type(Type::Integer))).description(Some("In seconds"));
            response = response.header("Retry-After", header.build());
        }
        operation.responses.responses.insert(status, response.build().into());
    }
}

/// The schema of an error response: the fields of RFC 9457, `code`, and the extra fields of particular errors.
fn problem_schema() -> Object {
    let text = || ObjectBuilder::new().schema_type(Type::String);
    let number = || ObjectBuilder::new().schema_type(Type::Integer);
    ObjectBuilder::new()
        .description(Some("Why a request failed (RFC 9457). Use `code` to tell errors apart."))
        .property("type", text())
        .property("title", text())
        .property("status", number())
        .property("code", text().enum_values(Some(ErrorCode::ALL.iter().map(|code| code.as_str()))))
        .property("detail", text().description(Some("A human-readable explanation")))
        .property("traceId", text().description(Some("The request's id in the node's log")))
        .property("reason", text().description(Some("Why a token was rejected, such as `expired` or `revoked`")))
        .property("line", number().description(Some("The rejected line of the batch, counted from 1")))
        .property("parameter", text().description(Some("The query parameter that was rejected")))
        .property("topic", text().description(Some("The topic that was rejected")))
        .property("match", text().description(Some("The pattern that was rejected")))
        .property("setting", text().description(Some("The setting whose quota was exceeded")))
        .property("retryAt", text().description(Some("When the quota will allow the request, in RFC 3339")))
        .property("maxBytes", number().description(Some("The size limit that was exceeded, in bytes")))
        .property("maxLines", number().description(Some("The maximum number of lines in a batch")))
        .property("outcome", text().enum_values(Some(["unknown"])))
        .property("voters", number().description(Some("The number of voters")))
        .property("nodes", Array::new(Object::with_type(Type::Integer)))
        .property("answering", number().description(Some("How many of the voters are reachable")))
        .property("count", number().description(Some("The member count, always 0, of a topic that doesn't exist yet")))
        .property("existing", ObjectBuilder::new().property("retention", Ref::from_schema_name("Retention")))
        .required("type")
        .required("title")
        .required("status")
        .required("code")
        .required("detail")
        .build()
}
