//! Reads all replicated data from two nodes, and compares their answers.

use reqwest::Method;
use serde_json::{Value, json};

use super::workload::{TOPICS, USERS};
use crate::support::cluster::{Client, Parser, wait_until};

/// The events of a poll that depend only on the replicated data.
const EVENTS: [&str; 5] = ["message", "order", "repl.gap", "repl.topic", "repl.end"];

/// Fails unless two nodes give the same answers. Polls resume from each of the `cursors`.
pub(super) async fn assert_equal(client: &Client, one: &str, other: &str, cursors: &[String]) {
    for path in paths(cursors) {
        // Messages expire and members leave meanwhile, so the first node must give the same answer before and after.
        wait_until(&format!("the answer to {path} stands still"), async || {
            let before = read(client, one, &path).await?;
            let between = read(client, other, &path).await?;
            let after = read(client, one, &path).await?;
            (before == after).then(|| assert_eq!(between, before, "{other} and {one} differ in {path}"))
        })
        .await;
    }
}

fn paths(cursors: &[String]) -> Vec<String> {
    let mut paths = Vec::from(["/cursor", "/topics", "/policies", "/revocations"].map(str::to_owned));
    paths.extend(USERS.map(|user| format!("/users/{user}/presence")));
    for topic in TOPICS {
        let routes = ["messages?limit=1000", "messages?limit=3&reverse=true", "presence"];
        paths.extend(routes.map(|route| format!("/topics/{topic}/{route}")));
        paths.extend(cursors.iter().map(|cursor| format!("/sse?topic={topic}&after={cursor}&wait=0s")));
    }
    paths
}

/// A node's answer, without what is particular to that node. `None` if it asks to try again.
async fn read(client: &Client, node: &str, path: &str) -> Option<Value> {
    let get = async |path: &str| client.send_with_retries(client.request(Method::GET, &format!("{node}{path}"))).await;
    // Unlike a poll, this waits until the node has all acknowledged writes.
    get("/topics?limit=1").await.expect(200);

    let response = get(path).await;
    if response.media_type.starts_with("text/event-stream") {
        let events = Parser::default().feed(response.text.as_bytes());
        let compared = events.iter().filter(|event| EVENTS.contains(&event.kind.as_str()));
        return (!events.is_empty()).then(|| compared.map(|event| json!([event.kind, event.json()])).collect());
    }

    let mut body = response.json();
    if response.status != 200 {
        return Some(json!([response.status, body["code"]]));
    }
    for topic in body["topics"].as_array_mut().into_iter().flatten() {
        topic.as_object_mut().expect("an object").remove("subscribers");
    }
    Some(body)
}
