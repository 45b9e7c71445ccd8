//! Topic policies (settings for new topics that match a pattern), as used with one topic per order or per LLM answer.

use reqwest::Method;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Subscriber, wait_until};

/// A node with a policy for new topics.
async fn with_policy(arguments: &[&str], pattern: &str, policy: Value) -> Cluster {
    let cluster = Cluster::with(1, arguments).await;
    let request = cluster.client.request(Method::PUT, &format!("{}/policies/{pattern}", cluster.url(0)));
    cluster.client.send(request.json(&policy)).await.expect(201);
    cluster
}

#[tokio::test]
async fn auto_created_topics_expire_by_policy_and_free_room_under_the_topic_limit() {
    // A topic doesn't expire while it remembers an idempotency key.
    let arguments = ["--max-topics", "2", "--key-max-age", "1s"];
    let cluster = with_policy(&arguments, "orders:*", json!({ "autoCreate": true, "expireAfterSeconds": 1 })).await;
    for order in 0..5 {
        wait_until("there is room for a new order", async || {
            let request = cluster.client.publish_request(cluster.url(0), &format!("orders:{order}"), &json!("paid"));
            (cluster.client.send(request).await.status == 201).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_new_subscriber_gets_the_last_message_of_a_long_idle_topic() {
    let policy = json!({ "retention": { "maxMessages": 1, "maxAgeSeconds": 315_360_000 } });
    let cluster = with_policy(&["--auto-create", "--max-age", "1s"], "orders:*", policy).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.publish(node, "orders:1", json!("paid")).await;
    let order = client.publish(node, "orders:1", json!("sent")).await;
    client.publish(node, "news", json!("published after the order")).await;
    wait_until("the news has expired", async || client.messages(node, "news").await?.is_empty().then_some(())).await;

    let page = Subscriber::live(client, node, "/sse?match=orders:*&tail=1").await;
    page.assert_receives(&[order]).await;
}

#[tokio::test]
async fn a_long_llm_answer_is_complete_after_a_page_reload() {
    let policy = json!({ "autoCreate": true, "retention": { "maxMessages": 100_000 } });
    let cluster = with_policy(&[], "answers:*", policy).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    for tokens in [0..1_000, 1_000..1_500] {
        let lines: Vec<String> = tokens.map(|token| json!({ "value": token }).to_string()).collect();
        let request = client.request(Method::POST, &format!("{node}/topics/answers:1"));
        client.send(request.header("Content-Type", "application/x-ndjson").body(lines.join("\n"))).await.expect(201);
    }

    let page = Subscriber::live(client, node, "/topics/answers:1/sse?after=earliest&format=value").await;
    let tokens: Vec<Value> =
        page.events().iter().filter(|event| event.kind == "message").map(|event| event.json()).collect();
    assert_eq!(tokens, (0..1_500).map(Value::from).collect::<Vec<_>>());
}

#[tokio::test]
async fn late_subscribers_learn_that_a_topic_has_ended() {
    let cluster = with_policy(&[], "answers:*", json!({ "autoCreate": true })).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.publish(node, "answers:1", json!("It")).await;
    // `end` marks the final message, which closes the topic.
    let last = client.post(node, "/topics/answers:1", &json!({ "value": " depends.", "end": true })).await.expect(201);

    for query in ["after=earliest", "after=earliest&format=value", "after=now"] {
        let late = Subscriber::live(client, node, &format!("/sse?topic=answers:1&{query}")).await;
        assert_eq!(late.wait_for_event("repl.end").await.json(), json!({ "topic": "answers:1" }), "{query}");
    }
    let resume = client.request(Method::GET, &format!("{node}/topics/answers:1/sse"));
    let id = last.json()["id"].as_str().expect("an id").to_owned();
    client.send(resume.header("Last-Event-ID", id)).await.expect(204);
}
