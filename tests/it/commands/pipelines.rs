//! Commands in shell pipelines: invalid lines in their input, and readers that exit.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use serde_json::json;
use tokio::task::spawn_blocking;

use crate::support::client_commands::{repl, run};
use crate::support::cluster::{Cluster, wait_until, with_timeout};
use crate::support::program::run_command;

/// Runs `repl pub --file -` with this standard input. Returns its exit code and standard error.
async fn publish(cluster: &Cluster, arguments: &[&str], input: &[u8]) -> (Option<i32>, String) {
    let file = cluster.path("input");
    fs::write(&file, input).expect("written");
    let mut command = repl(cluster.url(0), &["pub", "--file", "-"]);
    command.args(arguments).stdin(File::open(file).expect("it exists"));
    let output = run_command(command).await;
    (output.status.code(), String::from_utf8(output.stderr).expect("UTF-8"))
}

#[tokio::test]
async fn invalid_lines_are_skipped_only_on_request_and_each_is_reported() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    // These exceed the limits of this node, of any node, and of a batch.
    let [large, larger, largest] = [70_000, 1_100_000, 4_300_000].map(|bytes| vec![b'x'; bytes]);
    let text: &[&[u8]] = &[b"first", b"caf\xe9", &large, &larger, &largest, b"last"];
    let objects: &[&[u8]] = &[br#"{"value":"first"}"#, b"{", br#"{"valeu":1}"#, br#"{"value":"last"}"#];
    for (topic, options, lines) in [("text", &["--lines", "--text"][..], text), ("objects", &["--jsonl"], objects)] {
        let input = lines.join(&b'\n');
        let (code, error) = publish(&cluster, &[&["strict"], options].concat(), &input).await;
        assert!(code != Some(0) && error.contains("can't publish line 2"), "{error}");

        let (code, error) = publish(&cluster, &[&[topic, "--skip-invalid"], options].concat(), &input).await;
        assert_eq!(code, Some(0), "{error}");
        assert!((2..lines.len()).all(|line| error.contains(&format!("skipped line {line}: "))), "{error}");
        let read = ["sub", topic, "--from", "earliest", "--exit-at-ready", "--format", "{value}"];
        assert_eq!(run(repl(cluster.url(0), &read)).await.1, "\"first\"\n\"last\"\n");
    }
}

#[tokio::test]
async fn pub_with_skip_invalid_still_fails_on_a_missing_topic_or_utf_16_input() {
    let cluster = Cluster::of(1).await;
    for (input, cause) in [(&b"1\n"[..], "topic-not-found"), (b"\xff\xfe1\0\n\0", "UTF-16")] {
        let (code, error) = publish(&cluster, &["missing", "--lines", "--skip-invalid"], input).await;
        assert!(code != Some(0) && error.contains(cause), "{error}");
    }
}

#[tokio::test]
async fn pub_to_many_topics_names_a_wrong_path() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let file = cluster.path("input");
    fs::write(&file, r#"{"topic":"news","value":1}"#).expect("written");
    let mut command = repl(&format!("{}/stray", cluster.url(0)), &["pub", "--jsonl", "--file"]);
    command.arg(file);
    let output = run_command(command).await;
    let error = String::from_utf8(output.stderr).expect("UTF-8");
    assert!(!output.status.success() && error.contains("no route for `/stray/messages`"), "{error}");
}

#[tokio::test]
async fn sub_and_presence_follow_exit_when_their_stdout_pipe_closes_even_on_an_idle_topic() {
    let cluster = Cluster::with(1, &["--auto-create", "--presence", "a"]).await;
    cluster.client.publish(cluster.url(0), "a", json!(1)).await;
    for arguments in [["sub", "a", "--from=earliest"], ["presence", "a", "--follow"]] {
        let mut command = repl(cluster.url(0), &arguments);
        let mut child = command.arg("--output=json").stdout(Stdio::piped()).spawn().expect("it runs");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        let first = with_timeout("the first line", spawn_blocking(|| output.lines().next())).await;
        assert!(matches!(first, Ok(Some(Ok(_)))), "{first:?}");
        let status = wait_until("the command exits", async || child.try_wait().expect("a process")).await;
        assert!(status.success(), "{arguments:?}: {status}");
    }
}
