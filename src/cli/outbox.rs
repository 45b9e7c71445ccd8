//! `repl outbox`: the tables of the PostgreSQL outbox.

use anyhow::Context;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgMatches, Command};

use super::arguments::{command_group, option};
use super::output::CommandOutput;
use super::{EnvVars, command, exit};
use crate::config::Config;
use crate::outbox;

const AFTER_HELP: &str = "\
This command doesn't connect to the database, and a node never creates tables. Run the SQL, or put it into a migration of \
your application.

Examples:
  repl outbox schema | psql \"$DATABASE_URL\"
  repl outbox schema --outbox-table repl.outbox --role repl --app-role app >outbox.sql";

pub(super) fn command() -> Command {
    let role =
        option("role", "NAME", "Database role of the broker. The SQL grants it the privileges that the broker needs");
    let app_role = option("app-role", "NAME", "Database role of the application. The SQL allows it to insert rows");
    command_group("outbox", "Set up the outbox: a table in PostgreSQL whose rows are published").subcommand(
        Command::new("schema")
            .about("Print the SQL that creates the outbox tables")
            .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[])))
            .args([role, app_role].map(|role| role.value_parser(NonEmptyStringValueParser::new())))
            .args(command::arguments(&["outbox_table", "message_bytes_max"])),
    )
}

pub(super) fn run(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    let (_, matches) = matches.subcommand().context("a command is required")?;
    let config = Config::load_for_command(command::flags(matches), environment)?;
    let role = |name| matches.get_one::<String>(name).map(String::as_str);
    let roles = outbox::Roles { broker: role("role"), application: role("app-role") };
    Ok(outbox::schema(&config.outbox_table, config.message_bytes_max.bytes(), roles).into())
}
