//! A node whose log and standard output nobody reads.

use std::fs::File;
use std::io::{self, Write};
use std::process::Stdio;

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::support::cluster::{Client, wait_until};
use crate::support::program::repl;

/// Runs a node that logs to `log` until lines are dropped. It must serve all the time, and stop when asked to.
async fn loses_lines_and_keeps_serving(log: impl Into<Stdio>, output: impl Into<Stdio>) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).to_str().expect("a UTF-8 path").to_owned();
    // Once it serves, a node writes its addresses and ids to the `--ready-file`.
    let (data, ready) = (path("data"), path("ready.json"));
    let mut command = repl(&["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0", "--auto-create"]);
    command.args(["--data-dir", &data, "--ready-file", &ready, "--log-level", "trace,repl=trace"]);
    let mut node = command.stdin(Stdio::null()).stdout(output).stderr(log).spawn().expect("it starts");
    let started: Value = wait_until("the node serves", async || {
        assert_eq!(node.try_wait().expect("a process"), None, "it runs");
        serde_json::from_slice(&std::fs::read(&ready).ok()?).ok()
    })
    .await;

    let (client, url) = (Client::new(), started["url"].as_str().expect("a URL"));
    wait_until("lines are lost", async || {
        client.publish(url, "orders", json!("x".repeat(10_000))).await;
        client.metric(url, "repl_logging_lines_lost_total").await.filter(|lost| *lost > 0)
    })
    .await;
    client.publish(url, "orders", json!(1)).await;
    kill_process(Pid::from_child(&node), Signal::TERM).expect("it runs");
    let status = wait_until("the node exits", async || node.try_wait().expect("a process")).await;
    assert_eq!(status.code(), Some(0));
}

#[tokio::test]
async fn a_node_keeps_serving_when_the_reader_of_its_output_has_ended() {
    let (reader, writer) = io::pipe().expect("a pipe");
    drop(reader);
    loses_lines_and_keeps_serving(writer.try_clone().expect("a descriptor"), writer).await;
}

#[tokio::test]
async fn a_node_keeps_serving_when_the_reader_of_its_output_has_stopped() {
    let (_reader, writer) = io::pipe().expect("a pipe");
    loses_lines_and_keeps_serving(writer.try_clone().expect("a descriptor"), writer).await;
}

#[tokio::test]
async fn a_node_keeps_serving_when_the_disk_of_its_log_is_full() {
    let full = File::options().write(true).open("/dev/full").expect("/dev/full exists");
    loses_lines_and_keeps_serving(full, Stdio::null()).await;
}

#[tokio::test]
async fn a_node_that_can_not_start_exits_when_the_reader_of_its_log_has_stopped() {
    let (_reader, mut writer) = io::pipe().expect("a pipe");
    fcntl_setfl(&writer, OFlags::NONBLOCK).expect("a pipe");
    while writer.write(b"\n").is_ok() {}
    fcntl_setfl(&writer, OFlags::empty()).expect("a pipe");
    let mut node = repl(&["--data-dir", "/dev/null"]).stderr(writer).spawn().expect("it starts");
    let status = wait_until("the node exits", async || node.try_wait().expect("a process")).await;
    assert_eq!(status.code(), Some(1));
}
