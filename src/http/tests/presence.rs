//! Presence: members are the users subscribed to a topic, watchers the streams that receive joins and leaves.

use axum::extract::FromRequestParts;
use serde_json::json;

use super::access::{new_token, patterns, sign, with_token_rules};
use super::*;
use crate::auth::{TokenRules, UnsignedToken};
use crate::domain::{JsonText, MemberData};
use crate::http::routes::recheck_interval::{PresenceRecheck, RecheckInterval};

/// Opens a stream, and reads it until it is live.
pub(super) async fn open(api: &Api, path: &str) -> (Body, String) {
    let response = api.get_raw(path, None).await;
    assert_eq!(response.status(), StatusCode::OK, "{path}");
    let mut body = response.into_body();
    let text = read_until(&mut body, "event: repl.ready\n").await;
    (body, text)
}

/// The data of the presence events in a piece of a stream.
pub(super) fn presence(text: &str) -> Vec<Value> {
    let mut found = Vec::new();
    let mut is_presence = false;
    for line in text.lines() {
        if let Some(event) = line.strip_prefix("event: ") {
            is_presence = event == "repl.presence";
        } else if let Some(data) = line.strip_prefix("data: ").filter(|_| is_presence) {
            found.push(serde_json::from_str(data).expect("JSON"));
        }
    }
    found
}

pub(super) fn ids(members: &Value) -> Vec<&str> {
    members.as_array().expect("a list").iter().map(|member| member["id"].as_str().unwrap_or_default()).collect()
}

pub(super) async fn with_room() -> Api {
    let api = Api::start().await;
    let room = api.post("/topics", r#"{"name":"room","presence":true}"#).await;
    assert_eq!((room.status, room.at("/presence")), (StatusCode::CREATED, json!(true)));
    api
}

async fn with_recheck(presence_recheck: PresenceRecheck) -> Api {
    Api::with(Options { presence_recheck, ..Options::default() }).await
}

#[tokio::test]
async fn a_presence_recheck_closes_only_the_streams_of_members_whose_clients_can_reconnect() {
    let api = with_recheck(PresenceRecheck::Every(Duration::from_millis(50))).await;
    for name in ["room", "plain"] {
        api.post("/topics", json!({ "name": name, "presence": name == "room" }).to_string()).await;
    }
    // A body does nothing until it is read.
    let mut others = Vec::new();
    for path in
        ["/sse?topic=room", "/sse?match=*&as=bob", "/sse?topic=plain&as=bob", "/topics/room/sse?format=raw&as=bob"]
    {
        others.push((path, api.get_raw(path, None).await.into_body()));
    }
    for path in ["/sse?topic=room&as=ada", "/topics/room/sse?as=ada"] {
        let text = read_to_end(api.get_raw(path, None).await.into_body()).await;
        assert!(text.contains("retry: 250\nevent: repl.move\n") && text.contains(r#""nodes":[]"#), "{text}");
    }
    for value in ["first", "second"] {
        for topic in ["room", "plain"] {
            api.post(&format!("/topics/{topic}"), json!({ "value": value }).to_string()).await;
        }
        for (path, body) in &mut others {
            assert!(!read_until(body, value).await.contains("retry: 250\n"), "{path}");
        }
    }
}

#[tokio::test]
async fn a_presence_recheck_skips_a_stream_whose_reconnect_would_get_404() {
    let api = with_recheck(PresenceRecheck::Every(Duration::from_millis(50))).await;
    api.put("/policies/room", r#"{"presence":true,"autoCreate":true}"#).await;
    let mut spared = api.get_raw("/topics/room/sse?as=ada", None).await.into_body();
    api.put("/policies/room", r#"{"presence":true,"autoCreate":false}"#).await;
    assert_eq!(api.get_raw("/topics/room/sse?as=ada", None).await.status(), StatusCode::NOT_FOUND);
    read_to_end(api.get_raw("/sse?topic=room&as=bob", None).await.into_body()).await;
    assert!(!read_until(&mut spared, "event: repl.ready\n").await.contains("repl.move"));
    api.post("/topics", r#"{"name":"room"}"#).await;
    assert!(read_to_end(spared).await.contains("repl.move"));
}

#[tokio::test]
async fn a_proxy_can_request_presence_rechecks_with_a_header() {
    let api = with_room().await;
    let asking = |interval| {
        with_headers(request(Method::GET, "/sse?topic=room&as=ada", ""), &[("repl-presence-recheck", interval)])
    };
    assert!(read_to_end(api.respond(asking("1s")).await.into_body()).await.contains("event: repl.move\n"));
    for interval in ["50", "0s", "-1m", "9999999h", "soon"] {
        let response = api.send(asking(interval)).await;
        assert!(response.status == StatusCode::BAD_REQUEST && response.text().contains("Recheck"), "{interval}");
    }
}

#[tokio::test]
async fn presence_watchers_get_the_member_list_and_then_each_join_and_leave() {
    let api = with_room().await;
    let (mut watcher, text) = open(&api, "/sse?presence=room&user=ada").await;
    let [roster, ada] = presence(&text).try_into().expect("two events");
    assert_eq!((&roster["topic"], &roster["members"]), (&json!("room"), &json!([])));
    assert_eq!((&ada["user"], &ada["online"], ada.get("since")), (&json!("ada"), &json!(false), None));

    let (stream, _) = open(&api, "/sse?topic=room&as=ada").await;
    let text = read_until(&mut watcher, "\"online\":true").await;
    let [change, status] = presence(&text).try_into().expect("two events");
    assert_eq!((ids(&change["joined"]), &change["left"]), (vec!["ada"], &json!([])));
    assert!(change["version"].as_u64() > roster["version"].as_u64());
    assert_eq!((&status["user"], &status["since"]), (&json!("ada"), &change["joined"][0]["since"]));

    // Subscribing to the topic by name is enough to become a member. Later watchers see her, too.
    let (_later, text) = open(&api, "/topics/room/sse?as=bob").await;
    assert_eq!(presence(&text), Vec::<Value>::new(), "subscribers aren't watchers");
    read_until(&mut watcher, "\"bob\"").await;
    let (_third, text) = open(&api, "/sse?presence=room").await;
    assert_eq!(ids(&presence(&text)[0]["members"]), ["ada", "bob"]);

    drop(stream);
    let text = read_until(&mut watcher, "\"online\":false").await;
    assert_eq!(presence(&text)[0]["left"], json!(["ada"]));
}

#[tokio::test]
async fn the_presence_endpoints_list_the_members_of_a_topic_and_the_topics_of_a_user() {
    let api = with_room().await;
    api.post("/topics", r#"{"name":"plain"}"#).await;
    let (mut watcher, _) = open(&api, "/sse?presence=room").await;
    let mut streams = Vec::new();
    for user in ["ada", "bob", "carl%20x"] {
        streams.push(open(&api, &format!("/sse?topic=room&topic=plain&as={user}")).await);
    }
    // Subscribing by pattern doesn't make the user a member.
    let (_by_pattern, _) = open(&api, "/sse?match=**&as=eve").await;
    let text = read_until(&mut watcher, "carl x").await;
    assert!(!text.contains("\"eve\""), "{text}");

    let page = api.get("/topics/room/presence?limit=2").await;
    assert_eq!(
        (ids(&page.at("/members")), page.at("/count"), page.at("/next")),
        (vec!["ada", "bob"], json!(3), json!("bob"))
    );
    let rest = api.get("/topics/room/presence?limit=2&after=bob").await;
    assert_eq!((ids(&rest.at("/members")), rest.json().get("next")), (vec!["carl x"], None));

    let user = api.get("/users/carl%20x/presence").await;
    assert_eq!(
        (user.at("/online"), user.at("/topics/0/topic"), user.at("/topics/0/nodes")),
        (json!(true), json!("room"), json!([1]))
    );
    assert_eq!(user.at("/topics").as_array().map(Vec::len), Some(1), "the other topic has no presence");
    let nobody = api.get("/users/eve/presence").await;
    assert_eq!(nobody.json(), json!({"id": "eve", "online": false, "topics": []}));
    assert_eq!(api.get("/topics/plain/presence").await.code(), "presence-off");
    assert_eq!(api.get("/topics/none/presence").await.code(), "topic-not-found");

    // Presence can be turned on later, and off.
    api.patch("/topics/plain", r#"{"presence":true}"#).await;
    let (mut plain, _) = open(&api, "/sse?presence=plain").await;
    read_until(&mut plain, "carl x").await;
    api.patch("/topics/plain", r#"{"presence":false}"#).await;
    assert_eq!(
        presence(&read_until(&mut plain, "\"left\":[\"ada\"").await)[0]["left"],
        json!(["ada", "bob", "carl x"])
    );
}

#[tokio::test]
async fn tokens_identify_members_and_decide_who_sees_them() {
    let api = Api::with_auth(&[]).await;
    let token = |subject: &str, subscribe: &[&str]| UnsignedToken {
        subject: Some(subject.to_owned()),
        subscribe: patterns(subscribe),
        ..new_token()
    };
    let data = MemberData::new(JsonText::parse(r#"{"name":"Ada","n":1.0}"#).expect("JSON")).expect("small");
    let own = sign(&UnsignedToken { manage: patterns(&["room"]), data: Some(data), ..token("ada", &["room"]) });
    let create = json(Method::POST, "/topics", r#"{"name":"room","presence":true}"#);
    assert_eq!(api.send_as(&own, create).await.status, StatusCode::CREATED);
    assert_eq!(api.get_as(&own, "/topics/room/sse?as=eve").await.code(), "invalid-query");

    let _stream = api.get_raw("/topics/room/sse", Some(&own)).await;
    let page = timeout(WAIT_TIMEOUT, async {
        loop {
            let page = api.get_as(&own, "/topics/room/presence").await;
            if page.at("/count") == 1 {
                return page;
            }
            tokio::task::yield_now().await;
        }
    });
    let page = page.await.expect("she joins in time");
    assert_eq!(
        (page.at("/members/0/id"), page.at("/members/0/data")),
        (json!("ada"), json!({"name": "Ada", "n": 1.0}))
    );

    // Users may see their own presence, and others' with the presence permission, but only in topics they may read.
    let ada_presence = || request(Method::GET, "/users/ada/presence", "");
    let own_presence = api.send_as(&own, ada_presence()).await;
    assert_eq!((own_presence.at("/topics/0/topic"), own_presence.at("/topics/0/nodes")), (json!("room"), Value::Null));
    let friend = sign(&UnsignedToken { presence: patterns(&["*"]), ..token("bob", &["inbox:bob"]) });
    let seen = api.send_as(&friend, ada_presence()).await;
    assert_eq!((seen.at("/online"), seen.at("/topics")), (json!(true), json!([])));
    let outsider = sign(&token("eve", &["inbox:eve"]));
    assert_eq!(api.send_as(&outsider, ada_presence()).await.code(), "forbidden");
    assert_eq!(api.get_as(&outsider, "/sse?user=ada").await.code(), "forbidden");
    assert_eq!(api.get_as(&outsider, "/sse?presence=room").await.code(), "forbidden");
    assert_eq!(api.get_as(&outsider, "/topics/room/presence").await.code(), "topic-not-found");
    assert_eq!(api.get("/users/ada/presence").await.code(), "unauthenticated");
}

#[tokio::test]
async fn an_inbox_is_created_when_anyone_writes_to_it_and_can_be_read_before() {
    // Inboxes are the per-user topics `inbox:USER`.
    let api = Api::with(with_token_rules(TokenRules { inboxes: true, ..TokenRules::default() })).await;
    let [ada, bob] = ["ada", "bob"].map(|user| sign(&UnsignedToken { subject: Some(user.to_owned()), ..new_token() }));
    let publish = |topic: &str| json(Method::POST, &format!("/topics/{topic}"), r#"{"value":"psst"}"#);
    let read = |topic: &str| request(Method::GET, &format!("/topics/{topic}/sse"), "");

    assert_eq!(api.send_as(&bob, publish("inbox:ada")).await.status, StatusCode::CREATED);
    assert_eq!(api.get_as(&ada, "/topics/inbox:ada/messages").await.at("/messages/0/value"), "psst");

    let mut stream = api.get_raw("/topics/inbox:bob/sse", Some(&bob)).await.into_body();
    read_until(&mut stream, "repl.ready").await;
    assert_eq!(api.get_as(&bob, "/topics/inbox:bob/messages").await.at("/messages"), json!([]));
    assert_eq!(api.get_as(&bob, "/topics/inbox:bob/occupancy").await.at("/streams"), 1);
    assert_eq!(api.get_as(&bob, "/topics/inbox:bob").await.code(), "topic-not-found");
    assert_eq!(api.send_as(&ada, publish("inbox:bob")).await.status, StatusCode::CREATED);
    read_until(&mut stream, "psst").await;

    // Only its owner may read it, it can't be created otherwise, and publishing creates no other topics.
    assert_eq!(api.send_as(&bob, read("inbox:ada")).await.code(), "forbidden");
    assert_eq!(api.get_as(&bob, "/sse?match=inbox:*").await.status, StatusCode::OK);
    let create = json(Method::POST, "/topics", r#"{"name":"inbox:eve"}"#);
    assert_eq!(api.send_as(&bob, create).await.code(), "forbidden");
    for topic in ["inbox:a:b", "inbox", "room"] {
        assert_eq!(api.send_as(&bob, publish(topic)).await.code(), "topic-not-found", "{topic}");
    }
    assert_eq!(api.send(publish("inbox:ada")).await.code(), "unauthenticated");
}

#[tokio::test]
async fn joins_and_leaves_are_published_to_the_presence_log_topic_set_by_a_policy() {
    let api = Api::start().await;
    api.put("/policies/comings", r#"{"autoCreate":true}"#).await;
    let policy = api.put("/policies/job%3A*", r#"{"presence":true,"presenceLog":"comings"}"#).await;
    assert_eq!([policy.at("/presenceLog"), policy.at("/warning")], [json!("comings"), Value::Null]);
    assert_eq!(api.post("/topics", r#"{"name":"job:1"}"#).await.at("/presenceLog"), "comings");
    let conflict = api.post("/topics", r#"{"name":"job:1","presenceLog":null}"#).await;
    assert_eq!(conflict.at("/existing/presenceLog"), "comings");

    let (mut log, _) = open(&api, "/topics/comings/sse?format=value").await;
    let (viewer, _) = open(&api, "/topics/job:1/sse?as=ada").await;
    let joined = r#"data: {"changes":[{"topic":"job:1","user":"ada","event":"joined","members":1,"online":true}]}"#;
    assert!(read_until(&mut log, joined).await.contains("event: presence\n"));
    drop(viewer);
    read_until(&mut log, r#"{"topic":"job:1","user":"ada","event":"left","members":0,"online":false}"#).await;

    for (change, warning) in [(r#"{"presenceLog":"typo"}"#, "is missing"), (r#"{"presence":false}"#, "is off")] {
        assert!(api.patch("/topics/job:1", change).await.at("/warning").to_string().contains(warning));
    }
    assert_eq!(api.patch("/topics?match=job:*", r#"{"presenceLog":null}"#).await.at("/topics"), 1);
    assert_eq!(api.get("/topics/job:1").await.json().get("presenceLog"), None);
    assert_eq!(api.patch("/topics/job:1", r#"{"presenceLog":"$mercure"}"#).await.code(), "invalid-body");
}

#[tokio::test]
async fn naming_a_presence_log_needs_the_right_to_publish_there_and_reveals_no_members() {
    let api = Api::with_auth(&["room", "log"]).await;
    let (no, ok) = ("forbidden", "");
    for (publish, read, code) in [("other", "**", no), ("log", "log", no), ("log", "other", ok), ("log", "**", ok)] {
        let token = access::token(&[publish], &[read], &["room", "new"], true);
        for request in [
            json(Method::POST, "/topics", r#"{"name":"new","presenceLog":"log"}"#),
            json(Method::PATCH, "/topics/room", r#"{"presenceLog":"log"}"#),
            json(Method::PATCH, "/topics?match=room", r#"{"presenceLog":"log"}"#),
            json(Method::PUT, "/policies/room", r#"{"presenceLog":"log"}"#),
        ] {
            assert_eq!(api.send_as(&token, request).await.code(), code);
        }
    }
}

#[tokio::test]
async fn only_operators_and_backends_set_a_presence_log_and_only_operators_set_it_to_an_inbox() {
    let api = Api::with_auth(&["room", "log"]).await;
    let user =
        || UnsignedToken { publish: patterns(&["**"]), manage: patterns(&["room", "new", "log"]), ..new_token() };
    let service = sign(&UnsignedToken { service: true, ..user() });
    let (no, ok) = ("forbidden", "");
    for (token, codes) in [
        (sign(&user()), [no, no]),
        (service, [ok, no]),
        (sign(&UnsignedToken { subject: None, ..user() }), [no, no]),
        (sign(&UnsignedToken { manage: patterns(&["**"]), ..user() }), [ok, no]),
        (sign(&UnsignedToken { admin: true, ..user() }), [ok, ok]),
    ] {
        for (log, code) in ["log", "inbox:bob"].into_iter().zip(codes) {
            for request in [
                json(Method::POST, "/topics", format!(r#"{{"name":"new","presenceLog":"{log}"}}"#)),
                json(Method::PATCH, "/topics/room", format!(r#"{{"presenceLog":"{log}"}}"#)),
                json(Method::PATCH, "/topics?match=room", format!(r#"{{"presenceLog":"{log}"}}"#)),
            ] {
                assert_eq!(api.send_as(&token, request).await.code(), code, "{log}");
            }
            api.send_as(&token, request(Method::DELETE, "/topics/new", "")).await;
        }
    }
}

#[tokio::test]
async fn requesting_presence_by_pattern_fails_and_suggests_the_presence_log() {
    let api = Api::start().await;
    for path in ["/sse?presence=jobs:*", "/sse?topic=a&user=*", "/users/*/presence", "/topics/jobs:*/presence"] {
        let response = api.get(path).await;
        assert!(response.status.is_client_error() && response.text().contains("`presenceLog`"), "{path}");
    }
    api.post("/topics", r#"{"name":"jobs:*","presence":true}"#).await;
    assert_eq!(api.get("/sse?presence=jobs:*").await.status, StatusCode::OK);
}

#[tokio::test]
async fn a_forwarded_stream_is_rechecked_by_default_and_the_header_can_only_shorten_the_interval() {
    let minutes = PresenceRecheck::Every(Duration::from_secs(120));
    for (setting, is_forwarded, header, expected) in [
        (PresenceRecheck::BehindProxy, false, None, None),
        (PresenceRecheck::BehindProxy, true, None, Some(50)),
        (PresenceRecheck::BehindProxy, true, Some("10m"), Some(50)),
        (PresenceRecheck::BehindProxy, true, Some("5s"), Some(5)),
        (minutes, true, None, Some(120)),
        (PresenceRecheck::Never, true, None, None),
        (PresenceRecheck::Never, true, Some("5s"), Some(5)),
    ] {
        let headers: Vec<_> = header.map(|interval| ("repl-presence-recheck", interval)).into_iter().collect();
        let (mut parts, _) = with_headers(request(Method::GET, "/sse", ""), &headers).into_parts();
        parts.extensions.insert(Remote { is_forwarded, ..remote([192, 0, 2, 1]) });

        let interval = RecheckInterval::from_request_parts(&mut parts, with_recheck(setting).await.app()).await;
        assert_eq!(
            interval.expect("valid").0,
            expected.map(Duration::from_secs),
            "{setting:?} {is_forwarded} {header:?}"
        );
    }
}
