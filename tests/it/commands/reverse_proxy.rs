//! `repl sub` and `repl pub` behind a proxy that answers by itself, limits bodies, rejects a word, or buffers.

use std::io::Write;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::time::Instant;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use http_body_util::BodyExt;
use tokio::sync::{Notify, mpsc};
use tokio::task::spawn_blocking;

use crate::support::client_commands::{repl, run, run_with_input, wait_until_messages_are_old};
use crate::support::cluster::{self, Client, Cluster, serve, wait_until, with_timeout};
use crate::support::program::{Running, run_command};

const BODY_BYTES_MAX: usize = 10_000;

/// The proxy rejects every request that contains this word.
const BLOCKED: &str = "blocked";

#[derive(Default)]
struct Proxy {
    node: String,
    buffers: bool,
    /// With which it answers by itself, unless it is 0.
    status: AtomicU16,
    /// How many GETs and other requests have got that status, without probes.
    answered: [AtomicUsize; 2],
    ends_responses: Notify,
    /// Whether it ends the next stream after its first message.
    interrupts: AtomicBool,
}

impl Proxy {
    /// Returns its address.
    async fn start(cluster: &Cluster, buffers: bool) -> (Arc<Self>, String) {
        let proxy = Arc::new(Self { node: cluster.url(0).to_owned(), buffers, ..Self::default() });
        let address = serve("127.0.0.1", Router::new().fallback(respond).with_state(proxy.clone())).await;
        (proxy, address.to_string())
    }

    /// As [`Self::start`], behind a link of 80 ms.
    async fn start_far_away(cluster: &Cluster) -> (Arc<Self>, String) {
        let (proxy, address) = Self::start(cluster, false).await;
        (proxy, cluster::Proxy::slow(&address).await.address)
    }
}

async fn respond(State(proxy): State<Arc<Proxy>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let body = to_bytes(body, usize::MAX).await.expect("a body");
    if let Ok(status) = StatusCode::from_u16(proxy.status.load(Ordering::SeqCst)) {
        proxy.answered[usize::from(head.method != "GET")]
            .fetch_add(usize::from(head.uri != "/cursor"), Ordering::SeqCst);
        return (status, [("location", "/portal")], r#"{"code":"x","title":"X","detail":"X."}"#).into_response();
    }
    if head.uri.to_string().contains(BLOCKED) || String::from_utf8_lossy(&body).contains(BLOCKED) {
        return StatusCode::FORBIDDEN.into_response();
    }
    if body.len() > BODY_BYTES_MAX {
        return StatusCode::PAYLOAD_TOO_LARGE.into_response();
    }
    let request =
        Client::new().request(head.method, &format!("{}{}", proxy.node, head.uri)).headers(head.headers).body(body);
    let (head, body) = Response::<reqwest::Body>::from(request.send().await.expect("the node responds")).into_parts();
    if proxy.buffers {
        return (head, body.collect().await.map(|body| body.to_bytes()).unwrap_or_default()).into_response();
    }
    if proxy.interrupts.swap(false, Ordering::SeqCst) {
        return ([("content-type", "text/event-stream")], up_to_first_message(body).await).into_response();
    }
    let body = body.into_data_stream().take_until(async move { proxy.ends_responses.notified().await });
    (head, Body::from_stream(body)).into_response()
}

async fn up_to_first_message(stream: reqwest::Body) -> String {
    let mut chunks = stream.into_data_stream();
    let mut text = String::new();
    loop {
        text += &String::from_utf8_lossy(&chunks.next().await.expect("a message").expect("a chunk"));
        if let Some((first, _)) = text.split_once("}\n\n") {
            return format!("{first}}}\n\n");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_proxy_error_fails_a_new_command_but_is_retried_by_one_that_has_already_reached_a_node() {
    let cluster = Cluster::of(1).await;
    cluster.client.ensure_topic(cluster.url(0), "a").await;
    let (proxy, address) = Proxy::start(&cluster, false).await;
    let reader = Running::start(&mut repl(&address, &["sub", "a", "--from", "earliest", "--format", "got {value}"]));
    let mut writer = repl(&address, &["pub", "a", "--lines"]).stdin(Stdio::piped()).spawn().expect("it runs");
    let mut lines = writer.stdin.take().expect("a pipe");
    // The writer sends the second one when the first is confirmed.
    for line in 0..2 {
        writeln!(lines, "{line}").expect("written");
        reader.read_until(&format!("got {line}"));
    }

    for status in [404, 302, 200, 401, 413] {
        let answered = || proxy.answered.each_ref().map(|count| count.load(Ordering::SeqCst));
        let [streams, publishes] = answered();
        proxy.status.store(status, Ordering::SeqCst);
        proxy.ends_responses.notify_waiters();
        writeln!(lines, "{status}").expect("written");
        let retried = async || (answered()[0] > streams && answered()[1] > publishes).then_some(());
        wait_until("both commands get the status", retried).await;
        for args in [&["sub", "a"][..], &["pub", "a", "1"], &["topic", "delete", "a"]] {
            let output = run_command(repl(&address, args)).await;
            let error = String::from_utf8_lossy(&output.stderr);
            let names_it = error.contains("A proxy or another server") || error.contains("is it a repl server?");
            assert!(!output.status.success() && names_it && !error.contains("retrying"), "{status}: {error}");
        }
        proxy.status.store(0, Ordering::SeqCst);
        reader.read_until(&format!("got {status}"));
    }
    drop(lines);
    assert!(spawn_blocking(move || writer.wait()).await.expect("no panic").expect("it ends").success());
}

#[tokio::test(flavor = "multi_thread")]
async fn pub_sends_smaller_batches_to_a_proxy_that_limits_bodies() {
    let cluster = Cluster::of(1).await;
    cluster.client.ensure_topic_with_retention(cluster.url(0), "a", 1_000).await;
    let (_, address) = Proxy::start(&cluster, false).await;
    let lines: String = (1..=1_000).map(|number| format!("{number}\n")).collect();
    assert_eq!(run_with_input(repl(&address, &["pub", "a", "--lines"]), &lines).await.0, Some(0));
    // This batch is promised to be stored whole, or not at all.
    let addressed = "{\"topic\":\"a\",\"value\":0}\n".repeat(500);
    assert_eq!(run_with_input(repl(&address, &["pub", "--jsonl"]), &addressed).await.0, Some(1));
    let read = ["sub", "a", "--from", "earliest", "--exit-at-ready", "--format", "{value}"];
    assert_eq!(run(repl(&address, &read)).await, (Some(0), lines));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn sub_detects_a_proxy_that_buffers_and_says_so() {
    let cluster = Cluster::of(1).await;
    let (_, address) = Proxy::start(&cluster, true).await;
    let output = run_command(repl(&address, &["sub", "a"])).await;
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(7) && error.contains("Turn off the buffering"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pub_stops_at_the_message_that_a_firewall_rejects() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let (_, address) = Proxy::start(&cluster, false).await;
    let before = "\"1\"\n\"2\"\n\"3\"\n";
    for (topic, args, template, stored) in [
        ("a", &["a", "--lines"][..], "\"…\"\n", before),
        ("b", &["b", "--sse"], "data: …\n\n", before),
        ("c", &["--jsonl"], "{\"topic\":\"c\",\"value\":\"…\"}\n", ""),
    ] {
        let input = ["1", "2", "3", BLOCKED, "5"].map(|value| template.replace('…', value)).concat();
        let publish = repl(&address, &[&["pub", "--retry-timeout", "1h"], args].concat());
        assert_eq!(with_timeout("it fails", run_with_input(publish, &input)).await.0, Some(6), "{args:?}");
        let read = ["sub", topic, "--from", "earliest", "--exit-at-ready", "--format", "{value}"];
        assert_eq!(run(repl(&address, &read)).await.1, stored, "{args:?}");
    }
    assert_eq!(run(repl(&address, &["sub", BLOCKED])).await.0, Some(6));
    let servers = format!("{address},{}", cluster.url(0));
    assert_eq!(run(repl(&servers, &["pub", BLOCKED, "1"])).await.0, Some(0), "the second server has no firewall");
}

#[tokio::test(flavor = "multi_thread")]
async fn sub_gets_messages_published_while_it_retries_its_first_connection() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    cluster.client.ensure_topic_with_retention(cluster.url(0), "latest", 1).await;
    let cases = [
        (["new", "--from=now", "--exit-at-ready"], "1\n2\n3\n"),
        (["followed", "--tail=1", "--count=3"], "1\n2\n3\n"),
        (["once", "--tail=2", "--exit-at-ready"], "2\n3\n"),
        (["latest", "--tail=1", "--exit-at-ready"], "3\n"),
    ];
    for ([topic, ..], _) in cases {
        cluster.client.publish(cluster.url(0), topic, 0.into()).await;
    }
    wait_until_messages_are_old(&cluster).await;

    for ([topic, start, end], expected) in cases {
        let (proxy, address) = Proxy::start_far_away(&cluster).await;
        proxy.status.store(502, Ordering::SeqCst);
        let read = ["sub", topic, start, end, "--exit-at-gap", "--format={value}", "--retry-timeout=1h"];
        let reader = tokio::spawn(run(repl(&address, &read)));
        wait_until("a request fails", async || (proxy.answered[0].load(Ordering::SeqCst) > 0).then_some(())).await;
        cluster.client.publish_all(cluster.url(0), topic, 1..=3).await;
        proxy.status.store(0, Ordering::SeqCst);
        assert_eq!(reader.await.expect("no panic"), (Some(0), expected.to_owned()), "{topic}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sub_with_tail_prints_exactly_the_last_messages_even_if_its_stream_is_interrupted() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    for topic in ["a", "b"] {
        cluster.client.publish_all(cluster.url(0), topic, 1..=4).await;
    }
    let (proxy, address) = Proxy::start_far_away(&cluster).await;
    proxy.interrupts.store(true, Ordering::SeqCst);
    let read = ["sub", "a", "b", "--tail=2", "--exit-at-ready", "--format={topic}{value}"];
    let reader = tokio::spawn(run(repl(&address, &read)));
    wait_until("the stream opens", async || (!proxy.interrupts.load(Ordering::SeqCst)).then_some(())).await;
    cluster.client.publish(cluster.url(0), "a", 5.into()).await;
    assert_eq!(reader.await.expect("no panic"), (Some(0), "a3\na4\nb3\nb4\n".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn sub_waits_at_least_100_ms_between_reconnects_even_after_retry_0_or_a_move_event() {
    for body in ["retry: 0\n\n", "event: repl.move\ndata: {\"nodes\":[]}\n\n"] {
        let (arrived, mut arrivals) = mpsc::unbounded_channel();
        let router = Router::new().fallback(async move || {
            let _ = arrived.send(Instant::now());
            ([("content-type", "text/event-stream")], body)
        });
        let address = serve("127.0.0.1", router).await.to_string();
        let _reader = Running::start(&mut repl(&address, &["sub", "a", "--retry-timeout=1h"]));

        // A slow machine can only make the pauses longer.
        let mut times = Vec::new();
        while times.len() < 5 {
            times.extend(with_timeout("it reconnects", arrivals.recv()).await);
        }
        assert!(times.windows(2).all(|pair| (pair[1] - pair[0]).as_millis() >= 100), "{body:?}: {times:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_on_a_slow_link_neither_loses_nor_repeats_a_message() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let (proxy, address) = Proxy::start_far_away(&cluster).await;
    let reader = Running::start(&mut repl(&address, &["sub", "a", "--count=3", "--format={value}"]));
    let streams = async || cluster.client.get(cluster.url(0), "/streams").await.json();
    wait_until("the stream opens", async || streams().await["streams"].get(0).map(|_| ())).await;
    cluster.client.publish(cluster.url(0), "a", 1.into()).await;
    assert_eq!(reader.read_until("1"), "1\n");

    proxy.status.store(429, Ordering::SeqCst);
    proxy.ends_responses.notify_waiters();
    let writer = tokio::spawn(run_with_input(repl(&address, &["pub", "a", "--lines"]), "2\n3\n"));
    let have_retried = || proxy.answered.iter().all(|count| count.load(Ordering::SeqCst) > 3);
    wait_until("both commands keep trying", async || have_retried().then_some(())).await;
    proxy.status.store(0, Ordering::SeqCst);

    assert_eq!(writer.await.expect("no panic").0, Some(0));
    assert_eq!(reader.read_until("3"), "2\n3\n");
    assert_eq!(reader.wait_for_exit(), Some(0));
}
