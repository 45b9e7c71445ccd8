//! The commands that are clients of a cluster: `pub`, `sub`, `topic`, `presence` and `top`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::spawn_blocking;

use crate::support::ca::TestCa;
use crate::support::client_commands::{repl, run, run_with_input, unrelated_server, wait_until_messages_are_old};
use crate::support::cluster::{Cluster, ReservedAddress, Subscriber, wait_until, with_timeout};
use crate::support::program::{self, Running, run_command};
use crate::support::terminal::Terminal;

#[tokio::test]
#[ignore = "slow"]
async fn an_unresponsive_server_is_skipped() {
    let cluster = Cluster::of(1).await;
    cluster.client.ensure_topic(cluster.url(0), "a").await;
    // The kernel accepts connections for it, but no response comes.
    let unresponsive = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let servers = format!("http://{},{}", unresponsive.local_addr().expect("an address"), cluster.url(0));
    let (written, read) = tokio::join!(
        run(repl(&servers, &["pub", "a", "1"])),
        run(repl(&servers, &["sub", "a", "--from", "earliest", "-n", "1", "--format", "{value}"])),
    );
    assert_eq!((written.0, read), (Some(0), (Some(0), "1\n".to_owned())));
}

#[tokio::test]
async fn topics_are_changed_and_deleted_by_pattern() {
    let cluster = Cluster::of(1).await;
    for topic in ["a:1", "a:2", "b"] {
        cluster.client.ensure_topic(cluster.url(0), topic).await;
    }
    for (command, printed) in [
        ("topic set --match a:* --max-messages 5", "2 topics\n"),
        ("topic delete --match a:*", "2 topics\n"),
        ("topic delete --match **", "1 topic\n"),
    ] {
        let args: Vec<_> = command.split(' ').collect();
        assert_eq!(run(repl(cluster.url(0), &args)).await, (Some(0), printed.to_owned()), "{command}");
    }
}

#[tokio::test]
async fn pub_waits_out_a_rate_limit_unless_it_has_a_retry_timeout() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    cluster.add(&["--token-secret-file", &secret, "--auto-create", "--max-publish-rate", "1"]).await;
    let token =
        program::stdout_of(&["token", "create", "--secret-file", &secret, "--publish", "a", "--subject", "ada"]);
    let publish = |args: &[&str]| {
        let mut command = repl(cluster.url(0), &[&["pub"], args].concat());
        command.env("REPL_TOKEN", token.trim());
        command
    };
    let lines = "{\"topic\":\"a\",\"value\":1}\n".repeat(1_000);
    assert_eq!(run_with_input(publish(&["--jsonl"]), &lines).await.0, Some(0));
    assert_eq!(run(publish(&["a", "1", "--retry-timeout", "1m"])).await.0, Some(1));

    let mut waiting = publish(&["a", "1"]).stderr(Stdio::piped()).spawn().expect("it runs");
    let stderr = BufReader::new(waiting.stderr.take().expect("a pipe"));
    let report = with_timeout("a report", spawn_blocking(|| stderr.lines().next())).await;
    waiting.kill().expect("killed");
    waiting.wait().expect("it ends");
    let report = report.expect("no panic").expect("a line").expect("UTF-8");
    assert!(report.starts_with("repl: retrying: ") && report.contains("publish-rate"), "{report}");
}

#[tokio::test]
async fn topic_list_tolerates_missing_and_unknown_fields_from_older_and_newer_nodes() {
    let print = async |response: &Value, args: &[&str]| {
        let server = unrelated_server(format!("HTTP/1.1 200 OK\r\n\r\n{response}"));
        run(repl(&server, args)).await
    };
    let older = json!({
        "name": "a", "messages": 1, "bytes": 2, "firstSeq": 1, "nextSeq": 2, "subscribers": 0,
        "retention": { "maxMessages": 5 }, "presence": false, "createdAt": "2026-11-21T00:00:00.000Z",
    });
    let mut newer = older.clone();
    newer["owner"] = json!("ada");
    newer["retention"]["maxKeys"] = json!(3);
    newer["endPermission"] = json!("own");
    let page = json!({ "topics": [older, newer] });
    let table = "TOPIC\tMESSAGES\tBYTES\tNEXT\tSUBSCRIBERS\tKEEPS\n\
                 a\t1\t2\t2\t0\t5 messages\n\
                 a\t1\t2\t2\t0\t5 messages, end needs own\n";
    assert_eq!(print(&page, &["topic", "list"]).await, (Some(0), table.to_owned()));
    assert_eq!(print(&page, &["topic", "list", "--output", "json"]).await, (Some(0), format!("{page}\n")));
    assert_eq!(print(&page, &["topic", "show", "a"]).await, (Some(1), String::new()), "a page is no topic");
}

#[tokio::test]
async fn pub_and_check_fail_on_responses_from_a_server_that_is_not_a_broker() {
    let cluster = Cluster::of(1).await;
    cluster.client.ensure_topic(cluster.url(0), "a").await;
    let responses = [
        "200 OK\r\n\r\n<html>it works</html>".to_owned(),
        "200 OK\r\n\r\n{\"status\":\"ok\"}".to_owned(),
        "200 OK\r\n\r\n".to_owned(),
        format!("200 OK\r\n\r\n\"{}\"", "a".repeat(65 << 20)),
        // With a GET, this URL would succeed.
        format!("301 Moved Permanently\r\nlocation: {}/topics/a\r\n\r\n", cluster.url(0)),
    ];
    for response in responses {
        let server = unrelated_server(format!("HTTP/1.1 {response}"));
        let start = response.get(..response.len().min(60));
        assert_eq!(run(repl(&server, &["pub", "a", "1"])).await, (Some(1), String::new()), "{start:?}");
        assert_eq!(
            run_with_input(repl(&server, &["pub", "a", "--lines"]), "1\n").await,
            (Some(1), String::new()),
            "{start:?}"
        );
        let (code, output) = run(repl(&server, &["check"])).await;
        let is_alarm = output.starts_with("CRITICAL: ") || output.starts_with("UNKNOWN: ");
        assert!(code >= Some(2) && is_alarm && output.len() < 400, "{start:?}: {output}");
    }
}

#[tokio::test]
async fn lines_are_sent_in_batches_that_servers_accept_however_long_their_encoding() {
    let cluster = Cluster::of(1).await;
    cluster.client.ensure_topic(cluster.url(0), "a").await;
    let publish = async |args: &[&str], input: &str| {
        run_with_input(repl(cluster.url(0), &[&["pub", "a"], args].concat()), input).await
    };
    // In JSON, each character takes six bytes: 10 MB.
    let escaped = format!("{}\n", "\u{1}".repeat(9_000)).repeat(200);
    assert_eq!(publish(&["--lines", "--text"], &escaped).await.0, Some(0));
    let header = format!("name={}", "x".repeat(6_000));
    assert_eq!(publish(&["--lines", "--header", &header], &"1\n".repeat(1_000)).await.0, Some(0));
}

#[tokio::test]
#[ignore = "slow"]
async fn streaming_commands_retry_until_the_retry_timeout() {
    let follow = ["sub", "a", "--from", "earliest", "--format", "{value}", "--retry-timeout"];
    for args in [&[&follow[..], &["1h", "-n", "1"]].concat(), &vec!["top", "--once", "--retry-timeout", "1h"]] {
        let reserved = ReservedAddress::new();
        let address = &reserved.address;
        let listener = tokio::net::TcpListener::bind(address).await.expect("the reserved address");
        let retrying = spawn_blocking({
            let mut command = repl(address, args);
            move || command.output()
        });
        // The command has failed at least once.
        drop(with_timeout("a connection", listener.accept()).await.expect("a connection"));
        drop(listener);
        let mut cluster = Cluster::without_nodes(&["--auto-create", "--listen", address]);
        let node = cluster.add(&[]).await;
        cluster.client.publish(cluster.url(node), "a", json!("found")).await;
        let output = with_timeout("the command connects", retrying).await.expect("no panic").expect("it runs");
        assert_eq!(output.status.code(), Some(0), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));

        let subscriber = Running::start(&mut repl(address, &[&follow[..], &["5s"]].concat()));
        subscriber.read_until("found");
        cluster.nodes[node].kill();
        // The connection is refused, or the time is up during an attempt.
        let code = spawn_blocking(|| subscriber.wait_for_exit()).await.expect("no panic");
        assert!(matches!(code, Some(4 | 7)), "{code:?}");
    }

    let unresponsive = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = unresponsive.local_addr().expect("an address").to_string();
    for args in [&["sub", "a"][..], &["top"], &["presence", "a", "--follow"]] {
        assert_eq!(run(repl(&address, &[args, &["--retry-timeout", "100ms"]].concat())).await.0, Some(7), "{args:?}");
    }
}

#[tokio::test]
async fn the_pub_sub_and_topic_commands_work_together() {
    let cluster = Cluster::of(1).await;
    let execute = async |args: &[&str]| run(repl(cluster.url(0), args)).await;
    let pipe = async |args: &[&str], input: &str| run_with_input(repl(cluster.url(0), args), input).await;
    assert_eq!(execute(&["pub", "a", "1"]).await.0, Some(5), "there is no such topic");
    let text = stderr_of(repl(cluster.url(0), &["pub", "a", "1"])).await;
    assert!(
        text.ends_with("\n\n`repl topic create TOPIC` creates it; `repl topic list` shows the existing ones.\n"),
        "{text}"
    );
    assert_eq!(execute(&["topic", "create", "a", "--max-age", "1h"]).await.0, Some(0));
    assert_eq!(
        execute(&["topic", "create", "a", "--max-age", "1h"]).await.0,
        Some(0),
        "it exists with the same settings"
    );
    assert_eq!(execute(&["topic", "create", "a", "--max-age", "2h"]).await.0, Some(1), "it exists with other settings");

    let (code, id) = execute(&["pub", "a", r#"{"n": 1.00000000000000000001}"#, "--key", "once"]).await;
    assert_eq!(code, Some(0));
    assert_eq!(execute(&["pub", "a", r#"{"n": 1.00000000000000000001}"#, "--key", "once"]).await, (code, id));
    assert_eq!(execute(&["pub", "a", "no JSON"]).await.0, Some(2));
    assert_eq!(pipe(&["pub", "a", "--text", "--type", "line", "--header", "by=me"], "some text\n").await.0, Some(0));
    assert_eq!(pipe(&["pub", "a", "--lines"], "true\n\n[]\n").await, (Some(0), String::new()));
    let (code, stored) = pipe(&["pub", "a", "--jsonl", "--output", "json"], r#"{"value": 5, "key": "5"}"#).await;
    assert!(code == Some(0) && stored.contains(r#""repeated":false"#), "{stored}");
    let fields: serde_json::Map<_, _> = serde_json::from_str(&stored).expect("a JSON object");
    assert!(fields.len() == 3 && fields.contains_key("id") && fields.contains_key("seq"), "as the help says: {stored}");

    let all = ["sub", "a", "--from", "earliest", "--exit-at-ready", "--format"];
    let format = "{seq} {topic} {type} {headers} {value}";
    let expected = "1 a  {} {\"n\":1.00000000000000000001}\n2 a line {\"by\":\"me\"} \"some text\"\n3 a  {} true\n\
                    4 a  {} []\n5 a  {} 5\n";
    assert_eq!(execute(&[&all[..], &[format]].concat()).await, (Some(0), expected.to_owned()));
    wait_until_messages_are_old(&cluster).await;
    assert_eq!(
        execute(&["sub", "--match", "*", "--tail", "2", "-n", "2", "--format", "{value}\\n"]).await.1,
        "[]\n5\n"
    );
    let (code, nothing) = execute(&["sub", "b", "-n", "1", "--timeout", "100ms"]).await;
    assert_eq!((code, nothing.as_str()), (Some(7), ""), "no message came in time");
    assert_eq!(execute(&["sub", "b", "--timeout", "100ms"]).await.0, Some(0));
    assert_eq!(execute(&["sub", "repl.x"]).await.0, Some(1), "no topic can have this name");

    assert_eq!(pipe(&["pub", "a", "--lines"], "6\nseven\n").await.0, Some(2), "6 may be stored");
    assert_eq!(pipe(&["pub", "a", "--jsonl"], "{\"value\": 8, \"key\": null}\n").await.0, Some(2), "null is not a key");
    let (_, list) = execute(&["topic", "list"]).await;
    assert!(list.lines().count() == 2 && list.contains("16MiB, 1h"), "{list}");
    assert_eq!(execute(&["topic", "set", "a", "--max-messages", "1"]).await.0, Some(0));
    let (_, topic) = execute(&["topic", "show", "a", "--output", "json"]).await;
    assert!(topic.contains(r#""messages":1"#) && topic.contains(r#""maxAgeSeconds":3600"#), "{topic}");
    assert_eq!(execute(&["topic", "delete", "a"]).await, (Some(0), String::new()));
    assert_eq!(execute(&["topic", "show", "a"]).await.0, Some(5));
    assert_eq!(run(repl("http://127.0.0.1:1", &["topic", "list", "--retry-timeout", "3s"])).await.0, Some(4));
    assert_eq!(run(repl("http://127.0.0.1:1", &["sub", "a"])).await.0, Some(4));
}

#[tokio::test]
async fn sub_exits_after_the_last_message_of_its_topic() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let sub = async |args: &[&str]| {
        run(repl(cluster.url(0), &[&["sub", "answer", "--format", "{value}"], args].concat())).await
    };
    let lines = "{\"value\": 4}\n{\"value\": 2, \"end\": true}\n";
    assert_eq!(run_with_input(repl(cluster.url(0), &["pub", "answer", "--jsonl"]), lines).await.0, Some(0));
    assert_eq!(sub(&["--from", "earliest"]).await, (Some(0), "4\n2\n".to_owned()));
    wait_until_messages_are_old(&cluster).await;
    assert_eq!(sub(&[]).await, (Some(0), String::new()), "the topic has already had its final message");
    assert_eq!(sub(&["--tail", "1", "-n", "2"]).await, (Some(1), "2\n".to_owned()), "another one won't come");
}

// `read_until` blocks a thread, and streams have to continue meanwhile.
#[tokio::test(flavor = "multi_thread")]
async fn the_presence_command_lists_members_and_follows_joins_and_leaves() {
    let cluster = Cluster::with(1, &["--presence-grace", "100ms"]).await;
    let execute = async |args: &[&str]| run(repl(cluster.url(0), args)).await;
    assert_eq!(execute(&["presence", "room"]).await.0, Some(5), "there is no such topic");
    assert_eq!(execute(&["topic", "create", "room", "--presence", "true"]).await.0, Some(0));
    assert_eq!(execute(&["presence", "room"]).await, (Some(0), "MEMBER\tSINCE\tDATA\n".to_owned()));

    let subscribe = async |user: &str| {
        let path = format!("/topics/room/sse?as={user}");
        Subscriber::live(&cluster.client, cluster.url(0), &path).await
    };
    let _ada = subscribe("ada").await;
    wait_until("Ada is present", async || execute(&["presence", "room"]).await.1.contains("\nada\t").then_some(()))
        .await;
    let (_, roster) = execute(&["presence", "room", "--output", "json"]).await;
    assert!(roster.contains(r#""count":1"#) && roster.contains(r#""id":"ada""#), "{roster}");
    let (_, status) = execute(&["presence", "--user", "ada"]).await;
    assert!(status.starts_with("ada has been online since ") && status.contains("\nroom\t"), "{status}");
    assert_eq!(
        execute(&["presence", "--user", "bob"]).await,
        (Some(0), "bob is in no topic with presence\n".to_owned())
    );
    let (_, status) = execute(&["presence", "--user", "bob", "--output", "json"]).await;
    assert_eq!(status, "{\"id\":\"bob\",\"online\":false,\"topics\":[]}\n");

    let follow = |args: &[&str]| Running::start(&mut repl(cluster.url(0), &[&["presence", "--follow"], args].concat()));
    let (room, user) = (follow(&["room"]), follow(&["--user", "bob"]));
    assert!(room.read_until("\n").starts_with("present\tada\t"));
    assert_eq!(user.read_until("bob"), "away\tbob\n", "bob is offline");
    let bob = subscribe("bob").await;
    assert!(room.read_until("bob").starts_with("joined\tbob\t"));
    assert!(user.read_until("bob").starts_with("online\tbob\t"));
    drop(bob);
    assert_eq!(room.read_until("bob"), "left\tbob\n");
    assert_eq!(user.read_until("bob"), "away\tbob\n");
}

#[tokio::test]
async fn a_closed_pipe_is_a_success_for_sub_and_an_error_for_pub() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let without_reader = async |args: &[&str]| {
        let mut command = repl(cluster.url(0), args);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it runs");
        drop(child.stdout.take());
        // A command that reads no input may have exited.
        let _ = child.stdin.take().expect("a pipe").write_all(b"1\n");
        wait_until("the command ends", async || child.try_wait().expect("a process")).await.code()
    };
    assert_eq!(without_reader(&["pub", "a", "--lines", "--output", "json"]).await, Some(1));
    assert_eq!(without_reader(&["sub", "a", "--from", "earliest"]).await, Some(0));
}

#[tokio::test]
async fn commands_send_their_token_only_to_trusted_tls_servers() {
    let mut cluster = Cluster::without_nodes(&[]);
    let ca = TestCa::new();
    let directory = cluster.path("");
    let path = |path: &Path| path.to_str().expect("UTF-8").to_owned();
    let files = ca.issue(&directory, "node", &["127.0.0.1"]);
    let (certificate, key, secret) = (path(&files.certificate), path(&files.key), cluster.write_token_secret());
    let node = cluster
        .add(&["--auto-create", "--tls-cert", &certificate, "--tls-key", &key, "--token-secret-file", &secret])
        .await;
    let args = ["token", "create", "--secret-file", &secret, "--publish", "a", "--subscribe", "a"];
    let (_, token) = run(repl("", &args)).await;
    let trusted = path(&ca.write_certificate(&directory, "trusted"));
    let execute = async |args: &[&str], token: &str| {
        let mut command = repl(cluster.nodes[node].url(), args);
        command.env("REPL_TOKEN", token.trim());
        run(command).await.0
    };

    // Without a retry timeout, a command gives up when its first handshake is slow.
    let trusting = async |args: &[&str], token: &str| {
        execute(&[args, &["--ca-file", &trusted, "--retry-timeout", "1m"]].concat(), token).await
    };
    let publish = ["pub", "a", "1"];
    assert_eq!(trusting(&publish, &token).await, Some(0));
    assert_eq!(trusting(&["sub", "a", "--tail", "1", "-n", "1"], &token).await, Some(0));
    assert_eq!(trusting(&["sub", "b", "-n", "1"], &token).await, Some(6), "of another topic");
    assert_eq!(trusting(&publish, "").await, Some(6), "without a token");
    assert_eq!(execute(&["sub", "a"], &token).await, Some(4), "the certificate isn't trusted");
    let error = stderr_of(repl(cluster.nodes[node].url(), &["topic", "list", "--retry-timeout", "5s"])).await;
    assert!(error.contains("name it with --ca-file"), "{error}");
}

#[tokio::test]
#[ignore = "slow"]
async fn tls_errors_say_what_to_change() {
    let mut cluster = Cluster::without_nodes(&[]);
    // As `openssl req -x509` creates it by default.
    let own = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).expect("a name");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let write = |name: &str, text: &str| {
        let file = cluster.path(name);
        fs::write(&file, text).expect("written");
        file.to_str().expect("UTF-8").to_owned()
    };
    let certificate = write("own.pem", &params.self_signed(&own).expect("a certificate").pem());
    let key = write("own.key", &own.serialize_pem());
    let encrypted = cluster.add(&["--tls-cert", &certificate, "--tls-key", &key]).await;
    let plain = Cluster::of(1).await;
    let execute = async |server: &str, args: &[&str]| {
        let list = ["topic", "list", "--retry-timeout", "5s"];
        stderr_of(repl(server, &[&list[..], args].concat())).await
    };
    let url = cluster.nodes[encrypted].url();
    let error = execute(url, &["--ca-file", &certificate]).await;
    assert!(error.contains("CaUsedAsEndEntity") && error.contains("uses a CA certificate"), "{error}");
    let error = execute(&url.replace("https", "http"), &[]).await;
    assert!(error.contains("Use a URL that begins with https"), "{error}");
    let error = execute(&plain.url(0).replace("http", "https"), &[]).await;
    assert!(error.contains("its address starts with http://."), "{error}");
}

#[tokio::test]
async fn topic_list_without_a_token_says_that_topics_may_be_missing() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    let node = cluster.add(&["--token-secret-file", &secret]).await;
    let url = cluster.url(node).to_owned();
    let (code, token) = run(repl(&url, &["token", "create", "--secret-file", &secret, "--manage", "**"])).await;
    assert_eq!(code, Some(0));
    let list = async |token: Option<&str>| {
        let mut command = repl(&url, &["topic", "list"]);
        command.envs(token.map(|token| ("REPL_TOKEN", token)));
        let output = run_command(command).await;
        assert_eq!(output.status.code(), Some(0));
        [output.stdout, output.stderr].map(|text| String::from_utf8(text).expect("UTF-8"))
    };
    let [topics, warning] = list(None).await;
    assert!(
        topics.lines().count() == 1 && warning.contains("topics that need a token are not listed"),
        "{topics}{warning}"
    );
    let [topics, warning] = list(Some(token.trim())).await;
    assert_eq!((topics.lines().count(), warning.as_str()), (1, ""), "there are no topics");
}

#[tokio::test]
async fn a_token_that_was_pasted_with_typographic_quotes_ends_a_command_as_unauthenticated() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    cluster.add(&["--token-secret-file", &secret]).await;
    for args in [&["pub", "a", "1"][..], &["sub", "a"]] {
        let mut command = repl(cluster.url(0), args);
        command.env("REPL_TOKEN", "“abc”");
        assert_eq!(run(command).await.0, Some(6), "{args:?}");
    }
}

#[tokio::test]
async fn pub_with_jsonl_suggests_the_lines_option_for_ordinary_json_lines() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let file = cluster.path("lines");
    let path = file.to_str().expect("UTF-8");
    let publish = |option: &str| repl(cluster.url(0), &["pub", "a", option, "--file", path]);

    let ordinary_lines =
        [(r#"{"name": "Ada"}"#, 1), (r#"{"type": "click"}"#, 1), (r#"{"value": 21, "unit": "C"}"#, 1), ("21", 2)];
    for (line, exit_code) in ordinary_lines {
        fs::write(&file, line).expect("written");

        let output = run_command(publish("--jsonl")).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("use --lines instead"), "{line}: {error}");
        assert_eq!(output.status.code(), Some(exit_code), "{line}: {error}");

        assert_eq!(run(publish("--lines")).await.0, Some(0), "{line}");
    }

    // This line is meant as a message, so --lines would not help.
    fs::write(&file, r#"{"value": 1, "end": "yes"}"#).expect("written");
    let error = stderr_of(publish("--jsonl")).await;
    assert!(error.contains("invalid-body") && !error.contains("--lines"), "{error}");
}

#[tokio::test]
async fn pub_reports_an_invalid_jsonl_line_with_its_line_number_and_column() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let file = cluster.path("lines");
    let path = file.to_str().expect("UTF-8");
    let publish = async |lines: &str| {
        fs::write(&file, lines).expect("written");
        stderr_of(repl(cluster.url(0), &["pub", "a", "--jsonl", "--file", path])).await
    };
    for (lines, expected) in [
        (
            "{\"value\": 1}\n\n{\"value\": 2, \"foo\": 3}\n",
            ["can't publish line 3", "Unknown field `foo`", "(column 18)"],
        ),
        ("\n{\"value\": 2, foo: 3}\n", ["can't publish line 2", "not valid JSON: key must be a string", "(column 14)"]),
        ("[]\n", ["can't publish line 1", "not a JSON object", "jq -c '.[]'"]),
        ("{\n", ["can't publish line 1", "not valid JSON", "each object on one line"]),
        ("{\"value\": NaN}\n", ["can't publish line 1", "(column 11)", "JSON has no NaN"]),
        ("{\"value\": [-Infinity]}\n", ["can't publish line 1", "not valid JSON", "or Infinity"]),
        ("# orders\n", ["can't publish line 1", "(column 1)", "doesn't allow comments"]),
        ("{\"value\": \"é\"} // one\n", ["can't publish line 1", "not valid JSON", "doesn't allow comments"]),
    ] {
        let error = publish(lines).await;
        assert!(expected.iter().all(|part| error.contains(part)), "{expected:?} in {error}");
    }
    let numbers = "{\"value\": 1.00000000000000000001}\n{\"key\": \"once\", \"value\": 2.50 }\n";
    assert_eq!((publish(numbers).await, publish(numbers).await), (String::new(), String::new()));
    let args = ["sub", "a", "--from", "earliest", "--exit-at-ready", "--format", "{value}"];
    let (_, values) = run(repl(cluster.url(0), &args)).await;
    assert!(values.ends_with("1.00000000000000000001\n2.50\n1.00000000000000000001\n"), "{values}");
}

#[tokio::test]
async fn pub_at_a_terminal_says_how_to_end_the_input() {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let mut terminal = Terminal::start(&["pub", "a", "--server", cluster.url(0)]);
    terminal.wait_for_output("repl pub: type the message, and press Ctrl-D to end it").await;
    terminal.press("[1,\n2]\n\x04");
    assert_eq!(terminal.wait_for_exit().await, Some(0));
    let (_, values) = run(repl(cluster.url(0), &["sub", "a", "--tail", "1", "-n", "1", "--format", "{value}"])).await;
    assert_eq!(values, "[1,2]\n");
}

#[tokio::test]
async fn an_overlong_url_is_reported_as_too_long_rather_than_as_an_unreachable_server() {
    let reserved = ReservedAddress::new();
    let name = "a".repeat(70_000);
    for args in [&["sub", &name][..], &["topic", "show", &name]] {
        let error = stderr_of(repl(&reserved.address, args)).await;
        assert!(error.ends_with("(url-too-long)\n"), "{error}");
    }
}

#[test]
fn commands_stop_reading_stdin_if_the_input_is_too_large_or_the_server_is_unreachable() {
    let reserved = ReservedAddress::new();
    let long_line = format!("data: {}\n\n", "x".repeat(60_000));
    for (args, line, expected) in [
        (&["pub", "a", "--text"][..], "a line\n", "use --lines. (too-large)"),
        (&["pub", "a"], "[\n", "into several. (too-large)"),
        (&["pub", "a", "--lines"], "1", "(too-large)"),
        (&["pub", "a", "--lines", "--text", "--retry-timeout=1s"], &long_line, "no response"),
        (&["token", "verify"], "x", "the token has more than"),
    ] {
        let mut command = repl(&reserved.address, args);
        command.env("REPL_TOKEN_SECRET", "x".repeat(32)).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("it runs");
        let written = child.stdin.take().expect("a pipe").write_all(line.repeat((16 << 20) / line.len()).as_bytes());
        let error = String::from_utf8(child.wait_with_output().expect("it ends").stderr).expect("UTF-8");
        assert!(written.is_err() && error.contains(expected), "{args:?}: {error}");
    }
}

#[tokio::test]
async fn a_suggested_file_name_is_quoted_for_the_shell() {
    let reserved = ReservedAddress::new();
    let file = tempfile::NamedTempFile::with_suffix(" $copy").expect("a file");
    let path = file.path().to_str().expect("UTF-8");
    let error = stderr_of(repl(&reserved.address, &["pub", "a", path])).await;
    assert!(error.contains(&format!("`--file '{path}'`")), "{error}");
}

/// Runs a command. Returns its standard error.
async fn stderr_of(command: Command) -> String {
    String::from_utf8(run_command(command).await.stderr).expect("UTF-8")
}

#[tokio::test]
async fn a_command_that_retries_says_why() {
    let mut command = repl("http://127.0.0.1:1", &["topic", "list", "--retry-timeout", "1h"]);
    let mut child = command.stderr(Stdio::piped()).spawn().expect("it runs");
    let mut lines = BufReader::new(child.stderr.take().expect("a pipe")).lines();
    let first = spawn_blocking(move || lines.next()).await.expect("no panic").expect("a line").expect("UTF-8");
    child.kill().expect("it runs");
    child.wait().expect("it has ended");
    assert!(first.starts_with("repl: retrying: no response from http://127.0.0.1:1"), "{first}");
    assert!(first.contains("Connection refused"), "{first}");
}

#[tokio::test]
async fn a_timeout_reports_the_last_problem_that_a_server_returned() {
    let problem =
        json!({
        "type": "urn:repl:problem:no-leader", "title": "The cluster has no leader", "detail": "Ask again.", "code": "no-leader",
    }).to_string();
    let response = format!(
        "HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{problem}",
        problem.len()
    );
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address").to_string();
    // It responds only to the first request.
    tokio::spawn(async move {
        let (mut socket, _) = listener.accept().await.expect("a connection");
        let read = socket.read(&mut [0; 4096]).await.expect("a request");
        assert_ne!(read, 0);
        socket.write_all(response.as_bytes()).await.expect("sent");
        drop(socket);
        let mut held = Vec::new();
        while let Ok(accepted) = listener.accept().await {
            held.push(accepted);
        }
    });
    let error = stderr_of(repl(&address, &["topic", "list", "--retry-timeout", "5s"])).await;
    assert!(error.ends_with("error: The cluster has no leader. Ask again. (no-leader)\n"), "{error}");
}

#[tokio::test]
async fn commands_continue_at_another_server_when_theirs_dies() {
    const LINES: usize = 2_000;
    let mut cluster = Cluster::of(3).await;
    cluster.client.ensure_topic_with_retention(cluster.url(0), "a", LINES as u64).await;
    let servers = cluster.urls().join(",");
    let count = LINES.to_string();
    let args = ["sub", "a", "--from", "earliest", "-n", &count, "--format", "{value}"];
    let mut reader = repl(&servers, &args).stdout(Stdio::piped()).spawn().expect("it runs");
    let mut writer = repl(&servers, &["pub", "a", "--lines"]).stdin(Stdio::piped()).spawn().expect("it runs");
    let mut lines = writer.stdin.take().expect("a pipe");
    let mut write = move |numbers: std::ops::Range<usize>| {
        numbers.for_each(|number| writeln!(lines, "{number}").expect("written"));
        lines.flush().expect("written");
    };
    let mut read = BufReader::new(reader.stdout.take().expect("a pipe")).lines();

    write(0..LINES / 2);
    let (first, read) = spawn_blocking(move || (read.next(), read)).await.expect("no panic");
    assert_eq!(first.expect("a line").expect("UTF-8"), "0");
    cluster.nodes[0].kill();
    spawn_blocking(move || write(LINES / 2..LINES)).await.expect("no panic");
    let rest = spawn_blocking(|| read.map_while(Result::ok).collect::<Vec<_>>()).await.expect("no panic");
    let expected: Vec<_> = (1..LINES).map(|number| number.to_string()).collect();
    assert_eq!(rest, expected, "none is missing or duplicated");
    let ends = async |child: &mut std::process::Child| {
        wait_until("the command ends", async || child.try_wait().expect("a process")).await.code()
    };
    assert_eq!((ends(&mut reader).await, ends(&mut writer).await), (Some(0), Some(0)));
}
