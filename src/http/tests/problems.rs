//! The problem response (RFC 9457) for each error code, compared with a golden file.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::io;

use axum::response::IntoResponse;
use axum::routing::get;

use super::*;
use crate::domain::{NodeId, Timestamp, TraceContext};
use crate::http::{ErrorCode, Limit, Problem, RateLimiter, Reach};
use crate::node::{AdminCommandError, AdminCommandRefused, HistoryError, NoRoom, NotReady, ReadError, WriteError};
use crate::state::{CodecError, Refusal};
use crate::trace::Tracer;

/// Shows a response for each code. The rest of the page is written by `tests/it/reference`, which copies the responses.
const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/problems.md");

/// Compares a response with the one on the page. With `UPDATE_GOLDENFILES=1` it writes the page instead.
fn check_golden(response: &TestResponse) {
    // The page shows the status only in the body.
    assert!(response.text().contains(&format!(r#""status":{},"#, response.status.as_u16())), "{}", response.text());
    assert_eq!(response.header("content-type"), "application/problem+json");

    let mut found = String::new();
    for name in ["retry-after", "allow", "www-authenticate"] {
        if response.headers.contains_key(name) {
            let _ = writeln!(found, "{name}: {}", response.header(name));
        }
    }
    if !found.is_empty() {
        found.push('\n');
    }
    let _ = write!(found, "{}", response.text());

    let is_update = std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1");
    let heading = format!("\n## {}\n", response.code());
    let mut page = std::fs::read_to_string(PAGE).expect("the page");
    if is_update && !page.contains(&heading) {
        page += &format!("{heading}\n```text\n```\n");
    }
    let (before, section) = page.split_once(&heading).unwrap_or_else(|| panic!("{PAGE} has no section{heading}"));
    let (text, example) = section.split_once("```text\n").expect("a response in each section");
    let (golden, after) = example.split_once("```\n").expect("a closing code fence");
    if is_update {
        let page = [before, &heading, text, "```text\n", &found, "```\n", after].concat();
        std::fs::write(PAGE, page).expect("the page can be written");
    } else {
        assert_eq!(found, golden, "{PAGE} (`make golden` writes it)");
    }
}

async fn traced_response(problem: impl Into<Problem>) -> TestResponse {
    let problem = problem.into();
    Tracer::default().request(TraceContext::parse(TRACEPARENT), String::new).scope(untraced_response(problem)).await
}

/// The response outside of a trace: to clients without TLS, and on the admin socket.
async fn untraced_response(problem: impl Into<Problem>) -> TestResponse {
    let (head, body) = problem.into().into_response().into_parts();
    TestResponse { status: head.status, headers: head.headers, body: body.collect().await.expect("a body").to_bytes() }
}

#[tokio::test(start_paused = true)]
async fn every_error_code_has_a_response_that_matches_its_golden_file() {
    let api = Api::with_topics(&["t"]).await;
    api.post("/topics/t", r#"{"value":1,"key":"used"}"#).await;
    let broken = futures_util::stream::iter([Err::<Bytes, _>(io::Error::from(io::ErrorKind::ConnectionReset))]);
    let never = futures_util::stream::pending::<Result<Bytes, io::Error>>();
    let misdirected = with_headers(request(Method::GET, "/livez", ""), &[("host", "evil.com")]);
    let forwarded = with_headers(request(Method::GET, "/topics", ""), &[("x-forwarded-for", "192.0.2.1")]);
    let with_auth = Api::with_auth(&[]).await;
    let mut from_elsewhere = request(Method::GET, "/topics", "");
    from_elsewhere.headers_mut().insert("cookie", "__Secure-repl_token=x".parse().expect("a value"));
    from_elsewhere.headers_mut().insert("origin", "https://evil.com".parse().expect("a value"));
    let basic = with_headers(request(Method::POST, crate::mercure::PATH, ""), &[("authorization", "Basic eDp5")]);
    let responses = [
        Api::with_hub(mercure::hub()).await.send(basic).await,
        api.post("/topics/t", "{").await,
        api.post_lines("/topics/t", "{\"value\":1}\n{\"value\":1,\"ttl\":5}").await,
        api.post("/topics/t", Body::from_stream(broken)).await,
        api.get("/topics/$sys").await,
        api.get("/sse?match=a:**:b").await,
        api.get(&format!("/users/{}/presence", "x".repeat(256))).await,
        // The topic has had its final message.
        traced_response(WriteError::Refused(Refusal::TopicEnded)).await,
        traced_response(WriteError::Refused(Refusal::WriterSeqReused { line: 0 })).await,
        api.get("/topics/t/presence").await,
        api.get("/sse?topic=t&after=yesterday").await,
        api.post("/topics/t", r#"{"value":1,"key":""}"#).await,
        api.get("/topics?limt=5").await,
        api.get("/topic").await,
        api.get("/topics/missing").await,
        api.get("/policies/missing").await,
        api.send(request(Method::PUT, "/topics/t", "")).await,
        api.post("/topics/t", Body::from_stream(never)).await,
        api.post("/topics", r#"{"name":"t","retention":{"maxMessages":0}}"#).await,
        api.get("/topics/t/messages?after=zzzzzzzz-7").await,
        api.post("/topics/t", " ".repeat(65_537)).await,
        api.send(request(Method::POST, "/topics/t", "value=1")).await,
        api.send(misdirected).await,
        Api::with(Options { reach: Reach::Machine, ..Options::default() }).await.send(forwarded).await,
        api.post_lines("/topics/t", "{\"value\":2,\"key\":\"used\"}").await,
        api.post("/topics/t?ageMs=600001", r#"{"value":1,"key":"used"}"#).await,
        untraced_response(Problem::tls_required()).await,
        untraced_response(Problem::head_too_large(true)).await,
        untraced_response(Problem::head_too_large(false)).await,
        too_fast().await,
        traced_response(WriteError::Refused(Refusal::TopicsFull)).await,
        traced_response(WriteError::Refused(Refusal::PoliciesFull)).await,
        traced_response(WriteError::Refused(Refusal::SubjectTicketsFull)).await,
        created_too_fast().await,
        with_auth.get("/topics/t").await,
        with_auth.get_as("no-token", "/topics").await,
        with_auth.send_as(&access::token(&["t"], &[], &[], false), request(Method::GET, "/topics/t/sse", "")).await,
        with_auth.send(from_elsewhere).await,
        traced_response(damaged()).await,
        untraced_response(AdminCommandRefused::UnknownNode { node: NodeId::new(7) }).await,
        untraced_response(AdminCommandRefused::LastVoter { node: NodeId::new(1) }).await,
        untraced_response(AdminCommandRefused::QuorumAtRisk { node: NodeId::new(2), voters: 2, answering: 1 }).await,
        untraced_response(AdminCommandRefused::VotersFull).await,
        untraced_response(AdminCommandRefused::NotCaughtUp { node: NodeId::new(4) }).await,
        untraced_response(AdminCommandRefused::NotVoter { node: NodeId::new(6) }).await,
        untraced_response(AdminCommandRefused::Busy).await,
        untraced_response(AdminCommandError::Unreachable { node: NodeId::new(3) }).await,
        traced_response(WriteError::Refused(Refusal::TicketsFull)).await,
        traced_response(WriteError::Refused(Refusal::RevocationsFull)).await,
        traced_response(WriteError::NotUpgraded { nodes: vec![NodeId::new(2)] }).await,
        traced_response(NoRoom::Disks([1, 2].map(NodeId::new).into())).await,
        traced_response(Problem::revocation_not_found()).await,
        traced_response(Problem::policy_declared()).await,
        traced_response(Problem::quota_exceeded(Limit::DailyBytes, Some(WAIT_TIMEOUT), Timestamp::default())).await,
        traced_response(WriteError::NoLeader).await,
        traced_response(NotReady::NoMajority { voters: 3, missing: [1, 3].map(NodeId::new).into() }).await,
        traced_response(WriteError::Stopping).await,
        traced_response(WriteError::Unknown { waited: Duration::from_secs(5) }).await,
    ];
    responses.iter().for_each(check_golden);
    let codes: BTreeSet<_> = responses.iter().map(TestResponse::code).collect();
    assert_eq!(codes, ErrorCode::ALL.iter().map(|code| code.as_str().to_owned()).collect());
}

/// The response to the eleventh message of a burst, if the limit is one per second.
async fn too_fast() -> TestResponse {
    let publish = |lines: usize| {
        let body = "{\"value\":1}\n".repeat(lines);
        let mut request = ndjson("/topics/t", body);
        request.extensions_mut().insert(remote([10, 0, 0, 1]));
        request
    };
    let api = Api::with(Options { publish_rates: RateLimiter::for_publishes(1), ..Options::default() }).await;
    api.post("/topics", r#"{"name":"t"}"#).await;
    assert_eq!(api.send(publish(10)).await.status, StatusCode::CREATED);
    let refused = api.send(publish(1)).await;
    api.check_metric(r#"repl_http_problems_total{code="publish-rate"} 1"#).await;
    refused
}

/// The response to the second new topic, if the limit is one per minute. Creating the first one again doesn't count.
async fn created_too_fast() -> TestResponse {
    let create = |name: &str| {
        let mut request = json(Method::POST, "/topics", format!("{{\"name\":\"{name}\"}}"));
        request.extensions_mut().insert(remote([10, 0, 0, 1]));
        request
    };
    let api = Api::with(Options { creation_rates: RateLimiter::for_creations(1), ..Options::default() }).await;
    assert_eq!(api.send(create("a")).await.status, StatusCode::CREATED);
    assert_eq!(api.send(create("a")).await.status, StatusCode::OK);
    let mut refused = api.send(create("b")).await;
    // It counts down from a minute.
    let wait = refused.headers.insert("retry-after", 60.into());
    assert_ne!(wait, Some(1.into()));
    api.check_metric(r#"repl_http_problems_total{code="creation-rate"} 1"#).await;
    refused
}

/// The error for a damaged row.
fn damaged() -> HistoryError {
    HistoryError::Storage(ReadError::Row(CodecError::Empty))
}

#[tokio::test]
async fn details_of_internal_errors_are_not_sent_to_clients() {
    let details = CodecError::Empty.to_string();
    let response = traced_response(damaged()).await;
    assert!(!response.text().contains(&details), "{}", response.text());
}

#[tokio::test]
async fn a_panic_becomes_an_error_response_and_the_next_request_is_served() {
    async fn panics() {
        panic!("for the test");
    }
    let routes = [("/livez", get(panics)), ("/readyz", get(async || ()))];
    let api = Api::with_routes(routes, app(Options::default()).await);
    assert_eq!(api.get("/livez").await.code(), "internal");
    assert_eq!(api.get("/readyz").await.status, StatusCode::OK);
}

#[tokio::test]
async fn the_error_for_an_unknown_path_names_the_path_but_not_the_query() {
    let api = Api::start().await;
    let response = api.get("/broker/sse?token=secret").await;
    assert!(response.text().contains("`/broker/sse`"), "{}", response.text());
    assert!(!response.text().contains("secret"), "{}", response.text());
}

#[tokio::test]
async fn an_unknown_path_and_an_unsupported_method_get_error_responses() {
    let api = Api::start().await;
    for path in ["/topics/", "/topics/a//b", "/topics/a/sse/", "/Topics", "//", "/sse/x"] {
        for method in [Method::GET, Method::POST, Method::DELETE] {
            assert_eq!(api.send(request(method, path, "")).await.code(), "route-not-found", "{path}");
        }
    }
    let response = api.send(request(Method::PUT, "/topics/a", "")).await;
    assert_eq!(
        (response.code().as_str(), response.header("allow")),
        ("method-not-allowed", "GET,HEAD,POST,PATCH,DELETE")
    );
}
