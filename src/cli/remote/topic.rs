//! `repl topic`: lists, creates, changes and deletes topics.

use anyhow::Context;
use clap::{Arg, ArgMatches, Command};
use serde_json::{Value, json};

use super::{read, route, settings};
use crate::api::topics::{BulkResult, NewTopic, SettingsPatch, TopicBody, TopicPage};
use crate::cli::arguments::{command_group, option};
use crate::cli::report::notice;
use crate::cli::{columns, output};
use crate::client::{Client, Idempotent, Method};

pub(super) fn command() -> Command {
    let name = || Arg::new("name").value_name("TOPIC").required(true).help("Name of the topic");
    let one_or_all = |command: Command, help| {
        let pattern = option("match", "PATTERN", help).conflicts_with("name");
        command.arg(name().required(false).required_unless_present("match")).arg(pattern)
    };

    command_group("topic", "List, create, change and delete topics")
        .subcommand(
            Command::new("list")
                .about("List the topics that you have access to")
                .arg(option("prefix", "TEXT", "List only topics whose names start with this text"))
                .arg(output::argument()),
        )
        .subcommand(settings::add(
            Command::new("create")
                .about("Create a topic. Also succeeds if the topic already exists with the same settings")
                .arg(name()),
        ))
        .subcommand(Command::new("show").about("Show a topic").arg(name()).arg(output::argument()))
        .subcommand(settings::add(one_or_all(
            Command::new("set").about("Change the settings of a topic"),
            "Change all topics that match",
        )))
        .subcommand(one_or_all(
            Command::new("delete").about("Delete a topic and all its messages"),
            "Delete all topics that match",
        ))
}

pub(super) async fn run(matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let (command, matches) = matches.subcommand().context("a command is required")?;
    let name = || matches.get_one::<String>("name").context("a topic is required");
    if let Ok(Some(pattern)) = matches.try_get_one::<String>("match") {
        return bulk_edit(command, pattern, matches, client).await;
    }

    let (mut topic, json): (TopicBody, _) = match command {
        "list" => return list(matches, client).await,
        "create" => {
            let body = json!(new_topic(name()?.clone(), matches));
            client.fetch(Method::POST, "/topics", Idempotent::YES, |request| request.json(&body)).await?
        }
        "set" => {
            let body = json!(settings::body(matches));
            client.fetch(Method::PATCH, &route(name()?), Idempotent::NO, |request| request.json(&body)).await?
        }
        "delete" => {
            client.execute(Method::DELETE, &route(name()?), Idempotent::NO, |request| request).await?;
            return Ok(String::new());
        }
        _ => client.fetch(Method::GET, &route(name()?), Idempotent::YES, |request| request).await?,
    };

    if !output::is_json(matches) {
        topic.cluster_subscribers = cluster_subscribers(&topic.name, client).await;
    }
    settings::warn("topic", topic.warning.as_deref());
    Ok(output::choose(matches, &json, || Table::of(&topic).finish()))
}

fn new_topic(name: String, matches: &ArgMatches) -> NewTopic<String> {
    let SettingsPatch { retention, presence, expire_after_seconds, end_permission, end_after_seconds, presence_log } =
        settings::body(matches);
    NewTopic { name, retention, presence, expire_after_seconds, end_permission, end_after_seconds, presence_log }
}

/// `set` or `delete` with `--match`. Repeats the request, since each one handles a limited number of topics.
async fn bulk_edit(command: &str, pattern: &str, matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let query = [("match", pattern)];
    let mut topics = 0;
    loop {
        let (written, _): (BulkResult, _) = if command == "set" {
            let body = json!(settings::body(matches));
            let request =
                client.fetch(Method::PATCH, "/topics", Idempotent::YES, |request| request.query(&query).json(&body));
            request.await?
        } else {
            client.fetch(Method::DELETE, "/topics", Idempotent::NO, |request| request.query(&query)).await?
        };
        topics += written.topics;
        if written.more != Some(true) {
            break;
        }
    }
    Ok(output::choose(matches, &json!({ "topics": topics }), || format!("{}\n", output::pluralize(topics, "topic"))))
}

async fn list(matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let prefix = matches.get_one::<String>("prefix").map_or("", String::as_str);
    // Only the text to print is kept. There may be millions of topics, and each takes kilobytes as a parsed JSON value.
    let mut documents = Vec::new();
    let mut table = Table::default();
    let mut after = None;
    let mut anonymous = false;

    loop {
        let query: Vec<_> =
            [("prefix", prefix.to_owned())].into_iter().chain(after.map(|after| ("after", after))).collect();
        let page = page(&query, client).await?;
        for topic in page.topics {
            let body = read(client, &topic)?;
            if output::is_json(matches) {
                documents.push(topic.to_string());
            } else {
                table.add(&body);
            }
        }

        anonymous |= page.anonymous == Some(true);
        after = page.next;
        if after.is_none() {
            break;
        }
    }

    if anonymous && documents.is_empty() && table.rows.is_empty() {
        let advice = "to send one, use --token-file, REPL_TOKEN or a context (repl context add)";
        notice("topic", &format!("topics that need a token are not listed: {advice}"));
    }
    Ok(output::choose(matches, &format_args!(r#"{{"topics":[{}]}}"#, documents.join(",")), || table.finish()))
}

/// A page of topics, with the subscribers of all nodes if the server can count them.
async fn page(query: &[(&str, String)], client: &Client) -> anyhow::Result<TopicPage<Value>> {
    let query = [query, &[("count", "cluster".to_owned())]].concat();
    Ok(client.fetch(Method::GET, "/topics", Idempotent::YES, |request| request.query(&query)).await?.0)
}

/// Counts a topic's subscribers on all nodes. Only the list of topics has that count, so this lists the topics that
/// have `name` as a prefix. The topic itself sorts first among them.
async fn cluster_subscribers(name: &str, client: &Client) -> Option<u64> {
    let first = page(&[("prefix", name.to_owned()), ("limit", "1".to_owned())], client).await.ok()?.topics.pop()?;
    read::<TopicBody>(client, &first).ok().filter(|topic| topic.name == name)?.cluster_subscribers
}

#[derive(Default)]
struct Table {
    rows: Vec<[String; 6]>,
    /// Whether any row counts the subscribers of only one node.
    has_local_counts: bool,
}

impl Table {
    fn of(topic: &TopicBody) -> Self {
        let mut table = Self::default();
        table.add(topic);
        table
    }

    fn add(&mut self, topic: &TopicBody) {
        let TopicBody { name, messages, bytes, next_seq, subscribers, cluster_subscribers, .. } = topic;
        self.has_local_counts |= cluster_subscribers.is_none();
        let subscribers = cluster_subscribers.unwrap_or(*subscribers as u64).to_string();
        let keeps = settings::of_topic(topic);
        self.rows.push([
            name.clone(),
            messages.to_string(),
            bytes.to_string(),
            next_seq.to_string(),
            subscribers,
            keeps,
        ]);
    }

    fn finish(self) -> String {
        if self.has_local_counts {
            notice(
                "topic",
                "SUBSCRIBERS may be of one node only: a node didn't answer, or the token may not read a topic",
            );
        }
        columns::table(&columns::rows(["TOPIC", "MESSAGES", "BYTES", "NEXT", "SUBSCRIBERS", "KEEPS"], self.rows))
    }
}
