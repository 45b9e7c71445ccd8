//! A user whose session can't be checked gets public topics as a guest.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, select_all};
use reqwest::{Method, Response};

use super::Site;
use crate::support::cluster::{wait_until, with_timeout};

impl Site {
    async fn with_public_room() -> Self {
        let site =
            Self::with(&["--presence", "public", "--presence-grace", "1s", "--anonymous-publish", "public"]).await;
        site.send(Method::POST, "/topics/public", &[]).await.expect(201);
        site
    }

    async fn open_room(&self, cookie: String) -> Response {
        let url = format!("{}/sse?topic=public", self.cluster.url(0));
        let request = self.cluster.client.request(Method::GET, &url).header("cookie", cookie);
        let stream = request.timeout(Duration::from_secs(600)).send().await.expect("a response");
        assert!(stream.headers().contains_key("repl-time"), "a public topic is always served");
        stream
    }

    /// Opens the room while the application holds its response back, so that the call becomes overdue.
    async fn open_room_before_the_response(&self, cookie: &str) -> Response {
        let _held = self.hold_responses().await;
        self.open_room(cookie.to_owned()).await
    }

    /// Publishes a message, and checks that a stream of the room gets it without an earlier request to reconnect.
    async fn assert_not_asked_to_reconnect(&self, mut stream: Response) {
        self.send(Method::POST, "/topics/public", &[]).await.expect(201);

        let mut text = String::new();
        while !text.contains("createdAt") {
            let chunk = with_timeout("the stream gets the message", stream.chunk()).await;
            let chunk = chunk.expect("the stream is readable").expect("the stream stays open");
            text.push_str(&String::from_utf8_lossy(&chunk));
        }
        assert!(!text.contains("repl.move"), "{text}");
    }

    /// Keeps a stream of the public room open, and calls `on_served` for each stream. Never completes.
    async fn open_page(&self, user: usize, on_served: impl Fn()) {
        loop {
            let mut stream = self.open_room(format!("session={user}")).await;
            on_served();
            while stream.chunk().await.expect("the stream ends cleanly").is_some() {}
        }
    }

    async fn room_members(&self) -> BTreeSet<usize> {
        let presence = self.send(Method::GET, "/topics/public/presence", &[]).await.expect(200).json();
        presence["members"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|member| member["id"].as_str()?.parse().ok())
            .collect()
    }
}

async fn assert_asked_to_reconnect(stream: Response) {
    let text = with_timeout("the stream ends", stream.text()).await.expect("the stream ends cleanly");
    assert!(text.contains("repl.move"), "{text}");
}

#[tokio::test]
async fn users_served_as_guests_during_auth_overload_later_become_presence_members() {
    const USERS: usize = 30;
    let site = Site::with_public_room().await;
    let held = site.hold_responses().await;

    let served = Cell::new(0);
    let are_members = async || (site.room_members().await.len() == USERS).then_some(());
    let scenario = async {
        wait_until("a guest is served", async || (served.get() > 0).then_some(())).await;
        drop(held);
        wait_until("all users are members", are_members).await;
    };
    tokio::select! {
        () = scenario => {}
        _ = join_all((0..USERS).map(|user| site.open_page(user, || served.update(|count| count + 1)))) => {
            unreachable!("pages stay open")
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_stream_is_checked_again_after_a_late_or_failed_call_but_not_after_a_timely_refusal() {
    let site = Site::with_public_room().await;
    let guest = site.open_room("session=nobody".to_owned()).await;

    let began = Instant::now();
    let mut unchecked = Vec::new();
    for status in [502, 404] {
        site.force_response(Some((status, "")));
        unchecked.push(site.open_room(format!("session={status}")).await);
    }
    site.force_response(None);
    for cookie in ["session=0", "late=nobody"] {
        unchecked.push(site.open_room_before_the_response(cookie).await);
    }

    for stream in unchecked {
        assert_asked_to_reconnect(stream).await;
        assert!(began.elapsed() >= Duration::from_secs(30));
    }

    // If the guest had been queued too, they would have had their slot before the others.
    site.assert_not_asked_to_reconnect(guest).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_failing_application_gets_two_checks_a_second_and_all_users_are_identified_after_its_return() {
    const USERS: usize = 100;
    const FAILED_RECHECKS: usize = 30;
    let site = Site::with_public_room().await;
    site.force_response(Some((502, "")));

    // While the application fails, the node must stay at two checks a second, so 30 rechecks take 15 s. If it raised the
    // rate, as it does after successful checks, they would take only 6 s.
    let streams_by_user = RefCell::new([0; USERS]);
    let rechecks = || streams_by_user.borrow().iter().filter(|streams| **streams > 1).count();
    let scenario = async {
        wait_until("the rechecks begin", async || (rechecks() > 0).then_some(())).await;
        let (began, before) = (Instant::now(), rechecks());
        wait_until("more rechecks fail", async || (rechecks() >= before + FAILED_RECHECKS).then_some(())).await;
        assert!(began.elapsed() >= Duration::from_secs(10), "{:?}", began.elapsed());

        site.force_response(None);
        wait_until("all users are members", async || (site.room_members().await.len() == USERS).then_some(())).await;
    };

    // The pages open in turn, since a node on busy cores would shed a burst of them.
    let (site, streams) = (&site, &streams_by_user);
    let pages = (0..USERS).map(|user| async move {
        wait_until("the page's slot", async || (!streams.borrow()[..user].contains(&0)).then_some(())).await;
        site.open_page(user, || streams.borrow_mut()[user] += 1).await;
    });
    tokio::select! {
        () = scenario => {}
        _ = join_all(pages) => unreachable!("pages stay open"),
    }
}

#[tokio::test]
async fn slow_auth_calls_do_not_keep_a_disconnected_member_present() {
    let site = Site::with_public_room().await;
    let member = site.open_room("session=0".to_owned()).await;
    wait_until("the user is a member", async || site.room_members().await.contains(&0).then_some(())).await;

    // The application answers every other auth call too late. If the streams of those calls postponed presence leaves,
    // the disconnected user would stay a member for two minutes, and the wait below would time out.
    let mut unchecked = vec![site.open_room_before_the_response("session=late").await];
    drop(member);
    wait_until("the member leaves", async || {
        unchecked.push(site.open_room_before_the_response(&format!("session=late{}", unchecked.len())).await);
        site.open_room("session=nobody".to_owned()).await;
        site.room_members().await.is_empty().then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = "slow"]
async fn users_keep_their_presence_while_their_deferred_auth_checks_are_queued() {
    const USERS: usize = 16;
    let site = Site::with_public_room().await;
    let mut first_streams = Vec::new();
    for user in 0..USERS {
        first_streams.push(site.open_room(format!("earlier-session={user}")).await);
    }
    wait_until("all users are members", async || (site.room_members().await.len() == USERS).then_some(())).await;

    // Other sessions occupy all calls, so that the members' next checks are skipped.
    let held = site.hold_responses().await;
    let others = (0..100).map(|number| Box::pin(site.open_room(format!("session=other{number}"))));
    drop(select_all(others).await);

    let streams_by_user = RefCell::new([0; USERS]);
    let users_with_streams =
        |count| BTreeSet::from_iter((0..USERS).filter(|user| streams_by_user.borrow()[*user] >= count));
    let scenario = async {
        wait_until("all users are served", async || (users_with_streams(1).len() == USERS).then_some(())).await;
        drop(held);
        drop(first_streams);

        // The checks take several times the grace period.
        let always_listed = RefCell::new(BTreeSet::from_iter(0..USERS));
        wait_until("the users are checked", async || {
            let members = site.room_members().await;
            always_listed.borrow_mut().retain(|user| members.contains(user));
            (users_with_streams(2).len() == USERS).then_some(())
        })
        .await;
        assert_eq!(always_listed.borrow().len(), USERS, "{always_listed:?}");
    };
    let streams = &streams_by_user;
    tokio::select! {
        () = scenario => {}
        _ = join_all((0..USERS).map(|user| site.open_page(user, move || streams.borrow_mut()[user] += 1))) => {
            unreachable!("pages stay open")
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn deferred_auth_checks_do_not_keep_a_disconnected_user_present_while_the_auth_endpoint_fails() {
    let site = Site::with_public_room().await;
    let member = site.open_room("session=0".to_owned()).await;
    wait_until("the user is a member", async || site.room_members().await.contains(&0).then_some(())).await;
    site.force_response(Some((504, "")));

    // The first guest to be served is one whose check was skipped. Their stream ends in their slot.
    let give_a_guest_a_slot = async |wave: usize| {
        let held = site.hold_responses().await;
        let guests = (0..30).map(|number| Box::pin(site.open_room(format!("visitor={wave}-{number}"))));
        let (stream, ..) = select_all(guests).await;
        drop(held);
        stream.text().await.expect("the stream ends cleanly")
    };
    assert!(give_a_guest_a_slot(0).await.contains("repl.move"));

    drop(member);
    let guests_take_slots = async {
        for wave in 1..=usize::MAX {
            give_a_guest_a_slot(wave).await;
        }
    };
    tokio::select! {
        () = wait_until("the member leaves", async || site.room_members().await.is_empty().then_some(())) => {}
        () = guests_take_slots => unreachable!("guests keep arriving"),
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
