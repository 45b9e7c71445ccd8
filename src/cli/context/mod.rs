//! `repl context`: stores the servers and the token of a cluster under a name.

mod file;

use std::path::PathBuf;

use anyhow::Context as _;
use clap::{Arg, ArgMatches, Command};
use serde_json::{Value, json};

pub(super) use self::file::{Context, Contexts, Environment, path};
use super::arguments::{command_group, read_file, read_token, switch};
use super::exit::UsageError;
use super::output::{self, CommandOutput};
use super::{EnvVars, columns, exit, remote};

const AFTER_HELP: &str = "\
Commands that connect to a server (such as pub, sub and topic) take its URL from the first of these that is set: \
--server, --context, REPL_SERVER, REPL_CONTEXT, the current context (chosen with `repl context use`). Contexts are \
stored in $XDG_CONFIG_HOME/repl/contexts.toml or ~/.config/repl/contexts.toml, which only you can read.

Examples:
  repl context add prod --server https://repl.example.com --token-file ~/prod.token
  repl context use prod
  repl topic list --context local";

pub(super) fn command() -> Command {
    let name = || Arg::new("name").value_name("NAME").help("Name of the context");
    command_group("context", "Manage contexts: a cluster's server URLs and token, saved under a name")
        .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[])))
        .subcommand(
            Command::new("add")
                .about("Add a context. It becomes the current context if there is none yet")
                .arg(name().required(true))
                .arg(
                    remote::server_argument()
                        .required(true)
                        .help("URL of a node. If you give several and one fails, commands try the next"),
                )
                .arg(
                    remote::token_file_argument()
                        .help("File with the token to send. It is read each time the context is used"),
                )
                .arg(
                    switch("token-stdin", "Read the token from standard input, and store it in the context")
                        .conflicts_with("token-file"),
                )
                .arg(remote::ca_file_argument())
                .arg(switch("replace", "Replace an existing context")),
        )
        .subcommand(
            Command::new("use")
                .about("Set the current context, which commands use by default")
                .arg(name().required(true)),
        )
        .subcommand(Command::new("list").about("List all contexts").arg(output::argument()))
        .subcommand(
            Command::new("show")
                .about("Show a context [default: the current context]")
                .arg(name())
                .arg(output::argument()),
        )
        .subcommand(Command::new("remove").about("Remove a context").arg(name().required(true)))
}

pub(super) fn run(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    let path = path(&environment.into_iter().collect());
    let path = path.ok_or_else(|| UsageError::new("can't store contexts: neither XDG_CONFIG_HOME nor HOME is set"))?;
    let (command, matches) = matches.subcommand().context("a command is required")?;
    let name = matches.try_get_one::<String>("name").ok().flatten();
    let required = name.map(String::as_str).context("a context name is required");

    let text = match command {
        "add" => {
            let name = validate_name(required?)?;
            let context = from_arguments(matches)?;
            Contexts::change(&path, |contexts| add(contexts, name, context, matches.get_flag("replace")))?
        }
        "use" => Contexts::change(&path, |contexts| select(contexts, required?))?,
        "remove" => Contexts::change(&path, |contexts| remove(contexts, required?))?,
        "show" => {
            let contexts = Contexts::read(&path)?;
            show(&contexts, name.or(contexts.current.as_ref()), matches)?
        }
        _ => list(&Contexts::read(&path)?, matches),
    };
    Ok(text.into())
}

fn validate_name(name: &str) -> Result<&str, UsageError> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if name.is_empty() || !name.bytes().all(is_plain) {
        return Err(UsageError::new(format!("{name:?} is not a valid name: use letters, digits, - _ and .")));
    }
    Ok(name)
}

/// The context that the command line describes.
fn from_arguments(matches: &ArgMatches) -> anyhow::Result<Context> {
    let servers: Vec<String> = matches.get_many("server").unwrap_or_default().cloned().collect();
    for server in &servers {
        remote::server(server)?;
    }

    // Made absolute, since later commands may run in another directory.
    let file = |name: &str| -> anyhow::Result<Option<PathBuf>> {
        let Some(path) = matches.get_one::<PathBuf>(name) else { return Ok(None) };
        read_file(path)?;
        Ok(Some(std::path::absolute(path)?))
    };

    let mut token = None;
    if matches.get_flag("token-stdin") {
        token = Some(read_token()?).filter(|token| !token.is_empty());
        if token.is_none() {
            return Err(UsageError::new("there is no token on standard input").into());
        }
    }
    Ok(Context { servers, token, token_file: file("token-file")?, ca_file: file("ca-file")? })
}

fn add(contexts: &mut Contexts, name: &str, context: Context, replace: bool) -> anyhow::Result<String> {
    if contexts.contexts.contains_key(name) && !replace {
        return Err(UsageError::new(format!("the context {name:?} already exists: use --replace to replace it")).into());
    }
    contexts.contexts.insert(name.to_owned(), context);
    let current = contexts.current.get_or_insert_with(|| name.to_owned());
    Ok(if current == name {
        format!("added {name}, which is now in use\n")
    } else {
        format!("added {name}; {current} stays in use (to change that: repl context use {name})\n")
    })
}

fn select(contexts: &mut Contexts, name: &str) -> anyhow::Result<String> {
    contexts.get(name)?;
    contexts.current = Some(name.to_owned());
    Ok(format!("{name} is now in use\n"))
}

fn remove(contexts: &mut Contexts, name: &str) -> anyhow::Result<String> {
    contexts.get(name)?;
    contexts.contexts.remove(name);
    let was_in_use = contexts.current.take_if(|current| current.as_str() == name).is_some();
    Ok(if was_in_use { format!("removed {name}; no context is in use\n") } else { format!("removed {name}\n") })
}

fn show(contexts: &Contexts, name: Option<&String>, matches: &ArgMatches) -> anyhow::Result<String> {
    let Some(name) = name else {
        return Err(UsageError::new("no context is in use: run `repl context use NAME` or `repl context add`").into());
    };
    let context = contexts.get(name)?;
    let text = || {
        let ca_file = context.ca_file.as_ref().map_or("-".to_owned(), |path| path.display().to_string());
        let rows = [("NAME", name.clone()), ("SERVERS", context.servers.join(",")), ("TOKEN", token(context))];
        let rows: Vec<_> =
            rows.into_iter().chain([("CA FILE", ca_file)]).map(|(label, value)| [label.to_owned(), value]).collect();
        columns::table(&rows)
    };
    Ok(output::choose(matches, &document(contexts, name, context), text))
}

fn list(contexts: &Contexts, matches: &ArgMatches) -> String {
    let all = &contexts.contexts;
    let documents: Vec<Value> = all.iter().map(|(name, context)| document(contexts, name, context)).collect();
    let text = || {
        let row = |(name, context): (&String, &Context)| {
            let marker = if contexts.current.as_ref() == Some(name) { "*" } else { "" };
            [marker.to_owned(), name.clone(), context.servers.join(","), token(context)]
        };
        columns::table(&columns::rows(["USED", "NAME", "SERVERS", "TOKEN"], all.iter().map(row)))
    };
    output::choose(matches, &json!({ "contexts": documents }), text)
}

/// Describes where the token is stored, without showing it.
fn token(context: &Context) -> String {
    match (&context.token_file, &context.token) {
        (Some(path), _) => path.display().to_string(),
        (None, Some(_)) => "stored".to_owned(),
        (None, None) => "-".to_owned(),
    }
}

fn document(contexts: &Contexts, name: &String, context: &Context) -> Value {
    json!({
        "name": name,
        "used": contexts.current.as_ref() == Some(name),
        "servers": context.servers,
        "hasToken": context.token.is_some() || context.token_file.is_some(),
        "tokenFile": context.token_file,
        "caFile": context.ca_file,
    })
}
