//! A node asks the application again before it rejects a request on a cached response.

use std::sync::Arc;
use std::time::Instant;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

use super::Site;
use crate::support::cluster::wait_until;

const ADA: &str = "session=ada";

impl Site {
    /// Starts a site whose node has cached the session [`ADA`].
    async fn with_cached_session() -> Self {
        let site = Self::start().await;
        assert_eq!(site.publish(ADA).await, 201);
        site
    }

    /// Makes the application give every session these permissions.
    fn grant(&self, permissions: &Value) {
        let claims = json!({ "sub": "ada", "exp": jiff::Timestamp::now().as_second() + 600, "repl": permissions });
        self.force_response(Some((200, &claims.to_string())));
    }

    /// Returns the status of Ada's request for a stream.
    async fn open(&self, topic: &str) -> u16 {
        self.send(Method::HEAD, &format!("/sse?topic={topic}"), &[("cookie", ADA)]).await.status
    }

    async fn wait_for_calls(&self, calls: usize) {
        wait_until("the application is called", async || (self.calls() >= calls).then_some(())).await;
    }
}

#[tokio::test]
async fn a_request_for_a_newly_granted_topic_refreshes_the_cached_auth_response() {
    let site = Site::start().await;
    site.application.lock().headers = vec![("set-cookie", "session=new")];
    let lines = format!("{}\n", json!({ "topic": "doc", "value": "x".repeat(50_000) })).repeat(4);
    let requests = [
        (Method::POST, "/topics", r#"{"name":"doc"}"#, 201),
        (Method::POST, "/topics/doc", r#"{"value":1}"#, 201),
        (Method::POST, "/messages", &lines, 201),
        (Method::POST, "/tickets", r#"{"topics":["doc"]}"#, 201),
        (Method::GET, "/topics/doc/messages", "", 200),
        (Method::GET, "/sse?topic=doc", "", 200),
        (Method::GET, "/sse?presence=doc", "", 200),
        (Method::GET, "/sse?topic=other", "", 403),
        (Method::GET, "/topics/other", "", 404),
    ];
    for (number, (method, path, body, status)) in requests.into_iter().enumerate() {
        let cookie = format!("session={number}");
        site.grant(&json!({ "publish": ["user:ada"], "manage": ["user:ada"] }));
        assert_eq!(site.publish(&cookie).await, 201);

        site.grant(&json!({ "subscribe": ["doc"], "publish": ["doc"], "manage": ["doc"] }));
        let request = site
            .cluster
            .client
            .request(method, &format!("{}{path}", site.cluster.url(0)))
            .header("content-type", if path == "/messages" { "application/x-ndjson" } else { "application/json" })
            .header("cookie", cookie)
            .header("origin", "https://app.example");
        let response = request.body(body.to_owned()).send().await.expect("a response");
        assert_eq!(response.status(), status, "{path}");
        assert!(response.headers().contains_key("set-cookie"), "{path}");
        assert_eq!(site.calls(), 2 * (number + 1), "{path}");
    }

    let calls = site.calls();
    let topic = site.send(Method::GET, "/topics/doc", &[("cookie", "session=0")]).await.expect(200).json();
    assert_eq!(topic["messages"], 5, "each message is stored once");
    assert_eq!(site.calls(), calls, "the new response is cached");
}

#[tokio::test]
async fn a_request_is_not_rejected_based_on_an_auth_call_that_began_before_it() {
    let site = Site::with_cached_session().await;
    let held = site.hold_responses().await;
    let grant_and_open = async {
        site.wait_for_calls(2).await;
        site.grant(&json!({ "subscribe": ["doc"] }));
        site.open("doc").await
    };
    let release = async {
        site.wait_for_calls(3).await;
        drop(held);
    };
    assert_eq!(tokio::join!(site.open("doc"), grant_and_open, release), (403, 200, ()));
}

#[tokio::test]
async fn forbidden_requests_refresh_the_cached_auth_response_at_most_once_a_second() {
    let site = Site::start().await;
    assert_eq!((site.open("doc").await, site.calls()), (403, 1), "a fresh response is final");

    let began = Instant::now();
    for _ in 0..2 {
        assert_eq!(join_all((0..20).map(|_| site.open("doc"))).await, [403; 20]);
    }
    let refreshes = site.calls() as u64 - 1;
    assert!((2..=began.elapsed().as_secs() + 1).contains(&refreshes), "{refreshes} in {:?}", began.elapsed());
}

#[tokio::test]
async fn a_cached_auth_response_is_used_while_the_application_fails_but_not_after_a_sign_out() {
    let site = Site::with_cached_session().await;
    for failure in [500, 408] {
        site.force_response(Some((failure, "")));
        assert_eq!([site.open("doc").await, site.publish(ADA).await], [403, 201], "{failure}");
    }
    site.force_response(Some((401, "")));
    assert_eq!([site.open("doc").await, site.publish(ADA).await], [401, 401]);
}

#[tokio::test]
async fn a_slow_auth_response_does_not_undo_a_later_sign_out() {
    let site = Site::with_cached_session().await;
    let held = site.hold_responses().await;
    let sign_out = async {
        site.wait_for_calls(2).await;
        site.application.lock().gate = Arc::default();
        site.force_response(Some((401, "")));
        assert_eq!(site.open("doc").await, 401);
        drop(held);
    };
    tokio::join!(site.open("doc"), sign_out);
    assert_eq!(site.publish(ADA).await, 401);
}
