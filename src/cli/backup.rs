//! `repl backup`: saves the data of a cluster to a file, and restores it.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::{Arg, ArgMatches, Command, value_parser};
use serde_json::json;

use super::admin::Admin;
use super::arguments::{command_group, switch};
use super::exit::UsageError;
use super::output::{self, CommandOutput, pluralize};
use super::progress::Progress;
use super::start_hint::start_command;
use super::{EnvVars, command, exit, report};
use crate::config::Config;
use crate::platform::SyncingWriter;
use crate::server::{self, BackupSummary};

const AFTER_HELP: &str = "\
A backup contains the topics, messages and idempotency keys that a node has at one moment. The node keeps serving \
meanwhile, and needs no disk space for it. Restoring it creates a new cluster, with a new id and a \
single node that others can join. Clients that resume with a cursor of the old cluster are told that \
messages may be missing (repl.gap).";

pub(super) fn command() -> Command {
    let file = |help: &'static str| {
        Arg::new("file").value_name("FILE").help(help).required(true).value_parser(value_parser!(PathBuf))
    };
    command_group("backup", "Save, check and restore the data of a cluster")
        .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[exit::UNREACHABLE])))
        .subcommand(
            Command::new("save")
                .about("Save the data of a running node (--data-dir)")
                .arg(file("File to write; - for standard output"))
                .arg(switch("force", "Replace an existing file, once the backup is complete")),
        )
        .subcommand(Command::new("verify").about("Check a backup, and show what it contains").arg(file("Backup file")))
        .subcommand(
            Command::new("restore")
                .about("Restore a backup into an empty --data-dir, for the first node of a new cluster")
                .arg(file("Backup file")),
        )
        .mut_subcommands(|command| command.arg(output::argument()))
}

pub(super) fn run(matches: &ArgMatches, environment: EnvVars) -> anyhow::Result<CommandOutput> {
    let (name, matches) = matches.subcommand().context("a command is required")?;
    let config = Config::load_for_command(command::flags(matches), environment)?;
    if name == "restore" {
        config.check_paths()?;
    }
    let file: &PathBuf = matches.get_one("file").context("a file is required")?;
    let admin = || Admin::new(config.admin_socket_path());
    // `entry` is the last applied Raft index.
    let done = |BackupSummary { entry, position, time, topics, messages }: &BackupSummary, missing: u64, text| {
        let mut document = json!({
            "topics": topics, "messages": messages, "position": position.get(), "entry": entry.get(), "time": time.to_string(),
        });
        if let Some(fields) = document.as_object_mut().filter(|_| missing > 0) {
            fields.insert("missingMessages".to_owned(), missing.into());
        }
        output::choose(matches, &document, || text).into()
    };
    let path = file.display();
    match name {
        "save" if file == Path::new("-") => {
            let mut out = io::stdout().lock();
            if out.is_terminal() {
                bail!("a backup is binary data: redirect it to a file or another program");
            }
            let progress = Progress::start("saving");
            let missing = admin()?.download_backup(&mut progress.counting(&mut out))?;
            drop(progress);
            warn_of(missing);
            Ok(String::new().into())
        }
        // Replacing /dev/null with a file would break it for everybody.
        "save" if file.exists() && !file.is_file() => {
            bail!(UsageError::new(format!(
                "{path} is not a regular file: choose another name, or - for standard output"
            )))
        }
        "save" if file.exists() && !matches.get_flag("force") => {
            bail!(UsageError::new(format!("{path} already exists: choose another name, or use --force to replace it")))
        }
        "save" => {
            let (summary, missing) = save(&admin()?, file).with_context(|| format!("can't write {path}"))?;
            Ok(done(&summary, missing, format!("saved {}\n", describe(&summary))))
        }
        "restore" => {
            let progress = Progress::start("restoring");
            let summary = server::restore_backup(file, &config.data_dir)?;
            drop(progress);
            let text = format!(
                "restored {}\nNow start the node. It is the first one of a new cluster; others join it with empty data \
                 directories.\n\n  {}\n",
                describe(&summary),
                start_command(matches, &config)
            );
            Ok(done(&summary, 0, text))
        }
        _ => {
            let progress = Progress::start("verifying");
            let summary = server::inspect_backup(file)?;
            drop(progress);
            Ok(done(&summary, 0, format!("valid backup: {}\n", describe(&summary))))
        }
    }
}

/// Writes to a temporary name first, so that a file with the final name is always complete. Also returns how many
/// messages the backup lacks.
fn save(admin: &Admin, file: &Path) -> anyhow::Result<(BackupSummary, u64)> {
    let mut unfinished = OsString::from(file);
    unfinished.push(".unfinished");
    let unfinished = PathBuf::from(unfinished);
    let written = (|| {
        // As private as the data directory, since it contains the same messages.
        let out = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
        let progress = Progress::start("saving");
        let missing = admin.download_backup(&mut progress.counting(&mut SyncingWriter::new(&out)))?;
        out.sync_all()?;
        drop(progress);
        warn_of(missing);
        if missing > 0 && file.exists() {
            bail!("it may have the messages that this backup lacks, so it is not replaced: choose another name");
        }
        let _progress = Progress::start("verifying");
        let summary = server::inspect_backup(&unfinished)?;
        fs::rename(&unfinished, file)?;
        let directory = file.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        File::open(directory)?.sync_all()?;
        Ok((summary, missing))
    })();
    if written.is_err() {
        // The first error is the one to report.
        let _ = fs::remove_file(&unfinished);
    }
    written
}

fn warn_of(missing_messages: u64) {
    if missing_messages > 0 {
        let text = format!(
            "the node's store is damaged, and this backup lacks {}: each damaged topic begins after its last lost one. The \
             node's log names the topics",
            pluralize(missing_messages, "message")
        );
        report::notice("backup", &text);
    }
}

fn describe(BackupSummary { entry, position, time, topics, messages }: &BackupSummary) -> String {
    let (topics, messages) = (pluralize(*topics, "topic"), pluralize(*messages, "message"));
    format!("{topics} with {messages}, up to position {position} (entry {entry}, {time})")
}
