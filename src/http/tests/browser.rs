//! Requests from web pages: CORS, and the `Host` header.

use super::*;
use crate::http::Origin;

async fn allowed_origin(api: &Api, method: Method, origin: &str) -> Option<String> {
    let headers = [("origin", origin), ("access-control-request-method", "GET")];
    let response = api.send(with_headers(request(method, "/livez", ""), &headers)).await;
    let allowed = response.headers.get("access-control-allow-origin");
    let is_known = allowed.is_some_and(|allowed| allowed != "*" && allowed != "null");
    assert_eq!(response.headers.contains_key("access-control-allow-credentials"), is_known, "{origin}");
    let allowed = allowed?;
    Some(allowed.to_str().expect("ASCII").to_owned())
}

async fn check_origins(api: &Api, admitted: &[&str], refused: &[&str]) {
    for method in [Method::GET, Method::OPTIONS] {
        for origin in admitted {
            assert_eq!(allowed_origin(api, method.clone(), origin).await.as_deref(), Some(*origin), "{method}");
        }
        for origin in refused {
            assert_eq!(allowed_origin(api, method.clone(), origin).await, None, "{method} {origin}");
        }
    }
}

#[tokio::test]
async fn cors_allows_only_loopback_origins_by_default() {
    let local =
        ["http://localhost", "http://localhost:3000", "https://localhost", "http://127.0.0.1:8080", "https://[::1]:1"];
    let foreign = [
        "https://evil.com",
        "http://localhost.evil.com",
        "http://evil.com:7375",
        "http://localhost@evil.com",
        "ftp://localhost",
        "localhost",
        "null",
        "*",
    ];
    check_origins(&Api::start().await, &local, &foreign).await;
}

#[tokio::test]
async fn configured_origins_have_to_match_exactly() {
    let named = ["https://app.example.com", "null"];
    let cors_origins = named.map(|origin| Origin::parse(origin).expect(origin)).to_vec();
    let api = Api::with(Options { cors_origins, ..Options::default() }).await;
    let refused = ["http://app.example.com", "https://app.example.com:8443", "https://example.com", "https://evil.com"];
    check_origins(&api, &["https://app.example.com", "null", "http://localhost:1"], &refused).await;
}

#[tokio::test]
async fn a_wildcard_allows_any_origin() {
    let cors_origins = vec![Origin::parse("*").expect("a star")];
    let api = Api::with(Options { cors_origins, ..Options::default() }).await;
    assert_eq!(allowed_origin(&api, Method::GET, "https://evil.com").await.as_deref(), Some("*"));
    check_origins(&api, &["http://localhost:8000"], &[]).await;
}

#[tokio::test]
async fn custom_scheme_origins_of_apps_and_browser_extensions_can_be_allowed_for_cors() {
    let named = ["capacitor://localhost", "chrome-extension://abcdefghijklmnopabcdefghijklmnop"];
    let cors_origins = named.map(|origin| Origin::parse(origin).expect(origin)).to_vec();
    let api = Api::with(Options { cors_origins, ..Options::default() }).await;
    let refused = ["ionic://localhost", "capacitor://other", "chrome-extension://ponmlkjihgfedcbaponmlkjihgfedcba"];
    check_origins(&api, &named, &refused).await;
}

#[tokio::test]
async fn a_preflight_allows_the_headers_that_it_asks_for() {
    let api = Api::start().await;
    let headers = "authorization,idempotency-key,last-event-id,sentry-trace,x-request-id";
    let preflight = [
        ("origin", "http://localhost:3000"),
        ("access-control-request-method", "GET"),
        ("access-control-request-headers", headers),
    ];
    let response = api.send(with_headers(request(Method::OPTIONS, "/topics/t/sse", ""), &preflight)).await;
    assert_eq!(response.status, StatusCode::OK);
    assert_eq!(response.header("access-control-allow-methods"), "GET,HEAD,POST,PUT,PATCH,DELETE");
    assert_eq!(response.header("access-control-allow-headers"), headers);
    assert_eq!(response.header("access-control-max-age"), "3600");

    let cross_origin = with_headers(request(Method::GET, "/livez", ""), &[("origin", "http://localhost:3000")]);
    let response = api.send(cross_origin).await;
    assert_eq!(
        response.header("access-control-expose-headers"),
        "date,location,retry-after,www-authenticate,repl-time"
    );
    assert!(response.header("vary").contains("origin"), "{response:?}");
}

#[tokio::test]
async fn a_loopback_only_server_refuses_requests_with_an_unknown_host_header() {
    let api = Api::start().await;
    let send = async |api: &Api, host: &str| {
        let request = with_headers(request(Method::GET, "/livez", ""), &[("host", host)]);
        api.send(request).await.code()
    };
    for host in ["localhost:7375", "127.0.0.1:7375", "[::1]:7375", "localhost"] {
        assert_eq!(send(&api, host).await, "", "{host}");
    }
    for host in ["rebound.evil.com:7375", "evil.com", "10.0.0.1", "", "localhost.evil.com", "ä"] {
        assert_eq!(send(&api, host).await, "host-not-allowed", "{host}");
    }
    let duplicated = with_headers(request(Method::GET, "/livez", ""), &[("host", "localhost"), ("host", "evil.com")]);
    assert_eq!(api.send(duplicated).await.code(), "host-not-allowed", "a proxy may have checked the other one");
    let in_uri = api.get("http://evil.com/livez").await;
    assert_eq!(in_uri.code(), "host-not-allowed", "HTTP/2 has the host in its URI");

    let own = Origin::own("https://Events.example:443/hub").expect("an origin");
    let other = Origin::parse("https://app.example").expect("an origin");
    let proxied = Api::with(Options { cors_origins: vec![own, other], ..Options::default() }).await;
    for host in ["events.example", "Events.Example:8443", "localhost"] {
        assert_eq!(send(&proxied, host).await, "", "{host}");
    }
    for host in ["app.example", "events.example.evil.com", "example", "events.example:x"] {
        assert_eq!(send(&proxied, host).await, "host-not-allowed", "{host}");
    }

    let public = Api::with(Options { loopback_only: false, ..Options::default() }).await;
    assert_eq!(send(&public, "broker.example.com").await, "");
}
