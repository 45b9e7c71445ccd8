//! When a node asks the application about a session, and what it does with each response.

use futures_util::future::join_all;
use reqwest::Method;

use super::Site;
use crate::support::cluster::wait_until;

#[tokio::test]
async fn the_auth_endpoint_is_called_once_per_session_and_its_claims_apply() {
    let site = Site::start().await;
    assert_eq!(join_all((0..20).map(|_| site.publish("city=Orléans; session=ada"))).await, [201; 20]);
    assert_eq!(site.calls(), 1);
    site.send(Method::HEAD, "/sse?topic=public", &[("cookie", "session=ada")]).await.expect(200);
    assert_eq!([site.publish("session=eve").await, site.publish("session=nobody").await], [404, 401]);
    for header in [("x-api-key", "ada"), ("authorization", "Bearer ada")] {
        site.send(Method::POST, "/topics/user:ada", &[header]).await.expect(201);
    }
    let before = site.calls();
    site.send(Method::POST, "/topics/user:ada", &[]).await.expect(401);
    assert_eq!(site.calls(), before, "there is nothing to ask about");

    let headers = [("cookie", "a=b"), ("cookie", "session=nobody"), ("x-forwarded-user", "root")];
    site.send(Method::GET, "/topics", &headers).await.expect(200);
    let forwarded = site.application.lock().requests.pop().expect("a request");
    assert!(
        forwarded["cookie"] == "a=b; session=nobody" && !forwarded.contains_key("x-forwarded-user"),
        "{forwarded:?}"
    );
}

#[tokio::test]
async fn pages_of_other_origins_can_not_use_a_session() {
    let site = Site::start().await;
    assert_eq!(site.publish("session=ada").await, 201);
    for credential in [("cookie", "session=ada"), ("authorization", "Bearer ada"), ("x-api-key", "ada")] {
        for page in [("origin", "https://other.example"), ("sec-fetch-site", "cross-site")] {
            let response = site.send(Method::POST, "/topics/user:ada", &[credential, page]).await;
            assert_eq!(response.code().as_deref(), Some("origin-not-allowed"), "{credential:?} {page:?}");
        }
    }
    assert_eq!(site.calls(), 1);
}

#[tokio::test]
async fn while_the_application_fails_new_sessions_are_refused_and_streams_are_told_to_retry() {
    let site = Site::start().await;
    assert_eq!(site.publish("known=ada").await, 201);
    let large = " ".repeat(40_000);
    for failure in [(500, ""), (408, ""), (301, ""), (200, "<html>"), (200, &large), (200, r#"{"sub":"ada"}"#)] {
        site.force_response(Some(failure));
        assert_eq!([site.publish("session=ada").await, site.publish("known=ada").await], [503, 201], "{}", failure.0);
    }
    let stream =
        site.send(Method::GET, "/sse?topic=user:ada&after=earliest", &[("cookie", "session=ada")]).await.expect(200);
    assert!(stream.text.contains("retry:") && !stream.text.contains("data:"), "{stream:?}");
    site.cluster.nodes[0].wait_for_log("Node 1 gets no response, or an error, from the auth URL").await;
    site.cluster.nodes[0].wait_for_log("Node 1 can't use a response of the auth URL").await;
    let status = async || site.cluster.nodes[0].admin(&["status"]).await;
    wait_until("the cause is named", async || status().await.contains("`exp` is missing").then_some(())).await;
    site.force_response(None);
    assert_eq!(site.publish("session=ada").await, 201);
    assert!(!site.cluster.nodes[0].log().contains("session=ada"));
}

#[tokio::test]
#[ignore = "slow"]
async fn no_user_loses_presence_while_auth_calls_are_queued_at_another_node() {
    let mut site = Site::with(&["--presence", "user:*", "--presence-grace", "3s"]).await;
    assert_eq!(site.publish("session=ada").await, 201);
    let other = site.cluster.join().await;
    site.cluster.wait_for_views("both are up", |view| view.ids(|node| node.state == "up").len() == 2).await;
    let request = site.cluster.client.request(Method::GET, &format!("{}/sse?topic=user:ada", site.cluster.url(other)));
    let request = request.header("cookie", "session=ada");
    let is_online = async || {
        let presence = site.send(Method::GET, "/topics/user:ada/presence", &[("cookie", "session=ada")]).await;
        presence.expect(200).json()["members"][0]["id"] == "ada"
    };
    let stream = wait_until("a stream is served", async || {
        let mut stream = request.try_clone()?.send().await.ok()?;
        while !String::from_utf8_lossy(&stream.chunk().await.ok()??).contains("repl.ready") {}
        Some(stream)
    })
    .await;
    wait_until("Ada is online", async || is_online().await.then_some(())).await;

    // The application hangs, so each wave outlasts the grace period, and most of it never gets its turn.
    site.force_response(Some((408, "")));
    let wave = async || {
        let open = async |number| {
            site.send(Method::GET, "/sse?topic=user:x", &[("cookie", &format!("session={number}"))]).await.expect(200)
        };
        assert!(join_all((0..100).map(open)).await.iter().all(|response| response.text.contains("retry:")));
    };
    wait_until("sessions are turned away", async || {
        wave().await;
        site.cluster.nodes[0].log().contains("telling some to return later").then_some(())
    })
    .await;
    drop(stream);
    wave().await;
    wave().await;
    assert!(is_online().await, "she may be among those who wait");
    site.force_response(None);
    wait_until("Ada leaves", async || (!is_online().await).then_some(())).await;
}

#[tokio::test]
async fn the_auth_endpoint_is_called_again_after_a_session_expires_or_is_revoked() {
    let site = Site::start().await;
    let brief = [("cookie", "session=brief")];
    let stream = site.send(Method::GET, "/sse?topic=user:brief", &brief).await.expect(200);
    // This event ends a stream whose credentials have expired.
    assert!(stream.text.contains("repl.auth"), "{stream:?}");
    assert_eq!(site.publish("session=ada").await, 201);
    site.send(Method::POST, "/revocations", &[("x-api-key", "root")]).await.expect(204);
    site.force_response(Some((403, "")));
    assert_eq!(site.publish("session=ada").await, 401);
    site.send(Method::GET, "/sse?topic=user:brief", &brief).await.expect(401);
    site.force_response(None);
    assert_eq!(site.publish("session=ada").await, 201);
}

#[tokio::test]
async fn a_redirect_to_the_login_page_means_not_signed_in() {
    let site = Site::start().await;
    site.force_response(Some((302, "")));
    assert_eq!(site.publish("session=ada").await, 401);
}

#[tokio::test]
async fn a_request_that_anonymous_rights_cover_is_served_whatever_its_cookies() {
    let site = Site::with(&["--anonymous-publish", "public"]).await;
    site.send(Method::POST, "/topics/public", &[]).await.expect(201);
    let (session, stale) = (("cookie", "session=ada"), ("cookie", "__Secure-repl_token=a.b.c"));
    for (application, headers, refusal) in [
        (502, vec![session], 503),
        (401, vec![stale], 401),
        (200, vec![session, ("origin", "https://other.example")], 403),
    ] {
        site.force_response(Some((application, "")));
        let status = async |path| site.send(Method::GET, path, &headers).await.status;
        assert_eq!(status("/topics/public/messages").await, 200);
        // The user might see more of these than an anonymous client.
        for path in ["/topics/user:ada/messages", "/topics", "/cluster"] {
            assert_eq!(status(path).await, refusal, "{path}");
        }
        let opens = async |path: &str| {
            let request = site.cluster.client.request(Method::GET, &format!("{}{path}", site.cluster.url(0)));
            let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
            let (mut response, mut text) = (request.send().await.expect("a response"), Vec::new());
            while !String::from_utf8_lossy(&text).contains("repl.ready") {
                let Some(chunk) = response.chunk().await.expect("a body") else { return false };
                text.extend(chunk);
            }
            true
        };
        assert!(opens("/sse?topic=public").await && opens("/topics/public/sse").await);
        assert!(!opens("/sse?match=**").await && !opens("/sse?topic=public&topic=user:ada").await);
    }
    site.force_response(Some((401, "")));
    site.send(Method::GET, "/topics/public/messages", &[("authorization", "Bearer a.b.c")]).await.expect(401);
}

#[tokio::test]
async fn cookies_that_the_application_sets_reach_only_the_request_that_caused_the_auth_call() {
    let site = Site::start().await;
    site.application.lock().headers = vec![("set-cookie", "session=new"), ("set-cookie", "remember=new")];
    let cookies = async |cookie: &str| {
        let request = site.cluster.client.request(Method::GET, &format!("{}/sse?topic=user:ada", site.cluster.url(0)));
        let response = request.header("cookie", cookie).send().await.expect("a response");
        (response.status().as_u16(), response.headers().get_all("set-cookie").iter().count())
    };
    let mut responses = join_all((0..10).map(|_| cookies("session=ada"))).await;
    responses.sort_unstable();
    assert_eq!(responses, [[(200, 0)].repeat(9), vec![(200, 2)]].concat());
    assert_eq!(cookies("session=nobody").await, (401, 2));
}

#[tokio::test]
async fn an_auth_response_with_cache_control_no_store_is_not_cached() {
    let site = Site::start().await;
    site.application.lock().headers = vec![("cache-control", "no-store")];
    assert_eq!(site.publish("session=ada").await, 201);
    site.force_response(Some((401, "")));
    assert_eq!(site.publish("session=ada").await, 401);
}

#[tokio::test]
async fn auth_calls_carry_the_host_from_a_trusted_proxy_and_responses_are_not_shared_between_hosts() {
    for (arguments, expected) in [
        (&[][..], [None, None]),
        (&["--trusted-proxy", "127.0.0.1"], [Some("a.example"), Some("b.example")]),
        (&["--auth-site", "https://app.example"], [Some("app.example"), Some("app.example")]),
    ] {
        let site = Site::with(arguments).await;
        for (host, expected) in ["a.example", "b.example"].into_iter().zip(expected) {
            let headers = [("x-api-key", "ada"), ("x-forwarded-host", host), ("x-forwarded-proto", "https")];
            site.send(Method::POST, "/topics/user:ada", &headers).await.expect(201);
            let told = site.application.lock().requests.last().cloned().expect("a request");
            let told = |name| told.get(name).map(|value| value.to_str().expect("text").to_owned());
            assert_eq!(told("x-forwarded-host").as_deref(), expected);
            assert_eq!(told("x-forwarded-proto").as_deref(), expected.map(|_| "https"));
            assert!(expected.is_none() || told("host").as_deref() == expected);
        }
    }
}

#[tokio::test]
async fn subdomains_of_a_site_may_use_a_session_and_look_alikes_may_not() {
    let site = Site::with(&["--cors-origin", "https://*.app.example"]).await;
    for (origin, status) in [("https://acme.app.example", 201), ("https://otherapp.example", 403)] {
        site.send(Method::POST, "/topics/user:ada", &[("cookie", "session=ada"), ("origin", origin)])
            .await
            .expect(status);
    }
}

#[tokio::test]
async fn a_late_auth_response_serves_the_retried_request_and_is_cached_only_if_its_headers_allow_it() {
    let late_response = async |cache_control, afterwards| {
        let site = Site::start().await;
        site.application.lock().headers = vec![("cache-control", cache_control)];
        let held = site.hold_responses().await;
        assert_eq!(site.publish("session=ada").await, 503);
        // The second call never ends, so only the first can serve the retry.
        site.force_response(Some((408, "")));
        let release = async {
            wait_until("the retry has arrived", async || (site.calls() == 2).then_some(())).await;
            drop(held);
        };
        assert_eq!(tokio::join!(site.publish("session=ada"), release).0, 201, "{cache_control}");
        site.force_response(Some((401, "")));
        assert_eq!(site.publish("session=ada").await, afterwards, "{cache_control}");
    };
    tokio::join!(late_response("private", 201), late_response("no-cache", 401), late_response("max-age=2", 401));
}

#[tokio::test]
async fn a_408_timeout_from_the_auth_endpoint_is_not_cached() {
    let site = Site::start().await;
    site.force_response(Some((408, "")));
    assert_eq!([site.publish("session=ada").await, site.publish("session=ada").await], [503, 503]);
    site.force_response(None);
    assert_eq!(site.publish("session=ada").await, 201);
}

#[tokio::test]
async fn one_failing_session_does_not_lower_the_concurrency_limit_for_other_auth_calls() {
    let site = Site::start().await;
    site.force_response(Some((500, "")));
    for _ in 0..6 {
        assert_eq!(site.publish("session=broken").await, 503);
    }
    site.force_response(Some((401, "")));
    let held = site.hold_responses().await;
    let send = async |number| {
        let cookie = format!("session={number}");
        match number % 2 {
            0 => site.publish(&cookie).await,
            _ => site.send(Method::GET, "/topics/user:ada/sse?format=raw", &[("cookie", &cookie)]).await.status,
        }
    };
    let release = async {
        wait_until("all calls run at once", async || (site.calls() == 6 + 20).then_some(())).await;
        drop(held);
    };
    tokio::join!(join_all((0..20).map(send)), release);
}

#[tokio::test]
async fn auth_calls_keep_their_concurrency_permits_after_their_requests_have_given_up() {
    let site = Site::start().await;
    let _held = site.hold_responses().await;
    for wave in 0..2 {
        let open = async |number| {
            site.send(Method::GET, "/sse?topic=user:x", &[("cookie", &format!("session={wave}-{number}"))]).await
        };
        assert!(join_all((0..20).map(open)).await.iter().all(|response| response.text.contains("retry:")));
    }
    assert!((17..32).contains(&site.calls()), "16 calls, and then only probes: {}", site.calls());
}

#[tokio::test]
async fn at_the_connection_limit_new_proxied_streams_are_told_to_retry_without_an_auth_call() {
    let site = Site::with(&["--trusted-proxy", "127.0.0.1", "--max-connections", "8"]).await;
    let url = format!("{}/sse?topic=user:ada", site.cluster.url(0));
    let open = async |number: usize| {
        let request = site.cluster.client.request(Method::GET, &url).header("cookie", format!("session{number}=ada"));
        // Like nginx without `keepalive`, so that the pool leaves no spare connections in the reserve of two.
        request.header("connection", "close").send().await.expect("the connection is not just closed")
    };
    let mut streams = Vec::new();
    for number in 0..6 {
        streams.push(open(number).await);
    }
    for response in join_all((6..100).map(open)).await {
        assert_eq!(response.status(), 200);
        assert!(response.text().await.expect("a complete response").contains("retry:"));
    }
    assert_eq!(site.calls(), 6);
    assert_eq!(site.publish("session0=ada").await, 201);
}
