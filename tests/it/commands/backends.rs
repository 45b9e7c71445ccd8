//! What backends and workers do from a shell: `pub` to many topics, `sub` with a cursor file, and presence logs.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::support::client_commands::repl;
use crate::support::cluster::{Cluster, wait_until, with_timeout};
use crate::support::program::{Running, run_command};

/// Runs a command, given with spaces between its arguments, in the cluster's directory. Returns its exit code, standard output
/// and standard error.
async fn run(cluster: &Cluster, arguments: &str) -> (i32, String, String) {
    let mut command = repl(cluster.url(0), &arguments.split(' ').collect::<Vec<_>>());
    command.current_dir(cluster.path(""));
    let output = run_command(command).await;
    let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
    (output.status.code().expect("no signal"), text(output.stdout), text(output.stderr))
}

/// The output of a command that must succeed.
async fn output_of(cluster: &Cluster, arguments: &str) -> String {
    let (code, output, error) = run(cluster, arguments).await;
    assert_eq!(code, 0, "{arguments}: {error}");
    output
}

/// Asserts that a command prints no result, and fails with this code and a message with these parts.
async fn assert_fails(cluster: &Cluster, arguments: &str, code: i32, parts: &[&str]) {
    let (actual, output, error) = run(cluster, arguments).await;
    assert_eq!((actual, output.as_str()), (code, ""), "{arguments}: {error}");
    assert!(parts.iter().all(|part| error.contains(part)), "{arguments}: {parts:?} in {error}");
}

async fn cluster_with_topics(arguments: &[&str]) -> Cluster {
    let cluster = Cluster::with(1, arguments).await;
    for topic in ["a", "b"] {
        cluster.client.ensure_topic(cluster.url(0), topic).await;
    }
    cluster
}

fn line(topic: &str, value: impl Into<Value>) -> String {
    format!("{}\n", json!({ "topic": topic, "value": value.into() }))
}

async fn wait_for_cursor(file: &Path, id: &str) {
    wait_until("the file has the cursor", async || (fs::read_to_string(file).ok()?.trim() == id).then_some(())).await;
}

const ALL: &str = "sub a b --from earliest --exit-at-ready";

#[tokio::test]
async fn pub_with_jsonl_publishes_a_multi_topic_input_atomically() {
    let cluster = cluster_with_topics(&[]).await;
    let write = |lines: &str| fs::write(cluster.path("lines"), lines).expect("written");
    let publish = "pub --jsonl --file lines";
    for (lines, code, part) in [
        (line("a", 1) + "\n" + &line("c", 2), 5, "can't publish line 3 to c\n"),
        (line("a", 1) + "{\"value\": 2}", 2, "line 2\n  because: it has no \"topic\""),
        (line("a", 1) + "{\"topic\": \"b\", \"val", 2, "line 2\n  because: the input is not valid JSON"),
        (line("a", 1).repeat(1_001), 2, "with line 1001, the input exceeds"),
        (line("a", "x".repeat(60_000)).repeat(70), 2, "use --batches"),
    ] {
        write(&lines);
        assert_fails(&cluster, publish, code, &["nothing was published", part]).await;
    }
    write(&(line("a", 1) + &line("b", 2) + &line("a", 3)));
    let stored = output_of(&cluster, &format!("{publish} --output json")).await;
    assert_eq!(stored.matches(r#""topic":"a""#).count(), 2, "{stored}");
    assert_eq!(output_of(&cluster, &format!("{ALL} --format {{topic}}{{value}}")).await, "a1\nb2\na3\n");

    // What `sub` prints keeps its topic, and its id becomes the key.
    write(&output_of(&cluster, &format!("{ALL} --output json")).await);
    for repeated in [false, true] {
        let stored = output_of(&cluster, &format!("{publish} --output json")).await;
        assert_eq!(stored.matches(&format!(r#""repeated":{repeated}"#)).count(), 3, "{stored}");
    }
    for (lines, option) in [(1_000, ""), (1_001, " --batches")] {
        write(&line("b", 4).repeat(lines));
        let stored = output_of(&cluster, &format!("{publish} --output json{option}")).await;
        assert_eq!(stored.lines().count(), lines);
    }
}

#[tokio::test]
async fn pub_with_batches_publishes_multi_topic_lines_before_stdin_is_closed() {
    let cluster = cluster_with_topics(&[]).await;
    let mut command = repl(cluster.url(0), &["pub", "--jsonl", "--batches"]);
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs");
    let mut input = child.stdin.take().expect("a pipe");
    input.write_all(line("a", 1).as_bytes()).expect("written");
    output_of(&cluster, "sub a --from earliest -n 1 --timeout 90s").await;
    input.write_all(line("c", 2).as_bytes()).expect("written");
    drop(input);
    let error = String::from_utf8(child.wait_with_output().expect("it ends").stderr).expect("UTF-8");
    assert!(error.contains("only 1 message published") && error.contains("line 2 to c"), "{error}");
}

#[tokio::test]
async fn pub_publishes_exactly_the_lines_before_a_bad_one() {
    let cluster = cluster_with_topics(&[]).await;
    let unknown_field = "{\"topic\": \"b\", \"valeu\": 1}\n";
    let missing_topic = line("c", 1);
    let bad_lines = [("{\"topic\n", 2), (unknown_field, 1), (&missing_topic, 5)];

    for (count, (bad_line, code)) in (1..).zip(bad_lines) {
        // A node names the later line first, since it parses a batch before it looks for the topics.
        let lines = line("a", 1).repeat(299) + bad_line + &line("a", 2).repeat(99) + unknown_field;
        fs::write(cluster.path("lines"), lines).expect("written");
        let expected = ["only 299 messages published", "line 300"];
        assert_fails(&cluster, "pub --jsonl --batches --file lines", code, &expected).await;

        let stored = output_of(&cluster, &format!("{ALL} --format {{value}}")).await;
        assert!(stored == "1\n".repeat(299 * count), "{} lines after {bad_line}", stored.lines().count());
    }
}

#[tokio::test]
async fn sub_resumes_after_the_last_message_that_it_printed() {
    let cluster = cluster_with_topics(&[]).await;
    let file = cluster.path("cursor");
    let sub =
        async |more: &str| output_of(&cluster, &format!("sub a --cursor-file cursor --format {{value}} {more}")).await;
    assert_eq!(sub("--exit-at-ready").await, "");
    let messages = cluster.client.publish_all(cluster.url(0), "a", 1..=4).await;
    assert_eq!(sub("-n 1").await, "1\n", "it has a cursor even before its first message");
    assert_eq!(sub("-n 2 --tail 1").await, "2\n3\n");
    assert_eq!(sub("--exit-at-ready --from earliest").await, "4\n");
    for (text, next) in [(format!("\u{feff} {}\r\n", messages[1].id), "3\n"), ("\n".to_owned(), "1\n")] {
        fs::write(&file, text).expect("written");
        assert_eq!(sub("-n 1 --from earliest").await, next);
    }

    // A message that can't be printed is still to come.
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = repl(cluster.url(0), &["sub", "a", "--cursor-file", file.to_str().expect("UTF-8")]);
    command.stdout(writer);
    assert!(run_command(command).await.status.success());
    assert_eq!(sub("-n 1").await, "2\n");

    fs::write(&file, "a note").expect("written");
    fs::create_dir(cluster.path("folder")).expect("created");
    for (name, part) in [("cursor", "other than a cursor"), ("folder", "not a regular file"), ("no/cursor", "folder")] {
        assert_fails(&cluster, &format!("{ALL} --cursor-file {name}"), 2, &["can't use the cursor file", part]).await;
    }
    assert_eq!(fs::read_to_string(&file).expect("read"), "a note");
}

#[tokio::test]
async fn sub_updates_its_cursor_file_while_running_and_on_sigint_or_sigterm() {
    let cluster = cluster_with_topics(&["--keep-alive", "200ms"]).await;
    let (client, url, file) = (&cluster.client, cluster.url(0), cluster.path("cursor"));
    let arguments = ["sub", "a", "--from", "earliest", "--cursor-file", file.to_str().expect("UTF-8")];
    for (signal, code) in [("INT", 130), ("TERM", 143)] {
        let sub = Running::start(&mut repl(url, &arguments));
        // Only a `repl.cursor` or `repl.ready` event tells it about another topic.
        for _ in 0..2 {
            wait_for_cursor(&file, &client.publish(url, "b", json!(0)).await.id).await;
        }
        let last = client.publish_all(url, "a", 1..=3).await.remove(2).id;
        assert_eq!(sub.read_until(&last).lines().count(), 3);
        assert_eq!(sub.stop(signal), Some(code));
        assert_eq!(fs::read_to_string(&file).expect("read"), format!("{last}\n"));
    }
}

#[tokio::test]
async fn sigterm_ends_a_sub_that_is_blocked_on_a_full_stdout_pipe() {
    let cluster = cluster_with_topics(&[]).await;
    let (client, url, file) = (&cluster.client, cluster.url(0), cluster.path("cursor"));
    let first = client.publish(url, "a", json!(1)).await.id;
    let format = "{value}".repeat(40);
    let path = file.to_str().expect("UTF-8");
    let mut command = repl(url, &["sub", "a", "--from", "earliest", "--format", &format, "--cursor-file", path]);
    let mut child = command.stdout(Stdio::piped()).spawn().expect("it runs");
    let mut output = child.stdout.take().expect("piped");
    output.read_exact(&mut [0; 41]).expect("the first message");
    wait_for_cursor(&file, &first).await;

    // The second message is more than a pipe holds.
    client.publish(url, "a", json!("x".repeat(60_000))).await;
    output.read_exact(&mut [0]).expect("the second message begins");
    kill_process(Pid::from_child(&child), Signal::TERM).expect("it is running");
    let status = wait_until("the command ends", async || child.try_wait().expect("a process")).await;
    assert_eq!((status.code(), fs::read_to_string(&file).expect("read").trim()), (Some(143), first.as_str()));
}

#[tokio::test]
async fn sub_with_exit_at_gap_stops_at_a_gap_and_keeps_its_cursor_file() {
    let cluster = Cluster::of(1).await;
    cluster.client.ensure_topic_with_retention(cluster.url(0), "a", 1).await;
    let messages = cluster.client.publish_all(cluster.url(0), "a", 1..=3).await;
    let (file, sub) = (cluster.path("cursor"), "sub a --cursor-file cursor --exit-at-ready --format {value}");
    for (cursor, reason) in [(messages[0].id.as_str(), "(retention)"), ("00000000-1", "(epoch)")] {
        fs::write(&file, cursor).expect("written");
        assert_fails(&cluster, &format!("{sub} --exit-at-gap"), 8, &["messages are missing", reason]).await;
        assert_eq!(fs::read_to_string(&file).expect("read"), cursor);
        assert_eq!(output_of(&cluster, &format!("{sub} --ignore-gaps")).await, "3\n");
        assert_eq!(output_of(&cluster, &format!("{sub} --exit-at-gap")).await, "");
    }
}

#[tokio::test]
async fn topic_and_policy_commands_set_show_and_unset_the_presence_log() {
    let cluster = cluster_with_topics(&[]).await;
    for (arguments, log) in [
        ("topic create room --presence true --presence-log a", Some("a")),
        ("topic set room --max-messages 5", Some("a")),
        ("topic set room --presence-log b", Some("b")),
        ("topic set room --no-presence-log", None),
        ("policy set jobs:* --presence true --presence-log a", Some("a")),
        ("policy set jobs:* --no-presence-log", None),
    ] {
        let table = output_of(&cluster, arguments).await;
        assert_eq!(table.trim_end().split_once("presence log in ").map(|(_, log)| log), log, "{arguments}: {table}");
    }
}

#[tokio::test]
async fn the_presence_command_refuses_a_wildcard_and_suggests_the_presence_log() {
    let cluster = Cluster::of(1).await;
    for (selection, code) in [("jobs:*", 5), ("--user *", 1), ("jobs:* --follow", 1), ("--user * --follow", 1)] {
        let presence = format!("presence {selection} --retry-timeout 10s");
        with_timeout("a refusal", assert_fails(&cluster, &presence, code, &["presenceLog"])).await;
    }
}
