//! `repl policy`: manages topic policies.

use anyhow::Context;
use clap::{Arg, ArgMatches, Command, value_parser};
use serde_json::json;

use super::{encoded, settings};
use crate::api::policies::{NewPolicy, PolicyBody, PolicyList};
use crate::api::topics::SettingsPatch;
use crate::cli::arguments::{command_group, option};
use crate::cli::columns::{self, cell};
use crate::cli::output;
use crate::client::{Client, Idempotent, Method};

pub(super) fn command() -> Command {
    let pattern = || {
        Arg::new("pattern").value_name("PATTERN").required(true).help("Topic pattern of the policy, such as `orders:*`")
    };
    let auto_create = option("auto-create", "BOOL", "Whether publishing to a topic that doesn't exist creates it")
        .value_parser(value_parser!(bool));
    command_group("policy", "Manage policies: default settings for new topics, by pattern")
        .subcommand(Command::new("list").about("List all policies").arg(output::argument()))
        .subcommand(settings::add(
            Command::new("set")
                .about("Create or replace the whole policy for a pattern. Existing topics are not changed")
                .arg(pattern())
                .arg(auto_create),
        ))
        .subcommand(Command::new("show").about("Show a policy").arg(pattern()).arg(output::argument()))
        .subcommand(Command::new("delete").about("Delete a policy. Existing topics are not changed").arg(pattern()))
}

pub(super) async fn run(matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let (command, matches) = matches.subcommand().context("a command is required")?;
    let route = || -> anyhow::Result<String> {
        let pattern = matches.get_one::<String>("pattern").context("a pattern is required")?;
        Ok(format!("/policies/{}", encoded(pattern)))
    };
    let (policy, json): (PolicyBody, _) = match command {
        "list" => {
            let (PolicyList { policies }, page) =
                client.fetch(Method::GET, "/policies", Idempotent::YES, |request| request).await?;
            return Ok(output::choose(matches, &page, || table(&policies)));
        }
        "set" => {
            let body = json!(new_policy(matches));
            client.fetch(Method::PUT, &route()?, Idempotent::YES, |request| request.json(&body)).await?
        }
        "delete" => {
            client.execute(Method::DELETE, &route()?, Idempotent::NO, |request| request).await?;
            return Ok(String::new());
        }
        _ => client.fetch(Method::GET, &route()?, Idempotent::YES, |request| request).await?,
    };

    settings::warn("policy", policy.warning.as_deref());
    Ok(output::choose(matches, &json, || table(&[policy])))
}

fn new_policy(matches: &ArgMatches) -> NewPolicy<String> {
    let SettingsPatch { retention, presence, expire_after_seconds, end_permission, end_after_seconds, presence_log } =
        settings::body(matches);
    let auto_create = matches.get_one("auto-create").copied();
    NewPolicy {
        retention,
        presence,
        auto_create,
        expire_after_seconds,
        end_permission,
        end_after_seconds,
        presence_log,
    }
}

/// Settings that a policy omits are shown as `-`: the nodes' defaults apply.
fn table(policies: &[PolicyBody]) -> String {
    let rows = policies.iter().map(|policy| {
        let keeps = settings::of_policy(policy);
        let keeps = if policy.declared { format!("{keeps} (declared)").trim_start().to_owned() } else { keeps };
        [policy.pattern.clone(), cell(policy.auto_create), cell(policy.presence), cell(Some(keeps))]
    });
    columns::table(&columns::rows(["PATTERN", "AUTO-CREATE", "PRESENCE", "KEEPS"], rows))
}
