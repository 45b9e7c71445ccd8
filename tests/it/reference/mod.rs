//! The pages of docs/reference are generated from the code. These tests fail when one is out of date, and `make golden` writes it.

mod api;
mod help;
mod markdown;
mod output;

use std::collections::BTreeMap;
use std::fmt::Write;

use repl::config::{CONFIG, Fallback, Kind, SETTINGS, Setting};
use repl::testing::EXIT_CODES;
use serde_json::json;
use tokio::io::AsyncWriteExt;

use self::help::{OptionGroup, help};
use self::markdown::{page, wrapped};
use crate::support::cluster::{Cluster, Subscriber, wait_until};
use crate::support::golden;
use crate::support::repository::read;

#[test]
fn the_settings_page_is_up_to_date() {
    let mut text = page(
        "Settings",
        "You can give each setting as a flag (`--data-dir`), as an environment variable (`REPL_DATA_DIR`), or as a\n\
         key in the TOML file that you pass to `--config` (`data-dir = \"…\"`). Flags take precedence over\n\
         variables, variables over the file, and the file over defaults. To give a setting several values, repeat\n\
         the flag, use an array in the file, or separate the values with commas in the variable. Unknown setting\n\
         names are rejected.\n\n\
         Sizes are written like `65536` (bytes), `64KiB`, `16MiB` or `1GB`. Durations are written like `500ms`,\n\
         `15s`, `10m`, `24h`, `7d` or `1h30m`. [Concepts](../concepts.md) explains terms such as stream, pattern,\n\
         leader and voter.",
    );
    let mut group = "";
    for setting in SETTINGS.iter().chain([&CONFIG]).filter(|setting| setting.group != Setting::HIDDEN) {
        if setting.group != group {
            group = setting.group;
            let _ = write!(text, "\n## {group}\n\n");
        }
        let default = match setting.fallback {
            Fallback::Value(value) => format!("Default: `{value}`"),
            Fallback::Unset(what) => format!("Default: {what}"),
            other => panic!("an unknown default: {other:?}"),
        };
        let bounds = bounds(setting).map(|bounds| format!(". Range: {bounds}")).unwrap_or_default();
        let line = format!("- **`{}`** {} {default}{bounds}.", setting.flag(), setting.help.trim());
        text += &wrapped(&line, "  ");
    }
    golden::check_at("docs/reference/settings.md", &text);
}

#[test]
fn the_helm_charts_list_of_settings_is_up_to_date() {
    let mut text = String::new();
    for setting in SETTINGS {
        let _ = match setting.kind {
            Kind::One(value) => writeln!(text, "{}: {value}", setting.name()),
            Kind::Many(value) => writeln!(text, "{}: {value}...", setting.name()),
            Kind::Switch => writeln!(text, "{}: SWITCH", setting.name()),
            other => panic!("an unknown kind: {other:?}"),
        };
    }
    golden::check_at("deploy/helm/repl/settings.txt", &text);
}

/// The range of a setting, if it has one.
fn bounds(setting: &Setting) -> Option<String> {
    match (setting.min, setting.max) {
        (None, None) => None,
        (Some(min), None) => Some(format!("{min} or more")),
        (None, Some(max)) => Some(format!("up to {max}")),
        (Some(min), Some(max)) => Some(format!("{min} to {max}")),
    }
}

#[test]
fn help_explains_every_setting() {
    let help = help("").split_whitespace().collect::<Vec<_>>().join(" ");
    let mut group = "";
    for setting in SETTINGS.iter().chain([&CONFIG]) {
        let flag = match setting.kind {
            Kind::Switch => format!("{} [<BOOL>]", setting.flag()),
            Kind::One(value) => format!("{} <{value}>", setting.flag()),
            Kind::Many(value) => format!("{} <{value}…>", setting.flag()),
            other => panic!("an unknown kind: {other:?}"),
        };
        if setting.group == Setting::HIDDEN {
            assert!(!help.contains(&flag), "{flag} is for tests and experts");
            continue;
        }
        let heading = if setting.group == group { String::new() } else { format!("{}: ", setting.group) };
        group = setting.group;
        let (Fallback::Value(default) | Fallback::Unset(default)) = setting.fallback else {
            panic!("{flag} has an unknown default")
        };
        let bounds = bounds(setting).map(|bounds| format!(" [{bounds}]")).unwrap_or_default();
        let (text, variable) = (setting.help.trim(), setting.variable());
        let entry = format!("{heading}{flag} {text} [env: {variable}] [default: {default}]{bounds}");
        assert!(help.contains(&entry), "{entry}\nis not in\n{help}");
    }
}

#[tokio::test]
async fn the_commands_page_is_up_to_date() {
    let commands = [
        "",
        "pub",
        "sub",
        "topic",
        "topic list",
        "topic create",
        "topic show",
        "topic set",
        "topic delete",
        "policy",
        "policy list",
        "policy set",
        "policy show",
        "policy delete",
        "presence",
        "revocation",
        "revocation list",
        "revocation add",
        "revocation lift",
        "user",
        "streams",
        "top",
        "check",
        "cluster",
        "cluster status",
        "cluster verify",
        "cluster add",
        "cluster promote",
        "cluster remove",
        "cluster transfer-leader",
        "cluster rebalance",
        "cluster drain",
        "cluster upgrade-format",
        "backup",
        "backup save",
        "backup verify",
        "backup restore",
        "recover",
        "token",
        "token create",
        "token verify",
        "context",
        "context add",
        "context use",
        "context list",
        "context show",
        "context remove",
        "completion",
        "config",
        "config show",
        "config check",
        "config defaults",
        "outbox schema",
        "webhook",
        "webhook status",
        "webhook skip",
        "version",
        "dev",
    ];
    let mut text = page(
        "Commands",
        "This page has what `--help` prints for each command, but shows the exit codes and the shared options only once.\n\
         The [settings](settings.md) of a node have their own page.",
    );
    text += "\n## Exit codes\n\n| code | meaning |\n|---|---|\n";
    for (code, meaning) in EXIT_CODES {
        let _ = writeln!(text, "| {code} | {meaning} |");
    }
    text += "\n`repl check` has [other codes](#repl-check), which monitoring systems expect.\n";

    let without_topic_settings = help("topic show");
    let groups = [
        OptionGroup::of("Server", "topic list", |name| !["prefix", "output"].contains(&name)),
        OptionGroup::of("Node", "cluster status", |name| name != "output"),
        OptionGroup::of("Output", "version", |name| name == "output"),
        OptionGroup::of("Topic", "topic create", |name| !without_topic_settings.contains(&format!("--{name} "))),
    ];
    text += "\n## Shared options\n\n\
        Commands connect to a *server* over HTTP, or use a *node* or its files on this machine. Each command lists the\n\
        groups of options that it takes. If it describes one of those options itself, that description applies.\n";
    text.extend(groups.iter().map(OptionGroup::section));

    for command in commands {
        let own = if command.is_empty() { without_settings(&help(command)) } else { help(command) };
        text += &help::section(command, &own, &groups);
    }
    text += &output::section().await;
    golden::check_at("docs/reference/commands.md", &text);
}

/// Generated clients validate with these patterns, and Go's regular expressions have neither lookaround nor `\u`.
#[test]
fn openapi_regex_patterns_use_no_lookaround_or_unicode_escapes() {
    let description = read("docs/reference/openapi.json");
    let patterns: Vec<_> = description.lines().filter(|line| line.contains(r#""pattern": ""#)).collect();
    assert!(!patterns.is_empty());
    for pattern in patterns {
        assert!(!pattern.contains("(?") && !pattern.contains(r"\u"), "{pattern}");
    }
}

/// The help of a node without its settings, which have a page of their own.
fn without_settings(help: &str) -> String {
    let headings = || SETTINGS.iter().map(|setting| setting.group).chain(["Settings"]);
    let is_settings = |text: &&str| headings().any(|heading| text.starts_with(&format!("{heading}:\n")));
    help.split("\n\n").filter(|text| !is_settings(text)).collect::<Vec<_>>().join("\n\n")
}

#[tokio::test]
async fn the_pages_of_the_http_api_and_of_metrics_are_up_to_date() {
    let cluster = Cluster::with(1, &["--max-topics", "1"]).await;
    let (client, node) = (&cluster.client, cluster.url(0));
    let openapi = client.get(node, "/openapi.json").await.json();
    let problems = read("docs/reference/problems.md");
    golden::check_at("docs/reference/problems.md", &api::problems(&problems));
    golden::check_at("docs/reference/http.md", &api::operations(&openapi));
    golden::check_at("docs/reference/openapi.json", &format!("{openapi:#}\n"));

    // Metrics with labels exist only after the first event, so cause one of each.
    client.ensure_topic(node, "a").await;
    client.publish(node, "a", json!(1)).await;
    client.create(node, "b").await.expect(429);
    drop(Subscriber::live(client, node, "/topics/a/sse").await);
    let connection = tokio::net::TcpStream::connect(&cluster.nodes[0].startup_info().peer).await;
    connection.expect("it listens").write_all(&[0; 100]).await.expect("sent");
    let late = ["repl_http_connections_closed_total", "repl_peer_callers_turned_away_total"];
    let text = wait_until("a closed connection and a rejected peer connection are counted", async || {
        let response = client.get(node, "/metrics").await;
        late.iter().all(|metric| response.text.contains(metric)).then_some(response.text)
    });
    golden::check_at("docs/reference/metrics.md", &metrics(&text.await));
}

fn metrics(exposition: &str) -> String {
    let mut text = page(
        "Metrics",
        "`/metrics` reports these metrics in the OpenMetrics text format, which Prometheus reads. Counters are reset to 0\n\
         when the process starts, and metrics with labels appear once there is something to count. If authentication is\n\
         enabled, `/metrics` requires an `admin` token, and `repl_http_tokens_refused_total` counts rejected tokens by\n\
         `reason`. On the address of `--metrics-listen`, `/metrics` requires no token.",
    );
    let mut kinds = BTreeMap::new();
    let mut rows = BTreeMap::new();
    for line in exposition.lines() {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some("TYPE"), Some(name), Some(kind)) => drop(kinds.insert(name, kind)),
            (Some("#"), Some("HELP"), Some(name), Some(help)) => drop(rows.insert(name, help)),
            _ => {}
        }
    }
    text += "\n| metric | type | meaning |\n|---|---|---|\n";
    for (name, help) in rows {
        let kind = kinds[name];
        let suffix = if kind == "counter" { "_total" } else { "" };
        let _ = writeln!(text, "| `{name}{suffix}` | {kind} | {} |", help.trim_end_matches('.'));
    }
    text
}
