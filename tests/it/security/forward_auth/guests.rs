//! A user whose session can't be checked gets public topics as a guest.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;

use super::Site;
use crate::support::cluster::wait_until;

impl Site {
    async fn with_public_room() -> Self {
        let site = Self::with(&["--presence", "public", "--anonymous-publish", "public"]).await;
        site.send(Method::POST, "/topics/public", &[]).await.expect(201);
        site
    }

    /// Keeps a stream of the public room open, and counts the streams that are served. Never completes.
    async fn open_page(&self, user: usize, served: &Cell<usize>) {
        let url = format!("{}/sse?topic=public", self.cluster.url(0));
        loop {
            let request = self.cluster.client.request(Method::GET, &url).header("cookie", format!("session={user}"));
            let mut stream = request.send().await.expect("a response");
            assert!(stream.headers().contains_key("repl-time"), "a public topic is always served");
            served.set(served.get() + 1);
            while stream.chunk().await.expect("the stream ends cleanly").is_some() {}
        }
    }
}

#[tokio::test]
async fn users_whose_auth_checks_were_skipped_later_become_presence_members() {
    const USERS: usize = 30;
    let site = Site::with_public_room().await;
    let held = site.hold_responses().await;

    let served = Cell::new(0);
    let are_members = async || {
        let presence = site.send(Method::GET, "/topics/public/presence", &[]).await.expect(200);
        (presence.json()["count"] == USERS).then_some(())
    };
    let scenario = async {
        wait_until("a guest is served", async || (served.get() > 0).then_some(())).await;
        drop(held);
        wait_until("all users are members", are_members).await;
    };
    tokio::select! {
        () = scenario => {}
        _ = join_all((0..USERS).map(|user| site.open_page(user, &served))) => unreachable!("pages stay open"),
    }
}

#[tokio::test]
async fn a_skipped_auth_check_counts_as_overload_only_if_its_stream_is_refused() {
    const SHEDDING_LOG: &str = "telling some to return later";
    let site = Site::with_public_room().await;
    let _held = site.hold_responses().await;
    let request_streams = async |topic: &str| {
        let url = format!("{}/sse?topic={topic}", site.cluster.url(0));
        let request = |user| {
            site.cluster.client.request(Method::GET, &url).header("cookie", format!("session={topic}{user}")).send()
        };
        join_all((0..30).map(request)).await
    };

    let _guests = request_streams("public").await;
    assert!(!site.cluster.nodes[0].log().contains(SHEDDING_LOG));

    request_streams("private").await;
    site.cluster.nodes[0].wait_for_log(SHEDDING_LOG).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_guest_keeps_their_stream_while_the_application_is_down() {
    let site = Site::with_public_room().await;
    site.force_response(Some((502, "")));
    let url = format!("{}/sse?topic=public", site.cluster.url(0));
    let request = site.cluster.client.request(Method::GET, &url).header("cookie", "session=nobody");
    let mut stream = request.timeout(Duration::from_secs(120)).send().await.expect("a response");

    // A skipped session check would get its turn long before the second heartbeat.
    let mut text = String::new();
    while text.split_once("repl.ready").is_none_or(|(_, rest)| rest.matches("\n:").count() < 2) {
        let chunk = stream.chunk().await.expect("the stream is readable").expect("the stream stays open");
        text.push_str(&String::from_utf8_lossy(&chunk));
    }
    assert!(!text.contains("repl.move"), "{text}");
}
