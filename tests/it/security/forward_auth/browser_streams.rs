//! A browser gets cookies with a redirect, which no proxy holds back, and never with an open stream.

use reqwest::{Client, Response, redirect};

use super::Site;

const BROWSER: &str = "Mozilla/5.0";
const STREAM: &str = "/sse?topic=user:ada";

impl Site {
    /// The application replaces its cookie in every response.
    async fn with_rotating_cookie() -> Self {
        let site = Self::with(&["--auth-header", "X-Original-URI"]).await;
        site.application.lock().headers = vec![("set-cookie", "session=new=ada"), ("cache-control", "no-store")];
        site
    }

    async fn open_as(&self, user_agent: &str, node: usize, path: &str, cookie: &str) -> Response {
        let client = Client::builder().no_proxy().redirect(redirect::Policy::none()).build().expect("a client");
        let request = client.get(format!("{}{path}", self.cluster.url(node))).header("user-agent", user_agent);
        request.header("cookie", cookie).header("x-original-uri", path).send().await.expect("a response")
    }

    /// Opens a stream that must be redirected with a cookie, and returns the new path.
    async fn redirected(&self, path: &str, cookie: &str) -> String {
        let response = self.open_as(BROWSER, 0, path, cookie).await;
        assert_eq!(status_and_cookie(&response), (307, true), "{path}");
        let location = response.headers()["location"].to_str().expect("a location").to_owned();
        assert_eq!(response.text().await.expect("a complete response"), "");
        format!("{}{location}", path.split('?').next().expect("a path"))
    }
}

fn status_and_cookie(response: &Response) -> (u16, bool) {
    (response.status().as_u16(), response.headers().contains_key("set-cookie"))
}

#[tokio::test]
async fn a_redirect_sets_the_cookie_and_another_node_serves_the_stream_without_a_call() {
    let mut site = Site::with_rotating_cookie().await;
    let peer = site.cluster.nodes[0].startup_info().peer.clone();
    site.cluster.add(&["--join", &peer]).await;

    for first in [STREAM, "/topics/user:ada/sse", "/topics/user:ada/sse?format=raw"] {
        let mut path = first.to_owned();
        // The second time, the browser reconnects to the URL of the redirect, as Chromium does.
        for _ in 0..2 {
            let calls = site.calls();
            path = site.redirected(&path, "session=ada").await;
            assert!(path.starts_with(first) && path.matches("handover").count() == 1, "{path}");

            let stream = site.open_as(BROWSER, 1, &path, "balancer=2; session=new=ada").await;
            assert_eq!((status_and_cookie(&stream), site.calls()), ((200, false), calls + 1), "{path}");
        }
    }
}

#[tokio::test]
async fn the_next_user_does_not_take_the_stream_of_the_previous_one_over() {
    let site = Site::with_rotating_cookie().await;
    let path = site.redirected(STREAM, "session=ada").await;
    assert_eq!(site.open_as(BROWSER, 0, &path, "session=bob").await.status(), 403);
}

/// The application may have invalidated the previous cookie, so losing the new one would sign the user out.
#[tokio::test]
async fn a_stream_that_can_not_use_its_handover_is_redirected_again_but_not_for_ever() {
    let site = Site::with_rotating_cookie().await;
    let mut path = STREAM.to_owned();
    for cookie in ["a=ada", "b=ada", "c=ada", "d=ada"] {
        path = site.redirected(&path, cookie).await;
    }
    assert_eq!(status_and_cookie(&site.open_as(BROWSER, 0, &path, "e=ada").await), (200, false));

    site.force_response(Some((500, "")));
    let path = site.redirected("/sse?topic=public", "session=ada").await;
    assert_eq!(status_and_cookie(&site.open_as(BROWSER, 0, &path, "session=new=ada").await), (200, false));
}

#[tokio::test]
async fn the_feed_of_the_console_is_redirected_like_a_stream() {
    let site = Site::start().await;
    site.application.lock().headers = vec![("set-cookie", "session=new=root")];
    let path = site.redirected("/console/feed", "session=root").await;
    assert_eq!(status_and_cookie(&site.open_as(BROWSER, 0, &path, "session=new=root").await), (200, false));
}

#[tokio::test]
async fn other_clients_and_urls_that_are_too_long_for_a_redirect_get_the_cookie_with_the_stream() {
    let site = Site::with_rotating_cookie().await;
    let long = format!("{STREAM}&padding={}", "x".repeat(3_500));
    for (user_agent, path) in [("curl/8", STREAM), (BROWSER, &long)] {
        assert_eq!(status_and_cookie(&site.open_as(user_agent, 0, path, "session=ada").await), (200, true));
    }
}
