//! The webhook. `tests/guides/webhook.test.js` checks its signatures with the libraries of the standard.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Receiver, wait_until};
use crate::support::health::at;
use crate::support::program::{repl, run_command};

const SECRET: &str = Receiver::SECRET;

impl Receiver {
    async fn cluster(&self, size: usize) -> Cluster {
        Cluster::with(size, &[&self.arguments()[..], &["--auto-create"]].concat()).await
    }
}

async fn publish(cluster: &Cluster, node: usize, values: impl Iterator<Item = u64>) {
    for value in values {
        cluster.client.publish(cluster.url(node), &format!("orders:{}", value % 3), json!(value)).await;
    }
}

#[tokio::test]
async fn messages_arrive_in_order_through_an_outage_of_the_receiver_and_the_death_of_the_leader() {
    let receiver = Receiver::start().await;
    let mut cluster = receiver.cluster(3).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    cluster.client.ensure_topic_with_retention(cluster.url(follower), "orders:0", 0).await;
    cluster.client.ensure_topic_with_retention(cluster.url(follower), "orders:1", 5).await;
    cluster.client.publish(cluster.url(follower), "other", json!("unmatched")).await;
    publish(&cluster, follower, 1..=10).await;
    receiver.wait_for(10).await;

    receiver.answer_with(|_| 500);
    publish(&cluster, follower, 11..=130).await;
    receiver.wait_for_refused(1).await;
    cluster.nodes[leader].kill();
    publish(&cluster, follower, 131..=140).await;
    receiver.answer_with(|_| 204);

    let mut newest = 0;
    for value in receiver.wait_for(140).await {
        let value = value.as_u64().expect("no gap, and no other topic");
        assert!(value <= newest + 1, "{value} came after {newest}");
        newest = newest.max(value);
    }
    assert!(receiver.requests().iter().all(|request| request.body["messages"].as_array().unwrap().len() <= 100));
    cluster.nodes[leader].start().await;
    cluster.nodes[follower].admin(&["verify"]).await;
}

#[tokio::test]
async fn a_failing_webhook_causes_a_health_warning_and_gets_evicted_messages_after_a_restart_or_a_restore() {
    let receiver = Receiver::start().await;
    let mut cluster = receiver.cluster(1).await;
    let (client, url) = (cluster.client.clone(), cluster.url(0).to_owned());
    client.ensure_topic_with_retention(&url, "orders:0", 2).await;
    receiver.answer_with(|_| 302);
    publish(&cluster, 0, [0].into_iter()).await;
    let refused = receiver.wait_for_refused(2).await;
    assert_eq!(
        (&refused[0].body, &refused[0].headers["webhook-id"]),
        (&refused[1].body, &refused[1].headers["webhook-id"])
    );

    let health = at(&cluster, 0).wait_for_fault("webhook_failing", "warning", "The webhook", "`--webhook-url`").await;
    assert!(health.to_string().contains("302 Found, and redirects are not followed"), "{health}");
    assert!(client.metric(&url, "repl_webhook_lag_seconds").await > Some(0));
    client.get(&url, "/readyz").await.expect(200);
    let backup_file = cluster.path("backup").display().to_string();
    assert_eq!(cluster.nodes[0].run(&["backup", "save", &backup_file]).await.0, Some(0));
    let backup = String::from_utf8_lossy(&fs::read(&backup_file).expect("a backup")).into_owned();
    let seen = [cluster.nodes[0].log(), client.get(&url, "/metrics").await.text, health.to_string(), backup].concat();
    assert!(!seen.contains(SECRET) && !seen.contains(Receiver::PASSWORD));

    publish(&cluster, 0, [3, 6, 9].into_iter()).await;
    cluster.nodes[0].kill();
    fs::write(&receiver.secret_file, format!("{SECRET}\n{SECRET}{SECRET}\n")).expect("written");
    receiver.answer_with(|_| 204);
    cluster.nodes[0].start().await;
    assert_eq!(receiver.wait_for(9).await, [0, 3, 6, 9]);
    let signatures = receiver.requests().pop().expect("a request").headers["webhook-signature"].clone();
    assert_eq!(signatures.to_str().expect("ASCII").split(' ').count(), 2);

    // The backup is from before the receiver had anything.
    cluster.nodes[0].kill();
    cluster.nodes[0].wipe();
    assert_eq!(cluster.nodes[0].run(&["backup", "restore", &backup_file]).await.0, Some(0));
    cluster.nodes[0].start().await;
    assert_eq!(receiver.wait_for(0).await[4..], [json!([]), json!(0)]);
    assert!(receiver.requests().iter().any(|request| request.body["gap"]["reason"] == "epoch"));
}

#[tokio::test]
async fn a_retry_after_a_failure_includes_messages_evicted_by_count_but_not_expired_or_purged_ones() {
    let receiver = Receiver::start().await;
    let cluster = receiver.cluster(1).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    client.ensure_topic_with_retention(url, "orders:0", 1).await;
    client.ensure_topic_with(url, &json!({ "name": "orders:1", "retention": { "maxAgeSeconds": 1 } })).await;
    publish(&cluster, 0, 5..=5).await;
    receiver.wait_for(5).await;
    receiver.answer_with(|_| 503);
    let paused = receiver.pause().await;
    publish(&cluster, 0, 0..=3).await;
    let purge = client.request(reqwest::Method::PATCH, &format!("{url}/topics/orders:2"));
    client.send(purge.json(&json!({ "retention": { "maxMessages": 0 } }))).await.expect(200);
    wait_until("one expires", async || client.messages(url, "orders:1").await.filter(Vec::is_empty)).await;
    drop(paused);
    receiver.wait_for_refused(1).await;
    receiver.answer_with(|_| 204);

    let (gaps, values): (Vec<_>, Vec<_>) = receiver.wait_for(3).await.into_iter().partition(Value::is_array);
    assert_eq!(values, [5, 0, 3]);
    assert_eq!(Vec::from_iter(gaps.iter().filter_map(Value::as_array).flatten()), ["orders:1", "orders:2"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_receiver_that_is_down_gets_a_gap_only_for_what_exceeds_the_backlog() {
    const BACKLOG_BYTES_MAX: u64 = 32 * 1024 * 1024;
    const MESSAGES: u64 = 600;
    let receiver = Receiver::start().await;
    let mut cluster = receiver.cluster(1).await;
    let (client, url) = (cluster.client.clone(), cluster.url(0).to_owned());
    receiver.answer_with(|_| 502);
    client.ensure_topic_with_retention(&url, "orders:large", 1).await;
    for number in 0..MESSAGES {
        client.publish(&url, "orders:large", json!(format!("{number:060000}"))).await;
    }
    publish(&cluster, 0, 1..=1).await;

    cluster.kill_and_restart_all().await;
    let backlog_bytes = async || client.metric(&url, "repl_webhook_backlog_bytes").await;
    assert!((BACKLOG_BYTES_MAX - 61_000..=BACKLOG_BYTES_MAX).contains(&backlog_bytes().await.expect("a metric")));
    receiver.answer_with(|_| 204);

    let values = receiver.wait_for(1).await;
    let numbers: Vec<u64> = values.iter().filter_map(|value| value.as_str()?.parse().ok()).collect();
    assert_eq!(values[0], json!(["orders:large"]));
    assert_eq!(numbers, Vec::from_iter(MESSAGES - 559..MESSAGES));
    wait_until("the backlog is freed", async || backlog_bytes().await.filter(|bytes| *bytes == 0)).await;
}

#[tokio::test]
async fn the_backlog_is_freed_when_no_node_has_a_webhook_and_a_later_webhook_gets_a_gap() {
    let receiver = Receiver::start().await;
    receiver.answer_with(|_| 502);
    let mut cluster = Cluster::without_nodes(&[]);
    cluster.add(&receiver.arguments()).await;
    let (client, url) = (cluster.client.clone(), cluster.url(0).to_owned());
    let backlog_bytes = async || client.metric(&url, "repl_webhook_backlog_bytes").await;
    client.ensure_topic_with_retention(&url, "orders:0", 1).await;
    publish(&cluster, 0, [0, 3].into_iter()).await;
    receiver.wait_for_refused(1).await;
    assert!(backlog_bytes().await > Some(0));

    cluster.nodes[0].set_arguments(&[]);
    cluster.kill_and_restart_all().await;
    wait_until("the backlog is freed", async || backlog_bytes().await.filter(|bytes| *bytes == 0)).await;

    receiver.answer_with(|_| 204);
    cluster.nodes[0].set_arguments(&receiver.arguments());
    cluster.kill_and_restart_all().await;
    assert_eq!(receiver.wait_for(3).await, [json!(["orders:0"]), json!(3)]);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_slow_receiver_gets_a_gap_for_a_topic_that_was_deleted_while_its_messages_waited() {
    let receiver = Receiver::start().await;
    let cluster = receiver.cluster(1).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    let lag = async || client.metric(url, "repl_webhook_lag_seconds").await;
    // No longer than needed: the request fails after 15 s, and then the gap comes first.
    let paused = receiver.pause().await;
    publish(&cluster, 0, 0..=0).await;
    wait_until("a request is under way", async || (receiver.arrivals() > 0).then_some(())).await;
    publish(&cluster, 0, 1..=1).await;
    let before = lag().await.expect("a metric");
    publish(&cluster, 0, 2..=2).await;
    client.send(client.request(reqwest::Method::DELETE, &format!("{url}/topics/orders:1"))).await.expect(204);
    wait_until("it has waited for 10 s", async || lag().await.filter(|lag| *lag > before + 10)).await;
    drop(paused);
    assert_eq!(receiver.wait_for(2).await, [json!(0), json!(["orders:1"]), json!(2)]);
}

fn count(body: &Value) -> usize {
    body["messages"].as_array().expect("messages").len()
}

#[tokio::test]
#[ignore = "slow"]
async fn the_webhook_batch_size_halves_on_failure_then_grows_again_and_retry_after_is_honoured() {
    let receiver = Receiver::start().await;
    let cluster = receiver.cluster(1).await;
    receiver.answer_with(|_| 429);
    publish(&cluster, 0, 1..=1).await;
    receiver.wait_for_refused(1).await;
    publish(&cluster, 0, 2..=100).await;
    receiver.answer_with(|body| if count(body) > 10 { 413 } else { 204 });
    assert_eq!(receiver.wait_for(100).await, Vec::from_iter(1..=100));
    let requests = receiver.requests();
    assert!(requests[1].at - requests[0].at >= Receiver::RETRY_AFTER);
    let sizes: Vec<_> = requests.iter().map(|request| count(&request.body)).collect();
    assert!(sizes.windows(2).all(|pair| pair[0] <= 10 || pair[1] == pair[0].div_ceil(2)), "{sizes:?}");
    let mut shrunk = sizes.iter().skip_while(|size| **size <= 10).skip_while(|size| **size > 10);
    assert!(shrunk.any(|size| *size > 10), "{sizes:?}");
}

#[tokio::test]
async fn the_size_limit_of_a_request_body_applies_after_escaping() {
    let receiver = Receiver::start().await;
    let cluster = receiver.cluster(1).await;
    let value = json!("\u{85}".repeat(32_000));
    cluster.client.publish(cluster.url(0), "orders:0", value.clone()).await;
    publish(&cluster, 0, 1..=1).await;
    assert_eq!(receiver.wait_for(1).await, [value, json!(1)]);
    assert!(receiver.requests().iter().all(|request| request.bytes < 100 * 1024));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_message_that_the_webhook_keeps_rejecting_is_reported_and_can_be_skipped_during_a_failover() {
    let receiver = Receiver::start().await;
    let mut cluster = receiver.cluster(3).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let run = async |arguments: &[&str]| cluster.nodes[follower].run(&[&["webhook"], arguments].concat()).await;
    assert_eq!(run(&["skip"]).await.0, Some(1));
    let refuse_one = |body: &Value| if body.to_string().contains("unusable") { 400 } else { 204 };
    receiver.answer_with(refuse_one);
    publish(&cluster, leader, 1..=1).await;
    let id = cluster.client.publish(cluster.url(leader), "orders:bad", json!("unusable")).await.id;
    publish(&cluster, leader, 2..=3).await;
    let named = format!("message {id} of topic ");
    let has_finding = async || cluster.client.get(cluster.url(follower), "/cluster").await.text.contains(&named);
    wait_until("the finding names it", async || has_finding().await.then_some(())).await;
    let (_, status) = run(&["status"]).await;
    assert!(status.contains("400 Bad Request") && status.contains(&format!("{named}\"orders:bad\"")), "{status}");

    let advises = async || cluster.client.get(cluster.url(follower), "/cluster").await.text.contains("webhook skip");
    wait_until("the finding advises a skip", async || advises().await.then_some(())).await;

    assert_eq!(run(&["skip", "another"]).await.0, Some(1));
    receiver.answer_with(|body| if body["gap"].is_object() { 429 } else { 400 });
    let kill = async {
        receiver.wait_until_refused(|body| body["gap"].is_object()).await;
        cluster.nodes[leader].signal(Signal::KILL);
        receiver.answer_with(refuse_one);
    };
    let skip = ["skip", &id];
    let ((code, text), ()) = tokio::join!(run(&skip), kill);
    assert!(code == Some(0) && text.starts_with("skipped"), "{text}");
    assert_eq!(receiver.wait_for(3).await, [json!(1), json!(["orders:bad"]), json!(2), json!(3)]);
    assert!(receiver.requests().iter().any(|request| request.body["gap"]["reason"] == "skipped"));
    wait_until("the finding ends", async || (!has_finding().await).then_some(())).await;
}

#[tokio::test]
async fn deleted_messages_are_not_posted_and_a_gap_with_too_many_topics_is_marked_truncated() {
    let receiver = Receiver::start().await;
    let mut cluster = receiver.cluster(1).await;
    let (client, url) = (cluster.client.clone(), cluster.url(0).to_owned());
    let publish_and_delete = async |count| {
        for number in 0..count {
            client.publish(&url, &format!("orders:gone{number}"), json!("deleted")).await;
            client
                .send(client.request(reqwest::Method::DELETE, &format!("{url}/topics/orders:gone{number}")))
                .await
                .expect(204);
        }
    };
    receiver.answer_with(|body| if body.to_string().contains("deleted") { 400 } else { 204 });
    publish_and_delete(2).await;
    publish(&cluster, 0, 1..=1).await;
    let values = receiver.wait_for(1).await;
    let named: Vec<_> = values.iter().filter_map(Value::as_array).flatten().collect();
    assert!(named.contains(&&json!("orders:gone0")) && named.contains(&&json!("orders:gone1")), "{values:?}");
    assert!(receiver.requests().iter().all(|request| request.body["gap"]["truncated"].is_null()));
    let health =
        at(&cluster, 0).wait_for_fault("webhook_messages_lost", "warning", "Messages were gone", "a gap").await;
    assert!(health.to_string().contains("their topics were deleted"), "{health}");

    // After a restart, one gap has them all.
    receiver.answer_with(|_| 502);
    publish_and_delete(101).await;
    publish(&cluster, 0, 2..=2).await;
    cluster.nodes[0].kill();
    receiver.answer_with(|_| 204);
    cluster.nodes[0].start().await;
    let values = receiver.wait_for(2).await;
    assert!(!values.contains(&json!("deleted")));
    let is_cut = |gap: &Value| gap["truncated"] == true && gap["topics"].as_array().is_some_and(|all| all.len() == 100);
    assert!(receiver.requests().iter().any(|request| request.is_acknowledged && is_cut(&request.body["gap"])));
}

#[tokio::test]
async fn nodes_with_different_webhook_settings_cause_a_health_warning() {
    let receiver = Receiver::start().await;
    let mut cluster = Cluster::of(1).await;
    let joined = cluster.nodes[0].startup_info().peer.clone();
    cluster.add(&[&receiver.arguments()[..], &["--join", &joined]].concat()).await;
    at(&cluster, 0)
        .wait_for_fault("settings_differ", "warning", "Nodes 1 and 2 differ in `--webhook-match`", "the same")
        .await;
}

#[tokio::test]
async fn a_node_does_not_start_with_incomplete_webhook_settings() {
    let receiver = Receiver::start().await;
    fs::write(&receiver.secret_file, "hunter2").expect("written");
    let (url, pattern) = (["--webhook-url", &receiver.url], ["--webhook-match", "a"]);
    let secret = ["--webhook-secret-file", &receiver.secret_file];
    for (flags, error) in [
        ([url, secret].concat(), "--webhook-url also needs --webhook-match"),
        ([url, pattern].concat(), "--webhook-url also needs --webhook-secret-file"),
        ([url, pattern, secret].concat(), "openssl rand -base64 32"),
        ([url, pattern, ["--webhook-secret-file", "whsec_hunter2"]].concat(), "not the secret"),
    ] {
        let output = run_command(repl(&[&["config", "check"], &flags[..]].concat())).await;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(!output.status.success() && text.contains(error) && !text.contains("hunter2"), "{text}");
    }
}
