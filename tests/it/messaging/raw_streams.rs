//! Streams for clients that know nothing of the broker (`format=text` and `raw`), and topics that hold one answer.

use std::io::Write;
use std::process::{Command, Stdio};

use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::support::cluster::{Cluster, Response, Subscriber, wait_until, with_timeout};

impl Cluster {
    async fn publish_lines(&self, topic: &str, messages: &[Value]) -> Response {
        let body: String = messages.iter().map(|message| format!("{message}\n")).collect();
        let request = self.client.request(Method::POST, &format!("{}/topics/{topic}", self.url(0)));
        self.client.send(request.header("content-type", "application/x-ndjson").body(body)).await
    }

    async fn set_answer_policy(&self, policy: Value) -> Response {
        self.client
            .send(self.client.request(Method::PUT, &format!("{}/policies/answers:*", self.url(0))).json(&policy))
            .await
    }

    async fn open_raw(&self, topic: &str, query: &str) -> reqwest::Response {
        let url = format!("{}/topics/{topic}/sse?format=raw{query}", self.url(0));
        self.client.request(Method::GET, &url).send().await.expect("a response")
    }
}

/// The lines of a whole stream, without ids and what clients ignore. An error is its reason.
async fn read(stream: reqwest::Response) -> String {
    assert_eq!(stream.status(), 200);
    assert!(!stream.headers().contains_key("connection"), "Node.js would take a cut connection for the end");
    let text = with_timeout("the stream ends", stream.text()).await.expect("a whole body");
    let lines = text.lines().filter(|line| line.starts_with("data:") || line.starts_with("event:"));
    let shorten = |line: &str| {
        let json =
            line.strip_prefix("data: ").and_then(|data| serde_json::from_str::<Value>(data).ok()).unwrap_or_default();
        json["error"]["reason"].as_str().unwrap_or(line).to_owned()
    };
    lines.map(shorten).collect::<Vec<_>>().join("|")
}

#[tokio::test]
async fn a_raw_stream_has_only_the_publishers_events_live_and_from_history() {
    let cluster = Cluster::with(1, &["--auto-create", "--keep-alive", "100ms"]).await;
    let live = cluster.open_raw("a", "").await;
    let messages = [
        json!({ "value": "one\n\nevent: error", "type": "delta" }),
        json!({ "value": { "a": "\u{2028}" } }),
        json!({ "value": null, "end": true }),
    ];
    let last = cluster.publish_lines("a", &messages).await.expect(201).json()["messages"][2]["id"].take();
    let expected = r#"event: delta|data: one|data: |data: event: error|data: {"a":"\u2028"}"#;
    assert_eq!([read(live).await, read(cluster.open_raw("a", "").await).await], [expected; 2]);
    assert_eq!(cluster.open_raw("a", &format!("&after={}", last.as_str().expect("an id"))).await.status(), 204);
    cluster.client.get(cluster.url(0), "/sse?topic=a&format=raw").await.expect(400);

    let text = cluster.client.get(cluster.url(0), "/topics/a/sse?format=text&after=earliest").await.text;
    assert!(text.contains("data: one\n") && text.contains("event: repl.end") && !text.contains("null"), "{text}");
}

#[tokio::test]
async fn a_raw_stream_that_cannot_be_completed_ends_with_an_error_event_that_names_the_reason() {
    let mut cluster = Cluster::with(1, &["--auto-create", "--max-messages", "3", "--replay-bytes-max", "64KiB"]).await;
    let piece = json!({ "value": "a" });

    cluster.publish_lines("evicted", &vec![piece.clone(); 4]).await.expect(201);
    assert_eq!(read(cluster.open_raw("evicted", "").await).await, "event: error|gap");

    let failed = json!({ "value": "overloaded", "headers": { "repl.end": "failed" }, "end": true });
    cluster.publish_lines("failed", &[piece.clone(), failed.clone()]).await.expect(201);
    assert_eq!(read(cluster.open_raw("failed", "").await).await, "data: a|event: error|failed");

    cluster.publish_lines("run", &[json!({ "value": { "type": "RUN_STARTED" } }), failed]).await.expect(201);
    for (topic, has_run_error) in [("failed", false), ("run", true)] {
        let text = cluster.open_raw(topic, "").await.text().await.expect("a body");
        assert_eq!(text.contains(r#""type":"RUN_ERROR""#), has_run_error, "{text}");

        let last_id = text.lines().find_map(|line| line.strip_prefix("id: ")).expect("an id");
        let resumed = cluster.open_raw(topic, &format!("&after={last_id}")).await.text().await.expect("a body");
        assert_eq!(resumed.contains(r#""type":"RUN_ERROR""#), has_run_error, "{resumed}");
    }

    cluster.publish_lines("long", &vec![json!({ "value": "x".repeat(60_000) }); 3]).await.expect(201);
    assert!(read(cluster.open_raw("long", "").await).await.ends_with("x|event: error|replay-limit"));

    cluster.client.ensure_topic(cluster.url(0), "deleted").await;
    let mut stream = cluster.open_raw("deleted", "").await;
    cluster.publish_lines("deleted", std::slice::from_ref(&piece)).await.expect(201);
    while !String::from_utf8_lossy(&stream.chunk().await.expect("a body").expect("a piece")).contains("data: a") {}
    cluster
        .client
        .send(cluster.client.request(Method::DELETE, &format!("{}/topics/deleted", cluster.url(0))))
        .await
        .expect(204);
    cluster.publish_lines("deleted", &[json!({ "value": "of another answer", "end": true })]).await.expect(201);
    assert_eq!(read(stream).await, "event: error|deleted");

    let stream = cluster.open_raw("not-yet", "").await;
    assert_eq!(tokio::join!(read(stream), cluster.nodes[0].stop()), ("event: error|stopping".to_owned(), Some(0)));
}

#[tokio::test]
async fn a_raw_stream_reports_an_expired_token_and_gets_503_at_the_stream_limit() {
    let mut cluster = Cluster::without_nodes(&["--auto-create", "--max-streams-per-subject", "1"]);
    let secret = cluster.write_token_secret();
    cluster.add(&["--token-secret-file", &secret]).await;
    let key = jsonwebtoken::EncodingKey::from_secret(&std::fs::read(&secret).expect("a secret")).expect("a key");
    let open = async |subject: &str, seconds: i64| {
        let claims = json!({ "sub": subject, "exp": jiff::Timestamp::now().as_second() + seconds, "repl": { "subscribe": ["a"] } });
        let token = jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).expect("signed");
        let request = cluster.client.request(Method::GET, &format!("{}/topics/a/sse?format=raw", cluster.url(0)));
        request.bearer_auth(token).header("origin", "http://localhost:8000").send().await.expect("a response")
    };
    let _first = open("ada", 600).await;
    let refused = open("ada", 600).await;
    assert_eq!(refused.status(), 503);
    assert_eq!(refused.headers()["access-control-allow-credentials"], "true");
    assert!(refused.text().await.expect("a body").contains("--max-streams-per-subject"));
    assert_eq!(read(open("bob", 5).await).await, "event: error|expired");
}

#[tokio::test]
async fn an_idle_topic_ends_its_raw_streams_with_an_error_and_is_still_reported_as_ended_once_expired() {
    let cluster = Cluster::of(1).await;
    for seconds in [json!(0), json!(86_401), json!("1")] {
        let refusal = cluster.set_answer_policy(json!({ "endAfterSeconds": seconds })).await.expect(400);
        assert!(refusal.text.contains("`endAfterSeconds` must be"), "{refusal:?}");
    }
    let policy = cluster.set_answer_policy(json!({ "autoCreate": true, "endAfterSeconds": 1 })).await.json();
    assert_eq!((&policy["endAfterSeconds"], &policy["warning"]), (&json!(1), &Value::Null));

    let (client, url) = (&cluster.client, cluster.url(0));
    assert_eq!(read(cluster.open_raw("answers:never-begun", "").await).await, "event: error|idle");
    cluster.publish_lines("answers:1", &[json!({ "value": "a" })]).await.expect(201);
    assert_eq!(read(cluster.open_raw("answers:1", "").await).await, "data: a|event: error|idle");
    let expire =
        client.request(Method::PATCH, &format!("{url}/topics/answers:1")).json(&json!({ "expireAfterSeconds": 1 }));
    client.send(expire).await.expect(200);
    wait_until("it expires", async || (client.get(url, "/topics/answers:1").await.status == 404).then_some(())).await;

    assert_eq!(client.get(url, "/topics/answers:1/sse?after=earliest").await.expect(404).json()["ended"], true);
    let late = cluster.publish_lines("answers:1", &[json!({ "value": "b" })]).await;
    assert_eq!(late.code().as_deref(), Some("topic-ended"));
    let events = Subscriber::live(client, url, "/sse?topic=answers:1&after=earliest").await.events();
    assert_eq!(
        events.iter().map(|event| event.kind.as_str()).collect::<Vec<_>>(),
        ["repl.gap", "repl.end", "repl.ready"]
    );
}

#[tokio::test]
async fn a_publish_retried_with_an_idempotency_key_is_refused_after_its_topic_was_deleted() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let (client, url) = (&cluster.client, cluster.url(0));
    let publish = async |topic: &str| {
        client.send(client.publish_request(url, topic, &json!(1)).header("idempotency-key", "k")).await
    };
    publish("job").await.expect(201);
    client.send(client.request(Method::DELETE, &format!("{url}/topics/job"))).await.expect(204);
    assert_eq!(publish("job?ageMs=300000").await.code().as_deref(), Some("key-forgotten"));
    publish("other?ageMs=300000").await.expect(201);
}

#[tokio::test]
async fn a_reused_writer_sequence_number_is_rejected_on_every_node_except_for_inbox_topics() {
    let mut cluster = Cluster::with(3, &["--auto-create", "--key-max-count", "1", "--inboxes"]).await;
    let pieces = |text| [1, 2].map(|number| json!({ "value": text, "key": format!("piece-{number}") }));
    for topic in ["answer", "inbox:ada"] {
        cluster.publish_lines(&format!("{topic}?writerSeq=1"), &pieces("first")).await.expect(201);
    }
    cluster.publish_lines("inbox:ada?writerSeq=1", &pieces("second")[..1]).await.expect(201);
    for number in ["0", "-1", "one", "18446744073709551616"] {
        cluster.publish_lines(&format!("answer?writerSeq={number}"), &pieces("second")).await.expect(400);
    }
    cluster.kill_and_restart_all().await;
    for node in 0..3 {
        let request = cluster.client.publish_request(cluster.url(node), "answer?writerSeq=1", &json!("second"));
        let refusal = wait_until("it decides", async || {
            let response = cluster.client.send(request.try_clone().expect("no stream")).await;
            (response.status < 500).then_some(response)
        });
        assert_eq!(refusal.await.code().as_deref(), Some("writer-seq-reused"));
    }
}

/// See tests/answers/README.md.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Case {
    name: String,
    message_bytes_max: Option<String>,
    append: bool,
    before: Vec<Value>,
    events: Vec<String>,
    fill: (String, usize),
    rest: String,
    outcome: String,
    read: Option<usize>,
    raw: Option<String>,
    warning: Option<String>,
    cause: String,
    messages: Option<usize>,
}

#[tokio::test]
#[ignore = "slow"]
async fn pub_with_sse_passes_the_shared_conformance_cases_for_publishing_llm_responses() {
    let usual = Cluster::with(1, &["--auto-create"]).await;
    let limited = Cluster::with(1, &["--auto-create", "--message-bytes-max", "16KiB"]).await;
    let cases: Vec<Case> = serde_json::from_str(include_str!("../../answers/cases.json")).expect("cases");
    for (number, mut case) in cases.into_iter().enumerate() {
        if case.warning.as_deref() == Some("is empty") {
            case = Case { outcome: "failed".to_owned(), cause: "has no events".to_owned(), ..case };
        }
        let (name, topic, fill) = (&case.name, format!("case:{number}"), case.fill.0.repeat(case.fill.1));
        let events: Vec<_> = case.events.iter().map(|event| event.replace('…', &fill) + "\n\n").collect();
        let cluster = match case.message_bytes_max.as_deref() {
            None => &usual,
            Some("16KiB") => &limited,
            Some(other) => panic!("{name}: no node has the limit {other}"),
        };
        for mut message in case.before.iter().cloned() {
            let number = message.as_object_mut().and_then(|members| members.remove("writerSeq"));
            let query = number.map(|number| format!("?writerSeq={number}")).unwrap_or_default();
            cluster.publish_lines(&format!("{topic}{query}"), &[message]).await.expect(201);
        }
        let input = events.concat() + &case.rest;
        let mut command = Command::new(env!("CARGO_BIN_EXE_repl"));
        command
            .env_clear()
            .args(["pub", &topic, "--sse", "--server", cluster.url(0)])
            .args(case.append.then_some("--append"));
        let run = move || {
            let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
            child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("written");
            child.wait_with_output().expect("it ends")
        };
        let output = tokio::task::spawn_blocking(run).await.expect("no panic");
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some((case.outcome != "whole").into()), "{name}: {error}");
        let stored = cluster.client.get(cluster.url(0), &format!("/topics/{topic}")).await.json()["messages"].take();
        if let outcome @ ("lost" | "already-ended") = case.outcome.as_str() {
            assert!(error.contains(&outcome.replace('-', " ")) && stored == case.before.len(), "{name}: {error}");
            assert_eq!(error.contains("--append"), outcome == "lost", "{name}: {error}");
            continue;
        }
        assert!(case.messages.is_none_or(|messages| stored == messages), "{name}: {stored}");
        let text = with_timeout("the stream ends", cluster.open_raw(&topic, "").await.text()).await.expect("a body");
        let text: String = text.split_inclusive('\n').filter(|line| line.starts_with(['d', 'e', '\n'])).collect();
        let expected = case.raw.unwrap_or_else(|| events[..case.read.unwrap_or(events.len())].concat());
        let end = text.strip_prefix(&expected).expect(name);
        if case.outcome == "whole" {
            assert_eq!((end, error.lines().count()), ("", case.warning.iter().count()), "{name}: {error}");
            assert!(error.contains(&case.warning.unwrap_or_default()), "{name}: {error}");
        } else {
            assert!(end.starts_with("event: error") && end.contains(&case.cause), "{name}: {end}");
            assert!(error.contains(&case.cause), "{name}: {error}");
        }
    }
}
