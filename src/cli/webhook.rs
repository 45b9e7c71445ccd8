//! `repl webhook`: shows the webhook's status, and skips a message that blocks it.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::{Arg, ArgMatches, Command};
use serde_json::json;

use super::admin::{Admin, AdminError};
use super::arguments::command_group;
use super::output::{self, CommandOutput};
use super::{EnvVars, columns, command, escape, exit};
use crate::api::admin::{AnswerBody, SkipBody, StuckBody, WebhookBody};
use crate::config::Config;
use crate::domain::Cursor;

/// How long to wait until a skip is saved. It allows for an election, after which the new leader has to find the
/// failing message again by halving its batch.
const SKIP_TIMEOUT: Duration = Duration::from_secs(30);
const SKIP_POLL: Duration = Duration::from_millis(200);

const AFTER_HELP: &str = "\
These commands connect to a node on this machine, through the admin socket in its --data-dir. You can use any node of \
the cluster.";

pub(super) fn command() -> Command {
    let id = Arg::new("id").value_name("ID").help("Skip the failing message only if it has this id");
    command_group("webhook", "Show the webhook's status, or skip a message that blocks it")
        .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[exit::UNREACHABLE])))
        .subcommand(
            Command::new("status")
                .about("Show the webhook's lag, your endpoint's last response, and any message that keeps failing"),
        )
        .subcommand(
            Command::new("skip")
                .about("Skip the message that keeps failing. Your endpoint is told that it missed a message")
                .arg(id),
        )
        .mut_subcommands(|command| command.arg(output::argument()))
}

pub(super) fn run(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    let (name, matches) = matches.subcommand().context("a command is required")?;
    let admin = Admin::new(Config::load_for_command(command::flags(matches), environment)?.admin_socket_path())?;
    let response = admin.get("/webhook")?;
    let status: WebhookBody = response.read()?;
    ensure!(status.on, "node {}, the leader, has no webhook (--webhook-url)", status.node);
    if name == "status" {
        return Ok(output::choose(matches, &response.text, || table(&status)).into());
    }

    let Some(stuck) = status.stuck else {
        bail!("nothing was skipped, because no single message fails: see `repl webhook status`");
    };
    let what = escape::escaped(&describe(&stuck));
    let matches_id = matches.get_one::<String>("id").is_none_or(|id| id.trim() == stuck.id);
    ensure!(matches_id, "nothing was skipped, because what fails is {what}");

    let before = skip(&admin, &stuck)?;
    ensure!(before.stuck.as_ref() == Some(&stuck), "nothing was skipped, because {what} no longer fails");

    // A skip is confirmed when the webhook's saved cursor reaches the skipped id. That doesn't work for a gap (which
    // has no `topic`), because the saved cursor may equal the gap's id even before the skip.
    let can_confirm = stuck.topic.is_some() && before.saved.is_some();
    let text = if can_confirm && wait_until_skip_is_saved(&admin, &stuck, before) {
        format!("skipped {what}\n")
    } else {
        format!("the next request skips {what}; if the leader changes before one succeeds, skip it again\n")
    };
    Ok(output::choose(matches, &json!(stuck), || text).into())
}

/// Asks the leader to skip a message or a gap. Returns the webhook's status from before the skip.
fn skip(admin: &Admin, stuck: &StuckBody) -> Result<WebhookBody, AdminError> {
    admin.post("/webhook/skip", &json!(SkipBody { id: stuck.id.clone() }))?.read()
}

/// Waits until the cluster has saved a cursor past the skipped message, and returns whether it has. Until then only
/// the leader knows of the skip, so the request is repeated to each new leader. `last` is the status before the skip.
fn wait_until_skip_is_saved(admin: &Admin, stuck: &StuckBody, mut last: WebhookBody) -> bool {
    let began = Instant::now();
    let position = |id: &str| Cursor::parse(id).ok().map(|cursor| cursor.position);

    while began.elapsed() < SKIP_TIMEOUT {
        admin.pause(SKIP_POLL);
        let Ok(status) = admin.get("/webhook").and_then(|response| response.read::<WebhookBody>()) else {
            last.stuck = None;
            continue;
        };

        if status.stuck.as_ref() == Some(stuck) {
            let leader_knows_of_skip = (status.node, &status.stuck) == (last.node, &last.stuck);
            if !leader_knows_of_skip && skip(admin, stuck).is_err() {
                continue;
            }
        } else if status.saved.as_deref().and_then(position) >= position(&stuck.id) {
            return true;
        } else if status.stuck.as_ref().is_some_and(|gap| gap.id == stuck.id) {
            return false;
        }
        last = status;
    }
    false
}

fn table(status: &WebhookBody) -> String {
    let answer = |AnswerBody { at, text }: &AnswerBody| format!("{text} ({at})");
    let rows = [
        ("sender", format!("node {}", status.node)),
        ("lag", format!("{} s", status.lag_seconds)),
        ("last answer", columns::cell(status.last_answer.as_ref().map(answer))),
        ("keeps failing", columns::cell(status.stuck.as_ref().map(describe))),
        ("delivered", format!("{} since this node started", output::pluralize(status.delivered, "message"))),
    ];
    columns::aligned(&rows.map(|(name, value)| [name.to_owned(), value]))
}

fn describe(StuckBody { id, topic }: &StuckBody) -> String {
    topic.as_ref().map_or_else(|| format!("the gap at {id}"), |topic| format!("message {id} of topic {topic:?}"))
}
