//! The web console: its files and its SSE status stream (`/console/feed`).

use super::access::token;
use super::*;

const STATUS_STREAM: &str = "/console/feed";

async fn sample(body: &mut Body) -> Value {
    let event = next(body).await;
    let data = event.strip_prefix("data: ").and_then(|event| event.strip_suffix("\n\n")).expect("one event");
    serde_json::from_str(data).expect("JSON")
}

async fn csp(api: &Api) -> String {
    let page = api.get_raw("/console", None).await;
    assert_eq!(page.status(), StatusCode::OK);
    let header = page.headers().get("content-security-policy").expect("a policy");
    header.to_str().expect("ASCII").to_owned()
}

#[tokio::test]
async fn the_root_serves_the_landing_page_to_browsers_and_health_checks() {
    let (api, mut browser) = (Api::start().await, request(Method::GET, "/", ""));
    browser.headers_mut().insert("accept", "text/html,*/*;q=0.8".parse().expect("a value"));
    for page in [api.respond(browser).await, api.get_raw("/", None).await] {
        assert_eq!(page.status(), StatusCode::OK);
        assert!(page.headers().contains_key("content-security-policy"));
    }
}

#[tokio::test]
async fn each_file_has_its_media_type_and_no_other_file_is_served() {
    let api = Api::start().await;
    for (path, kind) in [
        ("/console", "text/html; charset=utf-8"),
        ("/console/", "text/html; charset=utf-8"),
        ("/console/console.css", "text/css; charset=utf-8"),
        ("/console/console.js", "text/javascript; charset=utf-8"),
        ("/console/icon.svg", "image/svg+xml"),
    ] {
        let file = api.get_raw(path, None).await;
        let header = |name| file.headers().get(name).and_then(|value| value.to_str().ok());
        assert_eq!(header("content-type"), Some(kind), "{path}");
        assert_eq!(header("x-content-type-options"), Some("nosniff"), "{path}");
        assert_eq!(header("referrer-policy"), Some("same-origin"), "{path}");
        assert_eq!(header("cache-control"), Some("no-cache"), "{path}");
    }
    for path in ["/console/mod.rs", "/console/..%2fCargo.toml", "/console/a/b"] {
        assert_eq!(api.get(path).await.code(), "route-not-found", "{path}");
    }
}

#[tokio::test]
async fn the_links_of_the_page_are_relative_to_its_url() {
    let api = Api::start().await;
    for (path, link) in [("/console", "\"./console/console.js\""), ("/console/", "\"../console/console.js\"")] {
        let html = read_to_end(api.get_raw(path, None).await.into_body()).await;
        assert!(html.contains(link) && !html.contains("\"/"), "{path}: {html}");
    }
}

#[tokio::test]
async fn the_page_may_connect_to_other_nodes_only_if_no_token_is_required() {
    let open = csp(&Api::start().await).await;
    assert!(open.starts_with("default-src 'none'; script-src 'self'; style-src 'self';"), "{open}");
    assert!(open.ends_with("connect-src 'self' http://127.0.0.1:7375"), "{open}");
    let with_auth = csp(&Api::with_auth(&[]).await).await;
    assert!(with_auth.ends_with("connect-src 'self'"), "{with_auth}");
}

#[tokio::test]
async fn the_status_stream_has_the_cluster_its_topics_and_the_counters() {
    let api = Api::with_topics(&["news"]).await;
    let mut body = api.get_raw(STATUS_STREAM, None).await.into_body();
    let before = sample(&mut body).await;
    assert_eq!(before.pointer("/cluster/nodes/0/role"), Some(&Value::from("leader")));
    assert_eq!(before.pointer("/node/publishes"), Some(&Value::Array(Vec::new())));

    api.post("/topics/news", r#"{"value":1}"#).await;
    api.post("/topics/none", r#"{"value":1}"#).await;
    let mut after = sample(&mut body).await;
    // A sample that took long is still recent at the next tick.
    while after == before {
        after = sample(&mut body).await;
    }
    assert!(after["timeMs"].as_u64() > before["timeMs"].as_u64());
    assert_eq!(after["topicCount"], 1);
    assert_eq!(after.pointer("/topics/0/name"), Some(&Value::from("news")));
    assert_eq!(after.pointer("/topics/0/messages"), Some(&Value::from(1)));
    assert_eq!(after.pointer("/node/position"), Some(&Value::from(1)));
    assert_eq!(after.pointer("/node/publishes/0/1"), Some(&Value::from(1)), "refused publishes don't count");
}

#[tokio::test]
async fn the_status_stream_is_for_admins_and_ends_when_their_token_is_revoked() {
    let api = Api::with_auth(&[]).await;
    assert_eq!(api.get_raw(STATUS_STREAM, None).await.status(), StatusCode::UNAUTHORIZED);
    let reader = token(&["**"], &["**"], &["**"], false);
    assert_eq!(api.get_raw(STATUS_STREAM, Some(&reader)).await.status(), StatusCode::FORBIDDEN);

    let admin = token(&[], &[], &[], true);
    let mut body = api.get_raw(STATUS_STREAM, Some(&admin)).await.into_body();
    sample(&mut body).await;
    let revoked = api.send_as(&admin, json(Method::POST, "/revocations", r#"{"subject":"ada"}"#)).await;
    assert_eq!(revoked.status, StatusCode::NO_CONTENT);
    read_to_end(body).await;
}

#[tokio::test]
async fn the_status_stream_ends_when_the_node_stops() {
    let api = Api::start().await;
    let mut body = api.get_raw(STATUS_STREAM, None).await.into_body();
    sample(&mut body).await;
    api.app().stop.cancel();
    read_to_end(body).await;
}
