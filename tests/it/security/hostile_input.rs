//! Malformed and malicious input: it can't stop a node, and can't forge an event of a stream.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use proptest::prelude::*;
use reqwest::Method;
use serde_json::{Value, json};
use tokio::runtime::Builder;

use crate::support::cluster::{Client, Cluster, DEADLINE, Event, Parser, with_timeout};

/// Text with sequences that have a meaning in event streams, HTTP or JSON.
fn hostile() -> impl Strategy<Value = String> {
    let pieces = [
        "\r",
        "\n",
        "\r\n",
        "\n\n",
        "\0",
        "data: x\n\n",
        "\nid: 9\n",
        "event: repl.ready\n",
        ":",
        "\u{feff}",
        "\u{85}",
        "\u{2028}",
        "\"",
        "\\",
        "%0a",
        "0\r\n\r\n",
        "a",
    ];
    let piece = prop_oneof![3 => prop::sample::select(pieces.to_vec()).prop_map(str::to_owned), 1 => "\\p{Any}{0,4}"];
    prop::collection::vec(piece, 0..5).prop_map(|pieces| pieces.concat())
}

/// Any of the fields may be hostile. The others are valid, so that not every message is refused.
fn message() -> impl Strategy<Value = (String, Value)> {
    let or = |plain: &'static str| prop_oneof![Just(plain.to_owned()), hostile()];
    let headers = prop::collection::btree_map(or("name"), or("value"), 0..3);
    (or("orders"), or("paid"), headers, or("key"), or("value")).prop_map(|(topic, kind, headers, key, value)| {
        // Unique, so that no publish is taken for a retry.
        let key = format!("{key}{:x}", fastrand::u128(..));
        (topic, json!({ "value": { &value: [&value] }, "type": kind, "headers": headers, "key": key }))
    })
}

/// The events of a stream of all topics after an event id, up to `repl.ready`, which ends the replay.
async fn events(client: &Client, node: &str, format: &str, after: &str) -> Vec<Event> {
    let url = format!("{node}/sse?match=**&format={format}&after={after}");
    let mut response = client.request(Method::GET, &url).send().await.expect("a stream");
    let (mut parser, mut events) = (Parser::default(), Vec::new());
    let read = async {
        while events.last().is_none_or(|event: &Event| event.kind != "repl.ready") {
            let bytes = response.chunk().await.expect("no error").expect("the stream stays open");
            events.extend(parser.feed(&bytes));
        }
    };
    with_timeout("a stream that is live", read).await;
    assert_eq!((parser.empty_blocks(), parser.comments(), parser.is_mid_event()), (0, 1, false));
    events
}

#[test]
fn published_text_can_not_inject_sse_events_or_fields() {
    let runtime = Builder::new_multi_thread().enable_all().build().expect("a runtime");
    let cluster = runtime.block_on(Cluster::of(1));
    let (client, node) = (cluster.client.clone(), cluster.url(0));
    let (last_id, stored, refused) = (Mutex::new("earliest".to_owned()), AtomicU32::new(0), AtomicU32::new(0));
    proptest!(|((topic, message) in message())| {
        runtime.block_on(async {
            let created = client.create(node, &topic).await;
            assert!(matches!(created.status, 200 | 201 | 400), "{created:?}");
            let path = format!("/topics/{}", utf8_percent_encode(&topic, NON_ALPHANUMERIC));
            let response = client.post(node, &path, &message).await;
            let after = last_id.lock().clone();
            let (full, values) =
                (events(&client, node, "message", &after).await, events(&client, node, "value", &after).await);
            full.last().expect("an event").id.clone_into(&mut last_id.lock());
            if response.status == 201 {
                let sent = response.json();
                assert_eq!((&sent["topic"], &sent["value"]), (&json!(topic), &message["value"]));
                assert_eq!((&sent["type"], &sent["headers"]), (&message["type"], &message["headers"]));
                let event = |data: &Value| Event {
                    kind: message["type"].as_str().expect("a type").to_owned(),
                    id: sent["id"].as_str().expect("an id").to_owned(),
                    has_id: true,
                    data: data.to_string(),
                };
                let seen = |events: &[Event]| match events {
                    [event, _ready] => Event { data: event.json().to_string(), ..event.clone() },
                    other => panic!("{other:?}"),
                };
                assert_eq!((seen(&full), seen(&values)), (event(&sent), event(&message["value"])));
                stored.fetch_add(1, Ordering::Relaxed);
            } else {
                assert!(matches!(response.status, 400 | 404), "{response:?}");
                assert_eq!((full.len(), values.len()), (1, 1), "refused messages are not sent: {full:?}");
                refused.fetch_add(1, Ordering::Relaxed);
            }
        });
    });
    let (stored, refused) = (stored.into_inner(), refused.into_inner());
    assert!(stored > 0 && refused > 0, "{stored} were stored, {refused} refused");
}

#[tokio::test]
async fn malformed_input_is_rejected_and_crashes_no_node_even_on_log_replay() {
    let mut cluster = Cluster::of(3).await;
    cluster.client.ensure_topic(cluster.url(0), "orders").await;
    let deep = format!("{{\"value\": {}1{}}}", "[".repeat(100), "]".repeat(100));
    let large = format!("{{\"value\": \"{}\"}}", "x".repeat(100_000));
    let bodies: [(&str, &[u8]); 12] = [
        ("/topics/orders", b""),
        ("/topics/orders", b"{"),
        ("/topics/orders", b"[1, 2]"),
        ("/topics/orders", b"{\"valeu\": 1}"),
        ("/topics/orders", b"{\"value\": \xff}"),
        ("/topics/orders", b"{\"value\": 1, \"type\": \"a\\nid: 9\"}"),
        ("/topics/orders", b"{\"value\": 1, \"type\": \"repl.gap\"}"),
        ("/topics/orders", deep.as_bytes()),
        ("/topics/orders", large.as_bytes()),
        ("/topics/nowhere", b"{\"value\": 1}"),
        ("/topics", b"{\"name\": \"repl.own\"}"),
        ("/topics", b"{\"name\": \"a\", \"retention\": {\"maxMessages\": -1}}"),
    ];
    let paths = [
        "/topics/%00",
        "/topics/%ff/messages",
        "/topics/orders/messages?after=nowhere",
        "/topics/orders/sse?after=00000000-99999999999999999999999",
        "/sse",
        "/sse?match=**:a",
    ];
    for node in 0..3 {
        let url = cluster.url(node).to_owned();
        for (path, body) in bodies {
            let request = cluster.client.request(Method::POST, &format!("{url}{path}"));
            let request = request.header("content-type", "application/json").body(body.to_vec());
            let response = cluster.client.send_with_retries(request).await;
            assert!((400..500).contains(&response.status) && response.code().is_some(), "{path}: {response:?}");
        }
        for path in paths {
            let response = cluster.client.wait_until_refused(&url, path).await;
            assert!((400..500).contains(&response.status) && response.code().is_some(), "{path}: {response:?}");
        }
        for address in [url.trim_start_matches("http://"), cluster.nodes[node].startup_info().peer.as_str()] {
            send_garbage(address);
        }
    }

    // Refused commands are in the log, too, and must not stop a node that replays them.
    for node in &mut cluster.nodes {
        assert!(node.is_running());
        node.kill();
        node.start().await;
    }
    let message = cluster.client.publish(cluster.url(1), "orders", json!("fine")).await;
    cluster.wait_until_replicated("orders", &[message]).await;
}

/// Sends garbage to a port, and asserts that the node closes the connection.
fn send_garbage(address: &str) {
    for bytes in [b"\0\0\0\0\xff\xff\xff\xff".repeat(64), b"repl\x01".repeat(100), b"GET / HTTP/9\r\n\r\n".to_vec()] {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.set_read_timeout(Some(DEADLINE)).expect("a timeout");
        // Both may fail, as the node may close the connection at the first invalid byte.
        let _ = stream.write_all(&bytes);
        let _ = stream.shutdown(std::net::Shutdown::Write);
        let closed = stream.read_to_end(&mut Vec::new());
        let waited = closed.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock);
        assert!(!waited, "{address} keeps the connection open");
    }
}
