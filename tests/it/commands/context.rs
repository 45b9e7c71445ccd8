//! `repl context`: named sets of servers and credentials, as in kubectl, and how commands use them.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Output, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::cluster::Cluster;
use crate::support::program::repl;

/// A home directory with a file of contexts.
struct Home(TempDir);

impl Home {
    fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }

    fn file(&self) -> std::path::PathBuf {
        self.0.path().join(".config/repl/contexts.toml")
    }

    /// Returns the exit code and the output.
    fn run(&self, args: &[&str]) -> (Option<i32>, String) {
        self.run_with(args, &[], "")
    }

    fn start(&self, args: &[&str], variables: &[(&str, &str)]) -> Child {
        let mut command = repl(args);
        command.env("HOME", self.0.path()).envs(variables.iter().copied()).stdin(Stdio::piped());
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it runs")
    }

    fn run_with(&self, args: &[&str], variables: &[(&str, &str)], input: &str) -> (Option<i32>, String) {
        let mut child = self.start(args, variables);
        // A command that reads no input may have exited.
        let _ = child.stdin.take().expect("a pipe").write_all(input.as_bytes());
        let Output { status, stdout, stderr } = child.wait_with_output().expect("it ends");
        (status.code(), String::from_utf8([stdout, stderr].concat()).expect("UTF-8"))
    }
}

#[tokio::test]
async fn commands_use_the_cluster_of_the_context_unless_told_otherwise() {
    let (one, two) = (Cluster::of(1).await, Cluster::of(1).await);
    for (cluster, topic) in [(&one, "of-one"), (&two, "of-two")] {
        cluster.client.ensure_topic(cluster.url(0), topic).await;
    }
    let home = Home::new();
    assert_eq!(
        home.run(&["context", "add", "one", "--server", one.url(0)]),
        (Some(0), "added one, which is now in use\n".to_owned())
    );
    let (code, text) = home.run(&["context", "add", "two", "--server", two.url(0)]);
    assert!(code == Some(0) && text.contains("one stays in use (to change that: repl context use two)"), "{text}");

    let (first, second) = (one.url(0), two.url(0));
    // Arguments, environment, and the topic that is listed.
    type Case<'a> = (&'a [&'a str], &'a [(&'a str, &'a str)], &'a str);
    let cases: [Case<'_>; 6] = [
        (&[], &[], "of-one"),
        (&[], &[("REPL_CONTEXT", "two")], "of-two"),
        (&[], &[("REPL_CONTEXT", "two"), ("REPL_SERVER", first)], "of-one"),
        (&["--context", "two"], &[("REPL_SERVER", first)], "of-two"),
        (&["--server", second], &[("REPL_CONTEXT", "one"), ("REPL_SERVER", first)], "of-two"),
        (&["--context", "two"], &[("REPL_CONTEXT", "one")], "of-two"),
    ];
    for (args, variables, topic) in cases {
        let (code, text) = home.run_with(&[&["topic", "list"], args].concat(), variables, "");
        assert!(code == Some(0) && text.contains(topic), "{args:?} {variables:?}: {text}");
    }
    assert_eq!(home.run(&["topic", "list", "--context", "two", "--server", first]).0, Some(2), "ambiguous");

    assert_eq!(home.run(&["context", "use", "two"]), (Some(0), "two is now in use\n".to_owned()));
    assert!(home.run(&["topic", "list"]).1.contains("of-two"));
    let (_, list) = home.run(&["context", "list"]);
    // `USED` marks the current context.
    assert_eq!(list, format!("USED\tNAME\tSERVERS\tTOKEN\n\tone\t{first}\t-\n*\ttwo\t{second}\t-\n"));
    assert_eq!(home.run(&["context", "remove", "two"]).1, "removed two; no context is in use\n");
    let (code, text) = home.run(&["context", "show"]);
    assert!(code == Some(2) && text.contains("no context is in use: run `repl context use NAME`"), "{text}");
    let (code, text) = home.run(&["topic", "list", "--context", "two"]);
    assert!(
        code == Some(2) && text.contains("there is no context \"two\", only one: create it with `repl context add two"),
        "{text}"
    );
}

#[tokio::test]
async fn the_token_of_a_context_is_private_and_sent_only_to_its_servers() {
    let mut cluster = Cluster::without_nodes(&[]);
    let secret = cluster.write_token_secret();
    let node = cluster.add(&["--auto-create", "--token-secret-file", &secret]).await;
    let url = cluster.nodes[node].url();
    let home = Home::new();
    let (_, token) = home.run(&["token", "create", "--secret-file", &secret, "--publish", "a"]);
    let token = token.trim();
    let path = home.0.path().join("token");
    fs::write(&path, token).expect("written");
    let path = path.to_str().expect("UTF-8");

    let add = ["context", "add", "stored-token", "--server", url, "--token-stdin"];
    assert_eq!(home.run_with(&add, &[], "").0, Some(2), "no token");
    assert_eq!(home.run_with(&add, &[], &format!("{token}\n")).0, Some(0));
    assert_eq!(home.run(&["context", "add", "token-file", "--server", url, "--token-file", path]).0, Some(0));
    assert_eq!(home.run(&["context", "add", "none", "--server", url]).0, Some(0));
    let mode = |path: &Path| fs::metadata(path).expect("the file exists").permissions().mode() & 0o777;
    assert_eq!(mode(&home.file()), 0o600);
    assert!(!home.run(&["context", "list"]).1.contains("chmod"));
    fs::set_permissions(home.file(), fs::Permissions::from_mode(0o644)).expect("changed");
    assert!(home.run(&["context", "list"]).1.contains("other users can read the tokens in "));
    fs::set_permissions(home.file(), fs::Permissions::from_mode(0o600)).expect("changed");

    let publish = |args: &[&str], variables: &[(&str, &str)]| {
        home.run_with(&[&["pub", "a", "1", "--retry-timeout", "5s"], args].concat(), variables, "").0
    };
    assert_eq!(publish(&[], &[]), Some(0));
    assert_eq!(publish(&["--context", "token-file"], &[]), Some(0));
    assert_eq!(publish(&["--context", "none"], &[]), Some(6));
    assert_eq!(publish(&["--context", "none"], &[("REPL_TOKEN", token)]), Some(0));
    // The token of a context is not sent to servers given by `--server` or `REPL_SERVER`.
    assert_eq!(publish(&["--server", url], &[]), Some(6));
    assert_eq!(publish(&[], &[("REPL_SERVER", url)]), Some(6));

    let (_, shown) = home.run(&["context", "show", "stored-token", "--output", "json"]);
    let shown: Value = serde_json::from_str(&shown).expect("JSON");
    // `used` marks the current context.
    let expected = json!({
        "name": "stored-token", "used": true, "servers": [url], "hasToken": true, "tokenFile": null, "caFile": null
    });
    assert_eq!(shown, expected);
    let output = home.run(&["context", "show", "stored-token"]).1 + &home.run(&["context", "list"]).1;
    assert!(output.contains("TOKEN\tstored\n") && output.contains(path) && !output.contains(token), "{output}");
}

#[test]
fn concurrent_context_add_commands_lose_no_context() {
    let home = Home::new();
    let add = |name: &str, more: &[&str]| {
        home.start(&[&["context", "add", name, "--server", "http://127.0.0.1:1"], more].concat(), &[])
    };
    let mut slow = add("slow", &["--token-stdin"]);
    let mut token = slow.stdin.take().expect("a pipe");
    // More than a pipe buffers, so the command is reading now.
    token.write_all(&[b' '; 1 << 20]).expect("written");
    let names: Vec<String> = (0..20).map(|number| format!("quick-{number:02}")).collect();
    let quick: Vec<Child> = names.iter().map(|name| add(name, &[])).collect();
    for mut child in quick {
        assert!(child.wait().expect("it ends").success());
    }
    token.write_all(b"secret").expect("written");
    drop(token);
    assert!(slow.wait().expect("it ends").success());
    let (_, list) = home.run(&["context", "list", "--output", "json"]);
    let list: Value = serde_json::from_str(&list).expect("JSON");
    let kept: Vec<&str> =
        list["contexts"].as_array().expect("a list").iter().filter_map(|one| one["name"].as_str()).collect();
    let expected: Vec<&str> = names.iter().map(String::as_str).chain(["slow"]).collect();
    assert_eq!(kept, expected);
}

#[test]
fn a_damaged_context_file_is_reported_and_left_alone() {
    let home = Home::new();
    assert_eq!(home.run(&["context", "add", "a", "--server", "http://127.0.0.1:1"]).0, Some(0));
    let damaged = fs::read_to_string(home.file()).expect("written") + "token = 'half of a tok";
    fs::write(home.file(), &damaged).expect("written");
    let add = ["context", "add", "b", "--server", "http://127.0.0.1:1"];
    for args in [&add[..], &["context", "remove", "a"], &["context", "list"], &["topic", "list"]] {
        let (code, text) = home.run(args);
        assert!(code == Some(2) && text.contains("contexts.toml, line 5: invalid context"), "{args:?}: {text}");
        assert!(!text.contains("half of a tok"), "{text}");
    }
    assert_eq!(fs::read_to_string(home.file()).expect("the file exists"), damaged);
    // With `--server` the file isn't needed.
    let (code, text) = home.run(&["topic", "list", "--server", "http://127.0.0.1:1", "--retry-timeout", "5s"]);
    assert!(code == Some(4) && text.contains("Is a broker running there?"), "{text}");

    fs::remove_file(home.file()).expect("removed");
    let refused: [&[&str]; 5] = [
        &["context", "add", "a b", "--server", "http://127.0.0.1:1"],
        &["context", "add", "a", "--server", "ftp://127.0.0.1"],
        &["context", "add", "a"],
        &["context", "use", "a"],
        &["context", "list", "--data-dir", "here"],
    ];
    for args in refused {
        assert_eq!(home.run(args).0, Some(2), "{args:?}");
    }
    let missing = ["context", "add", "a", "--server", "http://127.0.0.1:1", "--token-file", "/nowhere/token"];
    assert_eq!(home.run(&missing).0, Some(1));
    assert!(!home.file().exists());
}
