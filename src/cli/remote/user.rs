//! `repl user`: shows what happened to a user, and whether a message was sent to them.

use std::io::{self, IsTerminal};

use anyhow::Context;
use clap::{Arg, ArgMatches, Command};

use super::{encoded, given, presence, streams};
use crate::api::users::{Explanation, UserRecord, UserReport, VerdictBody};
use crate::cli::arguments::option;
use crate::cli::escape::single_line;
use crate::cli::{columns, output};
use crate::client::{Client, Idempotent, Method};

const AFTER_HELP: &str = "\
This command queries all nodes, and needs the admin permission. With --message or --topic, the output ends with a \
verdict: whether a node wrote the message to one of the user's streams, how to fix any problem, and the evidence for \
the verdict. Nodes can't see what the client did with the message.

Examples:
  repl user ada                            # her streams and recent events
  repl user ada --message 7k2m9x4q-1041    # whether this message was sent to her
  repl user ada --topic orders:7           # the same for the topic's newest message";

pub(super) fn command() -> Command {
    Command::new("user")
        .about("Show a user's recent events, and why a message didn't reach them")
        .after_help(AFTER_HELP)
        .arg(
            Arg::new("name")
                .value_name("USER")
                .required(true)
                .help("User id: the subject of the user's tokens (by default, the `sub` claim)"),
        )
        .arg(option("message", "ID", "Check whether the message with this id was sent to the user"))
        .arg(option(
            "topic",
            "TOPIC",
            "Check whether the newest message of this topic was sent to the user. With --message, use this \
             option to name that message's topic, in case the message is no longer stored",
        ))
        .arg(output::argument())
}

pub(super) async fn run(matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let name = matches.get_one::<String>("name").filter(|name| !name.is_empty()).context("a user is required")?;
    let route = format!("/users/{}", encoded(name));
    let query = given(matches, &["message", "topic"]);
    let (report, json) = client.fetch(Method::GET, &route, Idempotent::YES, |request| request.query(&query)).await?;
    Ok(output::choose(matches, &json, || describe(report)))
}

fn describe(report: UserReport) -> String {
    let UserReport { id, streams, more_streams, presence, revocation, history, nodes, verdict } = report;
    let at_least = if more_streams > 0 { "at least " } else { "" };
    let count = output::pluralize(streams.len() + more_streams, "open stream");
    let scope = if nodes.iter().all(|node| node.answered) { "" } else { " on the nodes that answered" };

    let paragraphs = [
        Some(format!("{id} has {at_least}{count}{scope}\n")),
        (!streams.is_empty()).then(|| streams::table(&streams)),
        Some(presence::describe(presence)),
        revocation.map(|revocation| format!("The tokens that {id} got until {} are revoked\n", revocation.revoked_at)),
        (!history.is_empty()).then(|| timeline(history)),
        Some(nodes.into_iter().map(|node| single_line(&node.text) + "\n").collect()),
        verdict.as_ref().map(explain),
    ];
    paragraphs.into_iter().flatten().collect::<Vec<_>>().join("\n")
}

/// Formats a verdict. Scripts read it from the last line, so it spans several lines only on a terminal.
fn explain(verdict: &VerdictBody) -> String {
    if !io::stdout().is_terminal() {
        return single_line(&verdict.text) + "\n";
    }
    let Explanation { headline, fix, evidence } = &verdict.explanation;
    format!("{}\nFix: {}\nEvidence: {}\n", single_line(headline), single_line(fix), single_line(evidence))
}

fn timeline(history: Vec<UserRecord>) -> String {
    let rows = history.into_iter().map(|record| [record.time, record.node.to_string(), record.text]);
    columns::table(&columns::rows(["TIME", "NODE", "EVENT"], rows))
}
