//! `repl recover`: continues with one node after the majority is lost.

use clap::{ArgMatches, Command};
use serde_json::json;

use super::arguments::switch;
use super::output::{self, CommandOutput};
use super::start_hint::start_command;
use super::{EnvVars, command, exit};
use crate::config::Config;
use crate::server::{self, RecoveryPoint};

const AFTER_HELP: &str = "\
Use this only if most voters are lost for good; bringing one of them back is always better. The node of --data-dir must not \
be running. It becomes the only node of a new cluster, with the data that it has. Choose the most up-to-date node (the last \
line of `repl cluster status`, or the newest log). Messages that it never received are lost, even if they were acknowledged. \
Never start the other nodes with their old data: if most of them ran again, the old cluster would continue next to the new one.";

pub(super) fn command() -> Command {
    Command::new("recover")
        .about("Continue with one node after the majority is lost for good")
        .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[])))
        .arg(output::argument())
        .arg_required_else_help(true)
        .arg(switch("force-new-cluster", "Create a new cluster from the data of this node").required(true))
}

pub(super) fn run(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    let config = Config::load_for_command(command::flags(matches), environment)?;
    let start = start_command(matches, &config);
    // `founded`: whether a new cluster was created.
    let (document, text) = match server::force_new_cluster(&config.data_dir)? {
        None => (
            json!({ "founded": false }),
            format!("there is nothing to recover: the node is the only one of its cluster. Start it:\n\n  {start}\n"),
        ),
        // `entry` is the index of the last Raft entry that is kept.
        Some(RecoveryPoint { entry, time }) => (
            json!({ "founded": true, "entry": entry.get(), "time": time.to_string() }),
            format!(
                "The node is now the only one of a new cluster. It has the data of the old one up to entry {entry} ({time}); \
             anything later is lost. Don't start the other nodes with their old data: let them join with empty data \
             directories.\n\n  {start}\n"
            ),
        ),
    };
    Ok(output::choose(matches, &document, || text).into())
}
