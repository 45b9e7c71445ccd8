//! The limits of members, tickets, revocations and the hub's subscriptions: the leader sets them, and nobody fills one for the others.

use jsonwebtoken::{EncodingKey, Header};
use reqwest::Method;
use serde_json::json;

use crate::support::cluster::{Cluster, Subscriber, hub, wait_until};
use crate::support::health;

/// Waits until the first node has this many of a kind, and this limit for them.
async fn wait_for_usage(cluster: &Cluster, kind: &str, count: u64, max: u64) {
    let gauge = async |name: &str| cluster.client.metric(cluster.url(0), &format!("{name}{{kind=\"{kind}\"}} ")).await;
    wait_until(&format!("there are {count} of {max} {kind}"), async || {
        (gauge("repl_state_items").await? == count && gauge("repl_state_items_max").await? == max).then_some(())
    })
    .await;
}

fn rooms(count: usize) -> String {
    (0..count).map(|number| format!("&topic=room:{number}")).collect()
}

#[tokio::test]
async fn the_presence_member_limit_is_set_by_the_leader_and_also_covers_nonexistent_topics() {
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.add(&["--presence", "room:*", "--max-members", "5", "--bootstrap"]).await;
    let first = cluster.nodes[0].startup_info().peer.clone();
    cluster.add(&["--presence", "room:*", "--max-members", "1", "--join", &first, "--learner"]).await;
    let (client, urls) = (&cluster.client, cluster.urls());
    wait_for_usage(&cluster, "members", 0, 5).await;
    cluster.nodes[0].wait_for_log("Nodes 1 and 2 differ in `--max-members`").await;
    let _eve = Subscriber::live(client, &urls[1], &format!("/sse?as=eve{}", rooms(9))).await;
    health::at(&cluster, 1).wait_for_fault("member_limit", "warning", "5 of at most 5", "--max-members").await;

    client.ensure_topic(&urls[0], "room:ada").await;
    let _ada = Subscriber::live(client, &urls[0], "/sse?as=ada&topic=room:ada").await;
    let is_listed = async || client.get(&urls[1], "/topics/room:ada/presence").await.json()["count"] == 1;
    wait_until("ada is a member", async || is_listed().await.then_some(())).await;
    wait_for_usage(&cluster, "members", 5, 5).await;

    // Those who were left out get the new places.
    cluster.nodes[0].kill();
    cluster.nodes[0].set_arguments(&["--presence", "room:*", "--max-members", "50"]);
    cluster.nodes[0].start().await;
    wait_for_usage(&cluster, "members", 10, 50).await;
}

#[tokio::test]
async fn the_log_names_a_user_who_exceeds_the_per_user_limit_of_presence_topics() {
    let cluster = Cluster::with(1, &["--presence", "**"]).await;
    let mut pages = Vec::new();
    for page in 0..5 {
        let topics: String = (0..250).map(|number| format!("&topic={page}-{number}")).collect();
        pages.push(Subscriber::live(&cluster.client, cluster.url(0), &format!("/sse?as=eve{topics}")).await);
    }
    let node = &cluster.nodes[0];
    node.wait_for_log("a user is a member of at most 1000 topics").await;
    assert!(node.log().lines().any(|line| line.contains("at most 1000 topics") && line.contains("eve")));
    wait_for_usage(&cluster, "members", 1_000, 200_000).await;
    assert!(!node.log().contains("presence limit reached"), "the state has refused what the node had written");
}

#[tokio::test]
async fn the_ticket_limit_evicts_from_the_largest_holder_but_the_revocation_limit_evicts_nothing() {
    const SECRET: &str = "the-secret-of-tokens-that-only-tests-use";
    let mut cluster = Cluster::without_nodes(&[]);
    let file = cluster.path("secret").display().to_string();
    std::fs::write(&file, SECRET).expect("written");
    cluster.add(&["--token-secret-file", &file, "--max-tickets", "3", "--max-revocations", "1"]).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    let post = async |subject: &str, path: &str, body| {
        let (now, rights) = (jiff::Timestamp::now().as_second(), json!({ "subscribe": ["**"], "admin": true }));
        let claims = json!({ "sub": subject, "iat": now, "exp": now + 3600, "repl": rights });
        let token = jsonwebtoken::encode(
            &Header::default(),
            &claims,
            &EncodingKey::from_secret(SECRET.as_bytes()).expect("a key"),
        );
        let request = client.request(Method::POST, &format!("{url}{path}")).bearer_auth(token.expect("signed"));
        client.send(request.json::<serde_json::Value>(&body)).await
    };
    for (subject, status) in [("eve", 201), ("eve", 201), ("eve", 201), ("eve", 503), ("ada", 201), ("ada", 503)] {
        let response = post(subject, "/tickets", json!({ "topics": ["a"] })).await.expect(status);
        assert_eq!(response.code().as_deref(), (status == 503).then_some("tickets-full"));
    }
    post("operator", "/revocations", json!({ "token": "1" })).await.expect(204);
    let refused = post("operator", "/revocations", json!({ "token": "2" })).await;
    assert_eq!(refused.code().as_deref(), Some("revocations-full"));
    for text in ["3 of at most 3 tickets", "1 of at most 1 revocations"] {
        cluster.nodes[0].wait_for_log(text).await;
    }
}

#[tokio::test]
async fn a_mercure_subscriber_that_fills_the_subscription_limit_does_not_keep_others_off_the_list() {
    let key = hub::KeyFile::new();
    let settings = ["--mercure-subscriptions", "--mercure-max-subscriptions", "4"];
    let cluster = Cluster::with(1, &key.arguments(&settings)).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    wait_for_usage(&cluster, "subscriptions", 0, 4).await;
    let _eve = Subscriber::of(client, url, &format!("{}?topic=eve{}", hub::PATH, rooms(9)));
    health::at(&cluster, 0).wait_for_fault("subscription_limit", "warning", "4 of at most 4", "--mercure-max").await;
    let _ada = Subscriber::of(client, url, &format!("{}?topic=of-ada", hub::PATH));
    wait_until("ada is listed", async || {
        let request = client.request(Method::GET, &format!("{url}{}/subscriptions", hub::PATH));
        client.send(request.bearer_auth(hub::token())).await.text.contains("of-ada").then_some(())
    })
    .await;
    wait_for_usage(&cluster, "subscriptions", 4, 4).await;
}
