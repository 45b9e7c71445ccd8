//! Commands that connect to a server as clients: `repl pub`, `sub`, `topic`, `policy`, `presence`, `revocation`,
//! `user`, `streams`, `top` and `check`.

mod answer;
mod check;
mod cursor_file;
mod gaps;
mod input;
mod invalid;
mod lines;
mod policy;
mod presence;
mod printed;
mod publish;
mod read_ahead;
mod revocation;
mod settings;
mod streams;
mod subscribe;
mod target;
mod top;
mod topic;
mod user;

use std::fmt::Display;

use anyhow::Context;
use clap::{Arg, ArgAction, ArgMatches, Command};
use futures_util::future::LocalBoxFuture;
use serde::de::DeserializeOwned;
use serde_json::Value;
use thiserror::Error;
use tokio::runtime::Builder;

pub(super) use self::target::server;
use super::arguments::{file, option};
use super::output::CommandOutput;
use super::{EnvVars, exit};
use crate::client::{Client, ClientError};
use crate::config;

/// Exit codes in addition to those that every command has.
const CODES: [u8; 4] = [exit::UNREACHABLE, exit::NOT_FOUND, exit::NOT_ALLOWED, exit::TIMED_OUT];

#[derive(Debug, Error)]
#[error("{0}")]
pub(super) struct TimedOut(String);

/// Attached to a stream's timeout error if a buffering proxy has probably caused the timeout.
#[derive(Debug, Error)]
#[error("the server responds to other requests, but its stream doesn't arrive")]
pub(super) struct HeldBack;

/// The error with which `--exit-at-gap` stops at a gap.
#[derive(Debug, Error)]
#[error("{0}")]
struct Gap(String);

pub(super) fn commands() -> impl Iterator<Item = Command> {
    let codes = exit::help(&CODES);
    let request_command = |command| with_common_options(command, &codes);
    let stream_command = |command, codes: &str| {
        let help = "How long to try to connect, at the start and after a connection is lost\n\
                    [default: try each server once at the start, but retry a lost connection indefinitely]";
        with_common_options(command, codes).mut_arg("retry-timeout", |arg| arg.help(help))
    };
    // `repl check` has a shorter default timeout, because monitoring systems kill checks that take long.
    let check = with_common_options(check::command(), check::EXIT_CODES)
        .mut_arg("retry-timeout", |arg| arg.default_value("10s").help("How long to wait for a server's response"));

    [
        request_command(publish::command()),
        stream_command(subscribe::command(), &exit::help(&[CODES.as_slice(), &[exit::GAP]].concat())),
        request_command(topic::command()),
        request_command(policy::command()),
        request_command(presence::command()),
        request_command(revocation::command()),
        request_command(user::command()),
        request_command(streams::command()),
        stream_command(top::command(), &codes),
        check,
    ]
    .into_iter()
}

/// Adds the options that all of these commands have.
fn with_common_options(command: Command, codes: &str) -> Command {
    let after = command.get_after_help().map(|text| format!("{text}\n\n")).unwrap_or_default() + codes;
    let command = command.after_help(after);

    let global = |argument: Arg| argument.global(true).help_heading("Server");
    let help = "Use the servers and the token saved under this name (see `repl context`)\n[env: REPL_CONTEXT]";
    let context = option("context", "NAME", help).conflicts_with("server");
    let help = "How long to retry a request while no server can process it\n\
                [default: 30s, but no retries if no server responds when the command starts]";
    let retry_timeout = option("retry-timeout", "TIME", help).value_parser(config::duration);
    command.args([server_argument(), context, token_file_argument(), ca_file_argument(), retry_timeout].map(global))
}

pub(super) fn server_argument() -> Arg {
    let help = "URL of a node. If you give several and one fails, the command tries the next\n\
                [env: REPL_SERVER] [default: the servers of the current context, or http://127.0.0.1:7375]";
    option("server", "URL…", help).action(ArgAction::Append).value_delimiter(',')
}

pub(super) fn token_file_argument() -> Arg {
    file("token-file", "File with the token to send. The variable REPL_TOKEN can hold the token instead")
}

pub(super) fn ca_file_argument() -> Arg {
    file("ca-file", "CA certificates (PEM) to trust in addition to the system's")
}

/// Runs the command `name`.
pub(super) fn run(name: &str, matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    let options = target::options(matches, environment);
    if name == "check" {
        return Ok(check::run(matches, options));
    }

    let client = Client::new(options?)?.with_retry_callback(lines::report_retry);
    let done = block_on(Box::pin(dispatch(name, matches, &client)));
    match done {
        // A closed output, as with `| head`, is not an error. The exception is `pub`, which may have stopped before it
        // has published all of its input.
        Err(error) if name != "pub" && lines::is_broken_pipe(&error) => Ok(String::new().into()),
        done => done.map(CommandOutput::from),
    }
}

async fn dispatch(name: &str, matches: &ArgMatches, client: &Client) -> anyhow::Result<String> {
    let done = match name {
        "pub" => publish::run(matches, client).await,
        "sub" => subscribe::run(matches, client).await,
        "policy" => policy::run(matches, client).await,
        "presence" => presence::run(matches, client).await,
        "revocation" => revocation::run(matches, client).await,
        "user" => user::run(matches, client).await,
        "streams" => streams::run(matches, client).await,
        "top" => top::run(matches, client).await,
        _ => topic::run(matches, client).await,
    };

    match done {
        Err(error) if matches!(name, "sub" | "top") && is_held_back(client, &error).await => {
            Err(error.context(HeldBack))
        }
        done => done,
    }
}

/// Runs a command on this thread. The future is boxed to keep the binary small: tokio's generic `block_on` would
/// otherwise compile the command's code three times.
fn block_on<T>(command: LocalBoxFuture<'_, anyhow::Result<T>>) -> anyhow::Result<T> {
    Builder::new_current_thread().enable_all().build()?.block_on(command)
}

/// Whether a stream has timed out at a server that is alive, as behind a proxy that buffers.
async fn is_held_back(client: &Client, error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(ClientError::Timeout(_))) && client.get_once("/livez").await.is_ok()
}

/// The exit code for an error of a client. `None` for other errors.
pub(super) fn exit_code(error: &anyhow::Error) -> Option<u8> {
    if error.is::<TimedOut>() {
        return Some(exit::TIMED_OUT);
    }
    if error.is::<Gap>() {
        return Some(exit::GAP);
    }
    Some(match error.downcast_ref::<ClientError>()? {
        ClientError::Setup(_) => exit::USAGE_ERROR,
        ClientError::Unanswered { .. } => exit::UNREACHABLE,
        ClientError::Timeout(_) => exit::TIMED_OUT,
        // The token of a stream has expired or was revoked.
        ClientError::Ended(_) => exit::NOT_ALLOWED,
        ClientError::Problem { status, .. } => match status.as_u16() {
            401 | 403 => exit::NOT_ALLOWED,
            404 => exit::NOT_FOUND,
            _ => exit::FAILED,
        },
        ClientError::Garbled(_) => exit::FAILED,
    })
}

/// Reads a response, or a part of one. `--output json` prints the JSON itself, which may have fields that `T` lacks.
fn read<T: DeserializeOwned>(client: &Client, json: &Value) -> anyhow::Result<T> {
    T::deserialize(json).with_context(|| ClientError::Garbled(client.server()))
}

/// Turns each of `options` that is on the command line into a query parameter of the same name.
fn given(matches: &ArgMatches, options: &[&'static str]) -> Vec<(&'static str, String)> {
    options.iter().filter_map(|name| Some((*name, matches.get_one::<String>(name)?.clone()))).collect()
}

fn route(topic: &str) -> String {
    format!("/topics/{}", encoded(topic))
}

/// Encodes a name for use in a path.
fn encoded(name: &str) -> impl Display {
    percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC)
}
