//! Format versions of log entries and checkpoints, for clusters with mixed releases.
//!
//! Each version only adds commands and kinds of stored records. An entry has the lowest version that its commands need,
//! so an older release can read everything until a newer feature is used. Nodes propose such a command only when all of
//! them can read it. It permanently raises the version of the state: older releases can no longer take part, and refuse
//! the log and the checkpoints that follow.

use super::codec::CodecError;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FormatVersion(u8);

impl FormatVersion {
    /// The version of an empty state, which all releases read.
    pub const FIRST: Self = Self(6);

    /// Adds policies, topic expiry, and final messages that close a topic.
    pub const POLICIES: Self = Self(7);

    /// Adds the topic of the Mercure hub.
    pub const HUB: Self = Self(8);

    /// Adds publishes to many topics, the outbox, the webhook, lifting of revocations, the cluster-wide limit on
    /// idempotency keys, settings for ending topics, presence logs, summaries of deleted topics, and the hub's topic
    /// for subscriptions.
    pub(crate) const V9: Self = Self(9);

    /// Adds presence members of topics that don't exist, and limits how many topics one log entry checks for expiry.
    pub(crate) const MISSING_TOPICS: Self = Self(10);

    /// Adds writer seqs.
    pub(crate) const WRITER_SEQ: Self = Self(11);

    /// Version 11 also adds configurable limits, such as on members and tickets, and evicts from the user with the most
    /// when one is reached.
    pub(crate) const LIMITS: Self = Self::WRITER_SEQ;

    /// The version to which a new cluster moves before it serves.
    pub(crate) const INITIAL: Self = Self::WRITER_SEQ;

    /// The newest version that this program can read.
    pub const NEWEST: Self = Self::WRITER_SEQ;

    /// Returns `None` if this program can't read the version.
    #[must_use]
    pub fn new(version: u8) -> Option<Self> {
        (Self::FIRST.0..=Self::NEWEST.0).contains(&version).then_some(Self(version))
    }

    #[must_use]
    pub const fn get(self) -> u8 {
        self.0
    }

    /// The oldest release that can read this version. Early commits of 0.1.0 can't read versions 7 and 8, so a commit
    /// is named.
    pub(crate) fn oldest_release(self) -> &'static str {
        match self {
            Self::FIRST => "0.1.0",
            Self::POLICIES | Self::HUB => "0.1.0 (64f7c26)",
            Self::V9 => "0.2.0",
            Self::MISSING_TOPICS => "0.3.0",
            Self(_) => "0.4.0",
        }
    }

    /// Reads the version byte, and returns the bytes after it.
    pub(in crate::state) fn take(bytes: &[u8]) -> Result<(Self, &[u8]), CodecError> {
        let (&found, rest) = bytes.split_first().ok_or(CodecError::Empty)?;
        let format = Self::new(found).ok_or(CodecError::Version { found, expected: Self::NEWEST.0 })?;
        Ok((format, rest))
    }
}

/// Declares [`FormatUpgradeCause`] from rows of `Name: FORMAT, "words for operators";`.
macro_rules! causes {
    ($($name:ident: $format:ident, $text:literal;)+) => {
        /// Why a command needs a newer format than the first. The command's format and the manual's table of formats
        /// are derived from this.
        #[derive(Clone, Copy, Debug)]
        pub(crate) enum FormatUpgradeCause {
            $($name,)+
        }

        impl FormatUpgradeCause {
            #[cfg(test)]
            const ALL: &[Self] = &[$(Self::$name,)+];

            pub(crate) fn format(self) -> FormatVersion {
                match self {
                    $(Self::$name => FormatVersion::$format,)+
                }
            }

            /// The description that appears in the manual and in log messages.
            pub(crate) fn text(self) -> &'static str {
                match self {
                    $(Self::$name => $text,)+
                }
            }
        }
    };
}

causes! {
    Policy: POLICIES, "a topic policy";
    Expiry: POLICIES, "a topic that expires";
    FinalMessage: POLICIES, "a message that ends its topic";
    Hub: HUB, "an update to the Mercure hub, or a leader with `--mercure-subscriptions`";
    Settings: V9, "a topic or policy with `\"endPermission\": \"manage\"`, `endAfterSeconds` or `presenceLog`";
    MultiTopicBatch: V9, "`POST /messages`";
    LiftRevocation: V9, "a lifted revocation";
    Outbox: V9, "a row of the outbox";
    Webhook: V9, "a leader with `--webhook-url`";
    Deletions: V9, "automatically when a topic that expires has ended, or topics and remembered deletions reach 9,000";
    KeyLimit: V9, "automatically when idempotency keys exceed `--key-max-total`";
    HubSubscriptions: V9, "automatically with `--mercure-subscriptions`";
    ManyTopics: MISSING_TOPICS, "automatically when there are 20,000 topics";
    MissingTopic: MISSING_TOPICS, "automatically when a user reads a topic that doesn't exist, and will have presence";
    Upgrade: WRITER_SEQ, "`repl cluster upgrade-format`, or a node that joins with `--ephemeral`";
    WriterSeq: WRITER_SEQ, "automatically when an LLM response is written while idempotency keys fill half of `--key-max-total`";
    Limits: LIMITS, "a leader that changes `--max-members`, `--max-tickets`, `--max-revocations` or `--mercure-max-subscriptions`";
    LimitReached: LIMITS, "automatically when members, tickets or the hub's subscriptions reach their limit";
}

#[cfg(test)]
mod tests {
    use std::{env, fs};

    use super::*;

    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/upgrading.md");
    const HEADING: &str = "| Format | Oldest release that reads it | Begins with |\n|---|---|---|\n";

    fn row(format: FormatVersion) -> String {
        let causes = FormatUpgradeCause::ALL.iter().filter(|cause| cause.format() == format).map(|cause| cause.text());
        let new_cluster = match format {
            FormatVersion::FIRST => Some(
                "a cluster that was created before 0.5.0, or [for older releases](#older-releases-in-a-new-cluster)",
            ),
            FormatVersion::INITIAL => Some("a new cluster"),
            FormatVersion(_) => None,
        };
        let causes: Vec<_> = new_cluster.into_iter().chain(causes).collect();
        format!("| {} | {} | {} |\n", format.get(), format.oldest_release(), causes.join("; "))
    }

    #[test]
    fn the_documented_table_of_format_versions_is_up_to_date() {
        let table: String = (0..=u8::MAX).filter_map(FormatVersion::new).map(row).collect();
        let page = fs::read_to_string(PAGE).expect("the page");
        let (before, rest) = page.split_once(HEADING).expect("the table");
        let (_, after) = rest.split_once("\n\n").expect("the end of the table");
        let generated = [before, HEADING, &table, "\n", after].concat();
        if env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
            fs::write(PAGE, generated).expect("the page can be written");
        } else {
            assert!(page == generated, "{PAGE} is out of date; `make golden` writes it:\n{table}");
        }
    }
}
