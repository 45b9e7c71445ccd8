//! Traces of requests, as exported to a collector and as named in the log.

use std::collections::HashMap;
use std::sync::Arc;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::post;
use parking_lot::Mutex;
use rustix::process::Signal;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::support::cluster::{Cluster, STABLE_LEADER, serve, wait_until};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const CALLER_SPAN: &str = "00b7ad6b71692033";

/// A fake OTLP collector.
#[derive(Clone)]
struct Collector {
    url: String,
    spans: Arc<Mutex<Vec<Span>>>,
    response: watch::Sender<Option<Response>>,
}

/// A status, and the body.
type Response = (StatusCode, String);

/// A span, with the id of the node that exported it.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Span {
    #[serde(skip)]
    node: String,
    trace_id: String,
    span_id: String,
    parent_span_id: String,
    name: String,
    kind: u8,
    start_time_unix_nano: String,
    end_time_unix_nano: String,
    attributes: Vec<Value>,
    status: Value,
}

impl Span {
    fn time_range(&self) -> (u64, u64) {
        let nanos = |text: &str| text.parse().expect("a number as text");
        (nanos(&self.start_time_unix_nano), nanos(&self.end_time_unix_nano))
    }

    fn attribute(&self, key: &str) -> Value {
        attribute(&self.attributes, key)
    }
}

fn attribute(attributes: &[Value], key: &str) -> Value {
    attributes.iter().find(|attribute| attribute["key"] == key).map_or(Value::Null, |found| found["value"].clone())
}

impl Collector {
    async fn start() -> Self {
        let response = watch::Sender::new(Some((StatusCode::OK, String::new())));
        let collector = Self { url: String::new(), spans: Arc::default(), response };
        let router = axum::Router::new().route("/v1/traces", post(Self::receive)).with_state(collector.clone());
        Self { url: format!("http://{}", serve("127.0.0.1", router).await), ..collector }
    }

    /// Responds with this status from now on. `None` delays responses until the next call.
    fn respond_with(&self, status: impl Into<Option<StatusCode>>) {
        self.response.send_replace(status.into().map(|status| (status, String::new())));
    }

    /// Accepts requests from now on, but responds with an OTLP `partialSuccess`.
    fn partial_success(&self, rejected: &Value, message: &str) {
        let body = json!({"partialSuccess": {"rejectedSpans": rejected, "errorMessage": message}});
        self.response.send_replace(Some((StatusCode::OK, body.to_string())));
    }

    async fn receive(State(collector): State<Self>, body: Bytes) -> Response {
        let mut response = collector.response.subscribe();
        let response = response.wait_for(Option::is_some).await.expect("the sender exists").clone();
        let response = response.expect("checked above");
        if response.0.is_success() {
            collector.spans.lock().extend(spans(&body));
        }
        response
    }

    fn spans(&self) -> Vec<Span> {
        self.spans.lock().clone()
    }
}

/// The spans of an `ExportTraceServiceRequest`.
fn spans(body: &[u8]) -> Vec<Span> {
    let mut request: Value = serde_json::from_slice(body).expect("JSON");
    let mut all = Vec::new();
    for resource_spans in request["resourceSpans"].as_array_mut().expect("resources") {
        let attributes = resource_spans["resource"]["attributes"].as_array().expect("attributes").clone();
        assert_eq!(attribute(&attributes, "service.name"), json!({"stringValue": "repl"}));
        let node = attribute(&attributes, "service.instance.id")["stringValue"].as_str().expect("an id").to_owned();
        for scope_spans in resource_spans["scopeSpans"].as_array_mut().expect("scopes") {
            let spans: Vec<Span> = serde_json::from_value(scope_spans["spans"].take()).expect("spans");
            all.extend(spans.into_iter().map(|span| Span { node: node.clone(), ..span }));
        }
    }
    all
}

#[tokio::test]
async fn a_publish_to_a_follower_is_one_trace_through_both_nodes() {
    let collector = Collector::start().await;
    let arguments = [&["--otlp-endpoint", &collector.url, "--trace-ratio", "0"], &STABLE_LEADER[..]].concat();
    let mut cluster = Cluster::with(3, &arguments).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let (client, node) = (&cluster.client, cluster.url(follower));
    client.ensure_topic(node, "orders").await;
    let request = client.publish_request(node, "orders", &json!(1));
    client.send(request.header("traceparent", format!("00-{TRACE}-{CALLER_SPAN}-01"))).await.expect(201);

    let spans = wait_until("three spans", async || Some(collector.spans()).filter(|spans| spans.len() >= 3)).await;
    assert!(spans.iter().all(|span| span.trace_id == TRACE), "only this trace is sampled: {spans:?}");
    let by_name: HashMap<&str, &Span> = spans.iter().map(|span| (span.name.as_str(), span)).collect();
    let [request, forward, commit] = ["POST /topics/{topic}", "forward", "commit"].map(|name| by_name[name]);
    let id = |number: usize| cluster.id(number).to_string();
    assert_eq!([&request.node, &forward.node, &commit.node], [&id(follower), &id(follower), &id(leader)]);
    assert_eq!([&request.parent_span_id, &forward.parent_span_id], [CALLER_SPAN, &request.span_id]);
    assert_eq!(commit.parent_span_id, forward.span_id);
    assert_eq!([request.kind, forward.kind, commit.kind], [2, 3, 2], "server, client, server");
    assert_eq!(request.attribute("http.response.status_code"), json!({"intValue": "201"}));
    assert!(commit.attribute("repl.entry")["intValue"].is_string(), "{commit:?}");
    assert!([request, forward, commit].iter().all(|span| span.status == json!({"code": 0})));
    let [request, forward, commit] = [request, forward, commit].map(Span::time_range);
    assert!(request.0 <= forward.0 && forward.0 <= commit.0, "{request:?} {forward:?} {commit:?}");
    assert!(commit.0 < commit.1 && commit.1 - commit.0 <= forward.1 - forward.0, "{forward:?} {commit:?}");

    let exported = async |node: &str| client.metric(node, "repl_trace_spans_exported_total").await;
    let two = async || exported(cluster.url(follower)).await.filter(|count| *count == 2);
    wait_until("two spans of the follower are counted", two).await;
}

#[tokio::test]
async fn a_node_that_shuts_down_sends_its_remaining_spans() {
    let collector = Collector::start().await;
    let mut cluster = Cluster::with(1, &["--otlp-endpoint", &collector.url]).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.ensure_topic(node, "orders").await;
    collector.respond_with(None);
    for value in 0..20 {
        client.send(client.publish_request(node, "orders", &json!(value))).await.expect(201);
    }
    cluster.nodes[0].signal(Signal::TERM);
    cluster.nodes[0].wait_for_log("stopping: waiting for the last traces to be sent").await;
    collector.respond_with(StatusCode::OK);
    assert_eq!(cluster.nodes[0].wait_for_exit().await.0, Some(0));
    let spans = collector.spans();
    let publishes: Vec<_> = spans.iter().filter(|span| span.name == "POST /topics/{topic}").collect();
    assert_eq!(publishes.len(), 20);
    for publish in publishes {
        let parts: Vec<_> = spans.iter().filter(|span| span.parent_span_id == publish.span_id).collect();
        assert_eq!(parts.iter().map(|part| (part.name.as_str(), part.kind)).collect::<Vec<_>>(), [("commit", 1)]);
        assert_eq!((&parts[0].trace_id, publish.parent_span_id.as_str()), (&publish.trace_id, ""));
    }
}

#[tokio::test]
async fn a_failing_collector_only_loses_spans() {
    let collector = Collector::start().await;
    collector.respond_with(StatusCode::SERVICE_UNAVAILABLE);
    let mut cluster = Cluster::with(1, &["--otlp-endpoint", &collector.url, "--trace-ratio", "0"]).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.ensure_topic(node, "orders").await;
    let publish = async || {
        let request = client.publish_request(node, "orders", &json!(1));
        client.send(request.header("traceparent", format!("00-{TRACE}-{CALLER_SPAN}-01"))).await.expect(201);
    };
    let counts = async |metric: &str, expected: u64| {
        let metric = format!("repl_trace_spans_{metric}_total");
        wait_until(&metric, async || client.metric(node, &metric).await.filter(|count| *count == expected)).await;
    };
    publish().await;
    counts("dropped", 2).await;
    cluster.nodes[0].wait_for_log("can't export traces (--otlp-endpoint)").await;
    collector.respond_with(StatusCode::OK);
    publish().await;
    counts("exported", 2).await;
    cluster.nodes[0].wait_for_log("exporting traces again").await;
    counts("dropped", 2).await;

    collector.respond_with(None);
    publish().await;
    publish().await;
    assert_eq!(cluster.nodes[0].stop().await, Some(0));
    cluster.nodes[0].wait_for_log("dropped the last traces: the collector is too slow").await;
    assert_eq!(collector.spans().len(), 2);
}

#[tokio::test]
async fn spans_that_a_collector_refuses_are_lost_and_the_log_says_why() {
    let collector = Collector::start().await;
    let cluster = Cluster::with(1, &["--otlp-endpoint", &collector.url, "--trace-ratio", "0"]).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    client.ensure_topic(node, "orders").await;
    // Each publish has two spans. They may be sent one by one.
    let counts = async |exported: u64, dropped: u64| {
        let request = client.publish_request(node, "orders", &json!(1));
        client.send(request.header("traceparent", format!("00-{TRACE}-{CALLER_SPAN}-01"))).await.expect(201);
        wait_until("the spans are counted", async || {
            let count = async |what: &str| client.metric(node, &format!("repl_trace_spans_{what}_total")).await;
            (count("exported").await == Some(exported) && count("dropped").await == Some(dropped)).then_some(())
        })
        .await;
    };
    collector.partial_success(&json!("1000"), "quota used up");
    counts(0, 2).await;
    cluster.nodes[0].wait_for_log("the collector refuses traces (--otlp-endpoint)").await;
    cluster.nodes[0].wait_for_log("quota used up").await;
    collector.respond_with(StatusCode::OK);
    counts(2, 2).await;
    cluster.nodes[0].wait_for_log("exporting traces again").await;
    collector.partial_success(&json!(0), "send protobuf instead");
    counts(4, 2).await;
    cluster.nodes[0].wait_for_log("send protobuf instead").await;
}

#[tokio::test]
async fn the_trace_id_of_an_error_response_is_in_the_log() {
    let cluster = Cluster::with(1, &["--log-format", "json", "--log-level", "debug"]).await;
    let missing = cluster.client.get(cluster.url(0), "/topics/missing").await.expect(404).json();
    let trace = missing["traceId"].as_str().expect("an id");
    cluster.nodes[0].wait_for_log(trace).await;
    let log = cluster.nodes[0].log();
    // The last line of the log may be incomplete.
    let lines = log.lines().filter(|line| line.contains(trace));
    let found: Vec<Value> = lines.map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!(found.len(), 1, "{found:?}");
    assert_eq!(found[0]["trace_id"], trace);
    assert_eq!([&found[0]["message"], &found[0]["code"]], ["sent an error response", "topic-not-found"]);
}
