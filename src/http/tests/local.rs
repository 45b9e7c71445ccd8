//! Which requests a node without authentication serves.

use super::*;
use crate::http::{Origin, Reach};

const SHOP: &str = "https://shop.example";

async fn with_reach(reach: Reach) -> Api {
    let cors_origins =
        vec![Origin::own("https://events.example").expect("an origin"), Origin::parse(SHOP).expect("an origin")];
    Api::with(Options { reach, cors_origins, ..Options::default() }).await
}

async fn code(api: &Api, path: &str, headers: &[(&'static str, &str)]) -> String {
    api.send(with_headers(request(Method::GET, path, ""), headers)).await.code()
}

#[tokio::test]
async fn a_request_is_local_if_every_forwarded_host_and_address_is_loopback() {
    let api = with_reach(Reach::Machine).await;
    let local: [&[_]; 5] = [
        &[],
        &[("x-forwarded-for", "::1"), ("x-forwarded-host", "localhost:3000"), ("x-forwarded-proto", "http")],
        &[("x-forwarded-for", "::ffff:127.0.0.1, 127.0.0.1"), ("via", "1.1 Caddy")],
        &[("x-forwarded-host", "app.localhost:5173")],
        &[("forwarded", r#"for="[::1]:80";host=localhost;proto=http"#)],
    ];
    for headers in local {
        assert_eq!(code(&api, "/topics", headers).await, "", "{headers:?}");
    }

    let elsewhere: [&[_]; 9] = [
        &[("x-forwarded-for", "192.0.2.1")],
        &[("x-forwarded-for", "127.0.0.1, 192.0.2.1")],
        &[("x-forwarded-for", "unknown")],
        &[("x-forwarded-for", "127.0.0.1"), ("x-real-ip", "192.0.2.1")],
        &[("x-forwarded-for", "127.0.0.1"), ("x-forwarded-host", "app.example")],
        &[("forwarded", "for=127.0.0.1;host=app.example")],
        &[("host", "events.example")],
        &[("x-forwarded-proto", "https")],
        &[("via", "1.1 edge")],
    ];
    for headers in elsewhere {
        assert_eq!(code(&api, "/topics", headers).await, "local-only", "{headers:?}");
    }
}

#[tokio::test]
async fn behind_a_trusted_proxy_only_health_checks_are_served() {
    let api = with_reach(Reach::MachineDirectly).await;
    let forwarded = [("x-forwarded-for", "127.0.0.1")];
    for path in ["/topics", "/sse?match=**", "/metrics", "/users/ada", "/console"] {
        assert_eq!(code(&api, path, &forwarded).await, "local-only", "{path}");
    }
    for path in ["/livez", "/readyz"] {
        let response = api.respond(with_headers(request(Method::GET, path, ""), &forwarded)).await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");
    }
    assert_eq!(code(&api, "/topics", &[]).await, "");
}

#[tokio::test]
async fn a_web_page_from_elsewhere_is_refused_even_if_its_origin_is_listed() {
    let api = with_reach(Reach::Machine).await;
    for (page, expected) in [
        (SHOP, "local-only"),
        ("http://192.168.1.7:5173", "local-only"),
        ("http://localhost.shop.example", "local-only"),
        ("http://localhost@shop.example", "local-only"),
        ("http://localhost:5173", ""),
        ("https://app.localhost", ""),
        ("http://localhost.:3000", ""),
        ("http://[::1]:3000", ""),
        ("http://0.0.0.0:8000", ""),
        ("null", ""),
        ("file://", ""),
        ("capacitor://app.example", ""),
    ] {
        for header in ["origin", "referer"] {
            assert_eq!(code(&api, "/topics", &[(header, page)]).await, expected, "{header}: {page}");
        }
    }
    assert_eq!(code(&api, "/topics", &[("origin", "null"), ("referer", SHOP)]).await, "local-only");
    assert_eq!(code(&with_reach(Reach::Everyone).await, "/topics", &[("origin", SHOP)]).await, "");
}

#[tokio::test]
async fn a_page_from_elsewhere_may_link_to_the_console_and_the_manual_but_gets_no_data() {
    let api = with_reach(Reach::Machine).await;
    let linked = [("referer", "https://forum.example/thread/1")];
    for path in ["/", "/console", "/console/console.js", "/docs", "/docs/faq", "/readyz"] {
        let response = api.respond(with_headers(request(Method::GET, path, ""), &linked)).await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");
    }
    for path in ["/console/feed", "/console/history", "/sse?match=**", "/cluster"] {
        assert_eq!(code(&api, path, &linked).await, "local-only", "{path}");
    }
}

#[tokio::test]
async fn a_page_from_elsewhere_can_read_its_refusal_and_nothing_else() {
    let api = with_reach(Reach::Machine).await;
    let page = "https://other.example";
    let send = async |method, path, headers: &[_]| api.send(with_headers(request(method, path, ""), headers)).await;

    let preflight = [("origin", page), ("access-control-request-method", "DELETE")];
    assert_eq!(send(Method::OPTIONS, "/topics/a", &preflight).await.header("access-control-allow-origin"), page);

    let refusal = send(Method::DELETE, "/topics/a", &[("origin", page)]).await;
    assert_eq!(refusal.header("access-control-allow-origin"), page);
    assert!(refusal.text().contains("--insecure"), "{}", refusal.text());

    let console = api.respond(with_headers(request(Method::GET, "/console", ""), &preflight)).await;
    assert_eq!(console.headers().get("access-control-allow-origin"), None);
}

#[tokio::test]
async fn beside_only_a_hub_the_refusal_names_the_missing_key() {
    let auth = Api::with_auth(&[]).await.app().options.auth.clone();
    let api = Api::with(Options { auth, serves_only_hub: true, ..Options::default() }).await;
    for response in [api.get("/streams").await, api.get_as("a.b.c", "/streams").await] {
        assert_eq!(response.code(), "unauthenticated");
        assert!(response.text().contains("REPL_TOKEN_SECRET"), "{}", response.text());
    }
}
