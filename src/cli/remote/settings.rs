//! The settings of topics, as options and in tables.

use std::time::Duration;

use anyhow::ensure;
use clap::{ArgMatches, Command, value_parser};

use crate::api::policies::PolicyBody;
use crate::api::settings::{EndPermissionBody, RetentionBody, expire_after_seconds};
use crate::api::topics::{SettingsPatch, TopicBody};
use crate::api::{Object, Open};
use crate::cli::arguments::{option, switch};
use crate::cli::{output, report};
use crate::config::{self, Size};
use crate::domain::Expiry;

/// Adds the options to a command.
pub(super) fn add(command: Command) -> Command {
    command
        .arg(
            option(
                "max-messages",
                "NUMBER",
                "Maximum number of messages to retain. With 0, messages are delivered to connected subscribers, \
                 but not retained",
            )
            .value_parser(value_parser!(u64)),
        )
        .arg(option("max-bytes", "SIZE", "Maximum total size of the messages to retain").value_parser(config::size))
        .arg(option("max-age", "TIME", "How long to retain messages").value_parser(max_age))
        .arg(
            option("presence", "BOOL", "Whether to track which users are subscribed").value_parser(value_parser!(bool)),
        )
        .arg(option("presence-log", "TOPIC", "Name of another topic that records when users join or leave"))
        .arg(switch("no-presence-log", "Turn off --presence-log").conflicts_with("presence-log"))
        .arg(
            option(
                "expire-after",
                "TIME",
                "Delete a topic after this long without a publish, but not before its idempotency keys expire. \
                 `never` disables this",
            )
            .value_parser(expiry),
        )
        .arg(
            option(
                "end-after",
                "TIME",
                "End (close) a topic after this long without a publish, so that subscribers stop waiting if the \
                 publisher has crashed. `never` disables this",
            )
            .value_parser(expiry),
        )
        .arg(
            option("end-permission", "PERMISSION", "Permission that a publisher needs to end (close) a topic")
                .value_parser(["publish", "manage"]),
        )
        .arg(output::argument())
}

/// The settings in `matches`, as the body of a request.
pub(super) fn body(matches: &ArgMatches) -> SettingsPatch<String> {
    let retention = RetentionBody {
        max_messages: matches.get_one("max-messages").copied(),
        max_bytes: matches.get_one::<Size>("max-bytes").map(|size| size.bytes()),
        max_age_seconds: matches.get_one("max-age").map(Duration::as_secs),
    };
    let permission =
        |name: &String| if name == "manage" { EndPermissionBody::Manage } else { EndPermissionBody::Publish };
    // A duration that overflows is sent as the maximum, which the node then refuses.
    let end_after = |after: &Expiry| expire_after_seconds(*after).map(|seconds| seconds.try_into().unwrap_or(u32::MAX));
    let presence_log = matches.get_one::<String>("presence-log").cloned();

    SettingsPatch {
        retention: (retention != RetentionBody::default()).then_some(Object(retention)),
        presence: matches.get_one("presence").copied(),
        expire_after_seconds: matches.get_one("expire-after").copied(),
        end_permission: matches.get_one("end-permission").map(permission),
        end_after_seconds: matches.get_one("end-after").map(end_after),
        presence_log: (presence_log.is_some() || matches.get_flag("no-presence-log")).then_some(presence_log),
    }
}

pub(super) fn of_topic(topic: &TopicBody) -> String {
    let TopicBody { retention, end_after_seconds, expire_after_seconds, end_permission, presence_log, .. } = topic;
    describe(*retention, *end_after_seconds, *expire_after_seconds, end_permission.as_ref(), presence_log.as_deref())
}

pub(super) fn of_policy(policy: &PolicyBody) -> String {
    let PolicyBody { retention, end_after_seconds, expire_after_seconds, end_permission, presence_log, .. } = policy;
    describe(*retention, *end_after_seconds, *expire_after_seconds, end_permission.as_ref(), presence_log.as_deref())
}

/// Formats settings for a table, with sizes and durations written as the command-line options accept them.
fn describe(
    retention: RetentionBody,
    end_after_seconds: Option<u32>,
    expire_after_seconds: Option<u64>,
    end_permission: Option<&Open<EndPermissionBody>>,
    presence_log: Option<&str>,
) -> String {
    let parts = [
        retention.max_messages.map(|messages| output::pluralize(messages, "message")),
        retention.max_bytes.map(|bytes| in_units(bytes, &SIZES)),
        retention.max_age_seconds.map(|seconds| in_units(seconds, &TIMES)),
        end_after_seconds.map(|seconds| format!("ends after {}", in_units(seconds.into(), &TIMES))),
        expire_after_seconds.map(|seconds| format!("expires after {}", in_units(seconds, &TIMES))),
        end_permission.map(|permission| format!("end needs {permission}")),
        presence_log.map(|topic| format!("presence log in {topic}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Shows the server's warning about a topic's or a policy's settings, if it has one.
pub(super) fn warn(command: &str, warning: Option<&str>) {
    if let Some(warning) = warning {
        report::notice(command, &format!("warning: {warning}"));
    }
}

/// Units of `--max-bytes`, the largest first.
const SIZES: [(&str, u64); 7] = [
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("KB", 1_000),
    ("B", 1),
];

/// Units of `--max-age`.
const TIMES: [(&str, u64); 4] = [("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1)];

/// Formats a number in the largest unit that divides it exactly, such as `16MiB`, so that nothing is lost to rounding.
fn in_units(number: u64, units: &[(&str, u64)]) -> String {
    let unit = units.iter().find(|(_, size)| number.is_multiple_of(*size) && number >= *size).or(units.last());
    unit.map_or_else(|| number.to_string(), |(name, size)| format!("{}{name}", number / size))
}

fn max_age(text: &str) -> anyhow::Result<Duration> {
    let age = config::duration(text).map_err(anyhow::Error::msg)?;
    ensure!(
        age >= Duration::from_secs(1),
        "is less than a second: to keep messages for good, use a long age such as 36500d, and to keep none, use \
         --max-messages 0"
    );
    Ok(age)
}

/// Parses the value of `--expire-after` or `--end-after`: a duration of at least a second, or `never`.
fn expiry(text: &str) -> anyhow::Result<Expiry> {
    if text == "never" {
        return Ok(Expiry::Never);
    }
    let after = config::duration(text).map_err(anyhow::Error::msg)?;
    ensure!(after >= Duration::from_secs(1), "is less than a second");
    Ok(Expiry::AfterSeconds(after.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_limits_are_printed_in_the_units_that_the_options_accept() {
        for (bytes, text) in [(16 << 20, "16MiB"), (5_000_000, "5MB"), (1_025, "1025B"), (0, "0B")] {
            assert_eq!(in_units(bytes, &SIZES), text);
            assert_eq!(config::size(text).expect("a size").bytes(), bytes);
        }
        for (seconds, text) in [(604_800, "7d"), (5_400, "90m"), (61, "61s"), (0, "0s")] {
            assert_eq!(in_units(seconds, &TIMES), text);
            assert_eq!(config::duration(text).expect("a duration").as_secs(), seconds);
        }
    }
}
