//! Workload: fan-out to many pattern subscribers of [many topics](super::many_topics). Some subscribe throughout the
//! faults. Afterwards, hundreds receive one message from each of thousands of topics, and their node must retain no
//! memory for that.

use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use memchr::memmem;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::client::{Request, WorkloadClient};
use super::coverage::CoveragePoint;
use super::many_topics::{self, REQUEST_LINES_MAX, SELECTIONS};
use super::pattern_reader::{PatternReader, ROUNDS};
use super::quiescence::MEMORY_SLACK_KIB;
use super::testbed::Testbed;
use super::topics::text;
use super::violation::Violation;
use super::worker::Worker;
use crate::support::cluster::{DEADLINE, with_timeout};

/// The number of subscribers with the same pattern. It is enough for at least one node to serve them as a write group,
/// in which one task writes to all streams.
const IDENTICAL_READERS: usize = 24;

/// The number of idle readers. With this many, a leak of 50 bytes per reader and topic amounts to 1.5 times the allowed
/// memory growth.
const IDLE_READERS: usize = 600;
const TOPICS: usize = 5000;

/// The idle readers use these in turn: two single patterns, two overlapping patterns, and a pattern with a topic name.
const IDLE_SELECTIONS: [&str; 4] =
    ["match=many:**", "match=many:*:*", "match=many:**&match=*:*:kept", "match=many:**&topic=other"];

const LAST_VALUE: &str = "\"the last message\"";

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Starts many identical readers, and one with overlapping patterns for each kind of topic. They read to the end of the
/// last round.
pub(super) fn readers(client: &mut WorkloadClient, cursor: &str) -> Vec<Worker<PatternReader>> {
    let identical = (0..IDENTICAL_READERS).map(|_| PatternReader::new("kept", cursor));
    let others = SELECTIONS.map(|kind| PatternReader::new(kind, cursor).overlapping());
    identical.chain(others).map(|reader| Worker::start(|_| reader.read(client.fork(), u64::MAX))).collect()
}

/// Checks the memory of a node with idle pattern subscribers. Call it after all other clients have stopped.
pub(super) async fn check_memory(testbed: &Testbed, client: &mut WorkloadClient) {
    let index = client.rng.usize(..testbed.cluster.nodes.len());
    let node = &testbed.cluster.nodes[index];
    let request = Request::get("/cursor");
    let response = with_timeout("a cursor", client.retry_until_status(&request, &[200])).await;
    let cursor = text(&response.json()["cursor"]);

    // Nothing is sent on these channels. Each closes once all readers have dropped their senders.
    let (starting, mut started) = mpsc::channel(1);
    let (reading, mut read) = mpsc::channel(1);
    let start = |selection: &&str| {
        let request = Request::get(&format!("/sse?{selection}&format=value&after={cursor}"));
        let awaited = vec![(LAST_VALUE, reading.clone()), ("repl.ready", starting.clone())];
        Worker::start(|_| drain(client.fork(), node.url().to_owned(), request, awaited))
    };
    let _readers: Vec<Worker<()>> = IDLE_SELECTIONS.iter().cycle().take(IDLE_READERS).map(start).collect();
    drop((starting, reading));
    with_timeout("the idle readers are live", started.recv()).await;

    let limit_kib = node.usage().memory_kib + MEMORY_SLACK_KIB;
    let line = |topic: &str, value: &str| format!(r#"{{"topic":"{topic}","value":{value}}}"#);
    let lines: Vec<String> =
        (0..TOPICS).map(|number| line(&many_topics::name(number), "0")).chain([line(ROUNDS, LAST_VALUE)]).collect();
    for lines in lines.chunks(REQUEST_LINES_MAX) {
        let request = Request::post_with_type("/messages", "application/x-ndjson", lines.join("\n"));
        with_timeout("messages for the idle readers", client.retry_until_status(&request, &[201])).await;
    }
    with_timeout("the idle readers have all messages", read.recv()).await;
    testbed.recorder.cover(CoveragePoint::IdlePatternFanout);

    let deadline = Instant::now() + DEADLINE;
    loop {
        let kept = testbed.cluster.client.metric(node.url(), "repl_fanout_kept_bytes ").await;
        let used_kib = node.usage().memory_kib;
        let what =
            format!("beside idle readers of patterns {used_kib} of {limit_kib} KiB, and {kept:?} bytes of batches");
        if used_kib <= limit_kib && kept == Some(0) {
            testbed.recorder.log(what);
            return;
        }
        if deadline < Instant::now() {
            testbed.recorder.report(Violation::NotQuiescent { node: index, what });
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Reads a stream forever, without the cost of parsing it. Drops each sender once its text has arrived.
async fn drain(
    mut client: WorkloadClient,
    node: String,
    request: Request,
    mut awaited: Vec<(&'static str, mpsc::Sender<()>)>,
) {
    loop {
        if let Some(mut response) = client.open_stream(&node, &request).await {
            let mut recent = Vec::new();
            while let Some(Ok(frame)) = response.frame().await {
                recent.extend_from_slice(&frame.into_data().unwrap_or_default());
                awaited.retain(|(text, _)| memmem::find(&recent, text.as_bytes()).is_none());
                recent = recent.split_off(recent.len().saturating_sub(LAST_VALUE.len()));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
