//! The command line: starts a node, or runs a command.
//!
//! Some commands control a node through its admin socket (`repl cluster`), others connect to a server as any client does
//! (`repl pub`). Results go to standard output; errors and the log go to standard error.

mod admin;
mod arguments;
mod backup;
mod banner;
mod cluster;
mod columns;
mod command;
mod completion;
mod config;
mod context;
mod dev;
mod escape;
mod exit;
mod hangup;
mod health;
mod outbox;
mod output;
mod ownership;
mod progress;
mod recover;
// Commands that connect to a server as clients.
mod remote;
mod report;
mod serve;
// Notifications to systemd.
mod service;
mod signal;
mod start_advice;
mod start_hint;
mod terminal;
mod token;
mod version;
mod webhook;

use std::ffi::OsString;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
pub(crate) use exit::EXIT_CODES;

use self::exit::UsageError;
use self::output::CommandOutput;
use crate::logging;

type EnvVars = Vec<(OsString, OsString)>;

/// Runs the program. `arguments` start with its name.
pub fn run(
    arguments: impl IntoIterator<Item = OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> ExitCode {
    // The inner function is not generic, so it is compiled only once, with the library.
    run_with(arguments.into_iter().collect(), environment.into_iter().collect())
}

fn run_with(arguments: Vec<OsString>, environment: EnvVars) -> ExitCode {
    let is_check = arguments.get(1).is_some_and(|name| name == "check");
    let matches = match command::parse(arguments) {
        Ok(matches) => matches,
        // clap also reports --help and --version as errors. They print to standard output, and exit with success.
        Err(error) => {
            let error = command::with_advice(without_secrets(error));
            if error.use_stderr() && is_check {
                return unknown(&error.to_string());
            }
            let _ = error.print();
            return if error.use_stderr() { exit::USAGE_ERROR.into() } else { ExitCode::SUCCESS };
        }
    };

    if let Some(text) = command::misplaced_setting(&matches) {
        let text = report::report(&UsageError::new(text).into(), false);
        if matches.subcommand_name() == Some("check") {
            return unknown(&text);
        }
        let _ = io::stderr().write_all(text.as_bytes());
        return exit::USAGE_ERROR.into();
    }

    let done = match matches.subcommand() {
        Some(("cluster", matches)) => cluster::run(matches, environment),
        Some(("backup", matches)) => backup::run(matches, environment),
        Some(("recover", matches)) => recover::run(matches, environment),
        Some(("token", matches)) => token::run(matches, environment),
        Some(("config", matches)) => config::run(matches, environment),
        Some(("outbox", matches)) => outbox::run(matches, environment),
        Some(("webhook", matches)) => webhook::run(matches, environment),
        Some(("context", matches)) => context::run(matches, environment),
        Some(("completion", matches)) => Ok(completion::run(matches)),
        Some(("version", matches)) => Ok(version::run(matches)),
        Some(("dev", matches)) => dev::run(matches).map(CommandOutput::from),
        Some((
            name @ ("pub" | "sub" | "topic" | "policy" | "presence" | "revocation" | "user" | "streams" | "top"
            | "check"),
            matches,
        )) => remote::run(name, matches, environment),
        _ => {
            let served = serve::serve(&matches, environment);
            logging::flush();
            served.map(|()| String::new().into())
        }
    };

    match done {
        Ok(CommandOutput { text, code }) => match print(&text) {
            Err(error) if code == exit::DONE => fail(&anyhow::Error::new(error).context("can't write the output")),
            _ => code.into(),
        },
        Err(error) => fail(&error),
    }
}

/// Redacts the argument that a usage error quotes. It may be a secret, a private key, or a URL with a password.
fn without_secrets(mut error: clap::Error) -> clap::Error {
    let is_stray =
        matches!(error.kind(), clap::error::ErrorKind::UnknownArgument | clap::error::ErrorKind::InvalidSubcommand);
    let show = if is_stray { crate::config::stray } else { crate::config::redacted };
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidSubcommand, ContextKind::InvalidValue] {
        if let Some(ContextValue::String(text)) = error.get(kind)
            && let shown = show(text)
            && shown != *text
        {
            error.insert(kind, ContextValue::String(shown));
            // clap's suggestion would quote the argument again.
            error.remove(ContextKind::Suggested);
        }
    }
    error
}

/// Prints a result. A broken pipe, as with `| head -1`, is not an error.
fn print(text: &str) -> io::Result<()> {
    // Don't lock standard output needlessly: the thread that prints a node's banner may still hold the lock, if nobody
    // reads the output.
    if text.is_empty() {
        return Ok(());
    }
    let mut out = io::stdout();
    match out.write_all(escape::for_stdout(text).as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error),
        _ => Ok(()),
    }
}

fn fail(error: &anyhow::Error) -> ExitCode {
    let text = report::report(error, exit::is_usage_error(error));
    output::write_best_effort(io::stderr(), logging::mark_as_error(text));
    exit::code(error).into()
}

/// Reports an invalid command line of `repl check`. Monitors only read standard output.
fn unknown(error: &str) -> ExitCode {
    let _ = print(&format!("UNKNOWN: {}", error.trim_start_matches("error: ")));
    exit::UNKNOWN.into()
}
