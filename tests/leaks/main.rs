//! A node keeps no memory and no descriptors for the topics, messages, keys and streams that came and went.
//!
//! The node runs in this process, whose allocator counts the bytes of all threads. So this binary has only one test.

#![allow(
    clippy::indexing_slicing,
    clippy::panic,
    reason = "clippy allows these in tests, but doesn't take the helpers of a test crate for tests"
)]

#[path = "../it/support/cluster/client.rs"]
#[allow(dead_code, reason = "tests/it uses the rest")]
mod client;
mod user;
#[path = "../it/support/cluster/wait.rs"]
mod wait;

use std::alloc::System;
use std::sync::Arc;
use std::{fs, io};

use cap::Cap;
use repl::config::Config;
use repl::server::{Server, ServerEvent};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::user::{Load, MATCHED_TOPICS, User};
use self::wait::{wait_until, with_timeout};

#[global_allocator]
static ALLOCATOR: Cap<System> = Cap::new(System, usize::MAX);

/// For each item. It is half of the leak to be noticed, since the count varies in both directions.
const GROWTH_BYTES_MAX: usize = 50;

/// The numbers of segments and of idle connections vary.
const DESCRIPTORS_SLACK: usize = 16;

/// Each load with two numbers of items: those that fill what is bounded, and those that are then measured.
///
/// A node remembers up to 11,000 deleted topics, 2,000 summaries of older ones, and 4,096 changes of presence. A leak into a `Vec` or a `HashMap` shows
/// only when that doubles, so the topics, the messages and the streams each pass a power of two while they are measured.
const PLAN: [(Load, usize, usize); 5] = [
    (Load::DeletedTopics, 14_000, 9_000),
    (Load::ExpiredTopics, 1_000, 4_000),
    (Load::MessagesWithKeys, 1_000, 9_000),
    (Load::Streams, 2_100, 2_100),
    (Load::MatchedTopics, 1_000, MATCHED_TOPICS - 1_000),
];

/// The memory of a checkpoint is freed during later ones, so the lowest of several counts is taken. sled frees each full
/// write buffer of 512 KiB through epoch-based reclamation, which can take 40 checkpoints.
const COUNTS_BEFORE: usize = 50;

/// Counting ends as soon as the memory is back, so only a leak takes them all.
const COUNTS_AFTER_MAX: usize = 300;

/// What a node may keep is small, so that it soon has all of it.
const SETTINGS: [(&str, &str); 12] = [
    ("REPL_LISTEN", "127.0.0.1:0"),
    ("REPL_PEER_LISTEN", "127.0.0.1:0"),
    ("REPL_AUTO_CREATE", "true"),
    ("REPL_PUBLISH_TIMEOUT", "30s"),
    ("REPL_CHECKPOINT_BYTES", "1KiB"),
    ("REPL_CHECKPOINT_INTERVAL", "100ms"),
    ("REPL_MAX_MESSAGES", "10"),
    ("REPL_KEY_MAX_COUNT", "10"),
    ("REPL_KEY_MAX_AGE", "1s"),
    ("REPL_PRESENCE", "busy"),
    ("REPL_PRESENCE_GRACE", "100ms"),
    ("REPL_USER_HISTORY_BYTES", "64KiB"),
];

#[tokio::test]
#[ignore = "slow"]
async fn a_node_leaks_no_memory_or_descriptors_under_churn() {
    let mut leaks = Vec::new();
    with_node(async |mut user| {
        for (load, filling, measured) in PLAN {
            user.run(load, filling).await;
            let before = lowest_count(&user, COUNTS_BEFORE, 0).await;
            let descriptors_max = descriptors() + DESCRIPTORS_SLACK;
            user.run(load, measured).await;
            let limit = before + measured * GROWTH_BYTES_MAX;
            let after = lowest_count(&user, COUNTS_AFTER_MAX, limit).await;
            if after > limit {
                leaks.push(format!("{load:?}: {} bytes for each of {measured}", (after - before) / measured));
            }
            wait_until("descriptors are closed", async || (descriptors() <= descriptors_max).then_some(())).await;
        }
    })
    .await;
    assert!(leaks.is_empty(), "memory has stayed allocated: {leaks:#?}");
}

/// The fewest bytes that are allocated after one of several checkpoints. Returns early if they are few `enough`.
async fn lowest_count(user: &User, counts: usize, enough: usize) -> usize {
    let mut lowest = usize::MAX;
    for _ in 0..counts {
        user.settle().await;
        lowest = lowest.min(ALLOCATOR.allocated());
        if lowest <= enough {
            break;
        }
    }
    lowest
}

fn descriptors() -> usize {
    fs::read_dir("/dev/fd").expect("a list of descriptors").count()
}

async fn with_node(work: impl AsyncFnOnce(User)) {
    let directory = tempfile::tempdir().expect("a directory");
    let settings = SETTINGS.map(|(name, value)| (name.into(), value.into()));
    let settings = settings.into_iter().chain([("REPL_DATA_DIR".into(), directory.path().into())]);
    let server = Server::new(Config::load([], settings).expect("valid")).expect("no secret");
    let ((serves, mut served), stop) = (mpsc::unbounded_channel(), CancellationToken::new());
    let report = |event: ServerEvent<'_>| match event {
        ServerEvent::Serves(report) => serves.send(report.url.clone()).map_err(io::Error::other),
        _ => Ok(()),
    };
    let run = Box::pin(server.run(Handle::current(), report, stop.cancelled(), Arc::default()));
    let user = async {
        let url = with_timeout("the node serves", served.recv()).await.expect("a report");
        Box::pin(work(User::new(url).await)).await;
        stop.cancel();
    };
    tokio::join!(async { run.await.expect("the node runs") }, user);
}
