//! `repl policy`: manages topic policies.

use anyhow::{Context, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};

use super::{encoded, settings};
use crate::api::policies::{NewPolicy, PolicyBody, PolicyList};
use crate::api::settings::RetentionBody;
use crate::api::topics::SettingsPatch;
use crate::api::{Object, Open};
use crate::cli::arguments::{command_group, option};
use crate::cli::columns::{self, cell};
use crate::cli::output;
use crate::client::{Client, ClientError, Idempotent, Method};
use crate::domain::Expiry;

/// The options of `repl policy set` that `--reset` takes.
const SETTINGS: [&str; 9] = [
    "auto-create",
    "max-messages",
    "max-bytes",
    "max-age",
    "presence",
    "presence-log",
    "expire-after",
    "end-after",
    "end-permission",
];

pub(super) fn command() -> Command {
    let pattern = || {
        Arg::new("pattern").value_name("PATTERN").required(true).help("Topic pattern of the policy, such as `orders:*`")
    };
    let auto_create = option("auto-create", "BOOL", "Whether publishing to a topic that doesn't exist creates it")
        .value_parser(value_parser!(bool));
    let reset = option("reset", "SETTING…", "Remove a setting from the policy, so that the nodes' default applies")
        .action(ArgAction::Append)
        .value_delimiter(',')
        .value_parser(SETTINGS);
    command_group("policy", "Manage policies: default settings for new topics, by pattern")
        .subcommand(Command::new("list").about("List all policies").arg(output::argument()))
        .subcommand(settings::add(
            Command::new("set")
                .about("Create a policy, or change the given settings of one. Existing topics are not changed")
                .arg(pattern())
                .arg(auto_create)
                .arg(reset),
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
            let body = match client.fetch(Method::GET, &route()?, Idempotent::YES, |request| request).await {
                Ok((stored, _)) => changed_policy(stored, matches)?,
                // With `--reset`, the pattern is mistyped, and a new policy would hide a less specific one.
                Err(ClientError::Problem { code, .. })
                    if code == "policy-not-found" && !matches.contains_id("reset") =>
                {
                    new_policy(matches)
                }
                Err(error) => return Err(error.into()),
            };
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

/// The body that replaces a policy: the given settings, and the stored ones that are neither given nor reset.
fn changed_policy(stored: PolicyBody, matches: &ArgMatches) -> anyhow::Result<NewPolicy<String>> {
    let given = new_policy(matches);
    let limits = given.retention.map(|Object(limits)| limits).unwrap_or_default();
    let retention = RetentionBody {
        max_messages: merged(matches, "max-messages", limits.max_messages, stored.retention.max_messages),
        max_bytes: merged(matches, "max-bytes", limits.max_bytes, stored.retention.max_bytes),
        max_age_seconds: merged(matches, "max-age", limits.max_age_seconds, stored.retention.max_age_seconds),
    };
    ensure!(
        retention.max_age_seconds != Some(0),
        "the policy has a maximum age of 0, which can't be saved again: add `--reset max-age`, and `--max-messages 0` \
         to keep no messages"
    );

    let end_permission = given.end_permission.map(Open::Known);
    let end_permission = match merged(matches, "end-permission", end_permission, stored.end_permission) {
        Some(Open::Known(permission)) => Some(permission),
        Some(Open::Unknown(name)) => bail!("the policy has the end permission `{name}`: use a newer `repl`"),
        None => None,
    };

    let expiry = stored.expire_after_seconds.map(Expiry::AfterSeconds);
    Ok(NewPolicy {
        retention: Some(Object(retention)),
        presence: merged(matches, "presence", given.presence, stored.presence),
        auto_create: merged(matches, "auto-create", given.auto_create, stored.auto_create),
        expire_after_seconds: merged(matches, "expire-after", given.expire_after_seconds, expiry),
        end_permission,
        end_after_seconds: merged(matches, "end-after", given.end_after_seconds, stored.end_after_seconds.map(Some)),
        presence_log: merged(matches, "presence-log", given.presence_log, stored.presence_log.map(Some)),
    })
}

fn merged<T>(matches: &ArgMatches, option: &str, given: Option<T>, stored: Option<T>) -> Option<T> {
    let is_reset = matches.get_many::<String>("reset").unwrap_or_default().any(|reset| reset == option);
    given.or(stored.filter(|_| !is_reset))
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
