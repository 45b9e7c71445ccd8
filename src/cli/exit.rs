//! Exit codes. They are the same for all commands except `repl check`, which uses those of Nagios plugins.

use std::fmt::Write;

use thiserror::Error;

use super::admin::AdminError;
use super::remote;
use crate::config::ConfigError;
use crate::server::{Expelled, RunError};

pub(super) const DONE: u8 = 0;
pub(super) const FAILED: u8 = 1;
/// The code that clap also uses for an invalid command line.
pub(super) const USAGE_ERROR: u8 = 2;
/// Service managers are configured not to restart the node after this code.
pub(super) const REMOVED: u8 = 3;
pub(super) const UNREACHABLE: u8 = 4;
pub(super) const NOT_FOUND: u8 = 5;
pub(super) const NOT_ALLOWED: u8 = 6;
pub(super) const TIMED_OUT: u8 = 7;
pub(super) const GAP: u8 = 8;
pub(super) const INCOMPLETE_BACKUP: u8 = 9;

/// `repl check` can't determine the state. It also uses this code in place of [`USAGE_ERROR`].
pub(super) const UNKNOWN: u8 = 3;

pub(crate) const EXIT_CODES: &[(u8, &str)] = &[
    (DONE, "success, or a graceful shutdown"),
    (FAILED, "failure"),
    (USAGE_ERROR, "invalid command line, environment variable, file or input"),
    (REMOVED, "the cluster has removed this node; restarting it doesn't help"),
    (UNREACHABLE, "no server responds, or the node is not running"),
    (NOT_FOUND, "the topic doesn't exist, or the token gives no access to it"),
    (NOT_ALLOWED, "the token is missing or invalid, or doesn't allow the operation"),
    (TIMED_OUT, "timeout"),
    (GAP, "messages are missing"),
    (INCOMPLETE_BACKUP, "the backup was saved, but may lack acknowledged messages"),
];

/// Invalid options or input.
#[derive(Debug, Error)]
#[error("{0}")]
pub(super) struct UsageError(String);

impl UsageError {
    pub(super) fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

/// The help on exit codes: `codes`, and those that every command has.
pub(super) fn help(codes: &[u8]) -> String {
    let applies = |code: u8| code <= USAGE_ERROR || codes.contains(&code);
    let mut text = "Exit codes:".to_owned();
    for (code, meaning) in EXIT_CODES.iter().filter(|(code, _)| applies(*code)) {
        let _ = write!(text, "\n  {code}  {meaning}");
    }
    text
}

pub(super) fn code(error: &anyhow::Error) -> u8 {
    if let Some(code) = remote::exit_code(error) {
        return code;
    }
    match (error.downcast_ref(), error.downcast_ref()) {
        // The cluster has rejected this node because it is no longer a member.
        (Some(RunError::Expelled(Expelled::Removed)), _) => REMOVED,
        (_, Some(AdminError::Unreachable { .. } | AdminError::Joining(_))) => UNREACHABLE,
        _ if is_usage_error(error) || error.is::<UsageError>() => USAGE_ERROR,
        _ => FAILED,
    }
}

/// Whether the settings, or a file that they name, are invalid.
pub(super) fn is_usage_error(error: &anyhow::Error) -> bool {
    let is_invalid_server_setting = matches!(
        error.downcast_ref(),
        Some(
            RunError::Tls { .. }
                | RunError::Keys(_)
                | RunError::Secret(_)
                | RunError::Origin(_)
                | RunError::OtherCluster(_)
                | RunError::Unprotected(_)
                | RunError::Outbox(_)
                | RunError::Webhook(_)
        )
    );
    is_invalid_server_setting || error.is::<ConfigError>()
}
