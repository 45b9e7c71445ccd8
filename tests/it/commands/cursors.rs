//! `repl sub` skips nothing unnoticed: neither in a pipe, nor at a gap, nor after a failed writer.

use std::fs;
use std::io::Read;
use std::process::Stdio;

use rustix::io::ioctl_fionread;
use serde_json::json;

use crate::support::client_commands::{repl, run};
use crate::support::cluster::{Cluster, wait_until};
use crate::support::program::run_command;

/// Runs `repl sub jobs` until it has printed all stored values.
async fn sub(cluster: &Cluster, options: &[&str]) -> (Option<i32>, String) {
    run(repl(cluster.url(0), &[&["sub", "jobs", "--exit-at-ready", "--format={value}"], options].concat())).await
}

#[tokio::test]
async fn the_saved_cursor_covers_only_what_the_reader_has_taken_from_the_pipe() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    cluster.client.publish_all(cluster.url(0), "jobs", 0..5).await;
    let file = format!("--cursor-file={}", cluster.path("cursor").display());

    let mut command =
        repl(cluster.url(0), &["sub", "jobs", "--from=earliest", "--exit-at-ready", "--format={value}", &file]);
    let mut child = command.stdout(Stdio::piped()).spawn().expect("it runs");
    let mut pipe = child.stdout.take().expect("a pipe");
    wait_until("all jobs are in the pipe", async || (ioctl_fionread(&pipe) == Ok(10)).then_some(())).await;

    // The worker dies in the middle of its third line.
    pipe.read_exact(&mut [0; 5]).expect("read");
    drop(pipe);
    wait_until("the command exits", async || child.try_wait().expect("a process")).await;

    assert_eq!(sub(&cluster, &[&file]).await, (Some(0), "2\n3\n4\n".to_owned()));
    assert_eq!(sub(&cluster, &[&file]).await, (Some(0), String::new()));
}

#[tokio::test]
async fn a_gap_after_a_cursor_fails_the_command_until_it_is_told_to_go_on() {
    let cluster = Cluster::with(1, &["--auto-create", "--max-messages=2"]).await;
    let path = cluster.path("cursor");
    let file = format!("--cursor-file={}", path.display());
    let first = cluster.client.publish_all(cluster.url(0), "jobs", 0..4).await.remove(0);

    assert_eq!(sub(&cluster, &["--from", &first.id]).await, (Some(8), String::new()));
    assert_eq!(sub(&cluster, &["--from=earliest", &file]).await, (Some(0), "2\n3\n".to_owned()));

    cluster.client.publish_all(cluster.url(0), "jobs", 4..8).await;
    let saved = fs::read(&path).expect("a cursor");
    assert_eq!(sub(&cluster, &[&file]).await, (Some(8), String::new()));
    assert_eq!(fs::read(&path).expect("a cursor"), saved);
    assert_eq!(sub(&cluster, &[&file, "--ignore-gaps"]).await, (Some(0), "6\n7\n".to_owned()));
}

#[tokio::test]
async fn a_gap_in_a_topic_that_keeps_no_messages_is_only_reported() {
    let cluster = Cluster::with(1, &["--auto-create", "--max-messages=0"]).await;
    let first = cluster.client.publish_all(cluster.url(0), "jobs", 0..2).await.remove(0);
    assert_eq!(sub(&cluster, &["--from", &first.id]).await, (Some(0), String::new()));
}

#[tokio::test]
async fn a_failed_writer_fails_the_command_and_its_error_is_no_value() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    cluster.client.publish(cluster.url(0), "answer", json!("half")).await;
    let end = json!({ "value": "timed out", "headers": { "repl.end": "failed" }, "end": true });
    cluster.client.post(cluster.url(0), "/topics/answer", &end).await.expect(201);

    let output = run_command(repl(cluster.url(0), &["sub", "answer", "--from=earliest", "--format={value}"])).await;
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(1), &b"\"half\"\n"[..]));
    assert!(String::from_utf8_lossy(&output.stderr).contains("timed out"), "{output:?}");
}

#[tokio::test]
async fn latest_prints_the_newest_value_and_the_next_run_only_a_newer_one() {
    let cluster = Cluster::with(1, &["--auto-create", "--max-messages=2"]).await;
    let file = format!("--cursor-file={}", cluster.path("cursor").display());
    for (values, printed) in [(0..4, "3\n"), (4..4, ""), (4..8, "7\n")] {
        cluster.client.publish_all(cluster.url(0), "jobs", values).await;
        assert_eq!(sub(&cluster, &["--latest", &file]).await, (Some(0), printed.to_owned()));
    }
}
