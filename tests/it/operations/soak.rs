//! Soak tests: memory, open files and disk space stay bounded while many messages are published, and many topics come and go.
//!
//! `REPL_SOAK_MESSAGES` and `REPL_SOAK_TOPICS` set their numbers. `make soak` publishes five million messages, `make soak-topics`
//! creates a million topics. Both print each node's resource usage.
//!
//! `make verify` leaves them out, since resident memory shows a leak only in a long run. It has `tests/leaks` instead.

use std::env;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use reqwest::Method;
use serde_json::{Value, json};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::interval;

use crate::support::cluster::{Client, Cluster, Event, Message, POLL_INTERVAL, Parser, Usage, wait_until};

const TOPICS: u64 = 10;

/// Messages that each topic retains.
const RETAINED: u64 = 1_000;

/// Messages in a request. The API allows no more.
const BATCH: u64 = 1_000;

/// Publishers that create topics at the same time.
const PUBLISHERS: u64 = 50;

/// How often resource usage is sampled. The last quarter of the samples is compared with the second.
const SAMPLES: u64 = 20;

/// Normal variation, such as pages that the allocator keeps and a log segment that isn't purged yet.
const MEMORY_SLACK_KIB: u64 = 48 * 1024;
const DISK_SLACK_KIB: u64 = 16 * 1024;
const DESCRIPTORS_SLACK: u64 = 32;

/// Checkpoints depend on the log's size and not on time, so that their number doesn't vary with machine speed.
/// The number of idempotency keys is capped, too.
const ARGUMENTS: [&str; 6] = ["--checkpoint-bytes", "256KiB", "--checkpoint-interval", "1m", "--key-max-count", "1000"];

/// The number of messages or topics, and whether to print resource usage, which is done if the variable is set.
fn goal(variable: &str, default: u64) -> (u64, bool) {
    env::var(variable).map_or((default, false), |text| (text.parse().expect("a number"), true))
}

/// The resource usage of each node during a test.
struct Samples {
    by_node: Vec<Vec<Usage>>,
    are_printed: bool,
}

impl Samples {
    fn new(cluster: &Cluster, are_printed: bool) -> Self {
        let samples = Self { by_node: vec![Vec::new(); cluster.nodes.len()], are_printed };
        samples.print_progress("done       node  memory KiB  descriptors  disk KiB");
        samples
    }

    fn take(&mut self, cluster: &Cluster, done: u64) {
        for (number, node) in cluster.nodes.iter().enumerate() {
            let usage = node.usage();
            let Usage { memory_kib, descriptors, disk_kib } = usage;
            self.print_progress(&format!(
                "{done:<10} {:>4} {memory_kib:>11} {descriptors:>12} {disk_kib:>9}",
                number + 1
            ));
            self.by_node[number].push(usage);
        }
    }

    /// Not `eprintln`, which the test harness captures.
    fn print_progress(&self, text: &str) {
        if self.are_printed {
            let _ = writeln!(std::io::stderr(), "{text}");
        }
    }

    /// Asserts that the nodes use no more in the last quarter than in the second. In the first, their caches fill.
    fn assert_no_growth(&self) {
        for (number, samples) in self.by_node.iter().enumerate() {
            let node = number + 1;
            let grows = |field: fn(&Usage) -> u64, slack: u64| {
                let [early, late] = [1, 3].map(|quarter| {
                    let len = samples.len() / 4;
                    let mut values: Vec<u64> = samples[quarter * len..][..len].iter().map(field).collect();
                    values.sort_unstable();
                    values
                });
                // Checkpoints cause brief spikes. A leak shows even in the lowest sample.
                late[0] > early[early.len() / 2] + slack
            };
            assert!(!grows(|usage| usage.memory_kib, MEMORY_SLACK_KIB), "memory of node {node}: {samples:#?}");
            assert!(!grows(|usage| usage.disk_kib, DISK_SLACK_KIB), "disk of node {node}: {samples:#?}");
            assert!(!grows(|usage| usage.descriptors, DESCRIPTORS_SLACK), "descriptors of node {node}: {samples:#?}");
        }
    }
}

/// Reads one stream after another, each through the next node, until it is dropped.
struct Reader(JoinHandle<()>);

impl Reader {
    fn start(
        client: &Client,
        nodes: Vec<String>,
        path: String,
        mut on_event: impl FnMut(&Event) + Send + 'static,
    ) -> Self {
        let client = client.clone();
        Self(tokio::spawn(async move {
            let (mut last_id, mut attempts) = (String::new(), interval(POLL_INTERVAL));
            for node in nodes.iter().cycle() {
                attempts.tick().await;
                let request = client.request(Method::GET, &format!("{node}{path}"));
                let Ok(mut response) = request.header("Last-Event-ID", &last_id).send().await else { continue };
                let mut parser = Parser::default();
                while let Ok(Some(bytes)) = response.chunk().await {
                    for event in parser.feed(&bytes) {
                        on_event(&event);
                        last_id = event.id;
                    }
                }
            }
        }))
    }

    /// Waits until a number that the reader counts reaches `goal`.
    async fn wait_for_count(&self, goal: u64, what: &str, count: &AtomicU64) {
        wait_until(what, async || {
            assert!(!self.0.is_finished(), "the reader has failed, before {what}");
            (count.load(Ordering::Relaxed) >= goal).then_some(())
        })
        .await;
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Counts the messages of a topic. Asserts that they are consecutive, except after a gap event.
fn count_messages(topic: String, count: Arc<AtomicU64>) -> impl FnMut(&Event) {
    let (mut last_seq, mut has_gap) = (0, false);
    move |event| match event.kind.as_str() {
        "message" => {
            let seq = event.json()["seq"].as_u64().expect("a number");
            let follows = if has_gap { seq > last_seq } else { seq == last_seq + 1 };
            assert!(follows, "{topic}: {seq} after {last_seq}");
            (last_seq, has_gap) = (seq, false);
            count.store(seq, Ordering::Relaxed);
        }
        "repl.gap" => has_gap = true,
        _ => {}
    }
}

/// Publishes a batch until it is acknowledged.
async fn publish(client: &Client, node: &str, batch: u64) {
    let topic = batch % TOPICS;
    let line = |number| json!({ "value": { "batch": batch, "number": number }, "key": format!("{batch}-{number}") });
    let lines: Vec<String> = (0..BATCH).map(|number| line(number).to_string()).collect();
    let request = client.request(Method::POST, &format!("{node}/topics/soak:{topic}"));
    let request = request.header("Content-Type", "application/x-ndjson").body(lines.join("\n"));
    let response = client.send_with_retries(request).await;
    assert!(matches!(response.status, 200 | 201), "{response:?}");
}

#[tokio::test]
#[ignore = "slow: run `make soak soak-topics`"]
async fn resources_stay_bounded_under_sustained_load() {
    let (messages, is_printed) = goal("REPL_SOAK_MESSAGES", 160_000);
    let batches = (messages / BATCH / TOPICS * TOPICS).max(SAMPLES);
    let cluster = Cluster::with(3, &ARGUMENTS).await;
    let client = cluster.client.clone();
    let topics: Vec<String> = (0..TOPICS).map(|topic| format!("soak:{topic}")).collect();
    for topic in &topics {
        client.ensure_topic_with_retention(cluster.url(0), topic, RETAINED).await;
    }
    let mut readers = Vec::new();
    for (number, topic) in topics.iter().enumerate() {
        let mut nodes = cluster.urls();
        nodes.rotate_left(number % 3);
        let count = Arc::new(AtomicU64::new(0));
        let path = format!("/topics/{topic}/sse?after=earliest");
        let on_event = count_messages(topic.clone(), Arc::clone(&count));
        readers.push((Reader::start(&client, nodes, path, on_event), count));
    }

    let mut samples = Samples::new(&cluster, is_printed);
    for batch in 0..batches {
        let node = usize::try_from(batch % 3).expect("a number");
        publish(&client, cluster.url(node), batch).await;
        if (batch + 1) % (batches / SAMPLES) == 0 {
            samples.take(&cluster, (batch + 1) * BATCH);
        }
    }
    for (topic, (reader, count)) in topics.iter().zip(&readers) {
        let published = batches / TOPICS * BATCH;
        reader.wait_for_count(published, "the last message", count).await;
        // The node may lag behind that of the reader.
        let has_all = |kept: &Vec<Message>| kept.last().is_some_and(|last| last.seq >= published);
        let kept = wait_until(topic, async || client.messages(cluster.url(0), topic).await.filter(has_all)).await;
        let last: Option<&Value> = kept.last().map(|message| &message.value["number"]);
        assert_eq!((kept.len() as u64, last), (RETAINED, Some(&json!(BATCH - 1))));
        assert_eq!(kept.last().map(|message| message.seq), Some(published), "no message is lost or duplicated");
    }
    cluster.nodes[0].admin(&["verify"]).await;
    samples.assert_no_growth();
}

#[tokio::test]
#[ignore = "slow: run `make soak soak-topics`"]
async fn resources_stay_bounded_while_topics_come_and_go() {
    let (topics, is_printed) = goal("REPL_SOAK_TOPICS", 4_000);
    let per_publisher = (topics / SAMPLES / PUBLISHERS).max(1);
    // A topic that remembers an idempotency key doesn't expire.
    let cluster = Cluster::with(3, &[&ARGUMENTS[..], &["--key-max-age", "10s"]].concat()).await;
    let client = cluster.client.clone();
    let topic_defaults = json!({ "autoCreate": true, "expireAfterSeconds": 5, "retention": { "maxMessages": 1 } });
    let request = client.request(Method::PUT, &format!("{}/policies/orders:*", cluster.url(0))).json(&topic_defaults);
    let response = client.send_with_retries(request).await;
    assert!(matches!(response.status, 200 | 201), "{response:?}");
    let mut readers = Vec::new();
    for node in cluster.urls() {
        let (published, expired) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let counts = (Arc::clone(&published), Arc::clone(&expired));
        let on_event = move |event: &Event| match event.kind.as_str() {
            "message" => _ = counts.0.fetch_add(1, Ordering::Relaxed),
            // A topic was deleted.
            "repl.topic" => _ = counts.1.fetch_add(1, Ordering::Relaxed),
            // The reader was slow, and many topics have expired meanwhile.
            "repl.gap" => [&counts.0, &counts.1].iter().for_each(|count| count.store(u64::MAX / 2, Ordering::Relaxed)),
            _ => {}
        };
        let path = "/sse?match=orders:*&after=earliest&format=value".to_owned();
        readers.push((Reader::start(&client, vec![node], path, on_event), published, expired));
    }

    let mut samples = Samples::new(&cluster, is_printed);
    let mut created = 0;
    for _ in 0..SAMPLES {
        let mut publishers = JoinSet::new();
        for (publisher, node) in (0..PUBLISHERS).zip(cluster.urls().into_iter().cycle()) {
            let (client, first) = (client.clone(), created + publisher * per_publisher);
            publishers.spawn(async move {
                for order in first..first + per_publisher {
                    client.publish(&node, &format!("orders:{order}"), json!(order)).await;
                }
            });
        }
        publishers.join_all().await;
        created += per_publisher * PUBLISHERS;
        samples.take(&cluster, created);
    }
    for (reader, published, expired) in &readers {
        reader.wait_for_count(created, "all messages", published).await;
        reader.wait_for_count(created, "the end of all topics", expired).await;
    }
    for node in cluster.urls() {
        wait_until("all topics have expired", async || {
            (client.get(&node, "/topics").await.json()["topics"] == json!([])).then_some(())
        })
        .await;
    }
    cluster.nodes[0].admin(&["verify"]).await;
    samples.assert_no_growth();
}
