//! A user whose session can't be checked gets public topics as a guest, but doesn't stay one.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::Method;

use super::Site;
use crate::cluster::wait_until;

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

    /// Opens pages, repairs the application once it has left one of them a guest, and waits until all are members.
    async fn check_that_guests_become_members(&self, users: usize, repair: impl FnOnce()) {
        let served = Cell::new(0);
        let are_members = async || {
            let presence = self.send(Method::GET, "/topics/public/presence", &[]).await.expect(200);
            (presence.json()["count"] == users).then_some(())
        };
        let scenario = async {
            wait_until("a guest is served", async || (served.get() > 0).then_some(())).await;
            repair();
            wait_until("all users are members", are_members).await;
        };
        tokio::select! {
            () = scenario => {}
            _ = join_all((0..users).map(|user| self.open_page(user, &served))) => unreachable!("pages stay open"),
        }
    }
}

#[tokio::test]
async fn users_whose_checks_were_skipped_become_members() {
    let site = Site::with_public_room().await;
    let held = site.hold_responses().await;
    site.check_that_guests_become_members(30, || drop(held)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_user_who_connected_while_the_application_was_down_becomes_a_member() {
    let site = Site::with_public_room().await;
    site.force_response(Some((502, "")));
    site.check_that_guests_become_members(1, || site.force_response(None)).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_guest_keeps_their_stream_while_the_application_is_down_and_after_it_has_recovered() {
    let site = Site::with_public_room().await;
    site.force_response(Some((502, "")));
    let url = format!("{}/sse?topic=public", site.cluster.url(0));
    let request = site.cluster.client.request(Method::GET, &url).header("cookie", "session=nobody");
    let mut stream = request.timeout(Duration::from_secs(120)).send().await.expect("a response");

    wait_until("a second check fails", async || (site.calls() >= 2).then_some(())).await;
    site.force_response(None);
    wait_until("a third check finds a guest", async || (site.calls() >= 3).then_some(())).await;

    // The heartbeat that follows this message shows that the node has had time to act on the last check.
    site.send(Method::POST, "/topics/public", &[]).await.expect(201);
    let mut text = String::new();
    while !text.split_once(r#""value":1"#).is_some_and(|(_, rest)| rest.contains("\n:")) {
        let chunk = stream.chunk().await.expect("the stream is readable").expect("the stream stays open");
        text.push_str(&String::from_utf8_lossy(&chunk));
    }
    assert!(!text.contains("repl.move"), "{text}");
}
