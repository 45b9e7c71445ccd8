//! Clock skew. The leader timestamps Raft entries. That time never goes back, so the log can be ahead of the clocks.

use jiff::Timestamp;
use reqwest::Method;
use serde_json::{Value, json};

use crate::support::cluster::{Client, Cluster, STABLE_LEADER, Subscriber, WallClock, wait_until};
use crate::support::program::repl;

const YEAR_SECONDS: i64 = 365 * 86_400;

/// Creates a topic that keeps messages for a second.
async fn create_short_topic(client: &Client, node: &str) {
    let topic = json!({ "name": "short", "retention": { "maxAgeSeconds": 1 } });
    client.ensure_topic_with(node, &topic).await;
}

/// Publishes a message. Returns by how many hours its timestamp is ahead of the real time.
async fn hours_ahead(client: &Client, node: &str) -> i64 {
    let stored = client.send(client.publish_request(node, "short", &json!("hello"))).await.expect(201).json();
    let at: Timestamp = stored["createdAt"].as_str().expect("a date").parse().expect("RFC 3339");
    at.duration_since(Timestamp::now()).as_hours()
}

async fn assert_messages_expire(client: &Client, node: &str) {
    let count = async || client.get(node, "/topics/short").await.expect(200).json()["messages"].as_u64();
    wait_until("all messages have expired", async || (count().await == Some(0)).then_some(())).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn a_clock_that_is_wrong_for_a_while_is_reported_and_does_not_affect_timestamps() {
    let mut cluster = Cluster::without_nodes(&[]);
    let clock = WallClock::new(&cluster.path(""));
    cluster.prepare(&[]);
    clock.attach(&mut cluster.nodes[0]);
    cluster.nodes[0].start().await;
    let (client, url) = (&cluster.client, cluster.url(0));
    create_short_topic(client, url).await;

    for (ahead, offset) in [(YEAR_SECONDS, "8760h ahead of"), (-YEAR_SECONDS, "8760h behind")] {
        clock.set(ahead);
        assert_eq!(hours_ahead(client, url).await, 0, "{offset}");
        cluster.nodes[0].wait_for_log(&format!("this machine's clock is {offset} cluster time")).await;
        let check = repl(&["check", "--server", url]).output().expect("it runs");
        let text = String::from_utf8_lossy(&check.stdout);
        assert!(text.starts_with(&format!("WARNING: The clock of node 1 is {offset} cluster time")), "{text}");
        clock.set(0);
        assert_eq!(hours_ahead(client, url).await, 0, "after {offset}");
        assert_messages_expire(client, url).await;
    }
    assert_eq!(client.metric(url, "repl_clock_offset_seconds").await, Some(0));
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn a_leader_whose_clock_is_wrong_from_the_start_uses_the_time_of_the_other_nodes() {
    let mut cluster = Cluster::with(3, &STABLE_LEADER).await;
    let clock = WallClock::new(&cluster.path(""));
    clock.set(YEAR_SECONDS);
    create_short_topic(&cluster.client, cluster.url(1)).await;
    clock.attach(&mut cluster.nodes[0]);
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    cluster.nodes[0].start().await;
    let id = cluster.id(0).to_string();
    cluster.nodes[1].admin(&["transfer-leader", &id]).await;
    assert_eq!(cluster.leader().await, 0);

    assert_eq!(hours_ahead(&cluster.client, cluster.url(1)).await, 0);
    assert_messages_expire(&cluster.client, cluster.url(1)).await;
}

/// Tickets are short-lived credentials for SSE URLs.
#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn expiry_tickets_and_revocations_still_work_while_cluster_time_is_ahead() {
    let mut cluster = Cluster::without_nodes(&[]);
    let clock = WallClock::new(&cluster.path(""));
    cluster.prepare(&[]);
    clock.attach(&mut cluster.nodes[0]);
    // With no other clock to compare, the node trusts its own.
    clock.set(YEAR_SECONDS);
    cluster.nodes[0].start().await;
    create_short_topic(&cluster.client, cluster.url(0)).await;
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    clock.set(0);
    let secret = cluster.write_token_secret();
    cluster.nodes[0].set_arguments(&["--token-secret-file", &secret, "--anonymous-publish", "**"]);
    cluster.nodes[0].start().await;

    let (client, url) = (&cluster.client, cluster.url(0));
    let token = |subject: &str| {
        let args = ["token", "create", "--secret-file", &secret, "--subscribe", "**", "--admin", "--subject", subject];
        let output = repl(&args).output().expect("it runs");
        String::from_utf8(output.stdout).expect("a token").trim().to_owned()
    };
    let get = async |token: &str| {
        client.send(client.request(Method::GET, &format!("{url}/topics/short")).bearer_auth(token)).await
    };
    let post = async |path: &str, token: &str, body: Value| {
        let request = client.request(Method::POST, &format!("{url}{path}")).bearer_auth(token).json(&body);
        client.send(request).await
    };
    let (admin, before) = (token("admin"), token("eve"));
    assert!(hours_ahead(client, url).await >= 8_759);
    wait_until("all messages have expired", async || {
        (get(&admin).await.expect(200).json()["messages"] == 0).then_some(())
    })
    .await;

    post("/revocations", &admin, json!({ "subject": "eve" })).await.expect(204);
    get(&before).await.expect(401);
    // A token's `iat` has a resolution of one second.
    let after = wait_until("eve can sign in again", async || {
        let token = token("eve");
        (get(&token).await.status == 200).then_some(token)
    })
    .await;
    let ticket = post("/tickets", &after, json!({ "topics": ["short"] })).await.expect(201).json();
    let ticket = ticket["ticket"].as_str().expect("a ticket");
    // Applying an entry purges everything that has expired by its timestamp, which must spare the ticket.
    hours_ahead(client, url).await;
    get(&before).await.expect(401);
    get(&after).await.expect(200);
    let stream = Subscriber::live(client, url, &format!("/sse?topic=short&ticket={ticket}")).await;
    let message = client.publish(url, "short", json!("to a ticket")).await;
    stream.assert_receives(&[message]).await;
}

#[tokio::test]
#[ignore = "needs Linux, for LD_PRELOAD"]
async fn a_follower_whose_clock_is_ahead_opens_streams_by_the_clock_of_the_leader() {
    let mut cluster = Cluster::with(2, &STABLE_LEADER).await;
    let clock = WallClock::new(&cluster.path(""));
    // This is within the tolerance, so the node trusts its clock.
    clock.set(9);
    cluster.prepare_next();
    clock.attach(&mut cluster.nodes[2]);
    cluster.nodes[2].start().await;
    let (client, follower) = (&cluster.client, cluster.url(2));
    let knows_leader = async || client.get(follower, "/cluster").await.json()["nodes"][0]["clockOffsetMs"].as_i64();
    wait_until("the follower has the leader's status", knows_leader).await;
    client.ensure_topic(follower, "orders").await;
    let publish = async || {
        let stored = client.send(client.publish_request(follower, "orders", &json!(1))).await.expect(201).json();
        stored["createdAt"].as_str().unwrap().parse::<Timestamp>().unwrap()
    };

    let before = publish().await;
    let stream = client.request(Method::GET, &format!("{follower}/sse?topic=orders")).send().await.unwrap();
    let opened: Timestamp = stream.headers()["repl-time"].to_str().unwrap().parse().unwrap();
    let after = publish().await;
    assert!(before <= opened && opened <= after, "{before}, {opened}, {after}");
    let recent = Subscriber::live(client, follower, "/sse?topic=orders&after=8s").await;
    wait_until("the stream has a recent message", async || recent.ids().pop()).await;
}
