//! A browser gets cookies with a redirect, which no proxy holds back, and never with an open stream.

use reqwest::{Client, Response, redirect};

use super::Site;

const BROWSER: (&str, &str) = ("user-agent", "Mozilla/5.0");
const STREAM: &str = "/sse?topic=user:ada";

impl Site {
    /// The application replaces its cookie in every response.
    async fn with_rotating_cookie() -> Self {
        let site = Self::with(&["--auth-header", "X-Original-URI"]).await;
        site.application.lock().headers = vec![("set-cookie", "session=new=ada"), ("cache-control", "no-store")];
        site
    }

    async fn open_as(&self, (name, value): (&str, &str), node: usize, path: &str, cookie: &str) -> Response {
        let client = Client::builder().no_proxy().redirect(redirect::Policy::none()).build().expect("a client");
        let request = client.get(format!("{}{path}", self.cluster.url(node))).header(name, value);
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
async fn a_stream_is_not_redirected_if_the_application_sets_no_cookie() {
    let site = Site::start().await;
    assert_eq!(status_and_cookie(&site.open_as(BROWSER, 0, STREAM, "session=ada").await), (200, false));
}

#[tokio::test]
async fn the_next_user_does_not_take_the_stream_of_the_previous_one_over() {
    let site = Site::with_rotating_cookie().await;
    let path = site.redirected(STREAM, "session=ada").await;
    assert_eq!(site.open_as(BROWSER, 0, &path, "session=bob").await.status(), 403);
}

/// Everybody has the cookie that the application sets, and Bob has written the URL that Ada's browser requests.
#[tokio::test]
async fn nothing_that_a_caller_chooses_selects_the_handover_of_another_user() {
    let site = Site::start().await;
    site.application.lock().headers = vec![("set-cookie", "locale=en"), ("cache-control", "no-store")];
    let node = site.cluster.nodes[0].startup_info().node;

    let long = format!("{STREAM}&padding={}", "x".repeat(3_500));
    let name = format!("repl-handover-{:08x}", crc32c::crc32c(long.split_once('?').expect("a query").1.as_bytes()));
    for (path, own_cookie) in [
        (format!("{STREAM}&handover={node}.42"), String::new()),
        (format!("{STREAM}&wait=0s&poll=1000000000000.0.0.{node}"), String::new()),
        (format!("{STREAM}&wait=0s&poll=1000000000001.0.0.{node}.42"), String::new()),
        (long, format!("; {name}={node}.42")),
    ] {
        let ada = site.open_as(BROWSER, 0, &path, &format!("locale=en; session=ada{own_cookie}")).await;
        assert!(ada.headers().contains_key("set-cookie"), "{path}");

        let bob = site.open_as(BROWSER, 0, &path, &format!("locale=en; session=bob{own_cookie}")).await;
        assert_eq!(bob.status(), 403, "{path}");
    }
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
async fn a_browser_is_redirected_without_its_user_agent_too_and_other_clients_get_the_cookie_with_the_stream() {
    let site = Site::with_rotating_cookie().await;
    for (header, status) in [(("sec-fetch-dest", "empty"), 307), (("user-agent", "curl/8"), 200)] {
        let response = site.open_as(header, 0, STREAM, "session=ada").await;
        assert_eq!(status_and_cookie(&response), (status, true), "{header:?}");
    }
}

#[tokio::test]
async fn a_url_that_is_too_long_to_repeat_is_redirected_with_a_cookie_that_the_application_does_not_get() {
    let mut site = Site::with_rotating_cookie().await;
    let peer = site.cluster.nodes[0].startup_info().peer.clone();
    site.cluster.add(&["--join", &peer]).await;
    let paths = ["x", "y"].map(|letter| format!("{STREAM}&padding={}", letter.repeat(3_500)));

    let mut own_cookies = Vec::new();
    for path in &paths {
        own_cookies.push(own_cookie(&site.open_as(BROWSER, 0, path, "session=ada").await));
    }
    let own_cookies = own_cookies.join("; ");
    for path in &paths {
        let stream = site.open_as(BROWSER, 1, path, &format!("{own_cookies}; session=new=ada")).await;
        assert_eq!((status_and_cookie(&stream), site.calls()), ((200, false), 2));
    }

    // This URL fits, but a parameter would lose against the cookie of an earlier redirect.
    site.application.lock().headers = vec![("set-cookie", "session=ada; samesite=none")];
    let path = format!("{STREAM}&padding={}", "z".repeat(3_000));
    let name = format!("repl-handover-{:08x}", crc32c::crc32c(path.split_once('?').expect("a query").1.as_bytes()));
    let redirect = site.open_as(BROWSER, 0, &path, &format!("{name}=1.1; a=1;b=ada; {own_cookies}")).await;
    assert!(own_cookie(&redirect).starts_with(&name));
    assert!(cookies(&redirect)[1].ends_with("; SameSite=None; Secure; Partitioned"));
    assert_eq!(site.application.lock().requests[2]["cookie"], "a=1;b=ada");
}

#[tokio::test]
async fn a_client_that_does_not_return_the_cookie_of_the_node_is_not_redirected_for_ever() {
    let site = Site::with_rotating_cookie().await;
    let path = format!("/sse?topic=public&padding={}", "x".repeat(3_500));
    for _ in 0..4 {
        for user in ["session=ada", "session=bob"] {
            own_cookie(&site.open_as(BROWSER, 0, &path, user).await);
        }
    }
    assert_eq!(status_and_cookie(&site.open_as(BROWSER, 0, &path, "session=ada").await), (200, false));
}

#[tokio::test]
async fn a_request_that_has_only_a_cookie_of_the_node_causes_no_call() {
    let site = Site::start().await;
    let guest = site.open_as(BROWSER, 0, "/sse?topic=public", "repl-handover-0badcafe=1.1").await;
    assert_eq!((guest.status().as_u16(), site.calls()), (200, 0));
}

fn cookies(response: &Response) -> Vec<&str> {
    response.headers().get_all("set-cookie").iter().map(|cookie| cookie.to_str().expect("text")).collect()
}

/// The name and value of the node's own cookie, from a redirect that keeps the URL.
fn own_cookie(redirect: &Response) -> String {
    assert_eq!((redirect.status().as_u16(), redirect.headers()["location"].as_bytes()), (307, b"#".as_slice()));
    cookies(redirect)[1].split(';').next().expect("a name and a value").to_owned()
}
