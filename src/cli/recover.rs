//! `repl recover`: makes a new cluster from whatever one data directory still has.

use anyhow::{Context, bail};
use clap::{ArgMatches, Command};
use serde_json::json;

use super::arguments::switch;
use super::exit::UsageError;
use super::output::{self, CommandOutput};
use super::progress::Progress;
use super::start_hint::start_command;
use super::{EnvVars, command, exit, ownership, report};
use crate::config::Config;
use crate::domain::{LogIndex, Timestamp};
use crate::outbox;
use crate::server::{RecoveredCluster, RecoveryDataLoss, RecoveryPlan, RecoveryPoint};

const AFTER_HELP: &str = "\
Use this command in any of these cases:

  - You have restored a data directory from a disk snapshot or a copy.
  - Damaged files keep your only node from starting.
  - A majority of the voting nodes is permanently lost.

The node that uses --data-dir must not be running. It becomes the only node of a new cluster, with all data that can \
be read. Files that can't be used are moved to set-aside-<n> in the data directory, and nothing is deleted. Clients \
that resume with an old cursor are told that messages may be missing (a `repl.gap` event). If the command is \
interrupted, run it again.

In a cluster, it is always better to get a majority of the voting nodes running again. If you can't, run this command \
on the most up-to-date node: messages that this node never received are lost, even if they were acknowledged. Never \
start the other nodes with their old data: if most of them ran again, the old cluster would run alongside the new \
cluster.";

const FORCE: &str = "force-new-cluster";

pub(super) fn command() -> Command {
    Command::new("recover")
        .about(
            "Create a new cluster from one node's data, after a restore, data corruption, or the loss of \
             most voting nodes",
        )
        .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[])))
        .arg(output::argument())
        .arg_required_else_help(true)
        .arg(switch(
            FORCE,
            "Create the new cluster. Without this option, the command only shows what would be kept and lost",
        ))
        .args(command::arguments(&["outbox_table"]))
}

pub(super) fn run(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    let config = Config::load_for_command(command::flags(matches), environment)?;
    let progress = Progress::start("reading");
    let plan = RecoveryPlan::of(&config.data_dir);
    drop(progress);
    let plan = plan.inspect(announce);

    if !matches.get_flag(FORCE) {
        let refusal = || UsageError::new(format!("nothing was changed: recovering needs --{FORCE}"));
        plan.with_context(refusal)?;
        // Even planning may create files, such as the ballast file that reserves disk space.
        ownership::hand_back("recover", &config.data_dir);
        bail!(refusal());
    }

    let plan = plan?;
    let RecoveryPoint { entry, time } =
        plan.recovery_point().unwrap_or(RecoveryPoint { entry: LogIndex::default(), time: Timestamp::default() });
    let losses: Vec<String> = plan.losses().iter().map(describe).collect();
    let RecoveredCluster { id, set_aside } = plan.carry_out()?;
    ownership::hand_back("recover", &config.data_dir);

    let set_aside = set_aside.map(|path| path.display().to_string());
    let change_of_owner = outbox::change_of_owner(&config.outbox_table, id);
    // `founded`: whether a new cluster was created. `entry` is the index of the last Raft entry that is kept.
    let document = json!({
        "founded": true, "entry": entry.get(), "time": time.to_string(), "cluster": id.to_string(), "losses": losses,
        "setAside": set_aside, "outboxHandover": change_of_owner,
    });
    let set_aside = set_aside
        .map(|path| format!("The files that it can't use are in {path}. Delete them once you no longer need them.\n"));
    let text = format!(
        "The node is now the only one of the new cluster {id}.\n{}\
         If it reads an outbox, hand the table over to it:\n\n  {change_of_owner}\n\n\
         Start it while the other nodes are stopped. They must join with empty data directories, never with their old ones.\n\n  {}\n",
        set_aside.unwrap_or_default(),
        start_command(matches, &config)
    );
    Ok(output::choose(matches, &document, || text).into())
}

/// Says what will be kept and lost, before anything changes.
fn announce(plan: &RecoveryPlan) {
    let kept = match plan.recovery_point() {
        Some(RecoveryPoint { entry, time }) => format!("the data up to entry {entry} ({time}); anything later is lost"),
        None => "nothing, since neither the store nor the log has readable data".to_owned(),
    };
    report::notice("recover", &format!("keeps {kept}"));
    for loss in plan.losses() {
        report::notice("recover", &format!("loses {}", describe(&loss)));
    }
}

fn describe(loss: &RecoveryDataLoss) -> String {
    match loss {
        RecoveryDataLoss::Checkpoint { before } => format!(
            "all topics, messages, policies and revocations from before entry {before}, because the store is lost, and later \
             messages too unless a publish creates their topic. A backup probably has more"
        ),
        RecoveryDataLoss::Rows { topics, revocations, policies } => format!(
            "damaged records of the store. Topics, with their messages: {topics}. Revocations: {revocations}. Policies: {policies}"
        ),
        RecoveryDataLoss::Messages => {
            "stored messages or idempotency keys that are damaged. After the start, `repl cluster status` names their topics".to_owned()
        }
        RecoveryDataLoss::Entries(indexes) => format!(
            "the writes in entries {} to {} of the log, because the first of them can't be read",
            indexes.start,
            indexes.end - 1
        ),
        RecoveryDataLoss::Unknown => "any writes that a damaged or missing part of the log has held".to_owned(),
    }
}
