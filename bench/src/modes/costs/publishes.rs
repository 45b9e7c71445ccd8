//! The cost of publishes, as the topics, a topic's messages or its idempotency keys grow.

use anyhow::Result;
use serde_json::json;

use super::node::{Cost, Node, Post};
use super::operations::{open_all, read_until};
use crate::wire::Event;

/// The streams that get each message in [`fan_out`].
pub(super) const SUBSCRIBERS: usize = 100;

/// The most messages that a batch may have.
const BATCH_LINES: usize = 1_000;

/// The cost includes the deliveries to all subscribers.
pub(super) async fn fan_out(node: &Node<'_>, topics: usize) -> Result<Cost> {
    create_topics(node, topics).await?;
    let mut streams = open_all(node, SUBSCRIBERS, &node.admin, |_| "/sse?topic=news".to_owned()).await?;

    let post = node.publish("news");
    let mut connection = node.connect().await?;
    node.cost_of(async |_| {
        post.send(&mut connection).await?;
        for stream in &mut streams {
            read_until(stream, |event| matches!(event, Event::Message(_))).await?;
        }
        Ok(())
    })
    .await
}

/// Each publish evicts the topic's oldest message.
pub(super) async fn to_full_topic(node: &Node<'_>, messages: usize) -> Result<Cost> {
    let topic = json!({ "name": "full", "retention": { "maxMessages": messages, "maxBytes": 1 << 30 } });
    node.send(&Post::json("/topics", &node.admin, &topic.to_string(), 201)).await?;
    fill(node, messages, |_| json!({ "topic": "full", "value": 1 }).to_string()).await?;

    let post = node.publish("full");
    let mut connection = node.connect().await?;
    node.cost_of(async |_| post.send(&mut connection).await.map(drop)).await
}

/// Each publish has a new idempotency key.
pub(super) async fn with_key(node: &Node<'_>, keys: usize) -> Result<Cost> {
    fill(node, keys, |number| keyed_line(0, number)).await?;

    let mut connection = node.connect().await?;
    node.cost_of(async |number| {
        let body = json!({ "key": format!("new{number}"), "value": 1 }).to_string();
        Post::json("/topics/orders:0", &node.admin, &body, 201).send(&mut connection).await.map(drop)
    })
    .await
}

/// The lines of the batches go in turn to the first `recipients` topics. Each has a new idempotency key.
pub(super) async fn batch_with_keys(node: &Node<'_>, topics: usize, recipients: usize) -> Result<Cost> {
    create_topics(node, topics).await?;

    let mut connection = node.connect().await?;
    node.cost_of(async |batch| {
        let numbers = batch * BATCH_LINES..(batch + 1) * BATCH_LINES;
        let lines = numbers.map(|number| keyed_line(number % recipients, number));
        node.batch(lines).send(&mut connection).await.map(drop)
    })
    .await
}

async fn create_topics(node: &Node<'_>, count: usize) -> Result<()> {
    node.send_all((0..count).map(|number| node.publish(&format!("orders:{number}")))).await
}

/// Publishes `count` messages in batches. `line` gets the number of a message.
async fn fill(node: &Node<'_>, count: usize, line: impl Fn(usize) -> String) -> Result<()> {
    let mut connection = node.connect().await?;
    for first in (0..count).step_by(BATCH_LINES) {
        let lines = (first..count).take(BATCH_LINES).map(&line);
        node.batch(lines).send(&mut connection).await?;
    }
    Ok(())
}

fn keyed_line(topic: usize, key: usize) -> String {
    format!(r#"{{"topic":"orders:{topic}","key":"{key}","value":1}}"#)
}
