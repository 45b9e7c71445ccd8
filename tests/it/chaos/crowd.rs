//! Many readers of patterns beside a [multitude](super::multitude). Some follow it through all faults. At rest hundreds get a
//! message of each of thousands of topics, and their node must keep nothing for that.

use std::time::{Duration, Instant};

use http_body_util::BodyExt;
use memchr::memmem;
use tokio::sync::mpsc;

use super::breach::Breach;
use super::caller::{Call, Caller};
use super::multitude::{self, REQUEST_LINES_MAX, SELECTIONS};
use super::rest::MEMORY_SLACK_KIB;
use super::scene::{Actor, pass};
use super::situation::Situation;
use super::testbed::Testbed;
use super::topics::text;
use super::visit::{ROUNDS, Visit};
use crate::cluster::{DEADLINE, with_timeout};

/// They have the same pattern: enough for the broker to form a write group on at least one node.
const ALIKE_FOLLOWERS: usize = 24;

/// At 50 bytes for each reader and topic, they would take half as much again as the slack.
const IDLE_READERS: usize = 600;
const TOPICS: usize = 5000;

/// What these select in turn. One pattern, another one, two that overlap, and a pattern beside a name.
const IDLE_SELECTIONS: [&str; 4] =
    ["match=many:**", "match=many:*:*", "match=many:**&match=*:*:kept", "match=many:**&topic=other"];

const LAST_VALUE: &str = "\"the crowd rests\"";

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Many that are alike, and one for each kind with patterns that overlap. They read to the end of the last round.
pub(super) fn followers(caller: &mut Caller, cursor: &str) -> Vec<Actor<Visit>> {
    let alike = (0..ALIKE_FOLLOWERS).map(|_| Visit::new("kept", cursor));
    let others = SELECTIONS.map(|kind| Visit::new(kind, cursor).overlapping());
    alike.chain(others).map(|visit| Actor::start(|_| visit.read(caller.fork(), u64::MAX))).collect()
}

/// Call it when all other clients are gone.
pub(super) async fn check_rest(testbed: &Testbed, caller: &mut Caller) {
    let index = caller.rng.usize(..testbed.cluster.nodes.len());
    let node = &testbed.cluster.nodes[index];
    let cursor = text(&with_timeout("a cursor", caller.insist(&Call::get("/cursor"), &[200])).await.json()["cursor"]);
    let ((starting, mut started), (reading, mut read)) = (mpsc::channel(1), mpsc::channel(1));
    let start = |selection: &&str| {
        let call = Call::get(&format!("/sse?{selection}&format=value&after={cursor}"));
        let awaited = vec![(LAST_VALUE, reading.clone()), ("repl.ready", starting.clone())];
        Actor::start(|_| drain(caller.fork(), node.url().to_owned(), call, awaited))
    };
    let _readers: Vec<Actor<()>> = IDLE_SELECTIONS.iter().cycle().take(IDLE_READERS).map(start).collect();
    drop((starting, reading));
    with_timeout("the crowd is live", started.recv()).await;

    let limit_kib = node.usage().memory_kib + MEMORY_SLACK_KIB;
    let line = |topic: &str, value: &str| format!(r#"{{"topic":"{topic}","value":{value}}}"#);
    let lines: Vec<String> =
        (0..TOPICS).map(|number| line(&multitude::name(number), "0")).chain([line(ROUNDS, LAST_VALUE)]).collect();
    for lines in lines.chunks(REQUEST_LINES_MAX) {
        let call = Call::post_as("/messages", "application/x-ndjson", lines.join("\n"));
        with_timeout("messages for the crowd", caller.insist(&call, &[201])).await;
    }
    with_timeout("the crowd has all messages", read.recv()).await;
    testbed.journal.count(Situation::PatternCrowdAtRest);

    let deadline = Instant::now() + DEADLINE;
    loop {
        let kept = testbed.cluster.client.metric(node.url(), "repl_fanout_kept_bytes ").await;
        let used_kib = node.usage().memory_kib;
        let what =
            format!("beside idle readers of patterns {used_kib} of {limit_kib} KiB, and {kept:?} bytes of batches");
        if used_kib <= limit_kib && kept == Some(0) {
            return testbed.journal.note(what);
        }
        if deadline < Instant::now() {
            return testbed.journal.breach(Breach::NotAtRest { node: index, what });
        }
        pass(POLL_INTERVAL).await;
    }
}

/// Reads for good, without the cost of parsing. Drops each sender once it has seen its text.
async fn drain(mut caller: Caller, node: String, call: Call, mut awaited: Vec<(&'static str, mpsc::Sender<()>)>) {
    loop {
        if let Some(mut response) = caller.open(&node, &call).await {
            let mut recent = Vec::new();
            while let Some(Ok(frame)) = response.frame().await {
                recent.extend_from_slice(&frame.into_data().unwrap_or_default());
                awaited.retain(|(text, _)| memmem::find(&recent, text.as_bytes()).is_none());
                recent = recent.split_off(recent.len().saturating_sub(LAST_VALUE.len()));
            }
        }
        pass(POLL_INTERVAL).await;
    }
}
