//! A response repeats only a bounded part of its request.

use super::*;
use crate::http::routes::routes;
use crate::http::{Origin, StartupGate, hub};

const RESPONSE_BYTES_MAX: usize = 4 * 1024;

/// Requests to a route, each with one oversized part.
fn oversized_requests(method: &Method, route: &str) -> Vec<Request<Body>> {
    let long = "1".repeat(4 * RESPONSE_BYTES_MAX);
    let path_with = |name: &str| {
        let segments: Vec<_> = route.split('/').map(|part| if part.starts_with('{') { name } else { part }).collect();
        segments.join("/")
    };
    let path = path_with("t");
    let mut requests = vec![json(method.clone(), &path_with(&long), "")];

    for query in ["", "match", "topic[", "topic=", "match=", "match_urlpattern=(", "after=", "user=", "subject="] {
        requests.push(json(method.clone(), &format!("{path}?{query}{long}"), ""));
    }
    for body in [r#"{"@":1}"#, r#""@""#, r#"{"value":1,"end":"@"}"#, r#"{"topic":"@"}"#, r#"{"endPermission":"@"}"#] {
        requests.push(json(method.clone(), &path, body.replace('@', &long)));
        requests.push(ndjson(&path, body.replace('@', &long)));
    }
    for (name, prefix) in [
        ("origin", "http://localhost:"),
        ("host", "a"),
        ("access-control-request-headers", "x-"),
        ("last-event-id", ""),
        ("content-type", ""),
        ("authorization", "Bearer "),
    ] {
        let request = request(method.clone(), &format!("{path}?topic=t"), "");
        requests.push(with_headers(request, &[(name, &format!("{prefix}{long}"))]));
    }
    requests
}

/// The gates of a starting node and of a serving one.
async fn gates(cors_origins: Vec<Origin>) -> [StartupGate; 2] {
    let hub = Some(Arc::new(mercure::hub()));
    let options = Options { loopback_only: false, cors_origins, hub, ..Options::default() };
    let starting = StartupGate::new(&options, false);
    let serving = StartupGate::new(&options, false);
    serving.open(Api::with(options).await);
    [starting, serving]
}

#[tokio::test]
async fn no_route_echoes_oversized_request_input_in_its_response() {
    // These pages are large whatever the request is.
    let is_page = |route: &str| matches!(route, "/metrics" | "/openapi.json");

    for gate in gates(Vec::new()).await {
        for (route, _) in routes().into_iter().chain(hub::routes()).filter(|(route, _)| !is_page(route)) {
            for method in [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::OPTIONS] {
                for (index, request) in oversized_requests(&method, route).into_iter().enumerate() {
                    let response = gate.handle(request).await.into_response();
                    let head_bytes: usize = response.headers().values().map(HeaderValue::len).sum();
                    let body_bytes = http_body::Body::size_hint(response.body()).lower();
                    let bytes = head_bytes + usize::try_from(body_bytes).expect("the body is in memory");
                    assert!(bytes <= RESPONSE_BYTES_MAX, "request {index} to {method} {route}: {bytes} bytes");
                }
            }
        }
    }
}

#[tokio::test]
async fn a_response_does_not_keep_the_buffer_of_its_request() {
    for cors_origins in [Vec::new(), vec![Origin::parse("*").expect("a wildcard")]] {
        for gate in gates(cors_origins).await {
            let buffer = Bytes::from(b"http://localhost".to_vec());
            let mut preflight = request(Method::OPTIONS, "/sse", "");
            for name in ["origin", "access-control-request-headers"] {
                preflight.headers_mut().insert(name, HeaderValue::from_maybe_shared(buffer.clone()).expect("a value"));
            }

            let response = gate.handle(preflight).await.into_response();
            assert!(buffer.is_unique());
            assert_eq!(response.headers()["access-control-allow-origin"], "http://localhost");
        }
    }
}

#[tokio::test]
async fn a_truncated_error_message_still_names_the_expected_field() {
    let api = Api::start().await;
    let response = api.post("/topics/t", format!(r#"{{"{}":1}}"#, "€".repeat(1_000))).await;
    assert!(response.text().contains("€…€") && response.text().contains("`value`"), "{}", response.text());
}
