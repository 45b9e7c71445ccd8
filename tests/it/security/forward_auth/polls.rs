//! A series of polls reuses a result that may not be cached.

use std::time::Duration;

use reqwest::Method;

use super::Site;
use crate::support::cluster::{Parser, wait_until, within};

const CONTINUED: &str = "wait=0s&poll=1000000000000.0.0";

impl Site {
    async fn without_caching() -> Self {
        let site = Self::start().await;
        site.application.lock().headers = vec![("cache-control", "no-store")];
        site
    }

    async fn causes_call(&self, path: &str, cookie: &str) -> bool {
        let before = self.calls();
        self.send(Method::HEAD, path, &[("cookie", cookie)]).await;
        self.calls() > before
    }

    async fn poll(&self, node: usize, cookie: &str, next: &str) -> reqwest::Response {
        let url = format!("{}/sse?topic=user:ada&wait=50s&poll={next}", self.cluster.url(node));
        self.cluster.client.request(Method::GET, &url).header("cookie", cookie).send().await.expect("a response")
    }

    async fn poll_until_reused(&self, path: &str, cookie: &str) {
        wait_until("a poll causes no call", async || (!self.causes_call(path, cookie).await).then_some(())).await;
    }
}

#[tokio::test]
async fn an_auth_result_is_reused_only_by_follow_up_polls_with_the_same_headers_and_topics() {
    let site = Site::without_caching().await;
    let poll = format!("/sse?topic=public&{CONTINUED}");
    for cookie in ["session=nobody", "session=ada"] {
        site.poll_until_reused(&poll, cookie).await;

        assert!(site.causes_call(&poll, &format!("a=b; {cookie}")).await);
        for other in [
            "/sse?topic=public&wait=0s",
            "/sse?topic=public&wait=0s&poll=",
            "/sse?topic=public&wait=0s&poll=1000000000001.0.0",
            "/sse?topic=public&poll=1000000000000.0.0",
            &format!("{poll}&presence=public"),
            &format!("/topics/public/messages?topic=public&{CONTINUED}"),
        ] {
            assert!(site.causes_call(other, cookie).await, "{other}");
        }
    }
}

#[tokio::test]
async fn polls_stop_reusing_an_auth_result_after_a_revocation_or_a_sign_out() {
    let site = Site::without_caching().await;
    let poll = format!("/sse?topic=user:ada&{CONTINUED}");

    site.poll_until_reused(&poll, "first=ada").await;
    site.force_response(Some((401, "")));
    assert_eq!(site.publish("first=ada").await, 401);
    site.send(Method::GET, &poll, &[("cookie", "first=ada")]).await.expect(401);

    site.force_response(None);
    site.poll_until_reused(&poll, "second=ada").await;
    site.send(Method::POST, "/revocations", &[("x-api-key", "root")]).await.expect(204);
    assert!(site.causes_call(&poll, "second=ada").await);
}

/// The application replaces its cookie in every response, and a load balancer alternates between two nodes.
#[tokio::test]
async fn a_poll_that_sets_a_cookie_ends_at_once_and_the_next_one_waits_without_a_call() {
    let mut site = Site::start().await;
    let peer = site.cluster.nodes[0].startup_info().peer.clone();
    site.cluster.add(&["--join", &peer]).await;

    let mut cookie = "session=ada";
    let mut next = "1000000000000.0.0".to_owned();
    for (calls, set_cookie) in (1..).zip(["session=1=ada; Path=/", "session=2=ada; Path=/"]) {
        site.application.lock().headers = vec![("set-cookie", set_cookie), ("cache-control", "no-store")];

        let renewing = site.poll(0, cookie, &next).await;
        assert_eq!(renewing.headers()["set-cookie"], set_cookie);
        next = within(Duration::from_secs(40), "the poll ends before its wait of 50 s", next_poll(renewing)).await;
        cookie = set_cookie.split(';').next().expect("a pair");

        let waiting = site.poll(1, cookie, &next).await;
        assert_eq!((waiting.headers().get("set-cookie"), site.calls()), (None, calls));
        site.send(Method::POST, "/topics/user:ada", &[("x-api-key", "ada")]).await.expect(201);
        site.application.lock().requests.truncate(calls);
        next = next_poll(waiting).await;
    }
}

#[tokio::test]
async fn a_poll_whose_handover_is_lost_sets_the_new_cookie() {
    let site = Site::start().await;
    site.application.lock().headers = vec![("set-cookie", "session=new=ada"), ("cache-control", "no-store")];
    let next = next_poll(site.poll(0, "session=ada", "1000000000000.0.0").await).await;
    drop(site.poll(0, "session=new=ada", &next).await);

    let repeated = site.poll(0, "session=new=ada", &next).await;
    assert_eq!(repeated.headers()["set-cookie"], "session=new=ada");
}

/// Reads a poll to its end, and returns its `next`.
async fn next_poll(response: reqwest::Response) -> String {
    let events = Parser::default().feed(&response.bytes().await.expect("a body"));
    events.last().expect("an event").json()["next"].as_str().expect("a complete poll").to_owned()
}
