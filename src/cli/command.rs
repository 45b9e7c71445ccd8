//! The grammar of the command line, generated from the table of settings.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, Error};

use super::exit;
use crate::config::{CONFIG, Fallback, Kind, SETTINGS, Setting, secret_advice};

const USAGE: &str = "repl [OPTIONS]                      start a stand-alone node
       repl --bootstrap [OPTIONS]          start the first node of a cluster
       repl --join <HOST[:PORT]> [OPTIONS] add a node to a cluster
       repl <COMMAND>                      run a command: see 'repl help'";

/// The first screen of `-h` and `--help`, which is enough to start.
const HELP_INTRODUCTION: &str = "\
{about-with-newline}
{usage-heading} {usage}

Examples:
  repl --auto-create                 start a node on 127.0.0.1:7375; a publish creates its topic
  repl sub news                      in a second terminal: print the messages of a topic
  repl pub news --text hello         in a third terminal: publish a message
  repl dev                           try a cluster of three nodes, with temporary data
  repl config defaults >repl.toml    write a file with all settings, to edit
  repl --config repl.toml            start a node with that file

A node keeps its data in ./repl-data. It serves the manual and a console: http://127.0.0.1:7375
Until you give it a key to verify tokens (--token-secret-file), every client has full access.";

const COMPLETE_HELP: &str = "\
All commands and settings follow. Each command has its own help: repl pub --help

{all-args}{after-help}";

const SHORT_HELP: &str = "
Commands:
{subcommands}

Common options:
  --listen <IP:PORT>           Address that clients connect to
  --data-dir <PATH>            Directory for the data of this node
  --config <PATH>              TOML file with settings
  --auto-create                Let a publish create its topic
  --token-secret-file <PATH>   File with the secret that verifies tokens
  --cors-origin <ORIGIN>       Origin of web pages that may use the API

`repl --help` lists all options. Each command has its own help: repl pub --help";

const AFTER_HELP: &str = "\
Settings:
  Each option (such as --data-dir) can also be set by an environment variable (REPL_DATA_DIR),
  or in the --config file (data-dir = \"…\").
  An option overrides the variable, which overrides the file, which overrides the default.
  A SIZE is written like 65536 (bytes), 64KiB, 16MiB or 1GB.
  A TIME is written like 500ms, 15s, 10m, 24h, 7d or 1h30m.
  Options with an ellipsis (…) can be repeated, or take several values separated by commas.

Signals:
  SIGINT (Ctrl-C) and SIGTERM stop the node. If there are other nodes, they take over its leadership and streams.
  A second signal ends the process at once. No acknowledged message is lost.
  SIGHUP reloads certificates and token keys. Even without SIGHUP, the node detects changes to
  these files within seconds.
  Closing the terminal stops a node that runs in the foreground and logs to that terminal.";

/// Settings that are accepted before and after every command: `repl --data-dir X cluster status`.
const GLOBAL: [&str; 3] = ["admin_socket", "config", "data_dir"];

const CLIENT_ONLY: Option<&str> = Some("it connects to a server as a client (--server)");

/// Commands that don't use the global settings, so that their help doesn't list them. Those listed with a reason also
/// reject these settings.
const WITHOUT_GLOBAL: [(&str, Option<&str>); 15] = [
    ("completion", None),
    ("version", None),
    ("dev", Some("its nodes have temporary directories")),
    ("token create", Some("it only needs a key")),
    ("context", Some("it stores the addresses of servers (--server)")),
    ("pub", CLIENT_ONLY),
    ("sub", CLIENT_ONLY),
    ("topic", CLIENT_ONLY),
    ("policy", CLIENT_ONLY),
    ("presence", CLIENT_ONLY),
    ("revocation", CLIENT_ONLY),
    ("user", CLIENT_ONLY),
    ("streams", CLIENT_ONLY),
    ("top", CLIENT_ONLY),
    ("check", CLIENT_ONLY),
];

/// The grammar of the command line.
pub(super) fn command() -> Command {
    let command = Command::new("repl")
        .version(env!("CARGO_PKG_VERSION"))
        .about("Message broker for web applications: replicated by Raft, delivered as Server-Sent Events.")
        .override_usage(USAGE)
        .help_template(format!("{HELP_INTRODUCTION}\n{COMPLETE_HELP}"))
        .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[exit::REMOVED])))
        .max_term_width(120)
        .subcommand(super::dev::command())
        .subcommands(super::remote::commands())
        .subcommand(super::cluster::command())
        .subcommand(super::backup::command())
        .subcommand(super::recover::command())
        .subcommand(super::token::command())
        .subcommand(super::config::command())
        .subcommand(super::outbox::command())
        .subcommand(super::webhook::command())
        .subcommand(super::context::command())
        .subcommand(super::completion::command())
        .subcommand(super::version::command())
        .args(SETTINGS.iter().chain([&CONFIG]).map(argument));

    WITHOUT_GLOBAL.iter().fold(command, |command, (path, _)| {
        let hide = |command: Command| command.args(unused_by(path).map(|setting| argument(setting).hide(true)));
        match path.split_once(' ') {
            Some((outer, inner)) => command.mut_subcommand(outer, |outer| outer.mut_subcommand(inner, hide)),
            None => command.mut_subcommand(path, hide),
        }
    })
}

/// Parses the command line.
pub(super) fn parse(arguments: Vec<OsString>) -> Result<ArgMatches, Error> {
    let mut command = command();
    // `-h` gets a shorter template. clap's built-in support for separate short and long help isn't used, because it
    // would switch `--help` to a much longer layout.
    if arguments.iter().any(|argument| argument == "-h") {
        command = command.help_template(format!("{HELP_INTRODUCTION}\n{SHORT_HELP}"));
    }
    command.try_get_matches_from(arguments)
}

/// Subcommands that start a server in other programs. Users who try one are told to run `repl` without a subcommand.
const START_COMMANDS: [&str; 6] = ["run", "serve", "server", "start", "up", "daemon"];

/// Options of other programs, or of other commands, and what to use instead.
const MISTAKEN_OPTIONS: [(&[&str], &str); 5] = [
    (&["--after", "--since", "--start", "--cursor", "--offset"], "`repl sub` calls it --from, such as --from earliest"),
    (&["--last"], "`repl sub` calls it --tail, such as --tail 10"),
    (
        &["--server"],
        "pub, sub, topic, presence, top and check accept it after the subcommand; other commands control a node \
         on this machine (--data-dir)",
    ),
    (
        &["--port", "-p"],
        "a node takes its port from --listen, such as --listen 127.0.0.1:8080; commands find it there with --server",
    ),
    (&["--peers", "--peer", "--seeds"], "to add a node to a cluster, name one of its nodes with --join"),
];

/// Replaces clap's suggestions for common mistakes.
pub(super) fn with_advice(mut error: Error) -> Error {
    if let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand)
        && START_COMMANDS.contains(&name.as_str())
    {
        error.remove(ContextKind::SuggestedSubcommand);
        let advice = StyledStr::from("to start a node, run `repl` without a command");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice]));
    }

    if let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidArg) {
        let mistaken = MISTAKEN_OPTIONS.iter().find(|(names, _)| names.contains(&name.as_str()));
        // A file name was probably given as the value, as in `repl pub orders FILE --lines`.
        let conflicts = error.kind() == ErrorKind::ArgumentConflict && name.contains("VALUE");
        let advice = mistaken.map(|(_, advice)| *advice).or(conflicts.then_some("to read a file, name it with --file"));
        let elsewhere = || {
            if error.kind() != ErrorKind::UnknownArgument {
                return None;
            }
            let option = name.strip_prefix("--")?;
            let usages: Vec<_> = usages(&command(), "repl", option).into_iter().take(3).collect();
            (!usages.is_empty()).then(|| format!("other commands take it, such as {}", usages.join(", ")))
        };
        let advice = advice.map(str::to_owned).or_else(|| secret_advice(name.strip_prefix("--")?)).or_else(elsewhere);
        if let Some(advice) = advice {
            error.remove(ContextKind::SuggestedArg);
            let advice = StyledStr::from(advice);
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice]));
        }
    }
    error
}

/// The subcommands that take an option, such as `repl dev --nodes`.
fn usages(command: &Command, path: &str, option: &str) -> Vec<String> {
    let mut found = Vec::new();
    for subcommand in command.get_subcommands() {
        let path = format!("{path} {}", subcommand.get_name());
        let has_option = subcommand.get_arguments().any(|arg| arg.get_long() == Some(option) && !arg.is_hide_set());
        if has_option {
            found.push(format!("`{path} --{option}`"));
        }
        found.extend(usages(subcommand, &path, option));
    }
    found
}

/// The settings on the command line, with their values.
pub(super) fn flags(matches: &ArgMatches) -> impl Iterator<Item = (&'static Setting, Vec<String>)> {
    SETTINGS.iter().chain([&CONFIG]).filter_map(|setting| {
        // The lookup fails for a setting that this command doesn't have.
        let texts = matches.try_get_many::<String>(setting.field).ok().flatten()?;
        Some((setting, texts.cloned().collect()))
    })
}

/// The error message if a setting was passed to a command that doesn't use it.
pub(super) fn misplaced_setting(matches: &ArgMatches) -> Option<String> {
    let name = matches.subcommand_name()?;
    if let Some(setting) = not_global().find(|setting| matches.value_source(setting.field).is_some()) {
        let flag = setting.flag();
        return Some(format!("{flag} has no effect before `{name}`: remove it, or put it after the command"));
    }

    WITHOUT_GLOBAL.iter().find_map(|(path, reason)| {
        let matches = path.split(' ').try_fold(matches, |matches, name| matches.subcommand_matches(name))?;
        let setting = unused_by(path).find(|setting| matches.value_source(setting.field).is_some())?;
        reason.map(|reason| format!("`repl {path}` takes no {}: {reason}", setting.flag()))
    })
}

/// The arguments for the settings with these field names.
pub(super) fn arguments(fields: &[&str]) -> impl Iterator<Item = Arg> {
    SETTINGS.iter().filter(|setting| fields.contains(&setting.field)).map(argument)
}

/// The arguments for all settings that are not global. They are hidden, since `repl --help` lists them.
pub(super) fn hidden_setting_args() -> impl Iterator<Item = Arg> {
    not_global().map(|setting| argument(setting).hide(true))
}

fn global() -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().chain([&CONFIG]).filter(|setting| GLOBAL.contains(&setting.field))
}

/// The global settings that a command of [`WITHOUT_GLOBAL`] doesn't use. `repl dev` passes `--config` on to its nodes.
fn unused_by(command: &str) -> impl Iterator<Item = &'static Setting> {
    global().filter(move |setting| (command, setting.field) != ("dev", CONFIG.field))
}

fn not_global() -> impl Iterator<Item = &'static Setting> {
    SETTINGS.iter().filter(|setting| !GLOBAL.contains(&setting.field))
}

fn argument(setting: &'static Setting) -> Arg {
    let argument = Arg::new(setting.field)
        .long(setting.name())
        .help(help(setting))
        .help_heading(setting.group)
        .global(GLOBAL.contains(&setting.field))
        .hide(setting.group == Setting::HIDDEN);
    match setting.kind {
        Kind::Switch => {
            argument.action(ArgAction::Set).num_args(0..=1).default_missing_value("true").value_name("BOOL")
        }
        Kind::One(name) => {
            let action = if setting.has_alternatives() { ArgAction::Append } else { ArgAction::Set };
            // `-1` is accepted as a value, so that the setting reports the error instead of clap.
            argument.action(action).allow_negative_numbers(true).value_name(name)
        }
        Kind::Many(name) => argument.action(ArgAction::Append).value_name(format!("{name}…")),
    }
}

fn help(setting: &Setting) -> String {
    let default = match setting.fallback {
        Fallback::Value(text) | Fallback::Unset(text) => text,
    };
    let bounds = match (setting.min, setting.max) {
        (None, None) => String::new(),
        (Some(min), None) => format!(" [{min} or more]"),
        (None, Some(max)) => format!(" [up to {max}]"),
        (Some(min), Some(max)) => format!(" [{min} to {max}]"),
    };
    format!("{}\n[env: {}] [default: {default}]{bounds}", setting.help.trim(), setting.variable())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clap_command_definition_is_valid() {
        command().debug_assert();
    }

    #[test]
    fn paragraphs_of_help_have_no_line_breaks() {
        // clap wraps paragraphs to the width of the terminal, so manual line breaks would leave ragged lines.
        let mut commands = vec![command()];
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            let text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for paragraph in text.split("\n\n") {
                let plain = paragraph.lines().filter(|line| !line.starts_with("  ")).count();
                assert!(plain <= 1, "of {}: {paragraph}", command.get_name());
            }
        }
    }

    #[test]
    fn a_boolean_flag_needs_no_value_and_a_list_flag_can_be_repeated() {
        let words =
            ["repl", "--insecure", "--auto-create=false", "--bootstrap", "true", "--join", "a,b", "--join", "c"];
        let given: Vec<_> = flags(&command().get_matches_from(words))
            .map(|(setting, texts)| (setting.field, texts.join(" ")))
            .collect();
        let expected = [("insecure", "true"), ("bootstrap", "true"), ("join", "a,b c"), ("auto_create", "false")];
        assert_eq!(given, expected.map(|(field, text)| (field, text.to_owned())));
    }
}
