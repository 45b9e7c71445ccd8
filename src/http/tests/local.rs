//! Which forwarded requests a node without authentication serves.

use super::mercure::hub;
use super::*;
use crate::http::{Origin, Reach};

async fn with_reach(reach: Reach) -> Api {
    let cors_origins = vec![Origin::own("https://events.example").expect("an origin")];
    Api::with(Options { reach, cors_origins, hub: Some(Arc::new(hub())), ..Options::default() }).await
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
async fn behind_a_trusted_proxy_only_health_checks_and_the_hub_are_served() {
    let api = with_reach(Reach::MachineDirectly).await;
    let forwarded = [("x-forwarded-for", "127.0.0.1")];
    for path in ["/topics", "/sse?match=**", "/metrics", "/users/ada", "/console"] {
        assert_eq!(code(&api, path, &forwarded).await, "local-only", "{path}");
    }
    for path in ["/livez", "/readyz", "/.well-known/mercure?topic=a"] {
        let response = api.respond(with_headers(request(Method::GET, path, ""), &forwarded)).await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");
    }
    assert_eq!(code(&api, "/topics", &[]).await, "");
}
