//! Rights that change while streams are open: revocations, removed keys, and the presence data of new tokens.

use std::fs;
use std::process::Command;

use futures_util::{StreamExt, stream};
use jsonwebtoken::{EncodingKey, Header};
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::support::cluster::hub::PATH;
use crate::support::cluster::{Cluster, STABLE_LEADER, wait_until, with_timeout};
use crate::support::health;

const SECRETS: [&str; 2] = ["the-secret-that-signs-most-tokens-here", "another-secret-that-is-replaced-later"];

/// Nodes that accept both secrets, on both APIs.
async fn cluster(size: usize) -> Cluster {
    let mut cluster = Cluster::without_nodes(&STABLE_LEADER);
    let mut arguments = ["--auto-create", "--inboxes", "--mercure-legacy-tokens", "--mercure-subscriptions"]
        .map(str::to_owned)
        .to_vec();
    arguments.extend(["--reload-interval=50ms", "--presence=room", "--presence-grace=100ms"].map(str::to_owned));
    arguments.push("--anonymous-subscribe=public".to_owned());
    for (number, secret) in SECRETS.iter().enumerate() {
        let file = cluster.path(&format!("key-{number}"));
        fs::write(&file, secret).expect("written");
        let settings = ["token-secret-file", "mercure-publisher-key-file", "mercure-subscriber-key-file"];
        arguments.extend(settings.map(|setting| format!("--{setting}={}", file.display())));
    }
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    cluster.add(&[&arguments[..], &["--bootstrap"]].concat()).await;
    for _ in 1..size {
        let peer = cluster.nodes[0].startup_info().peer.clone();
        cluster.add(&[&arguments[..], &["--join", &peer]].concat()).await;
    }
    cluster.wait_for_voters(size).await;
    cluster
}

/// A token with these claims. Like most libraries, it writes `iat` in whole seconds.
fn sign(secret: &str, mut claims: Value) -> String {
    let now = jiff::Timestamp::now().as_second();
    let members = claims.as_object_mut().expect("an object");
    members.entry("iat").or_insert(now.into());
    members.entry("exp").or_insert((now + 600).into());
    jsonwebtoken::encode(&Header::default(), &claims, &EncodingKey::from_secret(secret.as_bytes()).expect("a key"))
        .expect("signed")
}

/// Ada's token for both APIs.
fn ada(secret: &str) -> String {
    sign(secret, json!({ "sub": "ada", "repl": { "subscribe": ["a"] }, "mercure": { "subscribe": ["a"] } }))
}

fn admin(may_lift: bool) -> String {
    sign(SECRETS[0], json!({ "repl": { "admin": true, "lift": may_lift, "subscribe": ["**"], "publish": ["**"] } }))
}

impl Cluster {
    fn with_token(&self, node: usize, method: Method, path: &str, token: &str) -> RequestBuilder {
        self.client.request(method, &format!("{}{path}", self.url(node))).bearer_auth(token)
    }

    async fn open_stream(&self, node: usize, path: &str, token: &str) -> reqwest::Response {
        let mut response = self.with_token(node, Method::GET, path, token).send().await.expect("a response");
        assert_eq!(response.status(), 200, "{path}");
        let mut text = Vec::new();
        while !String::from_utf8_lossy(&text).contains("repl.ready") {
            text.extend(response.chunk().await.expect("a body").expect("an open stream"));
        }
        response
    }

    /// One stream of each API.
    async fn open_streams(&self, token: &str) -> [reqwest::Response; 2] {
        let hub = format!("{PATH}?topic=a&repl=events");
        [self.open_stream(0, "/sse?topic=a", token).await, self.open_stream(0, &hub, token).await]
    }

    /// The statuses of both APIs for a new stream.
    async fn statuses(&self, token: &str) -> [u16; 2] {
        let status = async |path: &str| {
            self.with_token(0, Method::GET, path, token).send().await.expect("a response").status().as_u16()
        };
        [status("/sse?topic=a").await, status(&format!("{PATH}?topic=a")).await]
    }

    async fn revoke_ada(&self) {
        let request = self.with_token(0, Method::POST, "/revocations", &admin(false));
        self.client.send_with_retries(request.json(&json!({ "subject": "ada" }))).await.expect(204);
    }

    /// Runs `repl revocation …`. Returns its exit code and its output.
    async fn revocation_command(&self, token: &str, arguments: &[&str]) -> (Option<i32>, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_repl"));
        command.env_clear().env("REPL_TOKEN", token).env("REPL_SERVER", self.url(0));
        command.arg("revocation").args(arguments);
        let output = tokio::task::spawn_blocking(move || command.output()).await.expect("no panic").expect("it runs");
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8"))
    }
}

async fn assert_revoked(stream: reqwest::Response) {
    let text = with_timeout("the stream ends", stream.text()).await.expect("a body");
    assert!(text.contains("repl.auth") && text.contains("revoked"), "{text}");
}

#[tokio::test]
async fn tokens_from_just_before_a_revocation_are_refused_and_those_from_just_after_it_are_valid() {
    let cluster = cluster(1).await;
    for _ in 0..3 {
        let before = ada(SECRETS[0]);
        let streams = cluster.open_streams(&before).await;
        // Clients ask for a token as soon as their stream has ended.
        let renewed = streams.map(async |stream| {
            assert_revoked(stream).await;
            ada(SECRETS[0])
        });
        let answered = async {
            cluster.revoke_ada().await;
            ada(SECRETS[0])
        };
        let (renewed, answered) = tokio::join!(futures_util::future::join_all(renewed), answered);
        assert_eq!(cluster.statuses(&before).await, [401; 2]);
        for after in renewed.iter().chain([&answered]) {
            assert_eq!(cluster.statuses(after).await, [200; 2]);
        }
    }
    for iat in [Value::Null, jiff::Timestamp::now().as_millisecond().into()] {
        let undated = sign(SECRETS[0], json!({ "sub": "ada", "iat": iat }));
        for path in ["/sse?topic=a".to_owned(), format!("{PATH}?topic=a")] {
            let refusal = cluster.client.send(cluster.with_token(0, Method::GET, &path, &undated)).await.expect(401);
            assert!(refusal.text.contains("no `iat`"), "{refusal:?}");
        }
    }
}

#[tokio::test]
async fn a_token_that_is_signed_right_after_a_revocation_has_taken_effect_is_valid() {
    let cluster = cluster(1).await;
    let before = ada(SECRETS[0]);
    let renewed = ["/sse", PATH].map(async |path| {
        let path = format!("{path}?topic=a");
        wait_until("the token is refused", async || {
            let response = cluster.with_token(0, Method::GET, &path, &before).send().await.expect("a response");
            (response.status() == 401).then(|| ada(SECRETS[0]))
        })
        .await
    });
    let (renewed, ()) = tokio::join!(futures_util::future::join_all(renewed), cluster.revoke_ada());
    for after in &renewed {
        assert_eq!(cluster.statuses(after).await, [200; 2]);
    }
}

#[tokio::test]
async fn the_revocation_command_rejects_a_whole_token_given_as_the_token_id() {
    let cluster = cluster(1).await;
    let (code, output) = cluster.revocation_command(&admin(false), &["add", "--id", &ada(SECRETS[0])]).await;
    assert!(code != Some(0) && output.contains("not the token itself"), "{output}");
}

#[tokio::test]
async fn a_revocation_ends_a_hub_stream_whose_token_has_no_exp() {
    let cluster = cluster(1).await;
    let token = sign(SECRETS[0], json!({ "sub": "ada", "exp": null }));
    let stream = cluster.open_stream(0, &format!("{PATH}?topic=a&repl=events"), &token).await;
    cluster.revoke_ada().await;
    assert_revoked(stream).await;
}

#[tokio::test]
async fn revocations_are_listed_and_lifting_one_needs_a_permission_of_its_own() {
    let mut cluster = cluster(1).await;
    let (token, lifter) = (ada(SECRETS[0]), admin(true));
    for target in [["--subject", "ada"], ["--id", "a&b=/c"]] {
        assert_eq!(cluster.revocation_command(&admin(false), &[&["add"], &target[..]].concat()).await.0, Some(0));
    }
    let listed = async |cluster: &Cluster| {
        let (_, table) = cluster.revocation_command(&admin(false), &["list"]).await;
        table.lines().skip(1).map(|line| line.split('\t').take(2).collect::<Vec<_>>().join(" ")).collect::<Vec<_>>()
    };
    assert_eq!(listed(&cluster).await, ["- a&b=/c", "ada -"]);
    cluster.client.send(cluster.with_token(0, Method::GET, "/revocations", &ada(SECRETS[0]))).await.expect(403);

    let lift = ["lift", "--subject", "ada"];
    let (_, refusal) = cluster.revocation_command(&admin(false), &lift).await;
    assert!(refusal.contains("needs the `lift` permission"), "{refusal}");
    assert_eq!(cluster.statuses(&token).await, [401; 2]);
    assert_eq!(cluster.revocation_command(&lifter, &lift).await, (Some(0), String::new()));
    assert_eq!(cluster.statuses(&token).await, [200; 2]);
    let again = cluster.client.send(cluster.with_token(0, Method::DELETE, "/revocations?subject=ada", &lifter)).await;
    assert_eq!(again.code().as_deref(), Some("revocation-not-found"));

    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    cluster.nodes[0].start().await;
    assert_eq!(listed(&cluster).await, ["- a&b=/c"]);
    assert_eq!(cluster.revocation_command(&lifter, &["lift", "--id", "a&b=/c"]).await.0, Some(0));
    assert!(listed(&cluster).await.is_empty());
}

#[tokio::test]
async fn removing_a_key_ends_the_streams_and_tickets_of_its_tokens_and_no_others() {
    let cluster = cluster(1).await;
    let nameless = sign(SECRETS[1], json!({ "repl": { "subscribe": ["a"] } }));
    let ticket = cluster.with_token(0, Method::POST, "/tickets", &nameless).json(&json!({ "topics": ["a"] }));
    let ticket = cluster.client.send(ticket).await.expect(201).json();
    let by_ticket = format!("/sse?topic=a&ticket={}", ticket["ticket"].as_str().expect("a ticket"));
    let mut ending = Vec::from(cluster.open_streams(&nameless).await);
    ending.push(cluster.open_stream(0, &by_ticket, "").await);
    let [mut kept, _] = cluster.open_streams(&ada(SECRETS[0])).await;

    fs::write(cluster.path("next"), "the-secret-that-replaces-the-other-one").expect("written");
    fs::rename(cluster.path("next"), cluster.path("key-1")).expect("renamed");
    for stream in ending {
        assert_revoked(stream).await;
    }
    cluster.client.get(cluster.url(0), &by_ticket).await.expect(401);
    let publish = cluster.client.publish_request(cluster.url(0), "a", &"still here".into()).bearer_auth(admin(false));
    cluster.client.send(publish).await.expect(201);
    let mut text = Vec::new();
    while !String::from_utf8_lossy(&text).contains("still here") {
        text.extend(kept.chunk().await.expect("a body").expect("an open stream"));
    }
}

#[tokio::test]
async fn presence_data_reverts_to_that_of_an_older_stream_when_the_newer_stream_closes() {
    let cluster = cluster(2).await;
    let publish = cluster.client.publish_request(cluster.url(0), "room", &1.into()).bearer_auth(admin(false));
    cluster.client.send_with_retries(publish).await.expect(201);
    let wait_for = async |role: &str| {
        wait_until(&format!("Ada is shown as {role}"), async || {
            let page =
                cluster.client.send(cluster.with_token(0, Method::GET, "/topics/room/presence", &admin(false))).await;
            (page.json()["members"][0]["data"] == role).then_some(())
        })
        .await;
    };
    let join = async |node: usize, role: &str| {
        let token = sign(SECRETS[0], json!({ "sub": "ada", "repl": { "subscribe": ["room"], "data": role } }));
        let stream = cluster.open_stream(node, "/sse?topic=room", &token).await;
        wait_for(role).await;
        stream
    };
    let _guest = join(0, "guest").await;
    for node in [0, 1] {
        drop(join(node, "owner").await);
        wait_for("guest").await;
    }
}

#[tokio::test]
async fn a_token_with_a_large_payload_or_many_rights_can_open_streams() {
    let cluster = cluster(1).await;
    let payload = json!({ "name": "Bob", "picture": "x".repeat(2_000) });
    let token = sign(SECRETS[0], json!({ "mercure": { "subscribe": ["*"], "payload": payload } }));
    let path = format!("{PATH}?topic=a&topic={}&repl=events", "b".repeat(2_000));
    let _stream = cluster.open_stream(0, &path, &token).await;
    let listed = wait_until("the subscription is listed", async || {
        let list =
            cluster.client.send(cluster.with_token(0, Method::GET, &format!("{PATH}/subscriptions"), &token)).await;
        list.json()["subscriptions"].get(0).cloned()
    });
    assert_eq!(listed.await["payload"], json!({ "name": "Bob" }));

    let topics: Vec<_> = (0..256).map(|number| format!("project:{number:036}")).collect();
    let token = sign(SECRETS[0], json!({ "sub": "ada", "repl": { "subscribe": topics } }));
    cluster.open_stream(0, &format!("/sse?topic={}", topics.join("&topic=")), &token).await;
    cluster.open_stream(0, "/sse?match=**", &token).await;
    for body in [json!({ "topics": topics }), json!({ "match": ["**"] })] {
        cluster.client.send(cluster.with_token(0, Method::POST, "/tickets", &token).json(&body)).await.expect(201);
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn health_warns_long_before_the_revocation_limit_is_reached() {
    let cluster = Cluster::of(1).await;
    let revoke = |number: u32| {
        let request = cluster.client.request(Method::POST, &format!("{}/revocations", cluster.url(0)));
        request.json(&json!({ "token": number.to_string() }))
    };
    let store = async |number| drop(cluster.client.send_with_retries(revoke(number)).await.expect(204));
    stream::iter(0..5_000).for_each_concurrent(100, store).await;
    let health = health::at(&cluster, 0);
    health.wait_for_fault("revocation_limit", "warning", "5000 of at most 10000", "--token-life-max").await;

    stream::iter(5_000..10_000).for_each_concurrent(100, store).await;
    let problem = cluster.client.send(revoke(10_000)).await.expect(503).json();
    assert!(problem["detail"].as_str().expect("a text").contains("`--token-life-max`"), "{problem}");
}
