//! Common kinds of commands and arguments, and the files that they name.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::{Arg, ArgAction, Command, value_parser};

use crate::auth::{TOKEN_BYTES_MAX, TokenError};
use crate::text::{self, Input};

/// The size limit for a token on standard input, with room for quotes and trailing whitespace.
const TOKEN_INPUT_BYTES_MAX: usize = TOKEN_BYTES_MAX + 4096;

/// A command that only groups subcommands.
pub(super) fn command_group(name: &'static str, about: &'static str) -> Command {
    Command::new(name).about(about).subcommand_required(true).arg_required_else_help(true)
}

/// A flag without a value: `--name`.
pub(super) fn switch(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).help(help).action(ArgAction::SetTrue)
}

/// An option with a value: `--name VALUE`.
pub(super) fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

/// An option whose value is a path: `--name FILE`.
pub(super) fn file(name: &'static str, help: &'static str) -> Arg {
    option(name, "FILE", help).value_parser(value_parser!(PathBuf))
}

/// Reads a file that an argument names. It must not be empty.
pub(super) fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    read_input(&Input::file(path))
}

/// As [`read_file`], but the input may also be an environment variable.
pub(super) fn read_input(input: &Input) -> anyhow::Result<Vec<u8>> {
    input.read_non_empty().with_context(|| format!("can't read {input}"))
}

/// Reads a token from standard input, but stops once it is too large.
pub(super) fn read_token() -> anyhow::Result<String> {
    let unreadable = "can't read the token";
    let bytes = io::stdin().lock().bytes().skip_while(|byte| byte.as_ref().is_ok_and(u8::is_ascii_whitespace));
    let text = bytes.take(TOKEN_INPUT_BYTES_MAX + 1).collect::<io::Result<Vec<u8>>>().context(unreadable)?;
    ensure!(text.len() <= TOKEN_INPUT_BYTES_MAX, TokenError::TooLarge);
    let token = str::from_utf8(text::strip_bom(&text).context(unreadable)?).context(unreadable)?;
    Ok(text::unquoted(token).to_owned())
}
