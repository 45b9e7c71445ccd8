//! The memory of streams that subscribe to a pattern, as the number of matching topics grows.

use anyhow::{Result, ensure};
use tokio::task::JoinSet;

use super::node::{Cost, Node, Post};
use super::operations::{cursor_of, open_all, read_until};
use crate::meter::counts::to_f64;
use crate::meter::process;
use crate::wire::{Event, Stream};

/// The messages per request. They are few enough that their events fit into a socket's buffers.
const LINES: usize = 500;

/// Measures the memory per stream after each topic has had a message, and the streams have read it. With `by_name`, the
/// streams subscribe to one topic instead, which gets all of the messages.
pub(super) async fn idle(node: &Node<'_>, topics: usize, streams: usize, by_name: bool) -> Result<Cost> {
    // After the second message to each topic, the node has allocated all the memory that further messages need.
    for _ in 0..2 {
        node.send_all(messages(node, topics, |number| number).map(|(post, _)| post)).await?;
    }
    let before = node.settled_kib().await?;
    let path = if by_name { "/sse?topic=orders:0&format=value" } else { "/sse?match=orders:*&format=value" };
    let mut readers = open_all(node, streams, &node.admin, |_| path.to_owned()).await?;
    for (post, lines) in messages(node, topics, |number| if by_name { 0 } else { number }) {
        node.send(&post).await?;
        let reads: JoinSet<_> = readers.into_iter().map(|stream| read(stream, lines)).collect();
        readers = reads.join_all().await.into_iter().collect::<Result<_>>()?;
    }
    per_stream(node, before, node.settled_kib().await?, streams).await
}

/// Measures the peak memory per resuming stream. Each has missed one message per topic, and reads only the first.
pub(super) async fn resuming(node: &Node<'_>, topics: usize, streams: usize) -> Result<Cost> {
    let path = format!("/sse?match=orders:*&after={}", cursor_of(node, "elsewhere").await?);
    node.send_all(messages(node, topics, |number| number).map(|(post, _)| post)).await?;
    node.wait_until_idle().await?;
    let (before, mut readers) = (process::reset_peak(node.pid)?, Vec::new());
    for _ in 0..streams {
        let mut stream = node.request_stream(&path, &node.admin).await?;
        read_until(&mut stream, |event| matches!(event, Event::Message(_))).await?;
        readers.push(stream);
    }
    node.wait_until_idle().await?;
    per_stream(node, before, process::peak_kib(node.pid)?, streams).await
}

async fn per_stream(node: &Node<'_>, before_kib: u64, after_kib: u64, streams: usize) -> Result<Cost> {
    let (open, streams) = (node.running.counters().await?.get("http_streams"), to_f64(streams as u64));
    ensure!(open >= streams, "only {open} of {streams} streams are still open");
    Ok(Cost::Memory { kib_per_stream: (to_f64(after_kib) - to_f64(before_kib)) / streams })
}

/// Splits `count` messages into requests, and yields each with its number of lines. `topic` maps a message's number to
/// its topic's number.
fn messages(node: &Node<'_>, count: usize, topic: impl Fn(usize) -> usize) -> impl Iterator<Item = (Post, usize)> {
    (0..count).step_by(LINES).map(move |first| {
        let line = |number| format!(r#"{{"topic":"orders:{}","value":1}}"#, topic(number));
        let numbers = first..count.min(first + LINES);
        (node.batch(numbers.clone().map(line)), numbers.len())
    })
}

async fn read(mut stream: Stream, expected: usize) -> Result<Stream> {
    let (mut messages, mut gaps) = (0, 0);
    while messages < expected && gaps == 0 {
        let count = |event: Event<'_>| match event {
            Event::Message(_) => messages += 1,
            Event::Control(name) => gaps += usize::from(name == b"gap"),
        };
        stream.read(count).await?;
    }
    ensure!(messages == expected && gaps == 0, "a stream got {messages} of {expected} messages, and {gaps} gaps");
    Ok(stream)
}
