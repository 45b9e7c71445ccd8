//! What commands print with `--output json`: JSON documents whose fields programs rely on.

use std::fmt::Write;
use std::fs;

use serde_json::{Map, Value, json};

use crate::support::cluster::{Cluster, wait_until};
use crate::support::program::{repl, run_command};

/// The fields of a document, with placeholders that show the type of each value.
fn shape(document: &Value) -> Value {
    match document {
        Value::Null | Value::Bool(_) => document.clone(),
        Value::Number(_) => json!(0),
        Value::String(_) => json!("…"),
        Value::Array(items) => items.iter().take(1).map(shape).collect(),
        Value::Object(members) => {
            members.iter().map(|(name, value)| (name.clone(), shape(value))).collect::<Map<_, _>>().into()
        }
    }
}

/// The section of the commands' page that shows an example of each document.
pub(super) async fn section() -> String {
    let cluster = Cluster::with(1, &["--auto-create"]).await;
    let path = |name: &str| cluster.path(name).to_str().expect("UTF-8").to_owned();
    let (secret, settings, backup) = (cluster.write_token_secret(), path("repl.toml"), path("backup"));
    let node = cluster.nodes[0].data_dir().to_str().expect("UTF-8").to_owned();
    fs::write(&settings, "listen = '127.0.0.1:1'").expect("written");
    let (url, home) = (cluster.url(0).to_owned(), path("home"));
    let run = async |args: &[&str]| {
        let mut command = repl(args);
        command.env("REPL_SERVER", &url).env("XDG_CONFIG_HOME", &home);
        let output = run_command(command).await;
        (output.status.code(), String::from_utf8(output.stdout).expect("UTF-8"))
    };
    let (_, token) = run(&["token", "create", "--secret-file", &secret, "--subject", "ada", "--publish", "a"]).await;
    let token = token.trim();
    assert_eq!(run(&["context", "add", "here", "--server", cluster.url(0)]).await.0, Some(0));
    wait_until("the node knows its load", async || {
        let (_, status) = run(&["cluster", "status", "--output", "json", "--data-dir", &node]).await;
        status.contains("\"cpu\"").then_some(())
    })
    .await;

    // Each command with its extra arguments and its exit code.
    let commands: [(&str, &[&str], i32); 30] = [
        ("version", &[], 0),
        ("context list", &[], 0),
        ("context show", &[], 0),
        ("config show", &["--config", &settings], 0),
        ("config check", &[], 0),
        ("config check --listen nowhere", &[], 2),
        ("topic create orders", &[], 0),
        ("pub orders 1", &[], 0),
        ("topic list", &[], 0),
        ("topic show orders", &[], 0),
        ("topic set orders --max-messages 10", &[], 0),
        // Exits once it has caught up.
        ("sub orders --from earliest --exit-at-ready", &[], 0),
        ("topic create room --presence true", &[], 0),
        ("presence room", &[], 0),
        ("presence --user ada", &[], 0),
        ("user ada --topic orders", &[], 0),
        ("streams", &[], 0),
        ("check --nodes 2", &[], 1),
        ("top", &[], 0),
        ("cluster status", &["--data-dir", &node], 0),
        ("cluster verify", &["--data-dir", &node], 0),
        ("cluster add", &["--data-dir", &node], 0),
        ("cluster transfer-leader", &["--data-dir", &node], 1),
        ("cluster rebalance", &["--data-dir", &node], 0),
        ("cluster upgrade-format", &["--data-dir", &node], 0),
        ("backup save", &[&backup, "--data-dir", &node], 0),
        ("backup verify", &[&backup], 0),
        ("backup restore", &[&backup, "--data-dir", &path("restored")], 0),
        ("token verify", &["--token-secret-file", &secret, "--user-subscribe", "user:{sub}", token], 0),
        ("token verify wrong", &["--token-secret-file", &secret], 1),
    ];
    let mut text = String::from(
        "\n## JSON output\n\n\
         These examples show what commands print with `--output json`. Most print one JSON document.\n\
         `repl sub`, `repl presence --follow`, and `repl pub` with several messages print one document per line.\n\
         Errors go to standard error, and the [exit code](#exit-codes) gives the kind of failure.\n\n\
         Later releases may add fields, but existing fields keep their names and meaning. In the examples, `…`\n\
         stands for any string and `0` for any number, and arrays show only their first item.\n",
    );
    // Each document, with the commands that print it.
    let mut documents: Vec<(String, Vec<String>)> = Vec::new();
    for (command, extra, code) in commands {
        let args: Vec<&str> = command.split(' ').chain(extra.iter().copied()).chain(["--output", "json"]).collect();
        let (exit_code, printed) = run(&args).await;
        assert_eq!(exit_code, Some(code), "{command}: {printed}");
        if !printed.is_empty() {
            let document: Value = serde_json::from_str(&printed).unwrap_or_else(|error| panic!("{command}: {error}"));
            let document = serde_json::to_string_pretty(&shape(&document)).expect("JSON");
            let label = format!("`repl {command}`");
            match documents.iter_mut().find(|(known, _)| *known == document) {
                Some((_, labels)) => labels.push(label),
                None => documents.push((document, vec![label])),
            }
        }
    }
    for (document, labels) in documents {
        let _ = write!(text, "\n{}:\n\n```json\n{document}\n```\n", labels.join(", "));
    }
    text
}
