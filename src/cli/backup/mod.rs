//! `repl backup`: saves the data of a cluster to a file, and restores it.
//!
//! A backup names its cluster, so that it never silently replaces a backup of another one (`replace`).

mod replace;

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::{Arg, ArgMatches, Command, value_parser};
use serde_json::{Value, json};

use self::replace::{IfNewer, NewBackup};
use super::admin::{Admin, BackupReport, SAVING};
use super::arguments::{command_group, switch};
use super::exit::UsageError;
use super::output::{self, CommandOutput, pluralize};
use super::progress::Progress;
use super::start_hint::start_command;
use super::{EnvVars, command, exit, ownership, report};
use crate::config::Config;
use crate::platform::Pacer;
use crate::server::{self, BackupOrigin, BackupSummary, UnfinishedCommand};

const AFTER_HELP: &str = "\
A backup contains the topics, messages and idempotency keys that a node has at one moment. The node keeps serving \
clients during a backup, and needs no extra disk space. Before saving, the node catches up with the leader. If there \
is no leader, the node saves the data that it has, which may be out of date, and the command exits with code 9.

Restoring a backup creates a new cluster, with a new id and a single node that other nodes can join. Clients that \
resume with a cursor of the old cluster are told that messages may be missing (a `repl.gap` event).";

const STDIN: &str = "/dev/stdin";

pub(super) fn command() -> Command {
    let file = |help: &'static str| {
        Arg::new("file").value_name("FILE").help(help).required(true).value_parser(value_parser!(PathBuf))
    };
    command_group("backup", "Save, check and restore the data of a cluster")
        .after_help(format!("{AFTER_HELP}\n\n{}", exit::help(&[exit::UNREACHABLE, exit::INCOMPLETE_BACKUP])))
        .subcommand(
            Command::new("save")
                .about("Save the data of the running node that uses --data-dir")
                .arg(file("File to write; - for standard output"))
                .arg(switch(
                    "force",
                    "Replace an existing file, once the backup is complete. A backup of another cluster or of a later \
                     state is kept as FILE.kept-N",
                ))
                .arg(switch(
                    "force-stale",
                    "Like --force, but also replace a backup of a later state, without keeping it. With --force alone, \
                     such a file makes the command fail if the node has no leader",
                )),
        )
        .subcommand(
            Command::new("verify")
                .about("Check a backup, and show what it contains")
                .arg(file("Backup file; - for standard input")),
        )
        .subcommand(
            Command::new("restore")
                .about("Restore a backup into an empty --data-dir, for the first node of a new cluster")
                .arg(file("Backup file; - for standard input")),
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
    let done = |document: Value, text| CommandOutput::from(output::choose(matches, &document, || text));
    let path = file.display();

    match name {
        "save" if file == Path::new("-") => {
            let out = io::stdout().lock();
            if out.is_terminal() {
                bail!("a backup is binary data: redirect it to a file or another program");
            }
            let progress = Progress::start(SAVING);
            let report = admin()?.download_backup(out, &progress)?;
            drop(progress);
            warn_of(report);
            Ok(CommandOutput { text: String::new(), code: exit_code(report) })
        }
        // Saving renames a new file over the path, which would destroy a device such as /dev/null.
        "save" if file.exists() && !file.is_file() => {
            bail!(UsageError::new(format!(
                "{path} is not a regular file: choose another name, or - for standard output"
            )))
        }
        "save" if file.exists() && !matches.get_flag("force") && !matches.get_flag("force-stale") => {
            bail!(UsageError::new(format!("{path} already exists: choose another name, or use --force to replace it")))
        }
        "save" => {
            let if_newer = if matches.get_flag("force-stale") { IfNewer::Replace } else { IfNewer::Keep };
            let (backup, kept_warning) =
                save(&admin()?, file, if_newer).with_context(|| format!("can't write {path}"))?;
            let saved = done(
                saved_document(&backup, kept_warning.as_deref()),
                format!("saved {}\n", describe(&backup.summary)),
            );
            Ok(CommandOutput { code: exit_code(backup.report), ..saved })
        }
        "restore" => {
            let progress = Progress::start("restoring");
            let restored = restore(file, &config.data_dir);
            drop(progress);

            let is_unfinished = UnfinishedCommand::at(&config.data_dir) == Some(UnfinishedCommand::Restore);
            if restored.is_ok() || is_unfinished {
                ownership::hand_back("backup", &config.data_dir);
            }
            if is_unfinished {
                report::notice(
                    "backup",
                    "the node doesn't start until a restore has succeeded, or its directory is emptied",
                );
            }
            let summary = restored?;
            let text = format!(
                "restored {}\nNow start the node. It is the first one of a new cluster; others join it with empty data \
                 directories.\n\n  {}\n",
                describe(&summary),
                start_command(matches, &config)
            );
            Ok(done(document(&summary), text))
        }
        _ => {
            let progress = Progress::start("verifying");
            let summary = server::inspect_backup(if file == Path::new("-") { Path::new(STDIN) } else { file })?;
            drop(progress);
            Ok(done(document(&summary), format!("valid backup: {}\n", describe(&summary))))
        }
    }
}

/// Restores from a file, a pipe, or standard input.
fn restore(file: &Path, data_dir: &Path) -> anyhow::Result<BackupSummary> {
    let restored = if file == Path::new("-") || file == Path::new(STDIN) {
        server::restore_stream(&mut io::stdin(), data_dir)
    } else if file.metadata().is_ok_and(|metadata| metadata.file_type().is_fifo()) {
        let mut pipe = File::open(file).with_context(|| format!("can't open {}", file.display()))?;
        server::restore_stream(&mut pipe, data_dir)
    } else {
        server::restore_backup(file, data_dir)
    };
    Ok(restored?)
}

/// Writes to a temporary name first, so that a file with the final name is always complete.
/// Also returns the warning if the existing file was kept.
fn save(admin: &Admin, file: &Path, if_newer: IfNewer) -> anyhow::Result<(NewBackup, Option<String>)> {
    let mut unfinished = OsString::from(file);
    unfinished.push(".unfinished");
    let unfinished = PathBuf::from(unfinished);

    let written = (|| {
        // As private as the data directory, since it contains the same messages.
        let out = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;

        // The admin socket is normally in the data directory, so it shows which disk has the node's log.
        let device = out.metadata()?.dev();
        let shares_disk = fs::metadata(admin.socket_path()).is_ok_and(|socket| socket.dev() == device);
        let pacer = if shares_disk { Pacer::for_shared_disk() } else { Pacer::default() };
        let mut out = pacer.writer(out);

        let progress = Progress::start(SAVING);
        let report = admin.download_backup(&mut out, &progress)?;
        out.file().sync_all()?;
        drop(progress);
        warn_of(report);
        if report.missing_messages > 0 && file.exists() {
            bail!("it may have the messages that this backup lacks, so it is not replaced: choose another name");
        }

        let progress = Progress::start("verifying");
        let (summary, origin) = BackupOrigin::read(&unfinished)?;
        let backup = NewBackup { summary, origin, report };
        let kept_warning = backup.protect(file, if_newer)?;
        drop(progress);
        if let Some(warning) = &kept_warning {
            // The kept file's new name must be durable before the rename takes its old one.
            sync_parent(file)?;
            report::notice("backup", warning);
        }

        fs::rename(&unfinished, file)?;
        sync_parent(file)?;
        Ok((backup, kept_warning))
    })();
    if written.is_err() {
        // A failed cleanup is ignored, so that it doesn't hide why the backup failed.
        let _ = fs::remove_file(&unfinished);
    }
    written
}

fn sync_parent(file: &Path) -> io::Result<()> {
    let directory = file.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
    File::open(directory)?.sync_all()
}

fn exit_code(BackupReport { missing_messages, is_recent }: BackupReport) -> u8 {
    if is_recent && missing_messages == 0 { exit::DONE } else { exit::INCOMPLETE_BACKUP }
}

fn warn_of(BackupReport { missing_messages, is_recent }: BackupReport) {
    if let Some(text) = age_warning(is_recent) {
        report::notice("backup", text);
    }
    if missing_messages > 0 {
        let text = format!(
            "the node's store is damaged, and this backup lacks {}: each damaged topic begins after its last lost one. The \
             node's log names the topics",
            pluralize(missing_messages, "message")
        );
        report::notice("backup", &text);
    }
}

fn age_warning(is_recent: bool) -> Option<&'static str> {
    (!is_recent).then_some(
        "the node reaches no leader, so this backup may be out of date: it may lack acknowledged messages, and have deleted \
         ones",
    )
}

/// The JSON output for a backup. `entry` is the last applied Raft index.
fn document(summary: &BackupSummary) -> Value {
    let BackupSummary { entry, position, time, topics, messages } = summary;
    json!({
        "topics": topics, "messages": messages, "position": position.get(), "entry": entry.get(), "time": time.to_string(),
    })
}

fn saved_document(backup: &NewBackup, kept_warning: Option<&str>) -> Value {
    let BackupReport { missing_messages, is_recent } = backup.report;
    let warnings: Vec<_> = age_warning(is_recent).into_iter().chain(kept_warning).collect();

    let mut document = document(&backup.summary);
    let fields = document.as_object_mut().expect("the document is an object");
    if missing_messages > 0 {
        fields.insert("missingMessages".to_owned(), missing_messages.into());
    }
    if !warnings.is_empty() {
        fields.insert("warning".to_owned(), warnings.join("; ").into());
    }
    document
}

fn describe(BackupSummary { entry, position, time, topics, messages }: &BackupSummary) -> String {
    let topics = pluralize(*topics, "topic");
    let messages = pluralize(*messages, "message");
    format!("{topics} with {messages}, up to position {position} (entry {entry}, {time})")
}
