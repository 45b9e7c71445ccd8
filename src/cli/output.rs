//! The output of commands: text for people, or a JSON document with `--output json`. Scripts rely on the names and meanings
//! in these documents.

use std::fmt::Display;
use std::io::Write;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgMatches};
use serde_json::{Value, json};

use super::arguments::option;
use super::exit;

/// How long `write_best_effort` waits for its write. Only a stalled reader makes a write take longer.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a command.
#[derive(Debug)]
pub(super) struct CommandOutput {
    pub(super) text: String,
    /// The exit code.
    pub(super) code: u8,
}

impl From<String> for CommandOutput {
    fn from(text: String) -> Self {
        Self { text, code: exit::DONE }
    }
}

pub(super) fn argument() -> Arg {
    option("output", "FORMAT", "Output format")
        .default_value("text")
        .value_parser(PossibleValuesParser::new(["text", "json"]))
}

/// A number and a noun, which gets an s unless the number is 1.
pub(super) fn pluralize(number: impl Copy + Display + From<u8> + PartialEq, name: &str) -> String {
    format!("{number} {name}{}", if number == 1.into() { "" } else { "s" })
}

pub(super) fn is_json(matches: &ArgMatches) -> bool {
    matches!(matches.try_get_one::<String>("output"), Ok(Some(output)) if output == "json")
}

/// Returns `document` with `--output json`, and otherwise `text`.
pub(super) fn choose(matches: &ArgMatches, document: &impl Display, text: impl FnOnce() -> String) -> String {
    if is_json(matches) { format!("{document}\n") } else { text() }
}

/// The document `{FIELD: false, "errors": […]}`, with at least one error.
pub(super) fn failure(field: &str, errors: &[anyhow::Error]) -> CommandOutput {
    let error = |error: &anyhow::Error| {
        let causes: Value = error.chain().skip(1).map(ToString::to_string).collect();
        json!({ "error": error.to_string(), "causes": causes })
    };
    let document = json!({ field: false, "errors": errors.iter().map(error).collect::<Vec<_>>() });
    CommandOutput { text: format!("{document}\n"), code: errors.first().map_or(exit::FAILED, exit::code) }
}

/// Writes text with a timeout, ignoring errors: a closed output or a stalled reader must not block a node.
pub(super) fn write_best_effort(mut out: impl Write + Send + 'static, text: String) {
    let (done, written) = mpsc::channel();
    thread::spawn(move || {
        let _ = out.write_all(text.as_bytes());
        let _ = done.send(());
    });
    let _ = written.recv_timeout(WRITE_TIMEOUT);
}
