//! The command line: help, errors, exit codes and the start of a node.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use serde_json::json;

use crate::support::cluster::Client;
use crate::support::golden;
use crate::support::program::{Running, printed, repl, reserve_ports, stdout_of};

#[test]
fn the_help_subcommand_prints_the_same_as_the_help_flag() {
    for args in [&["cluster", "add"][..], &["pub"], &[]] {
        assert_eq!(stdout_of(&[&["help"], args].concat()), stdout_of(&[args, &["--help"]].concat()), "{args:?}");
    }
}

#[test]
fn short_help_has_the_commands_and_only_common_options() {
    let short = stdout_of(&["-h"]);
    let complete = stdout_of(&["--help"]);
    assert!(short.lines().count() <= 60, "{short}");

    let commands = complete.split("\n\n").find(|text| text.starts_with("Commands:")).expect("the commands");
    assert!(short.contains(commands), "{short}");

    let (_, options) = short.split_once("Common options:").expect("the options");
    for flag in options.split_whitespace().filter(|word| word.starts_with("--")) {
        assert!(complete.contains(flag.trim_end_matches('`')), "{flag} doesn't exist");
    }

    assert_eq!(stdout_of(&["pub", "-h"]), stdout_of(&["pub", "--help"]));
}

#[test]
fn version_is_that_of_the_package() {
    let version = stdout_of(&["--version"]);
    golden::check("version.txt", &version);
    let text = stdout_of(&["version"]);
    assert!(text.starts_with(&format!("{} (", version.trim_end())) && text.contains("linux"), "{text}");
}

#[test]
fn completion_scripts_work_in_their_shells() {
    let script = |shell: &str| stdout_of(&["completion", shell]);
    // Bash loads it, and it completes commands and flags.
    let args =
        "source /dev/stdin; COMP_WORDS=(repl topic list --r); COMP_CWORD=3; _repl repl --r list; echo ${COMPREPLY[@]}";
    let mut bash = Command::new("bash").args(["-c", args]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let bash = bash.as_mut().expect("bash");
    bash.stdin.take().expect("a pipe").write_all(script("bash").as_bytes()).expect("written");
    let mut completed = String::new();
    bash.stdout.take().expect("a pipe").read_to_string(&mut completed).expect("UTF-8");
    assert!(bash.wait().expect("it ends").success());
    assert_eq!(completed, "--retry-timeout\n");
    for (shell, part) in [
        ("zsh", "#compdef repl"),
        ("fish", "complete -c repl"),
        ("powershell", "Register-ArgumentCompleter"),
        ("elvish", "edit:completion:arg-completer[repl]"),
    ] {
        let script = script(shell);
        assert!(script.contains(part) && script.contains("transfer-leader"), "{shell}");
    }
}

#[test]
fn invalid_arguments_are_explained_and_exit_with_2() {
    let secret = tempfile::NamedTempFile::new().expect("a temporary file");
    let secret = secret.path().to_str().expect("a UTF-8 path");
    let long = format!("/run/{}.sock", "x".repeat(100));
    let usage_errors: [&[&str]; 22] = [
        &["--lisen", "127.0.0.1:1"],
        &["serve"],
        &["server", "--listen", "127.0.0.1:1"],
        &["statsu"],
        &["--listen", "nowhere"],
        &["--auto-create", "maybe"],
        &["--max-messages", "-5"],
        &["--config", "/nowhere/repl.toml"],
        &["--log-level", "inof"],
        &["--cluster-secret-file", secret],
        &["--admin-socket", &long],
        &["--tls-cert", "node.crt"],
        &["--tls-cert", "/nowhere/node.crt", "--tls-key", "/nowhere/node.key"],
        &["--listen", "127.0.0.1:1", "cluster", "status"],
        &["cluster", "remove", "two"],
        &["cluster", "status", "--listen", "127.0.0.1:1"],
        &["cluster", "status", "--server", "http://127.0.0.1:1"],
        &["--nodes", "3"],
        &["--output", "json"],
        &["topic", "list", "--from=earliest"],
        &["pub", "a", "--lines", "--jsonl"],
        &["token", "create", "--secret-file", secret, "--data-dir", "here"],
    ];
    let mut texts = String::new();
    for arguments in usage_errors {
        let output = repl(arguments).output().expect("it runs");
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        texts += &format!("$ repl {}\n{}\n", arguments.join(" "), printed(output));
    }
    golden::check("usage-errors.txt", &texts.replace(secret, "secret"));
}

#[test]
fn a_failed_start_names_the_setting_to_change_and_exits_with_1() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| directory.path().join(name).to_str().expect("a UTF-8 path").to_owned();
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let taken = taken.local_addr().expect("an address").to_string();
    fs::write(path("file"), "something else").expect("written");
    fs::create_dir(path("full")).expect("created");
    fs::write(path("full/thesis.txt"), "chapter one").expect("written");

    let free = "127.0.0.1:0";
    let failures: [&[&str]; 5] = [
        &["--listen", &taken, "--data-dir", &path("data")],
        &["--listen", free, "--peer-listen", &taken, "--data-dir", &path("data")],
        &["--listen", free, "--data-dir", &path("file")],
        &["--listen", free, "--data-dir", &path("file/data")],
        &["--listen", free, "--data-dir", &path("full")],
    ];
    let mut texts = String::new();
    for arguments in failures {
        let output = repl(arguments).output().expect("it runs");
        assert_eq!(output.status.code(), Some(1), "{arguments:?}");
        texts += &format!("$ repl {}\n{}\n", arguments.join(" "), printed(output));
    }
    golden::check("failures.txt", &texts.replace(&path(""), "").replace(&taken, "taken"));
}

#[test]
fn an_unreachable_node_is_reported_with_its_socket_and_exits_with_4() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let output = repl(&["cluster", "status"]).env("REPL_DATA_DIR", directory.path()).output().expect("it runs");
    assert_eq!(output.status.code(), Some(4));
    let text = printed(output);
    assert!(text.contains(&format!("no node responds at {}/admin.sock", directory.path().display())), "{text}");
}

#[test]
fn token_create_warns_of_a_token_that_nodes_refuse() {
    for (option, value, expected) in [
        ("--subject", "a".repeat(256), "`sub`"),
        ("--id", String::new(), "`jti`"),
        ("--publish", "user:{sub}".to_owned(), "`sub` is missing"),
        ("--publish", ["orders"; 4_000].join(","), "has more than"),
    ] {
        let output = repl(&["token", "create", option, &value])
            .env("REPL_TOKEN_SECRET", "x".repeat(32))
            .output()
            .expect("it runs");
        let warning = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && warning.contains(expected), "{option}: {warning}");
    }
}

#[test]
fn token_create_signs_with_the_secret_file_of_a_nodes_environment() {
    let secret = tempfile::NamedTempFile::new().expect("a file");
    fs::write(&secret, "9f86d081884c7d659a2feaa0c55ad015").expect("written");
    let path = secret.path().to_str().expect("a UTF-8 path");

    let created =
        repl(&["token", "create", "--admin"]).env("REPL_TOKEN_SECRET_FILE", format!("{path}, {path}")).output();
    let token = printed(created.expect("it runs"));
    let verified = repl(&["token", "verify", token.trim()]).env("REPL_TOKEN_SECRET_FILE", path).output();
    assert!(verified.expect("it runs").status.success(), "{token}");
}

#[test]
fn unknown_environment_variables_are_refused() {
    let output = repl(&[]).env("REPL_LISEN", "127.0.0.1:1").output().expect("it runs");
    assert_eq!(output.status.code(), Some(2));
    assert!(printed(output).contains("did you mean REPL_LISTEN?"));
}

#[test]
fn a_node_prints_its_address_and_shuts_down_cleanly_on_a_signal() {
    for signal in ["INT", "TERM"] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| directory.path().join(name).to_str().expect("a UTF-8 path").to_owned();
        // Once it serves, a node writes its addresses and ids to the `--ready-file`.
        let (ready, data) = (path("ready.json"), path("data"));
        fs::write(&ready, "of an earlier start").expect("written");
        let running =
            Running::start(&mut repl(&["--listen", "127.0.0.1:0", "--ready-file", &ready, "--data-dir", &data]));
        let last_line = if cfg!(debug_assertions) { "not fully optimised" } else { "/topics/hello" };
        let banner = running.read_until(last_line);
        assert_eq!(running.stop(signal), Some(0));

        let ready: serde_json::Value = serde_json::from_slice(&fs::read(&ready).expect("written")).expect("JSON");
        let url = ready["url"].as_str().expect("a URL");
        assert!(url.starts_with("http://127.0.0.1:") && !url.ends_with(":0"), "{url}");
        assert!(banner.contains(url) && banner.contains(&data), "{banner}");
    }
}

#[tokio::test]
async fn key_presses_add_and_kill_nodes_of_a_development_cluster() {
    let temporary = tempfile::tempdir().expect("a temporary directory");
    let (first, _reservation) = reserve_ports();
    let url = |node: u16| format!("http://127.0.0.1:{}", first + 10 * (node - 1));
    let port = first.to_string();
    // Long enough that a new leader is elected only after a node was killed.
    let args = ["dev", "--nodes", "2", "--port", &port, "--", "--auto-create", "--election-timeout", "2s"];
    let mut command = repl(&args);
    let mut cluster = Running::start(command.env("TMPDIR", temporary.path()).stdin(Stdio::piped()));
    let mut keys = cluster.child.stdin.take().expect("a pipe");
    let mut press = move |key: &str| keys.write_all(key.as_bytes()).expect("written");
    cluster.read_until(&format!("node 2 is ready at {}", url(2)));
    let banner = cluster.read_until("/topics/hello");
    assert!(banner.contains(&format!("console  {}/console", url(1))), "{banner}");
    press("a");
    cluster.read_until_all(&["node 3 is a voter", &format!("node 3 is ready at {}", url(3))]);

    let client = Client::new();
    client.wait_for_readyz(&url(3), 200).await;
    let mut messages = vec![client.publish(&url(3), "orders", json!(1)).await];
    press("1");
    let mut text = cluster.read_until("is the leader in term");
    assert!(text.contains("node 1 has exited: signal: 9") && !text.contains("node 1 is the leader"), "{text}");
    // Events of the cluster are printed, too, before or after the election.
    let lost = format!("Node 1 ({}) is down.", url(1));
    if !text.contains(&lost) {
        text = cluster.read_until(&lost);
    }
    assert!(text.contains("Start it again."), "{text}");
    messages.push(client.publish(&url(3), "orders", json!(2)).await);
    press("1");
    cluster.read_until(&format!("node 1 is ready at {}", url(1)));
    client.wait_until_stored(&url(1), "orders", &messages).await;
    press("7");
    cluster.read_until("there is no node 7");
    press("q");
    cluster.read_until("stopping");
    assert_eq!(cluster.wait_for_exit(), Some(0));
    assert_eq!(fs::read_dir(temporary.path()).expect("a directory").count(), 0, "its data is gone");
}

#[test]
fn a_development_cluster_that_can_not_start_says_why() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = taken.local_addr().expect("an address").port().to_string();
    let output = repl(&["dev", "--port", &port]).output().expect("it runs");
    assert_eq!(output.status.code(), Some(1));
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
    assert!(text.contains("is another broker already running?") && text.contains("node 1 did not start"), "{text}");
    let output = repl(&["dev", "--data-dir", "here"]).output().expect("it runs");
    assert!(printed(output).contains("takes no --data-dir"));
}

#[test]
fn a_development_cluster_stops_its_first_node_if_the_second_can_not_start() {
    let (first, _reservation) = reserve_ports();
    let _taken = TcpListener::bind(("127.0.0.1", first + 10)).expect("a reserved port");
    let cluster = Running::start(repl(&["dev", "--port", &first.to_string()]).stdin(Stdio::null()));
    cluster.read_until("node 1 is ready");
    assert_eq!(cluster.wait_for_exit(), Some(1));
}
