//! `repl revocation`: revokes tokens, and lists and lifts revocations.

use anyhow::Context;
use clap::{ArgGroup, ArgMatches, Command};

use crate::api::revocations::{ListedRevocation, NewRevocation, RevocationList};
use crate::cli::arguments::{command_group, option};
use crate::cli::columns::{self, cell};
use crate::cli::output;
use crate::client::{Client, Idempotent, Method};

const ROUTE: &str = "/revocations";

pub(super) fn command() -> Command {
    let with_target = |command: Command| {
        command
            .arg(option("subject", "TEXT", "User whose tokens the revocation covers (`sub` claim)"))
            .arg(option("id", "TEXT", "Id of the token that the revocation covers (`jti` claim)"))
            .group(ArgGroup::new("target").args(["subject", "id"]).required(true))
    };
    let lift = "Make revoked tokens valid again. Your own token needs the admin and lift permissions \
                (`repl token create --admin --lift`)";
    command_group("revocation", "Revoke tokens, and list or lift (undo) revocations")
        .subcommand(Command::new("list").about("List the active revocations, newest first").arg(output::argument()))
        .subcommand(with_target(Command::new("add").about("Revoke a token, or all tokens issued to a user so far")))
        .subcommand(with_target(Command::new("lift").about(lift)))
}

pub(super) async fn run(matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let (command, matches) = matches.subcommand().context("a command is required")?;
    if command == "list" {
        let (RevocationList { revocations }, list) =
            client.fetch(Method::GET, ROUTE, Idempotent::YES, |request| request).await?;
        return Ok(output::choose(matches, &list, || table(revocations)));
    }

    let argument = |name| matches.get_one::<String>(name).cloned();
    let target = NewRevocation { token: argument("id"), subject: argument("subject"), ticket: None };
    match command {
        "add" => client.execute(Method::POST, ROUTE, Idempotent::YES, |request| request.json(&target)).await?,
        _ => client.execute(Method::DELETE, ROUTE, Idempotent::NO, |request| request.query(&target)).await?,
    }
    Ok(String::new())
}

fn table(revocations: Vec<ListedRevocation>) -> String {
    let row = |ListedRevocation { token, subject, revoked_at, expires_at }| {
        [cell(subject), cell(token), revoked_at, expires_at]
    };
    columns::table(&columns::rows(["SUBJECT", "TOKEN ID", "REVOKED", "EXPIRES"], revocations.into_iter().map(row)))
}
