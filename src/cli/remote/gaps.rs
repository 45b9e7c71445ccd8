//! Decides which gaps end `repl sub`.

use std::collections::BTreeSet;

use clap::ArgMatches;
use serde::Deserialize;
use serde_json::Value;

use super::cursor_file::CursorFile;
use super::{Gap, route};
use crate::api::topics::TopicBody;
use crate::cli::report::notice;
use crate::client::{Client, Idempotent, Method};
use crate::domain::Cursor;

/// What the command does at a gap.
#[derive(Debug)]
pub(super) enum Gaps {
    Report,
    /// `--exit-at-gap`.
    Fail,
    /// The command was given a cursor or a cursor file, so its user relies on getting every message.
    FailIfLost {
        /// While the command replays whatever the topics retain: those of which it has had a message.
        begun: Option<BTreeSet<String>>,
    },
}

#[derive(Default, Deserialize)]
struct GapData<'a> {
    #[serde(borrow)]
    topics: Vec<&'a str>,
}

impl Gaps {
    pub(super) fn new(matches: &ArgMatches, file: Option<&CursorFile>) -> Self {
        let from = matches.get_one::<String>("from").map_or("", String::as_str);
        if matches.get_flag("exit-at-gap") {
            return Self::Fail;
        }
        if matches.get_flag("ignore-gaps") || (file.is_none() && Cursor::parse(from).is_err()) {
            return Self::Report;
        }

        let wants_retained =
            file.and_then(CursorFile::cursor).is_none() && (from == "earliest" || matches.contains_id("tail"));
        Self::FailIfLost { begun: wants_retained.then(BTreeSet::new) }
    }

    pub(super) fn record_message(&mut self, topic: &str) {
        if let Self::FailIfLost { begun: Some(begun) } = self {
            begun.insert(topic.to_owned());
        }
    }

    pub(super) fn record_ready(&mut self) {
        if let Self::FailIfLost { begun } = self {
            *begun = None;
        }
    }

    /// Reports a gap, whose event has this `reason` and `data`.
    ///
    /// # Errors
    /// The gap ends the command.
    pub(super) async fn report(&self, reason: &str, data: &Value, client: &Client) -> Result<(), Gap> {
        let text = format!("messages are missing here ({reason}): {data}");
        let GapData { topics } = GapData::deserialize(data).unwrap_or_default();

        let advice = match self {
            Self::Fail => "replace --exit-at-gap with --ignore-gaps once",
            Self::FailIfLost { begun }
                if !begun.as_ref().is_some_and(|begun| is_trimmed_start(reason, &topics, begun))
                    && !keep_nothing(&topics, client).await =>
            {
                "add --ignore-gaps once"
            }
            Self::Report | Self::FailIfLost { .. } => {
                notice("sub", &text);
                return Ok(());
            }
        };
        Err(Gap(format!("{text}\n\nTo go on without them, {advice}.")))
    }
}

/// Whether a gap only says that the retained messages begin later than their topics do.
fn is_trimmed_start(reason: &str, topics: &[&str], begun: &BTreeSet<String>) -> bool {
    let has_begun =
        if topics.is_empty() { !begun.is_empty() } else { topics.iter().any(|topic| begun.contains(*topic)) };
    reason == "retention" && !has_begun
}

/// Whether the broker confirms that these topics keep no messages, so that their readers have to expect gaps.
async fn keep_nothing(topics: &[&str], client: &Client) -> bool {
    for topic in topics {
        let fetched = client.fetch::<TopicBody>(Method::GET, &route(topic), Idempotent::YES, |request| request).await;
        if !fetched.is_ok_and(|(topic, _)| topic.retention.max_messages == Some(0)) {
            return false;
        }
    }
    !topics.is_empty()
}
