//! `repl config`: shows and checks the settings of a node.

use std::io::{self, Write};

use anyhow::Context;
use clap::{ArgMatches, Command};
use serde_json::{Value, json};

use super::arguments::{command_group, switch};
use super::output::{self, CommandOutput};
use super::{EnvVars, columns, command, exit, report, serve};
use crate::config::{self, CONFIG, Config, ConfigError, Kind, Origin, SETTINGS, Setting, Sources};
use crate::server::Server;

const AFTER_HELP: &str = "\
`show` and `check` take all options of a node (`repl --help`), and read the environment and the --config file as a \
node does.

Examples:
  repl config defaults >repl.toml                 # create a file
  repl config check --config repl.toml            # before you restart the node
  repl config show --origin --config repl.toml    # all values, and where they come from";

pub(super) fn command() -> Command {
    command_group("config", "Show and check the settings of a node, or create a configuration file")
        .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[])))
        .subcommand(
            Command::new("show")
                .about("Show the value of each setting")
                .arg(switch("origin", "Show where each value comes from: flag, variable, file, or default"))
                .arg(output::argument())
                .args(command::hidden_setting_args()),
        )
        .subcommand(
            Command::new("check")
                .about("Check whether a node can start with these settings, and show all errors")
                .arg(output::argument())
                .args(command::hidden_setting_args()),
        )
        .subcommand(
            Command::new("defaults").about("Print a configuration file that explains every setting, with its default"),
        )
}

pub(super) fn run(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    let (name, matches) = matches.subcommand().context("a command is required")?;
    if name == "defaults" {
        return Ok(config::template().into());
    }
    if name == "show" {
        let sources = Config::load_to_show(command::flags(matches), environment)?;
        return Ok(show(matches, &sources).into());
    }

    let loaded = Config::load_reporting_all_errors(command::flags(matches), environment);
    let warnings = loaded.as_ref().map(Config::warnings).unwrap_or_default();
    // Warnings are printed even if there is an error, since they may explain it.
    if !output::is_json(matches) {
        warnings.iter().for_each(|warning| report::notice("config", &format!("warning: {warning}")));
    }

    let mut errors = startup_errors(loaded);
    match errors.pop() {
        None => Ok(valid(matches, &warnings).into()),
        Some(last) if output::is_json(matches) => {
            errors.push(last);
            Ok(output::failure("valid", &errors))
        }
        Some(last) => {
            let others: String = errors.iter().map(|error| report::report(error, false)).collect();
            let _ = io::stderr().write_all(others.as_bytes());
            Err(last)
        }
    }
}

fn valid(matches: &ArgMatches, warnings: &[String]) -> String {
    let document = match warnings {
        [] => json!({ "valid": true }),
        _ => json!({ "valid": true, "warnings": warnings }),
    };
    output::choose(matches, &document, || "a node can start with these settings\n".to_owned())
}

/// All errors that a start would report before it opens a port.
fn startup_errors(loaded: Result<Config, Vec<ConfigError>>) -> Vec<anyhow::Error> {
    let check = |config: Config| {
        serve::check_log(&config)?;
        Server::new(config)?.check()?;
        anyhow::Ok(())
    };
    match loaded {
        Ok(config) => check(config).err().into_iter().collect(),
        Err(errors) => errors.into_iter().map(Into::into).collect(),
    }
}

fn show(matches: &ArgMatches, sources: &Sources) -> String {
    // Settings for experts are only shown if they were changed.
    let is_shown = |setting: &&Setting| setting.group != Setting::HIDDEN || sources.origin(setting) != Origin::Default;
    let settings: Vec<&Setting> = SETTINGS.iter().chain([&CONFIG]).filter(is_shown).collect();
    let document = json!({ "settings": settings.iter().map(|setting| object(setting, sources)).collect::<Vec<_>>() });
    output::choose(matches, &document, || {
        let row = |setting: &&Setting| {
            let values = sources.shown(setting);
            // An alternative may contain commas.
            let is_array = setting.has_alternatives() && values.len() > 1;
            let values = if is_array { Value::from(values).to_string() } else { values.join(",") };
            [setting.name(), if values.is_empty() { "-".to_owned() } else { values }, origin(setting, sources)]
        };
        let rows = columns::rows(["SETTING", "VALUE", "ORIGIN"], settings.iter().map(row));
        if matches.get_flag("origin") {
            columns::table(&rows)
        } else {
            columns::table(&rows.into_iter().map(|[name, value, _]| [name, value]).collect::<Vec<_>>())
        }
    })
}

fn origin(setting: &Setting, sources: &Sources) -> String {
    match sources.origin(setting) {
        Origin::Flag | Origin::Environment => sources.name(setting),
        Origin::File { path, line } => format!("{}, line {line}", path.display()),
        Origin::Default => "default".to_owned(),
    }
}

fn object(setting: &Setting, sources: &Sources) -> Value {
    let mut values = sources.shown(setting);
    let value: Value = match setting.kind {
        Kind::Many(_) => values.into(),
        Kind::Switch => values.pop().and_then(|text| config::switch(&text)).unwrap_or(false).into(),
        Kind::One(_) if values.len() > 1 => values.into(),
        Kind::One(_) => values.pop().into(),
    };
    let (origin, file, line) = match sources.origin(setting) {
        Origin::Flag => ("flag", None, None),
        Origin::Environment => ("environment", None, None),
        Origin::Default => ("default", None, None),
        Origin::File { path, line } => ("file", Some(path), Some(line)),
    };
    json!({ "name": setting.name(), "value": value, "origin": origin, "file": file, "line": line })
}
